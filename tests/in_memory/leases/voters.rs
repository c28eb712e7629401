//! The readiness of voters, and children that need a quorum of them.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use ordu::config::{Mode, Quorum};
use ordu::error::{RequestError, StartChildError};
use ordu::internal::inspect::Problem;
use ordu::{Event, Node, NodeBuilder, SupervisorConfig};
use serde::{Deserialize, Serialize};
use tokio::select;
use tokio::time::{Instant, sleep};

use crate::harness::{Counter, Rig, pass, started, wait_until};

const VOTERS: [&str; 3] = ["a", "b", "c"];

#[derive(Default, Serialize, Deserialize)]
struct Ledger(u64);

#[ordu::child(kind = "ledger")]
impl Ledger {
    fn book(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

fn member(rig: &Rig, name: &str) -> NodeBuilder {
    rig.node(name).voters(VOTERS).supervisor(SupervisorConfig::exclusive("pay"))
}

fn voter(rig: &Rig, name: &str) -> NodeBuilder {
    member(rig, name).child::<Ledger>(()).seeds(VOTERS.into_iter().filter(|seed| *seed != name))
}

/// Starts each voter when the one before it is ready, as a StatefulSet does by default.
async fn start_in_order(rig: &Rig) -> Vec<Node> {
    let mut nodes = vec![started(member(rig, "a").child::<Ledger>(())).await];
    for name in &VOTERS[1..] {
        nodes.push(started(voter(rig, name)).await);
    }
    nodes
}

/// Measures the longest wait of a call to an exclusive child, while each voter restarts twice.
#[tokio::test(start_paused = true)]
async fn rolling_restart_that_waits_for_readiness_stalls_no_exclusive_child() {
    let rig = Rig::new();
    let count = 8;
    let mut nodes = start_in_order(&rig).await;
    let caller = started(member(&rig, "caller").seeds(VOTERS)).await;
    pass(10).await;
    let mut ledgers = Vec::new();
    for number in 0..count {
        let ledger =
            caller.supervisor_named("pay").unwrap().ensure::<Ledger>(number.to_string(), ()).await;
        ledgers.push(ledger.unwrap());
    }
    let restarts = async {
        for index in [0, 1, 2, 0, 1, 2] {
            nodes[index].leave().await.unwrap();
            pass(1).await;
            nodes[index] = voter(&rig, VOTERS[index]).start().await.unwrap();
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
    let rig = Rig::new();
    let began = Instant::now();
    let nodes = start_in_order(&rig).await;
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
    nodes[1].leave().await.unwrap();
    nodes[2].leave().await.unwrap();
    pass(60).await;

    let began = Instant::now();
    let node = voter(&rig, "b").start().await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(1));
    node.supervisor().ensure::<Ledger>("early", ()).await.unwrap();
    let health = node.health().await;
    assert_eq!((health.is_ready, health.problems), (false, vec![Problem::Abstaining]));
    nodes[0].abort().await;
    node.wait_ready().await.unwrap();
    assert_eq!(began.elapsed().as_secs(), 5);
    assert!(node.health().await.is_ready);
}

/// Children stop when the second voter is lost, and start again when it returns.
///
/// Covers B124 in `tests/BEHAVIOURS.md`.
#[tokio::test(start_paused = true)]
async fn children_run_while_enough_nodes_are_up() {
    let rig = Rig::new();
    let mode = || SupervisorConfig::with_quorum("carts", Quorum::Voters);
    let node = |name| rig.node(name).child::<Counter>(()).voters(["a", "b"]).supervisor(mode());
    let a = started(node("a")).await;
    let carts = a.supervisor_named("carts").unwrap();
    let ensure = async || carts.ensure::<Counter>("cart", ()).await;
    let refusal = StartChildError::NoQuorum { up: 1, of: 2, child: None };
    assert_eq!(ensure().await.unwrap_err(), refusal);
    let view = carts.quorum().await.unwrap();
    assert_eq!((view.mode, view.may_run), (Mode::Quorum(Quorum::Voters), false));

    let b = started(node("b").seeds(["a"])).await;
    wait_until("a quorum", async || carts.quorum().await.unwrap().may_run).await;
    let cart = ensure().await.unwrap();
    b.abort().await;
    pass(10).await;
    assert_eq!(
        (carts.quorum().await.unwrap().may_run, cart.as_handle().process_id()),
        (false, None)
    );
    assert_matches!(ensure().await, Err(StartChildError::NoQuorum { up: 1, of: 2, .. }));

    started(node("b").seeds(["a"])).await;
    wait_until("the child to run again", async || cart.as_handle().process_id().is_some()).await;
    assert_eq!(carts.children().len(), 1, "the same child");
    a.abort().await;
    assert_eq!(carts.quorum().await, Err(ordu::error::QueryError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn start_that_keeps_trying_waits_for_the_quorum() {
    let rig = Rig::new();
    let a = started(voter(&rig, "a")).await;
    let start = a.supervisor_named("pay").unwrap().ensure::<Ledger>("ledger", ()).keep_trying();
    // Some attempts time out before the new voter grants a lease.
    let start = tokio::spawn(start.timeout(Duration::from_secs(1)).into_future());
    pass(30).await;
    assert!(!start.is_finished());

    let _b = started(voter(&rig, "b")).await;
    assert_eq!(start.await.unwrap().unwrap().book().await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn start_that_keeps_trying_ends_with_its_node() {
    let rig = Rig::new();
    let a = started(voter(&rig, "a")).await;
    let start = a.supervisor_named("pay").unwrap().ensure::<Ledger>("ledger", ()).keep_trying();
    let start = tokio::spawn(start.into_future());
    pass(1).await;

    a.leave().await.unwrap();
    pass(1).await;
    assert!(start.is_finished());
    assert_eq!(start.await.unwrap().unwrap_err(), RequestError::Interrupted.into());
}

#[tokio::test(start_paused = true)]
async fn start_that_keeps_trying_creates_one_unnamed_child() {
    let rig = Rig::new();
    let a = started(voter(&rig, "a")).await;
    let supervisor = a.supervisor();
    let start = supervisor.start::<Ledger>(()).needs_label("gpu", "yes").keep_trying();
    let start = tokio::spawn(start.into_future());
    pass(30).await;

    assert_eq!(supervisor.count(), 1);
    assert_matches!(start.await.unwrap(), Err(StartChildError::NoEligibleMember { .. }));
}

/// Nodes with different voter sets could each find a majority.
#[tokio::test(start_paused = true)]
async fn node_with_different_lease_settings_cannot_join() {
    let rig = Rig::new();
    let a = started(rig.node("a").voters(["a", "b"])).await;
    let mut longer = ordu::config::Voters::try_from(["a", "b"]).unwrap();
    longer.lease *= 2;
    for stranger in [rig.node("b").voters(longer), rig.node("c").voters(VOTERS)] {
        let mut ours = a.events();
        let stranger = stranger.seeds(["a"]).start().await.unwrap();
        let mut theirs = stranger.events();
        assert!(stranger.wait_ready().timeout(Duration::from_secs(2)).await.is_err());
        assert_eq!(a.members().len(), 1);
        // Whichever node receives the first handshake reports the mismatch.
        let reason = loop {
            let event = select! {
                biased;
                Some(event) = ours.next() => event,
                Some(event) = theirs.next() => event,
                () = pass(1) => panic!("no node reports the mismatch"),
            };
            if let Ok(Event::Incompatible { reason, .. }) = event {
                break reason;
            }
        };
        assert!(reason.contains("other voters or leases"), "{reason}");
        stranger.abort().await;
    }
}
