//! Records which entities this node's turns have been waiting on for a while, for deadlock
//! detection.

use std::sync::Mutex;

use ordu_core::Name;
use ordu_core::internal::Map;

use crate::instance::current::PathEntry;
use crate::util::locks::lock;

/// The kind and the key of an entity.
pub(crate) type Target = (String, Name);

#[derive(Default)]
pub(crate) struct AwaitedReads(Mutex<Map<PathEntry, Vec<Target>>>);

/// One entry of [`AwaitedReads`], until its drop.
pub(crate) struct AwaitedRead<'a> {
    all: &'a AwaitedReads,
    reader: PathEntry,
    target: Target,
}

impl AwaitedReads {
    pub(crate) fn insert(&self, reader: PathEntry, target: Target) -> AwaitedRead<'_> {
        lock(&self.0).get_or_default(reader).push(target.clone());
        AwaitedRead { all: self, reader, target }
    }

    /// Returns the first `limit` entities for which the turn of `reader` waits.
    pub(crate) fn of(&self, reader: PathEntry, limit: usize) -> Vec<Target> {
        lock(&self.0).get(&reader).into_iter().flatten().take(limit).cloned().collect()
    }
}

impl Drop for AwaitedRead<'_> {
    fn drop(&mut self) {
        let mut all = lock(&self.all.0);
        let targets = all.get_mut(&self.reader).expect("this entry is there");
        let index = targets.iter().position(|target| *target == self.target);
        targets.swap_remove(index.expect("this entry is there"));
        if targets.is_empty() {
            all.remove(&self.reader);
        }
    }
}
