//! Floods and bursts of calls, on a store of limited speed.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use ordu::Node;
use ordu::config::Role;
use ordu::store::{Fault, MemoryStore};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::harness::{Rig, pass, started};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default, Serialize, Deserialize)]
struct Meter(u32);

#[ordu::entity(kind = "meter")]
impl Meter {
    async fn count(&mut self, takes: Duration) {
        sleep(takes).await;
        self.0 += 1;
    }

    async fn classify(&mut self, text: String, takes: Duration) {
        sleep(takes).await;
        self.0 = text.len() as u32;
    }

    fn value(&self) -> u32 {
        self.0
    }
}

/// Returns an owner and a client. Each operation of the store takes `latency`.
async fn cluster(rig: &Rig, latency: Duration) -> [Node; 2] {
    let store =
        MemoryStore::new().with_faults(rig.runtime(), move || Some(Fault::Delay(latency / 2)));
    let owner = started(rig.node("a").store(store).shards(4).entity::<Meter>(())).await;
    let client = started(rig.node("c").role(Role::Client).seeds(["a"])).await;
    pass(5).await;
    assert_eq!(meter(&client, 0).value().await, Ok(0));
    [owner, client]
}

fn meter(node: &Node, key: usize) -> MeterHandle {
    node.entity::<Meter>(key.to_string())
}

#[tokio::test(start_paused = true)]
async fn burst_of_10_000_calls_succeeds_even_if_their_methods_are_slow() {
    let rig = Rig::new();
    let [_owner, client] = cluster(&rig, SECOND / 100).await;
    try_join_all((0..10_000).map(|key| meter(&client, key).count(2 * SECOND).into_future()))
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn burst_of_large_and_slow_calls_succeeds() {
    for node in cluster(&Rig::new(), SECOND / 100).await {
        let call = |key| meter(&node, key).classify("x".repeat(64_000), 3 * SECOND).into_future();
        try_join_all((0..500).map(call)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn calls_that_queue_at_one_entity_run_if_they_fit_into_their_timeout() {
    for node in cluster(&Rig::new(), SECOND / 100).await {
        for (count, takes) in [(3, SECOND), (4, SECOND), (8, SECOND / 2)] {
            let call = || meter(&node, 1).count(takes).into_future();
            let burst = try_join_all((0..count).map(|_| call()));
            // This call is in a better position than the burst, but there is time for both.
            let straggler = sleep(2 * SECOND).then(|()| call());
            tokio::try_join!(burst, straggler).unwrap();
        }
    }
}

/// Each call wakes an entity, and the store reads 1,280 records a second.
#[tokio::test(start_paused = true)]
async fn sustained_excess_is_refused_on_the_node_of_the_caller() {
    let rig = Rig::new();
    let [owner, client] = cluster(&rig, SECOND / 5).await;
    let mut calls = Vec::new();
    for _ in 0..100 {
        for _ in 0..400 {
            calls.push(tokio::spawn(meter(&client, calls.len()).value().into_future()));
        }
        sleep(SECOND / 10).await;
    }
    let results = try_join_all(calls).await.unwrap();
    let errors = Vec::from_iter(results.iter().filter_map(|result| result.as_ref().err()));
    for error in &errors {
        assert!(error.is_overloaded() && error.is_safe_to_retry(), "{error}");
    }
    assert!((12_800..20_000).contains(&(results.len() - errors.len())), "{}", errors.len());
    assert_eq!(client.stats().totals.overloaded_calls, errors.len() as u64);
    assert_eq!(owner.stats().totals.overloaded_calls, 0);
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_free_their_places_and_those_that_waited_never_run() {
    let rig = Rig::new();
    let [owner, _client] = cluster(&rig, SECOND / 100).await;
    let mut calls =
        Vec::from_iter((0..2_000).map(|_| meter(&owner, 0).count(Duration::ZERO).into_future()));
    assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));
    drop(calls);
    pass(1).await;

    let began = Instant::now();
    let values = join_all((0..512).map(|_| meter(&owner, 0).value().into_future())).await;
    assert!(values.iter().all(|value| *value == Ok(512)), "{:?}", values[0]);
    assert!(began.elapsed() < SECOND / 20);
}

#[tokio::test(start_paused = true)]
async fn open_and_waiting_calls_end_when_their_node_stops() {
    let rig = Rig::new();
    let [owner, _client] = cluster(&rig, SECOND / 100).await;
    let hour = 3_600 * SECOND;
    let calls =
        join_all((0..600).map(|key| meter(&owner, key).count(hour).timeout(hour).into_future()));
    let began = Instant::now();
    let stop = async {
        sleep(SECOND / 20).await;
        owner.abort().await;
    };
    assert!(tokio::join!(calls, stop).0.iter().all(Result::is_err));
    assert!(began.elapsed() < SECOND);
}
