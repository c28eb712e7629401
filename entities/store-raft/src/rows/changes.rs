//! The rows that have changed since a checkpoint.

use std::io;
use std::ops::Range;

use ordu::Blob;
use ordu::store::{Row, RowId};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use crate::engine::{Batch, Order, View};
use crate::rows::{keys, merge};

/// The memory of a changed row beside its keys and its bytes: nodes of trees, and allocations.
const CHANGE_BYTES: usize = 384;

/// A clone costs nothing, so a reader takes one and holds no lock.
#[derive(Clone, Default)]
pub(crate) struct Changes {
    /// By the key in the tree.
    rows: RedBlackTreeMapSync<Blob, Change>,
    /// The keys of these rows in both indices.
    index: RedBlackTreeSetSync<Blob>,
    /// The sum of their [sizes](Change::bytes).
    bytes: usize,
}

/// What some changes take out of a tree.
pub(crate) struct Removals {
    /// Sorted.
    keys: Vec<Vec<u8>>,
    deleted_bytes: u64,
}

impl Removals {
    /// Returns how many bytes of the tree a sweep must erase afterwards.
    pub(crate) fn deleted_bytes(&self) -> u64 {
        self.deleted_bytes
    }
}

#[derive(Clone)]
struct Change {
    /// `None` if the row is removed.
    row: Option<Row>,
    /// Its key in the index by due time.
    due_key: Option<Blob>,
    /// Whether this write or an earlier one [was a deletion](is_deletion).
    was_deleted: bool,
}

impl Change {
    /// Estimates its memory. An index and the [`Removals`] can hold further copies of the key.
    fn bytes(&self, key: &[u8]) -> usize {
        CHANGE_BYTES + 3 * key.len() + self.row.as_ref().map_or(0, |row| row.bytes.len())
    }

    fn is_listed(&self) -> bool {
        self.row.as_ref().is_some_and(|row| row.is_listed)
    }
}

/// Returns whether the old bytes of the row must leave the disk. A deleted entity can keep a record
/// that is not listed.
pub(crate) fn is_deletion(id: &RowId, row: Option<&Row>) -> bool {
    row.is_none_or(|row| id.is_record() && !row.is_listed)
}

impl Changes {
    /// `shards` is the number of shards of each kind.
    pub(crate) fn write(&mut self, id: &RowId, row: Option<Row>, shards: u32) {
        let key = Blob::from(keys::row(&id.kind, &id.key, &id.row));
        let due = row.as_ref().and_then(|row| row.due);
        let due_key =
            due.map(|due| keys::due(&id.kind, id.key.shard(shards), due, &id.key, &id.row).into());
        let mut new = Change { was_deleted: is_deletion(id, row.as_ref()), row, due_key };
        let old = self.rows.get_mut(&key);
        let old_due_key = old.as_ref().and_then(|old| old.due_key.as_ref());
        if old_due_key != new.due_key.as_ref() {
            if let Some(old_due_key) = old_due_key {
                self.index.remove_mut(old_due_key);
            }
            if let Some(due_key) = &new.due_key {
                self.index.insert_mut(due_key.clone());
            }
        }
        if id.is_record() && new.is_listed() != old.as_ref().is_some_and(|old| old.is_listed()) {
            let listed = Blob::from(keys::listed(&key));
            if new.is_listed() {
                self.index.insert_mut(listed);
            } else {
                self.index.remove_mut(&listed);
            }
        }
        self.bytes += new.bytes(&key);
        match old {
            Some(old) => {
                self.bytes -= old.bytes(&key);
                new.was_deleted |= old.was_deleted;
                *old = new;
            }
            None => self.rows.insert_mut(key, new),
        }
    }

    /// Estimates the memory of these changes, during their checkpoint.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.rows.contains_key(key)
    }

    /// Returns the row that has changed. It is `None` after a removal.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Row>> {
        self.rows.get(key).map(|change| &change.row)
    }

    pub(super) fn rows(
        &self,
        keys: Range<Vec<u8>>,
        order: Order,
    ) -> impl Iterator<Item = (Vec<u8>, Option<Row>)> {
        let changes = self.rows.range(blobs(keys));
        order.arrange(changes.map(|(key, change)| (key.to_vec(), change.row.clone())))
    }

    pub(super) fn index(&self, keys: Range<Vec<u8>>) -> impl Iterator<Item = Vec<u8>> {
        self.index.range(blobs(keys)).map(|key| key.to_vec())
    }

    pub(crate) fn removals(&self, saved: &dyn View) -> io::Result<Removals> {
        let mut removed = Vec::new();
        let mut deleted = 0;
        for (key, Change { row, due_key, was_deleted }) in &self.rows {
            let timer = keys::timer(key);
            if let Some(old_due_key) = saved.get(&timer)?
                && Some(&*old_due_key) != due_key.as_deref()
            {
                deleted += old_due_key.len();
                removed.push(old_due_key);
                if due_key.is_none() {
                    removed.push(timer);
                }
            }
            if *was_deleted && let Some(old) = saved.get(key)? {
                let is_record = keys::parse_id(key)?.is_record();
                let was_listed = is_record && keys::parse_value(&old)?.is_listed;
                if was_listed && !row.as_ref().is_some_and(|row| row.is_listed) {
                    removed.push(keys::listed(key));
                }
                if was_listed || !is_record || row.is_none() {
                    deleted += key.len() + old.len();
                }
                if row.is_none() {
                    removed.push(key.to_vec());
                }
            }
        }
        removed.sort_unstable();
        Ok(Removals { keys: removed, deleted_bytes: deleted as u64 })
    }

    /// Returns the writes that put these changes and `head` into a tree. Each is made on demand.
    pub(crate) fn to_batch(&self, removals: Removals, head: Vec<u8>) -> Batch<'_> {
        let index = self.index.iter().map(|key| (key.to_vec(), Vec::new()));
        let rows = self.rows.iter().filter_map(|(key, change)| {
            change.row.as_ref().map(|row| (key.to_vec(), keys::value(row)))
        });
        let timers = self.rows.iter().filter_map(|(key, change)| {
            change.due_key.as_ref().map(|due_key| (keys::timer(key), due_key.to_vec()))
        });
        let written = index.chain(rows).chain(timers).map(|(key, value)| Ok((key, Some(value))));
        let removed = removals.keys.into_iter().map(|key| (key, None));
        let head = std::iter::once((keys::HEAD.to_vec(), Some(head)));
        merge(head, merge(removed, Box::new(written), Order::Rising), Order::Rising)
    }
}

fn blobs(keys: Range<Vec<u8>>) -> Range<Blob> {
    keys.start.into()..keys.end.into()
}
