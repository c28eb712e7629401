//! Keeps the id of a call to an entity open while the node may retry that call.

use std::sync::Mutex;

use ordu_core::WallTime;
use ordu_shards::{CallIds, EntityCallId};

use crate::entity::store::Key;
use crate::util::locks::lock;

/// Closes its id when it is dropped, also if the caller stops waiting.
pub(crate) struct OpenId<'a> {
    ids: &'a Mutex<CallIds>,
    key: &'a Key,
    id: EntityCallId,
}

impl<'a> OpenId<'a> {
    /// See [`CallIds::open`].
    pub(crate) fn new(
        ids: &'a Mutex<CallIds>,
        origin: u64,
        key: &'a Key,
        wall: WallTime,
        min: u64,
    ) -> Self {
        Self { ids, key, id: lock(ids).open(origin, key, wall, min) }
    }

    pub(crate) fn id(&self) -> EntityCallId {
        self.id
    }
}

impl Drop for OpenId<'_> {
    fn drop(&mut self) {
        lock(self.ids).close(self.key, self.id);
    }
}
