//! The routines and the outbox on a plain server, and the contract of a store on real Citus.

use ordu::internal::store::Manifest;
use ordu::store::{Store, conformance};
use ordu_fixtures::golden::Samples;

use super::*;
use crate::procedures::OutboxEntry;
use crate::schema::tests::assert_names_have_schema;
use crate::{Layout, TestServer};

const EMULATION: &[&str] = &[concat!(
    include_str!("../sql/tables.sql"),
    include_str!("../sql/common.sql"),
    include_str!("../sql/partitions.sql"),
    include_str!("../sql/outbox.sql"),
    include_str!("emulation.sql"),
)];

fn emulated(server: &TestServer) -> Postgres {
    Postgres { layout: Layout::Emulated(EMULATION), ..Postgres::new(server.url()) }
}

fn manifest() -> Manifest {
    Manifest { cluster: "test".into(), shards: 8, id: 7 }
}

async fn prepared(server: &TestServer) -> Postgres {
    let store = emulated(server);
    store.prepare(&manifest()).await.unwrap();
    store
}

/// The kind needs each sort of quoting.
fn shard(number: u32) -> Shard {
    Shard::new("'a\\\", {é}", number, 8)
}

/// Sends the row `name` from partition 0 to partition 7, in a new epoch.
async fn send(store: &Postgres, step: u64, name: &str) {
    let epoch = store.open(&[shard(0)], step).await.unwrap()[0];
    let write = (shard(7).row_id(shard(7).own_key(), name.into()), Some(Row::plain("".into())));
    assert_eq!(store.commit(&[Commit::new(shard(0), epoch, 1, vec![write])]).await, Ok(vec![true]));
}

async fn arrived(store: &Postgres) -> String {
    store.export(None, 99).await.unwrap().iter().map(|(id, _)| id.row.to_string()).collect()
}

#[test]
fn each_table_and_routine_is_named_with_its_schema() {
    assert_names_have_schema(STEPS);
}

/// A database never runs a migration twice, so an edit of this one would reach only new databases.
/// Comments and layout may change.
#[test]
fn golden_first_migration_keeps_its_statements() {
    let words = |script: &'static str| {
        let code = script.lines().map(|line| line.split("--").next().unwrap_or_default());
        Vec::from_iter(code.flat_map(str::split_whitespace))
    };
    assert!(words(STEPS[0]) == words(include_str!("../../tests/golden/citus-schema-1.sql")));
}

#[tokio::test]
async fn partitioned_store_conforms() {
    let Some(server) = TestServer::start(&["fsync = off"]) else { return };
    conformance::check(&emulated(&server), &emulated(&server)).await.unwrap();
    conformance::check_expected_rows(&emulated(&server)).await.unwrap();
}

/// No worker listens on port 1, so all calls go through the coordinator's pooler, whose sessions
/// keep the server's default.
#[tokio::test]
async fn partitioned_store_conforms_under_each_stricter_default_isolation() {
    const FORWARDING: &[&str] = &[concat!(
        include_str!("../sql/tables.sql"),
        include_str!("../sql/common.sql"),
        include_str!("../sql/partitions.sql"),
        include_str!("../sql/outbox.sql"),
        include_str!("emulation.sql"),
        "ALTER TABLE @schema@.placement RENAME port TO real_port;",
        "ALTER TABLE @schema@.placement ADD port integer DEFAULT 1",
    )];
    for level in ["repeatable read", "serializable"] {
        let isolation = format!("default_transaction_isolation = '{level}'");
        let Some(server) = TestServer::start(&["fsync = off", &isolation]) else { return };
        let Some(url) = server.start_pgbouncer() else { return };
        let store = || Postgres { layout: Layout::Emulated(FORWARDING), ..Postgres::new(&url) };
        conformance::check(&store(), &store()).await.unwrap();
        conformance::check_expected_rows(&store()).await.unwrap();
    }
}

/// The second store fails to log in to half of the workers, so the coordinator forwards those
/// calls.
#[tokio::test]
#[ignore = "it needs Citus; run `.ci/long citus`"]
async fn citus_conforms_on_two_and_four_workers() {
    for workers in [2, 4] {
        let Some(server) = TestServer::start_citus(workers, &["fsync = off"]) else { return };
        server.sql("CREATE ROLE shop LOGIN");
        server.sql("CREATE SCHEMA \"it's\" AUTHORIZATION shop");
        let url = |password| format!("{}&user=shop&password={password}", server.url());
        let password = server.run("/bin/sh", &["-c", "echo $PGPASSWORD"]);
        server.sql(&format!("ALTER ROLE shop PASSWORD '{password}'"));
        for trusting in server.workers().iter().step_by(2).chain([&server]) {
            trusting.write("data/pg_hba.conf", "host all all all trust\nlocal all all trust");
            trusting.run("pg_ctl", &["reload"]);
        }
        let [direct, forwarded] =
            [&*password, "wrong"].map(|password| Postgres::new(url(password)).schema("it's"));
        conformance::check(&direct, &forwarded).await.unwrap();
        conformance::check_expected_rows(&forwarded).await.unwrap();
    }
}

#[tokio::test]
async fn next_owner_delivers_what_is_left_also_through_the_coordinator() {
    let Some(server) = TestServer::start(&["fsync = off"]) else { return };
    send(&prepared(&server).await, 1, "a").await;
    server.sql("UPDATE placement SET port = 1");
    let store = prepared(&server).await;
    assert_eq!(arrived(&store).await, "");

    store.open(&[shard(0)], 1).await.unwrap();
    let (reporter, mut reports) = tokio::sync::mpsc::unbounded_channel();
    let report = |rows| reporter.send(rows).unwrap();
    let rows = tokio::select! {
        () = store.deliver(&report) => panic!("the delivery has ended"),
        rows = timeout(Duration::from_secs(120), reports.recv()) => rows.unwrap().unwrap(),
    };
    assert_eq!(rows, [shard(7).row_id(shard(7).own_key(), "a".into())]);
    send(&store, 1, "b").await;
    store.flush().await.unwrap();
    assert_eq!(arrived(&store).await, "ab");
    assert_eq!(server.sql("SELECT count(*), count(payload) FROM ordu_outbox"), "1|0");
}

#[tokio::test]
async fn partition_that_goes_back_is_named_and_skips_nothing_after_that() {
    let Some(server) = TestServer::start(&["fsync = off"]) else { return };
    for (partition, before, expected) in
        [(0, "a", "abc"), (7, "a", "ac"), (0, "", "bc"), (7, "", "c")]
    {
        server.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public");
        let in_each_table = |script: &str| {
            let scripts = ["shards", "rows", "outbox", "marks"].map(|table| {
                script.replace('#', table).replace("OWN", &format!("WHERE shard = 1000{partition}"))
            });
            server.sql(&scripts.join(";"))
        };
        let store = prepared(&server).await;
        if !before.is_empty() {
            send(&store, 1, before).await;
            store.flush().await.unwrap();
        }
        in_each_table("CREATE TABLE old_# AS SELECT * FROM ordu_# OWN");
        send(&store, 1_000, "b").await;
        store.flush().await.unwrap();
        in_each_table("DELETE FROM ordu_# OWN; INSERT INTO ordu_# TABLE old_#");

        // No node remembers anything, and the channel has no traffic.
        let store = prepared(&server).await;
        let error = store.flush().await.unwrap_err().to_string();
        assert!(
            error.contains(&format!("/0 to partition 7 (partition {partition} has")),
            "{error}"
        );
        // If the sender has gone back, this stamp lies below the mark.
        send(&store, 1, "c").await;
        store.flush().await.unwrap_err();
        assert!(!arrived(&store).await.contains('c'));

        store.accept_losses(0).await.unwrap();
        store.flush().await.unwrap();
        assert_eq!(arrived(&store).await, expected);
    }
}

#[tokio::test]
async fn undecodable_entry_holds_up_only_its_own_channel() {
    let Some(server) = TestServer::start(&["fsync = off"]) else { return };
    let store = prepared(&server).await;
    server.sql("INSERT INTO ordu_outbox VALUES (10000, 10007, '!', 'stamp', 'junk')");
    send(&store, 1, "a").await;
    assert!(store.flush().await.unwrap_err().to_string().contains("cannot decode"));
    assert_eq!(arrived(&store).await, "a");
}

#[tokio::test]
async fn batch_for_a_moved_partition_fails_without_an_effect_and_its_retry_succeeds() {
    let Some(server) = TestServer::start(&["fsync = off"]) else { return };
    let store = prepared(&server).await;
    server.sql("UPDATE placement SET server = 9 WHERE shard = 10001");
    let shards = [shard(0), shard(1)];
    assert!(store.open(&shards, 1).await.unwrap_err().to_string().contains("has moved"));
    assert_eq!(store.open(&shards, 1).await, Ok(vec![1, 1]));
    assert_eq!(store.servers(), [0, 9, 0, 1, 1, 1, 2, 2]);
    store.open(&[Shard::new("k", 8, 9)], 1).await.unwrap_err();
}

#[tokio::test]
async fn wrong_setting_or_missing_extension_says_what_to_do() {
    let Some(server) = TestServer::start(&["fsync = off"]) else { return };
    prepared(&server).await;
    Postgres::new(server.url()).schema("plain").prepare(&manifest()).await.unwrap();
    for (store, advice) in [
        (Postgres::new(server.url()), "add `citus=on`"),
        (Postgres::new(server.url() + "?citus=on"), "CREATE EXTENSION citus"),
        (emulated(&server).schema("plain"), "copy_store"),
    ] {
        let error = store.prepare(&manifest()).await.unwrap_err();
        assert_eq!(error.kind(), StoreErrorKind::Mismatch);
        assert!(error.to_string().contains(advice), "{error}");
    }
}

#[test]
fn golden_outbox_entry_keeps_its_bytes() {
    let id = Shard::new("k", 1, 2).row_id(Key::from_parts(u32::MAX, "e".into()), "r".into());
    let writes = vec![(id, Some(Row::plain("x".into())))];
    let entry = OutboxEntry::all_of(&Commit::new(Shard::new("k", 0, 2), 3, 4, writes)).remove(0);
    let mut samples = Samples::default();
    samples.add("stamp", entry.stamp.as_bytes());
    samples.add("entry", &entry.bytes);
    samples.assert_golden("citus-outbox-1.txt");
}
