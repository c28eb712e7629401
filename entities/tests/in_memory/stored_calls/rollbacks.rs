//! A turn is a transaction: `Ok` commits it, and `Err` rolls it back.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use ordu::error::{NotRunCause, RollbackCause};
use ordu::{EntityError, Log, Map, Node, Turn};
use serde::{Deserialize, Serialize};

use crate::harness::{Rig, codes, pass, started};
use crate::stored_calls::{SECOND, usual_rig};

/// Counts the runs of `deposit`, including those that are rolled back.
type Runs = Arc<AtomicU32>;

/// Hides the `Result` from the macro.
type Booked = Result<(), Refusal>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
enum Refusal {
    #[error("too little money")]
    Overdrawn,
    #[error("the account is frozen")]
    Frozen,
}

#[derive(Debug, Serialize, Deserialize)]
struct OnlyDebug(u32);

#[derive(Serialize, Deserialize)]
struct Opaque;

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Misuse {
    SendWithTimeout,
    SendWithKey,
    TimerWithTimeout,
    TimerWithKey,
    AskWithoutError,
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
    is_frozen: bool,
    failed_logins: u32,
    replies: Vec<Booked>,
    payees: Map<String, u64>,
    statement: Log<String>,
}

#[ordu::entity(kind = "account", env = Runs)]
impl Account {
    fn deposit(&mut self, amount: u64, cx: &mut Turn<Self>) -> Booked {
        cx.env().fetch_add(1, Ordering::Relaxed);
        self.balance += amount;
        self.check()
    }

    fn check(&self) -> Booked {
        if self.is_frozen { Err(Refusal::Frozen) } else { Ok(()) }
    }

    async fn pay_each(&mut self, payees: Vec<String>, cx: &mut Turn<Self>) -> Result<(), Refusal> {
        for payee in payees {
            self.payees.insert(payee.clone(), 60).await;
            self.statement.append(payee.clone());
            self.balance = self.balance.checked_sub(60).ok_or(Refusal::Overdrawn)?;
            cx.send(cx.entity::<Self>(payee).deposit(60));
        }
        Ok(())
    }

    async fn pay_in_task(&mut self, cx: &mut Turn<Self>) {
        self.balance -= 60;
        let payment = cx.entity::<Self>("bob").deposit(60);
        tokio::spawn(payment.into_future()).await.unwrap().ok();
    }

    fn ask_bob(&mut self, cx: &mut Turn<Self>) {
        cx.ask(cx.entity::<Self>("bob").deposit(60), cx.handle().answered());
    }

    #[ordu(reply)]
    fn answered(&mut self, reply: Booked) -> Booked {
        self.replies.push(reply);
        self.check()
    }

    fn plan_bonus(&mut self, cx: &mut Turn<Self>) {
        cx.set_timer("bonus", SECOND, cx.handle().deposit(60));
    }

    fn plan_optional_bonuses(&mut self, cx: &mut Turn<Self>) {
        cx.send(cx.handle().deposit(60).ignore_error());
        cx.set_timer("bonus", SECOND, cx.handle().deposit(60).ignore_error());
        cx.set_periodic_timer("interest", 10 * SECOND, cx.handle().deposit(1).ignore_error());
    }

    fn fail_to_close(&mut self, deletes: bool, cx: &mut Turn<Self>) -> Booked {
        self.payees.clear();
        self.statement.keep_last(0);
        cx.cancel_timer("bonus");
        cx.set_timer("farewell", SECOND, cx.handle().deposit(1));
        if deletes {
            cx.delete();
        }
        Err(Refusal::Frozen)
    }

    fn fail_to_log_in(&mut self, counts: bool, cx: &mut Turn<Self>) -> Result<(), String> {
        self.failed_logins += 1;
        if counts {
            cx.commit_on_error();
        }
        Err(format!("failed login {}", self.failed_logins))
    }

    fn fail_with_debug(&mut self) -> Result<(), OnlyDebug> {
        self.balance += 1;
        Err(OnlyDebug(7))
    }

    fn fail_without_text(&mut self) -> Result<(), Opaque> {
        self.balance += 1;
        Err(Opaque)
    }

    fn misuse(&mut self, misuse: Misuse, cx: &mut Turn<Self>) {
        self.balance += 1;
        let call = cx.handle().deposit(60);
        match misuse {
            Misuse::SendWithTimeout => cx.send(call.timeout(SECOND)),
            Misuse::SendWithKey => cx.send(call.idempotency_key("key")),
            Misuse::TimerWithTimeout => cx.set_timer("bonus", SECOND, call.timeout(SECOND)),
            Misuse::TimerWithKey => cx.set_timer("bonus", SECOND, call.idempotency_key("key")),
            Misuse::AskWithoutError => cx.ask(call.ignore_error(), cx.handle().answered()),
        }
    }

    fn set_frozen(&mut self, is_frozen: bool) {
        self.is_frozen = is_frozen;
    }

    fn balance(&self) -> u64 {
        self.balance
    }

    fn replies(&self) -> Vec<Booked> {
        self.replies.clone()
    }

    /// Returns the payees according to the map, and according to the log.
    async fn payees(&self) -> [Vec<String>; 2] {
        let mapped = self.payees.iter().take(10).await.into_iter().map(|(payee, _)| payee);
        let logged = self.statement.latest(10).await.into_iter().map(|(_, payee)| payee);
        [mapped.collect(), logged.collect()]
    }
}

/// A later release, in which new accounts start frozen.
#[derive(Serialize, Deserialize)]
struct CautiousAccount {
    is_frozen: bool,
}

impl Default for CautiousAccount {
    fn default() -> Self {
        Self { is_frozen: true }
    }
}

#[ordu::entity(kind = "account")]
impl CautiousAccount {
    fn is_frozen(&self) -> bool {
        self.is_frozen
    }
}

struct Bank {
    rig: Rig,
    node: Node,
    runs: Runs,
    ann: AccountHandle,
    bob: AccountHandle,
}

/// Ann has a balance of 100, and Bob's account is empty and frozen.
async fn bank() -> Bank {
    let rig = usual_rig();
    let runs = Runs::default();
    let node = started(rig.store_node("a").entity::<Account>(runs.clone())).await;
    let [ann, bob] = ["ann", "bob"].map(|key| node.entity::<Account>(key));
    ann.deposit(100).await.unwrap().unwrap();
    bob.set_frozen(true).await.unwrap();
    runs.store(0, Ordering::Relaxed);
    Bank { rig, node, runs, ann, bob }
}

/// Checks that health reports the call `what` while `account` is frozen, and then unfreezes it.
async fn expect_report_and_unfreeze(node: &Node, account: &AccountHandle, what: &str) {
    pass(5).await;
    assert_eq!(codes(node).await, ["calls-stuck"]);
    let stuck = node.admin().stuck_calls().remove(0);
    assert!(stuck.what.contains(what) && stuck.cause.contains("the account is frozen"), "{stuck}");
    assert!(2 <= stuck.attempts, "{stuck:?}");
    account.set_frozen(false).await.unwrap();
    pass(20).await;
    assert_eq!(node.health().await.problems, []);
}

#[tokio::test(start_paused = true)]
async fn error_rolls_back_state_messages_and_entries() {
    let Bank { rig, node, ann, .. } = bank().await;
    let payees = vec!["cynthia".into(), "dominic".into()];
    assert_eq!(ann.pay_each(payees).await, Ok(Err(Refusal::Overdrawn)));
    pass(5).await;
    assert_eq!(ann.balance().await, Ok(100));
    assert_eq!(node.entity::<Account>("cynthia").balance().await, Ok(0));
    assert!(!rig.stores_text("cynthia").await);

    assert_eq!(ann.pay_each(vec!["eve".into()]).await, Ok(Ok(())));
    assert_eq!(ann.payees().await.unwrap(), [["eve"], ["eve"]]);
}

#[tokio::test(start_paused = true)]
async fn error_rolls_back_removals_timers_and_deletion() {
    for deletes in [false, true] {
        let Bank { ann, .. } = &bank().await;
        ann.pay_each(vec!["eve".into()]).await.unwrap().unwrap();
        ann.plan_bonus().await.unwrap();
        assert_eq!(ann.fail_to_close(deletes).await, Ok(Err(Refusal::Frozen)));
        pass(30).await;
        assert_eq!(ann.balance().await, Ok(100));
        assert_eq!(ann.payees().await.unwrap(), [["eve"], ["eve"]]);
    }
}

#[tokio::test(start_paused = true)]
async fn error_behind_an_alias_rolls_back_only_its_own_turn_of_a_commit() {
    let Bank { bob, .. } = &bank().await;
    let (_, accepted, _, refused) =
        tokio::join!(bob.set_frozen(false), bob.deposit(1), bob.set_frozen(true), bob.deposit(60));
    assert_eq!([accepted, refused], [Ok(Ok(())), Ok(Err(Refusal::Frozen))]);
    assert_eq!(bob.balance().await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn errors_without_display_roll_back_and_are_named() {
    let Bank { node, ann, bob, .. } = &bank().await;
    ann.fail_with_debug().send().await.unwrap();
    bob.fail_without_text().send().await.unwrap();
    pass(5).await;
    assert_eq!([ann.balance().await, bob.balance().await], [Ok(100), Ok(0)]);
    let stuck = node.admin().stuck_calls();
    for text in ["OnlyDebug(7)", "Opaque"] {
        assert!(stuck.iter().any(|call| call.cause.ends_with(text)), "{stuck:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn error_of_a_message_is_reported_and_retried() {
    let Bank { node, ann, bob, .. } = &bank().await;
    ann.pay_each(vec!["bob".into()]).await.unwrap().unwrap();
    expect_report_and_unfreeze(node, bob, "message `deposit`").await;
    assert_eq!(bob.balance().await, Ok(60));
}

#[tokio::test(start_paused = true)]
async fn error_of_a_timer_is_reported_and_retried() {
    let Bank { node, bob, .. } = &bank().await;
    bob.plan_bonus().await.unwrap();
    expect_report_and_unfreeze(node, bob, "timer \"bonus\"").await;
    assert_eq!(bob.balance().await, Ok(60));
}

#[tokio::test(start_paused = true)]
async fn error_of_a_reply_method_is_reported_and_retried() {
    let Bank { node, ann, bob, .. } = &bank().await;
    bob.set_frozen(false).await.unwrap();
    ann.set_frozen(true).await.unwrap();
    ann.ask_bob().await.unwrap();
    expect_report_and_unfreeze(node, ann, "`answered`").await;
    assert_eq!(ann.replies().await.unwrap(), [Ok(())]);
    assert_eq!(bob.balance().await, Ok(60));
}

#[tokio::test(start_paused = true)]
async fn ask_gets_the_error_as_its_reply() {
    let Bank { node, runs, ann, bob, .. } = &bank().await;
    ann.ask_bob().await.unwrap();
    pass(30).await;
    assert_eq!(ann.replies().await.unwrap(), [Err(Refusal::Frozen)]);
    assert_eq!(bob.balance().await, Ok(0));
    assert_eq!(runs.load(Ordering::Relaxed), 1);
    assert_eq!(node.admin().entities("account").read("ann").await.unwrap().calls, []);
}

#[tokio::test(start_paused = true)]
async fn retry_with_an_idempotency_key_gets_the_same_error_after_a_crash() {
    let Bank { rig, node, runs, bob, .. } = bank().await;
    assert_eq!(bob.deposit(60).idempotency_key("gift").await, Ok(Err(Refusal::Frozen)));
    node.abort().await;
    let node = started(rig.store_node("b").entity::<Account>(runs.clone())).await;
    let bob = node.entity::<Account>("bob");
    bob.set_frozen(false).await.unwrap();
    assert_eq!(bob.deposit(60).idempotency_key("gift").await, Ok(Err(Refusal::Frozen)));
    assert_eq!(runs.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn idempotency_key_keeps_an_error_from_before_the_entity_existed() {
    let Bank { node, .. } = &bank().await;
    let eve = node.entity::<Account>("eve");
    let pay = || eve.pay_each(vec!["ann".into()]).idempotency_key("rent");
    assert_eq!(pay().await, Ok(Err(Refusal::Overdrawn)));
    pass(600).await;
    assert_eq!(eve.as_handle().exists().await, Ok(false));
    assert_eq!(pay().await, Ok(Err(Refusal::Overdrawn)));
    eve.deposit(100).await.unwrap().unwrap();
    assert_eq!(pay().await, Ok(Err(Refusal::Overdrawn)));
}

#[tokio::test(start_paused = true)]
async fn commit_on_error_applies_to_one_turn_and_settles_a_message() {
    let Bank { node, ann, .. } = &bank().await;
    assert_eq!(ann.fail_to_log_in(true).await, Ok(Err("failed login 1".into())));
    assert_eq!(ann.fail_to_log_in(false).await, Ok(Err("failed login 2".into())));
    ann.fail_to_log_in(true).send().await.unwrap();
    pass(30).await;
    assert_eq!(ann.fail_to_log_in(false).await, Ok(Err("failed login 3".into())));
    assert_eq!(node.admin().stuck_calls(), []);
}

#[tokio::test(start_paused = true)]
async fn ignored_error_is_not_retried_and_a_periodic_timer_goes_on() {
    let Bank { node, runs, bob, .. } = &bank().await;
    bob.deposit(60).ignore_error().send().await.unwrap();
    bob.plan_optional_bonuses().await.unwrap();
    pass(25).await;
    assert_eq!(runs.load(Ordering::Relaxed), 5, "two messages, a timer and two periods");
    assert_eq!(node.health().await.problems, []);
    bob.set_frozen(false).await.unwrap();
    pass(30).await;
    assert_eq!(bob.balance().await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn options_that_would_be_ignored_are_refused() {
    let Bank { ann, .. } = &bank().await;
    for (misuse, advice) in [
        (Misuse::SendWithTimeout, "remove its timeout"),
        (Misuse::SendWithKey, "remove its idempotency key"),
        (Misuse::TimerWithTimeout, "remove its timeout"),
        (Misuse::TimerWithKey, "remove its idempotency key"),
        (Misuse::AskWithoutError, "remove `ignore_error`"),
    ] {
        let error = ann.misuse(misuse).await.unwrap_err();
        assert_matches!(error, EntityError::RolledBack { .. });
        assert!(error.to_string().contains(advice), "{error}");
    }
    let error = ann.deposit(60).ignore_error().await.unwrap_err();
    assert_matches!(error, EntityError::NotRun(NotRunCause::Invalid { .. }));
    pass(5).await;
    assert_eq!(ann.balance().await, Ok(100));
}

#[tokio::test(start_paused = true)]
async fn write_from_a_spawned_task_is_refused_and_fails_its_turn() {
    let Bank { ann, bob, .. } = &bank().await;
    bob.set_frozen(false).await.unwrap();
    let error = ann.pay_in_task().await.unwrap_err();
    let EntityError::RolledBack { cause: RollbackCause::Failed { reason }, .. } = error else {
        panic!("{error:?}");
    };
    assert!(reason.contains("use `cx.send` or `cx.ask`"), "{reason}");
    assert_eq!([ann.balance().await, bob.balance().await], [Ok(100), Ok(0)]);
}

#[tokio::test(start_paused = true)]
async fn only_a_successful_write_outlasts_a_new_default() {
    let Bank { rig, node, .. } = bank().await;
    node.entity::<Account>("written").set_frozen(false).await.unwrap();
    node.entity::<Account>("read").balance().await.unwrap();
    node.entity::<Account>("refused").fail_with_debug().await.unwrap().unwrap_err();
    node.leave().await.unwrap();
    let node = started(rig.store_node("b").entity::<CautiousAccount>(())).await;
    for (key, is_new) in [("written", false), ("read", true), ("refused", true)] {
        assert_eq!(node.entity::<CautiousAccount>(key).is_frozen().await, Ok(is_new), "{key}");
    }
}
