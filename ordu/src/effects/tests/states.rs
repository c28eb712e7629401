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

#[tokio::test(start_paused = true)]
async fn moving_process_handles_unread_one_way_messages() {
    let mut harness = Harness::new();
    harness.start_puppet(state(40));
    assert_eq!(harness.process().await, ProcessEvent::Started);
    harness.send_one_way(&Do::Add(2));
    harness.stop_for_move();
    assert_eq!(harness.process().await, ProcessEvent::Stopped { state: state(42) });
}

#[tokio::test(start_paused = true)]
async fn state_survives_an_unread_message_that_hangs() {
    let mut harness = Harness::new();
    harness.start_puppet(state(40));
    assert_eq!(harness.process().await, ProcessEvent::Started);
    harness.send_one_way(&Do::Add(2));
    harness.send_one_way(&Do::Hang);
    harness.stop_for_move();
    assert_eq!(harness.process().await, ProcessEvent::Stopped { state: state(42) });
}

/// The method `stop` of a [`Puppet`] panics if its total is 13.
#[tokio::test(start_paused = true)]
async fn state_survives_a_panic_in_stop() {
    let mut harness = Harness::new();
    harness.start_puppet(state(13));
    assert_eq!(harness.process().await, ProcessEvent::Started);
    harness.stop_for_move();
    assert_eq!(harness.process().await, ProcessEvent::Stopped { state: state(13) });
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
        ProcessEvent::Stopped { state: state_of("lister", &(1_u64 << 17)) }
    );
}
