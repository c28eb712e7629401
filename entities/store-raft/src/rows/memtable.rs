//! The memtable: the rows that have changed since the last checkpoint.

use std::io;
use std::ops::Range;

use ordu::Blob;
use ordu::internal::store::{Row, RowId};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use crate::engine::{Batch, ScanOrder, Tree};
use crate::rows::{keys, merge};

/// The memory overhead of a changed row, for tree nodes and allocations.
const CHANGE_BYTES: usize = 384;

/// Cloning is cheap, so a reader takes a clone instead of holding a lock.
#[derive(Clone, Default)]
pub(crate) struct Memtable {
    /// The rows that exist, by their key in the tree.
    rows: RedBlackTreeMapSync<Blob, MemtableEntry>,
    /// The keys of the removed rows. They are kept separately, so that range reads don't scan them.
    removed: RedBlackTreeSetSync<Blob>,
    /// The keys of the existing rows in the index by due time. The index of listed records has the
    /// order of `rows`, so it is derived from them.
    due: RedBlackTreeSetSync<Blob>,
    /// The sum of the [sizes](change_bytes) of all changes.
    bytes: usize,
}

#[derive(Clone)]
struct MemtableEntry {
    row: Row,
    /// Its key in the index by due time.
    due_key: Option<Blob>,
    is_record: bool,
}

impl MemtableEntry {
    fn is_listed(&self) -> bool {
        self.is_record && self.row.is_listed
    }
}

/// Estimates the memory of a change. An index and a checkpoint can hold further copies of the key.
fn change_bytes(key: &[u8], change: Option<&MemtableEntry>) -> usize {
    CHANGE_BYTES + 3 * key.len() + change.map_or(0, |change| change.row.bytes.len())
}

impl Memtable {
    /// `shards` is the number of shards of each kind.
    pub(crate) fn write(&mut self, id: &RowId, row: Option<Row>, shards: u32) {
        let key = Blob::from(keys::row(&id.kind, &id.key, &id.row));
        let due_key = |due| keys::due(&id.kind, id.key.shard(shards), due, &id.key, &id.row).into();
        let new = row.map(|row| MemtableEntry {
            due_key: row.due.map(due_key),
            is_record: id.is_record(),
            row,
        });
        let old = self.rows.get_mut(&key);
        update_due_index(&mut self.due, old.as_deref(), new.as_ref());
        self.bytes += change_bytes(&key, new.as_ref());
        if old.is_some() || (self.removed.contains(&key) && self.removed.remove_mut(&key)) {
            self.bytes -= change_bytes(&key, old.as_deref());
        }
        match (old, new) {
            (Some(old), Some(new)) => *old = new,
            (None, Some(new)) => self.rows.insert_mut(key, new),
            (Some(_), None) => {
                self.rows.remove_mut(&key);
                self.removed.insert_mut(key);
            }
            (None, None) => self.removed.insert_mut(key),
        }
    }

    /// Estimates the memory of these changes, during their checkpoint.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.rows.contains_key(key) || self.removes(key)
    }

    pub(super) fn removes(&self, key: &[u8]) -> bool {
        self.removed.contains(key)
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Row> {
        self.rows.get(key).map(|change| &change.row)
    }

    pub(super) fn rows(
        &self,
        keys: Range<Vec<u8>>,
        order: ScanOrder,
    ) -> impl Iterator<Item = (Vec<u8>, Row)> {
        let changes = self.rows.range(blobs(keys));
        order.arrange(changes.map(|(key, change)| (key.to_vec(), change.row.clone())))
    }

    /// Returns the keys of both indices within `keys`, which must all belong to one of them.
    pub(super) fn index(&self, keys: Range<Vec<u8>>) -> impl DoubleEndedIterator<Item = Vec<u8>> {
        let records = keys::records_listed_in(&keys).map(|records| self.listed(records));
        self.due.range(blobs(keys)).map(|key| key.to_vec()).chain(records.into_iter().flatten())
    }

    /// Returns the index keys of the listed records among `rows`.
    fn listed(&self, rows: Range<Vec<u8>>) -> impl DoubleEndedIterator<Item = Vec<u8>> {
        let records = self.rows.range(blobs(rows)).filter(|(_, change)| change.is_listed());
        records.map(|(key, _)| keys::listed(key))
    }

    /// Returns the keys of rows and of both indices that these changes write within `keys`.
    pub(super) fn written(&self, keys: Range<Vec<u8>>) -> impl DoubleEndedIterator<Item = Vec<u8>> {
        self.index(keys.clone()).chain(self.rows.range(blobs(keys)).map(|(key, _)| key.to_vec()))
    }

    /// Writes these changes and `head` into `tree`, atomically and durably.
    pub(crate) fn save(&self, tree: &dyn Tree, head: Vec<u8>) -> io::Result<()> {
        tree.write(self.to_batch(self.removals(tree)?, head))
    }

    /// Returns the sorted keys that must be removed from `tree`. A row that it has never had needs
    /// no tombstone.
    fn removals(&self, tree: &dyn Tree) -> io::Result<Vec<Vec<u8>>> {
        let mut removals = Vec::new();
        let written = self.rows.iter().map(|(key, change)| (key, Some(change)));
        for (key, change) in written.chain(self.removed.iter().map(|key| (key, None))) {
            if change.is_none_or(|change| change.is_record && !change.is_listed()) {
                let Some(old) = tree.get(key)? else { continue };
                if keys::parse_value(&old)?.is_listed && keys::parse_id(key)?.is_record() {
                    removals.push(keys::listed(key));
                }
                if change.is_none() {
                    removals.push(key.to_vec());
                }
            }
            let timer = keys::timer(key);
            let due_key = change.and_then(|change| change.due_key.as_deref());
            if let Some(old_due_key) = tree.get(&timer)?
                && Some(&*old_due_key) != due_key
            {
                removals.push(old_due_key);
                if due_key.is_none() {
                    removals.push(timer);
                }
            }
        }
        removals.sort_unstable();
        Ok(removals)
    }

    /// Returns a batch that encodes its writes lazily.
    fn to_batch(&self, removals: Vec<Vec<u8>>, head: Vec<u8>) -> Batch<'_> {
        let index = self.due.iter().map(|key| key.to_vec()).chain(self.listed(keys::all_rows()));
        let index = index.map(|key| (key, Vec::new()));
        let rows = self.rows.iter().map(|(key, change)| (key.to_vec(), keys::value(&change.row)));
        let timers = self.rows.iter().filter_map(|(key, change)| {
            change.due_key.as_ref().map(|due_key| (keys::timer(key), due_key.to_vec()))
        });
        let written = index.chain(rows).chain(timers).map(|(key, value)| Ok((key, Some(value))));
        let removed = removals.into_iter().map(|key| (key, None));
        let head = std::iter::once((keys::HEAD.to_vec(), Some(head)));
        merge(head, merge(removed, Box::new(written), ScanOrder::Ascending), ScanOrder::Ascending)
    }
}

fn update_due_index(
    index: &mut RedBlackTreeSetSync<Blob>,
    old: Option<&MemtableEntry>,
    new: Option<&MemtableEntry>,
) {
    let [old_due_key, due_key] = [old, new].map(|change| change?.due_key.as_ref());
    if old_due_key != due_key {
        if let Some(old_due_key) = old_due_key {
            index.remove_mut(old_due_key);
        }
        if let Some(due_key) = due_key {
            index.insert_mut(due_key.clone());
        }
    }
}

fn blobs(keys: Range<Vec<u8>>) -> Range<Blob> {
    keys.start.into()..keys.end.into()
}
