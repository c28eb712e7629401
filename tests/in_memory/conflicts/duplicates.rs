//! What a duplicate has confirmed reaches the survivor, with its names and groups.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use ordu::test::Network;
use ordu::{Context, Node, Restart};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::harness::{codes, node_id, pass, waiter};
use ordu_tests::harness::telemetry::Log;

const MILLISECOND: Duration = Duration::from_millis(1);

/// The idle session of the guide.
#[derive(Default, Serialize, Deserialize)]
struct Session {
    is_idle: bool,
    pages: BTreeSet<u64>,
}

#[ordu::child(kind = "session")]
impl Session {
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        cx.send_every(Duration::from_secs(60), cx.handle().stop_if_idle());
    }

    fn visit(&mut self, page: u64) -> u64 {
        self.is_idle = false;
        self.pages.insert(page);
        self.pages.len() as u64
    }

    fn stop_if_idle(&mut self, cx: &mut Context<Self>) {
        if self.is_idle {
            cx.stop();
        }
        self.is_idle = true;
    }

    fn close(&self, cx: &mut Context<Self>) {
        cx.terminate();
    }

    async fn close_later(&self, cx: &mut Context<Self>) {
        pass(2).await;
        cx.terminate();
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.pages.extend(other.pages);
    }
}

/// Has no merge hook, so only one of two states can survive.
#[derive(Default, Serialize, Deserialize)]
struct Cart(u64);

#[ordu::child(kind = "cart")]
impl Cart {
    fn add(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// Starts a session on three nodes, and cuts its node off. That node comes first.
async fn split_session(restart: Restart) -> (Network, [Node; 3]) {
    let network = Network::new();
    let mut nodes = network.cluster(["a", "b", "c"], |node| node.child::<Session>(())).await;
    let session =
        nodes[0].supervisor().ensure::<Session>("ann", ()).restart(restart).await.unwrap();
    let original = session.as_handle().process_id().unwrap();
    nodes.sort_by_key(|node| node.id() != original.node());
    pass(1).await;
    network.partition(&[&nodes[0]], &[&nodes[1], &nodes[2]]);
    pass(10).await;
    (network, nodes)
}

#[tokio::test(start_paused = true)]
async fn session_in_use_survives_the_idle_end_of_its_copy() {
    for (seconds, side) in [(20, 0), (20, 1), (130, 0), (130, 1)] {
        let log = Log::capture();
        let (network, nodes) = split_session(Restart::Transient).await;
        let session = nodes[side].supervisor().get::<Session>("ann");
        for page in 0..seconds {
            session.visit(page).await.unwrap();
            pass(1).await;
        }

        network.heal();
        for _ in 0..1_000 {
            assert_eq!(session.visit(0).await, Ok(seconds), "after {seconds} s on side {side}");
            sleep(10 * MILLISECOND).await;
        }
        let other = nodes[1 - side].supervisor().get::<Session>("ann");
        assert_eq!(other.visit(0).await, Ok(seconds));
        assert_eq!(log.counts("but continues here").len(), usize::from(seconds == 130));

        pass(130).await;
        assert!(nodes.iter().all(|node| node.supervisor().children().is_empty()));
    }
}

#[tokio::test(start_paused = true)]
async fn child_that_terminates_itself_ends_on_both_sides() {
    for (restart, side) in [(Restart::Transient, 0), (Restart::Permanent, 1)] {
        let (network, nodes) = split_session(restart).await;
        nodes[side].supervisor().get::<Session>("ann").close().await.unwrap();

        network.heal();
        pass(10).await;
        assert!(nodes.iter().all(|node| node.supervisor().children().is_empty()));
    }
}

#[tokio::test(start_paused = true)]
async fn child_can_terminate_itself_while_its_node_leaves() {
    let network = Network::new();
    let a = network.node("a").child::<Session>(()).start().await.unwrap();
    let session = a.supervisor().ensure::<Session>("ann", ()).pinned().await.unwrap();
    let b = network.node("b").child::<Session>(()).seeds(["a"]).start().await.unwrap();
    b.wait_converged().await.unwrap();

    session.close_later().send_at_most_once().await.unwrap();
    pass(1).await;
    a.leave().await.unwrap();
    pass(5).await;
    assert_eq!(b.supervisor().children(), []);
}

#[tokio::test(start_paused = true)]
async fn cart_of_a_node_that_restarts_while_cut_off_survives_the_heal() {
    for name in ["d", "c"] {
        let network = Network::new();
        let [a, b, c] = network.cluster(["a", "b", "c"], |node| node.child::<Cart>(())).await;
        // An earlier deploy has raised the incarnation of c.
        c.leave().await.unwrap();
        let c = network.node("c").child::<Cart>(()).seeds(["a"]).start().await.unwrap();
        c.wait_converged().await.unwrap();
        c.abort().await;
        for peer in [&a, &b] {
            network.hub().cut(peer.id(), &node_id(name));
        }
        let builder = network.node(name).child::<Cart>(()).seeds(["a", "b", "c"]);
        let node = builder.start().await.unwrap();
        node.wait_ready().await.unwrap();
        let cart = node.supervisor().ensure::<Cart>("cart/7", ()).await.unwrap();
        cart.add().await.unwrap();
        pass(10).await;

        network.heal();
        pass(30).await;
        assert_eq!(cart.add().await, Ok(2), "as {name}");
        assert_eq!(a.supervisor().get::<Cart>("cart/7").add().await, Ok(3));
        assert_eq!(node.fresh_stats().await.totals.lost_states, 0);
    }
}

/// The members refuse a node that they have forgotten, until it takes a new incarnation.
#[tokio::test(start_paused = true)]
async fn cart_of_a_forgotten_node_survives_its_new_incarnation() {
    let network = Network::new();
    let forgetful = |node: ordu::NodeBuilder| {
        node.child::<Cart>(()).configure(|config| config.forget_after = Duration::from_secs(60))
    };
    let [a, b, c] = network.cluster(["a", "b", "c"], forgetful).await;
    network.partition(&[&c], &[&a, &b]);
    pass(120).await;
    let cart = c.supervisor().ensure::<Cart>("cart/7", ()).await.unwrap();
    c.registry().register("user/ann", &cart).await.unwrap();
    cart.add().await.unwrap();
    let before = cart.as_handle().process_id().unwrap();

    network.heal();
    pass(30).await;
    assert_ne!(cart.as_handle().process_id().unwrap().member_id, before.member_id);
    assert_eq!(a.registry().get::<Cart>("user/ann").add().await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn name_and_group_survive_a_merge_with_their_state() {
    let (network, [home, other, _]) = split_session(Restart::Permanent).await;
    let session = other.supervisor().get::<Session>("ann");
    session.visit(1).await.unwrap();
    other.registry().register("user/ann", &session).await.unwrap();
    other.groups().join("online", &session).await.unwrap();

    network.heal();
    pass(20).await;
    assert_eq!(home.registry().get::<Session>("user/ann").visit(2).await, Ok(2));
    let winner = session.as_handle().process_id().unwrap();
    assert_eq!(winner.node(), home.id());
    assert_eq!(other.groups().groups_of(&winner).len(), 1);
}

/// Node c is further from b than from a, so it hears of the end before the new start.
#[tokio::test(start_paused = true)]
async fn call_by_name_waits_for_a_move() {
    let network = Network::new();
    let a = network.node("a").child::<Cart>(()).start().await.unwrap();
    let cart = a.supervisor().ensure::<Cart>("cart/7", ()).pinned().await.unwrap();
    a.registry().register("user/ann", &cart).await.unwrap();
    let b = network.node("b").child::<Cart>(()).seeds(["a"]).start().await.unwrap();
    let c = network.node("c").seeds(["a"]).start().await.unwrap();
    network.hub().delay(b.id(), c.id(), 4 * MILLISECOND);
    pass(5).await;

    let leave = tokio::spawn(a.leave().into_future());
    let mut calls = Vec::new();
    for _ in 0..500 {
        calls.push(tokio::spawn(c.registry().get::<Cart>("user/ann").add().into_future()));
        sleep(MILLISECOND).await;
    }
    leave.await.unwrap().unwrap();
    let results = try_join_all(calls).await.unwrap();
    assert_eq!(Vec::from_iter(results.into_iter().filter_map(Result::err)), []);
}

#[tokio::test(start_paused = true)]
async fn changes_of_three_spawned_rivals_reach_the_holder_of_the_name() {
    let network = Network::new();
    let nodes = network.cluster(["a", "b", "c"], |node| node).await;
    for (index, from) in nodes.iter().enumerate() {
        let to = &nodes[(index + 1) % 3];
        network.hub().delay(from.id(), to.id(), (1 + 4 * index as u32) * MILLISECOND);
    }
    let claim = async |node: &Node, name: String, page: u64| {
        let session = node.spawn::<Session>((), ()).await.unwrap();
        session.visit(page).await.unwrap();
        node.registry().register(&*name, &session).await.is_ok()
    };
    let mut rivals = Vec::new();
    for round in 0..30 {
        let name = format!("game/{round}");
        let claims =
            (0..3).map(|page| claim(&nodes[(round + page) % 3], name.clone(), page as u64));
        let registered = futures_util::future::join_all(claims).await;
        rivals.push((name, registered.into_iter().filter(|has_name| *has_name).count() as u64));
    }

    pass(10).await;
    assert!(rivals.iter().any(|(_, count)| *count == 3), "no name had three rivals");
    for (name, count) in rivals {
        assert_eq!(nodes[0].registry().get::<Session>(&*name).visit(9).await, Ok(count + 1));
    }
}

#[tokio::test(start_paused = true)]
async fn both_nodes_log_the_same_outcome_of_a_conflict() {
    let log = Log::capture();
    let network = Network::new();
    let [a, b] =
        network.cluster(["a", "b"], |node| node.child::<Cart>(()).child::<Session>(())).await;
    a.supervisor().ensure::<Cart>("cart/7", ()).await.unwrap();
    a.supervisor().ensure::<Session>("ann", ()).await.unwrap();
    network.partition(&[&a], &[&b]);
    pass(10).await;

    network.heal();
    pass(10).await;
    assert_eq!(log.counts("has merged the loser's state"), [1, 1]);
    assert_eq!(log.counts("has discarded the loser's state"), [1, 1]);
    assert_eq!(a.stats().totals.lost_states + b.stats().totals.lost_states, 1);
}

/// A killed machine and a partition look alike to the majority, but not to the others.
#[tokio::test(start_paused = true)]
async fn only_the_isolated_node_keeps_reporting_a_long_partition() {
    let network = Network::new();
    let [a, b, c] = network.cluster(["a", "b", "c"], |node| node.child::<waiter>(())).await;
    a.supervisor().ensure::<waiter>("daily", ()).await.unwrap();
    a.wait_converged().await.unwrap();

    network.partition(&[&a], &[&b, &c]);
    pass(6 * 60).await;
    assert_eq!(codes(&a).await, ["members-down"]);
    assert_eq!(codes(&b).await, [""; 0]);

    network.heal();
    pass(10).await;
    assert_eq!(codes(&a).await, [""; 0]);
}
