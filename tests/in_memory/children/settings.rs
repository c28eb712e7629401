//! The settings of an existing child can change, and an operator can move it.

use std::time::Duration;

use ordu::error::ChildError;
use ordu::placement::{Placement, Rebalance};
use ordu::test::Network;
use ordu::{Context, Node, NodeBuilder, Restart, StopReason, SupervisorConfig};
use serde::{Deserialize, Serialize};

use crate::harness::{codes, node_id, pass, started};

#[derive(Default, Deserialize, Serialize)]
struct Counter(u64);

#[ordu::child(kind = "counter")]
impl Counter {
    fn add(&mut self, more: u64) -> u64 {
        self.0 += more;
        self.0
    }

    fn host(&self, cx: &Context<Self>) -> String {
        cx.node().id().to_string()
    }

    fn finish(&self, cx: &Context<Self>) {
        cx.stop();
    }
}

#[derive(Default, Deserialize, Serialize)]
struct Archive {
    flushes: u32,
}

#[ordu::child(kind = "archive")]
impl Archive {
    fn flushes(&self) -> u32 {
        self.flushes
    }

    #[ordu(stop)]
    async fn flush(&mut self, _reason: StopReason) {
        tokio::time::sleep(Duration::from_secs(8)).await;
        self.flushes += 1;
    }
}

async fn three_nodes(network: &Network, configure: fn(NodeBuilder) -> NodeBuilder) -> [Node; 3] {
    let kinds = |node: NodeBuilder| configure(node.child::<Counter>(()).child::<Archive>(()));
    network.cluster(["a", "b", "c"], kinds).await
}

async fn host(counter: &CounterHandle) -> String {
    counter.host().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn ensure_compares_and_replaces_only_the_settings_that_it_states() {
    let network = Network::new();
    let [a, ..] = three_nodes(&network, |node| node).await;
    let ensure = || a.supervisor().ensure::<Counter>("counter", ());
    let minute = Duration::from_secs(60);
    ensure().restart(Restart::Transient).await.unwrap();
    for same in [ensure(), ensure().restart(Restart::Transient).needs_nothing()] {
        assert!(!same.await.unwrap().as_handle().has_other_args());
    }
    assert!(codes(&a).await.is_empty());

    assert!(ensure().grace(minute).await.unwrap().as_handle().has_other_args());
    assert_eq!(codes(&a).await, ["other-arguments"]);
    assert!(!ensure().grace(minute).replace_args().await.unwrap().as_handle().has_other_args());
    assert!(codes(&a).await.is_empty());

    let counter = ensure().grace(minute).restart(Restart::Transient).await.unwrap();
    assert!(!counter.as_handle().has_other_args());
    ensure().restart(Restart::Permanent).replace_args().await.unwrap();
    counter.finish().await.unwrap();
    pass(1).await;
    assert_eq!(a.supervisor().count(), 1, "the running process has got the new policy");
}

#[tokio::test(start_paused = true)]
async fn running_process_gets_a_longer_grace_period() {
    let network = Network::new();
    let nodes = three_nodes(&network, |node| node).await;
    let ensure = || nodes[0].supervisor().ensure::<Archive>("archive", ());
    ensure().needs_node(node_id("b")).await.unwrap();
    let replace = ensure().needs_nothing().grace(Duration::from_secs(9)).replace_args();
    let archive = replace.pinned().await.unwrap();
    nodes[1].leave().await.unwrap();
    assert_eq!(archive.flushes().await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn child_moves_once_a_node_meets_its_new_requirement() {
    let network = Network::new();
    let [a, ..] = three_nodes(&network, |node| node.rebalance(Rebalance::Passive)).await;
    let ensure = || a.supervisor().ensure::<Counter>("counter", ()).pinned();
    let counter = ensure().await.unwrap();
    counter.add(1).await.unwrap();
    ensure().needs_label("disk", "fast").replace_args().await.unwrap();
    pass(30).await;
    assert_eq!(counter.add(1).await, Ok(2));

    started(network.node("d").seeds(["a"]).child::<Counter>(()).label("disk", "fast")).await;
    pass(2).await;
    assert_eq!((&*host(&counter).await, counter.add(1).await), ("d", Ok(3)));
}

#[tokio::test(start_paused = true)]
async fn moved_child_stays_but_still_fails_over() {
    let exclusive: fn(NodeBuilder) -> NodeBuilder =
        |node| node.voters(["a", "b", "c"]).supervisor(SupervisorConfig::exclusive("default"));
    let plain: fn(NodeBuilder) -> NodeBuilder = |node| node;
    for (configure, placement) in
        [(plain, Placement::Ring), (plain, Placement::bounded(125)), (exclusive, Placement::Ring)]
    {
        let network = Network::new();
        let nodes = three_nodes(&network, configure).await;
        let start = nodes[0].supervisor().ensure::<Counter>("counter", ()).placement(placement);
        let counter = start.keep_trying().await.unwrap();
        for (visits, node) in (1..).zip([0, 1, 2, 0, 1].map(|index| &nodes[index])) {
            counter.as_handle().move_to(node.id()).await.unwrap();
            pass(30).await;
            assert_eq!(
                (host(&counter).await, counter.add(1).await),
                (node.id().to_string(), Ok(visits))
            );
        }
        nodes[1].abort().await;
        pass(15).await;
        assert_ne!(host(&counter).await, "b");
    }
}

#[tokio::test(start_paused = true)]
async fn child_returns_to_the_ring_when_its_preference_ends() {
    let network = Network::new();
    let nodes = three_nodes(&network, |node| node).await;
    let counter = nodes[0].supervisor().ensure::<Counter>("counter", ()).await.unwrap();
    let home = host(&counter).await;
    let other = nodes.iter().map(Node::id).find(|id| id.as_str() != home).unwrap();
    counter.as_handle().move_to(other).await.unwrap();
    pass(30).await;
    counter.as_handle().clear_preferred_node().await.unwrap();
    pass(30).await;
    assert_eq!(host(&counter).await, home);
}

/// The node that asks is far from the others, so they hear of the request at different times.
#[tokio::test(start_paused = true)]
async fn move_starts_one_process_whatever_the_others_know() {
    let network = Network::new();
    let [a, b, c] = three_nodes(&network, |node| node).await;
    let client = started(network.node("d").seeds(["a"])).await;
    let mut counters = Vec::new();
    for number in 0..12 {
        counters.push(client.supervisor().ensure::<Counter>(number.to_string(), ()).await.unwrap());
    }
    network.hub().delay(client.id(), c.id(), Duration::from_secs(1));
    for to in [&a, &b, &a] {
        for counter in &counters {
            counter.as_handle().move_to(to.id()).await.unwrap();
        }
    }
    a.wait_converged().await.unwrap();
    assert_eq!([&a, &b, &c].map(|node| node.stats().totals.conflicts), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn move_to_a_node_that_cannot_run_the_child_is_refused() {
    let network = Network::new();
    let [a, b, _c] = three_nodes(&network, |node| node).await;
    let start = a.supervisor().ensure::<Counter>("counter", ()).needs_node(a.id().clone());
    let counter = start.await.unwrap();
    let error = counter.as_handle().move_to(b.id()).await.unwrap_err();
    assert!(error.to_string().ends_with("to b, which does not meet the requirement node a"));
    let node = node_id("nobody");
    assert_eq!(counter.as_handle().move_to(&node).await, Err(ChildError::UnknownNode { node }));
}
