//! The shards of a kind of entity exist while a member has that kind.

use std::time::Duration;

use ordu::config::Role;
use ordu::{Node, NodeBuilder};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::harness::{Rig, codes, pass, started};

#[derive(Default, Serialize, Deserialize)]
struct Meter(u64);

#[ordu::entity(kind = "meter")]
impl Meter {
    fn count(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// Starts the node `a`, which has neither entities nor a store.
async fn plain_node() -> (Rig, Node) {
    let rig = Rig::with_shards(4);
    let plain = started(rig.network.node("a")).await;
    (rig, plain)
}

fn meter_node(rig: &Rig) -> NodeBuilder {
    rig.add_store("b", rig.network.node("b")).seeds(["a"]).entity::<Meter>(())
}

#[tokio::test(start_paused = true)]
async fn shards_end_after_their_kind_and_return_with_it() {
    for role in [Role::Worker, Role::Client] {
        let (rig, plain) = plain_node().await;
        // The member with the first name terminates the shards.
        let _first = started(rig.network.node("0").role(role).seeds(["a"])).await;
        for expected in 1..=2 {
            let host = started(meter_node(&rig)).await;
            assert_eq!(plain.entity::<Meter>("7").count().await.unwrap(), expected);
            drop(host.leave().await);
            pass(75).await;
            assert_eq!(plain.supervisor_named("shards").unwrap().count(), 0);
            assert_eq!(codes(&plain).await, [""; 0]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn shards_outlast_restarts_of_their_only_node() {
    let (rig, plain) = plain_node().await;
    for _ in 0..2 {
        let host = started(meter_node(&rig)).await;
        pass(11).await;
        drop(host.leave().await);
        pass(45).await;
        assert_eq!(plain.supervisor_named("shards").unwrap().count(), 4);
    }
}

#[tokio::test(start_paused = true)]
async fn shards_outlast_a_cordon_a_split_and_a_crash() {
    let (rig, plain) = plain_node().await;
    let host = started(meter_node(&rig)).await;
    assert_eq!(plain.entity::<Meter>("7").count().await.unwrap(), 1);
    let before = host.supervisor_named("shards").unwrap().children();

    host.admin().cordon(host.id()).await.unwrap();
    pass(90).await;
    host.admin().uncordon(host.id()).await.unwrap();
    rig.network.partition(&[&plain], &[&host]);
    pass(90).await;
    rig.network.heal();
    pass(20).await;
    assert_eq!(plain.supervisor_named("shards").unwrap().children(), before);

    host.abort().await;
    pass(90).await;
    assert_eq!(plain.supervisor_named("shards").unwrap().count(), 4);
    plain.admin().evict(host.id()).await.unwrap();
    pass(75).await;
    assert_eq!(plain.supervisor_named("shards").unwrap().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn shards_run_when_their_node_is_ready() {
    let (rig, _plain) = plain_node().await;
    let host = started(meter_node(&rig).shards(256)).await;
    assert_eq!(host.stats().children["meter/shard"].running, 256);
}

#[tokio::test(start_paused = true)]
async fn node_becomes_ready_although_its_shards_cannot_start() {
    let (rig, _plain) = plain_node().await;
    let began = Instant::now();
    let host = started(meter_node(&rig).configure(|config| config.min_members = 3)).await;
    assert!(began.elapsed() < Duration::from_secs(3));
    assert_eq!(host.stats().children["meter/shard"].running, 0);
}

#[tokio::test(start_paused = true)]
async fn kind_of_process_cannot_pose_as_the_shards_of_an_entity() {
    #[ordu::child(kind = "meter/shard")]
    async fn impostor() {}

    let rig = Rig::with_shards(4);
    let builder = rig.network.node("a").child::<impostor>(());
    let error = builder.start().await.unwrap_err();
    assert_eq!(error.to_string(), "invalid kind \"meter/shard\"");
}
