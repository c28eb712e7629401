//! Children that move between releases of their code, with callers of each release.

use ordu::{CallError, CallFailure, Node, Process, Upgrade};
use serde::{Deserialize, Serialize};

use crate::cluster::started;
use crate::virtual_cluster::{Network, pass};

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

    fn cancel(&mut self) {
        self.status = SortedStatus::Cancelled;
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

/// Starts the node `old` with an order of one euro.
async fn old_node(network: &Network) -> (Node, OldHandle) {
    let node = started(network.node("old").kind::<Old>(())).await;
    let order = node.supervisor("default").ensure::<Old>("order/7", ()).await.unwrap();
    assert_eq!(order.add(1).await, Ok(1));
    (node, order)
}

async fn join<P: Process<Env = ()>>(network: &Network, name: &str) -> (Node, P::Handle) {
    let node = started(network.node(name).kind::<P>(()).seeds(["old"])).await;
    pass(2).await;
    let order = node.supervisor("default").get::<P>("order/7");
    (node, order)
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
async fn old_code_keeps_a_new_field_after_a_failover() {
    let network = Network::new();
    let (old, by_old) = old_node(&network).await;
    let (new, by_new) = join::<Extended>(&network, "new").await;
    let error = by_new.redeem(1).await.unwrap_err();
    assert!(matches!(error, CallError::Failed { failure: CallFailure::UnknownMethod { .. }, .. }));
    assert_eq!(by_new.pay(0, 1).await, Ok(2));
    empty(&old).await;
    assert_eq!(by_old.add(1).await, Ok(3));
    assert_eq!(by_new.redeem(2).await, Ok((vec![2], SortedStatus::Open)));
    new.abort().await;
    pass(10).await;
    assert_eq!(by_old.add(1).await, Ok(4));
    let (_next, by_new) = join::<Extended>(&network, "next").await;
    empty(&old).await;
    assert_eq!(by_new.redeem(3).await, Ok((vec![2, 3], SortedStatus::Open)));
    assert_eq!(by_new.pay(0, 0).await, Ok(4));
}

#[tokio::test(start_paused = true)]
async fn unreadable_state_is_kept_and_reported() {
    let network = Network::new();
    let (old, by_old) = old_node(&network).await;
    let (new, by_new) = join::<Extended>(&network, "new").await;
    empty(&old).await;
    by_new.cancel().await.unwrap();
    new.abort().await;
    pass(30).await;
    assert!(by_old.add(1).await.unwrap_err().is_safe_to_retry());
    let text = undecodable(&old).await;
    for part in ["kind \"order\"", "order/7", "Old", "status", "Cancelled"] {
        assert!(text.contains(part), "{text}");
    }
    let (_next, by_new) = join::<Extended>(&network, "next").await;
    assert_eq!(by_new.pay(0, 0).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn higher_version_rolls_out_and_back_but_never_with_a_loss() {
    let network = Network::new();
    let (old, by_old) = old_node(&network).await;
    let (new, by_new) = join::<InCents>(&network, "new").await;
    for (percent, node, euros) in [(100, &new, 3), (0, &old, 5), (100, &new, 7)] {
        old.admin().set_rollout("order", percent).await.unwrap();
        pass(5).await;
        assert_eq!(by_old.process_id().unwrap().node(), node.id());
        by_new.add(1).deliver().await.unwrap();
        assert_eq!(by_old.add(1).await, Ok(euros));
    }
    assert_eq!(by_new.add_cents(50).await, Ok(750));
    new.abort().await;
    pass(30).await;
    assert!(undecodable(&old).await.contains("version 2"));
    let (_next, by_new) = join::<InCents>(&network, "next").await;
    assert_eq!(by_new.add_cents(0).await, Ok(750));
}

#[tokio::test(start_paused = true)]
async fn upgrade_refuses_a_field_that_it_would_drop() {
    let network = Network::new();
    let old = started(network.node("old").kind::<Extended>(())).await;
    let order = old.supervisor("default").ensure::<Extended>("order/7", ()).await.unwrap();
    order.redeem(1).await.unwrap();
    let (new, _) = join::<InCents>(&network, "new").await;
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
    let network = Network::new();
    let first = started(network.node("old").kind::<Queue>(())).await;
    first.supervisor("default").ensure::<Queue>("order/7", ()).await.unwrap();
    let (node, queue) = join::<OldQueue>(&network, "back").await;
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
