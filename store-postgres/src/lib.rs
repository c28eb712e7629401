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

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use ordu::store::{Commit, Key, Manifest, Record, Shard, Store, StoreError, StoreErrorKind};
use ordu::{Blob, WallTime};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error, SimpleQueryMessage, SimpleQueryRow};

use crate::pool::{Pool, Prepared};
use crate::sql::{Bound, array, bytes, number, numbers, read_bytes, read_number, text};
#[cfg(all(unix, feature = "test-server"))]
pub use crate::test_server::TestServer;

/// A [`Store`] in the tables `ordu_*` of one database. It opens up to six connections.
pub struct Postgres {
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
        let (settings, is_pooled, id) = Default::default();
        Self { pool: Pool::new(url.as_ref()), settings, is_pooled, id }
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
        self.query(ON_PRIMARY, &[statement]).await
    }

    async fn query(
        &self,
        start: &str,
        statements: &[Bound<'_>],
    ) -> Result<Vec<SimpleQueryRow>, StoreError> {
        self.pool()?
            .run(async |client, known| self.run(client, known, start, statements).await)
            .await
    }

    /// Runs one transaction in one round trip, and returns the rows of all statements.
    async fn run(
        &self,
        client: &Client,
        prepared: &mut Prepared,
        start: &str,
        statements: &[Bound<'_>],
    ) -> Result<Vec<SimpleQueryRow>, Error> {
        let start = [start, self.settings(client).await?].concat();
        let guard = self.id.get().map(|id| (sql::GUARD, &id[..]));
        let statements = Vec::from_iter(guard.into_iter().chain(statements.iter().copied()));
        if !self.is_pooled.load(Ordering::Relaxed) {
            let (mut script, known) = (start.clone(), prepared.len());
            statements.iter().for_each(|of| sql::push_prepared(&mut script, *of, prepared));
            let result = client.simple_query(&script).await;
            let Err(error) = &result else { return result.map(rows) };
            prepared.truncate(known);
            let signs = [SqlState::UNDEFINED_PSTATEMENT, SqlState::DUPLICATE_PSTATEMENT];
            if !error.code().is_some_and(|code| signs.contains(code)) {
                return result.map(rows);
            }
            self.is_pooled.store(true, Ordering::Relaxed);
        }
        let mut script = start;
        statements.iter().for_each(|of| sql::push_inline(&mut script, *of));
        client.simple_query(&script).await.map(rows)
    }

    async fn settings(&self, client: &Client) -> Result<&str, Error> {
        if let Some(settings) = self.settings.get() {
            return Ok(settings);
        }
        let known = rows(client.simple_query("SELECT name FROM pg_settings").await?);
        let settings =
            sql::SETTINGS.iter().filter(|of| known.iter().any(|row| row.get(0) == Some(of.0)));
        let settings = settings.map(|(name, value)| format!("SET LOCAL {name} = {value};"));
        Ok(self.settings.get_or_init(|| settings.collect()))
    }
}

/// A standby refuses this statement.
const ON_PRIMARY: &str = "SET TRANSACTION READ WRITE;";

#[async_trait]
impl Store for Postgres {
    async fn prepare(&self, proposed: &Manifest) -> Result<Manifest, StoreError> {
        let migrate = async |client: &Client, _: &mut Prepared| {
            client.batch_execute(&format!("{ON_PRIMARY} SELECT 1")).await?;
            schema::migrate(client, schema::STEPS, proposed).await
        };
        let found = self.pool()?.run(migrate).await?;
        let (version, known) = (found.get::<_, i32>("version") as usize, schema::STEPS.len());
        if version != known {
            let reason = format!(
                "its schema has version {version}, and this build knows only {known}; \
                 upgrade ordu-store-postgres"
            );
            return Err(StoreError::with_kind(StoreErrorKind::Mismatch, reason));
        }
        let (shards, id): (i64, i64) = (found.get("shards"), found.get("store"));
        self.id.get_or_init(|| [number(id)]);
        Ok(Manifest { cluster: found.get("cluster"), shards: shards as u32, id: id as u64 })
    }

    async fn open(&self, shard: &Shard) -> Result<u64, StoreError> {
        let values = [text(shard.kind()), number(shard.number())];
        Ok(unsigned(&self.query("", &[(sql::OPEN, &values)]).await?[0], 0))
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
            writes.extend(commit.writes.iter().map(|(key, record)| (place, key, record.as_ref())));
        }
        if writes.is_empty() {
            let nothing = Key::from_parts(1, Blob::default());
            let keys = Vec::from_iter(commits.iter().map(|of| (of.shard.clone(), nothing.clone())));
            let found = self.load(&keys).await?.into_iter().zip(commits);
            return Ok(found.map(|((epoch, _), of)| 0 < epoch && epoch == of.epoch).collect());
        }
        // All nodes lock the shards in one order, which rules out deadlocks.
        let writing = commits.iter().filter(|of| !of.writes.is_empty());
        let mut locked = Vec::from_iter(writing.map(|of| &of.shard));
        locked.sort_unstable();
        let locks = [
            array("text", locked.iter().map(|shard| text(shard.kind()))),
            numbers(locked.iter().map(|shard| Some(shard.number()))),
        ];
        let content = |of: Option<&Record>| of.map_or("NULL".into(), |of| bytes(&of.bytes));
        let values = [
            array("text", commits.iter().map(|of| text(of.shard.kind()))),
            numbers(commits.iter().map(|of| Some(of.shard.number()))),
            numbers(commits.iter().map(|of| Some(signed(of.epoch)))),
            numbers(commits.iter().map(|of| of.writes.first().map(|_| signed(of.sequence)))),
            numbers(writes.iter().map(|of| Some(of.0))),
            numbers(writes.iter().map(|of| Some(of.1.hash()))),
            array("bytea", writes.iter().map(|of| bytes(of.1.bytes()))),
            array("bytea", writes.iter().map(|of| content(of.2))),
            numbers(writes.iter().map(|of| of.2?.due.map(millis))),
            numbers(writes.iter().map(|of| Some(of.2?.is_listed))),
            numbers(writes.iter().filter(|of| of.2.is_none()).map(|of| Some(of.1.hash()))),
        ];
        let rows = self.query("", &[(sql::LOCK, &locks), (sql::COMMIT, &values)]).await?;
        let mut accepted = vec![true; commits.len()];
        for place in rows[1].get(0).expect("the list is never null").split_whitespace() {
            accepted[place.parse::<usize>().expect("a place is a number") - 1] = false;
        }
        Ok(accepted)
    }

    async fn due(
        &self,
        shard: &Shard,
        after: Option<&(WallTime, Key)>,
        until: WallTime,
        limit: usize,
    ) -> Result<Vec<(WallTime, Key)>, StoreError> {
        let (hash, key) = cursor(after.map(|(_, key)| key));
        let values = [
            text(shard.kind()),
            number(shard.number()),
            number(after.map_or(-1, |(due, _)| millis(*due))),
            hash,
            key,
            number(millis(until)),
            number(signed(limit)),
        ];
        let rows = self.read((sql::DUE, &values)).await?;
        Ok(rows.iter().map(|row| (WallTime::from_millis(unsigned(row, 2)), key_of(row))).collect())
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
        let export = async |client: &Client, prepared: &mut Prepared| match self
            .run(client, prepared, ON_PRIMARY, &[(sql::EXPORT, &values)])
            .await
        {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => Ok(Vec::new()),
            rows => rows,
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
    let row = |of| if let SimpleQueryMessage::Row(row) = of { Some(row) } else { None };
    messages.into_iter().filter_map(row).collect()
}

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
