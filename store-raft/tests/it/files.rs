//! Real files: wrong ones, backups and copies. Their threads need the real clock.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ordu::admin::copy_store;
use ordu::store::{Embedded, Manifest, MemoryStore, Store, StoreErrorKind, conformance};
use ordu::{Node, NodeBuilder, StartNodeError};
use ordu_store_postgres::{Postgres, TestServer};
use ordu_store_raft::{Backup, Raft};
use redb::{
    Database, DatabaseError, ReadableDatabase, ReadableTable, TableDefinition, TableHandle,
};
use tempfile::TempDir;

use crate::cluster::{Counter, NAMES, Network, add};

const VALUES: TableDefinition<&str, &[u8]> = TableDefinition::new("values");

async fn ready(builder: NodeBuilder) -> Node {
    let node = builder.entity::<Counter>(()).start().await.unwrap();
    node.wait_ready().await.unwrap();
    node
}

/// Starts a store of three in the directories `a`, `b` and `c` of `root`.
async fn three(network: &Network, root: &Path) -> Vec<(Node, Raft)> {
    let start = async |name| {
        let raft = Raft::new(root.join(name)).replicas(NAMES[..3].to_vec());
        (ready(network.builder(name, &["a"], raft.clone())).await, raft)
    };
    futures_util::future::join_all(NAMES[..3].iter().copied().map(start)).await
}

/// Waits for the timer of the counter `timed`.
async fn timer_fires(node: &Node) {
    let timed = node.entity::<Counter>("timed");
    while timed.count().timeout(Duration::from_secs(60)).await.unwrap() != 1 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Opens a file once its node has closed it.
async fn closed(file: &Path) -> Database {
    loop {
        match Database::open(file) {
            Err(DatabaseError::DatabaseAlreadyOpen) => tokio::task::yield_now().await,
            opened => return opened.unwrap(),
        }
    }
}

/// Compacts a file, and returns the names of its tables and of its single values.
async fn layout(file: &Path) -> Vec<String> {
    let mut database = closed(file).await;
    database.compact(redb::CompactionMode::Maximum).unwrap();
    let from = database.begin_read().unwrap();
    let values = from.open_table(VALUES).unwrap();
    let values = values.iter().unwrap().map(|row| row.unwrap().0.value().to_owned());
    from.list_tables().unwrap().map(|table| table.name().to_owned()).chain(values).collect()
}

/// The files contain random ids, so only their layout can be compared. `ORDU_BLESS` writes a
/// missing one.
#[tokio::test]
async fn golden_replica_and_backup_are_opened_and_written_again() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/format-1");
    let new = TempDir::new().unwrap();
    let old = TempDir::new().unwrap();
    let raft = Raft::new(&new);
    let node = ready(Network::at(1).builder("a", &[], raft.clone())).await;
    add(&node, 1).await;
    node.entity::<Counter>("timed").add_later().await.unwrap();
    raft.backup(new.path().join("backup.redb")).await.unwrap();
    // Only the log has these writes.
    add(&node, 2).await;
    let refusal = raft.answer(node.id(), b"\x02\x00\xa5Probe").await;
    assert!(refusal.starts_with(b"\x01\x00\x81\xa7Refused"), "a later format is refused");
    node.abort().await;
    for name in ["store.redb", "backup.redb"] {
        let written = layout(&new.path().join(name)).await;
        if std::env::var_os("ORDU_BLESS").is_some() && !golden.join(name).exists() {
            fs::copy(new.path().join(name), golden.join(name)).unwrap();
        }
        fs::copy(golden.join(name), new.path().join(name)).unwrap();
        assert_eq!(layout(&new.path().join(name)).await, written);
    }

    fs::copy(golden.join("store.redb"), old.path().join("store.redb")).unwrap();
    Backup::restore(golden.join("backup.redb"), old.path().join("restored")).await.unwrap();
    for (directory, count) in [(old.path(), 3), (&old.path().join("restored"), 2)] {
        let node = ready(Network::at(3).builder("a", &[], Raft::new(directory))).await;
        add(&node, count).await;
        timer_fires(&node).await;
    }
}

#[tokio::test]
async fn wrong_file_stops_the_start() {
    let network = Network::at(1);
    let root = TempDir::new().unwrap();
    let directory = root.path();
    let file = root.path().join("store.redb");
    let builder = |name| network.builder(name, &[], Raft::new(directory));
    let failure = async |builder: NodeBuilder| match builder.start().await {
        Err(StartNodeError::Store { source }) => source.kind(),
        other => panic!("{other:?}"),
    };
    let node = ready(builder("a")).await;
    add(&node, 1).await;
    assert_eq!(failure(builder("b")).await, StoreErrorKind::InUse);
    node.abort().await;
    assert_eq!(failure(builder("b")).await, StoreErrorKind::Mismatch);
    assert_eq!(failure(builder("a").cluster("other")).await, StoreErrorKind::Mismatch);
    assert_eq!(failure(builder("a").shards(5)).await, StoreErrorKind::Mismatch);

    let whole = fs::read(&file).unwrap();
    let mut altered = whole.clone();
    for (at, _) in whole.windows(7).enumerate().filter(|(_, bytes)| bytes == b"ballast") {
        altered[at] ^= 1;
    }
    for damaged in [&altered[..], &whole[..whole.len() / 2], &[], b"no database"] {
        fs::write(&file, damaged).unwrap();
        assert_eq!(failure(builder("a")).await, StoreErrorKind::Damaged, "{}", damaged.len());
    }
    // The format of redb is in the first byte of both commit slots.
    let mut later = whole.clone();
    later[64] = 4;
    later[192] = 4;
    fs::write(&file, later).unwrap();
    assert_eq!(failure(builder("a")).await, StoreErrorKind::Mismatch);
    fs::write(&file, &whole).unwrap();
    let database = closed(&file).await;
    let change = database.begin_write().unwrap();
    change.open_table(VALUES).unwrap().insert("format", &[2][..]).unwrap();
    change.commit().unwrap();
    drop(database);
    assert_eq!(failure(builder("a")).await, StoreErrorKind::Mismatch);

    fs::write(&file, whole).unwrap();
    add(&ready(builder("a")).await, 2).await;
}

#[tokio::test]
async fn backup_keeps_states_and_timers_through_a_restore_and_a_copy() {
    let network = Network::at(1);
    let root = TempDir::new().unwrap();
    let path = |name: &str| root.path().join(name);
    let old = three(&network, &path("old")).await;
    add(&old[0].0, 1).await;
    old[0].0.entity::<Counter>("timed").add_later().await.unwrap();
    assert_eq!(old[2].1.backup(path("backup")).await, Ok(7));
    assert!(old[2].1.backup(path("backup")).await.is_err(), "no file is replaced");
    add(&old[0].0, 2).await;
    for (node, _) in old {
        node.abort().await;
    }

    // The node with the backup founds the store. The others get the records, and then keep them.
    let network = Network::at(3);
    Backup::restore(path("backup"), path("new/b")).await.unwrap();
    let new = three(&network, &path("new")).await;
    new[1].0.abort().await;
    add(&new[0].0, 2).await;
    timer_fires(&new[2].0).await;

    let backup = Backup::open(path("backup")).await.unwrap();
    let other = MemoryStore::new();
    copy_store(&backup, &other, None, async |_| ()).await.unwrap();
    let resharded = Backup::create(path("resharded")).await.unwrap();
    assert_eq!(copy_store(&other, &resharded, Some(9), async |_| ()).await.unwrap().entities, 7);
    resharded.close().await;
    Backup::restore(path("resharded"), path("alone")).await.unwrap();
    let node = ready(Network::at(3).builder("x", &[], Raft::new(path("alone"))).shards(9)).await;
    add(&node, 2).await;
    timer_fires(&node).await;
}

#[tokio::test]
async fn recovery_from_a_minority_names_the_missing_replicas() {
    let network = Network::at(1);
    let root = TempDir::new().unwrap();
    let path = |name: &str| root.path().join(name);
    let nodes = three(&network, root.path()).await;
    nodes[2].0.abort().await;
    add(&nodes[0].0, 1).await;
    nodes[0].0.abort().await;
    nodes[1].0.abort().await;

    let alone = Backup::recover(&[path("b")], path("forced")).await.unwrap();
    assert_eq!(Vec::from_iter(alone.unheard.iter().map(|node| node.as_str())), ["a", "c"]);
    let majority = Backup::recover(&[path("a"), path("c")], path("whole")).await.unwrap();
    assert_eq!(majority.unheard, []);
    assert!(Backup::open(path("a/store.redb")).await.is_err(), "a replica is no backup");
    for name in ["forced", "whole"] {
        let directory = path("restored").join(name);
        Backup::restore(path(name), &directory).await.unwrap();
        add(&ready(Network::at(1).builder("b", &[], Raft::new(directory))).await, 2).await;
    }
}

/// Runs `ordu-store` in `root`. Returns its output, or its complaint.
async fn program(root: &Path, arguments: &str) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ordu-store"));
    command.current_dir(root).args(arguments.split(' '));
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

#[tokio::test]
async fn program_moves_states_and_timers_to_postgresql() {
    let Some(server) = TestServer::start(&[]) else { return };
    let network = Network::at(1);
    let root = TempDir::new().unwrap();
    let run = async |arguments: &str| program(root.path(), arguments).await;
    let nodes = three(&network, root.path()).await;
    add(&nodes[0].0, 1).await;
    nodes[0].0.entity::<Counter>("timed").add_later().await.unwrap();
    for (node, _) in nodes {
        node.abort().await;
    }
    assert!(run("recover last a").await.unwrap_err().contains("--force"));
    run("recover last a b").await.unwrap();
    assert!(run("copy postgres://nowhere.invalid/shop other").await.is_err());
    assert!(!root.path().join("other").exists());
    let copied = run(&format!("copy last {} --shards 9", server.url())).await;
    assert_eq!(copied.unwrap(), "copied 7 entities into 9 shards\n");

    let node = ready(Network::at(3).builder("x", &[], Postgres::new(server.url())).shards(9)).await;
    add(&node, 2).await;
    timer_fires(&node).await;
}

#[tokio::test]
async fn program_operates_a_running_store() {
    let root = TempDir::new().unwrap();
    let run = async |arguments: &str| program(root.path(), arguments).await;
    let builder = |name| {
        let store = Raft::new(root.path().join(name)).replicas(["a"]);
        Node::builder(name).store(store).shards(4)
    };
    let a = ready(builder("a")).await;
    let _b = ready(builder("b").seeds([a.local_addr().as_str()])).await;
    add(&a, 1).await;
    let online = async |command| run(&format!("{command} --seed {}", a.local_addr())).await;
    assert!(online("add b").await.unwrap().contains("b: Voting"));
    assert!(online("remove a").await.unwrap().starts_with("b leads"));
    assert!(online("remove a").await.unwrap_err().contains("a has no replica"));
    assert!(online("backup file").await.unwrap().starts_with("wrote "));

    run("restore file c").await.unwrap();
    assert!(run("restore file c").await.unwrap_err().contains("exists"));
    add(&ready(Network::at(1).builder("c", &[], Raft::new(root.path().join("c")))).await, 2).await;
}

#[tokio::test]
async fn restore_refuses_an_open_backup_and_accepts_a_read_only_one() {
    let root = TempDir::new().unwrap();
    let file = root.path().join("backup");
    let directory = root.path().join("a");
    let backup = Backup::create(&file).await.unwrap();
    backup.prepare(&Manifest { cluster: "ordu".into(), shards: 4, id: 7 }).await.unwrap();
    assert_eq!(Backup::restore(&file, &directory).await.unwrap_err().kind(), StoreErrorKind::InUse);
    backup.close().await;

    let bytes = fs::read(&file).unwrap();
    let mut rights = file.metadata().unwrap().permissions();
    rights.set_readonly(true);
    fs::set_permissions(&file, rights).unwrap();
    Backup::restore(&file, &directory).await.unwrap();
    assert!(fs::read(&file).unwrap() == bytes);
    assert!(!directory.join("store.redb").metadata().unwrap().permissions().readonly());
}

#[tokio::test]
async fn backup_conforms() {
    let root = TempDir::new().unwrap();
    let backup = Backup::create(root.path().join("backup")).await.unwrap();
    conformance::check(&backup, &backup).await.unwrap();
}

#[cfg(unix)]
#[tokio::test]
async fn only_the_owner_can_read_stores_and_backups() {
    use std::os::unix::fs::PermissionsExt;

    let root = TempDir::new().unwrap();
    let path = |name: &str| root.path().join(name);
    let raft = Raft::new(path("replica"));
    let node = ready(Network::at(1).builder("a", &[], raft.clone())).await;
    add(&node, 1).await;
    raft.backup(path("online/backup")).await.unwrap();
    node.abort().await;
    Backup::recover(&[path("replica")], path("recovered/backup")).await.unwrap();
    Backup::restore(path("online/backup"), path("restored")).await.unwrap();
    Backup::create(path("empty/backup")).await.unwrap().close().await;

    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    let files = [
        "replica/store.redb",
        "online/backup",
        "recovered/backup",
        "restored/store.redb",
        "empty/backup",
    ];
    assert_eq!(files.map(|file| mode(&path(file))), [0o600; 5]);
    assert_eq!(files.map(|file| mode(path(file).parent().unwrap())), [0o700; 5]);
}
