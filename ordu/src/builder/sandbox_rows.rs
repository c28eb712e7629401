//! The rows of an entity that runs outside a cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use ordu_core::Blob;
use ordu_core::internal::hash64;

use crate::encoding::parts::digest;
use crate::util::locks::lock;

/// The entries in the maps and logs of one entity. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct SandboxRows(Arc<Mutex<Content>>);

#[derive(Debug, Default)]
struct Content {
    rows: BTreeMap<Blob, Blob>,
    /// The sum of the hashes of the written rows, less those of the replaced ones.
    digest: u64,
}

impl SandboxRows {
    /// Returns a number that changes with the content.
    pub fn digest(&self) -> u64 {
        lock(&self.0).digest
    }

    pub(crate) fn new(rows: BTreeMap<Blob, Blob>) -> Self {
        Self(Arc::new(Mutex::new(Content { rows, digest: 0 })))
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&BTreeMap<Blob, Blob>) -> T) -> T {
        read(&lock(&self.0).rows)
    }

    /// Garbage stays, because no turn can reach it.
    pub(crate) fn commit(&self, writes: Vec<(Blob, Option<Blob>)>) {
        let mut content = lock(&self.0);
        for (row, bytes) in writes {
            let hash = |bytes: Option<&Blob>| {
                bytes.map_or(0, |bytes| {
                    hash64(&[row.as_bytes(), &digest(bytes).to_be_bytes()].concat())
                })
            };
            let change = hash(bytes.as_ref()).wrapping_sub(hash(content.rows.get(&row)));
            content.digest = content.digest.wrapping_add(change);
            match bytes {
                Some(bytes) => content.rows.insert(row, bytes),
                None => content.rows.remove(&row),
            };
        }
    }
}
