//! The effects of committed turns. Those of one entity leave one by one, also after its epoch.

use alloc::collections::VecDeque;
use core::mem;

use crate::entity::interface::EntityId;
use crate::types::Map;

pub(super) struct Outboxes<E> {
    /// An entity has an entry while the shell carries out one of its effects. The others wait here.
    waiting: Map<EntityId, VecDeque<E>>,
}

impl<E> Outboxes<E> {
    pub(super) fn new() -> Self {
        Self { waiting: Map::new() }
    }

    /// Returns the effect if it can leave at once.
    pub(super) fn push(&mut self, entity: &EntityId, effect: E) -> Option<E> {
        if let Some(waiting) = self.waiting.get_mut(entity) {
            waiting.push_back(effect);
            return None;
        }
        self.waiting.insert(entity.clone(), VecDeque::new());
        Some(effect)
    }

    /// Records that an effect has left, and returns the next one.
    pub(super) fn handle_sent(&mut self, entity: &EntityId) -> Option<E> {
        let next = self.waiting.get_mut(entity)?.pop_front();
        if next.is_none() {
            self.waiting.remove(entity);
        }
        next
    }

    pub(super) fn unsent(&self, entity: &EntityId) -> usize {
        self.waiting.get(entity).map_or(0, VecDeque::len)
    }

    pub(super) fn take_all(&mut self) -> Map<EntityId, VecDeque<E>> {
        mem::take(&mut self.waiting)
    }
}
