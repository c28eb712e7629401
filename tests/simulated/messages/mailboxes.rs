//! Each message that a mailbox has accepted is handled, returned to its caller, or counted.

use std::assert_matches;
use std::time::Duration;

use ordu::error::CallFailure;
use ordu::{CallError, Context, Node, Restart, StopReason};
use ordu_sim::internal::spawn;
use ordu_sim::{Cluster, Host, Medium, N1, N2, Simulation};
use serde::{Deserialize, Serialize};

use crate::harness::{CONVERGENCE_TIMEOUT, leave, nodes, script, script_on_transports};

const MESSAGE_TIME: Duration = Duration::from_millis(10);

/// Lists the numbers that it receives, and needs 10 ms for each. Its stop takes a second.
#[derive(Default, Serialize, Deserialize)]
struct Slow(Vec<u32>);

#[ordu::child(kind = "slow")]
impl Slow {
    async fn add(&mut self, number: u32, _padding: String, cx: &mut Context<Self>) {
        cx.sleep(MESSAGE_TIME).await;
        self.0.push(number);
    }

    async fn sleep(&mut self, seconds: u64, _padding: String, cx: &mut Context<Self>) {
        cx.sleep(MESSAGE_TIME + Duration::from_secs(seconds)).await;
    }

    async fn list(&self, cx: &mut Context<Self>) -> Vec<u32> {
        cx.sleep(MESSAGE_TIME).await;
        self.0.clone()
    }

    async fn end(&self, cx: &mut Context<Self>) {
        cx.sleep(MESSAGE_TIME).await;
        cx.terminate();
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    #[ordu(stop)]
    async fn stop(&mut self, _reason: StopReason, cx: &mut Context<Self>) {
        cx.sleep(Duration::from_secs(1)).await;
    }
}

fn slow_from(node: &Node) -> SlowHandle {
    node.supervisor().get::<Slow>("slow")
}

fn two_nodes() -> Simulation {
    nodes(2, |node| node.child::<Slow>(()))
}

/// Starts the child `slow` on one of two nodes. Returns this node and the other one.
async fn start_slow(cluster: &Cluster) -> (Host, Host) {
    let start = cluster.node(N1).supervisor().ensure::<Slow>("slow", ());
    let child = start.restart(Restart::Transient).await.expect("the child starts");
    cluster.wait_converged().await;
    let is_on_n1 = child.as_handle().process_id().is_some_and(|of| *of.node() == N1.id());
    if is_on_n1 { (N1, N2) } else { (N2, N1) }
}

/// Fills the mailbox with `count` messages of `bytes` bytes, and lets the node of the child leave.
/// Sends more messages during the move.
async fn move_with_unread_messages(cluster: Cluster, count: u32, bytes: usize) {
    let (source, target) = start_slow(&cluster).await;
    let old = cluster.node(source);
    let new = cluster.node(target);
    for number in 0..count {
        slow_from(&old)
            .add(number, "x".repeat(bytes))
            .send_at_most_once()
            .await
            .expect("there is room");
    }
    let slow = slow_from(&new);
    let sender = spawn(async move {
        for number in count..count + 20 {
            slow.add(number, String::new()).deliver_at_most_once().await.expect("it arrives");
        }
    });
    leave(&cluster, source).await;
    sender.await.expect("no send fails");

    let list = slow_from(&new).list();
    assert_eq!(list.timeout(CONVERGENCE_TIMEOUT).await, Ok(Vec::from_iter(0..count + 20)));
    assert_eq!((old.stats().dropped_messages, new.stats().dropped_messages), (0, 0));
}

#[test]
fn unread_messages_move_with_their_child_in_order() {
    script_on_transports(two_nodes(), 4, |cluster| move_with_unread_messages(cluster, 1_000, 0));
}

#[test]
fn moving_child_first_handles_the_messages_that_exceed_the_limit_of_a_state() {
    script(two_nodes(), 1, |cluster| move_with_unread_messages(cluster, 30, 700_000));
}

#[test]
fn fast_sender_waits_for_a_slow_process() {
    script_on_transports(two_nodes(), 1, async |cluster| {
        let (host, other) = start_slow(&cluster).await;
        for (sender, numbers) in [(host, 0..1_100), (other, 1_100..3_500)] {
            for number in numbers {
                // Some messages do not fit into a bundle.
                let padding = "x".repeat(if number % 500 == 0 { 20_000 } else { 0 });
                let message = slow_from(&cluster.node(sender)).add(number, padding);
                message
                    .timeout(Duration::from_secs(60))
                    .send_at_most_once()
                    .await
                    .expect("there is room");
            }
        }
        let list = slow_from(&cluster.node(other)).list().timeout(Duration::from_secs(60));
        assert_eq!(list.await, Ok(Vec::from_iter(0..3_500)));
    });
}

#[test]
fn stuck_process_refuses_only_its_own_senders() {
    script(two_nodes().medium(Medium::Tcp), 1, async |cluster| {
        let (host, other) = start_slow(&cluster).await;
        let node = cluster.node(other);
        let mut sent = 0;
        slow_from(&node).sleep(30, String::new()).send_at_most_once().await.unwrap();
        let refusal = loop {
            match slow_from(&node).add(sent, String::new()).send_at_most_once().await {
                Ok(()) => sent += 1,
                Err(error) => break error,
            }
            assert!(sent < 2_000, "the sender never waits");
        };
        assert_matches!(refusal, CallError::Failed { failure: CallFailure::Overloaded, .. });

        let free = node.supervisor().ensure::<Slow>("free", ());
        let free = free.needs_node(host.id()).await.unwrap();
        free.add(7, String::new()).send_at_most_once().await.unwrap();
        assert_eq!(free.list().await, Ok(vec![7]));
        let list = slow_from(&node).list().timeout(Duration::from_secs(60));
        assert_eq!(list.await, Ok(Vec::from_iter(0..sent)));
    });
}

#[test]
fn confirmed_message_to_an_ending_child_is_counted() {
    script(two_nodes().medium(Medium::Tcp), 2, async |cluster| {
        let (host, _) = start_slow(&cluster).await;
        let slow = slow_from(&cluster.node(host));
        for message in [slow.end(), slow.add(1, String::new())] {
            message.deliver_at_most_once().await.unwrap();
        }
        cluster.sleep(Duration::from_secs(2)).await;
        assert_eq!(cluster.node(host).stats().dropped_messages, 1);
    });
}

/// Lets the node of a child with a state leave, while it receives 700 kB for each of `sleeps`. The
/// messages follow the leave by `delay`. Together they exceed the limit of a state in rebalancing.
async fn leave_with_large_messages(cluster: Cluster, sleeps: Vec<u64>, delay: Option<Duration>) {
    let (source, target) = start_slow(&cluster).await;
    let old = cluster.node(source);
    let new = cluster.node(target);
    let slow = slow_from(&old);
    slow.add(7, String::new()).await.expect("the child runs");
    let send = async {
        madsim::time::sleep(delay.unwrap_or_default()).await;
        for seconds in sleeps {
            slow.sleep(seconds, "x".repeat(700_000)).send_at_most_once().await.expect("it fits");
        }
        slow.add(8, String::new()).send_at_most_once().await.expect("it fits");
    };
    let left = if delay.is_some() {
        tokio::join!(old.leave().into_future(), send).0
    } else {
        send.await;
        old.leave().await
    };
    let list = slow_from(&new).list();
    assert_eq!(list.timeout(Duration::from_secs(200)).await, Ok(vec![7, 8]));
    assert_eq!((left, old.stats().dropped_messages + new.stats().dropped_messages), (Ok(()), 0));
}

/// The messages take longer than the grace period, and than the timeout of the leave.
#[test]
fn slow_large_messages_move_with_their_child() {
    script(two_nodes(), 1, |cluster| leave_with_large_messages(cluster, vec![3; 36], None));
}

#[test]
fn stopping_child_takes_large_messages_along() {
    let delay = Some(Duration::from_millis(500));
    script(two_nodes(), 1, move |cluster| leave_with_large_messages(cluster, vec![0; 30], delay));
}

/// The frozen node returns while the replacement is in a message of four seconds.
#[test]
fn busy_loser_has_its_whole_grace_period() {
    script(two_nodes(), 4, async |cluster| {
        let (first, second) = start_slow(&cluster).await;
        let slow = slow_from(&cluster.node(second));
        cluster.freeze(first);
        cluster.sleep(Duration::from_secs(10)).await;
        slow.add(7, String::new()).await.unwrap();
        slow.sleep(4, String::new()).send_at_most_once().await.unwrap();
        cluster.thaw(first);
        cluster.sleep(Duration::from_secs(10)).await;
        assert_eq!(slow.list().await, Ok(vec![7]));
    });
}
