//! Reads rows from the tree, and from the changes that it lacks.
//!
//! A read sees two immutable layers of changes above the last checkpoint.

mod changes;
mod keys;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use ordu::store::{Due, DueQuery, DueRow, Key, Read, Row, RowId, Selection};
use ordu::{Blob, WallTime};

use crate::engine::{Order, Pairs, View};
use crate::protocol::Rows;
pub(crate) use crate::rows::changes::{Changes, is_deletion};
pub(crate) use crate::rows::keys::HEAD;

/// A page of an export takes no further row above this size.
const EXPORT_BYTES: usize = 512 << 10;

/// An answer takes no further page of due rows above this size.
const DUE_BYTES: usize = 2 << 20;

/// All rows at one moment, from the newest layer to the oldest. A clone costs nothing.
#[derive(Clone)]
pub(crate) struct Layers {
    /// The changes since the last checkpoint began.
    pub(crate) recent: Changes,
    /// The changes that a checkpoint is writing.
    pub(crate) saving: Changes,
    pub(crate) saved: Arc<dyn View>,
}

impl Layers {
    pub(crate) fn new(saved: Arc<dyn View>) -> Self {
        Self { recent: Changes::default(), saving: Changes::default(), saved }
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Row>> {
        match self.recent.get(key).or_else(|| self.saving.get(key)) {
            Some(row) => Ok(row.clone()),
            None => self.saved.get(key)?.map(|value| keys::parse_value(&value)).transpose(),
        }
    }

    fn rows(&self, range: Range<Vec<u8>>, order: Order) -> Pairs<'_, Row> {
        if range.is_empty() {
            return Box::new(std::iter::empty());
        }
        let saved = self.saved.range(range.clone(), order).map(|pair| {
            let (key, value) = pair?;
            Ok((key, Some(keys::parse_value(&value)?)))
        });
        let older = merge(self.saving.rows(range.clone(), order), Box::new(saved), order);
        let all = merge(self.recent.rows(range, order), older, order);
        Box::new(all.filter_map(|pair| pair.map(|(key, row)| Some((key, row?))).transpose()))
    }

    /// Returns the first `limit` items of an index. `parse` finds the item and the key of its row.
    /// An item counts only in the newest layer that has its row.
    fn index<T>(
        &self,
        range: Range<Vec<u8>>,
        limit: usize,
        parse: impl Fn(&[u8]) -> io::Result<(T, Vec<u8>)>,
    ) -> io::Result<Vec<T>> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        // Each key comes with the layers above its own.
        let layers = [&self.recent, &self.saving];
        let saved = self.saved.range(range.clone(), Order::Rising);
        let saved = saved.map(|pair| Ok((pair?.0, &layers[..])));
        let saving = self.saving.index(range.clone()).map(|key| (key, &layers[..1]));
        let recent = self.recent.index(range).map(|key| (key, &layers[..0]));
        let mut all = merge(recent, merge(saving, Box::new(saved), Order::Rising), Order::Rising);
        let mut found = Vec::new();
        while found.len() < limit
            && let Some((key, newer)) = all.next().transpose()?
        {
            let (item, row_key) = parse(&key)?;
            if !newer.iter().any(|changes| changes.contains(&row_key)) {
                found.push(item);
            }
        }
        Ok(found)
    }

    /// Returns the rows of the page of `read`.
    pub(crate) fn select(&self, read: &Read) -> io::Result<Vec<(Blob, Blob)>> {
        let key = |row: &[u8]| keys::row(read.shard.kind(), &read.key, row);
        let rows = match &read.rows {
            Selection::One(row) => {
                let found = self.get(&key(row))?;
                return Ok(Vec::from_iter(found.map(|found| (row.clone(), found.bytes))));
            }
            Selection::Range { range, is_reversed, .. } => {
                let order = if *is_reversed { Order::Falling } else { Order::Rising };
                self.rows(key(&range.start)..key(&range.end), order)
            }
        };
        let prefix = key(&[]).len();
        let mut page = Vec::new();
        let mut bytes = 0;
        for pair in rows {
            let (key, row) = pair?;
            bytes += key.len() - prefix + row.bytes.len();
            page.push((key[prefix..].into(), row.bytes));
            if read.rows.is_full(page.len(), bytes) {
                break;
            }
        }
        Ok(page)
    }

    /// Returns the pages of the first queries: of all, unless they exceed [`DUE_BYTES`].
    pub(crate) fn due(&self, queries: &[DueQuery]) -> io::Result<Vec<Vec<DueRow>>> {
        let mut pages = Vec::new();
        let mut bytes = 0;
        for query in queries {
            let page = self.due_page(query)?;
            bytes +=
                page.iter().map(|due| 24 + due.key.bytes().len() + due.row.len()).sum::<usize>();
            pages.push(page);
            if DUE_BYTES <= bytes {
                break;
            }
        }
        Ok(pages)
    }

    fn due_page(
        &self,
        DueQuery { shard, after, until, limit }: &DueQuery,
    ) -> io::Result<Vec<DueRow>> {
        let kind = shard.kind();
        let start = match after {
            Some(DueRow { due, key, row }) => {
                keys::successor(keys::due(kind, shard.number(), *due, key, row))
            }
            None => keys::due_at(kind, shard.number(), Due { at: WallTime::default(), ..*until }),
        };
        self.index(start..keys::due_at(kind, shard.number(), *until), *limit, |key| {
            let due = keys::parse_due(key)?;
            let row_key = keys::row(kind, &due.key, &due.row);
            Ok((due, row_key))
        })
    }

    pub(crate) fn scan(
        &self,
        kind: &str,
        after: Option<&Key>,
        limit: usize,
    ) -> io::Result<Vec<Key>> {
        let mut range = keys::all_listed(kind);
        if let Some(after) = after {
            range.start = keys::successor(keys::listed(&keys::row(kind, after, &[])));
        }
        self.index(range, limit, |key| {
            let entity = keys::parse_id(key)?.key;
            let row_key = keys::row(kind, &entity, &[]);
            Ok((entity, row_key))
        })
    }

    /// Returns the rows that follow `after`. Only the last page is empty.
    pub(crate) fn export(&self, after: Option<&RowId>, limit: usize) -> io::Result<Rows> {
        let mut range = keys::all_rows();
        if let Some(RowId { kind, key, row }) = after {
            range.start = keys::successor(keys::row(kind, key, row));
        }
        let mut page = Vec::new();
        let mut bytes = 0;
        for pair in self.rows(range, Order::Rising).take(limit) {
            let (key, row) = pair?;
            bytes += 32 + key.len() + row.bytes.len();
            page.push((keys::parse_id(&key)?, row));
            if EXPORT_BYTES <= bytes {
                break;
            }
        }
        Ok(page)
    }
}

/// Merges two sequences in the same `order`. Of two equal keys, that of `newer` stays.
fn merge<'a, T: 'a>(
    newer: impl Iterator<Item = (Vec<u8>, T)> + 'a,
    older: Pairs<'a, T>,
    order: Order,
) -> Pairs<'a, T> {
    let mut newer = newer.peekable();
    let mut older = older.peekable();
    Box::new(std::iter::from_fn(move || {
        let precedence = match (newer.peek(), older.peek(), order) {
            (None, _, _) | (_, Some(Err(_)), _) => Ordering::Greater,
            (Some(_), None, _) => Ordering::Less,
            (Some((new, _)), Some(Ok((old, _))), Order::Rising) => new.cmp(old),
            (Some((new, _)), Some(Ok((old, _))), Order::Falling) => old.cmp(new),
        };
        match precedence {
            Ordering::Less => newer.next().map(Ok),
            Ordering::Equal => older.next().and(newer.next()).map(Ok),
            Ordering::Greater => older.next(),
        }
    }))
}

/// Returns where the page after `rows` begins.
pub(crate) fn cursor(rows: &Rows) -> Option<RowId> {
    rows.last().map(|(id, _)| id.clone())
}
