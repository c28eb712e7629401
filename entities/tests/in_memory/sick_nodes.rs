//! A node that cannot serve its entities gives their shards away, is not ready, and says why.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use ordu::config::Role;
use ordu::error::UnknownCause;
use ordu::internal::admin::Fitness;
use ordu::store::{Fault, MemoryStore};
use ordu::test::Network;
use ordu::{EntityError, Log, Node, NodeBuilder, Turn};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::harness::{Rig, codes, pass, problems, started};

const SHARDS: usize = 6;

/// Long enough for rebalancing to begin.
const PATIENCE: Duration = Duration::from_secs(12);

const HANG: Fault = Fault::Delay(Duration::from_secs(3_600));

#[derive(Default, Serialize, Deserialize)]
struct Meter {
    count: u64,
    unit: u64,
    readings: Log<u64>,
}

/// The environment counts the slow turns that have begun.
#[ordu::entity(kind = "meter", env = Arc<AtomicU64>)]
impl Meter {
    fn count(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    async fn count_slowly(&mut self, cx: &Turn<Self>) -> u64 {
        cx.env().fetch_add(1, Ordering::Relaxed);
        cx.sleep(Duration::from_millis(1_500)).await;
        self.count()
    }

    fn set(&mut self, unit: u64, reading: u64) {
        self.unit = unit;
        self.readings.append(reading);
    }
}

/// A release that reads no unit and no reading above 255.
#[derive(Default, Serialize, Deserialize)]
struct NarrowMeter {
    count: u64,
    unit: u8,
    readings: Log<u8>,
}

#[ordu::entity(kind = "meter")]
impl NarrowMeter {
    fn count(&mut self) -> u64 {
        self.count += 1;
        self.count
    }
}

/// Three nodes that run meters.
struct MeterApp {
    rig: Rig,
    slow_turns: Arc<AtomicU64>,
    nodes: Vec<Node>,
}

impl MeterApp {
    async fn new() -> Self {
        let rig = Rig::with_shards(SHARDS as u32);
        let mut app = Self { rig, slow_turns: Arc::default(), nodes: Vec::new() };
        for name in ["a", "b", "c"] {
            let seed = app.nodes.first().map(Node::local_addr);
            app.nodes.push(started(app.node(name).seeds(seed)).await);
            // The heartbeats of the nodes get different phases.
            sleep(Duration::from_millis(210)).await;
        }
        app.nodes[2].wait_converged().await.unwrap();
        assert_eq!(app.shards(), [2; 3]);
        app
    }

    fn node(&self, name: &str) -> NodeBuilder {
        let builder = self.rig.add_store(name, self.rig.network.node(name));
        builder.entity::<Meter>(Arc::clone(&self.slow_turns))
    }

    fn set_faults(&self, faults: [Option<Fault>; 3]) {
        for (node, fault) in self.nodes.iter().zip(faults) {
            self.rig.set_fault_of(node, fault);
        }
    }

    fn shards(&self) -> Vec<usize> {
        self.nodes.iter().map(|node| node.stats().entities.shards).collect()
    }

    fn fences(&self) -> u64 {
        self.nodes.iter().map(|node| node.stats().entities.fences).sum()
    }

    async fn readiness(&self) -> Vec<bool> {
        join_all(self.nodes.iter().map(is_ready)).await
    }
}

async fn is_ready(node: &Node) -> bool {
    node.health().await.is_ready
}

fn meters(node: &Node, count: usize) -> impl Iterator<Item = MeterHandle> {
    (0..count).map(|key| node.entity::<Meter>(key.to_string()))
}

/// Calls entities of all shards at once.
async fn assert_counts(node: &Node, expected: u64) {
    let counts = join_all(meters(node, 32).map(|meter| meter.count().into_future())).await;
    assert_eq!(counts, vec![Ok(expected); 32]);
}

/// No outage lasts long enough to make a node unfit, so its retries must bridge all of them.
#[tokio::test(start_paused = true)]
async fn flapping_way_to_the_store_fails_no_call() {
    let down = Some(Fault::Refuse);
    for faults in [[down, None, None], [down; 3]] {
        let app = MeterApp::new().await;
        let flap = async {
            for _ in 0..10 {
                app.set_faults(faults);
                sleep(Duration::from_millis(1_500)).await;
                app.set_faults([None; 3]);
                sleep(Duration::from_millis(500)).await;
            }
        };
        let ((), failures) = tokio::join!(flap, failures_of_steady_calls(&app.nodes[1], 200));
        assert_eq!(failures, 0);
        pass(2).await;
        assert_eq!(app.readiness().await, [true; 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_loses_the_store_fails_no_call() {
    for fault in [Fault::Refuse, Fault::ReadOnly, HANG, Fault::Delay(Duration::from_secs(2))] {
        let app = MeterApp::new().await;
        assert_counts(&app.nodes[1], 1).await;

        app.set_faults([Some(fault), None, None]);
        assert_counts(&app.nodes[1], 2).await;
        pass(30).await;
        assert_eq!(app.shards(), [0, 3, 3]);
        assert_eq!(app.readiness().await, [false, true, true]);
        assert_eq!(codes(&app.nodes[0]).await, ["store-unavailable"]);

        app.set_faults([None; 3]);
        pass(2).await;
        assert_eq!(app.readiness().await, [true; 3]);
        pass(20).await;
        assert_eq!(app.shards(), [2; 3]);
        assert_counts(&app.nodes[0], 3).await;
    }
}

/// Calls one entity after another, ten a second, without waiting for the replies in between.
/// Returns how many calls have failed.
async fn failures_of_steady_calls(node: &Node, count: usize) -> usize {
    let call = async |(index, meter): (u32, MeterHandle)| {
        sleep(index * Duration::from_millis(100)).await;
        meter.count().await
    };
    let results = join_all((0..).zip(meters(node, count)).map(call)).await;
    results.iter().filter(|result| result.is_err()).count()
}

#[tokio::test(start_paused = true)]
async fn failing_commits_move_shards_unless_all_nodes_have_them() {
    let app = MeterApp::new().await;
    let fault = Some(Fault::DropAbove(0));
    app.set_faults([fault; 3]);
    assert_eq!(failures_of_steady_calls(&app.nodes[1], 100).await, 100);
    assert_eq!(app.shards(), [2; 3]);

    let app = MeterApp::new().await;
    app.set_faults([fault, None, None]);
    assert_eq!(failures_of_steady_calls(&app.nodes[1], 600).await, 0);
    assert_eq!(app.shards(), [0, 3, 3]);
    assert_eq!(app.readiness().await, [false, true, true]);
    assert!(problems(&app.nodes[0]).await[0].to_string().contains("MTU"));

    app.set_faults([None; 3]);
    pass(45).await;
    assert_eq!(app.shards(), [2; 3]);
}

#[tokio::test(start_paused = true)]
async fn client_that_no_member_hears_is_not_ready() {
    let app = MeterApp::new().await;
    let client = started(app.rig.network.node("z").role(Role::Client).seeds(["a"])).await;
    assert_counts(&client, 1).await;
    for node in &app.nodes {
        app.rig.network.hub().cut_one_way(client.id(), node.id());
    }
    pass(5).await;
    assert!(!is_ready(&client).await);
    assert!(codes(&client).await.contains(&"store-unavailable"));
}

#[tokio::test(start_paused = true)]
async fn no_shard_moves_if_all_nodes_lose_the_store() {
    for fault in [Fault::Refuse, HANG] {
        let app = MeterApp::new().await;
        let client = started(app.rig.network.node("z").role(Role::Client).seeds(["a"])).await;
        assert_counts(&client, 1).await;
        let before = client.supervisor_named("shards").unwrap().children();

        app.set_faults([Some(fault); 3]);
        pass(30).await;
        assert_eq!(app.readiness().await, [false; 3]);
        assert!(!is_ready(&client).await);
        assert_eq!(codes(&client).await, ["store-unavailable"]);

        app.set_faults([None; 3]);
        assert_counts(&client, 2).await;
        pass(20).await;
        assert!(is_ready(&client).await);
        assert_eq!(client.supervisor_named("shards").unwrap().children(), before);
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_recover_together_start_no_new_shard_twice() {
    // The shards start when the third node joins. For some of these pauses, the doubts end then.
    for pause in (2_500..3_100).step_by(100).map(Duration::from_millis) {
        let network = Network::new();
        let fault = Arc::new(Mutex::new(None));
        let current = Arc::clone(&fault);
        let next = move || *current.lock().unwrap();
        let store = MemoryStore::new().with_faults(network.runtime(), next);
        let node = |name| {
            let builder = network.node(name).store(store.clone()).shards(SHARDS as u32);
            builder.entity::<Meter>(Arc::default()).configure(|config| config.min_members = 3)
        };
        let a = node("a").start().await.unwrap();
        let b = node("b").seeds([a.local_addr()]).start().await.unwrap();
        *fault.lock().unwrap() = Some(Fault::Refuse);
        sleep(Duration::from_millis(1_700)).await;
        *fault.lock().unwrap() = None;
        for (from, to) in [(&a, &b), (&b, &a)] {
            network.hub().delay(from.id(), to.id(), Duration::from_millis(200));
        }

        sleep(pause).await;
        let c = started(node("c").seeds([a.local_addr()])).await;
        pass(3).await;
        for member in c.members() {
            assert_eq!(member.fitness_for("meter/shard"), Some(Fitness::Fit), "{pause:?}");
        }
        assert_eq!([a, b, c].map(|node| node.stats().totals.conflicts), [0; 3], "{pause:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn majority_keeps_the_shards_if_both_sides_reach_the_store() {
    let app = MeterApp::new().await;
    let [a, b, c] = &app.nodes[..] else { panic!() };
    app.rig.network.partition(&[a], &[b, c]);
    pass(5).await;
    let fences = app.fences();
    for expected in 1..=10 {
        let calls = meters(b, 32).map(|meter| meter.count_slowly().into_future());
        assert_eq!(join_all(calls).await, vec![Ok(expected); 32]);
    }
    let error = a.entity::<Meter>("0").count_slowly().await.unwrap_err();
    assert!(
        matches!(error, EntityError::Unknown(UnknownCause::StoreUnavailable { .. })),
        "{error}"
    );
    assert_eq!(app.slow_turns.load(Ordering::Relaxed), 320);
    assert_eq!(app.fences(), fences);
    assert_eq!(app.readiness().await, [false, true, true]);
    for node in &app.nodes {
        assert!(codes(node).await.contains(&"store-shared"));
    }

    app.rig.network.heal();
    pass(30).await;
    assert_counts(a, 11).await;
    assert_eq!(app.shards(), [2; 3]);
    assert_eq!(codes(a).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn program_without_seeds_takes_nothing_from_a_service() {
    let app = MeterApp::new().await;
    let stranger = app.node("laptop").start().await.unwrap();
    stranger.wait_ready().timeout(PATIENCE).await.unwrap_err();
    assert_counts(&app.nodes[0], 1).await;
    assert_eq!(app.fences(), 0);
    let text = problems(&stranger).await[0].to_string();
    assert!(text.contains("a, b, c; this node runs no shard"), "{text}");
    let text = problems(&app.nodes[0]).await[0].to_string();
    assert!(text.contains("laptop; this side keeps the shards"), "{text}");

    stranger.abort().await;
    pass(4).await;
    assert_eq!(codes(&app.nodes[0]).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn start_after_a_leave_does_not_wait() {
    let app = MeterApp::new().await;
    for node in &app.nodes {
        drop(node.leave().await);
    }
    let began = Instant::now();
    started(app.node("d")).await;
    assert!(began.elapsed() < Duration::from_millis(100));
}

#[tokio::test(start_paused = true)]
async fn node_with_another_store_is_never_ready_and_gets_no_shard() {
    let app = MeterApp::new().await;
    let before = app.nodes[0].supervisor_named("shards").unwrap().children();
    let other = app.node("d").store(MemoryStore::new()).seeds(["a"]).start().await.unwrap();
    let error = other.wait_ready().timeout(PATIENCE).await.unwrap_err();
    assert!(error.to_string().contains("another store"), "{error}");
    assert_eq!(app.readiness().await, [true; 3]);
    assert_eq!(app.nodes[0].supervisor_named("shards").unwrap().children(), before);
}

#[tokio::test(start_paused = true)]
async fn release_is_not_ready_if_it_cannot_decode_many_of_its_entities() {
    for (stored, bad, (unit, reading), is_refused) in [
        (1, 1, (256, 256), false),
        (4, 2, (256, 256), false),
        (2, 2, (256, 0), true),
        (32, 7, (256, 0), false),
        (32, 8, (0, 256), true),
        (40, 40, (256, 0), true),
    ] {
        let app = MeterApp::new().await;
        let old = &app.nodes[0];
        for (index, meter) in meters(old, stored).enumerate() {
            let call = if index < bad { meter.set(unit, reading) } else { meter.set(1, 1) };
            call.await.unwrap();
        }
        let builder = app.rig.network.node("d").seeds(["a"]).store(app.rig.store.clone());
        let new = builder.shards(SHARDS as u32).entity::<NarrowMeter>(()).start().await.unwrap();
        let ready = new.wait_ready().timeout(PATIENCE).await;
        assert_eq!(ready.is_err(), is_refused, "{bad} of {stored}");
        if is_refused {
            assert!(codes(&new).await.contains(&"kind-unreadable"));
            assert_eq!(app.shards(), [2; 3]);
            for meter in meters(old, bad) {
                meter.as_handle().delete().await.unwrap();
            }
            new.wait_ready().await.unwrap();
        }
    }
}
