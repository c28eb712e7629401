//! Tests against a real PostgreSQL.

#![cfg(test)]
#![cfg(unix)]

mod connections;
mod copy;
mod frozen;
mod locked_row;
mod plans;
mod schemas;
mod standby;
mod urls;

use std::time::Duration;

use futures_util::future::try_join_all;
use ordu::error::StartNodeError;
use ordu::internal::store::{Commit, Due, DueQuery, Key, Manifest, Read, Row, Shard};
use ordu::store::{Store, StoreError};
use ordu::{Log, Node, NodeBuilder, Turn, WallTime};
use ordu_store_postgres::{Postgres, TestServer};
use tokio::time::{sleep, timeout};

/// Only a failing test waits for so long.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A slow disk must not make a racing operation reach the lock timeout.
const NO_FSYNC: &str = "fsync = off";

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Tally {
    sum: u64,
    notes: Log<u64>,
}

#[ordu::entity(kind = "tally")]
impl Tally {
    fn add(&mut self, more: u64) -> u64 {
        self.sum += more;
        self.sum
    }

    fn note(&mut self, number: u64) {
        self.notes.append(number);
    }

    async fn last_notes(&self) -> Vec<u64> {
        self.notes.latest(9).await.into_iter().map(|(_, number)| number).collect()
    }

    fn arm(&mut self, delay: Duration, cx: &mut Turn<Self>) {
        cx.set_timer("gift", delay, cx.handle().add(100));
    }
}

fn node(store: impl Store) -> NodeBuilder {
    Node::builder("a").store(store).shards(1).entity::<Tally>(())
}

async fn assert_refused(node: NodeBuilder, advice: &str) {
    let Err(StartNodeError::Store { source }) = node.start().await else { panic!("no {advice}") };
    let text = source.to_string();
    assert!(text.contains(advice) && !text.contains("hush"), "{text}");
}

/// Returns a node that has started, is not ready, and reports `cause`.
async fn assert_waits(url: String, cause: &str) -> Node {
    let node = node(Postgres::new(url)).start().await.unwrap();
    eventually(async || {
        let health = node.health().await;
        !health.is_ready && format!("{:?}", health.problems).contains(cause)
    })
    .await;
    node
}

fn shard() -> Shard {
    Shard::new("tally", 0, 1)
}

fn manifest(id: u64) -> Manifest {
    Manifest { cluster: "ordu".into(), shards: 1, id }
}

async fn opened(url: String) -> Postgres {
    let store = Postgres::new(url);
    store.prepare(&manifest(7)).await.unwrap();
    store.open(&[shard()], 1).await.unwrap();
    store
}

async fn commit(store: &Postgres, keys: &[&str]) -> Result<Vec<bool>, StoreError> {
    let record = Row { bytes: "x".into(), due: None, is_listed: true };
    let write = |key| (shard().record_id(Key::new(key)), Some(record.clone()));
    let writes = keys.iter().map(write).collect();
    store.commit(&[Commit::new(shard(), 1, 1, writes)]).await
}

async fn errors_of_all_operations(store: &Postgres) -> [String; 7] {
    let query = DueQuery { shard: shard(), after: None, until: Due::default(), limit: 1 };
    let errors = [
        store.open(&[shard()], 1).await.unwrap_err(),
        store.read(&[Read::record(shard(), Key::new("7"))]).await.unwrap_err(),
        commit(store, &[]).await.unwrap_err(),
        commit(store, &["7"]).await.unwrap_err(),
        store.due(&[query]).await.unwrap_err(),
        store.scan("tally", None, 1).await.unwrap_err(),
        store.export(None, 1).await.unwrap_err(),
    ];
    errors.map(|error| error.to_string())
}

async fn eventually(mut holds: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !holds().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, wait).await.unwrap();
}

#[tokio::test]
async fn golden_database_is_opened_and_written_again() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    // The commands for psql contain a random key.
    let dump = || {
        let dump = server.run("pg_dump", &[]);
        Vec::from_iter(dump.lines().filter(|line| !line.starts_with('\\')).map(String::from))
    };
    let clear = || server.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public");
    clear();
    let due = Some(Due { queue: 3, at: WallTime::from_millis(5) });
    let id = shard().row_id(Key::new("ordu"), "row".into());
    let row = Row { bytes: "xyz".into(), due, is_listed: false };
    let writes = vec![(id.clone(), Some(row.clone()))];
    let commit = Commit::new(shard(), 1, 1, writes);
    opened(server.url()).await.commit(&[commit]).await.unwrap();
    let written = dump();

    clear();
    server.sql(include_str!("../golden/schema-1.sql"));
    let store = Postgres::new(server.url());
    assert_eq!(store.prepare(&manifest(8)).await, Ok(manifest(7)));
    assert_eq!(store.export(None, 9).await, Ok(vec![(id, row)]));
    assert_eq!(dump(), written);
}

#[tokio::test]
async fn copy_of_the_database_is_another_store_and_is_refused_under_the_same_url() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let url = |name| format!("{}{name}", server.url().trim_end_matches("postgres"));
    let leave = |name| {
        server.sql(&format!(
            "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE datname = '{name}'"
        ))
    };
    server.sql("CREATE DATABASE shop");
    let store = opened(url("shop")).await;
    leave("shop");
    server.sql("CREATE DATABASE twin TEMPLATE shop");
    assert_ne!(Postgres::new(url("twin")).prepare(&manifest(7)).await.unwrap().id, 7);

    leave("twin");
    server.sql("ALTER DATABASE shop RENAME TO old; ALTER DATABASE twin RENAME TO shop");
    eventually(async || {
        commit(&store, &["7"]).await.unwrap_err().to_string().contains("another store")
    })
    .await;
    for error in errors_of_all_operations(&store).await {
        assert!(error.contains("another store"), "{error}");
    }

    leave("shop");
    server.sql("DROP DATABASE shop");
    server.sql("CREATE DATABASE shop");
    for error in errors_of_all_operations(&store).await {
        assert!(error.contains("correct the URL"), "{error}");
    }
}

#[tokio::test]
async fn nodes_start_at_once_and_a_wrong_setup_says_what_to_do() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let at = |url: &str| node(Postgres::new(url));
    let guest = format!("postgres://guest:hush@127.0.0.1:{}/postgres", server.port());
    assert_refused(at("postgres://guest:a@b?hush=@host"), "URL is invalid").await;
    assert_refused(at(&guest), "check the user and the password").await;
    server.sql("CREATE USER guest PASSWORD 'hush'; REVOKE CREATE ON SCHEMA public FROM public");
    assert_refused(at(&format!("{guest}2")), "create the database").await;
    assert_refused(at(&format!("{guest}?sslmode=require")), "does not support TLS").await;
    assert_refused(at(&guest), "grant this right").await;
    try_join_all((0..12).map(|_| at(&server.url()).start())).await.unwrap();
    server.sql("GRANT SELECT ON ordu_manifest, ordu_shards, ordu_rows TO guest");
    assert_refused(at(&guest).cluster("other"), "its own store").await;
    assert_refused(at(&guest).shards(2), "set `.shards(1)`").await;
    server.sql("UPDATE ordu_manifest SET version = 2");
    assert_refused(at(&guest), "upgrade ordu-store-postgres").await;
}

#[tokio::test]
async fn tls_verifies_the_issuer_and_the_name() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let issue = || rcgen::generate_simple_self_signed(["localhost".into()]).unwrap();
    let own = issue();
    let url = server.url_at(&format!("localhost:{}", server.port()));
    server.stop();
    server.write("data/server.crt", &own.cert.pem());
    server.write("data/server.key", &own.signing_key.serialize_pem());
    server.write("data/postgresql.auto.conf", "ssl = on");
    server.write("data/pg_hba.conf", "hostssl all all all scram-sha-256");
    server.resume();
    let trusting = |url: &str, pem| node(Postgres::new(url).root_certificates(pem));
    assert_refused(node(Postgres::new(format!("{url}?sslmode=disable"))), "pg_hba.conf").await;
    assert_refused(node(Postgres::new(format!("{url}?sslrootcert=system"))), "Issuer").await;
    assert_refused(trusting(&url, "ca.pem".into()), "PEM file").await;
    assert_refused(trusting(&url, issue().cert.pem()), "invalid peer certificate").await;
    assert_refused(trusting(&server.url(), own.cert.pem()), "not valid for name").await;
    let node = trusting(&url, own.cert.pem()).start().await.unwrap();
    assert_eq!(node.entity::<Tally>("7").add(1).timeout(TIMEOUT).await, Ok(1));
}

#[tokio::test]
async fn commit_survives_a_crash_and_a_standby_never_answers() {
    let lazy = ["synchronous_commit = off", "wal_writer_delay = 10s", NO_FSYNC];
    let Some(server) = TestServer::start(&lazy) else { return };
    assert_eq!(commit(&opened(server.url()).await, &["7"]).await, Ok(vec![true]));
    server.crash();
    server.write("data/standby.signal", "");
    server.resume();
    let store = Postgres::new(server.url());
    assert_waits(server.url(), "standby; connect to a primary").await.abort().await;
    for error in errors_of_all_operations(&store).await {
        assert!(error.contains("standby; connect to a primary"), "{error}");
    }
    server.sql("SELECT pg_promote()");
    let page = store.read(&[Read::record(shard(), Key::new("7"))]).await.unwrap().remove(0);
    assert_eq!((page.epoch, page.into_bytes()), (1, Some("x".into())));
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn calls_name_the_trouble_and_continue_after_it() {
    use ordu::EntityError;
    use ordu::error::UnknownCause;

    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let node = node(Postgres::new(server.url())).start().await.unwrap();
    let table = server.sql("SELECT pg_relation_filepath('ordu_rows')");
    let shell = |script| server.run("/bin/sh", &["-c", &format!("cd data; {script}"), &table]);
    let read_only = "echo default_transaction_read_only = on >postgresql.auto.conf";
    for (sum, cause, damage, repair) in [
        (1, "free some space", Some("ln -sf /dev/full $0"), "rm $0; touch $0"),
        (2, "allows writes", Some(read_only), "rm postgresql.auto.conf"),
        (3, "that PostgreSQL runs", None, ""),
    ] {
        let add =
            |timeout| node.entity::<Tally>("7").add(1).idempotency_key(cause).timeout(timeout);
        let is_reported = async || format!("{:?}", node.health().await.problems).contains(cause);
        server.stop();
        if let Some(damage) = damage {
            shell(damage);
            server.resume();
        }
        eventually(async || {
            let error = add(Duration::from_millis(200)).await.unwrap_err();
            matches!(error, EntityError::Unknown(UnknownCause::StoreUnavailable { reason })
                if reason.contains(cause))
        })
        .await;
        eventually(is_reported).await;
        if damage.is_some() {
            server.stop();
        }
        shell(repair);
        server.resume();
        assert_eq!(add(TIMEOUT).await, Ok(sum));
        eventually(async || !is_reported().await).await;
    }
}

#[tokio::test]
async fn lock_blocks_no_check_and_keeps_no_abandoned_backend() {
    let settings = ["max_prepared_transactions = 1", "autovacuum = off", NO_FSYNC];
    let Some(server) = TestServer::start(&settings) else { return };
    let store = opened(server.url()).await;
    server.sql("BEGIN; SELECT FROM ordu_shards FOR UPDATE; PREPARE TRANSACTION 'lock'");
    let transaction = || server.sql("SELECT txid_current()").parse::<u64>().unwrap();
    let before = transaction();
    assert_eq!(commit(&store, &[]).await, Ok(vec![true]));
    assert_eq!(transaction(), before + 1, "a check needs no id, and so no flush");

    let other = Shard::new("other", 0, 1);
    store.open(std::slice::from_ref(&other), 1).await.unwrap();
    let check = Commit::new(shard(), 1, 1, Vec::new());
    let writes = vec![(other.record_id(Key::new("7")), None)];
    let write = Commit::new(other, 1, 1, writes);
    assert_eq!(store.commit(&[check, write]).await, Ok(vec![true, true]));

    drop(timeout(Duration::from_millis(100), commit(&store, &["7"])).await);
    let backends = "SELECT pid FROM pg_stat_activity WHERE application_name = 'ordu'";
    eventually(async || server.sql(backends).is_empty()).await;
}

#[tokio::test]
async fn failed_connection_is_the_source_of_the_error() {
    let error = Postgres::new("postgres://guest@127.0.0.1:1/shop").open(&[], 1).await.unwrap_err();
    assert!(std::error::Error::source(&error).unwrap().is::<tokio_postgres::Error>());
}

#[tokio::test]
async fn start_outlasts_a_slow_first_start_of_another_node() {
    let Some(server) = TestServer::start(&["max_prepared_transactions = 1", NO_FSYNC]) else {
        return;
    };
    opened(server.url()).await;
    server.sql("UPDATE ordu_manifest SET id = NULL");
    server.sql("BEGIN; SELECT FROM ordu_manifest FOR UPDATE; PREPARE TRANSACTION 'slow'");
    let release = async {
        while !server.run("/bin/cat", &["log"]).contains("lock timeout") {
            sleep(Duration::from_millis(100)).await;
        }
        server.sql("ROLLBACK PREPARED 'slow'");
    };
    tokio::join!(opened(server.url()), timeout(TIMEOUT, release)).1.unwrap();
}

#[tokio::test]
async fn failed_commit_leaves_no_key_and_no_state_in_the_log() {
    let Some(server) = TestServer::start(&["max_prepared_transactions = 1", NO_FSYNC]) else {
        return;
    };
    let store = opened(server.url()).await;
    server.sql("BEGIN; SELECT FROM ordu_shards FOR UPDATE; PREPARE TRANSACTION 'lock'");
    let id = shard().row_id(Key::new("hush"), "hush".into());
    let writes = vec![(id, Some(Row::plain("hush".into())))];
    let commit = Commit::new(shard(), 1, 1, writes);
    let error = store.commit(&[commit]).await.unwrap_err().to_string();
    assert!(error.contains("look in pg_locks"), "{error}");
    let log = server.run("/bin/cat", &["log"]);
    assert!(log.contains(".ordu_commit($1"), "{log}");
    assert!(!log.contains("hush") && !log.contains("68757368"), "{log}");
}

#[tokio::test]
async fn node_waits_unready_for_a_server_that_is_away() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    server.stop();
    let node = assert_waits(server.url(), "that PostgreSQL runs").await;
    server.resume();
    node.wait_ready().await.unwrap();
    assert_eq!(node.entity::<Tally>("7").add(1).timeout(TIMEOUT).await, Ok(1));
}

#[tokio::test]
async fn node_waits_unready_until_a_lone_standby_is_promoted() {
    let serializable = "default_transaction_isolation = serializable";
    for (has_store, setting) in [(true, ""), (false, ""), (true, serializable)] {
        let Some(primary) = TestServer::start(&[NO_FSYNC, setting]) else { return };
        if has_store {
            opened(primary.url()).await;
        }
        primary.stop();
        primary.write("data/standby.signal", "");
        primary.resume();
        let node = assert_waits(primary.url(), "connect to a primary").await;
        primary.promote();
        node.wait_ready().timeout(TIMEOUT).await.unwrap();
        assert_eq!(node.entity::<Tally>("7").add(1).timeout(TIMEOUT).await, Ok(1));
    }
}

#[tokio::test]
async fn refusal_behind_pgbouncer_fails_the_start_and_an_outage_does_not() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let Some(url) = server.start_pgbouncer() else { return };
    for (mistake, cause) in [
        ("?password=hush", "authentication failed"),
        ("?user=guest", "authentication failed"),
        ("?dbname=missing", "does not exist"),
        ("?options=-cwork_mem%3D1MB", "unsupported startup parameter"),
    ] {
        assert_refused(node(Postgres::new(format!("{url}{mistake}"))), cause).await;
    }

    opened(url.clone()).await;
    server.stop();
    let node = node(Postgres::new(url)).start().await.unwrap();
    assert!(!node.health().await.is_ready);
}
