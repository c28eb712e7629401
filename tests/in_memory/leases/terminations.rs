//! What the success of a request promises in each mode, when its node is cut off.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ordu::config::{Quorum, Role};
use ordu::error::{ChildError, StartChildError};
use ordu::test::Network;
use ordu::{Context, Handle, Node, NodeBuilder, SupervisorConfig};

use crate::harness::pass;

const VOTERS: [&str; 3] = ["a", "b", "c"];

#[ordu::child(env = Arc<AtomicU32>)]
async fn billing(_tariff: u8, cx: Context<Self>) {
    loop {
        cx.env().fetch_add(1, Ordering::Relaxed);
        cx.sleep(Duration::from_secs(1)).await;
    }
}

fn modes() -> [SupervisorConfig; 3] {
    [
        SupervisorConfig::exclusive("one"),
        SupervisorConfig::with_quorum("one", Quorum::Voters),
        SupervisorConfig::with_quorum("one", Quorum::Uniform),
    ]
}

struct Office {
    network: Network,
    nodes: [Node; 5],
    bills: Arc<AtomicU32>,
}

impl Office {
    /// Starts five members, three of which vote, and the child on `a`.
    async fn new(mode: SupervisorConfig) -> Self {
        let network = Network::new();
        let bills = Arc::new(AtomicU32::new(0));
        let configure = |node: NodeBuilder| {
            node.voters(VOTERS).supervisor(mode.clone()).child::<billing>(Arc::clone(&bills))
        };
        let nodes = network.cluster(["a", "b", "c", "d", "e"], configure).await;
        let supervisor = nodes[0].supervisor_named("one").unwrap();
        supervisor.ensure::<billing>("billing", 1).keep_trying().await.unwrap();
        nodes[0].wait_converged().await.unwrap();
        Self { network, nodes, bills }
    }

    async fn is_billing(&self) -> bool {
        pass(20).await;
        let before = self.bills.load(Ordering::Relaxed);
        pass(5).await;
        before < self.bills.load(Ordering::Relaxed)
    }
}

fn child_on(node: &Node) -> Handle<billing> {
    node.supervisor_named("one").unwrap().get::<billing>("billing")
}

/// The minority has two members, so a second copy of the end is not enough.
#[tokio::test(start_paused = true)]
async fn minority_cannot_terminate_however_often_it_tries() {
    for mode in modes() {
        let office = Office::new(mode).await;
        let [a, b, c, d, e] = &office.nodes;
        office.network.partition(&[a, d], &[b, c, e]);
        for node in [a, a, d] {
            let result = child_on(node).terminate().await;
            assert_matches!(result, Err(ChildError::TimedOut { .. }));
        }
        a.abort().await;
        d.abort().await;
        office.network.heal();
        assert!(office.is_billing().await, "the request was lost with its nodes");
    }
}

#[tokio::test(start_paused = true)]
async fn request_that_has_timed_out_takes_effect_after_the_partition() {
    for mode in modes() {
        let office = Office::new(mode).await;
        let [a, b, c, d, e] = &office.nodes;
        office.network.partition(&[a, d], &[b, c, e]);
        child_on(a).terminate().await.unwrap_err();
        office.network.heal();
        assert!(!office.is_billing().await);
        assert_matches!(child_on(a).terminate().await, Err(ChildError::Unknown { .. }));
    }
}

#[tokio::test(start_paused = true)]
async fn majority_terminates_for_good_while_members_are_down() {
    for mode in modes() {
        let office = Office::new(mode).await;
        let [a, b, c, d, e] = &office.nodes;
        office.network.partition(&[a, d], &[b, c, e]);
        assert!(office.is_billing().await);
        child_on(b).terminate().await.unwrap();
        b.abort().await;
        office.network.heal();
        assert!(!office.is_billing().await);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_majority_replaces_arguments() {
    for mode in modes() {
        let office = Office::new(mode).await;
        let [a, b, c, d, e] = &office.nodes;
        let replace = |node: &Node, tariff| {
            node.supervisor_named("one")
                .unwrap()
                .ensure::<billing>("billing", tariff)
                .replace_args()
        };
        office.network.partition(&[a, d], &[b, c, e]);
        let error = replace(a, 2).await.unwrap_err();
        assert_matches!(error, StartChildError::TimedOut { .. });
        replace(b, 3).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn client_that_declares_nothing_needs_the_same_majority() {
    for (mode, is_cut_off) in modes().into_iter().flat_map(|it| [(it.clone(), false), (it, true)]) {
        let office = Office::new(mode).await;
        let [a, b, c, d, e] = &office.nodes;
        let client = office.network.node("tool").role(Role::Client).seeds(VOTERS);
        let client = client.start().await.unwrap();
        client.wait_ready().await.unwrap();
        if is_cut_off {
            office.network.partition(&[&client, a, d], &[b, c, e]);
        }
        assert_eq!(child_on(&client).terminate().await.is_err(), is_cut_off);
    }
}

/// `d` hears of the request just before `a` dies, and is cut off from the majority too.
#[tokio::test(start_paused = true)]
async fn retry_on_another_node_of_the_minority_fails_too() {
    let office = Office::new(SupervisorConfig::exclusive("one")).await;
    let [a, b, c, d, e] = &office.nodes;
    let replace = |node: &Node| {
        node.supervisor_named("one").unwrap().ensure::<billing>("billing", 2).replace_args()
    };
    office.network.partition(&[a, d], &[b, c, e]);
    replace(a).await.unwrap_err();
    a.abort().await;
    let error = replace(d).await.unwrap_err();
    assert_matches!(error, StartChildError::TimedOut { .. });
}
