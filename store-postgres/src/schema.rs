//! The creation and the migration of the tables and the routines.
//!
//! Each script here is one message of the simple protocol. The server has all of it before it takes
//! a lock, and ends the transaction without the client.

use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error, SimpleQueryMessage};

/// The version of a schema is the number of its steps. Only append to this list, and let each step
/// keep the calls of the previous build working, because its nodes still run.
pub(crate) const STEPS: &[&str] =
    &[concat!(include_str!("tables.sql"), include_str!("routines.sql"))];

/// Returns the number of steps that the database has taken.
pub(crate) async fn version(client: &Client) -> Result<usize, Error> {
    let messages = match client.simple_query("SELECT version FROM ordu_manifest").await {
        Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => return Ok(0),
        result => result?,
    };
    let parse = |message: &SimpleQueryMessage| {
        let SimpleQueryMessage::Row(row) = message else { return None };
        row.get(0)?.parse().ok()
    };
    Ok(messages.iter().find_map(parse).unwrap_or(0))
}

/// Applies the missing `steps`, each in one transaction. Returns the version, which can be higher.
pub(crate) async fn migrate(client: &Client, steps: &[&str]) -> Result<usize, Error> {
    let mut failure = None;
    loop {
        let version = version(client).await?;
        let Some(step) = steps.get(version) else { return Ok(version) };
        // A failure does not matter if another node has succeeded.
        if let Some((_, error)) = failure.filter(|(failed, _)| *failed == version) {
            return Err(error);
        }
        let mut script = String::from("SET LOCAL synchronous_commit = on;");
        if 0 < version {
            // Concurrent nodes wait for the row, and then fail because a version cannot be null.
            script += &format!(
                "UPDATE ordu_manifest
                 SET version = CASE version WHEN {version} THEN version + 1 END;
                 SET LOCAL lock_timeout = 2000;"
            );
        }
        script += step;
        failure = client.batch_execute(&script).await.err().map(|error| (version, error));
    }
}

#[cfg(all(test, unix))]
mod tests {
    use futures_util::future::try_join_all;
    use ordu::store::{Manifest, Shard, Store};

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
            new.pool()?.run(async |client| migrate(client, &steps).await).await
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
