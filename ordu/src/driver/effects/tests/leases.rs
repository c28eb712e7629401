//! Tests of processes that run under leases.

use super::*;
use crate::node::testing::lease;

/// Returns the start of a [`Puppet`] with a lease until second 5. Its stop hook hangs.
fn leased(number: u64, how: OnStart) -> Start {
    Start { number, lease: lease(at(5)), ..puppet(how, state(99)) }
}

/// The process leaves its state, although its stop hook does not run to its end.
fn lapsed() -> ProcessEvent {
    stopped(state(99))
}

#[tokio::test(start_paused = true)]
async fn renewal_extends_all_leases_except_listed_ones() {
    let mut harness = Harness::running(None).await;
    for number in 2..=4 {
        harness.run(leased(number, OnStart::Succeed)).await;
    }
    sleep(3 * SECOND).await;
    harness.output(Output::Renew { until: at(8), except: vec![2] });
    assert_eq!(harness.next_event().await, (2, lapsed()));
    harness.assert_at(5);
    let others = BTreeMap::from([harness.next_event().await, harness.next_event().await]);
    assert_eq!(others, BTreeMap::from([(3, lapsed()), (4, lapsed())]));
    harness.assert_at(8);

    // Process 1 has no lease, so it continues. A late renewal does not restore expired leases.
    harness.output(Output::Renew { until: at(13), except: Vec::new() });
    assert!(harness.effects.leased.is_empty());
    harness.assert_silent().await;
    assert_eq!(harness.call(Do::Add(1)).await, Ok(1));
}

/// There is no grace period, whether the state machine or the lease guard ends the process.
#[tokio::test(start_paused = true)]
async fn process_with_expired_lease_is_dropped_at_once() {
    let mut harness = Harness::new();
    let grace = 60 * SECOND;
    harness.run(leased(1, OnStart::Succeed)).await;
    harness.output(Output::Stop {
        number: 1,
        reason: StopReason::LeaseExpired,
        grace: Some(grace),
    });
    harness.output(Output::Renew { until: at(6), except: Vec::new() });
    assert_eq!(harness.event().await, lapsed());
    harness.assert_at(0);

    harness.run(leased(2, OnStart::Succeed)).await;
    harness.output(Output::Stop { number: 2, reason: StopReason::Leaving, grace: Some(grace) });
    assert_eq!(harness.next_event().await, (2, lapsed()));
    harness.assert_at(5);
    assert_eq!(*harness.stops.lock().unwrap(), [(2, "stops")]);
    harness.assert_silent().await;
}

#[tokio::test(start_paused = true)]
async fn lease_expiry_during_or_before_the_start_is_an_exit() {
    let mut harness = Harness::new();
    for how in [OnStart::Hang, OnStart::Panic] {
        harness.output(Output::Start(leased(1, how)));
        assert_eq!(harness.call(Do::Add(1)).await, Err(CallFailure::NoProcess));
        assert_eq!(harness.event().await, exited("its lease ended"));
        harness.assert_silent().await;
    }
}

/// A process that never yields cannot be interrupted.
#[tokio::test(start_paused = true)]
async fn no_message_is_received_after_lease_expiry() {
    let mut harness = Harness::new();
    harness.run(leased(1, OnStart::Succeed)).await;
    let last = harness.call(Do::LoseLease);
    let late = harness.call(Do::Add(1));
    assert_eq!((last.await, late.await), (Ok(99), Err(CallFailure::NoProcess)));
    assert_eq!(harness.event().await, lapsed());
}

#[tokio::test(start_paused = true)]
async fn process_receives_its_fencing_token() {
    for (lease, token) in [(lease(at(5)), "Some(77)"), (None, "None")] {
        let tell = async |cx: Context| {
            Err::<(), _>(format!("{:?}", cx.fencing_token().map(|token| token.as_u64())))
        };
        let mut harness = Harness::of_function(Start { lease, ..start() }, tell).await;
        assert_eq!(harness.event().await, exited(token));
    }
}
