//! The record that the store keeps for each entity and each shard, and the cleanup of old rows.

pub(crate) mod cleanup;
pub(crate) mod entity_record;
pub(crate) mod history;
pub(crate) mod largest;
pub(crate) mod shard_record;
