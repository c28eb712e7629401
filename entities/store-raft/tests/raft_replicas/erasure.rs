//! Deleted bytes leave the disks on request, and once in each period.

use std::fs;
use std::path::Path;
use std::time::Duration;

use ordu::internal::store::{Row, RowId};
use ordu_store_raft::{Raft, SimulatedDisk};
use tempfile::TempDir;

use crate::cluster::{Cluster, NAMES, Network, add, degradation, pass};
use crate::raw::{Writer, export, files, id, persist, size, tables};

const SECRET: &[u8] = b"a secret of 20 bytes";

fn secret_ids() -> Vec<RowId> {
    Vec::from_iter((0..2_000_u32).map(|number| id(1, [SECRET, &number.to_be_bytes()].concat())))
}

/// Writes 2,000 rows of the given number of `secrets` each, or removes them.
async fn write_secrets(writer: &mut Writer<'_>, secrets: Option<usize>) {
    let row = secrets.map(|count| Row::plain(SECRET.repeat(count).into()));
    for page in secret_ids().chunks(1_000) {
        writer.commit(page.iter().map(|id| (id.clone(), row.clone())).collect()).await;
    }
}

fn has_secret(directory: &Path) -> bool {
    let text = str::from_utf8(SECRET).unwrap();
    let mut contents = files(directory).into_iter().flat_map(fs::read);
    contents.any(|bytes| String::from_utf8_lossy(&bytes).contains(text))
}

fn total_size(directory: &Path) -> u64 {
    files(directory).iter().map(|file| size(file)).sum()
}

#[tokio::test]
async fn files_shrink_and_lose_the_deleted_bytes() {
    let directory = TempDir::new().unwrap();
    let directory = directory.path();
    let network = Network::at(1);
    let raft = Raft::new(directory);
    let _node = network.builder("a", &[], raft.clone()).start().await.unwrap();
    let mut writer = Writer::open(&raft).await;
    let record = |bytes: &[u8], is_listed| Some(Row { bytes: bytes.into(), due: None, is_listed });
    let erase = || persist(async || raft.erase().await);
    let is_saved = || tables(directory).iter().any(|table| has_secret(table));

    writer.commit(vec![(id(0, ""), record(&[1; 200_000], true))]).await;
    write_secrets(&mut writer, Some(450)).await;
    erase().await;
    assert!(is_saved());
    assert!(18_000_000 < total_size(directory));
    write_secrets(&mut writer, None).await;
    erase().await;
    assert!(total_size(directory) < 250_000);
    assert!(!has_secret(directory));

    // The state of this entity is a tiny part of the store, and its record stays.
    writer.commit(vec![(id(2, ""), record(SECRET, true)), (id(3, ""), None)]).await;
    erase().await;
    assert!(is_saved());
    writer.commit(vec![(id(2, ""), record(b"deleted", false))]).await;
    erase().await;
    assert!(!has_secret(directory));

    // A failed removal leaves a file that the tree no longer knows.
    let leftover = tables(directory)[0].with_file_name("99999");
    fs::write(leftover, SECRET).unwrap();
    erase().await;
    assert!(!has_secret(directory));

    // It can also leave a whole tree that a snapshot has replaced.
    let replaced = directory.join("store/rows-99");
    fs::create_dir(&replaced).unwrap();
    fs::write(replaced.join("1"), SECRET).unwrap();
    erase().await;
    assert!(!has_secret(directory));
    assert_eq!(persist(async || export(&raft).await).await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn all_replicas_shrink_within_the_period_and_not_before() {
    let mut cluster = Cluster::erasing_every(Duration::from_secs(60)).await;
    let sizes =
        |cluster: &Cluster| Vec::from_iter(cluster.disks[..3].iter().map(SimulatedDisk::size));
    let raft = cluster.raft(0).clone();
    let mut writer = Writer::open(&raft).await;
    write_secrets(&mut writer, Some(50)).await;
    assert!(sizes(&cluster).iter().all(|size| 2_000_000 < *size));

    write_secrets(&mut writer, None).await;
    // A restart does not begin a new period.
    pass(40).await;
    cluster.crash(2).await;
    cluster.start_ready(&[2]).await;
    assert!(sizes(&cluster).iter().all(|size| 2_000_000 < *size));
    pass(22).await;
    assert!(sizes(&cluster).iter().all(|size| *size < 300_000), "{:?}", sizes(&cluster));
    add(cluster.node(2), 2).await;
}

#[tokio::test(start_paused = true)]
async fn missing_replica_fails_an_erasure_and_makes_up_for_it() {
    let mut cluster = Cluster::formed().await;
    let [leader, _, missing] = cluster.roles().await;
    let raft = cluster.raft(leader).clone();
    let mut writer = Writer::open(&raft).await;
    write_secrets(&mut writer, Some(50)).await;
    write_secrets(&mut writer, None).await;
    pass(1).await;
    cluster.crash(missing).await;
    let error = raft.erase().await.unwrap_err().to_string();
    assert!(error.contains(&format!("of {} still have the data", NAMES[missing])), "{error}");
    assert!(cluster.disks[leader].size() < 300_000 && 2_000_000 < cluster.disks[missing].size());

    cluster.start_ready(&[missing]).await;
    pass(5).await;
    assert!(cluster.disks.iter().all(|disk| disk.size() < 300_000));
    assert_eq!(degradation(cluster.node(leader)).await, "");
}
