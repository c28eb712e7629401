//! What the cluster knows of a child's last run, and of a child that is brand new.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu::inspect::DeletionReason;
use ordu::test::Network;
use ordu::{Context, Restart, StartReason};
use tokio::time::{sleep, timeout};

use crate::harness::{Counter, pass, waiter};

type Completions = Arc<Mutex<Vec<u64>>>;

#[ordu::child(env = Completions)]
async fn export(number: u64, cx: Context<Self>) {
    cx.sleep(Duration::from_millis(6_000 + 100 * number)).await;
    cx.env().lock().unwrap().push(number);
}

/// The partition duplicates the tasks, and heals shortly before some of them finish.
#[tokio::test(start_paused = true)]
async fn task_that_has_finished_on_both_sides_does_not_run_again() {
    let (network, done) = (Network::new(), Completions::default());
    let [a, b, c] =
        network.cluster(["a", "b", "c"], |node| node.child::<export>(done.clone())).await;
    for number in 0..60 {
        let start = a.supervisor().ensure::<export>(format!("export/{number}"), number);
        start.restart(Restart::Transient).await.unwrap();
    }
    sleep(Duration::from_millis(500)).await;
    network.partition(&[&a], &[&b, &c]);
    pass(7).await;
    network.heal();
    pass(60).await;

    let done = done.lock().unwrap();
    let counts =
        Vec::from_iter((0..60).map(|number| done.iter().filter(|it| **it == number).count()));
    assert!(counts.iter().all(|count| (1..=2).contains(count)), "{counts:?}");
}

/// The node still considers its peer up, and dies a second later.
#[tokio::test(start_paused = true)]
async fn ensure_that_finds_a_new_child_waits_for_its_second_copy() {
    let network = Network::new();
    let [a, b] = network.cluster(["a", "b"], |node| node.child::<waiter>(())).await;
    network.partition(&[&a], &[&b]);
    for number in 0..10 {
        let ensure = || {
            let start = a.supervisor().ensure::<waiter>(format!("waiter/{number}"), ());
            timeout(Duration::from_millis(100), start.into_future())
        };
        let (first, second) = tokio::join!(ensure(), ensure());
        assert!(first.is_err() && second.is_err(), "only one node has the child");
    }
    assert!(a.supervisor().children().iter().any(|child| child.process.is_some()));
    network.heal();
    let mut children = a.supervisor().children();
    children.sort_by_key(|child| child.process.is_none());
    a.supervisor().ensure::<waiter>(children[0].name.clone().unwrap(), ()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_node_explains_the_last_move_after_a_drain_and_its_end() {
    let nodes = Network::new().cluster(["a", "b", "c"], |node| node.child::<Counter>(())).await;
    let [a, b, _] = &nodes;
    for number in 0..200 {
        a.supervisor().ensure::<Counter>(format!("counter/{number}"), ()).await.unwrap();
    }
    a.admin().drain(b.id()).await.unwrap();
    a.admin().uncordon(b.id()).await.unwrap();
    pass(60).await;

    let is_back =
        |child: &ordu::inspect::ChildView| child.process.as_ref().unwrap().node() == b.id();
    let back = Vec::from_iter(a.supervisor().children().into_iter().filter(is_back));
    assert!(40 < back.len());
    for (node, child) in nodes.iter().flat_map(|node| back.iter().map(move |it| (node, it))) {
        let moves = node.supervisor().explain(child.id).await.unwrap().moves;
        let [away, home] = &moves[..] else { panic!("{moves:?}") };
        assert_eq!((&away.from, &home.to, home.cause), (b.id(), b.id(), DeletionReason::Moved));
        assert_eq!(away.to, home.from);
    }
}

/// The journal of the crashed node is long gone when a node can run the child again.
#[tokio::test(start_paused = true)]
async fn node_that_joins_later_learns_how_the_last_run_has_ended() {
    let network = Network::new();
    let [a] = network.cluster(["a"], |node| node).await;
    let boot = |name| network.node(name).seeds(["a"]).child::<Counter>(()).start();
    let old = boot("old").await.unwrap();
    old.wait_converged().await.unwrap();
    let counter = a.supervisor().ensure::<Counter>("counter", ()).await.unwrap();
    old.abort().await;
    pass(10).await;
    a.admin().evict(old.id()).await.unwrap();
    pass(600).await;

    let _new = boot("new").await.unwrap();
    pass(10).await;
    assert_eq!(counter.start_reason().await, Ok(StartReason::FailedOver));
}
