//! The readiness of voters, in a rolling restart and at the first start of a cluster.

use std::time::Duration;

use futures_util::future::join_all;
use ordu::inspect::Problem;
use ordu::{Node, NodeBuilder, SupervisorConfig};
use serde::{Deserialize, Serialize};
use tokio::select;
use tokio::time::{Instant, sleep};

use crate::cluster::started;
use crate::virtual_cluster::{Network, pass};

const VOTERS: [&str; 3] = ["a", "b", "c"];

#[derive(Default, Serialize, Deserialize)]
struct Ledger(u64);

#[ordu::process(kind = "ledger")]
impl Ledger {
    fn book(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

fn member(network: &Network, name: &str) -> NodeBuilder {
    network.node(name).voters(VOTERS).supervisor(SupervisorConfig::exclusive("pay"))
}

fn voter(network: &Network, name: &str) -> NodeBuilder {
    member(network, name).kind::<Ledger>(()).seeds(VOTERS.into_iter().filter(|seed| *seed != name))
}

/// Starts each voter when the one before it is ready, as a StatefulSet does by default.
async fn start_in_order(network: &Network) -> Vec<Node> {
    let mut nodes = vec![started(member(network, "a").kind::<Ledger>(())).await];
    for name in &VOTERS[1..] {
        nodes.push(started(voter(network, name)).await);
    }
    nodes
}

/// Measures the longest wait of a call to an exclusive child, while each voter restarts twice.
#[tokio::test(start_paused = true)]
async fn rolling_restart_that_waits_for_readiness_stalls_no_exclusive_child() {
    let (network, count) = (Network::new(), 8);
    let mut nodes = start_in_order(&network).await;
    let caller = started(member(&network, "caller").seeds(VOTERS)).await;
    pass(10).await;
    let mut ledgers = Vec::new();
    for number in 0..count {
        let ledger = caller.supervisor("pay").ensure::<Ledger>(number.to_string(), ()).await;
        ledgers.push(ledger.unwrap());
    }
    let restarts = async {
        for index in [0, 1, 2, 0, 1, 2] {
            nodes[index].leave().await.unwrap();
            pass(1).await;
            nodes[index] = voter(&network, VOTERS[index]).start().await.unwrap();
            nodes[index].wait_ready().await.unwrap();
        }
        pass(15).await;
    };
    let mut longest = Duration::ZERO;
    let calls = async {
        for booked in 1.. {
            let began = Instant::now();
            let books = ledgers.iter().map(|ledger| ledger.book().timeout(Duration::from_secs(60)));
            assert_eq!(join_all(books.map(IntoFuture::into_future)).await, vec![Ok(booked); count]);
            longest = longest.max(began.elapsed());
            sleep(Duration::from_millis(100)).await;
        }
    };
    select! { biased; () = calls => (), () = restarts => () }
    assert!(longest < Duration::from_secs(1), "{longest:?}");
}

#[tokio::test(start_paused = true)]
async fn only_a_restarted_voter_waits_and_it_needs_no_majority() {
    let (network, began) = (Network::new(), Instant::now());
    let nodes = start_in_order(&network).await;
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
    nodes[1].leave().await.unwrap();
    nodes[2].leave().await.unwrap();
    pass(60).await;

    let began = Instant::now();
    let node = voter(&network, "b").start().await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(1));
    node.supervisor("default").ensure::<Ledger>("early", ()).await.unwrap();
    let health = node.health().await;
    assert_eq!((health.is_ready, health.problems), (false, vec![Problem::Abstaining]));
    nodes[0].abort().await;
    node.wait_ready().await.unwrap();
    assert_eq!(began.elapsed().as_secs(), 5);
    assert!(node.health().await.is_ready);
}
