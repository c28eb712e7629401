//! A store on small disks refuses to grow, and stays usable.

use ordu::EntityError;
use ordu::error::RollbackCause;
use ordu::internal::store::{Commit, Row};
use ordu::store::Store;
use ordu_store_raft::ReplicaState;

use crate::cluster::{Cluster, Counter, NAMES, add, degradation, pass};
use crate::raw::{id, shard};

const MIB: u64 = 1 << 20;

async fn grow(cluster: &Cluster, key: u32) -> Result<(), EntityError> {
    cluster.node(0).entity::<Counter>(format!("large {key}")).grow(500_000).await
}

fn assert_full(result: Result<(), EntityError>) {
    let is_full =
        matches!(result, Err(EntityError::RolledBack { cause: RollbackCause::StoreFull, .. }));
    assert!(is_full, "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn smallest_disk_stops_growth_until_entities_are_deleted() {
    for role in [0, 1] {
        let cluster = Cluster::formed().await;
        let small = cluster.roles().await[role];
        cluster.disks[small].set_capacity(196 * MIB);
        pass(15).await;
        let warning =
            format!("running out of disk space: {} holds 0 MiB of at most 2;", NAMES[small]);
        assert!(degradation(cluster.node(2)).await.contains(&warning));
        let shards = cluster.node(0).supervisor_named("shards").unwrap().children();

        for key in 0..5 {
            grow(&cluster, key).await.unwrap();
        }
        pass(30).await;
        assert_full(grow(&cluster, 5).await);
        assert_full(cluster.node(0).entity::<Counter>("0").add().send().await);
        add(cluster.node(1), 2).await;
        assert!(degradation(cluster.node(2)).await.contains("refuses to grow"));
        assert!(cluster.node(small).health().await.is_ready);
        let replicas = cluster.raft(0).status().await.unwrap().replicas;
        assert!(replicas.iter().all(|replica| replica.state == ReplicaState::Voting));

        cluster.node(0).entity::<Counter>("large 0").as_handle().delete().await.unwrap();
        pass(3).await;
        grow(&cluster, 5).await.unwrap();
        assert_eq!(cluster.node(0).supervisor_named("shards").unwrap().children(), shards);
    }
}

#[tokio::test(start_paused = true)]
async fn growth_that_was_under_way_stays_out_of_the_log() {
    let cluster = Cluster::formed().await;
    let raft = cluster.raft(0);
    let epoch = raft.open(&[shard()], 1).await.unwrap()[0];
    cluster.disks[1].set_capacity(150 * MIB);
    pass(5).await;
    let commit = |row| [Commit::new(shard(), epoch, 1, vec![(id(0, "row"), row)])];
    assert_eq!(raft.commit(&commit(Some(Row::plain([7; 1 << 19].into())))).await, Ok(vec![false]));
    assert!(cluster.disks[1].size() < 1 << 19);
    assert_eq!(raft.commit(&commit(None)).await, Ok(vec![true]));
    let retry = commit(None).map(|commit| Commit { grows: true, ..commit });
    assert_eq!(raft.commit(&retry).await, Ok(vec![true]));
}

#[tokio::test(start_paused = true)]
async fn disk_that_another_program_has_filled_stops_no_majority() {
    let cluster = Cluster::formed().await;
    cluster.disks[0].set_capacity(MIB);
    pass(5).await;
    grow(&cluster, 0).await.unwrap();
    assert!(cluster.raft(0).erase().await.unwrap_err().to_string().contains("replicas of a still"));

    cluster.disks[1].set_capacity(MIB);
    pass(5).await;
    assert_full(grow(&cluster, 1).await);
    cluster.disks[1].set_capacity(1_000 * MIB);
    pass(2).await;
    grow(&cluster, 1).await.unwrap();
}
