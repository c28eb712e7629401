//! A slow disk, a slow link or a broken link costs no more than a dead node.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{Cluster, Counter, KEYS, add, degradation, pass};
use crate::raw::{Writer, id};

const SLOW: Duration = Duration::from_millis(1_200);
const RECOVERY: Duration = Duration::from_secs(5);

/// Calls each counter through each of `nodes`, for this many seconds. Returns the longest wait.
async fn call(cluster: &Cluster, nodes: &[usize], seconds: u64) -> Duration {
    let end = Instant::now() + Duration::from_secs(seconds);
    let caller = async |(node, key): (usize, u64)| {
        let mut longest = Duration::ZERO;
        while Instant::now() < end {
            let began = Instant::now();
            let counter = cluster.node(node).entity::<Counter>(key.to_string());
            counter.add().timeout(RECOVERY).await.unwrap();
            longest = longest.max(began.elapsed());
            sleep(Duration::from_millis(300 + 50 * key)).await;
        }
        longest
    };
    let callers = nodes.iter().flat_map(|node| (0..KEYS).map(|key| (*node, key)));
    join_all(callers.map(caller)).await.into_iter().max().unwrap()
}

#[tokio::test(start_paused = true)]
async fn slow_leader_hands_over_and_does_not_return() {
    let mut cluster = Cluster::new(5);
    cluster.start_ready(&[0, 1, 2, 3, 4]).await;
    add(cluster.node(0), 1).await;
    let slow = cluster.leader_seen_by(0).await;
    cluster.disks[slow].set_delay(SLOW);
    call(&cluster, &[slow], 4).await;
    for is_crash in [false, true, true, true] {
        let leader = cluster.leader_seen_by(slow).await;
        assert_ne!(leader, slow);
        assert!(call(&cluster, &[slow], 3).await < SLOW);
        assert!(degradation(cluster.node(slow)).await.contains("disk of this node is slow"));
        if is_crash {
            cluster.crash(leader).await;
        } else {
            cluster.node(leader).leave().await.unwrap();
        }
        assert_ne!(cluster.leader_seen_by(slow).await, slow);
        cluster.start_ready(&[leader]).await;
        call(&cluster, &[slow], 2).await;
    }

    cluster.disks[slow].set_delay(Duration::ZERO);
    pass(12).await;
    assert_eq!(degradation(cluster.node(slow)).await, "");
}

#[tokio::test(start_paused = true)]
async fn lead_does_not_circle_among_slow_disks_and_their_election_ends() {
    for count in [2, 3] {
        // The erasures make the replicas shorten their logs.
        let mut cluster = Cluster::erasing_every(Duration::from_secs(20)).await;
        let roles @ [leader, follower, _] = cluster.roles().await;
        for index in &roles[..count] {
            cluster.disks[*index].set_delay(SLOW);
        }
        let raft = cluster.raft(follower).clone();
        let mut writer = Writer::open(&raft).await;
        for _ in 0..20 {
            writer.commit(vec![(id(0, "row"), None)]).await;
            assert_eq!(cluster.leader_seen_by(follower).await, leader);
        }

        cluster.crash(leader).await;
        let commit = timeout(25 * SLOW, writer.commit(vec![(id(0, "row"), None)]));
        assert!(commit.await.is_ok(), "no leader is elected with {count} slow disks");
    }
}

#[tokio::test(start_paused = true)]
async fn long_round_trips_fail_no_call() {
    for round_trip_ms in [200, 250] {
        let mut cluster = Cluster::formed().await;
        for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)] {
            let from = cluster.node(from).id();
            let to = cluster.node(to).id();
            cluster.network.hub.delay(from, to, Duration::from_millis(round_trip_ms / 2));
        }
        let [leader, near, far] = cluster.roles().await;
        call(&cluster, &[leader, near, far], 20).await;
        assert_eq!(cluster.roles().await[0], leader);
        assert_eq!(degradation(cluster.node(near)).await, "");

        cluster.crash(leader).await;
        sleep(RECOVERY).await;
        call(&cluster, &[near, far], 5).await;
    }
}

#[tokio::test(start_paused = true)]
async fn all_but_the_first_node_return_and_serve() {
    let mut cluster = Cluster::formed().await;
    for index in 0..3 {
        cluster.crash(index).await;
    }
    let began = Instant::now();
    cluster.start_ready(&[1, 2]).await;
    add(cluster.node(1), 2).await;
    assert!(began.elapsed() < RECOVERY, "{:?}", began.elapsed());

    cluster.start_ready(&[0]).await;
    add(cluster.node(0), 3).await;
}

#[tokio::test(start_paused = true)]
async fn follower_without_a_link_to_the_leader_deposes_none() {
    let cluster = Cluster::formed().await;
    let [leader, near, far] = cluster.roles().await;
    cluster.cut(leader, far);
    for second in 0..20 {
        if second == 15 {
            cluster.network.hub.heal();
        }
        pass(1).await;
        assert_eq!(cluster.leader_seen_by(near).await, leader);
    }
}

/// The majority needs the vote of the follower that still hears the leader.
#[tokio::test(start_paused = true)]
async fn leader_with_one_link_does_not_block_the_majority() {
    let mut cluster = Cluster::new(5);
    cluster.start_ready(&[0, 1, 2, 3, 4]).await;
    let leader = cluster.leader_seen_by(0).await;
    let [dead, far, other] = [1, 2, 3].map(|offset| (leader + offset) % 5);
    cluster.crash(dead).await;
    let mut writer = Writer::open(cluster.raft(far)).await;
    cluster.cut(leader, far);
    cluster.cut(leader, other);
    let began = Instant::now();
    writer.commit(vec![(id(0, "row"), None)]).await;
    assert!(began.elapsed() < RECOVERY, "{:?}", began.elapsed());
}
