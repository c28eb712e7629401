//! Tests against a real PostgreSQL.

#![cfg(test)]
#![cfg(unix)]

mod copy;
mod locked_row;

use std::time::Duration;

use futures_util::future::try_join_all;
use ordu::store::{Commit, DueQuery, Key, Manifest, Record, Shard, Store, StoreError};
use ordu::{CallError, Node, NodeBuilder, StartNodeError, Turn, WallTime};
use ordu_store_postgres::{Postgres, TestServer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

/// Only a failing test waits for so long.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A slow disk must not make a racing operation reach the lock timeout.
const NO_FSYNC: &str = "fsync = off";

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Tally(u64);

#[ordu::entity(kind = "tally")]
impl Tally {
    fn add(&mut self, more: u64) -> u64 {
        self.0 += more;
        self.0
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

fn shard() -> Shard {
    Shard::new("tally", 0, 1)
}

fn manifest(id: u64) -> Manifest {
    Manifest { cluster: "ordu".into(), shards: 1, id }
}

async fn opened(url: String) -> Postgres {
    let store = Postgres::new(url);
    store.prepare(&manifest(7)).await.unwrap();
    store.open(&[shard()]).await.unwrap();
    store
}

async fn commit(store: &Postgres, keys: &[&str]) -> Result<Vec<bool>, StoreError> {
    let record = Record { bytes: "x".into(), due: None, is_listed: true };
    let writes = keys.iter().map(|key| (Key::new(key), Some(record.clone()))).collect();
    store.commit(&[Commit { shard: shard(), epoch: 1, sequence: 1, writes }]).await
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
    let due = Some(WallTime::from_millis(5));
    let key = Key::new("ordu");
    let record = Record { bytes: "xyz".into(), due, is_listed: false };
    let writes = vec![(key.clone(), Some(record.clone()))];
    let commit = Commit { shard: shard(), epoch: 1, sequence: 3, writes };
    opened(server.url()).await.commit(&[commit]).await.unwrap();
    let written = dump();

    server.sql("DROP TABLE ordu_manifest, ordu_shards, ordu_records");
    server.sql(include_str!("../golden/schema-1.sql"));
    let store = Postgres::new(server.url());
    assert_eq!(store.prepare(&manifest(8)).await, Ok(manifest(7)));
    assert_eq!(store.export(None, 9).await, Ok(vec![("tally".into(), key, record)]));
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
    assert!(store.load(&[(shard(), Key::new("7"))]).await.is_err());
    assert!(store.open(&[shard()]).await.is_err());
}

#[tokio::test]
async fn nodes_start_at_once_and_a_wrong_setup_says_what_to_do() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let at = |url: &str| node(Postgres::new(url));
    let guest = format!("postgres://guest:hush@127.0.0.1:{}/postgres", server.port());
    assert_refused(at("postgres://guest:a@b?hush=@host"), "URL is invalid").await;
    assert_refused(at("postgres://guest:hush@127.0.0.1:1/shop"), "that PostgreSQL runs").await;
    assert_refused(at(&guest), "check the user and the password").await;
    server.sql("CREATE USER guest PASSWORD 'hush'; REVOKE CREATE ON SCHEMA public FROM public");
    assert_refused(at(&format!("{guest}2")), "create the database").await;
    assert_refused(at(&format!("{guest}?sslmode=require")), "does not support TLS").await;
    assert_refused(at(&guest), "grant this right").await;
    try_join_all((0..12).map(|_| at(&server.url()).start())).await.unwrap();
    server.sql("GRANT SELECT ON ordu_manifest, ordu_shards, ordu_records TO guest");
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
    assert_refused(node(Postgres::new(&url)), "pg_hba.conf").await;
    assert_refused(node(Postgres::new(format!("{url}?sslmode=verify-full"))), "Issuer").await;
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
    let keys = [(shard(), Key::new("7"))];
    assert_refused(node(Postgres::new(server.url())), "standby; connect to a primary").await;
    assert!(store.load(&keys).await.is_err() && commit(&store, &[]).await.is_err());
    assert!(store.scan("tally", None, 1).await.is_err());
    let query = DueQuery { shard: shard(), after: None, until: WallTime::default(), limit: 1 };
    assert!(store.due(&[query]).await.is_err());
    server.sql("SELECT pg_promote()");
    assert_eq!(store.load(&keys).await, Ok(vec![(1, Some("x".into()))]));
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn calls_name_the_trouble_and_continue_after_it() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let node = node(Postgres::new(server.url())).start().await.unwrap();
    let table = server.sql("SELECT pg_relation_filepath('ordu_records')");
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
            matches!(error, CallError::StoreUnavailable { reason } if reason.contains(cause))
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
    store.open(std::slice::from_ref(&other)).await.unwrap();
    let check = Commit { shard: shard(), epoch: 1, sequence: 1, writes: Vec::new() };
    let write = Commit { shard: other, epoch: 1, sequence: 1, writes: vec![(Key::new("7"), None)] };
    assert_eq!(store.commit(&[check, write]).await, Ok(vec![true, true]));

    drop(timeout(Duration::from_millis(100), commit(&store, &["7"])).await);
    let backends = "SELECT pid FROM pg_stat_activity WHERE application_name = 'ordu'";
    eventually(async || server.sql(backends).is_empty()).await;
}

#[tokio::test]
async fn frozen_connection_holds_no_lock_and_is_not_reused() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = server.port();
    let store = Postgres::new(server.url_at(&proxy.local_addr().unwrap().to_string()));
    let (frozen, mut freezes) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((client, _)) = proxy.accept().await {
            tokio::spawn(freeze_in_commit(client, port, frozen.clone()));
        }
    });
    let direct = opened(server.url()).await;
    tokio::select! {
        answer = commit(&store, &["7"]) => panic!("{answer:?}"),
        _ = freezes.recv() => assert_eq!(commit(&direct, &["7"]).await, Ok(vec![true])),
    }
    assert_eq!(timeout(TIMEOUT, store.open(&[shard()])).await, Ok(Ok(vec![2])));
}

/// The server sends a part of an answer once it has 8 kB, and a frozen client can block that. Here
/// a trigger fails each transaction at its very end, so the client gets only what precedes it.
#[tokio::test]
async fn largest_batches_fill_no_buffer_while_they_hold_locks() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let store = Postgres::new(server.url_at(&proxy.local_addr().unwrap().to_string()));
    let shards = Vec::from_iter((0..4_096).map(|kind| Shard::new(&kind.to_string(), 0, 1)));
    opened(server.url()).await.open(&shards).await.unwrap();
    server.sql(
        "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'the end'; END$$;
         CREATE CONSTRAINT TRIGGER fail AFTER UPDATE ON ordu_shards INITIALLY DEFERRED
         FOR EACH ROW EXECUTE FUNCTION fail()",
    );
    // A failure closes the connection.
    let count_bytes = async || {
        let (mut client, _) = proxy.accept().await.unwrap();
        let mut backend = TcpStream::connect(("127.0.0.1", server.port())).await.unwrap();
        let (mut requests, mut to_client) = client.split();
        let (mut answers, mut to_backend) = backend.split();
        let mut received = Vec::new();
        let forward_answers = async {
            let mut forwarded = 0;
            while 0 < answers.read_buf(&mut received).await? {
                to_client.write_all(&received[forwarded..]).await?;
                forwarded = received.len();
            }
            std::io::Result::Ok(())
        };
        tokio::select! {
            _ = tokio::io::copy(&mut requests, &mut to_backend) => (),
            _ = forward_answers => (),
        }
        received.len()
    };
    // The first operation also reads the settings of the server.
    drop(tokio::join!(store.open(&shards[..1]), count_bytes()));

    let (result, received) = tokio::join!(store.open(&shards), count_bytes());
    assert!(result.unwrap_err().to_string().contains("the end"));
    assert!(received < 8_192, "{received}");

    let refused =
        |shard| Commit { shard, epoch: 9, sequence: 1, writes: vec![(Key::new("7"), None)] };
    let mut commits = Vec::from_iter(shards.into_iter().map(refused));
    commits[0].epoch = 1;
    let (result, received) = tokio::join!(store.commit(&commits), count_bytes());
    assert!(result.unwrap_err().to_string().contains("the end"));
    assert!(received < 8_192, "{received}");
}

#[tokio::test]
async fn failed_connection_is_the_source_of_the_error() {
    let error = Postgres::new("postgres://guest@127.0.0.1:1/shop").open(&[]).await.unwrap_err();
    assert!(std::error::Error::source(&error).unwrap().is::<tokio_postgres::Error>());
}

/// Forwards all but the last byte of the first commit, and then keeps the connection open.
async fn freeze_in_commit(
    client: TcpStream,
    port: u16,
    frozen: tokio::sync::mpsc::UnboundedSender<()>,
) -> std::io::Result<()> {
    let (mut answers, mut server) = TcpStream::connect(("127.0.0.1", port)).await?.into_split();
    let (mut requests, mut client) = client.into_split();
    let mut seen = String::new();
    tokio::spawn(async move { tokio::io::copy(&mut answers, &mut client).await });
    loop {
        let byte = requests.read_u8().await?;
        seen.push(byte.into());
        if seen.ends_with(");\0") && seen.contains("FOR UPDATE") {
            frozen.send(()).unwrap();
            return std::future::pending().await;
        }
        server.write_u8(byte).await?;
    }
}
