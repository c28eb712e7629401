//! Creates and migrates the tables and procedures.
//!
//! Each script is sent as one message of the simple query protocol. So the server has the whole
//! script before it takes a lock, and can finish the transaction without waiting for the client.

use std::fmt;

use ordu::store::{StoreError, StoreErrorKind};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error, SimpleQueryMessage};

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

    /// Returns the first schema in `search_path` that exists, and that the user may use.
    pub(crate) async fn current(pool: &Pool) -> Result<Self, StoreError> {
        let name =
            pool.run(async |client, _| select(client, "SELECT current_schema()").await).await?;
        let advice = "its search_path has no usable schema; create one, or set `Postgres::schema`";
        Self::new(&name.ok_or_else(|| StoreError::new(advice))?)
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
        match client.batch_execute(&script).await {
            Err(error) if error.code() == Some(&SqlState::INVALID_SCHEMA_NAME) => {
                client.batch_execute(&format!("CREATE SCHEMA {self}; {script}")).await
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
    let first_value = |message: &SimpleQueryMessage| {
        let SimpleQueryMessage::Row(row) = message else { return None };
        row.get(0).map(String::from)
    };
    Ok(client.simple_query(query).await?.iter().find_map(first_value))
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
