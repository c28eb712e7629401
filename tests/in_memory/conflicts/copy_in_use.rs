//! Which copy of a child without a merge hook continues after a partition.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use ordu::config::Rule;
use ordu::test::Network;
use ordu::{Context, Node, NodeBuilder};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::harness::pass;

#[derive(Default, Serialize, Deserialize)]
struct Profile {
    address: String,
    ticks: u64,
}

#[ordu::child(kind = "profile")]
impl Profile {
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        cx.send_every(Duration::from_secs(1), cx.handle().tick());
    }

    fn tick(&mut self) {
        self.ticks += 1;
    }

    fn set(&mut self, address: String) {
        self.address = address;
    }

    fn get(&self) -> String {
        self.address.clone()
    }
}

fn profile(node: &Node) -> ProfileHandle {
    node.supervisor().get::<Profile>("ann")
}

async fn write(node: &Node, address: &str) {
    profile(node).set(address.into()).await.unwrap();
}

/// Returns a cluster in which the profile says "old", and runs on the first node.
async fn cluster<const N: usize>(
    names: [&str; N],
    configure: fn(NodeBuilder) -> NodeBuilder,
) -> (Network, [Node; N]) {
    let network = Network::new();
    let mut nodes = network.cluster(names, |node| configure(node.child::<Profile>(()))).await;
    let profile = nodes[0].supervisor().ensure::<Profile>("ann", ()).await.unwrap();
    write(&nodes[0], "old").await;
    nodes[0].wait_converged().await.unwrap();
    let original = profile.as_handle().process_id().unwrap();
    nodes.sort_by_key(|node| node.id() != original.node());
    pass(2).await;
    (network, nodes)
}

fn forget_soon(node: NodeBuilder) -> NodeBuilder {
    node.configure(|config| config.forget_after = Duration::from_secs(60))
}

/// A partition of 70 s outlasts the memory of the members under [`forget_soon`].
const SETTINGS: [fn(NodeBuilder) -> NodeBuilder; 2] = [|node| node, forget_soon];

/// Heals the network, and returns the address that all nodes then see.
async fn heal(network: &Network, nodes: &[Node]) -> String {
    network.heal();
    pass(60).await;
    let address = profile(&nodes[0]).get().await.unwrap();
    for node in nodes {
        assert_eq!(profile(node).get().await.unwrap(), address);
    }
    address
}

/// Cuts the nodes apart at `cut` for 70 s. Then the `writers` write, and the other nodes read.
async fn survivor<const N: usize>(names: [&str; N], cut: usize, writers: &[usize]) -> [String; 2] {
    let mut addresses = Vec::new();
    for configure in SETTINGS {
        let (network, nodes) = cluster(names, configure).await;
        let all = Vec::from_iter(&nodes);
        network.partition(&all[..cut], &all[cut..]);
        pass(70).await;
        for (index, node) in nodes.iter().enumerate() {
            if writers.contains(&index) {
                write(node, &format!("from {index}")).await;
            }
            profile(node).get().await.unwrap();
        }
        addresses.push(heal(&network, &nodes).await);
    }
    addresses.try_into().unwrap()
}

#[tokio::test(start_paused = true)]
async fn replacement_that_has_served_the_majority_continues() {
    assert_eq!(survivor(["a", "b", "c"], 1, &[1]).await, ["from 1"; 2]);
    assert_eq!(survivor(["a", "b", "c"], 1, &[0, 2]).await, ["from 2"; 2]);
}

#[tokio::test(start_paused = true)]
async fn replacement_that_has_served_in_an_even_split_continues_unless_the_original_has_too() {
    assert_eq!(survivor(["a", "b"], 1, &[1]).await, ["from 1"; 2]);
    assert_eq!(survivor(["a", "b"], 1, &[0, 1]).await, ["from 0"; 2]);
    assert_eq!(survivor(["a", "b", "c", "d"], 2, &[3]).await, ["from 3"; 2]);
}

/// The replacement is read, and its timer keeps writing.
#[tokio::test(start_paused = true)]
async fn original_continues_if_nobody_has_written_to_its_replacement() {
    assert_eq!(survivor(["a", "b", "c"], 1, &[]).await, ["old"; 2]);
    assert_eq!(survivor(["a", "b"], 1, &[]).await, ["old"; 2]);
}

#[tokio::test(start_paused = true)]
async fn stray_request_on_an_isolated_node_erases_nothing() {
    assert_eq!(survivor(["a", "b", "c"], 2, &[2]).await, ["old"; 2]);
}

/// The write precedes the moment at which its node notices the split.
#[tokio::test(start_paused = true)]
async fn write_at_the_beginning_of_an_even_split_counts_for_the_original() {
    let (network, nodes) = cluster(["a", "b"], |node| node).await;
    network.partition(&[&nodes[0]], &[&nodes[1]]);
    pass(1).await;
    write(&nodes[0], "early").await;
    pass(20).await;
    write(&nodes[1], "late").await;
    assert_eq!(heal(&network, &nodes).await, "early");
}

#[tokio::test(start_paused = true)]
async fn member_that_has_crashed_earlier_does_not_count() {
    for (cut, writers, expected) in [(1, &[0, 1][..], "from 1"), (2, &[2], "old")] {
        let (network, nodes) = cluster(["a", "b", "c", "d", "e"], |node| node).await;
        for node in &nodes[3..] {
            node.abort().await;
        }
        pass(60).await;
        let all = Vec::from_iter(&nodes[..3]);
        network.partition(&all[..cut], &all[cut..]);
        pass(20).await;
        for index in writers {
            write(&nodes[*index], &format!("from {index}")).await;
        }
        assert_eq!(heal(&network, &nodes[..3]).await, expected);
    }
}

/// Its peers go silent in two waves, but no majority has outlived the first.
#[tokio::test(start_paused = true)]
async fn half_of_a_minority_is_a_minority() {
    let (network, nodes) = cluster(["a", "b", "c", "d", "e"], |node| node).await;
    let all = Vec::from_iter(&nodes);
    network.partition(&all[..3], &all[3..4]);
    network.partition(&all[..3], &all[4..]);
    pass(60).await;
    let runner = profile(&nodes[3]).as_handle().process_id().unwrap();
    let other = nodes[3..].iter().find(|node| node.id() != runner.node()).unwrap();
    network.partition(&all[3..4], &all[4..]);
    pass(20).await;
    write(other, "stray").await;
    assert_eq!(heal(&network, &nodes).await, "old");
}

#[tokio::test(start_paused = true)]
async fn restart_on_the_side_of_the_majority_is_not_undone() {
    let (network, nodes) = cluster(["a", "b", "c"], |node| node).await;
    network.partition(&[&nodes[0]], &[&nodes[1], &nodes[2]]);
    pass(20).await;
    profile(&nodes[1]).as_handle().restart().await.unwrap();
    assert_eq!(heal(&network, &nodes).await, "");
}

#[tokio::test(start_paused = true)]
async fn original_that_moves_within_its_half_is_still_the_original() {
    let (network, nodes) = cluster(["a", "b", "c", "d"], |node| node).await;
    let all = Vec::from_iter(&nodes);
    network.partition(&all[..2], &all[2..]);
    pass(20).await;
    nodes[0].admin().drain(nodes[0].id()).await.unwrap();
    write(&nodes[1], "original").await;
    write(&nodes[2], "replacement").await;
    assert_eq!(heal(&network, &nodes).await, "original");
}

#[tokio::test(start_paused = true)]
async fn idle_later_creation_does_not_win_under_the_rule_newest() {
    let network = Network::new();
    let configure = |node: NodeBuilder| node.child::<Profile>(()).conflict_rule(Rule::newest());
    let nodes = network.cluster(["a", "b", "c"], configure).await;
    network.partition(&[&nodes[0]], &[&nodes[1], &nodes[2]]);
    pass(20).await;
    for node in [&nodes[1], &nodes[0]] {
        node.supervisor().ensure::<Profile>("ann", ()).await.unwrap();
        pass(1).await;
    }
    write(&nodes[1], "used").await;
    assert_eq!(heal(&network, &nodes).await, "used");
}

#[tokio::test(start_paused = true)]
async fn three_copies_follow_the_same_order() {
    for (writers, expected) in [(&[0, 1, 2][..], "from 2"), (&[0, 1], "from 0"), (&[1], "old")] {
        for configure in SETTINGS {
            let (network, nodes) = cluster(["a", "b", "c", "d", "e"], configure).await;
            let all = Vec::from_iter(&nodes);
            network.partition(&all[..1], &all[1..]);
            network.partition(&all[1..2], &all[2..]);
            pass(70).await;
            for index in writers {
                write(&nodes[*index], &format!("from {index}")).await;
            }
            assert_eq!(heal(&network, &nodes).await, expected);
        }
    }
}

/// The winner of one partition is the original of the next.
#[tokio::test(start_paused = true)]
async fn order_holds_in_each_of_several_partitions() {
    let (network, mut nodes) = cluster(["a", "b"], |node| node).await;
    let mut expected = String::from("old");
    for (round, writers) in [&[1, 0][..], &[1], &[], &[1, 0], &[1]].into_iter().enumerate() {
        let original = profile(&nodes[0]).as_handle().process_id().unwrap();
        nodes.sort_by_key(|node| node.id() != original.node());
        network.partition(&[&nodes[0]], &[&nodes[1]]);
        pass(20).await;
        for index in writers {
            expected = format!("from {index} in round {round}");
            write(&nodes[*index], &expected).await;
        }
        assert_eq!(heal(&network, &nodes).await, expected);
    }
}

/// Not even for a moment: a user would see the old address, or write to a copy that is dropped.
#[tokio::test(start_paused = true)]
async fn majority_never_reaches_the_returning_original() {
    let (network, nodes) = cluster(["a", "b", "c"], |node| node).await;
    let [home, near, far] = &nodes;
    near.registry().register("user/ann", &profile(near)).await.unwrap();
    network.partition(&[home], &[near, far]);
    pass(20).await;
    write(near, "new").await;
    network.heal();
    for _ in 0..5_000 {
        assert_eq!(profile(far).get().await.unwrap(), "new");
        assert_eq!(near.registry().get::<Profile>("user/ann").get().await.unwrap(), "new");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn processes_and_subscriptions_of_the_majority_outlast_a_forgotten_member() {
    let (network, nodes) = cluster(["a", "b", "c"], forget_soon).await;
    let [far, near, _] = [&nodes[2], &nodes[1], &nodes[0]];
    let process = profile(near).as_handle().process_id();
    let mut news = near.groups().subscribe::<u64>("news").await.unwrap();
    network.partition(&[far], &[&nodes[0], near]);
    pass(70).await;
    assert_eq!(heal(&network, &nodes).await, "old");
    assert_eq!(profile(far).as_handle().process_id(), process);
    while let Ok(next) = timeout(Duration::from_secs(1), news.next()).await {
        assert!(next.is_some(), "the subscription has ended");
    }
}

/// Loads its items from a database, and saves them before each reply.
struct Cart(u64);

#[ordu::child(kind = "cart", env = Arc<AtomicU64>, stateless)]
impl Cart {
    fn new((): (), cx: &mut Context<Self>) -> Self {
        Self(cx.env().load(SeqCst))
    }

    fn add(&mut self, items: u64, cx: &mut Context<Self>) -> u64 {
        self.0 += items;
        cx.env().store(self.0, SeqCst);
        self.0
    }
}

/// The original is on the first node. It wins against a replacement on the last one.
#[tokio::test(start_paused = true)]
async fn stateless_winner_loads_what_the_loser_has_written() {
    for (configure, cut) in SETTINGS.into_iter().flat_map(|it| [(it, 1), (it, 2)]) {
        let database = Arc::new(AtomicU64::new(0));
        let network = Network::new();
        let with_cart = |node: NodeBuilder| configure(node.child::<Cart>(database.clone()));
        let mut nodes = network.cluster(["a", "b", "c"], with_cart).await;
        let cart = nodes[0].supervisor().ensure::<Cart>("cart", ()).await.unwrap();
        assert_eq!(cart.add(1).await, Ok(1));
        nodes[0].wait_converged().await.unwrap();
        let original = cart.as_handle().process_id().unwrap();
        nodes.sort_by_key(|node| node.id() != original.node());
        let all = Vec::from_iter(&nodes);

        network.partition(&all[..cut], &all[cut..]);
        pass(70).await;
        assert_eq!(nodes[2].supervisor().get::<Cart>("cart").add(5).await, Ok(6));
        network.heal();
        pass(60).await;
        assert_eq!(cart.add(1).await, Ok(7), "the cut is at {cut}");
    }
}
