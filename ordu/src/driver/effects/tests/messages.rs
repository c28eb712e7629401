//! Tests of one-way messages that no process handles.

use super::*;

#[tokio::test(start_paused = true)]
async fn unread_message_is_counted_however_the_process_ends() {
    for last in [Do::Stop, Do::Fail, Do::Panic, Do::Hang] {
        let mut harness = Harness::running(None).await;
        harness.send(last);
        harness.send(Do::Add(1));
        sleep(SECOND).await;
        harness.stop(StopReason::Terminated).await;
        // After an end of its own accord, the message waits for a restart until the node stops.
        harness.node.engine().close();
        sleep(SECOND).await;
        assert_eq!(harness.node.dropped_messages(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn undecodable_message_is_counted() {
    let harness = Harness::running(None).await;
    harness.send(99_u8);
    assert_eq!((harness.call(Do::Add(5)).await, harness.node.dropped_messages()), (Ok(5), 1));
}

#[tokio::test(start_paused = true)]
async fn messages_of_a_lost_state_are_counted() {
    let mut harness = Harness::running(None).await;
    harness.send(Do::Add(1));
    harness.send(Do::Add(2));
    harness.stop(StopReason::Moving).await;
    let child = Some(start().child);
    let reason = StateLoss::ChildEnded;
    harness.output(Output::Event(Event::StateLost { child, number: 1, reason }));
    assert_eq!(harness.node.dropped_messages(), 2);
}
