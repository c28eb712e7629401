//! Keeps the [entities](ordu::Node::entity) of a cluster in PostgreSQL.
//!
//! ```
//! # fn with_store(builder: ordu::NodeBuilder) -> ordu::NodeBuilder {
//! builder.store(ordu_store_postgres::Postgres::new("postgres://shop:secret@db/shop"))
//! # }
//! ```

mod pool;
#[cfg(all(unix, feature = "test-server"))]
mod test_server;

use std::fmt;

use async_trait::async_trait;
use ordu::store::{Commit, Key, Manifest, Record, Shard, Store, StoreError};
use ordu::{Blob, WallTime};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error, Row};

use crate::pool::Pool;
#[cfg(all(unix, feature = "test-server"))]
pub use crate::test_server::TestServer;

const SCHEMA_VERSION: i32 = 1;

/// A [`Store`] in the tables `ordu_*` of one database. It opens up to six connections.
pub struct Postgres {
    pool: Result<Pool, StoreError>,
}

impl Postgres {
    /// Takes a URL such as `postgres://user:password@host:5432/database`, with the parameters of
    /// [`tokio_postgres::Config`]. The start of the node connects, and reports an invalid URL.
    ///
    /// `sslmode=require` and `sslmode=verify-full` need the feature `tls`. Both verify the server
    /// by the root certificates of the system. Without them, connections are not encrypted.
    pub fn new(url: impl AsRef<str>) -> Self {
        Self { pool: Pool::new(url.as_ref()) }
    }

    /// Requires TLS, and trusts only the certificates in `pem`.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn root_certificates(self, pem: impl AsRef<[u8]>) -> Self {
        Self { pool: self.pool.and_then(|pool| pool.trust(pem.as_ref())) }
    }

    fn pool(&self) -> Result<&Pool, StoreError> {
        self.pool.as_ref().map_err(Clone::clone)
    }

    /// Takes one round trip, and leaves no named statement in the session.
    async fn query(
        &self,
        sql: &str,
        parameters: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Vec<Row>, StoreError> {
        self.pool()?.run(async |client| client.query_typed(sql, parameters).await).await
    }
}

#[async_trait]
impl Store for Postgres {
    async fn prepare(&self, proposed: &Manifest) -> Result<Manifest, StoreError> {
        let found = self.pool()?.run(async |client| read_or_create(client, proposed).await).await?;
        let version: i32 = found.try_get("version").map_err(pool::explain)?;
        if version != SCHEMA_VERSION {
            return Err(StoreError::new(format!(
                "its schema has version {version}, and this build knows only {SCHEMA_VERSION}; \
                 upgrade ordu-store-postgres"
            )));
        }
        self.query("SELECT ordu_begin()", &[]).await?;
        let (shards, id): (i64, i64) = (found.get("shards"), found.get("id"));
        Ok(Manifest { cluster: found.get("cluster"), shards: shards as u32, id: id as u64 })
    }

    async fn open(&self, shard: &Shard) -> Result<u64, StoreError> {
        let parameters = [(&shard.kind() as _, Type::TEXT), (&number(shard) as _, Type::INT8)];
        let rows = self.query("CALL ordu_open($1, $2, NULL)", &parameters).await?;
        Ok(rows[0].get::<_, i64>(0) as u64)
    }

    async fn load(&self, keys: &[(Shard, Key)]) -> Result<Vec<(u64, Option<Blob>)>, StoreError> {
        let parameters = [
            (&column(keys, |(shard, _)| shard.kind()) as _, Type::TEXT_ARRAY),
            (&column(keys, |(shard, _)| number(shard)) as _, Type::INT8_ARRAY),
            (&column(keys, |(_, key)| i64::from(key.hash())) as _, Type::INT8_ARRAY),
            (&column(keys, |(_, key)| key.bytes().as_bytes()) as _, Type::BYTEA_ARRAY),
        ];
        let rows = self.query("SELECT * FROM ordu_load($1, $2, $3, $4)", &parameters).await?;
        Ok(column(&rows, |row| {
            (row.get::<_, i64>(0) as u64, row.get::<_, Option<&[u8]>>(1).map(Blob::from))
        }))
    }

    async fn commit(&self, commits: &[Commit]) -> Result<Vec<bool>, StoreError> {
        // All nodes lock the shards in one order, which rules out deadlocks.
        let mut order: Vec<_> = (0..commits.len()).collect();
        order.sort_by_key(|index| &commits[*index].shard);
        let (sorted, mut writes) = (column(&order, |index| &commits[*index]), Vec::new());
        for (place, commit) in (1_i32..).zip(&sorted) {
            writes.extend(commit.writes.iter().map(|(key, record)| (place, key, record.as_ref())));
        }
        let sequence = |of: &&Commit| (!of.writes.is_empty()).then_some(signed(of.sequence));
        let parameters = [
            (&column(&sorted, |of| of.shard.kind()) as _, Type::TEXT_ARRAY),
            (&column(&sorted, |of| number(&of.shard)) as _, Type::INT8_ARRAY),
            (&column(&sorted, |of| signed(of.epoch)) as _, Type::INT8_ARRAY),
            (&column(&sorted, sequence) as _, Type::INT8_ARRAY),
            (&column(&writes, |of| of.0) as _, Type::INT4_ARRAY),
            (&column(&writes, |of| i64::from(of.1.hash())) as _, Type::INT8_ARRAY),
            (&column(&writes, |of| of.1.bytes().as_bytes()) as _, Type::BYTEA_ARRAY),
            (&column(&writes, |of| Some(of.2?.bytes.as_bytes())) as _, Type::BYTEA_ARRAY),
            (&column(&writes, |of| of.2?.due.map(millis)) as _, Type::INT8_ARRAY),
            (&column(&writes, |of| Some(of.2?.is_listed)) as _, Type::BOOL_ARRAY),
        ];
        let sql = "CALL ordu_commit($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, '{}')";
        let accepted: Vec<bool> = self.query(sql, &parameters).await?[0].get(0);
        let mut results: Vec<_> = order.into_iter().zip(accepted).collect();
        results.sort_unstable();
        Ok(column(&results, |(_, is_accepted)| *is_accepted))
    }

    async fn due(
        &self,
        shard: &Shard,
        after: Option<&(WallTime, Key)>,
        until: WallTime,
        limit: usize,
    ) -> Result<Vec<(WallTime, Key)>, StoreError> {
        let (hash, key) = cursor(after.map(|(_, key)| key));
        let parameters = [
            (&shard.kind() as _, Type::TEXT),
            (&number(shard) as _, Type::INT8),
            (&after.map_or(-1, |(due, _)| millis(*due)) as _, Type::INT8),
            (&hash as _, Type::INT8),
            (&key as _, Type::BYTEA),
            (&millis(until) as _, Type::INT8),
            (&signed(limit) as _, Type::INT8),
        ];
        let sql = "SELECT * FROM ordu_due($1, $2, $3, $4, $5, $6, $7)";
        let rows = self.query(sql, &parameters).await?;
        Ok(column(&rows, |row| (WallTime::from_millis(row.get::<_, i64>(2) as u64), key_of(row))))
    }

    async fn scan(
        &self,
        kind: &str,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Key>, StoreError> {
        let (hash, key) = cursor(after);
        let parameters = [
            (&kind as _, Type::TEXT),
            (&hash as _, Type::INT8),
            (&key as _, Type::BYTEA),
            (&signed(limit) as _, Type::INT8),
        ];
        let rows = self.query("SELECT * FROM ordu_scan($1, $2, $3, $4)", &parameters).await?;
        Ok(column(&rows, key_of))
    }

    async fn export(
        &self,
        after: Option<&(String, Key)>,
        limit: usize,
    ) -> Result<Vec<(String, Key, Record)>, StoreError> {
        let (hash, key) = cursor(after.map(|(_, key)| key));
        let parameters = [
            (&hash as _, Type::INT8),
            (&after.map_or("", |(kind, _)| kind) as _, Type::TEXT),
            (&key as _, Type::BYTEA),
            (&signed(limit) as _, Type::INT8),
        ];
        let sql = "SELECT hash, key, kind, bytes, due, is_listed FROM (
            SELECT *, sum(length(bytes)) OVER (ORDER BY hash, kind, key) - length(bytes) AS before
            FROM (SELECT * FROM ordu_records WHERE (hash, kind, key) > ($1, $2, $3)
                ORDER BY hash, kind, key LIMIT $4) AS page
        ) AS sized WHERE before < 8000000 AND ordu_begin() IS NOT NULL ORDER BY hash, kind, key";
        let export = async |client: &Client| match client.query_typed(sql, &parameters).await {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => Ok(Vec::new()),
            rows => rows,
        };
        Ok(column(&self.pool()?.run(export).await?, |row| {
            let due = row.get::<_, Option<i64>>(4).map(|due| WallTime::from_millis(due as u64));
            let bytes = row.get::<_, &[u8]>(3).into();
            (row.get(2), key_of(row), Record { bytes, due, is_listed: row.get(5) })
        }))
    }
}

impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Postgres").finish_non_exhaustive()
    }
}

/// Returns the row of the manifest.
async fn read_or_create(client: &Client, proposed: &Manifest) -> Result<Row, Error> {
    let read = || client.query_typed_one("SELECT * FROM ordu_manifest", &[]);
    match read().await {
        Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => {}
        found => return found,
    }
    // A script is one message and one transaction, but takes no parameters.
    let cluster: String = proposed.cluster.bytes().map(|byte| format!("{byte:02x}")).collect();
    let (schema, id, shards) = (include_str!("schema.sql"), proposed.id as i64, proposed.shards);
    let script = format!(
        "{schema} SELECT ordu_begin(); INSERT INTO ordu_manifest VALUES \
         ({id}, {SCHEMA_VERSION}, convert_from(decode('{cluster}', 'hex'), 'UTF8'), {shards})"
    );
    // A failure does not matter if another node has succeeded.
    let created = client.batch_execute(&script).await;
    read().await.map_err(|error| created.err().unwrap_or(error))
}

fn column<'a, T, U>(rows: &'a [T], field: impl FnMut(&'a T) -> U) -> Vec<U> {
    rows.iter().map(field).collect()
}

fn cursor(after: Option<&Key>) -> (i64, &[u8]) {
    after.map_or((-1, &[]), |key| (key.hash().into(), key.bytes()))
}

fn key_of(row: &Row) -> Key {
    Key::from_parts(row.get::<_, i64>(0) as u32, row.get::<_, &[u8]>(1).into())
}

fn number(shard: &Shard) -> i64 {
    shard.number().into()
}

fn millis(time: WallTime) -> i64 {
    signed(time.as_millis())
}

fn signed(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}
