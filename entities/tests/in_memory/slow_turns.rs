//! Entities with slow turns: in an overload, in a move, and when their work is dropped.

use std::assert_matches;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use ordu::config::Role;
use ordu::error::{LeaveError, RollbackCause};
use ordu::store::{Fault, MemoryStore};
use ordu::{EntityConfig, EntityError, Later, Node, NodeBuilder, Turn};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::harness::{Counter, CounterHandle, Rig, codes, pass, problems, started};
use ordu_tests::harness::telemetry::Log;
use ordu_tests::harness::telemetry::check;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

/// Counts the charges, as a payment service would.
type Charges = Arc<AtomicUsize>;

#[derive(Default, Serialize, Deserialize)]
struct Customer {
    payments: u64,
    stop_takes: Duration,
}

#[ordu::entity(kind = "customer", env = Charges)]
impl Customer {
    async fn charge(&mut self, takes: Duration, cx: &mut Turn<Self>) {
        cx.env().fetch_add(1, Relaxed);
        // Unlike `cx.sleep`, this stands for any work, and so can outlast the turn timeout.
        cx.clock().sleep(takes).await;
        self.payments += 1;
    }

    fn payments(&self) -> u64 {
        self.payments
    }

    fn charge_soon(&self, takes: Duration, cx: &mut Turn<Self>) {
        cx.set_timer("charge", SECOND, cx.handle().charge(takes));
    }

    fn charge_other(&self, key: String, takes: Duration, cx: &mut Turn<Self>) {
        cx.send(cx.entity::<Self>(key).charge(takes));
    }

    async fn call_clerk(&mut self, clerk: CounterHandle) {
        clerk.hang().send_at_most_once().await.unwrap();
    }

    async fn tip_clerk(&mut self, clerk: CounterHandle) {
        clerk.add(1).send_at_most_once().await.unwrap();
    }

    fn charge_at_stop(&mut self, takes: Duration) {
        self.stop_takes = takes;
    }

    fn start_endless_work(&self) -> Later<()> {
        Later::new(pending())
    }

    fn subscribe(&self, cx: &mut Turn<Self>) -> Later<()> {
        cx.set_periodic_timer("charge", HOUR, cx.handle().charge(Duration::ZERO));
        Later::new(async {})
    }

    #[ordu(stop)]
    async fn stop(&mut self, cx: &mut Turn<Self>) {
        if !self.stop_takes.is_zero() {
            self.charge(self.stop_takes, cx).await;
        }
    }
}

struct Shop {
    rig: Rig,
    store: MemoryStore,
    charges: Charges,
    config: EntityConfig,
    shards: u32,
}

impl Shop {
    fn new(shards: u32) -> Self {
        let rig = Rig::new();
        let store =
            MemoryStore::new().with_faults(rig.runtime(), || Some(Fault::Delay(SECOND / 500)));
        Self { rig, store, charges: Charges::default(), config: EntityConfig::new(), shards }
    }

    fn node(&self, name: &str) -> NodeBuilder {
        let builder = self.rig.node(name).store(self.store.clone()).shards(self.shards);
        builder.entity_with::<Customer>(Arc::clone(&self.charges), self.config)
    }

    /// Returns two nodes once their shards have spread. The first has at least as many.
    async fn pair(&self) -> [Node; 2] {
        let mut nodes = [started(self.node("a")).await, started(self.node("b").seeds(["a"])).await];
        pass(30).await;
        nodes.sort_by_key(|node| std::cmp::Reverse(node.stats().entities.shards));
        nodes
    }

    fn charges(&self) -> usize {
        self.charges.load(Relaxed)
    }
}

fn customer(node: &Node, key: u32) -> CustomerHandle {
    node.entity::<Customer>(key.to_string())
}

fn begin_charge(node: &Node, key: u32, takes: Duration) -> JoinHandle<Result<(), EntityError>> {
    tokio::spawn(customer(node, key).charge(takes).timeout(HOUR).into_future())
}

/// An entity can handle 50 calls a second.
#[tokio::test(start_paused = true)]
async fn overloaded_entity_keeps_answering_and_refuses_the_rest_before_it_runs() {
    for (factor, is_remote) in [(2, true), (10, false)] {
        let shop = Shop::new(1);
        let owner = started(shop.node("a")).await;
        let client = started(shop.rig.node("c").role(Role::Client).seeds(["a"])).await;
        let desk = customer(if is_remote { &client } else { &owner }, 1);
        let mut calls = Vec::new();
        for _ in 0..1_000 * factor {
            calls.push(tokio::spawn(desk.charge(SECOND / 50).into_future()));
            sleep(SECOND / 50 / factor).await;
        }
        let results = try_join_all(calls).await.unwrap();
        let answered = results[results.len() / 2..].iter().flatten().count();
        assert!(450 <= answered, "{answered} of 500 at {factor} times the capacity");
        for error in results.iter().filter_map(|result| result.as_ref().err()) {
            assert!(error.is_overloaded() && error.is_safe_to_retry(), "{error}");
        }
        assert_eq!(shop.charges(), results.iter().flatten().count());
    }
}

#[tokio::test(start_paused = true)]
async fn burst_beyond_the_mailbox_waits_for_room() {
    let shop = Shop::new(1);
    let node = started(shop.node("a").mailbox_capacity(100)).await;
    let calls = (0..1_000).map(|_| customer(&node, 1).charge(Duration::ZERO).into_future());
    try_join_all(calls).await.unwrap();
    assert_eq!(customer(&node, 1).payments().await, Ok(1_000));
}

#[tokio::test(start_paused = true)]
async fn stuck_entities_block_no_neighbour_and_show_in_health_and_metrics() {
    let shop = Shop::new(1);
    let node = started(shop.node("a").mailbox_capacity(5)).await;
    for key in 0..8 {
        for _ in 0..6 {
            begin_charge(&node, key, HOUR);
            sleep(SECOND / 20).await;
        }
    }
    assert_eq!(customer(&node, 8).payments().await, Ok(0));
    assert!(customer(&node, 0).payments().await.unwrap_err().is_overloaded());
    assert_eq!(codes(&node).await, ["slow-queues"]);
    assert!(problems(&node).await[0].to_string().contains("5 for 0 of kind \"customer\""));
    check(&node, &[("mailbox_messages customer", 40), ("mailbox_max_messages customer", 5)]).await;
}

#[tokio::test(start_paused = true)]
async fn leave_lets_running_turns_end_and_their_neighbours_answer_meanwhile() {
    let shop = Shop::new(8);
    let [leaving, staying] = shop.pair().await;
    let calls = Vec::from_iter((0..100).map(|key| begin_charge(&staying, key, 4 * SECOND)));
    pass(1).await;
    let neighbours = async {
        for key in 100..140 {
            sleep(SECOND / 10).await;
            assert_eq!(customer(&staying, key).payments().timeout(SECOND / 2).await, Ok(0));
        }
    };
    assert_eq!(tokio::join!(leaving.leave(), neighbours).0, Ok(()));
    assert!(try_join_all(calls).await.unwrap().iter().all(Result::is_ok));
    assert_eq!(shop.charges(), 100);
}

#[tokio::test(start_paused = true)]
async fn rebalancing_cuts_off_no_turn_even_if_no_moment_is_quiet() {
    let shop = Shop::new(4);
    let a = started(shop.node("a")).await;
    let pay = async |key: u32| {
        pass(key.into()).await;
        for _ in 0..4 {
            begin_charge(&a, key, 40 * SECOND).await.unwrap().unwrap();
        }
    };
    let join = async {
        pass(20).await;
        let b = started(shop.node("b").seeds(["a"])).await;
        pass(120).await;
        assert_eq!(b.stats().entities.shards, 2);
    };
    tokio::join!(join_all((0..20).map(pay)), join);
    assert_eq!(shop.charges(), 80);
}

#[tokio::test(start_paused = true)]
async fn leave_gives_stop_hooks_its_grace() {
    let shop = Shop::new(1);
    let [leaving, staying] = shop.pair().await;
    customer(&staying, 1).charge_at_stop(40 * SECOND).await.unwrap();
    assert_eq!(leaving.leave().timeout(60 * SECOND).await, Ok(()));
    assert_eq!(customer(&staying, 1).payments().await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn leave_that_cuts_a_turn_off_says_so_also_if_the_shard_was_already_moving() {
    for is_moving in [false, true] {
        let log = Log::capture();
        let shop = Shop::new(1);
        let [leaving, staying] = shop.pair().await;
        let call = begin_charge(&staying, 7, 50 * SECOND);
        pass(1).await;
        if is_moving {
            leaving.admin().drain(leaving.id()).timeout(5 * SECOND).await.unwrap_err();
        }
        let began = Instant::now();
        let result = leaving.leave().timeout(8 * SECOND).await;
        assert_eq!(result, Err(LeaveError::CutOff { turns: 1, messages: 0 }));
        assert_eq!(began.elapsed().as_secs(), 6);
        assert_eq!(log.counts("kind=\"customer\" key=7 cause=\"its shard had to move"), [1]);
        call.await.unwrap().unwrap();
        assert_eq!(customer(&staying, 7).payments().await, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn leave_keeps_the_messages_to_entities() {
    let shop = Shop::new(1);
    let [leaving, staying] = shop.pair().await;
    for _ in 0..10 {
        customer(&staying, 1).charge_other("2".into(), 10 * SECOND).await.unwrap();
    }
    assert_eq!((leaving.leave().await, leaving.stats().dropped_messages), (Ok(()), 0));
    pass(100).await;
    assert_eq!((shop.charges(), customer(&staying, 2).payments().await), (10, Ok(10)));
}

#[tokio::test(start_paused = true)]
async fn stuck_child_delays_no_message_to_another() {
    let shop = Shop::new(1);
    let owner = started(shop.node("a")).await;
    let other = started(shop.rig.node("b").mailbox_capacity(1).seeds(["a"])).await;
    let stuck = other.spawn::<Counter>((), ()).await.unwrap();
    let free = owner.spawn::<Counter>((), ()).await.unwrap();
    for _ in 0..10 {
        customer(&owner, 1).call_clerk(stuck.clone()).await.unwrap();
        customer(&owner, 1).tip_clerk(free.clone()).await.unwrap();
    }
    pass(1).await;
    assert_eq!(free.add(0).await, Ok(10));
}

#[tokio::test(start_paused = true)]
async fn leave_that_drops_messages_to_a_child_says_so() {
    let shop = Shop::new(1);
    let leaving = started(shop.node("a")).await;
    let other = started(shop.rig.node("b").mailbox_capacity(1).seeds(["a"])).await;
    let clerk = other.spawn::<Counter>((), ()).await.unwrap();
    for _ in 0..10 {
        customer(&other, 1).call_clerk(clerk.clone()).await.unwrap();
    }
    let result = leaving.leave().await;
    let Err(LeaveError::CutOff { turns: 0, messages }) = result else { panic!("{result:?}") };
    assert_eq!(leaving.stats().dropped_messages, messages as u64);
    pass(100).await;
    assert_eq!(leaving.stats().dropped_messages, messages as u64);
}

#[tokio::test(start_paused = true)]
async fn each_dropped_turn_message_and_task_has_a_log_line_and_a_metric() {
    let log = Log::capture();
    let config = EntityConfig::new().turn_timeout(2 * SECOND).sleep_after(9 * SECOND);
    let node = started(Shop { config, ..Shop::new(1) }.node("a")).await;
    let error = customer(&node, 1).charge(HOUR).await.unwrap_err();
    let expected = RollbackCause::TimedOut { timeout: 2 * SECOND };
    assert_matches!(error, EntityError::RolledBack { cause, .. } if cause == expected);
    let clerk = node.supervisor().get::<Counter>("nobody");
    customer(&node, 2).call_clerk(clerk).await.unwrap();
    customer(&node, 3).start_endless_work().await.unwrap_err();
    pass(10).await;
    for line in [
        "is not undone kind=\"customer\" key=1 cause=\"its turn did not end within 2s",
        "dropped a message kind=\"customer\" key=2 cause=\"it was for ",
        "dropped a task kind=\"customer\" key=3 cause=\"its caller has stopped waiting",
    ] {
        assert_eq!(log.counts(line), [1], "{line}");
    }
    let totals = node.stats().totals;
    assert_eq!(
        [totals.dropped_turns, totals.dropped_tasks, node.stats().dropped_messages],
        [1, 1, 1]
    );
}

/// A turn that sets a periodic timer must first read that timer's row.
#[tokio::test(start_paused = true)]
async fn later_reply_that_times_out_while_its_turn_waits_for_the_store_leaves_nothing() {
    let mut shop = Shop::new(1);
    let delay = || Some(Fault::Delay(SECOND / 5));
    shop.store = MemoryStore::new().with_faults(shop.rig.runtime(), delay);
    let node = started(shop.node("a")).await;
    customer(&node, 1).subscribe().await.unwrap();
    for _ in 0..3 {
        pass(5).await;
        customer(&node, 1).subscribe().timeout(SECOND / 10).await.unwrap_err();
    }
    pass(5).await;
    let dropped = node.stats().totals.dropped_tasks;
    node.leave().await.unwrap();
    assert_eq!((dropped, node.stats().totals.dropped_tasks), (3, 3));
}

#[tokio::test(start_paused = true)]
async fn stale_reads_spare_the_round_trip_and_see_each_write() {
    let shop = Shop::new(1);
    let node = started(shop.node("a")).await;
    let payments = || customer(&node, 1).payments();
    payments().await.unwrap();
    payments().await.unwrap();
    customer(&node, 1).charge(Duration::ZERO).await.unwrap();
    for (call, is_instant) in [(payments().max_staleness(SECOND), true), (payments(), false)] {
        let began = Instant::now();
        assert_eq!((call.await, began.elapsed().is_zero()), (Ok(1), is_instant));
    }
}

#[tokio::test(start_paused = true)]
async fn kind_limits_its_timers_in_all_shards_together() {
    let shop = Shop { config: EntityConfig::new().max_concurrent_timers(3), ..Shop::new(8) };
    let node = started(shop.node("a")).await;
    for key in 0..20 {
        customer(&node, key).charge_soon(10 * SECOND).await.unwrap();
    }
    for charges in [3, 6, 9] {
        pass(9).await;
        assert_eq!(shop.charges(), charges);
    }
}

#[tokio::test(start_paused = true)]
async fn write_creates_an_entity_even_without_a_change() {
    let node = started(Shop::new(1).node("a")).await;
    let customer = customer(&node, 1);
    assert_eq!(customer.as_handle().exists().await, Ok(false));
    for takes in [Duration::ZERO, SECOND, Duration::ZERO] {
        customer.charge_at_stop(takes).await.unwrap();
        assert_eq!(customer.as_handle().exists().await, Ok(true));
        assert_eq!(node.entity_keys::<Customer>(None, 9).await.unwrap().len(), 1);
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Reminder {
    is_sent: bool,
}

#[ordu::entity(kind = "reminder")]
impl Reminder {
    async fn send_after(&mut self, delay: Duration, cx: &mut Turn<Self>) {
        cx.sleep(delay).await;
        self.is_sent = true;
    }

    fn reply_after(&self, delay: Duration, cx: &Turn<Self>) -> Later<()> {
        Later::new(cx.sleep(delay))
    }
}

#[tokio::test(start_paused = true)]
async fn sleep_beyond_the_turn_timeout_fails_at_once_and_names_the_timer() {
    let reminder = ordu::test::entity::<Reminder>(()).await;
    let began = Instant::now();
    let error = reminder.send_after(HOUR).await.unwrap_err();
    assert!(error.to_string().contains("use `cx.set_timer`") && error.is_permanent(), "{error}");
    assert!(began.elapsed() < SECOND);

    assert_eq!(reminder.send_after(SECOND).await, Ok(()));
    assert_eq!(reminder.reply_after(HOUR).timeout(2 * HOUR).await, Ok(()));
}
