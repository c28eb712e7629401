// The releases of an order, and the tests that hold for both a child and an entity. The including
// module defines the attribute `actor`, the trait `Flavor`, and how its `Releases` run an order.

use std::time::Duration;

use ordu::{  Node, NodeBuilder, Upgrade};
use serde::{Deserialize, Serialize};

use crate::harness::{Rig, pass, started};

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

#[actor(kind = "order")]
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

#[actor(kind = "order")]
impl Extended {
    #[ordu(name = "add")]
    fn pay(&mut self, #[serde(default)] tip: u64, euros: u64) -> u64 {
        self.euros += euros + tip;
        self.euros
    }

    #[allow(deprecated, reason = "these bytes are a list of numbers")]
    fn redeem(&mut self, coupon: u8) -> (Vec<u8>, SortedStatus) {
        self.coupons.push(coupon);
        (self.coupons.clone(), self.status.clone())
    }

    async fn cancel(&mut self) {
        self.status = SortedStatus::Cancelled;
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}

#[derive(Default, Serialize, Deserialize)]
struct InCents {
    cents: u64,
}

#[actor(kind = "order", version = 2)]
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

impl Releases {
    /// Starts the node `old` with an order of one euro.
    async fn old_node(&self) -> (Node, OldHandle) {
        let (node, order) = self.start_old(self.rig.node("old")).await;
        assert_eq!(order.add(1).await, Ok(1));
        (node, order)
    }

    async fn join<P: Flavor<Env = ()>>(&self, name: &str) -> (Node, P::Handle) {
        self.start::<P>(self.rig.node(name).seeds(["old"])).await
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
    let releases = Releases::new();
    let (old, by_old) = releases.old_node().await;
    let (new, by_new) = releases.join::<Extended>("new").await;
    let error = by_new.redeem(1).await.unwrap_err();
    assert!(error.is_safe_to_retry() && error.to_string().contains("has no method"), "{error}");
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

#[tokio::test(start_paused = true)]
async fn unreadable_state_is_kept_and_reported() {
    let releases = Releases::new();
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

#[tokio::test(start_paused = true)]
async fn higher_version_rolls_out_and_back_but_never_with_a_loss() {
    let releases = Releases::new();
    let (old, by_old) = releases.old_node().await;
    let (new, by_new) = releases.join::<InCents>("new").await;
    for (percent, euros) in [(100, 3), (0, 5), (100, 7)] {
        old.admin().set_rollout(ROLLOUT_KIND, percent).await.unwrap();
        pass(5).await;
        let runs_new_code = by_new.add_cents(0).await.is_ok();
        assert_eq!(runs_new_code, percent == 100);
        add_euro(&by_new).await;
        assert_eq!(by_old.add(1).await, Ok(euros));
    }
    assert_eq!(by_new.add_cents(50).await, Ok(750));
    releases.stop(new).await;
    assert!(by_old.add(1).await.unwrap_err().is_safe_to_retry());
    assert!(undecodable(&old).await.contains("version 2"));
    let (_next, by_new) = releases.join::<InCents>("next").await;
    assert_eq!(by_new.add_cents(0).await, Ok(750));
}
