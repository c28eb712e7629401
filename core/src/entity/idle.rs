//! The entities of one kind that are in memory, and wait for a message.

use alloc::collections::BTreeMap;

use crate::entity::interface::ShardId;
use crate::entity::store::Key;
use crate::types::Time;

#[derive(Default)]
pub(super) struct IdleEntities {
    /// By ticket, so the least recently used one is first.
    entities: BTreeMap<u64, IdleEntity>,
    bytes: usize,
}

#[derive(Clone)]
pub(super) struct IdleEntity {
    pub(super) shard: ShardId,
    pub(super) key: Key,
    pub(super) since: Time,
    /// Its estimated memory.
    pub(super) bytes: usize,
}

impl IdleEntities {
    pub(super) fn insert(&mut self, ticket: u64, entity: IdleEntity) {
        self.bytes += entity.bytes;
        self.entities.insert(ticket, entity);
    }

    pub(super) fn remove(&mut self, ticket: u64) {
        self.bytes -= self.entities.remove(&ticket).expect("the entity is idle").bytes;
    }

    pub(super) fn next_to_evict(&self) -> Option<&IdleEntity> {
        self.entities.values().next()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}
