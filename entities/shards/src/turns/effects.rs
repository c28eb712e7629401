//! The effects of committed turns, which are messages to children and publications. Effects from
//! one entity to one receiver are sent one at a time to keep their order, even after the epoch has
//! ended.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;

use ordu_core::internal::Map;

use crate::interface::{EntityId, Receiver};

pub(crate) struct EffectQueues<E> {
    /// An entity has an entry while the shell carries out one of its effects.
    effect_queues: Map<EntityId, EffectQueue<E>>,
}

struct EffectQueue<E> {
    /// A receiver has an entry while the shell carries out an effect for it. The others wait here.
    waiting: Map<Receiver, VecDeque<E>>,
    /// Counts the effects that wait, and those that the shell carries out.
    length: usize,
}

impl<E> Default for EffectQueue<E> {
    fn default() -> Self {
        Self { waiting: Map::new(), length: 0 }
    }
}

impl<E> EffectQueues<E> {
    pub(crate) fn new() -> Self {
        Self { effect_queues: Map::new() }
    }

    /// Returns the effect if it can be sent at once.
    pub(crate) fn push(&mut self, entity: &EntityId, receiver: Receiver, effect: E) -> Option<E> {
        let effect_queue = self.effect_queues.get_or_default(entity.clone());
        effect_queue.length += 1;
        if let Some(waiting) = effect_queue.waiting.get_mut(&receiver) {
            waiting.push_back(effect);
            return None;
        }
        effect_queue.waiting.insert(receiver, VecDeque::new());
        Some(effect)
    }

    /// Records that an effect was sent, and returns the next one for its receiver.
    pub(crate) fn handle_sent(&mut self, entity: &EntityId, receiver: Receiver) -> Option<E> {
        let effect_queue = self.effect_queues.get_mut(entity)?;
        let next = effect_queue.waiting.get_mut(&receiver)?.pop_front();
        effect_queue.length -= 1;
        if effect_queue.length == 0 {
            self.effect_queues.remove(entity);
        } else if next.is_none() {
            effect_queue.waiting.remove(&receiver);
        }
        next
    }

    /// Returns how many effects follow the oldest one.
    pub(crate) fn unsent(&self, entity: &EntityId) -> usize {
        self.effect_queues.get(entity).map_or(0, |effect_queue| effect_queue.length - 1)
    }

    /// Removes and returns the effects that have not been handed to the shell yet.
    pub(crate) fn take_all(&mut self) -> Vec<(EntityId, Vec<E>)> {
        let take = |(entity, effect_queue): (EntityId, EffectQueue<E>)| {
            (entity, effect_queue.waiting.into_iter().flat_map(|(_, effects)| effects).collect())
        };
        mem::take(&mut self.effect_queues).into_iter().map(take).collect()
    }
}
