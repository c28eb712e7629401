//! Opens stores that released code has written: a folder of Raft, and a dump of PostgreSQL.
//!
//! Commit ca0b5ad5 wrote `tests/golden/stores-1`. When a stored format gets a new version, add a
//! folder to [`FOLDERS`], and run these tests with `ORDU_BLESS=1`.

#![cfg(test)]
#![cfg(unix)]

mod clock;
mod order;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use ordu::store::Store;
use ordu::{Node, WallTime};
use ordu_core::{Address, NodeId};
use ordu_fixtures::golden::{golden_path, is_blessed};
use ordu_store_postgres::{Postgres, TestServer};
use ordu_store_raft::Raft;
use ordu_transport_mem::{Config, Hub, Mem};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::clock::Clock;
use crate::order::{Clerk, Customer, Order, REMINDER, Warehouse};

/// The folders in `tests/golden`. Each has what one version of the formats has written.
const FOLDERS: &[&str] = &["stores-1"];

/// The nodes' clocks show this time, 1 January 2027, when a store is written. So on whatever date
/// the tests run, the timer is still pending and the idempotency key has not expired.
const WRITTEN_MS: u64 = 1_798_761_600_000;

/// Only a failing test waits for so long.
const TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::test]
async fn released_raft_folders_are_whole() {
    for folder in FOLDERS {
        let sample = golden_path(folder).join("raft");
        if is_blessed(&sample) {
            _ = fs::remove_dir_all(&sample);
            write(Raft::new(&sample)).await;
            closed(&sample).await;
        }
        let copy = TempDir::new().unwrap();
        let status = Command::new("cp").arg("-R").arg(sample.join(".")).arg(copy.path()).status();
        assert!(status.unwrap().success());
        check_content(Raft::new(&copy)).await;
        closed(copy.path()).await;
        check_timer(Raft::new(&copy)).await;
    }
}

#[tokio::test]
async fn released_postgres_dumps_are_whole() {
    for folder in FOLDERS {
        let Some(server) = TestServer::start(&["fsync = off"]) else { return };
        let sample = golden_path(folder).join("postgres.sql");
        if is_blessed(&sample) {
            write(Postgres::new(server.url())).await;
            fs::create_dir_all(sample.parent().unwrap()).unwrap();
            fs::write(&sample, dump(&server)).unwrap();
            server.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public");
        }
        server.sql(&fs::read_to_string(&sample).unwrap());
        check_content(Postgres::new(server.url())).await;
        check_timer(Postgres::new(server.url())).await;
    }
}

/// Fills `store`, and crashes during the second step of the job.
async fn write(store: impl Store) {
    let warehouse = Warehouse::stuck();
    let node = start(store, Duration::ZERO, &warehouse).await;
    let customer = node.entity::<Customer>("ann");
    customer.rename("Ann".into()).timeout(TIMEOUT).await.unwrap();
    let clerk = node.supervisor().ensure::<Clerk>("clerk", "Bob".into()).await.unwrap();
    let order = node.entity::<Order>("7");
    order.assign(customer, clerk).timeout(TIMEOUT).await.unwrap();
    order.add("tea".into(), 2).idempotency_key("first").timeout(TIMEOUT).await.unwrap();
    order.bookmark().timeout(TIMEOUT).await.unwrap();
    order.add("cups".into(), 6).timeout(TIMEOUT).await.unwrap();
    order.place().timeout(TIMEOUT).await.unwrap();
    eventually("the second step begins", async || warehouse.steps() == ["reserve", "ship"]).await;
    node.abort().await;
}

/// Opens `store` before the timer is due.
async fn check_content(store: impl Store) {
    let warehouse = Warehouse::default();
    let node = start(store, REMINDER / 2, &warehouse).await;
    let order = node.entity::<Order>("7");

    let retry = order.add("tea".into(), 2).idempotency_key("first").timeout(TIMEOUT).await;
    assert_eq!(retry, Ok(1), "a retry gets the first reply, from when there was one item");
    let items = order.items().timeout(TIMEOUT).await.unwrap();
    assert_eq!(items, [("cups".into(), 6), ("tea".into(), 2)]);

    let view = order.view().timeout(TIMEOUT).await.unwrap();
    assert_eq!(view.customer.unwrap().name().timeout(TIMEOUT).await.unwrap(), "Ann");
    assert_eq!(view.clerk.unwrap().name().timeout(TIMEOUT).await.unwrap(), "Bob");

    assert_eq!(order.add("jam".into(), 1).timeout(TIMEOUT).await, Ok(3));
    for (mut events, expected) in [
        (order.events(), vec!["2 tea", "6 cups", "1 jam"]),
        (order.events().after(view.bookmark), vec!["6 cups", "1 jam"]),
    ] {
        for expected in expected {
            let (_, event) = timeout(TIMEOUT, events.next()).await.unwrap().unwrap().unwrap();
            assert_eq!(event, expected);
        }
    }

    let view = async || order.view().timeout(TIMEOUT).await.unwrap();
    eventually("the job ends", async || view().await.outcome.is_some()).await;
    assert_eq!(view().await.outcome.unwrap(), "shipped under the original key");
    assert_eq!(warehouse.steps(), ["ship"], "the first step must not run again");
    assert_eq!(view().await.reminders, 0, "the timer is not due yet");
    node.abort().await;
}

/// Opens `store` once more, after the timer has become due.
async fn check_timer(store: impl Store) {
    let warehouse = Warehouse::default();
    let node = start(store, REMINDER * 2, &warehouse).await;
    // A call would wake the order, but the store alone must lead to its timer.
    eventually("the timer fires", async || !warehouse.steps().is_empty()).await;
    let order = node.entity::<Order>("7");
    assert_eq!(order.view().timeout(TIMEOUT).await.unwrap().reminders, 1);
    assert_eq!(warehouse.steps(), ["remind"]);
    node.abort().await;
}

/// Starts a node whose clock shows that the store has this `age`.
async fn start(store: impl Store, age: Duration, warehouse: &Warehouse) -> Node {
    let clock = Arc::new(Clock::new(WallTime::from_millis(WRITTEN_MS + age.as_millis() as u64)));
    let config = Config {
        cluster: "shop".into(),
        node: NodeId::new("a").unwrap(),
        address: Address::new("a").unwrap(),
    };
    let transport = Mem::bind(&Hub::new(1), clock.clone(), config).unwrap();
    let builder = Node::builder("a").cluster("shop").runtime(clock).transport(Arc::new(transport));
    let builder = builder.store(store).shards(2).child::<Clerk>(()).entity::<Customer>(());
    let node = builder.entity::<Order>(warehouse.clone()).start().await.unwrap();
    node.wait_ready().timeout(TIMEOUT).await.unwrap();
    node
}

async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !holds().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, wait).await.expect(what);
}

/// Waits until the replica in `folder` has closed its files.
async fn closed(folder: &Path) {
    let lock = folder.join("store/lock");
    eventually("the replica closes", async || fs::File::open(&lock).unwrap().try_lock().is_ok())
        .await;
}

/// Returns plain SQL, without the commands for psql that only its later versions know.
fn dump(server: &TestServer) -> String {
    let dump = server.run("pg_dump", &["--rows-per-insert=1000", "--no-owner"]);
    dump.lines().filter(|line| !line.starts_with('\\')).flat_map(|line| [line, "\n"]).collect()
}
