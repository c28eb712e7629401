//! The entities of one kind that are in memory but have no work, and so can be put to sleep.

use alloc::collections::BTreeMap;

use ordu_core::Time;

use crate::interface::ShardId;
use crate::store::Key;

#[derive(Default)]
pub(crate) struct IdleEntities {
    /// By sequence number, so the least recently used one is first.
    entities: BTreeMap<u64, IdleEntity>,
    bytes: usize,
}

#[derive(Clone)]
pub(crate) struct IdleEntity {
    pub(crate) shard: ShardId,
    pub(crate) key: Key,
    pub(crate) since: Time,
    /// Its estimated memory.
    pub(crate) bytes: usize,
}

impl IdleEntities {
    pub(crate) fn insert(&mut self, sequence_number: u64, entity: IdleEntity) {
        self.bytes += entity.bytes;
        self.entities.insert(sequence_number, entity);
    }

    pub(crate) fn remove(&mut self, sequence_number: u64) {
        self.bytes -= self.entities.remove(&sequence_number).expect("the entity is idle").bytes;
    }

    pub(crate) fn next_to_evict(&self) -> Option<&IdleEntity> {
        self.entities.values().next()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}
