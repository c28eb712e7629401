//! The shards of a kind of entity exist while a member has that kind.

use std::time::Duration;

use ordu::config::Role;
use ordu::store::MemoryStore;
use ordu::test::Network;
use ordu::{Node, NodeBuilder};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::harness::{codes, pass, started};

#[derive(Default, Serialize, Deserialize)]
struct Meter(u64);

#[ordu::entity(kind = "meter")]
impl Meter {
    fn count(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// A cluster whose first node has neither entities nor a store.
struct Cluster {
    network: Network,
    store: MemoryStore,
    plain: Node,
}

impl Cluster {
    async fn new() -> Self {
        let network = Network::new();
        let plain = started(network.node("a")).await;
        Self { network, store: MemoryStore::new(), plain }
    }

    fn host(&self) -> NodeBuilder {
        self.network.node("b").seeds(["a"]).store(self.store.clone()).shards(4).entity::<Meter>(())
    }

    fn shards(&self) -> usize {
        self.plain.supervisor("shards").count()
    }

    async fn count(&self) -> u64 {
        self.plain.entity::<Meter>("7").count().await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn shards_end_after_their_kind_and_return_with_it() {
    for role in [Role::Worker, Role::Client] {
        let cluster = Cluster::new().await;
        // The member with the first name terminates the shards.
        let _first = started(cluster.network.node("0").role(role).seeds(["a"])).await;
        for expected in 1..=2 {
            let host = started(cluster.host()).await;
            assert_eq!(cluster.count().await, expected);
            drop(host.leave().await);
            pass(75).await;
            assert_eq!(cluster.shards(), 0);
            assert_eq!(codes(&cluster.plain).await, [""; 0]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn shards_outlast_restarts_of_their_only_node() {
    let cluster = Cluster::new().await;
    for _ in 0..2 {
        let host = started(cluster.host()).await;
        pass(11).await;
        drop(host.leave().await);
        pass(45).await;
        assert_eq!(cluster.shards(), 4);
    }
}

#[tokio::test(start_paused = true)]
async fn shards_outlast_a_cordon_a_split_and_a_crash() {
    let cluster = Cluster::new().await;
    let host = started(cluster.host()).await;
    assert_eq!(cluster.count().await, 1);
    let before = host.supervisor("shards").children();

    host.admin().cordon(host.id()).await.unwrap();
    pass(90).await;
    host.admin().uncordon(host.id()).await.unwrap();
    cluster.network.split(&[&cluster.plain], &[&host]);
    pass(90).await;
    cluster.network.heal();
    pass(20).await;
    assert_eq!(cluster.plain.supervisor("shards").children(), before);

    host.abort().await;
    pass(90).await;
    assert_eq!(cluster.shards(), 4);
    cluster.plain.admin().evict(host.id()).await.unwrap();
    pass(75).await;
    assert_eq!(cluster.shards(), 0);
}

#[tokio::test(start_paused = true)]
async fn shards_run_when_their_node_is_ready() {
    let cluster = Cluster::new().await;
    let host = started(cluster.host().shards(256)).await;
    assert_eq!(host.stats().children["meter/shard"].running, 256);
}

#[tokio::test(start_paused = true)]
async fn node_becomes_ready_although_its_shards_cannot_start() {
    let cluster = Cluster::new().await;
    let began = Instant::now();
    let host = started(cluster.host().configure(|config| config.min_members = 3)).await;
    assert!(began.elapsed() < Duration::from_secs(3));
    assert_eq!(host.stats().children["meter/shard"].running, 0);
}
