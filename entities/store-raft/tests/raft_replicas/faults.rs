//! The store waits where it cannot know, and loses nothing.

use std::time::Duration;

use ordu::store::conformance;
use ordu_store_raft::{Raft, ReplicaState, SimulatedDisk};
use tokio::time::Instant;

use crate::cluster::{Cluster, Counter, NAMES, Network, add, degradation, pass, refusal};

#[tokio::test(start_paused = true)]
async fn store_conforms_through_a_follower_and_a_node_without_a_disk() {
    let network = Network::at(1);
    let mut stores = Vec::new();
    let mut nodes = Vec::new();
    for name in &NAMES[..4] {
        let replica = Raft::simulated(&SimulatedDisk::new()).replicas(NAMES[..3].to_vec());
        stores.push(if *name == "d" { Raft::without_disk() } else { replica });
        let builder = network.builder(name, &["a"], stores.last().unwrap().clone());
        nodes.push(builder.start().await.unwrap());
    }
    for node in &nodes {
        node.wait_ready().await.unwrap();
    }
    conformance::check(&stores[1], &stores[3]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn new_store_waits_for_all_its_nodes() {
    let mut cluster = Cluster::new(3);
    cluster.start(0).await;
    cluster.start(1).await;
    assert_eq!(refusal(cluster.node(1)).await, "a new store needs all of a, b, c; start c");
    assert!(!cluster.node(0).health().await.is_ready);
    assert!(cluster.node(0).wait_ready().await.unwrap_err().to_string().ends_with("start c"));

    cluster.start_ready(&[2]).await;
    add(cluster.node(1), 1).await;
}

#[tokio::test(start_paused = true)]
async fn node_is_not_ready_on_a_store_that_does_not_fit() {
    let cluster = Cluster::formed().await;
    let builder = cluster.network.builder("d", &["a"], Raft::without_disk()).shards(5);
    let node = builder.entity::<Counter>(()).start().await.unwrap();
    assert!(node.wait_ready().await.unwrap_err().to_string().contains("set `.shards(4)`"));
}

#[tokio::test(start_paused = true)]
async fn restart_of_all_with_a_late_node_loses_nothing() {
    let mut cluster = Cluster::formed().await;
    cluster.node(0).leave().await.unwrap();
    add(cluster.node(2), 2).await;
    for index in [1, 2] {
        pass(2).await;
        drop(cluster.node(index).leave().await);
    }

    // The node that lacks the last writes returns first, and is called at once.
    cluster.start(0).await;
    assert_eq!(
        refusal(cluster.node(0)).await,
        "it needs a majority of a, b, c, but cannot reach b, c"
    );
    cluster.start(1).await;
    add(cluster.node(0), 3).await;
    pass(45).await;
    cluster.start_ready(&[2]).await;
    add(cluster.node(2), 4).await;
}

#[tokio::test(start_paused = true)]
async fn power_loss_of_two_or_all_nodes_loses_nothing() {
    let mut cluster = Cluster::formed().await;
    for (round, nodes) in [&[0, 1][..], &[1, 2], &[0, 1, 2]].into_iter().enumerate() {
        for index in nodes {
            cluster.crash(*index).await;
        }
        cluster.start_ready(nodes).await;
        add(cluster.node(nodes[0]), 2 + round as u64).await;
    }
}

#[tokio::test(start_paused = true)]
async fn isolated_leader_answers_nothing_and_overwrites_nothing() {
    let cluster = Cluster::formed().await;
    let [leader, near, far] = cluster.roles().await;
    cluster.cut(leader, near);
    cluster.cut(leader, far);
    add(cluster.node(near), 2).await;
    pass(10).await;
    assert!(refusal(cluster.node(leader)).await.contains("cannot reach"));

    cluster.network.hub.heal();
    add(cluster.node(leader), 3).await;
}

#[tokio::test(start_paused = true)]
async fn empty_disk_does_not_vote_with_a_replica_that_is_behind() {
    let mut cluster = Cluster::formed().await;
    cluster.crash(2).await;
    add(cluster.node(0), 2).await;
    cluster.crash(1).await;
    cluster.crash(0).await;

    // Only b has the last writes.
    cluster.disks[0] = SimulatedDisk::new();
    cluster.start(0).await;
    cluster.start(2).await;
    refusal(cluster.node(0)).await;
    refusal(cluster.node(2)).await;
    assert!(!cluster.node(0).health().await.is_ready);

    // Once a is ready, it counts.
    cluster.start(1).await;
    cluster.node(0).wait_ready().await.unwrap();
    cluster.crash(1).await;
    add(cluster.node(0), 3).await;
}

#[tokio::test(start_paused = true)]
async fn log_shrinks_in_spite_of_restarts_and_an_outdated_replica_catches_up() {
    let mut cluster = Cluster::formed().await;
    cluster.crash(2).await;
    add(cluster.node(0), 2).await;
    for round in 0..80 {
        if round % 20 == 19 {
            cluster.crash(1).await;
            cluster.start_ready(&[1]).await;
        }
        let large = cluster.node(0).entity::<Counter>(format!("large {}", round % 3));
        large.grow(1_900_000 + round).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(cluster.disks[1].size() < 80 * 1_900_000, "the log has kept all entries");
    cluster.start_ready(&[2]).await;

    // Only the data of c remains.
    for name in ["a", "b"] {
        cluster.raft(2).remove_replica(name).await.unwrap();
    }
    for index in 0..3 {
        cluster.crash(index).await;
    }
    cluster.start_ready(&[2]).await;
    add(cluster.node(2), 3).await;
    assert_eq!(cluster.node(2).entity::<Counter>("large 1").add().await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn hanging_or_full_disk_costs_only_its_own_replica() {
    let cluster = Cluster::formed().await;
    let faults =
        [(SimulatedDisk::set_hanging as fn(&_, _), "hangs"), (SimulatedDisk::set_full, "space")];
    for (count, (fault, text)) in (2..).step_by(2).zip(faults) {
        let [leader, follower, _] = cluster.roles().await;
        fault(&cluster.disks[leader], true);
        add(cluster.node(leader), count).await;
        pass(5).await;
        assert!(degradation(cluster.node(leader)).await.contains(text));
        let missing = format!("the replicas of {} are unreachable;", NAMES[leader]);
        assert!(degradation(cluster.node(follower)).await.contains(&missing));

        fault(&cluster.disks[leader], false);
        pass(10).await;
        assert_eq!(degradation(cluster.node(leader)).await, "");
        add(cluster.node(follower), count + 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn rolling_restart_needs_no_election_timeout() {
    let mut cluster = Cluster::formed().await;
    for round in 0..3 {
        let [leader, caller, _] = cluster.roles().await;
        cluster.node(leader).leave().await.unwrap();
        let began = Instant::now();
        add(cluster.node(caller), 2 + round).await;
        assert!(began.elapsed() < Duration::from_millis(300), "{:?}", began.elapsed());
        cluster.start_ready(&[leader]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn store_shrinks_to_one_replica_and_grows_to_five() {
    let mut cluster = Cluster::formed().await;
    cluster.crash(2).await;
    pass(3).await;
    let refused = cluster.raft(0).remove_replica("b").await.unwrap_err().to_string();
    assert_eq!(refused, "it would have no majority without b; first start or remove c");
    for name in ["c", "a"] {
        cluster.raft(0).remove_replica(name).await.unwrap();
    }
    assert!(cluster.raft(0).remove_replica("b").await.is_err());
    cluster.crash(0).await;
    add(cluster.node(1), 2).await;

    assert!(cluster.raft(1).add_replica("d").await.is_err());
    cluster.start_ready(&[0, 2, 3, 4]).await;
    for name in ["a", "c", "d", "e"] {
        cluster.raft(3).add_replica(name).await.unwrap();
    }
    let replicas = cluster.raft(4).status().await.unwrap().replicas;
    assert_eq!(
        Vec::from_iter(replicas.iter().map(|replica| replica.state)),
        [ReplicaState::Voting; 5]
    );
    pass(3).await;
    assert!(degradation(cluster.node(0)).await.starts_with("the settings lack the replicas d, e"));
    cluster.crash(0).await;
    cluster.crash(1).await;
    add(cluster.node(4), 3).await;
}

#[tokio::test(start_paused = true)]
async fn node_that_has_used_the_store_of_another_founds_none() {
    let network = Network::at(1);
    let disks = [SimulatedDisk::new(), SimulatedDisk::new()];
    let start = async |index: usize, seeds: &[&str]| {
        let builder = network.builder(NAMES[index], seeds, Raft::simulated(&disks[index]));
        builder.entity::<Counter>(()).start().await.unwrap()
    };
    let first = start(0, &[]).await;
    add(&first, 1).await;
    // A call must not overtake a slow write of the file.
    let second = start(1, &["a"]).await;
    disks[1].set_delay(Duration::from_secs(1));
    add(&second, 2).await;
    for (node, disk) in [first, second].iter().zip(&disks) {
        disk.crash();
        network.hub.kill(node.id());
        node.abort().await;
    }
    let second = start(1, &[]).await;
    assert!(refusal(&second).await.starts_with("other nodes have its data"));

    let _first = start(0, &["b"]).await;
    add(&second, 3).await;
    pass(3).await;
    assert!(degradation(&second).await.starts_with("b is named as a replica, but has none"));
}

#[tokio::test(start_paused = true)]
async fn replica_with_a_failed_disk_returns_without_a_restart() {
    let mut cluster = Cluster::formed().await;
    let [leader, follower, _] = cluster.roles().await;
    cluster.disks[leader].crash();
    add(cluster.node(leader), 2).await;
    pass(5).await;
    assert_eq!(degradation(cluster.node(leader)).await, "");

    cluster.crash(follower).await;
    add(cluster.node(leader), 3).await;
}

#[tokio::test(start_paused = true)]
async fn every_node_names_the_lost_disks_and_the_way_out() {
    let mut cluster = Cluster::formed().await;
    for index in [1, 2] {
        cluster.crash(index).await;
        cluster.disks[index] = SimulatedDisk::new();
    }
    cluster.start(1).await;
    pass(10).await;
    let reason = refusal(cluster.node(0)).await;
    assert!(reason.ends_with("cannot reach c, and b has no data"), "{reason}");

    cluster.start(2).await;
    pass(10).await;
    for index in 0..3 {
        let reason = degradation(cluster.node(index)).await;
        assert!(reason.starts_with("b, c have lost their replicas"), "{reason}");
        assert!(reason.ends_with("recover --force` on the directory of a"), "{reason}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_node_says_that_the_store_has_fewer_replicas_than_the_settings() {
    let cluster = Cluster::formed().await;
    cluster.raft(0).remove_replica("c").await.unwrap();
    pass(3).await;
    for index in 0..3 {
        let reason = degradation(cluster.node(index)).await;
        assert!(reason.starts_with("the settings name 3 replicas, but it has only 2"), "{reason}");
        assert!(cluster.node(index).is_in_service());
    }
}

/// The shards of the last node need a majority for their stop.
#[tokio::test(start_paused = true)]
async fn all_nodes_can_leave_at_once() {
    let mut cluster = Cluster::formed().await;
    cluster.disks.iter().for_each(|disk| disk.set_delay(Duration::from_millis(20)));
    // Each node waits for a call of its own, and meanwhile learns that the others are leaving.
    let calls = [0, 1, 2].map(|index| {
        let call = cluster.node(index).entity::<Counter>("busy").add();
        tokio::spawn(call.timeout(Duration::from_millis(500)).into_future())
    });
    tokio::time::sleep(Duration::from_millis(1)).await;
    let began = Instant::now();
    let leaves = (0..3).map(|index| cluster.node(index).leave().into_future());
    futures_util::future::try_join_all(leaves).await.unwrap();
    drop(calls);
    assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
    cluster.start_ready(&[0, 1, 2]).await;
    add(cluster.node(0), 2).await;
}
