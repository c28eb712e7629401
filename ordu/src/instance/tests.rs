//! Tests of the inbox.

use std::future::{pending, poll_fn};
use std::pin::pin;

use futures_util::FutureExt as _;

use super::*;
use crate::encoding::decode;
use crate::instance::current::Waiting;
use crate::instance::delivery::ReplyCell;
use crate::node::testing::{SECOND, assert_at, at, instance, message, start, test_runtime};

/// What [`Instance::next`] returns.
#[derive(Debug, Eq, PartialEq)]
enum Next {
    Message(u8),
    Merge(Blob),
    Stop(StopReason),
}

fn argument(delivery: &Delivery) -> u8 {
    decode(&delivery.message.bytes()[delivery.method.1..]).unwrap()
}

async fn next(instance: &Instance) -> Next {
    match instance.next().await.unwrap() {
        Incoming::Message(delivery) => Next::Message(argument(&delivery)),
        Incoming::Question(_) => panic!("unexpected question"),
        Incoming::Merge(state) => Next::Merge(state),
        Incoming::Stop(reason) => Next::Stop(reason),
    }
}

fn deliver(instance: &Arc<Instance>, number: u8) -> Result<(), CallFailure> {
    let delivery = Delivery::new(message("puppet", "m", &number), None);
    instance.deliver(delivery).map(drop).map_err(|rejected| rejected.0)
}

fn running(mailbox_capacity: usize) -> Arc<Instance> {
    let instance = instance(&test_runtime(), mailbox_capacity, start());
    instance.declare_state();
    instance.set_running(None);
    instance
}

#[tokio::test]
async fn full_inbox_refuses_messages_until_one_is_taken() {
    let instance = running(3);
    (0..3).for_each(|number| deliver(&instance, number).unwrap());
    assert_eq!(deliver(&instance, 3), Err(CallFailure::Overloaded));

    assert_eq!(next(&instance).await, Next::Message(0));
    assert_eq!(deliver(&instance, 4), Ok(()));
    assert_eq!(deliver(&instance, 5), Err(CallFailure::Overloaded));
}

#[tokio::test]
async fn stop_request_precedes_messages_but_not_merges() {
    let instance = running(3);
    deliver(&instance, 1).unwrap();
    instance.stop(StopReason::Terminated, Some(at(60)));
    instance.stop(StopReason::NodeDown, Some(at(60)));
    assert_eq!(instance.merge(Blob::from("theirs")), None);

    assert_eq!(next(&instance).await, Next::Merge(Blob::from("theirs")));
    assert_eq!(next(&instance).await, Next::Stop(StopReason::Terminated));

    // A closed inbox returns the unread messages, and rejects later ones.
    let last = instance.close();
    assert_eq!(last.phase, ProcessPhase::Running);
    assert!(last.stop_by.is_some());
    assert!(last.messages.iter().map(argument).eq([1]));
    assert_eq!(deliver(&instance, 2), Err(CallFailure::NoProcess));
    // No answer releases this loser, so it keeps its state.
    assert_eq!(instance.merge(Blob::from("too late")), None);
    assert!(lock(&instance.state).loser_states.is_empty());
}

/// The process completes its start just after it was told to stop, so it can have state to save.
#[tokio::test(start_paused = true)]
async fn process_stopped_during_start_has_grace_period() {
    let instance = instance(&test_runtime(), 3, start());
    instance.stop(StopReason::Terminated, Some(at(5)));
    instance.set_running(None);
    assert_eq!(next(&instance).await, Next::Stop(StopReason::Terminated));
    let guarded = instance.guarded(Box::pin(pending::<()>()));
    assert_eq!(tokio::time::timeout(60 * SECOND, guarded).await, Ok(None));
    assert_at(instance.runtime(), 5);
}

#[tokio::test]
async fn busy_process_yields_to_the_runtime() {
    let instance = running(1_000);
    (0..200).for_each(|number| deliver(&instance, number).unwrap());
    let mut turns = 0;
    let mut flood = pin!(async {
        for _ in 0..200 {
            next(&instance).await;
        }
    });
    poll_fn(|context| {
        turns += 1;
        flood.as_mut().poll(context)
    })
    .await;
    assert_eq!(turns, 4);
}

#[test]
fn dropped_waits_do_not_block_the_inbox() {
    let instance = running(200);
    (0..200).for_each(|number| deliver(&instance, number).unwrap());
    let taken = (0..300).filter(|_| next(&instance).now_or_never().is_some()).count();
    assert_eq!(taken, 200);
}

/// Another process may have taken over the child or the name.
#[tokio::test]
async fn process_that_was_replaced_receives_no_new_messages() {
    for (reason, is_open) in [(StopReason::Terminated, true), (StopReason::NoQuorum, false)] {
        let instance = running(3);
        deliver(&instance, 1).unwrap();
        instance.stop(reason.clone(), Some(at(60)));
        assert_eq!(deliver(&instance, 2).is_ok(), is_open, "{reason:?}");
        assert_eq!(next(&instance).await, Next::Stop(reason));
        assert_eq!(next(&instance).await, Next::Message(1));
    }
}

/// An early answer would return credits for messages that still fill the mailbox.
#[test]
fn refusal_of_a_later_call_frees_no_capacity_for_a_sender() {
    let mut senders = WaitingSenders::default();
    let (cell, mut answer) = ReplyCell::local(Waiting::default());
    senders.push(3, 2, cell);
    let call = Delivery::new(message("puppet", "m", &0), None);
    senders.count_removal(3, &call, 2);
    assert!((&mut answer).now_or_never().is_none());
    senders.count_removal(2, &call, 2);
    assert!(answer.now_or_never().is_some());
}
