//! A child never runs a call without an argument that has a value.

use std::assert_matches;
use std::collections::HashMap;

use ordu::error::CallFailure;
use ordu::test::Network;
use ordu::{CallError, Node};
use serde::{Deserialize, Serialize};

use crate::harness::{codes, pass};

#[derive(Serialize, Deserialize)]
struct OldOrder {
    cents: i64,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum OldPayment {
    Card { cents: i64 },
}

#[derive(Serialize, Deserialize)]
enum OldSpeed {
    Normal,
    #[serde(other)]
    Unknown,
}

#[derive(Default, Serialize, Deserialize)]
struct OldAccount(i64);

#[ordu::child(kind = "account")]
impl OldAccount {
    fn withdraw(&mut self, cents: i64) {
        self.0 -= cents;
    }

    fn order(&mut self, orders: Vec<OldOrder>, _tags: HashMap<String, u8>) {
        self.0 -= orders.iter().map(|order| order.cents).sum::<i64>();
    }

    fn pay(&mut self, payment: OldPayment) {
        let OldPayment::Card { cents } = payment;
        self.0 -= cents;
    }

    fn deposit(&mut self, cents: i64, order: OldOrder) {
        self.0 += cents + order.cents;
    }

    fn refund(&mut self, cents: i64, _reason: String) {
        self.0 += cents;
    }

    fn knows(&self, speed: OldSpeed) -> bool {
        matches!(speed, OldSpeed::Normal)
    }

    fn close(&mut self, _reason: String) {
        self.0 = 0;
    }

    #[ordu(receive)]
    fn receive(&mut self, order: OldOrder) {
        self.0 -= order.cents;
    }

    fn balance(&self) -> i64 {
        self.0
    }
}

#[derive(Serialize, Deserialize)]
struct Order {
    cents: i64,
    #[serde(default)]
    coupon: String,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Payment {
    Card { cents: i64, is_test: bool },
}

#[derive(Serialize, Deserialize)]
enum Speed {
    Express,
}

#[derive(Default, Serialize, Deserialize)]
struct Account(i64);

#[ordu::child(kind = "account")]
impl Account {
    fn withdraw(&mut self, _cents: i64, #[serde(default)] _dry_run: bool) {}

    fn order(&mut self, _orders: Vec<Order>, _tags: HashMap<String, u8>) {}

    fn pay(&mut self, _payment: Payment) {}

    #[ordu(ignorable = ["source", "order.coupon"])]
    fn deposit(&mut self, cents: i64, order: Order, #[serde(default)] _source: String) {
        self.0 += cents + order.cents;
    }

    #[ordu(removed = ["reason"])]
    fn refund(&mut self, cents: i64) {
        self.0 += cents;
    }

    fn knows(&self, _speed: Speed) -> bool {
        true
    }

    fn close(&mut self) {
        self.0 = 0;
    }

    fn balance(&self) -> i64 {
        self.0
    }
}

/// Returns a node that runs the account "ann" as an `A`, and a node that only calls it.
async fn account_and_caller<A: ordu::Child<Env = (), Args = ()>>() -> [Node; 2] {
    let network = Network::new();
    let host = network.node("host").child::<A>(()).start().await.unwrap();
    host.supervisor().ensure::<A>("ann", ()).await.unwrap();
    let caller = network.node("caller").seeds(["host"]).start().await.unwrap();
    caller.wait_converged().await.unwrap();
    [host, caller]
}

fn order(cents: i64, coupon: &str) -> Order {
    Order { cents, coupon: coupon.into() }
}

#[track_caller]
fn assert_refused(outcome: Result<(), CallError>, field: &str) {
    let error = outcome.unwrap_err();
    assert_matches!(error, CallError::Failed { failure: CallFailure::Malformed { .. }, .. });
    assert!(error.is_safe_to_retry(), "{error}");
    assert!(error.to_string().contains(&format!("drops the field `{field}`")), "{error}");
}

#[tokio::test(start_paused = true)]
async fn old_code_refuses_an_unknown_value_at_any_depth() {
    let [old, caller] = account_and_caller::<OldAccount>().await;
    let account = caller.supervisor().get::<Account>("ann");
    assert!(!account.withdraw(100, true).is_deployed());
    assert_refused(account.withdraw(100, true).await, "dry_run");
    let orders = vec![order(1, ""), order(100, "FREE")];
    assert_refused(account.order(orders, HashMap::new()).await, "orders.coupon");
    assert_refused(
        account.pay(Payment::Card { cents: 100, is_test: true }).await,
        "payment.is_test",
    );
    account.withdraw(100, true).send_at_most_once().await.unwrap();
    // A call on the node of the child takes another way.
    assert_refused(old.supervisor().get::<Account>("ann").withdraw(100, true).await, "dry_run");

    assert_eq!(account.balance().await, Ok(0));
    assert!(codes(&old).await.contains(&"undecodable"));
}

#[tokio::test(start_paused = true)]
async fn old_code_runs_a_call_whose_unknown_values_are_blank_or_ignorable() {
    let [old, caller] = account_and_caller::<OldAccount>().await;
    let account = caller.supervisor().get::<Account>("ann");
    assert!(account.withdraw(1, false).is_deployed());
    account.withdraw(1, false).await.unwrap();
    let tags = HashMap::from_iter((0..20).map(|tag| (tag.to_string(), tag)));
    account.order(vec![order(2, "")], tags).await.unwrap();
    account.pay(Payment::Card { cents: 4, is_test: false }).await.unwrap();
    let deposit = account.deposit(100, order(1_000, "FREE"), "web".into());
    assert!(deposit.is_deployed());
    deposit.await.unwrap();
    assert_eq!(account.knows(Speed::Express).await, Ok(false), "the type has a fallback");

    assert_eq!(account.balance().await, Ok(1_093));
    assert!(codes(&old).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn new_code_ignores_only_the_arguments_that_it_lists_as_removed() {
    let [_new, caller] = account_and_caller::<Account>().await;
    let account = caller.supervisor().get::<OldAccount>("ann");
    let refund = account.refund(7, "damaged".into());
    assert!(refund.is_deployed());
    refund.await.unwrap();
    assert!(!account.close("fraud".into()).is_deployed());
    assert_refused(account.close("fraud".into()).await, "reason");

    let account = caller.supervisor().get::<Account>("ann");
    account.deposit(10, order(100, "FREE"), "web".into()).await.unwrap();
    assert!(account.withdraw(1, true).is_deployed());
    assert_eq!(account.balance().await, Ok(117));
}

#[tokio::test(start_paused = true)]
async fn old_code_receives_a_publication_with_an_unknown_field() {
    let [old, caller] = account_and_caller::<OldAccount>().await;
    let account = old.supervisor().get::<OldAccount>("ann");
    old.groups().join("orders", &account).await.unwrap();
    pass(1).await;
    caller.groups().publish_at_most_once("orders", &order(5, "FREE")).await.unwrap();
    pass(1).await;
    assert_eq!(account.balance().await, Ok(-5));
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum NotifyingPayment {
    Card {
        cents: i64,
        #[serde(default = "yes")]
        notifies: bool,
    },
}

fn yes() -> bool {
    true
}

#[derive(Serialize, Deserialize)]
struct Line {
    #[serde(skip_deserializing)]
    computed: u32,
}

/// Has unusual attributes of serde.
#[derive(Default, Serialize, Deserialize)]
struct OddAccount;

#[ordu::child(kind = "account")]
impl OddAccount {
    fn withdraw(&mut self, _cents: i64, #[serde(skip)] _dry_run: bool) {}

    fn pay(&mut self, _payment: NotifyingPayment) {}

    #[ordu(ignorable = ["line"])]
    fn tag(&self, _line: Line, #[serde(flatten)] tags: HashMap<String, u8>) -> usize {
        tags.len()
    }

    fn add(&self, line: Line) -> u32 {
        line.computed
    }
}

#[tokio::test(start_paused = true)]
async fn unusual_attributes_hide_no_drop_and_refuse_no_equal_release() {
    let [_host, caller] = account_and_caller::<OddAccount>().await;
    let other = caller.supervisor().get::<Account>("ann");
    assert_refused(other.withdraw(100, true).await, "dry_run");
    // The default of another field has the same value.
    assert_refused(other.pay(Payment::Card { cents: 100, is_test: true }).await, "payment.is_test");

    let equal = caller.supervisor().get::<OddAccount>("ann");
    assert_eq!(equal.tag(Line { computed: 0 }, [("new".into(), 1)].into()).await, Ok(1));
    assert_eq!(equal.add(Line { computed: 9 }).await, Ok(0));
}
