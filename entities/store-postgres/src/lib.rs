//! Keeps the [entities](ordu::Node::entity) of a cluster in PostgreSQL.
//!
//! ```
//! # fn with_store(builder: ordu::NodeBuilder) -> ordu::NodeBuilder {
//! builder.store(ordu_store_postgres::Postgres::new("postgres://shop:secret@db/shop"))
//! # }
//! ```
//!
//! The feature `citus` adds support for [a store on several servers](Postgres::new).

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(not(feature = "citus"), allow(dead_code, reason = "some helpers serve only Citus"))]

mod call;
mod connection;
mod connector;
#[cfg(not(feature = "citus"))]
mod no_partitions;
#[cfg(feature = "citus")]
mod partitions;
mod pool;
mod procedures;
mod race;
mod schema;
mod session;
#[cfg(feature = "test-server")]
mod test_server;
#[cfg(all(test, unix))]
mod tests;
mod tls;
mod url;
mod verifier;

use std::fmt;
use std::num::NonZeroUsize;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use futures_util::{FutureExt, TryFutureExt};
use ordu::Blob;
use ordu::internal::store::{
    Commit, DueQuery, DueRow, HeartbeatUpdate, Key, Manifest, Page, Partitioned, Read, Row, RowId,
    Shard,
};
use ordu::store::{Store, StoreError, StoreErrorKind};
use tokio_postgres::Client;

use crate::connector::Connector;
#[cfg(not(feature = "citus"))]
use crate::no_partitions as partitions;
use crate::pool::Pool;
use crate::procedures::Procedures;
use crate::schema::Schema;
#[cfg(feature = "test-server")]
pub use crate::test_server::TestServer;

/// A [`Store`] in the tables `ordu_*` of one schema.
///
/// The first node creates the tables and routines, and the first node of a new release migrates
/// them. Between migrations, the database user only needs to read and write the tables and run the
/// routines. When several nodes start at once on a new database, the server may log harmless errors
/// about a missing table or a duplicate key.
///
/// A starting node waits while the server is down or is only a standby. It fails if the login is
/// refused, or if the tables belong to another cluster, have another number of shards, or have a
/// newer schema than it knows.
///
/// The store is tested with PostgreSQL 15 and 18, PgBouncer 1.18 and Citus 13.2. Other databases
/// that speak the protocol may lack features that it uses, such as `ctid` or commits inside
/// procedures. Test them with `ordu::store::conformance::check`, from the feature `unstable-store`.
///
/// # Settings of the server
///
/// * The transactions are written for `read committed`. Behind PgBouncer or a Citus coordinator, a
///   stricter `default_transaction_isolation` costs retries, so set that default for the store's
///   database user.
/// * Set `tcp_keepalives_idle`, so that the server soon closes the sessions of a lost machine.
/// * If another program locks the row of one shard, the other shards continue after a few seconds.
///   Locked rows in several shards make a node give up its shards.
/// * While a synchronous standby is down, waiting sessions can occupy up to half of the server's
///   connections.
///
/// # Reclaim space
///
/// Autovacuum makes the space of deleted rows reusable, but the files rarely shrink. `REINDEX TABLE
/// CONCURRENTLY ordu_rows` shrinks the indexes while the cluster keeps working. `VACUUM FULL
/// ordu_rows` also shrinks the table, but all calls wait until it finishes.
///
/// # On Citus
///
/// Nodes connect to the workers at the addresses in `pg_dist_node`, with the login and the TLS
/// settings of the URL. A node that can't reach a worker sends its queries through the coordinator,
/// which is slower. If the only node that uses a worker can reach it in neither way, its shards
/// stay unavailable until the connection returns or you stop that node.
///
/// While a worker is down, you can't list the keys of a kind, and a starting node may skip its
/// check that it can decode the stored entities. A lock that another session holds on the rows of
/// one partition can delay the messages to other partitions on the same worker.
pub struct Postgres {
    /// An error if the settings are invalid. Every operation then returns that error.
    pool: Result<Pool, StoreError>,
    /// If no schema is configured, the one in which the store was found or created. All connections
    /// use it from then on, whatever their `search_path` is.
    schema: OnceLock<Schema>,
    /// The id of the store that `prepare` found. The URL could later point to a different store.
    id: OnceLock<i64>,
    layout: Layout,
    /// Known once a partitioned store has its manifest.
    partitions: OnceLock<partitions::Partitions>,
}

#[derive(Clone, Copy, PartialEq)]
enum Layout {
    OneServer,
    Citus,
    /// The routines for Citus on a plain server, with the given steps.
    #[cfg(all(test, unix))]
    Emulated(&'static [&'static str]),
}

impl Postgres {
    /// Takes a URL such as `postgres://user:password@host:5432/database?sslmode=require`. The URL
    /// means the same as it does [to libpq], and environment variables such as `PGPASSWORD` fill in
    /// what it leaves out. No connection is made until the node starts, which is also when an
    /// unsupported parameter is reported.
    ///
    /// Only `sslmode=verify-full` verifies both the issuer and the name of the server. It needs
    /// `sslrootcert`, which is a file or `system`.
    ///
    /// Ordu adds one parameter of its own. With `citus=on`, the URL points to the coordinator of a
    /// Citus cluster, and the store is distributed over its workers. This cannot be changed after
    /// the store is first used. It needs the feature `citus`; without that, every operation fails
    /// with [`StoreErrorKind::Mismatch`].
    ///
    /// # Parameters
    ///
    /// | about | parameters |
    /// |---|---|
    /// | hosts | `host`, `hostaddr`, `port`, `connect_timeout`, `load_balance_hosts` |
    /// | role of the host | `target_session_attrs` (`any`, `read-write`, `primary`) |
    /// | login | `user`, `password`, `dbname`, `channel_binding` |
    /// | sessions | `options`, `application_name`, `fallback_application_name` |
    /// | TLS files | `sslrootcert`, `sslcert`, `sslkey`, `sslcertmode` (`disable`, `allow`) |
    /// | TLS handshake | `sslmode`, `sslsni`, `sslnegotiation` |
    /// | TLS 1.2 and 1.3 | `ssl_min_protocol_version`, `ssl_max_protocol_version` |
    /// | keepalives | `keepalives`, `keepalives_idle`, `keepalives_interval`, `keepalives_count` |
    /// | TCP | `tcp_user_timeout` |
    /// | without effect | `client_encoding`, `sslcompression`, `gssencmode` (`disable`, `prefer`) |
    ///
    /// Certificate files default to `~/.postgresql`. Each new connection reads them, so a renewed
    /// certificate needs no restart.
    ///
    /// # Differences from libpq
    ///
    /// * With several hosts, a node skips any that is read-only or refuses the login. It starts
    ///   with the one that it used last, and also tries the next after 0.5 s without a response.
    /// * It doesn't read `.pgpass`, service files, revocation lists or encrypted keys, and doesn't
    ///   check a key file's permissions.
    /// * It verifies certificates with rustls, which rejects X.509 version 1 server certificates
    ///   and SHA-1 signatures. Every certificate in `sslrootcert` counts as a root.
    /// * It doesn't match the host against a certificate's common name if an intermediate
    ///   certificate or any root has name constraints.
    /// * `prefer` doesn't fall back to plain text after a wrong password, or if one of its TLS
    ///   files is unusable.
    ///
    /// [to libpq]: https://www.postgresql.org/docs/current/libpq-connect.html#LIBPQ-CONNSTRING
    pub fn new(url: impl AsRef<str>) -> Self {
        let connector = Connector::new(url.as_ref());
        let is_citus = connector.as_ref().is_ok_and(Connector::is_citus);
        let support = if is_citus { partitions::check_support() } else { Ok(()) };
        Self {
            pool: support.and(connector).map(Pool::new),
            schema: OnceLock::new(),
            id: OnceLock::new(),
            layout: if is_citus { Layout::Citus } else { Layout::OneServer },
            partitions: OnceLock::new(),
        }
    }

    /// Keeps the tables in this schema, which the first node creates if it is missing. The name is
    /// case-sensitive, and has 1 to 63 bytes without `$`.
    ///
    /// By default, the store is in the first schema of `search_path` that exists, and that the user
    /// may use. If that schema has no store but a later one has, no second store is created. The
    /// later store is used if the user owns it, and the first schema has the user's name. Otherwise
    /// every operation fails with [`StoreErrorKind::Mismatch`], and names both schemas.
    #[must_use]
    pub fn schema(self, name: impl AsRef<str>) -> Self {
        match Schema::new(name.as_ref()) {
            Ok(schema) => Self { schema: schema.into(), ..self },
            Err(error) => Self { pool: Err(error), ..self },
        }
    }

    /// Trusts only the certificates in `pem`, in place of `sslrootcert`. Sets `sslmode` to
    /// `verify-full`, unless it is `verify-ca`.
    #[must_use]
    pub fn root_certificates(self, pem: impl AsRef<[u8]>) -> Self {
        self.configure(|pool| pool.connector_mut().trust(pem.as_ref()))
    }

    /// Sets the size of this node's connection pool, which must be at least 1. Heartbeats can use
    /// two additional connections. Commits, reads and epoch checks each use up to a third of the
    /// pool, so raise this on a machine with many cores. On Citus, the limit applies per worker.
    /// Default: 6.
    #[must_use]
    pub fn max_connections(self, count: usize) -> Self {
        self.configure(|pool| pool.resize(count))
    }

    /// Calls `source` to get the password for each new connection, instead of using the one in the
    /// URL. Use this for rotating passwords or short-lived tokens. Existing connections stay open.
    ///
    /// If `source` fails, the store operation fails and a running node retries it. The error
    /// appears in the health report and the log. During an outage, expect several calls per second.
    ///
    /// ```
    /// let store = ordu_store_postgres::Postgres::new("postgres://shop@db/shop")
    ///     .password(|| async { std::fs::read_to_string("/run/secrets/postgres") });
    /// ```
    #[must_use]
    pub fn password<F, E>(mut self, source: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display + 'static,
    {
        let explain =
            |error: E| StoreError::unavailable(format!("cannot get its password: {error}"));
        if let Ok(pool) = &mut self.pool {
            pool.connector_mut().set_password(Arc::new(move || source().map_err(explain).boxed()));
        }
        self
    }

    fn configure(self, change: impl FnOnce(&mut Pool) -> Result<(), StoreError>) -> Self {
        Self { pool: self.pool.and_then(|mut pool| change(&mut pool).map(|()| pool)), ..self }
    }

    fn pool(&self) -> Result<&Pool, StoreError> {
        self.pool.as_ref().map_err(Clone::clone)
    }

    async fn find_schema(&self) -> Result<&Schema, StoreError> {
        if let Some(schema) = self.schema.get() {
            return Ok(schema);
        }
        let found = Box::pin(Schema::find(self.pool()?)).await?;
        Ok(self.schema.get_or_init(|| found))
    }

    /// Like [`find_schema`](Self::find_schema), but does not remember the result. While no store
    /// exists, another node can still create it in another schema.
    async fn propose_schema(&self) -> Result<Schema, StoreError> {
        match self.schema.get() {
            Some(schema) => Ok(schema.clone()),
            None => Box::pin(Schema::find(self.pool()?)).await,
        }
    }

    /// Returns whether the tables exist. Fails if the URL asks for another layout.
    async fn check_existing_tables(&self, schema: &Schema) -> Result<bool, StoreError> {
        let version = async |client: &Client, _: &mut _| schema.version(client).await;
        if self.pool()?.run(version).await? == 0 {
            return Ok(false);
        }
        schema.check_layout(self.pool()?, self.layout != Layout::OneServer).await?;
        Ok(true)
    }

    /// Returns `None` for a store on one server, and for one without a manifest.
    async fn find_partitions(&self) -> Result<Option<&partitions::Partitions>, StoreError> {
        if self.layout != Layout::OneServer && self.partitions.get().is_none() {
            let found = partitions::Partitions::discover(self.pool()?, self.find_schema().await?)
                .boxed()
                .await?;
            return Ok(found.map(|found| self.partitions.get_or_init(|| found)));
        }
        Ok(self.partitions.get())
    }

    async fn procedures(&self) -> Result<Procedures<'_>, StoreError> {
        Ok(Procedures::new(self.pool()?, self.find_schema().await?, self.id.get().copied()))
    }
}

#[async_trait]
impl Store for Postgres {
    async fn prepare(&self, proposed: &Manifest) -> Result<Manifest, StoreError> {
        let schema = self.propose_schema().await?;
        let steps = match self.layout {
            Layout::OneServer => schema::STEPS,
            Layout::Citus => partitions::steps(self.pool()?).await?,
            #[cfg(all(test, unix))]
            Layout::Emulated(steps) => steps,
        };
        // Migrations must not touch tables of the other layout. Another node can create such tables
        // at the same time, so the layout is checked again afterwards.
        self.check_existing_tables(&schema).await?;
        let version = self.pool()?.run(async |client, _| schema.migrate(client, steps).await);
        let version = version.await?;
        let schema = self.schema.get_or_init(|| schema);
        schema.check_layout(self.pool()?, self.layout != Layout::OneServer).await?;
        let known = steps.len();
        if version != known {
            let reason = format!(
                "its schema has version {version}, and this build knows only {known}; \
                 upgrade ordu-store-postgres"
            );
            return Err(StoreError::with_kind(StoreErrorKind::Mismatch, reason));
        }
        // Skip the check of the store's id, because the caller compares the manifest itself.
        let kept = Procedures::new(self.pool()?, schema, None).prepare(proposed).await?;
        self.id.get_or_init(|| kept.id.cast_signed());
        self.find_partitions().await?;
        Ok(kept)
    }

    async fn open(&self, shards: &[Shard], step: u64) -> Result<Vec<u64>, StoreError> {
        match self.find_partitions().await? {
            Some(partitions) => partitions.open(shards, step).await,
            None => self.procedures().await?.open(shards, step).await,
        }
    }

    async fn read(&self, reads: &[Read]) -> Result<Vec<Page>, StoreError> {
        match self.find_partitions().await? {
            Some(partitions) => partitions.read(reads).await,
            None => self.procedures().await?.read(reads).await,
        }
    }

    async fn commit(&self, commits: &[Commit]) -> Result<Vec<bool>, StoreError> {
        match self.find_partitions().await? {
            Some(partitions) => partitions.commit(commits).await,
            None => self.procedures().await?.commit(commits).await,
        }
    }

    async fn due(&self, queries: &[DueQuery]) -> Result<Vec<Vec<DueRow>>, StoreError> {
        match self.find_partitions().await? {
            Some(partitions) => partitions.due(queries).await,
            None => self.procedures().await?.due(queries).await,
        }
    }

    async fn scan(
        &self,
        kind: &str,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Key>, StoreError> {
        match self.find_partitions().await? {
            Some(partitions) => partitions.scan(kind, after, limit).await,
            None => self.procedures().await?.scan(kind, after, limit).await,
        }
    }

    async fn heartbeat(&self, heartbeat: &HeartbeatUpdate) -> Result<Vec<(u64, Blob)>, StoreError> {
        let procedures = self.procedures().await?;
        match self.partitions.get() {
            Some(partitions) => partitions.heartbeat(procedures.heartbeat(heartbeat)).await,
            None => procedures.heartbeat(heartbeat).await,
        }
    }

    fn partitioned(&self) -> Option<&dyn Partitioned> {
        partitions::partitioned(self).filter(|_| self.layout != Layout::OneServer)
    }

    fn concurrency(&self) -> NonZeroUsize {
        // Commits, reads and epoch checks share the pool.
        let size = self.pool().map_or(0, Pool::size);
        NonZeroUsize::new(size.div_ceil(3)).unwrap_or(NonZeroUsize::MIN)
    }

    async fn kinds(&self) -> Result<Vec<String>, StoreError> {
        match self.find_partitions().await? {
            Some(partitions) => partitions.kinds().await,
            None => self.procedures().await?.kinds().await,
        }
    }

    async fn export(
        &self,
        after: Option<&RowId>,
        limit: usize,
    ) -> Result<Vec<(RowId, Row)>, StoreError> {
        if self.id.get().is_none() {
            let schema = self.propose_schema().await?;
            if !self.check_existing_tables(&schema).await? {
                return Ok(Vec::new());
            }
            self.schema.get_or_init(|| schema);
        }
        match self.find_partitions().await? {
            Some(partitions) => partitions.export(after, limit).await,
            None if self.layout != Layout::OneServer => Ok(Vec::new()),
            None => self.procedures().await?.export(after, limit).await,
        }
    }
}

impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Postgres").finish_non_exhaustive()
    }
}
