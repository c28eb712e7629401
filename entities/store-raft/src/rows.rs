//! Reads rows by merging the tree with the memtables, which hold the changes since its last
//! checkpoint.
//!
//! A read sees two immutable memtables: the current one, and the one that a checkpoint is saving.

mod gaps;
mod keys;
mod memtable;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::cmp::Ordering;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use ordu::internal::store::{Due, DueQuery, DueRow, Key, Read, Row, RowId, Selection};
use ordu::{Blob, WallTime};

use crate::engine::{Cursor, Pairs, ScanOrder, Tree};
use crate::protocol::Rows;
use crate::rows::gaps::{KeyGap, KeyGaps};
pub(crate) use crate::rows::keys::HEAD;
pub(crate) use crate::rows::memtable::Memtable;

/// Once an export page reaches this size, no more rows are added.
const EXPORT_BYTES: usize = 512 << 10;

/// Once a response reaches this size, no more pages of due rows are added.
const DUE_BYTES: usize = 2 << 20;

/// All rows at one moment, from the newest layer to the oldest. Cloning is cheap.
///
/// Only the memtables are frozen, while the tree is shared. A checkpoint may write `saving` to the
/// tree during a read, which changes no result. The following checkpoint must wait until the read
/// has finished.
#[derive(Clone)]
pub(crate) struct RowsSnapshot {
    /// The changes since the last checkpoint began.
    pub(crate) recent: Memtable,
    /// The changes that a checkpoint is writing.
    pub(crate) saving: Memtable,
    pub(crate) saved: Arc<dyn Tree>,
    gaps: KeyGaps,
    /// What the reads of this clone have discovered.
    new_gaps: RefCell<Vec<KeyGap>>,
}

impl RowsSnapshot {
    pub(crate) fn new(saved: Arc<dyn Tree>) -> Self {
        Self {
            recent: Memtable::default(),
            saving: Memtable::default(),
            saved,
            gaps: KeyGaps::default(),
            new_gaps: RefCell::default(),
        }
    }

    /// Returns the changes that the checkpoint must write.
    pub(crate) fn begin_checkpoint(&mut self) -> Memtable {
        self.saving = std::mem::take(&mut self.recent);
        self.saving.clone()
    }

    pub(crate) fn end_checkpoint(&mut self) {
        self.gaps.cut(&std::mem::take(&mut self.saving));
    }

    /// Takes over the gaps that a clone has found, unless a snapshot has replaced its tree.
    pub(crate) fn learn_from(&mut self, reader: &Self) {
        if Arc::ptr_eq(&self.saved, &reader.saved) {
            for gap in reader.new_gaps.take().iter().flat_map(|gap| gap.without(&reader.saving)) {
                self.gaps.insert(gap);
            }
        }
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Row>> {
        for changes in [&self.recent, &self.saving] {
            let row = changes.get(key);
            if row.is_some() || changes.removes(key) {
                return Ok(row.cloned());
            }
        }
        self.saved.get(key)?.map(|value| keys::parse_value(&value)).transpose()
    }

    /// Reads a range of the tree around the known gaps, and notes new ones. `decode` returns `None`
    /// for a pair that the changes hide.
    fn saved<'a, T>(
        &'a self,
        mut unread: Range<Vec<u8>>,
        order: ScanOrder,
        decode: impl Fn(&[u8], &[u8]) -> io::Result<Option<T>> + 'a,
    ) -> Pairs<'a, T> {
        let parts = order.arrange(self.gaps.outside(unread.clone()).into_iter());
        let mut pairs = parts.flat_map(move |part| self.saved.range(part, order));
        Box::new(std::iter::from_fn(move || {
            let began = self.saved.clock();
            let next = pairs.find_map(|pair| {
                pair.and_then(|(key, value)| Ok(decode(&key, &value)?.map(|item| (key, item))))
                    .transpose()
            });
            let key = match &next {
                Some(Ok((key, _))) => Some(key),
                Some(Err(_)) => return next,
                None => None,
            };
            let cost = self.saved.clock() - began;
            if gaps::COST_MIN <= cost && !unread.is_empty() {
                let mut keys = unread.clone();
                if let Some(key) = key {
                    order.reversed().advance(&mut keys, key);
                }
                self.new_gaps.borrow_mut().push(KeyGap { keys, cost });
            }
            order.advance(&mut unread, key?);
            next
        }))
    }

    fn rows(&self, range: Range<Vec<u8>>, order: ScanOrder) -> Pairs<'_, Row> {
        if range.is_empty() {
            return Box::new(std::iter::empty());
        }
        let saved = self.saved(range.clone(), order, |key, value| {
            let is_removed = self.recent.removes(key) || self.saving.removes(key);
            (!is_removed).then(|| keys::parse_value(value)).transpose()
        });
        let saving =
            self.saving.rows(range.clone(), order).filter(|(key, _)| !self.recent.removes(key));
        merge(self.recent.rows(range, order), merge(saving, saved, order), order)
    }

    /// Reads all rows, and estimates their size after a full compaction. It errs on the high side.
    pub(crate) fn live_bytes(&self) -> io::Result<u64> {
        const PAIR_BYTES: usize = 16;
        let size = |(key, row): (Vec<u8>, Row)| {
            let copies = 1 + usize::from(row.is_listed) + 3 * usize::from(row.due.is_some());
            (copies * (PAIR_BYTES + key.len()) + row.bytes.len()) as u64
        };
        self.rows(keys::all_rows(), ScanOrder::Ascending).map(|pair| pair.map(size)).sum()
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
        let unless_in = |key: &[u8], newer: &[&Memtable]| -> io::Result<Option<T>> {
            let (item, row_key) = parse(key)?;
            Ok((!newer.iter().any(|changes| changes.contains(&row_key))).then_some(item))
        };
        let saved = self.saved(range.clone(), ScanOrder::Ascending, |key, _| {
            Ok(unless_in(key, &[&self.recent, &self.saving])?.map(Ok))
        });
        let saving = self
            .saving
            .index(range.clone())
            .filter_map(|key| unless_in(&key, &[&self.recent]).transpose().map(|item| (key, item)));
        let recent = self
            .recent
            .index(range)
            .filter_map(|key| unless_in(&key, &[]).transpose().map(|item| (key, item)));
        let all = merge(recent, merge(saving, saved, ScanOrder::Ascending), ScanOrder::Ascending);
        all.take(limit).map(|pair| pair?.1).collect()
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
                let order = if *is_reversed { ScanOrder::Descending } else { ScanOrder::Ascending };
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

    /// Returns one page for each query, but stops early once the pages reach [`DUE_BYTES`].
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
        export_page(self.rows(range, ScanOrder::Ascending).take(limit))
    }
}

/// All rows that a tree had at one moment, page by page.
pub(crate) struct Pages {
    cursor: Cursor,
    /// The last page and the row after which it began, in case a lost response causes a retry.
    last: Option<(Option<RowId>, Rows)>,
    /// A snapshot can replace the tree, whose directory must stay until the end.
    _tree: Arc<dyn Tree>,
}

impl Pages {
    pub(crate) fn new(tree: Arc<dyn Tree>) -> Self {
        Self { cursor: tree.range(keys::all_rows(), ScanOrder::Ascending), last: None, _tree: tree }
    }

    /// Returns `None` unless `after` asks for the next page, or for the last one again. Only the
    /// final page is empty.
    pub(crate) fn after(&mut self, after: Option<RowId>) -> io::Result<Option<Rows>> {
        if let Some((began_after, rows)) = &self.last
            && (*began_after == after || rows.is_empty())
        {
            return Ok((*began_after == after).then(|| rows.clone()));
        }
        if after != self.last.as_ref().and_then(|(_, rows)| cursor(rows)) {
            return Ok(None);
        }
        let rows = export_page(self.cursor.by_ref().map(|pair| {
            let (key, value) = pair?;
            Ok((key, keys::parse_value(&value)?))
        }))?;
        self.last = Some((after, rows.clone()));
        Ok(Some(rows))
    }
}

fn export_page(rows: impl Iterator<Item = io::Result<(Vec<u8>, Row)>>) -> io::Result<Rows> {
    let mut page = Vec::new();
    let mut bytes = 0;
    for pair in rows {
        let (key, row) = pair?;
        bytes += 32 + key.len() + row.bytes.len();
        page.push((keys::parse_id(&key)?, row));
        if EXPORT_BYTES <= bytes {
            break;
        }
    }
    Ok(page)
}

/// Merges two sequences in the same `order`. Of two equal keys, the one from `newer` wins.
fn merge<'a, T: 'a>(
    newer: impl Iterator<Item = (Vec<u8>, T)> + 'a,
    older: Pairs<'a, T>,
    order: ScanOrder,
) -> Pairs<'a, T> {
    let mut newer = newer.peekable();
    let mut older = older.peekable();
    Box::new(std::iter::from_fn(move || {
        let precedence = match (newer.peek(), older.peek(), order) {
            (None, _, _) | (_, Some(Err(_)), _) => Ordering::Greater,
            (Some(_), None, _) => Ordering::Less,
            (Some((new, _)), Some(Ok((old, _))), ScanOrder::Ascending) => new.cmp(old),
            (Some((new, _)), Some(Ok((old, _))), ScanOrder::Descending) => old.cmp(new),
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
