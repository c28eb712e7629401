//! The rows that have changed since a checkpoint.

use std::io;
use std::ops::Range;

use ordu::store::{Row, RowId};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use crate::engine::{Batch, Order, View};
use crate::rows::keys;

/// A clone costs nothing, so a reader takes one and holds no lock.
#[derive(Clone, Default)]
pub(crate) struct Changes {
    /// By the key in the tree.
    rows: RedBlackTreeMapSync<Vec<u8>, Change>,
    /// The keys of these rows in both indices.
    index: RedBlackTreeSetSync<Vec<u8>>,
}

struct Change {
    /// `None` if the row is removed.
    row: Option<Row>,
    /// Its key in the index by due time.
    due_key: Option<Vec<u8>>,
    /// Whether this write or an earlier one [was a deletion](is_deletion).
    was_deleted: bool,
}

/// Returns whether the old bytes of the row must leave the disk. A deleted entity can keep a record
/// that is not listed.
pub(crate) fn is_deletion(id: &RowId, row: Option<&Row>) -> bool {
    row.is_none_or(|row| id.is_record() && !row.is_listed)
}

impl Changes {
    /// `shards` is the number of shards of each kind.
    pub(crate) fn write(&mut self, id: &RowId, row: Option<Row>, shards: u32) {
        let key = keys::row(&id.kind, &id.key, &id.row);
        let due = row.as_ref().and_then(|row| row.due);
        let due_key =
            due.map(|due| keys::due(&id.kind, id.key.shard(shards), due, &id.key, &id.row));
        let old = self.rows.get(&key);
        if let Some(old_key) = old.and_then(|old| old.due_key.as_ref()) {
            self.index.remove_mut(old_key);
        }
        if let Some(due_key) = &due_key {
            self.index.insert_mut(due_key.clone());
        }
        let is_listed = |row: &Option<Row>| row.as_ref().is_some_and(|row| row.is_listed);
        if id.is_record() && is_listed(&row) != old.is_some_and(|old| is_listed(&old.row)) {
            if is_listed(&row) {
                self.index.insert_mut(keys::listed(&key));
            } else {
                self.index.remove_mut(&keys::listed(&key));
            }
        }
        let was_deleted = is_deletion(id, row.as_ref()) || old.is_some_and(|old| old.was_deleted);
        self.rows.insert_mut(key, Change { row, due_key, was_deleted });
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
        order.arrange(self.rows.range(keys).map(|(key, change)| (key.clone(), change.row.clone())))
    }

    pub(super) fn index(&self, keys: Range<Vec<u8>>) -> impl Iterator<Item = Vec<u8>> {
        self.index.range(keys).cloned()
    }

    /// Returns the writes that put these changes into the tree `saved`. Also returns how many of
    /// its bytes they delete.
    pub(crate) fn to_batch(&self, saved: &dyn View) -> io::Result<(Batch, u64)> {
        let mut batch =
            Batch::from_iter(self.index.iter().map(|key| (key.clone(), Some(Vec::new()))));
        let mut deleted = 0;
        for (key, Change { row, due_key, was_deleted }) in &self.rows {
            let timer = keys::timer(key);
            let old_due_key = saved.get(&timer)?;
            if old_due_key != *due_key {
                batch.push((timer, due_key.clone()));
                if let Some(old_due_key) = old_due_key {
                    deleted += old_due_key.len();
                    batch.push((old_due_key, None));
                }
            }
            if *was_deleted && let Some(old) = saved.get(key)? {
                let is_record = keys::parse_id(key)?.is_record();
                let was_listed = is_record && keys::parse_value(&old)?.is_listed;
                if was_listed && !row.as_ref().is_some_and(|row| row.is_listed) {
                    batch.push((keys::listed(key), None));
                }
                if was_listed || !is_record || row.is_none() {
                    deleted += key.len() + old.len();
                }
                if row.is_none() {
                    batch.push((key.clone(), None));
                }
            }
            if let Some(row) = row {
                batch.push((key.clone(), Some(keys::value(row))));
            }
        }
        Ok((batch, deleted as u64))
    }
}
