//! Keeps the [entities](ordu::Node::entity) of a cluster in PostgreSQL.
//!
//! ```
//! # fn with_store(builder: ordu::NodeBuilder) -> ordu::NodeBuilder {
//! builder.store(ordu_store_postgres::Postgres::new("postgres://shop:secret@db/shop"))
//! # }
//! ```

#![cfg_attr(docsrs, feature(doc_cfg))]

mod pool;
mod schema;
mod sql;
#[cfg(all(unix, feature = "test-server"))]
mod test_server;
#[cfg(all(test, unix))]
mod tests;

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use ordu::store::{
    Commit, DueQuery, Key, Manifest, Record, Shard, Store, StoreError, StoreErrorKind,
};
use ordu::{Blob, WallTime};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error, SimpleQueryMessage, SimpleQueryRow};

use crate::pool::Pool;
use crate::sql::{Bound, Prepared, array, bytes, number, numbers, read_bytes, read_number, text};
#[cfg(all(unix, feature = "test-server"))]
pub use crate::test_server::TestServer;

/// A [`Store`] in the tables `ordu_*` of one database. It opens up to six connections.
pub struct Postgres {
    /// Each operation reports the error of invalid settings.
    pool: Result<Pool, StoreError>,
    /// The start of each script.
    settings: OnceLock<String>,
    /// Whether a pooler has changed the session behind a connection.
    is_pooled: AtomicBool,
    /// The store that `prepare` has found. The URL can lead to another one later.
    id: OnceLock<[String; 1]>,
}

impl Postgres {
    /// Takes a URL such as `postgres://user:password@host:5432/database`, with the parameters of
    /// [`tokio_postgres::Config`]. The start of the node connects, and reports an invalid URL.
    ///
    /// `sslmode=require` and `sslmode=verify-full` need the feature `tls`. Both verify the server
    /// by the root certificates of the system. Without them, connections are not encrypted.
    pub fn new(url: impl AsRef<str>) -> Self {
        Self {
            pool: Pool::new(url.as_ref()),
            settings: OnceLock::new(),
            is_pooled: AtomicBool::new(false),
            id: OnceLock::new(),
        }
    }

    /// Requires TLS, and trusts only the certificates in `pem`.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn root_certificates(self, pem: impl AsRef<[u8]>) -> Self {
        Self { pool: self.pool.and_then(|pool| pool.trust(pem.as_ref())), ..self }
    }

    fn pool(&self) -> Result<&Pool, StoreError> {
        self.pool.as_ref().map_err(Clone::clone)
    }

    async fn read(&self, statement: Bound<'_>) -> Result<Vec<SimpleQueryRow>, StoreError> {
        self.query(Script::reading(&[statement])).await
    }

    async fn query(&self, script: Script<'_>) -> Result<Vec<SimpleQueryRow>, StoreError> {
        self.pool()?.run(async |client, prepared| self.run(client, prepared, script).await).await
    }

    /// Runs one transaction in one round trip, and returns the rows of all statements.
    async fn run(
        &self,
        client: &Client,
        prepared: &mut Prepared,
        script: Script<'_>,
    ) -> Result<Vec<SimpleQueryRow>, Error> {
        let start = [script.start, self.settings(client).await?].concat();
        let guard = self.id.get().map(|id| (sql::GUARD, &id[..]));
        let statements = Vec::from_iter(guard.iter().chain(script.statements).copied());
        if !self.is_pooled.load(Ordering::Relaxed) {
            let known = prepared.len();
            let mut text = start.clone();
            for statement in &statements {
                sql::push_prepared(&mut text, *statement, prepared);
            }
            text.push_str(script.end);
            let error = match client.simple_query(&text).await {
                Ok(messages) => return Ok(rows(messages)),
                Err(error) => error,
            };
            prepared.truncate(known);
            let signs = [SqlState::UNDEFINED_PSTATEMENT, SqlState::DUPLICATE_PSTATEMENT];
            if !error.code().is_some_and(|code| signs.contains(code)) {
                return Err(error);
            }
            self.is_pooled.store(true, Ordering::Relaxed);
        }
        let mut text = start;
        for statement in statements {
            sql::push_inline(&mut text, statement);
        }
        text.push_str(script.end);
        client.simple_query(&text).await.map(rows)
    }

    async fn settings(&self, client: &Client) -> Result<&str, Error> {
        if let Some(settings) = self.settings.get() {
            return Ok(settings);
        }
        let known = rows(client.simple_query("SELECT name FROM pg_settings").await?);
        let settings = sql::SETTINGS
            .iter()
            .filter(|(name, _)| known.iter().any(|row| row.get(0) == Some(name)));
        let settings = settings.map(|(name, value)| format!("SET LOCAL {name} = {value};"));
        Ok(self.settings.get_or_init(|| settings.collect()))
    }
}

/// A standby refuses this statement.
const ON_PRIMARY: &str = "SET TRANSACTION READ WRITE;";

/// The one message of an operation.
#[derive(Clone, Copy)]
struct Script<'a> {
    /// SQL that precedes the settings.
    start: &'static str,
    statements: &'a [Bound<'a>],
    /// SQL that follows the statements.
    end: &'static str,
}

impl<'a> Script<'a> {
    fn reading(statements: &'a [Bound<'a>]) -> Self {
        Self { start: ON_PRIMARY, statements, end: "" }
    }

    fn writing(statements: &'a [Bound<'a>]) -> Self {
        Self { start: "", statements, end: "" }
    }
}

/// One write among those of several commits.
struct Write<'a> {
    /// The place of its commit in the batch, from 1.
    place: usize,
    key: &'a Key,
    /// `None` removes the record.
    record: Option<&'a Record>,
}

#[async_trait]
impl Store for Postgres {
    async fn prepare(&self, proposed: &Manifest) -> Result<Manifest, StoreError> {
        let migrate = async |client: &Client, _: &mut Prepared| {
            client.batch_execute(&format!("{ON_PRIMARY} SELECT 1")).await?;
            schema::migrate(client, schema::STEPS, proposed).await
        };
        let found = self.pool()?.run(migrate).await?;
        let version = found.get::<_, i32>("version") as usize;
        let known = schema::STEPS.len();
        if version != known {
            let reason = format!(
                "its schema has version {version}, and this build knows only {known}; \
                 upgrade ordu-store-postgres"
            );
            return Err(StoreError::with_kind(StoreErrorKind::Mismatch, reason));
        }
        let shards: i64 = found.get("shards");
        let id: i64 = found.get("store");
        self.id.get_or_init(|| [number(id)]);
        Ok(Manifest { cluster: found.get("cluster"), shards: shards as u32, id: id as u64 })
    }

    async fn open(&self, shards: &[Shard]) -> Result<Vec<u64>, StoreError> {
        let sorted = in_lock_order(shards);
        let values = shard_arrays(&sorted);
        let statements = [(sql::OPEN, &values[..])];
        let rows = self.query(Script { end: sql::OPENED, ..Script::writing(&statements) }).await?;
        let epochs = Vec::from_iter(answer(&rows).split_whitespace());
        assert_eq!(epochs.len(), shards.len(), "each shard has one row");
        let epoch = |shard| {
            let place = sorted.binary_search(&shard).expect("both lists have the same shards");
            epochs[place].parse().expect("an epoch is a number")
        };
        Ok(shards.iter().map(epoch).collect())
    }

    async fn load(&self, keys: &[(Shard, Key)]) -> Result<Vec<(u64, Option<Blob>)>, StoreError> {
        let values = [
            array("text", keys.iter().map(|(shard, _)| text(shard.kind()))),
            numbers(keys.iter().map(|(shard, _)| Some(shard.number()))),
            numbers(keys.iter().map(|(_, key)| Some(key.hash()))),
            array("bytea", keys.iter().map(|(_, key)| bytes(key.bytes()))),
        ];
        let rows = self.read((sql::LOAD, &values)).await?;
        Ok(rows.iter().map(|row| (unsigned(row, 0), read_bytes(row, 1))).collect())
    }

    async fn commit(&self, commits: &[Commit]) -> Result<Vec<bool>, StoreError> {
        let mut writes = Vec::new();
        for (place, commit) in (1..).zip(commits) {
            for (key, record) in &commit.writes {
                writes.push(Write { place, key, record: record.as_ref() });
            }
        }
        let mut values = vec![
            array("text", commits.iter().map(|commit| text(commit.shard.kind()))),
            numbers(commits.iter().map(|commit| Some(commit.shard.number()))),
            numbers(commits.iter().map(|commit| Some(signed(commit.epoch)))),
        ];
        let rows = if writes.is_empty() {
            self.read((sql::CHECK, &values)).await?
        } else {
            let writing = commits.iter().filter(|commit| !commit.writes.is_empty());
            let locks = shard_arrays(&in_lock_order(writing.map(|commit| &commit.shard)));
            let sequence =
                |commit: &Commit| (!commit.writes.is_empty()).then(|| signed(commit.sequence));
            values.push(numbers(commits.iter().map(sequence)));
            values.extend(write_arrays(&writes));
            self.query(Script::writing(&[(sql::LOCK, &locks), (sql::COMMIT, &values)])).await?
        };
        let accepted = Vec::from_iter(answer(&rows).chars().map(|letter| letter == 't'));
        assert_eq!(accepted.len(), commits.len(), "each commit has one letter");
        Ok(accepted)
    }

    async fn due(&self, queries: &[DueQuery]) -> Result<Vec<Vec<(WallTime, Key)>>, StoreError> {
        let cursors = || queries.iter().map(|query| query.after.as_ref());
        let values = [
            array("text", queries.iter().map(|query| text(query.shard.kind()))),
            numbers(queries.iter().map(|query| Some(query.shard.number()))),
            numbers(cursors().map(|after| Some(after.map_or(-1, |(due, _)| millis(*due))))),
            numbers(cursors().map(|after| Some(after.map_or(0, |(_, key)| key.hash())))),
            array("bytea", cursors().map(|after| bytes(after.map_or(&[], |(_, key)| key.bytes())))),
            numbers(queries.iter().map(|query| Some(millis(query.until)))),
            numbers(queries.iter().map(|query| Some(signed(query.limit)))),
        ];
        let mut pages = vec![Vec::new(); queries.len()];
        for row in &self.read((sql::DUE, &values)).await? {
            let due = WallTime::from_millis(unsigned(row, 2));
            let place = unsigned(row, 3) as usize;
            pages[place - 1].push((due, key_of(row)));
        }
        Ok(pages)
    }

    async fn scan(
        &self,
        kind: &str,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Key>, StoreError> {
        let (hash, key) = cursor(after);
        let values = [text(kind), hash, key, number(signed(limit))];
        Ok(self.read((sql::SCAN, &values)).await?.iter().map(key_of).collect())
    }

    async fn export(
        &self,
        after: Option<&(String, Key)>,
        limit: usize,
    ) -> Result<Vec<(String, Key, Record)>, StoreError> {
        let (hash, key) = cursor(after.map(|(_, key)| key));
        let values = [hash, text(after.map_or("", |(kind, _)| kind)), key, number(signed(limit))];
        let statements = [(sql::EXPORT, &values[..])];
        let export = async |client: &Client, prepared: &mut Prepared| {
            let result = self.run(client, prepared, Script::reading(&statements)).await;
            match result {
                Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => Ok(Vec::new()),
                result => result,
            }
        };
        let read = |row: &SimpleQueryRow| {
            let record = Record {
                bytes: read_bytes(row, 3).expect(NOT_NULL),
                due: read_number(row, 4).map(|due| WallTime::from_millis(due as u64)),
                is_listed: row.get(5) == Some("t"),
            };
            (row.get(2).expect(NOT_NULL).to_owned(), key_of(row), record)
        };
        Ok(self.pool()?.run(export).await?.iter().map(read).collect())
    }
}

impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Postgres").finish_non_exhaustive()
    }
}

const NOT_NULL: &str = "the column is never null";

fn rows(messages: Vec<SimpleQueryMessage>) -> Vec<SimpleQueryRow> {
    let mut rows = Vec::new();
    for message in messages {
        if let SimpleQueryMessage::Row(row) = message {
            rows.push(row);
        }
    }
    rows
}

/// Returns the single value of the last statement.
fn answer(rows: &[SimpleQueryRow]) -> &str {
    rows.last().expect("the statement returns one row").get(0).expect(NOT_NULL)
}

/// All operations of all nodes lock their shards in this order, which rules out deadlocks.
fn in_lock_order<'a>(shards: impl IntoIterator<Item = &'a Shard>) -> Vec<&'a Shard> {
    let mut sorted = Vec::from_iter(shards);
    sorted.sort_unstable();
    sorted
}

/// Returns the parameters of [`sql::OPEN`] and of [`sql::LOCK`].
fn shard_arrays(shards: &[&Shard]) -> [String; 2] {
    [
        array("text", shards.iter().map(|shard| text(shard.kind()))),
        numbers(shards.iter().map(|shard| Some(shard.number()))),
    ]
}

/// Returns the last parameters of [`sql::COMMIT`].
fn write_arrays(writes: &[Write<'_>]) -> [String; 7] {
    let content = |write: &Write<'_>| match write.record {
        Some(record) => bytes(&record.bytes),
        None => "NULL".to_owned(),
    };
    let removals = writes.iter().filter(|write| write.record.is_none());
    [
        numbers(writes.iter().map(|write| Some(write.place))),
        numbers(writes.iter().map(|write| Some(write.key.hash()))),
        array("bytea", writes.iter().map(|write| bytes(write.key.bytes()))),
        array("bytea", writes.iter().map(content)),
        numbers(writes.iter().map(|write| write.record?.due.map(millis))),
        numbers(writes.iter().map(|write| Some(write.record?.is_listed))),
        numbers(removals.map(|write| Some(write.key.hash()))),
    ]
}

/// Returns the literals of a hash and of a key. The hash -1 precedes all keys.
fn cursor(after: Option<&Key>) -> (String, String) {
    after.map_or((number(-1), bytes(&[])), |key| (number(key.hash()), bytes(key.bytes())))
}

fn key_of(row: &SimpleQueryRow) -> Key {
    Key::from_parts(unsigned(row, 0) as u32, read_bytes(row, 1).expect(NOT_NULL))
}

fn unsigned(row: &SimpleQueryRow, column: usize) -> u64 {
    read_number(row, column).expect(NOT_NULL) as u64
}

fn millis(time: WallTime) -> i64 {
    signed(time.as_millis())
}

fn signed(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}
