//! The order as a child.

use ordu::{Child as Flavor, child as actor};

include!("orders.rs");

const ROLLOUT_KIND: &str = "order";

struct Releases {
    rig: Rig,
}

impl Releases {
    fn new() -> Self {
        Self { rig: Rig::new() }
    }

    async fn start<P: Flavor<Env = ()>>(&self, node: NodeBuilder) -> (Node, P::Handle) {
        let node = started(node.child::<P>(())).await;
        pass(2).await;
        let order = node.supervisor().get::<P>("order/7");
        (node, order)
    }

    async fn start_old(&self, node: NodeBuilder) -> (Node, OldHandle) {
        let (node, order) = self.start::<Old>(node).await;
        node.supervisor().ensure::<Old>("order/7", ()).await.unwrap();
        (node, order)
    }

    /// A leave is the worst stop that the state of a child survives.
    async fn stop(&self, node: Node) {
        node.leave().await.unwrap();
        pass(30).await;
    }
}

async fn add_euro(order: &InCentsHandle) {
    order.add(1).deliver_at_most_once().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn messages_of_an_unreadable_state_are_counted_when_it_is_dropped() {
    let releases = Releases::new();
    let (old, by_old) = releases.old_node().await;
    let (new, by_new) = releases.join::<Extended>("new").await;
    empty(&old).await;
    by_new.cancel().deliver_at_most_once().await.unwrap();
    pass(1).await;
    for _ in 0..3 {
        by_new.pay(0, 1).deliver_at_most_once().await.unwrap();
    }
    releases.stop(new).await;
    assert_eq!(old.stats().dropped_messages, 0);
    by_old.as_handle().terminate().await.unwrap();
    pass(30).await;
    assert_eq!(old.stats().dropped_messages, 3);
}

#[tokio::test(start_paused = true)]
async fn upgrade_refuses_a_field_that_it_would_drop() {
    let releases = Releases::new();
    let old = started(releases.rig.node("old").child::<Extended>(())).await;
    let order = old.supervisor().ensure::<Extended>("order/7", ()).await.unwrap();
    order.redeem(1).await.unwrap();
    let (new, _) = releases.join::<InCents>("new").await;
    old.admin().set_rollout("order", 100).await.unwrap();
    pass(30).await;
    assert!(undecodable(&new).await.contains("`coupons`"));
    assert_eq!(order.redeem(2).await.unwrap().0, [1, 2]);
}

#[derive(Default, Serialize, Deserialize)]
struct OldQueue(Vec<Old>);

#[ordu::child(kind = "order")]
impl OldQueue {
    fn charge(&mut self, fee: u64) {
        self.0[0].euros += fee;
    }
}

#[derive(Serialize, Deserialize)]
struct Queue(Vec<Extended>);

#[ordu::child(kind = "order")]
impl Queue {
    fn new() -> Self {
        let order = |euros| Extended { coupons: vec![1], euros, status: SortedStatus::Open };
        Self(vec![order(10), order(20)])
    }
}

#[tokio::test(start_paused = true)]
async fn misread_field_that_a_child_overwrites_is_reported() {
    let releases = Releases::new();
    let first = started(releases.rig.node("old").child::<Queue>(())).await;
    first.supervisor().ensure::<Queue>("order/7", ()).await.unwrap();
    let (node, queue) = releases.join::<OldQueue>("back").await;
    first.leave().await.unwrap();
    let reported = async |fee| {
        queue.charge(fee).await.unwrap();
        node.health().await.problems.into_iter().find(|of| of.code() == "misread-data")
    };
    assert_eq!(reported(0).await, None);
    let text = reported(1).await.unwrap().to_string();
    for part in ["kind \"order\"", "order/7", "overwritten", "`coupons`"] {
        assert!(text.contains(part), "{text}");
    }
}
