//! Messages to processes, and monitors: the same results on the same node and on another one.

use std::time::Duration;

use ordu::error::CallFailure;
use ordu::inspect::EndReason;
use ordu::{CallError, Context, Node, ProcessId};
use ordu_core::limits::PAYLOAD_BYTES_MAX;

use crate::harness::{Counter, Rig, cluster, isolated_node, started, wait_until};

/// Code that has other parameters, replies and methods than [`Counter`].
#[derive(Default)]
struct Changed;

#[ordu::child(kind = "counter", stateless)]
impl Changed {
    fn host(&self) -> bool {
        true
    }

    fn text(&self, bytes: String) -> String {
        bytes
    }

    fn wave(&self) {}
}

/// Starts two nodes on real sockets. Only the second one can run children.
async fn two_nodes() -> [Node; 2] {
    let node = |name: &str| match name {
        "a" => Node::builder(name),
        _ => Node::builder(name).child::<Counter>(()).mailbox_capacity(4),
    };
    cluster(node).await
}

#[tokio::test]
async fn callers_on_all_nodes_learn_why_a_call_fails() {
    let [a, b] = two_nodes().await;
    for caller in [&b, &a] {
        let process = b.spawn::<Counter>((), ()).await.unwrap().as_handle().process_id().unwrap();
        let counter = caller.handle::<Counter>(&process);
        let failed = |failure: CallFailure| failure.at(process.clone());
        assert_eq!(counter.host().await, Ok("b".to_owned()));
        // The header of a long string has 5 bytes.
        let too_large = CallFailure::ReplyTooLarge { bytes: PAYLOAD_BYTES_MAX + 5 };
        assert_eq!(counter.text(PAYLOAD_BYTES_MAX).await, Err(failed(too_large)));

        let changed = caller.handle::<Changed>(&process);
        let error = changed.text("many".into()).await.unwrap_err();
        let CallError::Failed { process: at, failure, .. } = &error else { panic!("{error}") };
        assert!(*at == process && matches!(failure, CallFailure::Malformed { .. }), "{error}");
        let error = changed.host().await.unwrap_err();
        assert!(matches!(error, CallError::MalformedReply { .. }), "{error}");
        let unknown = CallFailure::UnknownMethod { method: "wave".into() };
        assert_eq!(changed.wave().await, Err(failed(unknown)));
        let kind = "counter".to_owned();
        let expected = "relay".to_owned();
        let other = caller.handle::<Relay>(&process).pass(vec![]).await;
        assert_eq!(other, Err(failed(CallFailure::OtherKind { kind, expected })));

        assert_eq!(counter.panic().await, Err(failed(CallFailure::Ended)));
        assert_eq!(counter.host().await, Err(failed(CallFailure::NoProcess)));
    }
}

#[tokio::test(start_paused = true)]
async fn callers_on_all_nodes_notice_a_slow_process() {
    let [a, b] = Rig::new().nodes(|_, node| node.mailbox_capacity(4)).await;
    for caller in [&b, &a] {
        let slow = b.spawn::<Counter>((), ()).await.unwrap().as_handle().process_id().unwrap();
        let timeout = Duration::from_millis(50);
        let late = caller.handle::<Counter>(&slow).hang().timeout(timeout).await;
        assert_eq!(late, Err(CallError::TimedOut { timeout }));
        wait_until("a full mailbox", async || {
            while b.handle::<Counter>(&slow).hang().send_at_most_once().await.is_ok() {}
            let call = caller.handle::<Counter>(&slow).hang().timeout(timeout);
            call.await == Err(CallFailure::Overloaded.at(slow.clone()))
        })
        .await;
    }
}

/// A local and a remote monitor report the same reason, for a finish and for a panic.
///
/// Covers B149 in `tests/BEHAVIOURS.md`.
#[tokio::test]
async fn monitors_on_all_nodes_report_why_a_process_ends() {
    let [a, b] = two_nodes().await;
    for panics in [false, true] {
        let process = b.spawn::<Counter>((), ()).await.unwrap().as_handle().process_id().unwrap();
        let counter = a.handle::<Counter>(&process);
        // The message leaves after the monitor, over the same session.
        let end = async { drop(if panics { counter.panic() } else { counter.finish() }.await) };
        let (there, here, ()) = tokio::join!(a.monitor(&process), b.monitor(&process), end);
        assert_eq!((&there, &here.process), (&here, &process));
        match (panics, here.reason) {
            (false, reason) => assert_eq!(reason, EndReason::Finished),
            (_, EndReason::Failed(reason)) => assert!(reason.contains("on demand"), "{reason}"),
            (_, reason) => panic!("a panic ended the process: {reason:?}"),
        }
        for node in [&a, &b] {
            assert_eq!(node.monitor(&process).await.reason, EndReason::Unknown);
        }
    }

    let child = a.supervisor().start::<Counter>(()).await.unwrap();
    let process = child.as_handle().process_id().unwrap();
    let end = async {
        // The replies prove that the monitors have arrived, because they left earlier.
        for node in [&a, &b] {
            node.handle::<Counter>(&process).host().await.unwrap();
        }
        child.as_handle().terminate().await.unwrap()
    };
    let (there, here, _) = tokio::join!(a.monitor(&process), b.monitor(&process), end);
    assert_eq!((there.reason, here.reason), (EndReason::Stopped, EndReason::Stopped));

    let process = b.spawn::<Counter>((), ()).await.unwrap().as_handle().process_id().unwrap();
    let (there, here, ()) = tokio::join!(a.monitor(&process), b.monitor(&process), b.abort());
    assert_eq!((there.reason, here.reason), (EndReason::NodeDown, EndReason::Stopped));
}

/// A process that passes a message on, and waits for the reply.
#[derive(Default)]
struct Relay;

#[ordu::child(kind = "relay", stateless)]
impl Relay {
    /// Returns the process that would have waited for itself, if there was one.
    async fn pass(&self, next: Vec<ProcessId>, cx: &mut Context<Self>) -> Option<ProcessId> {
        let (process, rest) = next.split_last()?;
        match cx.node().handle::<Self>(process).pass(rest.to_vec()).await {
            Err(CallError::WouldDeadlock { process, .. }) => Some(process),
            result => result.unwrap(),
        }
    }
}

#[tokio::test]
async fn calls_in_a_circle_fail_at_once() {
    let [a, b] = two_nodes().await;
    let mut processes = Vec::new();
    for node in [&a, &b, &a] {
        processes
            .push(node.spawn::<Relay>((), ()).await.unwrap().as_handle().process_id().unwrap());
    }
    let [first, second, third] = &processes[..] else { unreachable!() };
    for (next, found) in [
        (vec![], None),
        (vec![first], Some(first)),
        (vec![third, second], None),
        (vec![first, second], Some(first)),
        (vec![second, third, second], Some(second)),
        (vec![first, third, second], Some(first)),
    ] {
        let next: Vec<ProcessId> = next.into_iter().cloned().collect();
        let reply = a.handle::<Relay>(first).pass(next.clone()).await;
        assert_eq!(reply, Ok(found.cloned()), "{next:?}");
    }
}

/// A process without a hook for published values drops them.
#[tokio::test(start_paused = true)]
async fn process_refuses_messages_for_another_kind() {
    let node = started(isolated_node().child::<Relay>(())).await;
    let child = node.supervisor().ensure::<Relay>("relay", ()).await.unwrap();
    let kind = "relay".to_owned();
    let expected = "counter".to_owned();
    let error = CallError::Failed {
        process: child.as_handle().process_id().unwrap(),
        name: "relay".try_into().ok(),
        failure: CallFailure::OtherKind { kind, expected },
    };
    for mistaken in [node.handle::<Counter>(&child), node.supervisor().get::<Counter>("relay")] {
        assert_eq!(mistaken.add(1).await, Err(error.clone()));
        assert_eq!(mistaken.add(1).send_at_most_once().await, Err(error.clone()));
    }
    node.groups().join("all", &child).await.unwrap();
    node.groups().publish_at_most_once("all", &250).await.unwrap();
    assert_eq!((child.pass(vec![]).await, node.stats().dropped_messages), (Ok(None), 1));
}

/// Two nodes send to one process faster than it reads. Their messages wait in the connections when
/// the mailbox, which has room for 1,024 messages, is half full.
#[tokio::test]
async fn no_message_is_lost_in_a_burst() {
    const COUNT: u64 = 5_000;
    let [a, b, c] = cluster(|name| Node::builder(name)).await;
    let counter = c.spawn::<Counter>((), ()).await.unwrap();
    let senders = [a, b].map(|node| node.handle::<Counter>(&counter));
    for sender in &senders {
        wait_until("a connection", async || sender.add(0).await.is_ok()).await;
    }
    for sender in (0..COUNT).flat_map(|_| &senders) {
        sender.add(1).send_at_most_once().await.unwrap();
    }
    wait_until("all messages", async || counter.add(0).await == Ok(2 * COUNT)).await;
    assert_eq!(c.stats().dropped_messages, 0);
}
