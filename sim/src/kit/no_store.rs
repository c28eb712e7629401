//! Replaces the module `store` if the feature `entities` is off. A run then has no store.

use std::sync::Arc;

use ordu::NodeBuilder;
use ordu::internal::StagedCommit;

use crate::base::host::Host;
use crate::shell::storage::Storage;

#[derive(Clone)]
pub(super) enum MakeStore {}

#[derive(Clone, Default)]
pub(super) struct Committed;

impl Committed {
    pub(super) fn open(&self, _: Option<&MakeStore>) -> RunStore {
        RunStore
    }

    pub(super) fn has_failed(&self) -> bool {
        false
    }

    pub(super) fn contains(&self, _: &StagedCommit) -> bool {
        false
    }

    pub(super) fn has_open_work(&self) -> bool {
        false
    }
}

pub(super) struct RunStore;

impl RunStore {
    pub(super) fn storage(&self) -> Option<Arc<dyn Storage>> {
        None
    }

    pub(super) fn install(&self, _: Host, builder: NodeBuilder) -> NodeBuilder {
        builder
    }
}

pub(super) fn with_tiny_shard_bounds(builder: NodeBuilder, _seed: u64) -> NodeBuilder {
    builder
}

/// Returns whether a client has ended with the error of a call, which a fault can explain.
pub(super) fn is_failed_call(error: &(dyn std::error::Error + 'static)) -> bool {
    error.is::<ordu::CallError>()
}
