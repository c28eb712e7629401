//! Numbers the calls of a node to entities, so that a repeated call takes effect once.
//!
//! Callers acknowledge replies as in RIFL (Lee et al., "Implementing Linearizability at Large Scale
//! and Low Latency", 2015). A floor replaces its leases: an entity refuses each call that it may
//! have forgotten.

use std::sync::Mutex;

use ordu_core::{Set, WallTime};
use serde::{Deserialize, Serialize};

use crate::util::locks::lock;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct CallId {
    /// The key of the incarnation of the calling node.
    pub(crate) origin: u64,
    /// Rises with each call. It follows the wall clock only to stay above most floors.
    pub(crate) number: u64,
    /// No call of the origin to this entity is open below this number.
    pub(crate) oldest: u64,
}

#[derive(Default)]
pub(crate) struct CallIds {
    /// The last number, and the open calls by the hash of their key.
    open: Mutex<(u64, Set<(u32, u64)>)>,
}

/// Keeps a call open until it is dropped.
pub(crate) struct Numbered<'a> {
    ids: &'a CallIds,
    hash: u32,
    pub(crate) id: CallId,
}

impl CallIds {
    /// Opens a call with a number of at least `floor`.
    pub(crate) fn open(&self, origin: u64, hash: u32, wall: WallTime, floor: u64) -> Numbered<'_> {
        let (last, open) = &mut *lock(&self.open);
        // No correct peer reports a higher floor, and the rest of the range cannot run out.
        *last = (*last + 1).max(wall.as_millis() << 12).max(floor.min(u64::MAX / 2));
        open.insert((hash, *last));
        let oldest = open.range((hash, 0)..).next().map_or(*last, |(_, oldest)| *oldest);
        Numbered { ids: self, hash, id: CallId { origin, number: *last, oldest } }
    }
}

impl Drop for Numbered<'_> {
    fn drop(&mut self) {
        lock(&self.ids.open).1.remove(&(self.hash, self.id.number));
    }
}
