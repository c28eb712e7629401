//! The records in the file, and their index by due time.

use std::ops::Bound::{Excluded, Included, Unbounded};

use ordu::WallTime;
use ordu::store::{DueQuery, Key, Record};
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable, TableDefinition, WriteTransaction};

use crate::disk::DiskResult;
use crate::protocol::Row;

/// The kind, the hash and the bytes of a key.
type RecordKey<'a> = (&'a str, u32, &'a [u8]);

/// The due time, whether the record is listed, and its bytes.
type RecordValue<'a> = (Option<u64>, bool, &'a [u8]);

/// The kind, the shard, the due time, the hash and the bytes of a key.
type TimerKey<'a> = (&'a str, u32, u64, u32, &'a [u8]);

/// A page takes no further record above this size.
const PAGE_BYTES: usize = 512 << 10;

/// An answer takes no further page of timers above this size.
const DUE_BYTES: usize = 2 << 20;

#[derive(Clone, Copy)]
pub(crate) struct Tables {
    records: TableDefinition<'static, RecordKey<'static>, RecordValue<'static>>,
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
        writes: impl IntoIterator<Item = (&'a str, &'a Key, Option<&'a Record>)>,
    ) -> DiskResult<()> {
        let mut records = to.open_table(self.records)?;
        let mut timers = to.open_table(self.timers)?;
        for (kind, key, record) in writes {
            let hash = key.hash();
            let bytes = key.bytes().as_bytes();
            let due = record.and_then(|record| record.due).map(WallTime::as_millis);
            let old = match record {
                Some(new) => records.insert((kind, hash, bytes), (due, new.is_listed, &*new.bytes)),
                None => records.remove((kind, hash, bytes)),
            };
            if let Some(old) = old?
                && let (Some(old_due), ..) = old.value()
            {
                timers.remove((kind, key.shard(shards), old_due, hash, bytes))?;
            }
            if let Some(due) = due {
                timers.insert((kind, key.shard(shards), due, hash, bytes), ())?;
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

pub(crate) fn get(from: &ReadTransaction, kind: &str, key: &Key) -> DiskResult<Option<ordu::Blob>> {
    let table = from.open_table(CURRENT.records)?;
    let Some(record) = table.get((kind, key.hash(), key.bytes().as_bytes()))? else {
        return Ok(None);
    };
    let (.., bytes) = record.value();
    Ok(Some(bytes.into()))
}

/// Returns the pages of the first queries: of all, unless they exceed [`DUE_BYTES`].
pub(crate) fn due(
    from: &ReadTransaction,
    queries: &[DueQuery],
) -> DiskResult<Vec<Vec<(WallTime, Key)>>> {
    let table = from.open_table(CURRENT.timers)?;
    let mut pages = Vec::new();
    let mut bytes = 0;
    for query in queries {
        let page = due_page(&table, query)?;
        bytes += page.iter().map(|(_, key)| 20 + key.bytes().len()).sum::<usize>();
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
) -> DiskResult<Vec<(WallTime, Key)>> {
    let kind = query.shard.kind();
    let number = query.shard.number();
    let start =
        query.after.as_ref().map_or(Included((kind, number, 0, 0, &[][..])), |(due, key)| {
            Excluded((kind, number, due.as_millis(), key.hash(), key.bytes().as_bytes()))
        });
    let mut found = Vec::new();
    for row in table.range((start, Unbounded))?.take(query.limit) {
        let (timer, _) = row?;
        let (row_kind, row_shard, due, hash, bytes) = timer.value();
        if row_kind != kind || row_shard != number || query.until.as_millis() <= due {
            break;
        }
        found.push((WallTime::from_millis(due), Key::from_parts(hash, bytes.into())));
    }
    Ok(found)
}

pub(crate) fn scan(
    from: &ReadTransaction,
    kind: &str,
    after: Option<&Key>,
    limit: usize,
) -> DiskResult<Vec<Key>> {
    let start = after.map_or(Included((kind, 0, &[][..])), |key| {
        Excluded((kind, key.hash(), key.bytes().as_bytes()))
    });
    let table = from.open_table(CURRENT.records)?;
    let mut found = Vec::new();
    for row in table.range((start, Unbounded))? {
        let (key, record) = row?;
        let (row_kind, hash, bytes) = key.value();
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
    after: Option<&(String, Key)>,
    limit: usize,
) -> DiskResult<Vec<Row>> {
    let start = after.map_or(Unbounded, |(kind, key)| {
        Excluded((kind.as_str(), key.hash(), key.bytes().as_bytes()))
    });
    let table = from.open_table(CURRENT.records)?;
    let mut rows = Vec::new();
    let mut sum = 0;
    for row in table.range((start, Unbounded))?.take(limit) {
        let (key, record) = row?;
        let (kind, hash, key) = key.value();
        let (due, is_listed, bytes) = record.value();
        let record = Record { bytes: bytes.into(), due: due.map(WallTime::from_millis), is_listed };
        rows.push((kind.to_owned(), Key::from_parts(hash, key.into()), record));
        sum += 32 + kind.len() + key.len() + bytes.len();
        if PAGE_BYTES <= sum {
            break;
        }
    }
    Ok(rows)
}

/// Returns where the page after `rows` begins.
pub(crate) fn cursor(rows: &[Row]) -> Option<(String, Key)> {
    rows.last().map(|(kind, key, _)| (kind.clone(), key.clone()))
}
