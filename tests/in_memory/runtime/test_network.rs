//! The network of `ordu::test`. The guide tests a split and a heal.

use std::assert_matches;

use ordu::error::StartNodeError;
use ordu::test::Network;

use crate::harness::{Counter, started};

#[tokio::test(start_paused = true)]
async fn name_is_free_once_its_node_has_stopped() {
    let network = Network::new();
    let [a, b] = network.cluster(["a", "b"], |node| node).await;
    for name in ["b", ""] {
        let refused = network.node(name).start().await;
        assert_matches!(refused, Err(StartNodeError::Invalid { .. }));
    }

    b.abort().await;
    started(network.node("b").seeds(["a"]).child::<Counter>(())).await;
    a.wait_converged().await.unwrap();
    let counter = a.supervisor().ensure::<Counter>("counter", ()).await.unwrap();
    assert_eq!(counter.host().await.unwrap(), "b");
}

#[tokio::test(start_paused = true)]
async fn cluster_waits_for_its_voters() {
    let names = ["a", "b", "c"];
    for node in Network::new().cluster(names, |node| node.voters(names)).await {
        assert_eq!(node.health().await.problems, []);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_starts_on_the_real_clock() {
    for node in Network::new().cluster(["a", "b", "c"], |node| node).await {
        assert_eq!(node.members().len(), 3);
    }
}
