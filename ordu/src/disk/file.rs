//! Keeps the records of a store in a file of the embedded database redb.
//!
//! A transaction of redb is atomic and has checksums, so a torn write returns the file to the last
//! complete transaction.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use ordu_core::{Blob, StoredValue, hash64_seeded};
use redb::{Database, ReadableDatabase as _, ReadableTable as _, TableDefinition};

use crate::disk::{Change, CopiesFile, CopiesFileError};

/// The format of the records that this version writes.
const FORMAT: u32 = 1;

/// The state machine keeps all records in memory, so the database needs only a small cache.
const CACHE_BYTES: usize = 16 << 20;

/// One row with the format, the name of the cluster and the name of the node.
const OWNER: TableDefinition<(), (u32, &str, &str)> = TableDefinition::new("ordu owner");

/// A checksum, the entry and the state. redb verifies its own checksums only after a crash.
type Row = (u64, &'static [u8], &'static [u8]);

const RECORDS: TableDefinition<&[u8], Row> = TableDefinition::new("ordu records");

pub(super) fn open(path: &Path, cluster: &str, node: &str) -> Result<CopiesFile, CopiesFileError> {
    let open = || {
        let database = Database::builder().set_cache_size(CACHE_BYTES).create(path);
        load(database.map_err(|error| store_error(path, error.into()))?, path, cluster, node)
    };
    // redb panics on some damaged files.
    let opened = catch_unwind(AssertUnwindSafe(open));
    opened.unwrap_or_else(|_| Err(damaged(path, "its pages are invalid")))
}

fn load(
    database: Database,
    path: &Path,
    cluster: &str,
    node: &str,
) -> Result<CopiesFile, CopiesFileError> {
    let owner = owner(&database, (FORMAT, cluster, node));
    match owner.map_err(|error| store_error(path, error))? {
        None => return Err(damaged(path, "it contains the tables of another program")),
        Some((format, ..)) if format != FORMAT => {
            return Err(CopiesFileError::OtherFormat { path: path.into(), format, ours: FORMAT });
        }
        Some((_, their_cluster, their_node)) if their_cluster != cluster || their_node != node => {
            let (path, cluster, node) = (path.into(), their_cluster, their_node);
            return Err(CopiesFileError::OtherNode { path, cluster, node });
        }
        Some(_) => (),
    }
    let records = read(&database).map_err(|error| store_error(path, error))?;
    let commit = move |changes: &[Change]| write(&database, changes).map_err(io::Error::other);
    Ok(CopiesFile { records, commit: Arc::new(commit) })
}

/// Returns the row of [`OWNER`], or `None` if the database has none. Writes `ours` first if the
/// database has no tables.
fn owner(
    database: &Database,
    ours: (u32, &str, &str),
) -> Result<Option<(u32, String, String)>, redb::Error> {
    if database.begin_read()?.list_tables()?.next().is_none() {
        let transaction = database.begin_write()?;
        transaction.open_table(OWNER)?.insert((), ours)?;
        transaction.open_table(RECORDS)?;
        transaction.commit()?;
    }
    let table = match database.begin_read()?.open_table(OWNER) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
        table => table?,
    };
    Ok(table.get(())?.map(|row| {
        let (format, cluster, node) = row.value();
        (format, cluster.to_owned(), node.to_owned())
    }))
}

fn checksum(key: &[u8], entry: &[u8], state: &[u8]) -> u64 {
    [key, entry, state].into_iter().fold(0, |hash, part| hash64_seeded(part, hash))
}

fn read(database: &Database) -> Result<Vec<(Blob, StoredValue)>, redb::Error> {
    let mut records = Vec::new();
    for row in database.begin_read()?.open_table(RECORDS)?.iter()? {
        let (key, value) = row?;
        let (key, (expected, entry, state)) = (key.value(), value.value());
        if checksum(key, entry, state) != expected {
            return Err(redb::Error::Corrupted("a record has the wrong checksum".into()));
        }
        records.push((key.into(), StoredValue { entry: entry.into(), state: state.into() }));
    }
    Ok(records)
}

fn write(database: &Database, changes: &[Change]) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    let mut table = transaction.open_table(RECORDS)?;
    for (key, value) in changes {
        let key = key.as_bytes();
        match value {
            Some(StoredValue { entry, state }) => {
                table.insert(key, (checksum(key, entry, state), &**entry, &**state))?
            }
            None => table.remove(key)?,
        };
    }
    drop(table);
    Ok(transaction.commit()?)
}

fn damaged(path: &Path, reason: impl ToString) -> CopiesFileError {
    CopiesFileError::Damaged { path: path.into(), reason: reason.to_string() }
}

fn store_error(path: &Path, error: redb::Error) -> CopiesFileError {
    let is_content = |error: &io::Error| {
        matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
    };
    if matches!(error, redb::Error::DatabaseAlreadyOpen) {
        return CopiesFileError::InUse { path: path.into() };
    }
    let redb::Error::Io(source) = error else { return damaged(path, error) };
    if is_content(&source) {
        damaged(path, source)
    } else {
        CopiesFileError::Io { path: path.into(), source }
    }
}

#[cfg(test)]
mod tests;
