use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use ordu::error::{NotRunCause, RollbackCause};
use ordu::internal::inspect::Problem;
use ordu::store::Fault;
use ordu::{EntityError, Node, NodeBuilder, Turn};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, interval, sleep};

use super::{HOUR, SECOND, USUAL_DELAY, owner_first, usual_rig};
use crate::harness::{Rig, codes, pass, problems, started, wait_until};
use ordu_tests::harness::telemetry::check;

#[derive(Clone, Default)]
struct Bank {
    deposit_takes: Duration,
    /// Whether a deposit of 13 panics.
    is_unlucky: Arc<AtomicBool>,
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: i64,
    /// The amounts of the deposits, in their order.
    deposits: Vec<i64>,
    /// Each receiver, with its balance after a deposit.
    receipts: Vec<(String, i64)>,
}

#[ordu::entity(kind = "account", env = Bank)]
impl Account {
    fn transfer(&mut self, to: String, amount: i64, cx: &mut Turn<Self>) {
        self.balance -= amount;
        cx.send(cx.entity::<Self>(to).deposit(amount));
    }

    fn transfer_with_receipt(&mut self, to: String, amount: i64, cx: &mut Turn<Self>) {
        self.balance -= amount;
        cx.ask(cx.entity::<Self>(to.as_str()).deposit(amount), cx.handle().receipt(to));
    }

    fn pay_all(&mut self, count: u32, cx: &mut Turn<Self>) {
        for key in 0..count {
            self.transfer(key.to_string(), 1, cx);
        }
    }

    fn pay_in_parts(&mut self, to: String, parts: i64, cx: &mut Turn<Self>) {
        for part in 0..parts {
            self.transfer(to.clone(), 100 + part, cx);
        }
    }

    fn write_to_archive(&mut self, cx: &mut Turn<Self>) {
        cx.send(cx.entity::<Archive>("main").file());
    }

    async fn deposit(&mut self, amount: i64, cx: &mut Turn<Self>) -> i64 {
        if !cx.env().deposit_takes.is_zero() {
            cx.sleep(cx.env().deposit_takes).await;
        }
        assert!(amount != 13 || !cx.env().is_unlucky.load(Relaxed), "13 is unlucky");
        self.deposits.push(amount);
        self.balance += amount;
        self.balance
    }

    #[ordu(reply)]
    fn receipt(&mut self, from: String, balance: i64) {
        self.receipts.push((from, balance));
    }

    async fn hang(&mut self, time: Duration, cx: &mut Turn<Self>) {
        cx.sleep(time).await;
    }

    fn balance(&self) -> i64 {
        self.balance
    }

    fn deposits(&self) -> Vec<i64> {
        self.deposits.clone()
    }

    fn receipts(&self) -> Vec<(String, i64)> {
        self.receipts.clone()
    }
}

/// An account of an earlier release, which has no deposits.
#[derive(Default, Serialize, Deserialize)]
struct OldAccount {
    balance: i64,
}

#[ordu::entity(kind = "account")]
impl OldAccount {}

#[derive(Default, Serialize, Deserialize)]
struct Archive(u64);

#[ordu::entity(kind = "archive")]
impl Archive {
    fn file(&mut self) {
        self.0 += 1;
    }

    fn files(&self) -> u64 {
        self.0
    }
}

impl Bank {
    fn taking(deposit_ms: u64) -> Self {
        Self { deposit_takes: Duration::from_millis(deposit_ms), ..Self::default() }
    }

    fn add_to(&self, builder: NodeBuilder) -> NodeBuilder {
        builder.entity::<Account>(self.clone())
    }

    async fn lone_node(&self) -> (Rig, Node) {
        let rig = usual_rig();
        let node = started(self.add_to(rig.store_node("a"))).await;
        (rig, node)
    }
}

fn account(node: &Node, key: impl ToString) -> AccountHandle {
    node.entity::<Account>(key.to_string())
}

async fn balances(node: &Node, count: u32) -> Vec<i64> {
    try_join_all((0..count).map(|key| account(node, key).balance().into_future())).await.unwrap()
}

/// For 10 s, a shop gets 100 payments a second, and can book 50.
#[tokio::test(start_paused = true)]
async fn busy_shop_is_paid_once_and_answers_meanwhile() {
    let (rig, node) = Bank::taking(20).lone_node().await;
    let mut tick = interval(SECOND / 100);
    for payer in 0..1_000 {
        tick.tick().await;
        account(&node, payer).transfer("shop".into(), 1).await.unwrap();
    }
    let balance = account(&node, "shop").balance().timeout(SECOND / 10).await.unwrap();
    assert!((400..600).contains(&balance), "{balance}");
    assert!(SECOND < node.stats().entities.message_delay);
    pass(15).await;
    assert_eq!(account(&node, "shop").balance().await, Ok(1_000));
    assert_eq!(rig.rows_besides_records().await, 0);
    check(
        &node,
        &[("entity_messages_sent_total", 1_000), ("entity_messages_handled_total", 1_000)],
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn accounts_pay_each_other_across_nodes() {
    let [a, b] = usual_rig().store_pair(|node| Bank::taking(1).add_to(node)).await;
    for _ in 0..100 {
        let pay =
            |payer: u32| account(&a, payer).transfer((payer ^ 1).to_string(), 1).into_future();
        try_join_all((0..10).map(pay)).await.unwrap();
    }
    // Less than the period of the poll, so the hints have arrived.
    sleep(SECOND / 10).await;
    for key in 0..10 {
        assert_eq!(account(&b, key).deposits().await, Ok(vec![1; 100]));
    }
}

#[tokio::test(start_paused = true)]
async fn reopened_account_pays_again_and_in_order() {
    let (_rig, node) = Bank::taking(5_000).lone_node().await;
    let ann = account(&node, "ann");
    for amount in [50, 60, 70] {
        ann.transfer("shop".into(), amount).await.unwrap();
        ann.as_handle().delete().await.unwrap();
    }
    pass(20).await;
    assert_eq!(account(&node, "shop").deposits().await, Ok(vec![50, 60, 70]));
}

#[tokio::test(start_paused = true)]
async fn leave_and_crash_lose_no_committed_message() {
    for is_crash in [false, true] {
        let rig = usual_rig();
        let nodes = rig.store_pair(|node| Bank::taking(30).add_to(node)).await;
        account(&nodes[0], "writer").deposit(1).await.unwrap();
        let [leaving, staying] = owner_first(nodes, "account", "writer").await;
        account(&staying, "writer").pay_all(1_000).await.unwrap();
        if is_crash {
            leaving.abort().await;
        } else {
            assert_eq!(leaving.leave().await, Ok(()));
        }
        pass(15).await;
        assert_eq!(balances(&staying, 1_000).await, [1; 1_000]);
    }
}

#[tokio::test(start_paused = true)]
async fn commit_whose_answer_is_lost_sends_once() {
    let (rig, node) = Bank::default().lone_node().await;
    account(&node, "ann").deposit(5).await.unwrap();
    // Each attempt takes effect long after the receiver has handled the message of the first.
    rig.set_fault(Fault::LoseReply(10 * SECOND));
    let transfer = tokio::spawn(account(&node, "ann").transfer("bob".into(), 5).into_future());
    pass(1).await;
    rig.set_fault(USUAL_DELAY);
    transfer.await.unwrap().unwrap();
    pass(20).await;
    assert_eq!(account(&node, "bob").deposits().await, Ok(vec![5]));
}

#[tokio::test(start_paused = true)]
async fn reply_reaches_only_the_life_that_has_asked() {
    let (rig, node) = Bank::taking(1_000).lone_node().await;
    let ann = account(&node, "ann");
    ann.transfer_with_receipt("bob".into(), 5).await.unwrap();
    pass(2).await;
    assert_eq!(ann.receipts().await, Ok(vec![("bob".into(), 5)]));

    ann.transfer_with_receipt("bob".into(), 6).await.unwrap();
    ann.as_handle().delete().await.unwrap();
    pass(2).await;
    assert_eq!(ann.as_handle().exists().await, Ok(false));

    ann.transfer_with_receipt("bob".into(), 7).await.unwrap();
    ann.as_handle().delete().await.unwrap();
    ann.transfer_with_receipt("bob".into(), 8).await.unwrap();
    pass(3).await;
    assert_eq!(ann.receipts().await, Ok(vec![("bob".into(), 26)]));
    assert_eq!(rig.rows_besides_records().await, 0);
}

#[tokio::test(start_paused = true)]
async fn send_from_outside_waits_for_no_turn_and_keeps_its_order() {
    let node =
        started(Bank::default().add_to(usual_rig().store_node("a")).mailbox_capacity(2)).await;
    let ann = account(&node, "ann");
    for _ in 0..3 {
        tokio::spawn(ann.hang(9 * SECOND).timeout(HOUR).into_future());
    }
    pass(1).await;
    let began = Instant::now();
    for amount in [1, 2, 2, 3] {
        ann.deposit(amount).idempotency_key(amount.to_string()).send().await.unwrap();
    }
    assert!(began.elapsed() < SECOND);
    let reused = ann.deposit(4).idempotency_key("3").send().await;
    assert_eq!(reused, Err(EntityError::NotRun(NotRunCause::IdempotencyKeyReused)));
    pass(30).await;
    assert_eq!(ann.deposits().await, Ok(vec![1, 2, 3]));
}

#[tokio::test(start_paused = true)]
async fn failed_message_holds_back_only_its_sender_and_shows_in_health() {
    let bank = Bank::default();
    bank.is_unlucky.store(true, Relaxed);
    let (rig, node) = bank.lone_node().await;
    let shop = account(&node, "shop");
    for (payer, amount) in [("ann", 1), ("ann", 13), ("ann", 2), ("bob", 3), ("cy", 13), ("cy", 4)]
    {
        account(&node, payer).transfer("shop".into(), amount).await.unwrap();
    }
    pass(600).await;
    assert_eq!(shop.deposits().await, Ok(vec![1, 3]));
    let [Problem::CallsStuck { count: 2, first: oldest, .. }] = &problems(&node).await[..] else {
        panic!("{:?}", problems(&node).await);
    };
    let text = "account \"shop\": message `deposit` from account ann is backing off, 600 s after \
                it fell due: it panicked: 13 is";
    assert!(oldest.to_string().starts_with(text), "{oldest}");
    assert!((13..=26).contains(&oldest.attempts), "{oldest:?}");

    let admin = node.admin().entities("account");
    assert_eq!(admin.discard_call("shop", "no id").await, Ok(false));
    assert_eq!(admin.discard_call("shop", &oldest.id).await, Ok(true));
    assert_eq!(admin.restart_call("shop", &oldest.id).await, Ok(false));
    bank.is_unlucky.store(false, Relaxed);
    let other = node.admin().stuck_calls().remove(0);
    assert_eq!(admin.restart_call("shop", &other.id).await, Ok(true));
    sleep(SECOND / 10).await;
    assert_eq!(shop.deposits().await, Ok(vec![1, 3, 2, 13, 4]));
    assert_eq!((codes(&node).await, rig.rows_besides_records().await), (vec![], 0));
}

#[tokio::test(start_paused = true)]
async fn message_waits_for_a_release_with_its_method() {
    let rig = usual_rig();
    let old = started(rig.store_node("a").entity::<OldAccount>(())).await;
    account(&old, "ann").deposit(5).send().await.unwrap();
    pass(5).await;
    let failed = old.admin().stuck_calls().remove(0);
    assert!(failed.cause.contains("deposit") && failed.what.ends_with("outside"), "{failed}");
    let new = started(Bank::default().add_to(rig.store_node("b")).seeds(["a"])).await;
    old.leave().await.unwrap();
    pass(20).await;
    assert_eq!((account(&new, "ann").balance().await, codes(&new).await), (Ok(5), vec![]));
}

#[tokio::test(start_paused = true)]
async fn message_waits_for_a_node_with_its_kind_and_its_sender_says_so_after_a_restart() {
    let (rig, first) = Bank::default().lone_node().await;
    for _ in 0..2 {
        account(&first, "ann").write_to_archive().await.unwrap();
    }
    first.abort().await;
    let node = started(Bank::default().add_to(rig.store_node("b"))).await;
    pass(10).await;
    let problem = problems(&node).await.remove(0).to_string();
    assert!(problem.contains("archive \"main\"") && problem.contains("no member"), "{problem}");
    let id = node.admin().stuck_calls().remove(0).id;
    assert_eq!(node.admin().entities("archive").discard_call("main", &id).await, Ok(true));
    let _archive = started(rig.store_node("c").entity::<Archive>(()).seeds(["b"])).await;
    pass(10).await;
    assert_eq!((node.entity::<Archive>("main").files().await, codes(&node).await), (Ok(1), vec![]));
}

#[tokio::test(start_paused = true)]
async fn long_backlog_of_one_sender_starves_no_other_sender_and_no_call() {
    let (_rig, node) = Bank::taking(10).lone_node().await;
    let shop = account(&node, "shop");
    account(&node, "ann").pay_in_parts("shop".into(), 2_000).await.unwrap();
    pass(2).await;
    account(&node, "bob").transfer("shop".into(), 1).await.unwrap();
    let reads = join_all((0..100).map(|_| shop.balance().timeout(SECOND / 10).into_future())).await;
    assert!(reads.iter().all(Result::is_ok));
    pass(1).await;
    assert!(shop.deposits().await.unwrap().contains(&1));
    wait_until("the backlog", async || shop.deposits().await.unwrap().len() == 1_000).await;
    pass(20).await;
    let mut deposits = shop.deposits().await.unwrap();
    deposits.retain(|amount| *amount != 1);
    assert_eq!(deposits, Vec::from_iter(100..2_100));
}

#[tokio::test(start_paused = true)]
async fn turn_that_sends_too_much_sends_nothing() {
    let (rig, node) = Bank::default().lone_node().await;
    let error = account(&node, "ann").pay_all(60_000).await.unwrap_err();
    let EntityError::RolledBack { cause: RollbackCause::WritesTooLarge { .. }, .. } = error else {
        panic!("{error}");
    };
    assert_eq!(
        (account(&node, "ann").balance().await, rig.rows_besides_records().await),
        (Ok(0), 0)
    );
}
