//! Real files: wrong ones, backups and copies. Their threads need the real clock.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ordu::admin::copy_store;
use ordu::error::StartNodeError;
use ordu::internal::store::{Commit, Embedded, Manifest, ROW_KEY_BYTES_MAX, Row};
use ordu::store::{MemoryStore, Store, StoreErrorKind, conformance};
use ordu::{Node, NodeBuilder};
use ordu_fixtures::golden::is_blessed;
use ordu_store_raft::{Backup, Raft};
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64;

use crate::cluster::{Counter, NAMES, Network, add};
use crate::raw::{self, closed, copy, files, tables};

pub(crate) async fn ready(builder: NodeBuilder) -> Node {
    let node = builder.entity::<Counter>(()).start().await.unwrap();
    node.wait_ready().await.unwrap();
    node
}

/// Starts a store of three in the directories `a`, `b` and `c` of `root`.
pub(crate) async fn three(network: &Network, root: &Path) -> Vec<(Node, Raft)> {
    let start = async |name| {
        let raft = Raft::new(root.join(name)).replicas(NAMES[..3].to_vec());
        (ready(network.builder(name, &["a"], raft.clone())).await, raft)
    };
    futures_util::future::join_all(NAMES[..3].iter().copied().map(start)).await
}

/// Waits for the timer of the counter `timed`.
pub(crate) async fn timer_fires(node: &Node) {
    let timed = node.entity::<Counter>("timed");
    while timed.count().timeout(Duration::from_secs(60)).await.unwrap() != 1 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Returns the names of the files below `directory`, without their numbers.
fn layout(directory: &Path) -> BTreeSet<String> {
    let name = |file: PathBuf| {
        let name = file.strip_prefix(directory).unwrap().to_string_lossy();
        name.replace(char::is_numeric, "")
    };
    files(directory).into_iter().map(name).collect()
}

/// The files contain random ids, so only their layout can be compared.
#[tokio::test]
async fn golden_replica_and_backup_are_opened_and_written_again() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/format-1");
    let new = TempDir::new().unwrap();
    let old = TempDir::new().unwrap();
    let raft = Raft::new(&new);
    let node = ready(Network::at(1).builder("a", &[], raft.clone())).await;
    add(&node, 1).await;
    node.entity::<Counter>("timed").add_later().await.unwrap();
    raft.backup(new.path().join("backup")).await.unwrap();
    // Only the log has these writes.
    add(&node, 2).await;
    let refusal = raft.handle_request(node.id(), b"\x02\x00\xa5Probe").await;
    assert!(refusal.starts_with(b"\x01\x00\x81\xa7Refused"), "a later format is refused");
    node.abort().await;
    closed(new.path()).await;
    for name in ["store", "backup"] {
        if is_blessed(&golden.join(name)) {
            if golden.join(name).exists() {
                fs::remove_dir_all(golden.join(name)).unwrap();
            }
            copy(&new.path().join(name), &golden.join(name));
        }
        assert_eq!(layout(&new.path().join(name)), layout(&golden.join(name)));
    }

    copy(&golden.join("store"), &old.path().join("store"));
    Backup::restore(golden.join("backup"), old.path().join("restored")).await.unwrap();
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

    closed(directory).await;
    let mut small_files = files(directory);
    small_files.retain(|file| (1..10_000).contains(&raw::size(file)));
    assert!(tables(directory).iter().all(|table| small_files.contains(table)));
    for file in small_files {
        let whole = fs::read(&file).unwrap();
        for damaged in [&whole[..whole.len() / 2], &[], b"no database"] {
            fs::write(&file, damaged).unwrap();
            assert_eq!(failure(builder("a")).await, StoreErrorKind::Damaged, "{file:?}");
        }
        fs::remove_file(&file).unwrap();
        assert_eq!(failure(builder("a")).await, StoreErrorKind::Damaged, "{file:?}");
        fs::write(&file, whole).unwrap();
    }

    let label = directory.join("store/label");
    let whole = fs::read(&label).unwrap();
    let later = [&1_u32.to_le_bytes()[..], &xxh3_64(&[2]).to_le_bytes(), &[2]].concat();
    fs::write(&label, later).unwrap();
    assert_eq!(failure(builder("a")).await, StoreErrorKind::Mismatch);
    fs::write(&label, whole).unwrap();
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
    // Three shards have the seven entities, and each has a record of its own. The timer is a row.
    assert_eq!(old[2].1.backup(path("backup")).await, Ok(7 + 3 + 1));
    assert!(old[2].1.backup(path("backup")).await.is_err(), "no file is replaced");
    add(&old[0].0, 2).await;
    for (node, _) in old {
        node.abort().await;
    }

    // The node with the backup bootstraps the store. The others get the records, and then keep
    // them.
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
    assert!(Backup::open(path("a/store")).await.is_err(), "a replica is no backup");
    for name in ["forced", "whole"] {
        let directory = path("restored").join(name);
        Backup::restore(path(name), &directory).await.unwrap();
        add(&ready(Network::at(1).builder("b", &[], Raft::new(directory))).await, 2).await;
    }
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

    let contents = || Vec::from_iter(files(&file).iter().map(|part| fs::read(part).unwrap()));
    let before = contents();
    for part in files(&file) {
        let mut rights = part.metadata().unwrap().permissions();
        rights.set_readonly(true);
        fs::set_permissions(&part, rights).unwrap();
    }
    Backup::restore(&file, &directory).await.unwrap();
    assert!(contents() == before);
    assert!(
        files(&directory).iter().all(|part| !part.metadata().unwrap().permissions().readonly())
    );
}

/// This includes the parts that lsm-tree reads without a checksum.
#[tokio::test]
async fn no_flipped_bit_of_a_backup_changes_its_rows() {
    let root = TempDir::new().unwrap();
    let sound = root.path().join("sound");
    let backup = Backup::create(&sound).await.unwrap();
    let mut writer = raw::Writer::open(&backup).await;
    for version in ["old", "new"] {
        writer.commit(vec![(raw::id(0, ""), Some(Row::plain(version.into())))]).await;
    }
    let expected = raw::export(&backup).await.unwrap();
    backup.close().await;

    // An open removes the outdated lists of files.
    Backup::open(&sound).await.unwrap().close().await;
    let newest = tables(&sound).pop().unwrap();
    let mut victims = files(&sound);
    victims.retain(|file| *file == newest || !tables(&sound).contains(file));
    for file in victims {
        let whole = fs::read(&file).unwrap();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 0x80;
            fs::write(&file, flipped).unwrap();
            let read = async {
                let backup = Backup::open(&sound).await?;
                let rows = raw::export(&backup).await;
                backup.close().await;
                rows
            };
            match read.await {
                Ok(rows) => assert_eq!(rows, expected, "at {at} of {file:?}"),
                Err(error) => assert_eq!(error.kind(), StoreErrorKind::Damaged, "{error}"),
            }
        }
        fs::write(&file, whole).unwrap();
    }
}

#[tokio::test]
async fn restore_refuses_a_damaged_backup() {
    let root = TempDir::new().unwrap();
    let path = root.path().join("backup");
    let backup = Backup::create(&path).await.unwrap();
    let row = Row::plain([7; 100_000].into());
    raw::Writer::open(&backup)
        .await
        .commit(vec![(raw::id(0, ""), Some(row.clone())), (raw::id(1, ""), Some(row))])
        .await;
    backup.close().await;
    let table = tables(&path).pop().unwrap();
    let mut bytes = fs::read(&table).unwrap();
    bytes[150_000] ^= 1;
    fs::write(table, bytes).unwrap();

    let directory = root.path().join("a");
    assert_eq!(
        Backup::restore(path, &directory).await.unwrap_err().kind(),
        StoreErrorKind::Damaged
    );
    assert!(files(&directory).is_empty());
}

#[tokio::test]
async fn key_beyond_the_limit_is_refused_and_stops_nothing() {
    let root = TempDir::new().unwrap();
    let backup = Backup::create(root.path().join("backup")).await.unwrap();
    let write = |length| vec![(raw::id(0, vec![0; length]), Some(Row::plain("row".into())))];
    raw::Writer::open(&backup).await.commit(write(ROW_KEY_BYTES_MAX)).await;
    let writes = write(ROW_KEY_BYTES_MAX + 1);
    let commit = Commit::new(raw::shard(), 1, 2, writes);
    assert!(backup.commit(&[commit]).await.unwrap_err().to_string().contains("too long"));
    assert_eq!(backup.export(Some(&raw::id(0, vec![0; 70_000])), 9).await, Ok(Vec::new()));
    assert_eq!(raw::export(&backup).await.unwrap().len(), 1);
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
    // The files with the rows have the usual mode, within these directories.
    for store in
        ["replica/store", "online/backup", "recovered/backup", "restored/store", "empty/backup"]
    {
        let store = path(store);
        assert_eq!(mode(&store), 0o700);
        assert_eq!(mode(store.parent().unwrap()), 0o700);
        for entry in fs::read_dir(store).unwrap() {
            assert_eq!(mode(&entry.unwrap().path()) & 0o077, 0);
        }
    }
}

#[test]
fn tasks_can_make_and_restore_backups() {
    fn is_send(_: impl Send) {}
    is_send(Raft::without_disk().backup("backup"));
    is_send(Backup::restore("backup", "a"));
    is_send(Backup::recover(&["a"], "backup"));
}
