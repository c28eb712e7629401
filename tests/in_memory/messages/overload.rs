//! A child that gets too many calls keeps answering, and refuses the others before they run.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use ordu::error::CallFailure;
use ordu::test::Network;
use ordu::{CallError, Context, Node};
use tokio::time::{Instant, interval};

use crate::harness::pass;

const SECOND: Duration = Duration::from_secs(1);

/// Remembers the tickets whose method has begun.
struct Desk(BTreeSet<u64>);

#[ordu::child(kind = "desk", stateless)]
impl Desk {
    async fn new(millis: u64, cx: &mut Context<Self>) -> Self {
        cx.sleep(Duration::from_millis(millis)).await;
        Self(BTreeSet::new())
    }

    async fn serve(&mut self, ticket: u64, millis: u64, cx: &mut Context<Self>) {
        self.0.insert(ticket);
        cx.sleep(Duration::from_millis(millis)).await;
    }

    fn tickets(&self) -> BTreeSet<u64> {
        self.0.clone()
    }
}

/// Starts a desk on the node `a`. Returns that node, and the handle of the node `caller`.
async fn desk_for(caller: &str) -> (Node, DeskHandle) {
    let network = Network::new();
    let [a, b] = network.cluster(["a", "b"], |node| node.child::<Desk>(())).await;
    network.hub().delay(a.id(), b.id(), SECOND / 100);
    network.hub().delay(b.id(), a.id(), SECOND / 100);
    let caller = if caller == "a" { &a } else { &b };
    let start = caller.supervisor().ensure::<Desk>("desk", 0);
    let desk = start.needs_node(a.id().clone()).await.unwrap();
    (a, desk)
}

fn is_refused<T>(result: &Result<T, CallError>) -> bool {
    matches!(result, Err(CallError::Failed { failure: CallFailure::Overloaded, .. }))
}

/// Offers `factor` times the capacity for a minute. `millis` gives each ticket its service time.
async fn overload(caller: &str, factor: u64, millis: fn(u64) -> u64) {
    let (node, desk) = desk_for(caller).await;
    let mean = (0..1_000).map(millis).sum::<u64>() / 1_000;
    let mut arrivals = interval(Duration::from_millis(mean / factor));
    let began = Instant::now();
    let mut calls = Vec::new();
    while arrivals.tick().await < began + 60 * SECOND {
        let ticket = calls.len() as u64;
        calls.push(tokio::spawn(desk.serve(ticket, millis(ticket)).into_future()));
    }
    let results = try_join_all(calls).await.unwrap();
    let elapsed = began.elapsed();
    let has_run = desk.tickets().timeout(3_600 * SECOND).await.unwrap();

    let mut useful = Duration::ZERO;
    let mut refused = 0;
    let mut timed_out = 0;
    for (ticket, result) in (0..).zip(&results) {
        assert_eq!(has_run.contains(&ticket), !is_refused(result), "{ticket}: {result:?}");
        match result {
            Ok(()) => useful += Duration::from_millis(millis(ticket)),
            Err(error) if error.is_safe_to_retry() => refused += 1,
            Err(_) => timed_out += 1,
        }
    }
    let case = format!("{factor} times the capacity from {caller}");
    assert!(elapsed * 9 / 10 <= useful, "{case}: answers took {useful:?} of {elapsed:?}");
    assert!(timed_out * 100 <= refused, "{case}: {timed_out} failed calls have run");
    let refusals = |node: &Node| node.stats().totals.overloaded_calls;
    let by_peer = if caller == "a" { 0 } else { refusals(desk.as_handle().node()) };
    assert_eq!(refusals(&node) + by_peer, refused);
}

async fn overload_in_all_ways(millis: fn(u64) -> u64) {
    for caller in ["a", "b"] {
        for factor in [2, 10] {
            overload(caller, factor, millis).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn overloaded_child_keeps_answering() {
    overload_in_all_ways(|_| 100).await;
}

/// The method takes longer than the part of the timeout that is kept for the reply.
#[tokio::test(start_paused = true)]
async fn overloaded_child_with_a_slow_method_keeps_answering() {
    overload_in_all_ways(|_| 1_000).await;
}

#[tokio::test(start_paused = true)]
async fn overloaded_child_with_variable_times_keeps_answering() {
    // An exponential distribution with a mean of 150 ms.
    overload_in_all_ways(|ticket| {
        let uniform = (ticket * 617 % 997 + 1) as f64 / 997.0;
        (-150.0 * uniform.ln()) as u64
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn stuck_child_refuses_calls_with_any_timeout_and_keeps_one_way_messages() {
    for caller in ["a", "b"] {
        let (_node, desk) = desk_for(caller).await;
        desk.serve(0, 100_000).deliver_at_most_once().await.unwrap();
        desk.serve(1, 0).deliver_at_most_once().await.unwrap();
        let patient = tokio::spawn(desk.tickets().timeout(200 * SECOND).into_future());
        pass(1).await;

        let calls = [30, 1, 5].map(async |seconds| {
            let began = Instant::now();
            let result = desk.serve(2, 0).timeout(seconds * SECOND).await;
            assert!(is_refused(&result), "{result:?}");
            assert!(seconds * SECOND * 7 / 8 <= began.elapsed());
        });
        join_all(calls).await;
        assert_eq!(patient.await.unwrap(), Ok([0, 1].into()));
        assert_eq!(desk.tickets().await, Ok([0, 1].into()));
    }
}

#[tokio::test(start_paused = true)]
async fn slow_method_runs_on_an_idle_child_and_does_not_count_against_others() {
    let (_node, desk) = desk_for("a").await;
    let slow = [0, 1, 2].map(|ticket| desk.serve(ticket, 10_000).timeout(60 * SECOND));
    try_join_all(slow.map(IntoFuture::into_future)).await.unwrap();

    let (first, second, other) =
        tokio::join!(biased; desk.serve(3, 10), desk.serve(4, 10), desk.tickets());
    assert_eq!(first, Ok(()));
    assert!(is_refused(&second), "{second:?}");
    assert_eq!(other, Ok([0, 1, 2, 3].into()));

    // A lone run corrects the service time too.
    desk.serve(5, 10).await.unwrap();
    assert_eq!(tokio::join!(biased; desk.tickets(), desk.serve(6, 10)).1, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn wait_for_the_start_of_a_child_is_no_overload() {
    let [node] = Network::new().cluster(["a"], |node| node.child::<Desk>(())).await;
    let supervisor = node.supervisor();
    supervisor.ensure::<Desk>("desk", 4_600).timeout(SECOND / 10).await.unwrap_err();

    let desk = supervisor.get::<Desk>("desk");
    let calls = [0, 1].map(|ticket| desk.serve(ticket, 10).into_future());
    assert_eq!(join_all(calls).await, [Ok(()), Ok(())]);
}

#[tokio::test(start_paused = true)]
async fn flood_is_refused_where_it_begins_and_only_while_it_lasts() {
    let (owner, desk) = desk_for("b").await;
    let mut calls = Vec::new();
    for _ in 0..2_000 {
        calls.extend((0..5).map(|_| tokio::spawn(desk.serve(0, 2).into_future())));
        tokio::time::sleep(SECOND / 500).await;
    }
    let results = try_join_all(calls).await.unwrap();
    let refused = results.iter().filter(|result| is_refused(result)).count();
    let answered = results.iter().flatten().count();
    assert!(2_000 <= answered && answered + refused == results.len(), "{answered}, {refused}");
    let after_a_trip = owner.stats().totals.overloaded_calls;
    assert!(after_a_trip <= refused as u64 / 4, "{after_a_trip} of {refused}");

    try_join_all((0..1_000).map(|_| desk.serve(0, 0).into_future())).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn burst_runs_if_it_fits_into_its_timeout() {
    for caller in ["a", "b"] {
        let (_node, desk) = desk_for(caller).await;
        for (count, millis) in [(3, 1_000), (4, 1_000), (8, 500)] {
            let burst = (0..count).map(|ticket| desk.serve(ticket, millis).into_future());
            // This call is in a better position than the burst, but there is time for both.
            let straggler = async {
                pass(2).await;
                desk.serve(count, millis).await
            };
            tokio::try_join!(try_join_all(burst), straggler).unwrap();
        }
    }
}
