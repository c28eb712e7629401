//! The creation and the migration of the tables.

use ordu::store::Manifest;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error, Row};

use crate::sql;

/// The version of a schema is the number of its steps. Only append to this list, and let each step
/// keep the statements of the previous build working, because its nodes still run.
pub(crate) const STEPS: &[&str] = &[include_str!("schema.sql")];

/// Applies the missing `steps`, each in one transaction. Returns the row of the manifest.
pub(crate) async fn migrate(
    client: &Client,
    steps: &[&str],
    proposed: &Manifest,
) -> Result<Row, Error> {
    let mut failure = None;
    let database = sql::DATABASE;
    let find = format!("SELECT *, id # {database} AS store FROM ordu_manifest");
    loop {
        let version = match client.query_typed_one(&find, &[]).await {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => 0,
            Err(error) => return Err(error),
            Ok(found) => match found.try_get::<_, i32>("version")? as usize {
                version if version < steps.len() => version,
                _ => return Ok(found),
            },
        };
        // A failure does not matter if another node has succeeded.
        if let Some((_, error)) = failure.filter(|(failed, _)| *failed == version) {
            return Err(error);
        }
        let step = steps[version];
        let Manifest { cluster, shards, id } = proposed;
        let script = if version == 0 {
            let id = *id as i64;
            let cluster = sql::text(cluster);
            let row = format!("'{id}'::bigint # {database}, 1, {cluster}, {shards}");
            format!("{step} INSERT INTO ordu_manifest VALUES ({row})")
        } else {
            // Concurrent nodes wait for the row, and then fail because a version cannot be null.
            format!(
                "UPDATE ordu_manifest
                 SET version = CASE version WHEN {version} THEN version + 1 END;
                 SET LOCAL lock_timeout = 2000; {step}"
            )
        };
        let script = format!("SET LOCAL synchronous_commit = on; {script}");
        failure = client.batch_execute(&script).await.err().map(|error| (version, error));
    }
}

#[cfg(all(test, unix))]
mod tests {
    use futures_util::future::try_join_all;
    use ordu::store::{Shard, Store};

    use super::*;
    use crate::{Postgres, TestServer};

    #[tokio::test]
    async fn later_step_runs_once_beside_an_older_node_and_a_failed_one_leaves_nothing() {
        let Some(server) = TestServer::start(&["fsync = off"]) else { return };
        let manifest = Manifest { cluster: "ordu".into(), shards: 1, id: 7 };
        let old = Postgres::new(server.url());
        let shards = [Shard::new("tally", 0, 1)];
        old.prepare(&manifest).await.unwrap();
        old.open(&shards).await.unwrap();
        let start = async |later: &[&str]| {
            let new = Postgres::new(server.url());
            let steps = [STEPS, later].concat();
            new.pool()?.run(async |client, _| migrate(client, &steps, &manifest).await).await
        };
        let later = [
            "ALTER TABLE ordu_shards ADD IF NOT EXISTS runs integer DEFAULT 0;
             UPDATE ordu_shards SET runs = runs + 1; SELECT pg_sleep(0.2)",
            "UPDATE ordu_shards SET runs = 9; SELECT missing",
        ];
        let work = async {
            for epoch in 2..50 {
                assert_eq!(old.open(&shards).await, Ok(vec![epoch]));
            }
        };
        tokio::join!(try_join_all((0..8).map(|_| start(&later[..1]))), work).0.unwrap();
        assert!(start(&later).await.unwrap_err().to_string().contains("missing"));
        assert_eq!(old.open(&shards).await, Ok(vec![50]));
        let found = server.sql("SELECT version || ' ' || runs FROM ordu_manifest, ordu_shards");
        assert_eq!(found, format!("{} 1", STEPS.len() + 1));
    }
}
