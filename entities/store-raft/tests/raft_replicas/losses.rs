//! A replica loses what it has confirmed. Afterwards all replicas are equal, and health says so.

use std::time::Duration;

use ordu::internal::store::Row;
use ordu::store::Store;
use ordu_store_raft::ReplicaState;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, NAMES, degradation, pass};
use crate::raw::{Writer, export, id, persist, shard};

const ANSWERED: &str = "an answered write";
const LATER: &str = "a later write";

/// Writes the row `key` the given number of `times`, through the node `index`.
async fn write(cluster: &Cluster, index: usize, key: &str, times: u32) {
    let mut writer = Writer::open(cluster.raft(index)).await;
    for _ in 0..times {
        writer.commit(vec![(id(0, key), Some(Row::plain("row".into())))]).await;
    }
}

fn isolate(cluster: &Cluster, index: usize) {
    cluster.cut(index, (index + 1) % 3);
    cluster.cut(index, (index + 2) % 3);
}

async fn heal(cluster: &Cluster) {
    cluster.network.hub.heal();
    pass(20).await;
    let replicas = cluster.raft(0).status().await.unwrap().replicas;
    assert!(replicas.iter().all(|replica| replica.state == ReplicaState::Voting), "{replicas:?}");
}

async fn assert_reports(cluster: &Cluster, index: usize, text: &str) {
    let health = degradation(cluster.node(index)).await;
    assert!(health.contains(text), "{health:?}");
}

/// Checks the rows of the leader, and then those of the replica `index` alone.
async fn assert_rows(cluster: &Cluster, index: usize, keys: &[&str]) {
    let raft = cluster.raft(index);
    let expected = Vec::from_iter(keys.iter().map(|key| id(0, key)));
    let found = async || Vec::from_iter(persist(async || export(raft).await).await.into_keys());
    assert_eq!(found().await, expected);
    for offset in [1, 2] {
        raft.remove_replica(NAMES[(index + offset) % 3]).await.unwrap();
    }
    pass(2).await;
    assert_eq!(cluster.leader_seen_by(index).await, index);
    assert_eq!(found().await, expected);
}

/// Only the leader and one follower get a write. That follower loses power after the given number
/// of `seconds`, and a bit of the write flips. Both followers start while the leader is cut off.
async fn flip_bit(seconds: u64) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::formed().await;
    let roles @ [leader, damaged, behind] = cluster.roles().await;
    cluster.crash(behind).await;
    write(&cluster, leader, ANSWERED, 1).await;
    if 0 < seconds {
        pass(seconds).await;
    }
    cluster.crash(damaged).await;
    isolate(&cluster, leader);
    assert!(cluster.disks[damaged].damage(ANSWERED.as_bytes()));
    cluster.start(damaged).await;
    cluster.start(behind).await;
    (cluster, roles)
}

#[tokio::test(start_paused = true)]
async fn damaged_replica_does_not_vote_and_is_refilled() {
    let (cluster, [_, damaged, behind]) = flip_bit(2).await;
    let size = cluster.disks[damaged].size();
    pass(10).await;
    assert!(cluster.raft(behind).status().await.is_err());
    assert!(!cluster.node(damaged).health().await.is_ready);
    assert_reports(&cluster, damaged, "it is damaged").await;
    assert_eq!(cluster.disks[damaged].size(), size, "the files stay while no leader has the data");

    heal(&cluster).await;
    assert_reports(&cluster, damaged, "has set aside").await;
    assert_rows(&cluster, damaged, &[ANSWERED]).await;
}

/// The damage looks like an unfinished write, so the followers go on without it.
#[tokio::test(start_paused = true)]
async fn replica_with_a_write_that_the_majority_has_lost_is_set_aside() {
    let (cluster, [leader, _, behind]) = flip_bit(0).await;
    write(&cluster, behind, LATER, 1).await;
    heal(&cluster).await;
    assert_reports(&cluster, leader, "has set aside").await;
    assert_rows(&cluster, leader, &[LATER]).await;
}

#[tokio::test(start_paused = true)]
async fn old_copy_in_a_majority_is_noticed_with_a_shorter_and_a_longer_log() {
    for later_writes in [1, 100] {
        let mut cluster = Cluster::formed().await;
        let [leader, reverted, behind] = cluster.roles().await;
        isolate(&cluster, behind);
        let copy = cluster.disks[reverted].copy();
        write(&cluster, leader, ANSWERED, 50).await;
        cluster.crash(reverted).await;
        cluster.disks[reverted] = copy;
        cluster.network.hub.heal_between(cluster.node(reverted).id(), cluster.node(behind).id());
        isolate(&cluster, leader);
        cluster.start(reverted).await;
        write(&cluster, behind, LATER, later_writes).await;

        heal(&cluster).await;
        assert_reports(&cluster, leader, "has set aside").await;
        assert_rows(&cluster, leader, &[LATER]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn replica_with_lost_writes_is_set_aside_although_it_restarts_first() {
    let (mut cluster, [leader, _, behind]) = flip_bit(0).await;
    write(&cluster, behind, LATER, 1).await;
    cluster.network.hub.heal();
    let stopped = async {
        while !degradation(cluster.node(leader)).await.contains("a majority has lost") {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(Duration::from_secs(20), stopped).await.unwrap();
    cluster.crash(leader).await;
    cluster.start(leader).await;
    heal(&cluster).await;
    assert_reports(&cluster, leader, "has set aside").await;
}

/// The replica has the longest log, so it wins the same election with each of the others.
#[tokio::test(start_paused = true)]
async fn old_copy_that_repeats_an_election_is_noticed() {
    let mut cluster = Cluster::formed().await;
    let [reverted, first, second] = cluster.roles().await;
    cluster.crash(first).await;
    cluster.crash(second).await;
    cluster.raft(reverted).open(&[shard()], 1).await.unwrap_err();
    cluster.crash(reverted).await;
    let copy = cluster.disks[reverted].copy();
    cluster.start_ready(&[reverted, first]).await;
    write(&cluster, first, ANSWERED, 1).await;
    pass(1).await;
    cluster.crash(reverted).await;
    cluster.disks[reverted] = copy;
    isolate(&cluster, first);
    cluster.start_ready(&[reverted, second]).await;
    write(&cluster, second, LATER, 50).await;
    // Either term can be the higher one. A further one settles which history stays.
    cluster.crash(reverted).await;
    cluster.start_ready(&[reverted]).await;

    heal(&cluster).await;
    assert_rows(&cluster, first, &[LATER]).await;
    assert_reports(&cluster, first, "has set aside").await;
}

#[tokio::test(start_paused = true)]
async fn old_copy_under_the_same_leader_is_refilled_and_reported() {
    let mut cluster = Cluster::formed().await;
    let [leader, reverted, other] = cluster.roles().await;
    let copy = cluster.disks[reverted].copy();
    write(&cluster, leader, ANSWERED, 1).await;
    pass(1).await;
    cluster.crash(reverted).await;
    cluster.disks[reverted] = copy;
    cluster.start_ready(&[reverted]).await;
    pass(3).await;
    let report = format!("the replicas of {} have lost confirmed writes", NAMES[reverted]);
    assert_reports(&cluster, other, &report).await;
    assert_rows(&cluster, reverted, &[ANSWERED]).await;
}
