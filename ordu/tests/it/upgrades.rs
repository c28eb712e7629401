//! Children and entities that move between releases of their code, with callers of each release.

use std::time::Duration;

use ordu::store::MemoryStore;
use ordu::{CallError, CallFailure, Context, Node, NodeBuilder, Process, Upgrade};
use serde::{Deserialize, Serialize};

use crate::harness::{Network, pass, started};

#[derive(Default, Serialize, Deserialize)]
enum Status {
    #[default]
    Open,
    Paid,
}

#[derive(Default, Serialize, Deserialize)]
struct Old {
    euros: u64,
    status: Status,
}

#[ordu::process(kind = "order")]
impl Old {
    fn add(&mut self, euros: u64) -> u64 {
        self.euros += euros;
        self.euros
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
enum SortedStatus {
    Cancelled,
    #[default]
    Open,
    Paid,
}

/// Has one more field, variant and method, and no declaration.
#[derive(Default, Serialize, Deserialize)]
struct Extended {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    coupons: Vec<u8>,
    euros: u64,
    status: SortedStatus,
}

#[ordu::process(kind = "order")]
impl Extended {
    #[ordu(name = "add")]
    fn pay(&mut self, #[serde(default)] tip: u64, euros: u64) -> u64 {
        self.euros += euros + tip;
        self.euros
    }

    fn redeem(&mut self, coupon: u8) -> (Vec<u8>, SortedStatus) {
        self.coupons.push(coupon);
        (self.coupons.clone(), self.status.clone())
    }

    async fn cancel(&mut self, cx: &mut Context<Self>) {
        self.status = SortedStatus::Cancelled;
        cx.sleep(Duration::from_secs(2)).await;
    }
}

#[derive(Default, Serialize, Deserialize)]
struct InCents {
    cents: u64,
}

#[ordu::process(kind = "order", version = 2)]
impl InCents {
    fn add(&mut self, euros: u64) -> u64 {
        self.add_cents(100 * euros) / 100
    }

    fn add_cents(&mut self, cents: u64) -> u64 {
        self.cents += cents;
        self.cents
    }
}

impl Upgrade for InCents {
    type Previous = Old;

    fn upgrade(old: Old) -> Self {
        Self { cents: 100 * old.euros }
    }

    fn downgrade(&self) -> Option<Old> {
        Some(Old { euros: self.cents / 100, status: Status::Open })
    }
}

/// Runs the order as a child, or as an entity if there is a store.
struct Releases {
    network: Network,
    store: Option<MemoryStore>,
}

impl Releases {
    fn of_children() -> Self {
        Self { network: Network::new(), store: None }
    }

    fn of_children_and_entities() -> [Self; 2] {
        [Self::of_children(), Self { store: Some(MemoryStore::default()), ..Self::of_children() }]
    }

    async fn start<P: Process<Env = (), Args = ()> + Default>(
        &self,
        node: NodeBuilder,
    ) -> (Node, P::Handle) {
        let node = started(match &self.store {
            Some(store) => node.store(store.clone()).shards(1).entity::<P>(()),
            None => node.kind::<P>(()),
        })
        .await;
        pass(2).await;
        let order = match &self.store {
            Some(_) => node.entity::<P>("order/7"),
            None => node.supervisor("default").get::<P>("order/7"),
        };
        (node, order)
    }

    /// Starts the node `old` with an order of one euro.
    async fn old_node(&self) -> (Node, OldHandle) {
        let (node, order) = self.start::<Old>(self.network.node("old")).await;
        if self.store.is_none() {
            node.supervisor("default").ensure::<Old>("order/7", ()).await.unwrap();
        }
        assert_eq!(order.add(1).await, Ok(1));
        (node, order)
    }

    async fn join<P: Process<Env = (), Args = ()> + Default>(
        &self,
        name: &str,
    ) -> (Node, P::Handle) {
        self.start::<P>(self.network.node(name).seeds(["old"])).await
    }

    /// Stops `node` in the worst way that the state must survive.
    async fn stop(&self, node: Node) {
        match self.store {
            Some(_) => node.abort().await,
            None => node.leave().await.unwrap(),
        }
        pass(30).await;
    }
}

async fn empty(node: &Node) {
    node.admin().drain(node.id()).await.unwrap();
    node.admin().uncordon(node.id()).await.unwrap();
}

async fn undecodable(node: &Node) -> String {
    let problems = node.health().await.problems;
    problems.iter().find(|problem| problem.code() == "undecodable").unwrap().to_string()
}

#[tokio::test(start_paused = true)]
async fn old_code_keeps_a_new_field_after_a_leave_or_a_failover() {
    for releases in Releases::of_children_and_entities() {
        let (old, by_old) = releases.old_node().await;
        let (new, by_new) = releases.join::<Extended>("new").await;
        let error = by_new.redeem(1).await.unwrap_err();
        let CallError::Failed { failure, .. } = &error else { panic!("{error}") };
        assert!(matches!(failure, CallFailure::UnknownMethod { .. }), "{error}");
        assert_eq!(by_new.pay(0, 1).await, Ok(2));
        empty(&old).await;
        assert_eq!(by_old.add(1).await, Ok(3));
        assert_eq!(by_new.redeem(2).await, Ok((vec![2], SortedStatus::Open)));
        releases.stop(new).await;
        assert_eq!(by_old.add(1).await, Ok(4));
        let (_next, by_new) = releases.join::<Extended>("next").await;
        empty(&old).await;
        assert_eq!(by_new.redeem(3).await, Ok((vec![2, 3], SortedStatus::Open)));
        assert_eq!(by_new.pay(0, 0).await, Ok(4));
    }
}

#[tokio::test(start_paused = true)]
async fn unreadable_state_is_kept_and_reported() {
    for releases in Releases::of_children_and_entities() {
        let (old, by_old) = releases.old_node().await;
        let (new, by_new) = releases.join::<Extended>("new").await;
        empty(&old).await;
        by_new.cancel().await.unwrap();
        releases.stop(new).await;
        assert!(by_old.add(1).await.unwrap_err().is_safe_to_retry());
        let text = undecodable(&old).await;
        for part in ["kind \"order\"", "order/7", "Old", "status", "Cancelled"] {
            assert!(text.contains(part), "{text}");
        }
        let (_next, by_new) = releases.join::<Extended>("next").await;
        empty(&old).await;
        assert_eq!(by_new.pay(0, 0).await, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn messages_of_an_unreadable_state_are_counted_when_it_is_dropped() {
    let releases = Releases::of_children();
    let (old, by_old) = releases.old_node().await;
    let (new, by_new) = releases.join::<Extended>("new").await;
    empty(&old).await;
    by_new.cancel().deliver().await.unwrap();
    pass(1).await;
    for _ in 0..3 {
        by_new.pay(0, 1).deliver().await.unwrap();
    }
    releases.stop(new).await;
    assert_eq!(old.dropped_messages(), 0);
    by_old.as_handle().terminate().await.unwrap();
    pass(30).await;
    assert_eq!(old.dropped_messages(), 3);
}

#[tokio::test(start_paused = true)]
async fn higher_version_rolls_out_and_back_but_never_with_a_loss() {
    for releases in Releases::of_children_and_entities() {
        let (old, by_old) = releases.old_node().await;
        let (new, by_new) = releases.join::<InCents>("new").await;
        let kind = if releases.store.is_some() { "order/shard" } else { "order" };
        for (percent, euros) in [(100, 3), (0, 5), (100, 7)] {
            old.admin().set_rollout(kind, percent).await.unwrap();
            pass(5).await;
            let runs_new_code = by_new.add_cents(0).await.is_ok();
            assert_eq!(runs_new_code, percent == 100);
            by_new.add(1).deliver().await.unwrap();
            assert_eq!(by_old.add(1).await, Ok(euros));
        }
        assert_eq!(by_new.add_cents(50).await, Ok(750));
        releases.stop(new).await;
        assert!(by_old.add(1).await.unwrap_err().is_safe_to_retry());
        assert!(undecodable(&old).await.contains("version 2"));
        let (_next, by_new) = releases.join::<InCents>("next").await;
        assert_eq!(by_new.add_cents(0).await, Ok(750));
    }
}

#[tokio::test(start_paused = true)]
async fn upgrade_refuses_a_field_that_it_would_drop() {
    let releases = Releases::of_children();
    let old = started(releases.network.node("old").kind::<Extended>(())).await;
    let order = old.supervisor("default").ensure::<Extended>("order/7", ()).await.unwrap();
    order.redeem(1).await.unwrap();
    let (new, _) = releases.join::<InCents>("new").await;
    old.admin().set_rollout("order", 100).await.unwrap();
    pass(30).await;
    assert!(undecodable(&new).await.contains("`coupons`"));
    assert_eq!(order.redeem(2).await.unwrap().0, [1, 2]);
}

#[derive(Default, Serialize, Deserialize)]
struct OldQueue(Vec<Old>);

#[ordu::process(kind = "order")]
impl OldQueue {
    fn postpone(&mut self, fee: u64) {
        self.0[0].euros += fee;
        self.0.rotate_left(1);
    }
}

#[derive(Serialize, Deserialize)]
struct Queue(Vec<Extended>);

#[ordu::process(kind = "order")]
impl Queue {
    fn new() -> Self {
        let order = |euros| Extended { coupons: vec![1], euros, status: SortedStatus::Open };
        Self(vec![order(10), order(20)])
    }
}

#[tokio::test(start_paused = true)]
async fn field_that_old_code_cannot_follow_is_reported() {
    let releases = Releases::of_children();
    let first = started(releases.network.node("old").kind::<Queue>(())).await;
    first.supervisor("default").ensure::<Queue>("order/7", ()).await.unwrap();
    let (node, queue) = releases.join::<OldQueue>("back").await;
    first.leave().await.unwrap();
    let reported = async |fee| {
        queue.postpone(fee).await.unwrap();
        node.health().await.problems.into_iter().find(|of| of.code() == "unknown-fields")
    };
    assert_eq!(reported(0).await, None);
    let text = reported(1).await.unwrap().to_string();
    for part in ["kind \"order\"", "order/7", "dropped", "`coupons`"] {
        assert!(text.contains(part), "{text}");
    }
}
