//! Tests of the state that a process passes on and receives.

use std::assert_matches;

use ordu_core::{ClaimKey, Name, NameConflict};
use serde_json::json;

use super::*;

#[tokio::test(start_paused = true)]
async fn unread_one_way_messages_move_and_calls_return() {
    let mut harness = Harness::running(state(40)).await;
    harness.send(Do::Add(2));
    let call = harness.call(Do::Add(100));
    let handover = harness.hand_over(StopReason::Moving).await;
    assert_eq!(call.await, Err(CallFailure::NoProcess));

    // A process that stops during its start passes the messages on.
    harness.output(Output::Start(puppet(OnStart::Hang, handover.clone())));
    let again = harness.hand_over(StopReason::Moving).await;
    assert_eq!(harness.node.dropped_messages(), 0);
    for handover in [handover, again] {
        assert_eq!(Harness::running(handover).await.call(Do::Add(0)).await, Ok(42));
    }
}

#[tokio::test(start_paused = true)]
async fn process_stopped_during_start_keeps_its_state() {
    let mut harness = Harness::new();
    harness.output(Output::Start(puppet(OnStart::Hang, state(7))));
    sleep(SECOND).await;
    assert_eq!(harness.stop(StopReason::Terminated).await, stopped(state(7)));

    // This one has not been polled yet.
    harness.output(Output::Start(puppet(OnStart::Succeed, state(8))));
    assert_eq!(harness.stop(StopReason::Terminated).await, stopped(state(8)));
    harness.assert_silent().await;
}

#[tokio::test(start_paused = true)]
async fn only_a_move_saves_the_state_from_a_stop_that_panics_or_hangs() {
    for (command, reason, event) in [
        (Do::Add(1), StopReason::Terminated, stopped(state(8))),
        (Do::Add(6), StopReason::Terminated, STATE_LOST),
        (Do::Add(6), StopReason::Moving, stopped(state(13))),
        (Do::Add(92), StopReason::Moving, stopped(state(99))),
    ] {
        let mut harness = Harness::running(state(7)).await;
        harness.send(command);
        sleep(SECOND).await;
        assert_eq!(harness.stop(reason).await, event);
        harness.assert_silent().await;
    }
}

#[tokio::test(start_paused = true)]
async fn process_takes_a_state_that_exceeds_a_frame() {
    let with = |total| state_of("puppet", &json!({"total": total, "wide": "x".repeat(2_000_000)}));
    let mut harness = Harness::running(with(1)).await;
    assert_eq!(harness.call(Do::Add(1)).await, Ok(2));
    assert!(harness.stop(StopReason::Moving).await == stopped(with(2)));
}

#[tokio::test(start_paused = true)]
async fn grace_period_of_a_move_or_a_conflict_begins_with_the_next_poll() {
    let claim_key = ClaimKey::Child(start().scope, start().child);
    let conflict = NameConflict { claim_key, winner: process(2) };
    for (reason, grace) in
        [(StopReason::Moving, None), (StopReason::Conflict(conflict), Some(SECOND))]
    {
        let mut harness = Harness::running(state(40)).await;
        harness.output(Output::Stop { number: 1, reason, grace });
        // The clock advances before any task runs, as if other tasks occupied all threads.
        tokio::time::advance(10 * SECOND).await;
        assert_eq!(harness.event().await, stopped(state(40)));
    }
}

#[tokio::test(start_paused = true)]
async fn move_waits_for_a_method_until_a_second_stop_cuts_it_off() {
    let mut harness = Harness::running(state(7)).await;
    harness.send(Do::Hang);
    sleep(SECOND).await;
    harness.output(Output::Stop { number: 1, reason: StopReason::Moving, grace: None });
    sleep(600 * SECOND).await;
    harness.assert_silent().await;
    harness.output(Output::Stop { number: 1, reason: StopReason::Leaving, grace: Some(SECOND) });
    // The received state is outdated once a method has begun.
    assert_eq!(harness.event().await, STATE_LOST);
}

#[tokio::test(start_paused = true)]
async fn hanging_function_passes_on_the_state_that_it_cannot_take() {
    let start = Start { state: state(7), ..start() };
    let mut harness = Harness::of_function(start, |_| pending::<()>()).await;
    assert_eq!(harness.stop(StopReason::Moving).await, stopped(state(7)));
}

#[tokio::test(start_paused = true)]
async fn winner_merges_loser_state_before_it_stops() {
    let mut harness = Harness::running(None).await;
    let call = harness.call(Do::Add(40));
    harness.output(Output::Merge { number: 1, state: state(2).unwrap() });
    assert_eq!(call.await, Ok(42));
    assert!(harness.is_merged().await);
    harness.output(Output::Merge { number: 1, state: state(8).unwrap() });
    let claim_key = ClaimKey::Name(start().scope, Name::new("cart").unwrap());
    let lost = StopReason::Conflict(NameConflict { claim_key, winner: process(9) });
    harness.output(Output::Stop { number: 1, reason: lost, grace: Some(SECOND) });
    assert!(harness.is_merged().await);
    assert_eq!(harness.event().await, stopped(state(50)));
}

#[tokio::test(start_paused = true)]
async fn state_of_another_type_is_not_merged() {
    let mut harness = Harness::running(None).await;
    harness.output(Output::Merge { number: 1, state: encode(&"seven") });
    assert!(!harness.is_merged().await);
}

#[tokio::test(start_paused = true)]
async fn panic_while_merging_fails_the_winner() {
    let mut harness = Harness::running(state(7)).await;
    harness.output(Output::Merge { number: 1, state: state(13).unwrap() });
    assert!(!harness.is_merged().await, "the loser would offer its state again");
    let event = harness.event().await;
    assert_matches!(event, ProcessEvent::Exited { failure: Some(_) });
}
