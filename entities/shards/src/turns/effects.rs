//! The effects of committed turns. Those from one entity to one receiver leave one by one, also
//! after its epoch.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;

use ordu_core::internal::Map;

use crate::interface::{EntityId, Receiver};

pub(crate) struct Outboxes<E> {
    /// An entity has an entry while the shell carries out one of its effects.
    outboxes: Map<EntityId, Outbox<E>>,
}

struct Outbox<E> {
    /// A receiver has an entry while the shell carries out an effect for it. The others wait here.
    waiting: Map<Receiver, VecDeque<E>>,
    /// Counts the effects that wait, and those that the shell carries out.
    length: usize,
}

impl<E> Default for Outbox<E> {
    fn default() -> Self {
        Self { waiting: Map::new(), length: 0 }
    }
}

impl<E> Outboxes<E> {
    pub(crate) fn new() -> Self {
        Self { outboxes: Map::new() }
    }

    /// Returns the effect if it can leave at once.
    pub(crate) fn push(&mut self, entity: &EntityId, receiver: Receiver, effect: E) -> Option<E> {
        let outbox = self.outboxes.get_or_default(entity.clone());
        outbox.length += 1;
        if let Some(waiting) = outbox.waiting.get_mut(&receiver) {
            waiting.push_back(effect);
            return None;
        }
        outbox.waiting.insert(receiver, VecDeque::new());
        Some(effect)
    }

    /// Records that an effect has left, and returns the next one for its receiver.
    pub(crate) fn handle_sent(&mut self, entity: &EntityId, receiver: Receiver) -> Option<E> {
        let outbox = self.outboxes.get_mut(entity)?;
        let next = outbox.waiting.get_mut(&receiver)?.pop_front();
        outbox.length -= 1;
        if outbox.length == 0 {
            self.outboxes.remove(entity);
        } else if next.is_none() {
            outbox.waiting.remove(&receiver);
        }
        next
    }

    /// Returns how many effects follow the oldest one.
    pub(crate) fn unsent(&self, entity: &EntityId) -> usize {
        self.outboxes.get(entity).map_or(0, |outbox| outbox.length - 1)
    }

    /// Returns the effects that the shell has not got.
    pub(crate) fn take_all(&mut self) -> Vec<(EntityId, Vec<E>)> {
        let take = |(entity, outbox): (EntityId, Outbox<E>)| {
            (entity, outbox.waiting.into_iter().flat_map(|(_, effects)| effects).collect())
        };
        mem::take(&mut self.outboxes).into_iter().map(take).collect()
    }
}
