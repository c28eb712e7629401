//! The records in the file, and their index by due time.

use std::ops::Bound::{Excluded, Included, Unbounded};

use ordu::store::{DueQuery, DueRow, Key, Read, Row, RowId, Selection};
use ordu::{Blob, WallTime};
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable, TableDefinition, WriteTransaction};

use crate::disk::DiskResult;
use crate::protocol::Rows;

/// The kind, the hash and the bytes of a key, and the key of the row.
type RowKey<'a> = (&'a str, u32, &'a [u8], &'a [u8]);

/// The due time, whether the row is listed, and its bytes.
type RowValue<'a> = (Option<u64>, bool, &'a [u8]);

/// The kind, the shard, the due time, the hash and the bytes of a key, and the key of the row.
type TimerKey<'a> = (&'a str, u32, u64, u32, &'a [u8], &'a [u8]);

/// A page takes no further record above this size.
const PAGE_BYTES: usize = 512 << 10;

/// An answer takes no further page of timers above this size.
const DUE_BYTES: usize = 2 << 20;

#[derive(Clone, Copy)]
pub(crate) struct Tables {
    records: TableDefinition<'static, RowKey<'static>, RowValue<'static>>,
    timers: TableDefinition<'static, TimerKey<'static>, ()>,
}

pub(crate) const CURRENT: Tables =
    Tables { records: TableDefinition::new("records"), timers: TableDefinition::new("timers") };

/// The pages of a snapshot, until it is whole.
pub(crate) const STAGED: Tables = Tables {
    records: TableDefinition::new("staged records"),
    timers: TableDefinition::new("staged timers"),
};

impl Tables {
    /// Also creates the tables. `shards` is the number of shards of each kind.
    pub(crate) fn write<'a>(
        self,
        to: &WriteTransaction,
        shards: u32,
        writes: impl IntoIterator<Item = (&'a RowId, Option<&'a Row>)>,
    ) -> DiskResult<()> {
        let mut records = to.open_table(self.records)?;
        let mut timers = to.open_table(self.timers)?;
        for (RowId { kind, key, row }, record) in writes {
            let kind = &**kind;
            let row = row.as_bytes();
            let hash = key.hash();
            let bytes = key.bytes().as_bytes();
            let due = record.and_then(|record| record.due).map(WallTime::as_millis);
            let old = match record {
                Some(new) => {
                    records.insert((kind, hash, bytes, row), (due, new.is_listed, &*new.bytes))
                }
                None => records.remove((kind, hash, bytes, row)),
            };
            if let Some(old) = old?
                && let (Some(old_due), ..) = old.value()
            {
                timers.remove((kind, key.shard(shards), old_due, hash, bytes, row))?;
            }
            if let Some(due) = due {
                timers.insert((kind, key.shard(shards), due, hash, bytes, row), ())?;
            }
        }
        Ok(())
    }

    pub(crate) fn delete(self, to: &WriteTransaction) -> DiskResult<()> {
        to.delete_table(self.records)?;
        to.delete_table(self.timers)?;
        Ok(())
    }

    pub(crate) fn replace_by(self, other: Self, to: &WriteTransaction) -> DiskResult<()> {
        self.delete(to)?;
        to.rename_table(other.records, self.records)?;
        Ok(to.rename_table(other.timers, self.timers)?)
    }
}

pub(crate) fn select(from: &ReadTransaction, read: &Read) -> DiskResult<Vec<(Blob, Blob)>> {
    let table = from.open_table(CURRENT.records)?;
    let key = |row| (read.shard.kind(), read.key.hash(), read.key.bytes().as_bytes(), row);
    let mut rows: Box<dyn DoubleEndedIterator<Item = _>> = match &read.rows {
        Selection::One(row) => Box::new(table.range(key(row.as_bytes())..=key(row.as_bytes()))?),
        Selection::Range { range, .. } if range.is_empty() => return Ok(Vec::new()),
        Selection::Range { range, .. } => {
            Box::new(table.range(key(range.start.as_bytes())..key(range.end.as_bytes()))?)
        }
    };
    if let Selection::Range { is_reversed: true, .. } = read.rows {
        rows = Box::new(rows.rev());
    }
    let mut found = Vec::new();
    let mut sum = 0;
    for row in rows {
        let (key, value) = row?;
        let (.., row) = key.value();
        let (.., bytes) = value.value();
        sum += row.len() + bytes.len();
        found.push((row.into(), bytes.into()));
        if read.rows.is_full(found.len(), sum) {
            break;
        }
    }
    Ok(found)
}

/// Returns the pages of the first queries: of all, unless they exceed [`DUE_BYTES`].
pub(crate) fn due(from: &ReadTransaction, queries: &[DueQuery]) -> DiskResult<Vec<Vec<DueRow>>> {
    let table = from.open_table(CURRENT.timers)?;
    let mut pages = Vec::new();
    let mut bytes = 0;
    for query in queries {
        let page = due_page(&table, query)?;
        bytes += page.iter().map(|row| 24 + row.key.bytes().len() + row.row.len()).sum::<usize>();
        pages.push(page);
        if DUE_BYTES <= bytes {
            break;
        }
    }
    Ok(pages)
}

fn due_page(
    table: &ReadOnlyTable<TimerKey<'static>, ()>,
    query: &DueQuery,
) -> DiskResult<Vec<DueRow>> {
    let kind = query.shard.kind();
    let number = query.shard.number();
    let start = query.after.as_ref().map_or(
        Included((kind, number, 0, 0, &[][..], &[][..])),
        |DueRow { due, key, row }| {
            Excluded((
                kind,
                number,
                due.as_millis(),
                key.hash(),
                key.bytes().as_bytes(),
                row.as_bytes(),
            ))
        },
    );
    let mut found = Vec::new();
    for row in table.range((start, Unbounded))?.take(query.limit) {
        let (timer, _) = row?;
        let (row_kind, row_shard, due, hash, bytes, row) = timer.value();
        if row_kind != kind || row_shard != number || query.until.as_millis() <= due {
            break;
        }
        let key = Key::from_parts(hash, bytes.into());
        found.push(DueRow { due: WallTime::from_millis(due), key, row: row.into() });
    }
    Ok(found)
}

pub(crate) fn scan(
    from: &ReadTransaction,
    kind: &str,
    after: Option<&Key>,
    limit: usize,
) -> DiskResult<Vec<Key>> {
    let start = after.map_or(Included((kind, 0, &[][..], &[][..])), |key| {
        Excluded((kind, key.hash(), key.bytes().as_bytes(), &[][..]))
    });
    let table = from.open_table(CURRENT.records)?;
    let mut found = Vec::new();
    for row in table.range((start, Unbounded))? {
        let (key, record) = row?;
        let (row_kind, hash, bytes, _) = key.value();
        if row_kind != kind || limit <= found.len() {
            break;
        }
        let (_, is_listed, _) = record.value();
        if is_listed {
            found.push(Key::from_parts(hash, bytes.into()));
        }
    }
    Ok(found)
}

/// Returns the records that follow `after`. Only the last page is empty.
pub(crate) fn page(
    from: &ReadTransaction,
    after: Option<&RowId>,
    limit: usize,
) -> DiskResult<Rows> {
    let start = after.map_or(Unbounded, |RowId { kind, key, row }| {
        Excluded((&**kind, key.hash(), key.bytes().as_bytes(), row.as_bytes()))
    });
    let table = from.open_table(CURRENT.records)?;
    let mut rows = Vec::new();
    let mut sum = 0;
    for row in table.range((start, Unbounded))?.take(limit) {
        let (key, record) = row?;
        let (kind, hash, key, row) = key.value();
        let (due, is_listed, bytes) = record.value();
        let record = Row { bytes: bytes.into(), due: due.map(WallTime::from_millis), is_listed };
        let id =
            RowId { kind: kind.into(), key: Key::from_parts(hash, key.into()), row: row.into() };
        rows.push((id, record));
        sum += 32 + kind.len() + key.len() + row.len() + bytes.len();
        if PAGE_BYTES <= sum {
            break;
        }
    }
    Ok(rows)
}

/// Returns where the page after `rows` begins.
pub(crate) fn cursor(rows: &Rows) -> Option<RowId> {
    rows.last().map(|(id, _)| id.clone())
}
