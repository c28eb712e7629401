//! Tests of the state that a moving process passes on and receives.

use super::*;

impl Harness {
    fn stop_for_move(&mut self) {
        let (reason, grace) = (StopReason::Moving, Duration::from_secs(1));
        self.handle_output(Output::Stop { number: 1, reason, grace });
    }

    fn start_puppet(&mut self, state: Option<Blob>) {
        self.start_kind("puppet", encode(&StartBehavior::Succeeds), state);
    }

    fn send_one_way(&self, message: &Do) {
        let payload = Message::Own(encode(&("puppet", message)));
        let delivery = Delivery::new(payload, None);
        assert!(self.test_node.node.shared.processes.deliver(1, delivery).is_ok());
    }
}

/// Starts a puppet from `state`, and returns the reply to its first call.
async fn total_of_successor(state: Option<Blob>) -> Result<u64, CallFailure> {
    let mut harness = Harness::with("parrot", process_code::<Puppet>(), 10);
    harness.start_puppet(state);
    assert_eq!(harness.process().await, ProcessEvent::Started);
    harness.call(1, Do::Add(0));
    harness.answer().await.1
}

#[tokio::test(start_paused = true)]
async fn unread_one_way_messages_move_and_calls_return() {
    let mut harness = Harness::new();
    harness.start_puppet(state(40));
    assert_eq!(harness.process().await, ProcessEvent::Started);
    harness.send_one_way(&Do::Add(2));
    harness.call(1, Do::Add(100));
    harness.stop_for_move();
    let ProcessEvent::Stopped { state, .. } = harness.process().await else { panic!("no stop") };
    assert_eq!(harness.answer().await, (1, Err(CallFailure::NoProcess)));
    assert_eq!(harness.test_node.node.dropped_messages(), 0);
    assert_eq!(total_of_successor(state).await, Ok(42));
}

#[tokio::test(start_paused = true)]
async fn process_that_stops_during_its_start_passes_the_messages_on() {
    let mut first = Harness::new();
    first.started().await;
    first.send_one_way(&Do::Add(2));
    first.stop_for_move();
    let ProcessEvent::Stopped { state, .. } = first.process().await else { panic!("no stop") };

    let mut second = Harness::new();
    second.start_kind("puppet", encode(&StartBehavior::Hangs), state);
    second.stop_for_move();
    let ProcessEvent::Stopped { state, .. } = second.process().await else { panic!("no stop") };
    assert_eq!(second.test_node.node.dropped_messages(), 0);
    assert_eq!(total_of_successor(state).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn messages_of_a_lost_state_are_counted() {
    let mut harness = Harness::new();
    harness.started().await;
    harness.send_one_way(&Do::Add(1));
    harness.send_one_way(&Do::Add(2));
    harness.stop_for_move();
    harness.process().await;
    let (child, reason) = (Some(start().child), StateLoss::ChildEnded);
    harness.handle_output(Output::Event(Event::StateLost { child, number: 1, reason }));
    assert_eq!(harness.test_node.node.dropped_messages(), 2);
}

/// The method `stop` of a [`Puppet`] panics if its total is 13.
#[tokio::test(start_paused = true)]
async fn state_survives_a_panic_in_stop() {
    let mut harness = Harness::new();
    harness.start_puppet(state(13));
    assert_eq!(harness.process().await, ProcessEvent::Started);
    harness.stop_for_move();
    assert_eq!(
        harness.process().await,
        ProcessEvent::Stopped { state: state(13), is_state_lost: false }
    );
}

#[tokio::test(start_paused = true)]
async fn state_of_another_type_fails_the_start() {
    let mut harness = Harness::new();
    harness.start_puppet(Some(Blob::from(encode(&"seven"))));
    let reason = "the state of the child is of another type than expected".into();
    assert_eq!(harness.process().await, ProcessEvent::StartFailed { reason });
}

#[tokio::test(start_paused = true)]
async fn function_takes_a_state_that_exceeds_a_frame() {
    let code = function_code(async |context: Context| {
        let numbers: Vec<u64> = context.take_state()?.unwrap_or_default();
        assert_eq!(context.take_state::<Vec<u64>>(), Ok(None));
        context.stopped().await;
        context.set_state(&numbers.len());
        Ok::<(), crate::WrongType>(())
    });
    let mut harness = Harness::with("lister", code, 1);
    harness.start_kind("lister", Vec::new(), state_of("lister", &vec![u64::MAX; 1 << 17]));
    assert_eq!(harness.process().await, ProcessEvent::Started);
    harness.stop_for_move();
    assert_eq!(
        harness.process().await,
        ProcessEvent::Stopped { state: state_of("lister", &(1_u64 << 17)), is_state_lost: false }
    );
}

#[tokio::test(start_paused = true)]
async fn grace_period_of_a_move_begins_with_the_next_poll() {
    let mut harness = Harness::new();
    harness.start_puppet(state(40));
    assert_eq!(harness.process().await, ProcessEvent::Started);
    harness.stop_for_move();
    // The clock advances before any task runs, as if other tasks occupied all threads.
    tokio::time::advance(Duration::from_secs(2)).await;
    let stopped = ProcessEvent::Stopped { state: state(40), is_state_lost: false };
    assert_eq!(harness.process().await, stopped);
}

#[tokio::test(start_paused = true)]
async fn hanging_function_passes_on_an_untaken_state_and_reports_a_taken_one() {
    for takes in [false, true] {
        let code = function_code(move |context: Context| async move {
            assert!(!takes || context.take_state::<u64>() == Ok(Some(7)));
            pending::<()>().await;
        });
        let (mut harness, state) = (Harness::with("sleeper", code, 1), state_of("sleeper", &7_u64));
        harness.start_kind("sleeper", Vec::new(), state.clone());
        assert_eq!(harness.process().await, ProcessEvent::Started);
        harness.advance(Duration::from_millis(1)).await;
        harness.stop_for_move();
        let stopped =
            ProcessEvent::Stopped { state: state.filter(|_| !takes), is_state_lost: takes };
        assert_eq!(harness.process().await, stopped);
    }
}

#[tokio::test(start_paused = true)]
async fn states_that_are_not_merged_are_counted() {
    let mut harness = Harness::new();
    harness.start_puppet(None);
    assert_eq!(harness.process().await, ProcessEvent::Started);
    // The first state is of another type, and the second is for a process that has ended.
    for number in [1, 2] {
        harness.handle_output(Output::Merge { number, state: Blob::from(encode(&"seven")) });
    }
    harness.advance(Duration::from_millis(1)).await;
    assert_eq!(harness.test_node.node.stats().totals.lost_states, 2);
}
