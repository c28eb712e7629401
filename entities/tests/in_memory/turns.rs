//! Entities, on a store in memory.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use ordu::config::Role;
use ordu::error::{NotRunCause, UnknownCause};
use ordu::internal::store::{Commit, HeartbeatUpdate, Key, Read, Row, Shard};
use ordu::store::{Fault, MemoryStore, Store};
use ordu::{Blob, CallError, EntityError, Later, Node, NodeBuilder, Turn};
use serde::{Deserialize, Serialize};

use crate::harness::{Rig, codes, pass, started};
use ordu_tests::harness::telemetry::check;

const SECOND: Duration = Duration::from_secs(1);

/// What the tallies have done outside their state, and whether their timers fail.
#[derive(Default)]
struct Outside {
    wakes: usize,
    sleeps: usize,
    alarms: usize,
    is_broken: bool,
}

#[derive(Default, Serialize, Deserialize)]
struct Tally {
    sum: u64,
    text: String,
}

#[ordu::entity(kind = "tally", env = Arc<Mutex<Outside>>)]
impl Tally {
    #[ordu(start)]
    fn wake(&self, cx: &mut Turn<Self>) {
        if cx.key().as_bytes() == b"self-arming" {
            cx.set_timer("once", 100 * SECOND, cx.handle().alarm());
        }
        cx.env().lock().unwrap().wakes += 1;
    }

    #[ordu(stop)]
    fn sleep(&self, cx: &Turn<Self>) {
        cx.env().lock().unwrap().sleeps += 1;
    }

    fn add(&mut self, more: u64) -> u64 {
        self.sum += more;
        self.sum
    }

    fn sum(&self) -> u64 {
        self.sum
    }

    fn slow_sum(&self, cx: &Turn<Self>) -> Later<u64> {
        let sum = self.sum;
        Later::new(cx.sleep(SECOND).map(move |()| sum))
    }

    /// Adds 1, tells `to` and a group, and then ends as `end` says.
    async fn tell(&mut self, to: TallyHandle, end: String, cx: &mut Turn<Self>) {
        self.sum += 1;
        cx.send(to.add(1));
        cx.node().groups().publish_at_most_once("sums", &self.sum).await.unwrap();
        match &*end {
            "panicked" => panic!("on demand"),
            "refused" => cx.fail("refused"),
            "over the limit" => self.text = "x".repeat(3 << 20),
            "did not end" => std::future::pending().await,
            _ => (),
        }
    }

    async fn ask(&self, other: TallyHandle) -> Result<u64, EntityError> {
        other.sum().await
    }

    async fn tell_process(&mut self, to: MeterHandle, cx: &mut Turn<Self>) {
        self.sum += 1;
        to.add(1).send_at_most_once().await.unwrap();
        cx.node().groups().publish_at_most_once("sums", &self.sum).await.unwrap();
    }

    async fn ask_process(&self, other: MeterHandle) -> Result<u64, CallError> {
        other.add(self.sum).await
    }

    fn scatter(&mut self, count: u32, cx: &mut Turn<Self>) {
        for key in 0..count {
            cx.send(cx.entity::<Self>(format!("t{key}")).ask(cx.handle()));
        }
    }

    fn leak(&mut self, to: MeterHandle, cx: &mut Turn<Self>) -> Later<()> {
        cx.fail("on demand");
        Later::new(to.add(1).send_at_most_once().map(drop))
    }

    fn arm_leak(&mut self, to: MeterHandle, cx: &mut Turn<Self>) {
        cx.set_timer("leaking", SECOND, cx.handle().leak(to));
    }

    fn arm(&mut self, name: String, seconds: u32, cx: &mut Turn<Self>) {
        match &*name {
            "periodic" => cx.set_periodic_timer(&name, seconds * SECOND, cx.handle().alarm()),
            "robust" => cx.set_timer(&name, seconds * SECOND, cx.handle().add(100)),
            _ => cx.set_timer(&name, seconds * SECOND, cx.handle().alarm()),
        }
    }

    fn disarm(&mut self, name: String, cx: &mut Turn<Self>) {
        cx.cancel_timer(&name);
    }

    fn alarm(&mut self, cx: &mut Turn<Self>) {
        self.sum += 1 + cx.missed_periods();
        let mut outside = cx.env().lock().unwrap();
        outside.alarms += 1;
        if outside.is_broken {
            cx.fail("broken");
        }
    }
}

#[derive(Default)]
struct Meter(u64);

#[ordu::child(kind = "meter", stateless)]
impl Meter {
    fn add(&mut self, more: u64) -> u64 {
        self.0 += more;
        self.0
    }

    fn sum(&self) -> u64 {
        self.0
    }
}

/// A rig whose nodes run tallies.
struct TallyApp {
    rig: Rig,
    outside: Arc<Mutex<Outside>>,
}

impl TallyApp {
    fn new() -> Self {
        Self { rig: Rig::new(), outside: Arc::default() }
    }

    fn node(&self, name: &str) -> NodeBuilder {
        self.rig.store_node(name).entity::<Tally>(Arc::clone(&self.outside))
    }

    /// Also returns the node `a`, and its tally `7` with the sum 1.
    async fn with_tally() -> (Self, Node, TallyHandle) {
        let app = Self::new();
        let node = started(app.node("a")).await;
        let tally = node.entity::<Tally>("7");
        assert_eq!(tally.add(1).await, Ok(1));
        (app, node, tally)
    }

    fn outside(&self) -> std::sync::MutexGuard<'_, Outside> {
        self.outside.lock().unwrap()
    }

    async fn record(&self, key: &str) -> Option<Blob> {
        let read = Read::record(Shard::new("tally", 0, 1), Key::new(key));
        self.rig.store.read(&[read]).await.unwrap().remove(0).into_bytes()
    }
}

#[tokio::test(start_paused = true)]
async fn idle_entity_sleeps_and_a_read_wakes_it_without_a_write() {
    let (app, node, tally) = TallyApp::with_tally().await;
    pass(63).await;
    assert_eq!((app.outside().sleeps, node.stats().entities.awake), (1, 0));

    // An inspection leaves nothing in memory.
    assert!(!node.admin().entities("tally").locate("7").await.unwrap().presence.is_awake);
    assert!(node.admin().entities("tally").read("new").await.unwrap().is_absent());
    pass(2).await;
    assert_eq!((app.outside().wakes, node.stats().entities.awake), (1, 0));

    assert_eq!(tokio::join!(tally.slow_sum(), tally.sum()), (Ok(1), Ok(1)));
    assert_eq!(node.entity::<Tally>("new").sum().await, Ok(0));
    assert_eq!((app.outside().wakes, node.stats().entities.committed_records), (3, 1));
    assert_eq!(node.leave().await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn metrics_count_entities_and_their_errors() {
    let (app, node, tally) = TallyApp::with_tally().await;
    let arm = |key| node.entity::<Tally>(key).arm("once".into(), 9).into_future();
    try_join_all(["x", "y"].map(arm)).await.unwrap();
    pass(2).await;
    check(&node, &[("shards", 1), ("entities_awake", 3), ("entity_calls_stuck", 0)]).await;
    check(&node, &[("commit_duration_seconds_count", 2), ("committed_records_total", 3)]).await;
    app.outside().is_broken = true;
    tally.alarm().await.unwrap_err();
    app.rig.store.open(&[Shard::new("tally", 0, 1)], 1).await.unwrap();
    pass(10).await;
    check(&node, &[("entity_calls_stuck", 2), ("shard_fences_total", 1)]).await;
    app.rig.set_fault(Fault::Refuse);
    tally.add(1).await.unwrap_err();
    check(
        &node,
        &[("call_errors_total rolled_back", 1), ("call_errors_total store_unavailable", 1)],
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn no_call_is_lost_if_entities_sleep_at_once() {
    let app = TallyApp::new();
    let node = started(app.node("a").max_awake_bytes(0)).await;
    app.rig.set_fault(Fault::Delay(SECOND / 100));
    let calls = (0..200).map(async |number: u32| {
        tokio::time::sleep(number * SECOND / 140).await;
        node.entity::<Tally>("7").add(1).await.unwrap()
    });
    assert_eq!(join_all(calls).await, Vec::from_iter(1..=200));
    assert!(10 < app.outside().sleeps);
}

#[tokio::test(start_paused = true)]
async fn memory_store_conforms() {
    let rig = Rig::new();
    let slow = |delay| rig.store.with_faults(rig.runtime(), move || Some(Fault::Delay(delay)));
    ordu::store::conformance::check(&slow(3 * SECOND), &slow(2 * SECOND)).await.unwrap();
    ordu::store::conformance::check_expected_rows(&slow(SECOND)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn failed_turn_leaves_no_trace() {
    let (app, node, tally) = TallyApp::with_tally().await;
    let other = node.entity::<Tally>("other");
    let mut sums = node.groups().subscribe::<u64>("sums").await.unwrap();
    app.rig.set_fault(Fault::Delay(SECOND / 100));
    let process = node.spawn::<Meter>((), ()).await.unwrap();
    tally.arm_leak(process.clone()).await.unwrap();
    for end in ["panicked", "refused", "over the limit", "did not end"] {
        // The turn before it has not committed yet, and must stay.
        let failing = tally.tell(other.clone(), end.into()).timeout(99 * SECOND);
        let error = tokio::join!(biased; tally.add(10), failing).1.unwrap_err();
        assert!(error.is_safe_to_retry() && error.to_string().contains(end), "{error}");
    }
    tally.tell(other.clone(), String::new()).await.unwrap();
    assert_eq!((sums.next().await, other.sum().await), (Some(Ok(42)), Ok(1)));
    assert_eq!(process.sum().await, Ok(0));
    let circle = tally.ask(tally.clone()).await;
    assert_matches!(circle, Ok(Err(EntityError::NotRun(NotRunCause::WouldDeadlock { .. }))));
}

#[tokio::test(start_paused = true)]
async fn nothing_leaves_while_the_store_fails_and_all_continues_afterwards() {
    for fault in [Fault::Refuse, Fault::LoseReply(SECOND), Fault::Delay(99 * SECOND)] {
        let (app, node, tally) = TallyApp::with_tally().await;
        let process = node.spawn::<Meter>((), ()).await.unwrap();
        let mut sums = node.groups().subscribe::<u64>("sums").await.unwrap();
        let client = started(app.rig.node("c").role(Role::Client).seeds(["a"])).await;
        app.rig.set_fault(fault);
        let tell =
            || client.entity::<Tally>("7").tell_process(process.clone()).idempotency_key("once");
        let error = tell().await.unwrap_err();
        assert!(
            matches!(error, EntityError::Unknown(UnknownCause::StoreUnavailable { .. })),
            "{error}"
        );
        assert!(tally.sum().await.is_err() && tally.ask_process(process.clone()).await.is_err());
        assert_eq!((process.sum().await, sums.next().now_or_never()), (Ok(0), None));
        assert_eq!(codes(&node).await, ["store-unavailable"]);

        app.rig.set_fault(None);
        tell().timeout(30 * SECOND).await.unwrap();
        assert_eq!((sums.next().await, process.sum().await), (Some(Ok(2)), Ok(1)));
        assert_eq!(tally.add(1).await, Ok(3));
        pass(200).await;
        assert_eq!((tally.sum().await, codes(&node).await), (Ok(3), vec![]));
    }
}

#[tokio::test(start_paused = true)]
async fn call_takes_effect_once_if_the_owner_dies_between_commit_and_reply() {
    let (app, a, _) = TallyApp::with_tally().await;
    let b = started(app.node("b").seeds(["a"])).await;
    let before = app.record("7").await;
    app.rig.set_fault(Fault::LoseReply(Duration::ZERO));
    let call = tokio::spawn(b.entity::<Tally>("7").add(1).timeout(30 * SECOND).into_future());
    pass(1).await;
    assert_ne!(app.record("7").await, before);
    a.abort().await;
    app.rig.set_fault(None);
    assert_eq!((call.await.unwrap(), b.entity::<Tally>("7").sum().await), (Ok(2), Ok(2)));
}

/// Safety does not depend on the heartbeats, so the test hides them.
#[tokio::test(start_paused = true)]
async fn two_owners_share_one_history_and_both_progress() {
    let (app, _, a) = TallyApp::with_tally().await;
    let store = app.rig.store.clone();
    tokio::spawn(async move {
        let mut removed = Vec::new();
        loop {
            let notes = store.heartbeat(&HeartbeatUpdate { record: None, removed }).await.unwrap();
            removed = notes.into_iter().map(|(member, _)| member).collect();
            tokio::time::sleep(SECOND / 50).await;
        }
    });
    tokio::time::sleep(SECOND / 4).await;
    let b = started(app.node("b")).await.entity::<Tally>("7");
    assert_eq!((b.add(1).await, a.sum().await), (Ok(2), Ok(2)));
    app.rig.set_fault(Fault::Delay(SECOND / 50));
    let add = async |tally: &TallyHandle| {
        for _ in 0..200 {
            tally.add(1).await.unwrap();
        }
    };
    tokio::join!(add(&a), add(&b));
    assert_eq!(a.sum().await, Ok(402));
    // The idle survivor finds the timer that the other side has set.
    app.rig.set_fault(None);
    b.arm("once".into(), 5).await.unwrap();
    b.as_handle().node().abort().await;
    pass(10).await;
    assert_eq!(app.outside().alarms, 1);
}

#[tokio::test(start_paused = true)]
async fn timers_wake_entities_and_fire_late_after_an_outage() {
    let (app, a, tally) = TallyApp::with_tally().await;
    for (name, seconds) in [("periodic", 100), ("once", 5), ("once", 170), ("canceled", 9)] {
        tally.arm(name.into(), seconds).await.unwrap();
    }
    tally.disarm("canceled".into()).await.unwrap();
    let arm = |key: u32| a.entity::<Tally>(format!("t{key}")).arm("once".into(), 300).into_future();
    try_join_all((0..700).map(arm)).await.unwrap();
    for (seconds, alarms) in [(99, 0), (2, 1), (70, 2)] {
        pass(seconds).await;
        assert_eq!(app.outside().alarms, alarms);
    }
    a.abort().await;
    pass(350).await;
    let b = started(app.node("b")).await;
    pass(5).await;
    assert_eq!(app.outside().alarms, 703);
    assert_eq!(b.entity::<Tally>("7").sum().await, Ok(7));
}

#[tokio::test(start_paused = true)]
async fn failing_timer_is_retried_ever_later_and_blocks_no_other() {
    let (app, node, tally) = TallyApp::with_tally().await;
    app.outside().is_broken = true;
    tally.arm("once".into(), 1).await.unwrap();
    tally.arm("robust".into(), 99).await.unwrap();
    pass(100).await;
    // With jitter, the seventh attempt comes after 32 to 63 s, and the eighth after 64 to 127 s.
    assert!((7..=8).contains(&app.outside().alarms));
    assert_eq!((tally.sum().await, codes(&node).await), (Ok(101), vec!["calls-stuck"]));
    app.outside().is_broken = false;
    pass(132).await;
    assert_eq!((tally.sum().await, codes(&node).await), (Ok(102), vec![]));
}

#[tokio::test(start_paused = true)]
async fn deleted_entity_is_unlisted_and_its_record_goes_later() {
    let (app, node, tally) = TallyApp::with_tally().await;
    tally.arm("once".into(), 9).await.unwrap();
    try_join_all(["x", "y", "z"].map(|key| node.entity::<Tally>(key).add(1).into_future()))
        .await
        .unwrap();
    assert_eq!(
        (tally.as_handle().delete().await, tally.as_handle().delete().await),
        (Ok(true), Ok(false))
    );
    let first = node.entity_keys::<Tally>(None, 2).await.unwrap();
    let second = node.entity_keys::<Tally>(first.last().cloned(), 2).await.unwrap();
    let keys: BTreeSet<_> = first.iter().chain(&second).map(|key| key.as_bytes()[0]).collect();
    assert_eq!((keys, second.len()), ((*b"xyz").into(), 1));
    pass(601).await;
    assert_eq!((app.record("7").await, app.outside().alarms), (None, 0));
    assert_eq!(tally.add(5).await, Ok(5));
}

#[tokio::test(start_paused = true)]
async fn undecodable_record_fails_its_own_calls_and_stays() {
    let (app, node, tally) = TallyApp::with_tally().await;
    let mut renamed = app.record("7").await.unwrap().to_vec();
    let field = renamed.windows(3).position(|bytes| bytes == b"sum").unwrap();
    renamed[field] = b'g';
    for bytes in [Blob::from(renamed), Blob::from("noise")] {
        let shard = Shard::new("tally", 0, 1);
        let epoch = app.rig.store.open(std::slice::from_ref(&shard), 1).await.unwrap()[0];
        let record = Row { bytes: bytes.clone(), due: None, is_listed: true };
        let writes = vec![(shard.record_id(Key::new("7")), Some(record))];
        app.rig.store.commit(&[Commit::new(shard, epoch, 1, writes)]).await.unwrap();
        node.entity::<Tally>("8").add(1).await.unwrap();
        let error = tally.add(1).await.unwrap_err();
        assert!(error.is_safe_to_retry() && error.to_string().contains("cannot decode"), "{error}");
        assert_eq!(app.record("7").await, Some(bytes));
        assert_eq!(codes(&node).await, ["undecodable"]);
    }
}

#[tokio::test(start_paused = true)]
async fn start_refuses_a_store_that_does_not_fit() {
    let (app, ..) = TallyApp::with_tally().await;
    for (builder, advice) in [
        (app.rig.node("b").entity::<Tally>(Arc::default()), "add `.store(..)`"),
        (app.node("c").shards(2), "set `.shards(1)`"),
        (app.node("d").cluster("other"), "its own store"),
    ] {
        let error = builder.start().await.unwrap_err().to_string();
        assert!(error.contains(advice), "{error}");
    }

    // A silent store may be the right one, so the node starts, and learns the truth later.
    app.rig.set_fault(Fault::Delay(99 * SECOND));
    let node = app.node("e").shards(2).start().await.unwrap();
    app.rig.set_fault(None);
    let error = node.wait_ready().await.unwrap_err().to_string();
    assert!(error.contains("set `.shards(1)`"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn shard_does_not_continue_on_another_store() {
    let (app, a, _) = TallyApp::with_tally().await;
    let b = app.node("b").store(MemoryStore::new()).seeds(["a"]).start().await.unwrap();
    pass(1).await;
    a.abort().await;
    let error = b.entity::<Tally>("7").sum().timeout(60 * SECOND).await.unwrap_err();
    assert!(error.to_string().contains("another store"), "{error}");
    assert!(format!("{:?}", b.health().await).contains("another store"));
}

#[tokio::test(start_paused = true)]
async fn call_is_not_answered_from_another_store() {
    let app = TallyApp::new();
    let a = started(app.node("a")).await;
    let b = started(app.node("b").store(MemoryStore::new())).await;
    let y = started(app.rig.node("y").role(Role::Client).seeds(["a"])).await;
    let z = started(app.rig.node("z").role(Role::Client).seeds(["b"])).await;
    let sides = [([&a, &y], 1), ([&b, &z], 2)];
    for ([_, client], sum) in sides {
        assert_eq!(client.entity::<Tally>("7").add(sum).await, Ok(sum));
    }

    let _bridge = app.node("c").seeds(["a", "b"]).start().await.unwrap();
    tokio::time::sleep(60 * SECOND).await;
    assert!(a.members().iter().any(|member| member.node == *b.id()));
    let mut refusals = 0;
    for (nodes, sum) in sides {
        for node in nodes {
            match node.entity::<Tally>("7").sum().await {
                Ok(found) => assert_eq!(found, sum, "through {}", node.id()),
                Err(error) => {
                    assert!(error.to_string().contains("another store"), "{error}");
                    assert!(format!("{:?}", node.health().await).contains("another store"));
                    refusals += 1;
                }
            }
        }
    }
    assert_eq!(refusals, 2);
}

#[tokio::test(start_paused = true)]
async fn shards_spread_evenly_and_move_while_a_client_calls() {
    let app = TallyApp::new();
    let a = started(app.node("a").shards(64)).await;
    let client = started(app.rig.node("z").role(Role::Client).seeds(["a"])).await;
    let calls = async {
        for number in 0..1_200 {
            let tally = client.entity::<Tally>((number % 100).to_string());
            assert_eq!(tally.add(1).timeout(SECOND).await, Ok(number / 100 + 1));
            tokio::time::sleep(SECOND / 30).await;
        }
    };
    let changes = async {
        let b = started(app.node("b").shards(64).seeds(["a"])).await;
        let c = started(app.node("c").shards(64).seeds(["a"])).await;
        pass(25).await;
        let shards = [&a, &b, &c].map(|node| node.stats().entities.shards);
        assert!(shards.iter().all(|shards| (21..=22).contains(shards)), "{shards:?}");
        a.leave().await.unwrap();
    };
    tokio::join!(calls, changes);
}

#[tokio::test(start_paused = true)]
async fn slow_store_still_answers_and_a_repeated_call_runs_once() {
    let (app, node, tally) = TallyApp::with_tally().await;
    let process = node.spawn::<Meter>((), ()).await.unwrap();
    app.rig.set_fault(Fault::Delay(SECOND * 11 / 10));
    assert_eq!(tally.add(1).timeout(30 * SECOND).await, Ok(2));
    assert_eq!(tally.ask_process(process).timeout(30 * SECOND).await, Ok(Ok(2)));
}

#[tokio::test(start_paused = true)]
async fn start_hook_does_not_postpone_the_timer_that_wakes_its_entity() {
    let (app, node, _) = TallyApp::with_tally().await;
    node.entity::<Tally>("self-arming").sum().await.unwrap();
    pass(101).await;
    assert_eq!(app.outside().alarms, 1);
}

#[tokio::test(start_paused = true)]
async fn receivers_can_call_a_sender_with_many_unsent_messages() {
    let app = TallyApp::new();
    let node = started(app.node("a").mailbox_capacity(4)).await;
    node.entity::<Tally>("7").scatter(20).await.unwrap();
    pass(1).await;
    assert_eq!(app.outside().wakes, 21);
    // The receivers have only read, so they do not exist.
    assert_eq!(node.entity_keys::<Tally>(None, 9).await, Ok(vec![ordu::Name::new("7").unwrap()]));
}

#[tokio::test(start_paused = true)]
async fn send_leaves_if_its_commit_outlasts_the_shard() {
    let (app, a, tally) = TallyApp::with_tally().await;
    let b = started(app.node("b").seeds(["a"])).await;
    let process = b.spawn::<Meter>((), ()).await.unwrap();
    app.rig.set_fault(Fault::Delay(SECOND * 9 / 10));
    tally.tell_process(process.clone()).timeout(SECOND / 50).await.unwrap_err();
    a.leave().await.unwrap();
    assert_eq!(process.sum().await, Ok(1));
}
