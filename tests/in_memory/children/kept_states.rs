//! A state that a running node has finds a place.

use std::assert_matches;
use std::time::Duration;

use ordu::config::Role;
use ordu::error::LeaveError;
use ordu::test::Network;
use ordu::{Blob, Context, Node, NodeBuilder, NodeId, StartReason, SupervisorConfig};
use serde::{Deserialize, Serialize};

use crate::harness::pass;

#[derive(Default, Serialize, Deserialize)]
struct Cart {
    items: u64,
    ballast: Blob,
    /// The encoder refuses a state that is nested too deeply.
    history: Option<Box<Self>>,
    starts: u64,
}

#[ordu::child(kind = "cart")]
impl Cart {
    #[ordu(start)]
    fn start(&mut self) {
        self.starts += 1;
    }

    fn add(&mut self, items: u64) -> u64 {
        self.items += items;
        self.items
    }

    fn starts(&self, cx: &mut Context<Self>) -> (u64, StartReason) {
        (self.starts, cx.start_reason())
    }

    fn grow(&mut self, bytes: usize) {
        self.ballast = vec![1; bytes].into();
    }

    fn nest(&mut self, depth: usize) {
        self.history = None;
        for _ in 0..depth {
            self.history = Some(Box::new(Self { history: self.history.take(), ..Self::default() }));
        }
    }

    async fn take_name(&self, cx: &mut Context<Self>) {
        cx.node().registry().register("own", &cx.handle()).await.unwrap();
    }

    async fn quote(&self, seconds: u64) -> u64 {
        pass(seconds).await;
        self.items
    }
}

fn worker(network: &Network, name: &str) -> NodeBuilder {
    network.node(name).seeds(["a"]).child::<Cart>(())
}

/// Returns carts with one item each.
async fn carts(node: &Node, count: usize) -> Vec<CartHandle> {
    let mut carts = Vec::new();
    for number in 0..count {
        let cart = node.supervisor().ensure::<Cart>(format!("cart/{number}"), ()).await.unwrap();
        assert_eq!(cart.add(1).await, Ok(1));
        carts.push(cart);
    }
    carts
}

async fn intact(node: &Node, count: usize) -> usize {
    let mut intact = 0;
    for number in 0..count {
        let cart = node.supervisor().get::<Cart>(format!("cart/{number}"));
        intact += usize::from(cart.add(0).await == Ok(1));
    }
    intact
}

/// The first holder leaves too before the worker is back.
#[tokio::test(start_paused = true)]
async fn state_and_names_wait_for_the_only_node_of_their_kind() {
    let network = Network::new();
    let [a, b] = network.cluster(["a", "b"], |node| node).await;
    let old = worker(&network, "worker").start().await.unwrap();
    old.wait_converged().await.unwrap();
    let cart = carts(&a, 20).await.remove(0);
    cart.take_name().await.unwrap();
    a.registry().register("given", &cart).await.unwrap();

    let began = tokio::time::Instant::now();
    assert_eq!((old.leave().await, b.leave().await), (Ok(()), Ok(())));
    assert!(began.elapsed() < Duration::from_secs(5), "the leaves wait for nobody");
    pass(600).await;
    let _new = worker(&network, "worker").start().await.unwrap();
    pass(20).await;
    assert_eq!(intact(&a, 20).await, 20);
    for name in ["own", "given"] {
        assert_eq!(a.registry().get::<Cart>(name).add(0).await, Ok(1), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn held_state_beats_a_copy_that_has_started_without_it() {
    let network = Network::new();
    let a = network.node("a").role(Role::Witness).start().await.unwrap();
    let holder = network.node("holder").seeds(["a"]).start().await.unwrap();
    let old = worker(&network, "old").start().await.unwrap();
    pass(2).await;
    carts(&a, 5).await;
    assert_eq!(old.leave().await, Ok(()));

    for other in ["a", "new"] {
        network.hub().cut(holder.id(), &NodeId::new(other).unwrap());
    }
    pass(20).await;
    let _new = worker(&network, "new").start().await.unwrap();
    pass(20).await;
    let cart = a.supervisor().get::<Cart>("cart/0");
    assert_eq!(cart.starts().await, Ok((1, StartReason::FailedOver)));
    network.heal();
    pass(60).await;
    assert_eq!(intact(&a, 5).await, 5);
}

#[tokio::test(start_paused = true)]
async fn drained_member_holds_a_state_if_no_other_can() {
    let network = Network::new();
    let [a, b] = network.cluster(["a", "b"], |node| node.child::<Cart>(())).await;
    carts(&a, 10).await;
    a.admin().drain(a.id()).await.unwrap();
    assert_eq!(b.leave().await, Ok(()));
    a.admin().uncordon(a.id()).await.unwrap();
    pass(10).await;
    assert_eq!(intact(&a, 10).await, 10);
}

/// Each member has room for two of the states.
#[tokio::test(start_paused = true)]
async fn workers_hold_states_before_witnesses_and_clients_never() {
    for (count, on_worker, lost) in [(2, 2, 0), (4, 2, 0), (5, 2, 1)] {
        let network = Network::new();
        let limit = |node: NodeBuilder| node.configure(|it| it.tuning.handover_bytes_max = 25_000);
        let a = limit(network.node("a")).start().await.unwrap();
        let other = |name, role| limit(network.node(name)).seeds(["a"]).role(role).start();
        let witness = other("witness", Role::Witness).await.unwrap();
        let _client = other("client", Role::Client).await.unwrap();
        let old = limit(worker(&network, "old")).start().await.unwrap();
        pass(2).await;
        for cart in carts(&a, count).await {
            cart.grow(10_000).await.unwrap();
        }

        let loss = (0 < lost).then_some(LeaveError::StateLost { children: lost });
        assert_eq!(old.leave().await.err(), loss);
        witness.abort().await;
        let _new = limit(worker(&network, "new")).start().await.unwrap();
        pass(30).await;
        assert_eq!(intact(&a, count).await, on_worker);
    }
}

#[tokio::test(start_paused = true)]
async fn refused_children_take_no_room_from_states() {
    let network = Network::new();
    let [a, b] = network.cluster(["a", "b"], |node| node.child::<Cart>(()).max_children(20)).await;
    carts(&a, 40).await;
    for number in 0..20 {
        let refused = a.supervisor().ensure::<Cart>(format!("visitor/{number}"), ()).await;
        assert!(refused.unwrap_err().is_lack_of_room());
    }
    let _c = worker(&network, "c").max_children(20).start().await.unwrap();
    pass(1).await;
    assert_eq!(a.leave().await, Ok(()));
    assert_eq!((intact(&b, 40).await, b.supervisor().count()), (40, 40));
}

#[tokio::test(start_paused = true)]
async fn start_that_keeps_trying_waits_for_room() {
    let network = Network::new();
    let a = network.node("a").child::<Cart>(()).max_children(1).start().await.unwrap();
    carts(&a, 1).await;
    let named = a.supervisor().ensure::<Cart>("late", ()).keep_trying().into_future();
    let unnamed = a.supervisor().start::<Cart>(()).keep_trying().into_future();
    let join = async {
        pass(60).await;
        worker(&network, "b").start().await.unwrap()
    };
    let (named, unnamed, _b) = tokio::join!(named, unnamed, join);
    assert_matches!((named, unnamed), (Ok(_), Ok(_)));
    assert_eq!(a.supervisor().count(), 3);
}

/// Half of the children belong on the new node, which has room for five.
#[tokio::test(start_paused = true)]
async fn rebalancing_to_a_nearly_full_node_restarts_only_what_fits() {
    let network = Network::new();
    let a = network.node("a").child::<Cart>(()).start().await.unwrap();
    let carts = carts(&a, 100).await;
    let _b = worker(&network, "b").max_children(5).start().await.unwrap();
    pass(120).await;
    let mut restarts = 0;
    for cart in carts {
        restarts += cart.starts().await.unwrap().0 - 1;
    }
    assert_eq!(restarts, 5);
}

#[tokio::test(start_paused = true)]
async fn large_state_moves_in_a_drain_and_in_a_leave() {
    let network = Network::new();
    let [a, b] = network.cluster(["a", "b"], |node| node.child::<Cart>(())).await;
    let cart = carts(&a, 1).await.remove(0);
    cart.grow(17 << 20).await.unwrap();
    let host = cart.as_handle().process_id().unwrap().node().clone();
    let (first, second) = if host == *a.id() { (a, b) } else { (b, a) };
    first.admin().drain(&host).await.unwrap();
    first.admin().uncordon(&host).await.unwrap();
    assert_eq!(second.leave().await, Ok(()));
    assert_eq!(intact(&first, 1).await, 1);
}

/// The processes do not even restart, and they move once their states can be encoded again.
#[tokio::test(start_paused = true)]
async fn voluntary_move_destroys_no_state_that_cannot_be_encoded() {
    let network = Network::new();
    let a = network.node("a").child::<Cart>(()).start().await.unwrap();
    let carts = carts(&a, 8).await;
    for cart in &carts {
        cart.nest(200).await.unwrap();
    }
    let b = worker(&network, "b").start().await.unwrap();
    pass(60).await;
    a.wait_converged().await.unwrap();
    a.admin().drain(a.id()).await.unwrap_err();
    for cart in &carts {
        assert_eq!(cart.starts().await, Ok((1, StartReason::Fresh)));
        cart.nest(0).await.unwrap();
    }
    assert_eq!(a.leave().await, Ok(()));
    assert_eq!(intact(&b, 8).await, 8);
}

/// A slow reader, which looks like a hung one at first, still gets its answer.
#[tokio::test(start_paused = true)]
async fn reader_that_hangs_in_a_leave_loses_only_its_own_call() {
    for (seconds, is_answered) in [(20, true), (3_600, false)] {
        let network = Network::new();
        let a = network.node("a").child::<Cart>(()).start().await.unwrap();
        let cart = carts(&a, 1).await.remove(0);
        let quote =
            tokio::spawn(cart.quote(seconds).timeout(Duration::from_secs(60)).into_future());
        let b = worker(&network, "b").start().await.unwrap();
        b.wait_ready().await.unwrap();
        assert_eq!(a.leave().await, Ok(()));
        assert_eq!((quote.await.unwrap().is_ok(), intact(&b, 1).await), (is_answered, 1));
    }
}

/// First no node reaches any other. Then only the node of the cart is cut off.
#[tokio::test(start_paused = true)]
async fn exclusive_state_survives_its_lease_unless_the_child_has_run_elsewhere() {
    let network = Network::new();
    let exclusive = |node: NodeBuilder| {
        node.voters(["a", "b", "c"])
            .supervisor(SupervisorConfig::exclusive("one"))
            .child::<Cart>(())
    };
    let mut nodes = network.cluster(["a", "b", "c"], exclusive).await;
    let supervisor = nodes[0].supervisor_named("one").unwrap();
    let cart = supervisor.ensure::<Cart>("cart", ()).keep_trying().await.unwrap();
    for items in 1..=5 {
        assert_eq!(cart.add(1).await, Ok(items));
        network.partition(&[&nodes[0]], &[&nodes[1], &nodes[2]]);
        network.partition(&[&nodes[1]], &[&nodes[2]]);
        pass(5 + 4 * items).await;
        network.heal();
        pass(30).await;
    }
    assert_eq!(cart.add(0).await, Ok(5));

    let process = cart.as_handle().process_id().unwrap();
    nodes.sort_by_key(|node| node.id() != process.node());
    network.partition(&[&nodes[0]], &[&nodes[1], &nodes[2]]);
    pass(30).await;
    network.heal();
    pass(30).await;
    assert_eq!(cart.add(0).await, Ok(0));
}
