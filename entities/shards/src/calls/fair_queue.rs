//! A queue of calls in which kinds take turns, and so do the entities of each kind.
//!
//! If 10,000 calls are queued for one hot entity, a call to another entity waits for one of them
//! instead of for all. Within a kind, this is self-clocked fair queueing (Golestani, 1994), so a
//! light call overtakes heavy ones. Counting only calls, and not their sizes, would let a flood of
//! large messages make the small calls of other users fail.

use alloc::collections::BTreeMap;
use core::ops::Bound::{Excluded, Unbounded};

use ordu_core::internal::hash64;

use crate::store::Key;

#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    /// The non-empty queues, keyed by the hash of their kind.
    kinds: BTreeMap<u64, KindQueue<T>>,
    last_served_kind: u64,
    last_sequence_number: u64,
}

#[derive(Debug)]
struct KindQueue<T> {
    /// The virtual time: the round of the last call served. A call of weight `n` takes `n` rounds.
    round: u64,
    calls: BTreeMap<QueuePosition, (T, usize)>,
    /// The sum of the weights in `calls`.
    weight: usize,
    /// By the hash of the key.
    entities: BTreeMap<u32, EntityQueue>,
}

/// The waiting calls of one entity.
#[derive(Debug, Default)]
struct EntityQueue {
    weight: usize,
    last_round: u64,
}

/// Identifies a call that waits for its [admission](crate::Admission).
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct QueuePosition {
    round: u64,
    sequence_number: u64,
    kind: u64,
    entity: u32,
}

impl<T> FairQueue<T> {
    pub(crate) fn new() -> Self {
        Self { kinds: BTreeMap::new(), last_served_kind: 0, last_sequence_number: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    /// Estimates the weight that would be served before a new call to this entity.
    pub(crate) fn weight_ahead(&self, kind: &str, key: &Key, weight: usize) -> usize {
        let kind = hash64(kind.as_bytes());
        let Some(own) = self.kinds.get(&kind) else { return self.kinds.len() };
        let backlog = own.entities.get(&key.hash()).map_or(0, |backlog| backlog.weight);
        // Usually, only the calls that wait now can be ahead. But later calls to other entities
        // overtake a backlog that is longer than the average. Assume that at most as many come as
        // are waiting now, so that a few short backlogs don't multiply the estimate.
        let others = own.weight - backlog;
        let overtaking = backlog.saturating_mul(own.entities.len()).saturating_sub(own.weight);
        let ahead_max = own.weight + overtaking.min(others);
        let in_kind = (backlog + weight).saturating_mul(own.entities.len()).min(ahead_max);
        let other_kinds = self.kinds.iter().filter(|(other, _)| **other != kind);
        in_kind + other_kinds.map(|(_, other)| other.weight.min(in_kind)).sum::<usize>()
    }

    pub(crate) fn push(&mut self, kind: &str, key: &Key, call: T, weight: usize) -> QueuePosition {
        let kind = hash64(kind.as_bytes());
        let empty =
            || KindQueue { round: 0, weight: 0, calls: BTreeMap::new(), entities: BTreeMap::new() };
        let queue = self.kinds.entry(kind).or_insert_with(empty);
        let backlog = queue.entities.entry(key.hash()).or_default();
        backlog.weight += weight;
        queue.weight += weight;
        backlog.last_round = backlog.last_round.max(queue.round).saturating_add(weight as u64);
        self.last_sequence_number = self.last_sequence_number.saturating_add(1);
        let position = QueuePosition {
            round: backlog.last_round,
            sequence_number: self.last_sequence_number,
            kind,
            entity: key.hash(),
        };
        queue.calls.insert(position, (call, weight));
        position
    }

    pub(crate) fn pop(&mut self) -> Option<(T, usize)> {
        let later_kinds = self.kinds.range((Excluded(self.last_served_kind), Unbounded));
        self.last_served_kind = *later_kinds.chain(&self.kinds).next()?.0;
        let queue = self.kinds.get_mut(&self.last_served_kind)?;
        let first = *queue.calls.keys().next()?;
        queue.round = first.round;
        self.remove(first)
    }

    pub(crate) fn remove(&mut self, position: QueuePosition) -> Option<(T, usize)> {
        let queue = self.kinds.get_mut(&position.kind)?;
        let (call, weight) = queue.calls.remove(&position)?;
        let backlog = queue.entities.get_mut(&position.entity).expect("its entity had a call");
        backlog.weight -= weight;
        queue.weight -= weight;
        if backlog.weight == 0 {
            queue.entities.remove(&position.entity);
        }
        if queue.calls.is_empty() {
            self.kinds.remove(&position.kind);
        }
        Some((call, weight))
    }
}
