//! Creates and migrates the tables and procedures.
//!
//! Each script is sent as one message of the simple query protocol. So the server has the whole
//! script before it takes a lock, and can finish the transaction without waiting for the client.

use std::fmt;

use ordu::store::{StoreError, StoreErrorKind};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error, SimpleQueryMessage, SimpleQueryRow};

use crate::pool::Pool;

/// The migrations. A schema's version is the number of migrations applied to it. Only append to
/// this list, and keep each migration compatible with the previous build, whose nodes are still
/// running.
pub(crate) const STEPS: &[&str] = &[concat!(
    include_str!("sql/tables.sql"),
    include_str!("sql/common.sql"),
    include_str!("sql/one_server.sql")
)];

/// Precedes the name of each table and routine in a step, so `search_path` has no effect.
const PLACEHOLDER: &str = "@schema@";

/// The server would cut a longer name short, and two stores could then share a schema.
const NAME_BYTES_MAX: usize = 63;

/// Returns the schema in which `search_path` creates tables, the first schema of that path with a
/// store, and whether the user has created that store and has got its own schema since.
///
/// A later store that the user may not read belongs to somebody else, so it does not count.
const FIND_STORE: &str = "
    SELECT current_schema(), nspname, owner = current_user AND current_schema() = current_user
    FROM (SELECT) AS one_row LEFT JOIN (
        SELECT nspname, pg_get_userbyid(relowner) AS owner
        FROM unnest(current_schemas(false)) WITH ORDINALITY AS path(nspname, place)
        JOIN pg_catalog.pg_namespace AS namespace USING (nspname)
        JOIN pg_catalog.pg_class AS class ON relnamespace = namespace.oid
        WHERE relname = 'ordu_manifest' AND (place = 1 OR has_table_privilege(class.oid, 'SELECT'))
        ORDER BY place LIMIT 1
    ) AS store ON true";

/// A migration must see the rows that older nodes commit while it waits for its locks.
const READ_COMMITTED: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED";

/// The schema that has the tables and the routines. It displays as a quoted identifier.
#[derive(Clone)]
pub(crate) struct Schema(String);

impl Schema {
    pub(crate) fn new(name: &str) -> Result<Self, StoreError> {
        // Dollar signs would end the body of a routine.
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains(['$', '\0']) {
            return Err(StoreError::new(format!(
                "its schema {name:?} is invalid; choose a name of 1 to {NAME_BYTES_MAX} bytes \
                 without `$`"
            )));
        }
        Ok(Self(format!("\"{}\"", name.replace('"', "\"\""))))
    }

    /// Returns the schema in `search_path` that has the store, or else the one to create it in.
    ///
    /// A store behind an empty schema is either this cluster's, hidden by a new schema, or another
    /// cluster's. A wrong guess would serve an empty store, or the other cluster's data. So this
    /// fails, unless the user owns the store, and the empty schema is the one that PostgreSQL puts
    /// first by itself: the one with the user's name.
    pub(crate) async fn find(pool: &Pool) -> Result<Self, StoreError> {
        let row = pool.run(async |client, _| select_row(client, FIND_STORE).await).await?;
        let column = |index: usize| row.as_ref()?.get(index);
        let advice = "its search_path has no usable schema; create one, or set `Postgres::schema`";
        let first = column(0).ok_or_else(|| StoreError::new(advice))?;
        let Some(found) = column(1) else { return Self::new(first) };
        if found == first || column(2) == Some("t") {
            return Self::new(found);
        }
        let reason = format!(
            "its search_path begins with the schema {first:?}, which has no store, but {found:?} \
             has one; set `Postgres::schema` or search_path to only {found:?} to use that store, \
             or to only {first:?} to create another"
        );
        Err(StoreError::with_kind(StoreErrorKind::Mismatch, reason))
    }

    /// Returns the number of migrations that have been applied.
    pub(crate) async fn version(&self, client: &Client) -> Result<usize, Error> {
        match select(client, &format!("SELECT version FROM {self}.ordu_manifest")).await {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => Ok(0),
            result => Ok(result?.and_then(|version| version.parse().ok()).unwrap_or(0)),
        }
    }

    /// Fails unless the existing tables have the layout that the URL asks for.
    pub(crate) async fn check_layout(
        &self,
        pool: &Pool,
        wants_partitions: bool,
    ) -> Result<(), StoreError> {
        let query =
            format!("SELECT 1 FROM {self}.ordu_manifest AS m WHERE to_jsonb(m) ? 'partitions'");
        let has_partitions =
            pool.run(async |client, _| select(client, &query).await).await?.is_some();
        let reason = match (has_partitions, wants_partitions) {
            (true, false) => {
                "it was created on Citus; add `citus=on` to the URL, and build with the feature \
                 `citus` of ordu-store-postgres"
            }
            (false, true) => {
                "it was created for one server; remove `citus=on`, or move it with `copy_store`"
            }
            (true, true) | (false, false) => return Ok(()),
        };
        Err(StoreError::with_kind(StoreErrorKind::Mismatch, reason))
    }

    /// Applies the missing `steps`, each in one transaction. Returns the schema's version, which
    /// exceeds the number of `steps` if a newer build has migrated it.
    pub(crate) async fn migrate(&self, client: &Client, steps: &[&str]) -> Result<usize, Error> {
        let mut failure = None;
        loop {
            let version = self.version(client).await?;
            let Some(step) = steps.get(version) else { return Ok(version) };
            // A failure does not matter if another node has succeeded.
            if let Some((_, error)) = failure.filter(|(failed, _)| *failed == version) {
                return Err(error);
            }
            let mut script = String::from("SET LOCAL synchronous_commit = on;");
            if 0 < version {
                // Concurrent migrations block on this row, and then fail, because the `CASE` gives
                // them a null version.
                script += &format!(
                    "UPDATE {PLACEHOLDER}.ordu_manifest
                     SET version = CASE version WHEN {version} THEN version + 1 END;
                     SET LOCAL lock_timeout = 2000;"
                );
            }
            script += step;
            failure = self.execute(client, &script).await.err().map(|error| (version, error));
        }
    }

    /// Runs `script`. Creates the schema only if it turns out to be missing, because even
    /// `IF NOT EXISTS` requires a privilege.
    async fn execute(&self, client: &Client, script: &str) -> Result<(), Error> {
        let script = script.replace(PLACEHOLDER, &self.0);
        match client.batch_execute(&format!("{READ_COMMITTED}; {script}")).await {
            Err(error) if error.code() == Some(&SqlState::INVALID_SCHEMA_NAME) => {
                let script = format!("{READ_COMMITTED}; CREATE SCHEMA {self}; {script}");
                client.batch_execute(&script).await
            }
            result => result,
        }
    }
}

impl fmt::Display for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Returns the first value that `query` finds.
pub(crate) async fn select(client: &Client, query: &str) -> Result<Option<String>, Error> {
    Ok(select_row(client, query).await?.and_then(|row| row.get(0).map(String::from)))
}

/// Returns the first row that `query` finds.
async fn select_row(client: &Client, query: &str) -> Result<Option<SimpleQueryRow>, Error> {
    let as_row = |message| {
        let SimpleQueryMessage::Row(row) = message else { return None };
        Some(row)
    };
    Ok(client.simple_query(query).await?.into_iter().find_map(as_row))
}

#[cfg(all(test, unix))]
pub(crate) mod tests {
    use futures_util::future::try_join_all;
    use ordu::internal::store::{Manifest, Shard};
    use ordu::store::Store;

    use super::*;
    use crate::{Postgres, TestServer};

    #[test]
    fn each_table_and_routine_is_named_with_its_schema() {
        assert_names_have_schema(STEPS);
    }

    pub(crate) fn assert_names_have_schema(steps: &[&str]) {
        let scripts = steps.concat().replace("CONSTRAINT \"ordu_", "");
        for line in scripts.lines().filter(|line| !line.trim().starts_with("--")) {
            let rest = line.replace("@schema@.ordu_", "").replace("CREATE INDEX ordu_", "");
            assert!(!rest.contains("ordu_"), "{line}");
        }
    }

    #[tokio::test]
    async fn later_step_runs_once_beside_an_older_node_and_a_failed_one_leaves_nothing() {
        let Some(server) = TestServer::start(&["fsync = off"]) else { return };
        let manifest = Manifest { cluster: "ordu".into(), shards: 1, id: 7 };
        let old = Postgres::new(server.url());
        let shards = [Shard::new("tally", 0, 1)];
        old.prepare(&manifest).await.unwrap();
        old.open(&shards, 1).await.unwrap();
        let start = async |later: &[&str]| {
            let new = Postgres::new(server.url());
            let steps = [STEPS, later].concat();
            let schema = Schema::new("public")?;
            new.pool()?.run(async |client, _| schema.migrate(client, &steps).await).await
        };
        let later = [
            "ALTER TABLE ordu_shards ADD IF NOT EXISTS runs integer DEFAULT 0;
             UPDATE ordu_shards SET runs = runs + 1; SELECT pg_sleep(0.2)",
            "UPDATE ordu_shards SET runs = 9; SELECT missing",
        ];
        let work = async {
            for epoch in 2..50 {
                assert_eq!(old.open(&shards, 1).await, Ok(vec![epoch]));
            }
        };
        tokio::join!(try_join_all((0..8).map(|_| start(&later[..1]))), work).0.unwrap();
        assert!(start(&later).await.unwrap_err().to_string().contains("missing"));
        assert_eq!(old.open(&shards, 1).await, Ok(vec![50]));
        let found = server.sql("SELECT version || ' ' || runs FROM ordu_manifest, ordu_shards");
        assert_eq!(found, format!("{} 1", STEPS.len() + 1));
    }
}
