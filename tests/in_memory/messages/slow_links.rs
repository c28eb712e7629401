//! Messages that are slower than the frames of the state machine, as in a session of their own.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use ordu::error::LeaveError;
use ordu::inspect::EndReason;
use ordu::placement::Rebalance;
use ordu::{Address, Context, Node, NodeId};
use ordu_core::Blob;
use ordu_core::transport::{Lane, SendError, Transport, TransportEvent};
use ordu_core::wire::{Plane, plane_of};
use ordu_transport_mem::Mem;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use crate::harness::{Rig, pass, started};

const DELAY: Duration = Duration::from_millis(300);
const LONG: Duration = Duration::from_secs(600);

/// Delays the frames of the data plane.
struct Slow {
    inner: Arc<Mem>,
    queue: mpsc::UnboundedSender<(Instant, NodeId, Blob)>,
    /// The queue is too full for a longer frame.
    room: AtomicUsize,
}

#[async_trait]
impl Transport for Slow {
    fn local_address(&self) -> Address {
        self.inner.local_address()
    }

    fn dial(&self, address: &Address) {
        self.inner.dial(address);
    }

    fn hang_up(&self, address: &Address) {
        self.inner.hang_up(address);
    }

    fn disconnect(&self, peer: &NodeId) {
        self.inner.disconnect(peer);
    }

    fn send(&self, peer: &NodeId, lane: Lane, frame: Blob) -> Result<(), SendError> {
        if plane_of(&frame) != Plane::Data {
            return self.inner.send(peer, lane, frame);
        }
        if self.room.load(Ordering::Relaxed) < frame.len() {
            return Err(SendError::QueueFull { peer: peer.clone() });
        }
        drop(self.queue.send((Instant::now() + DELAY, peer.clone(), frame)));
        Ok(())
    }

    async fn next(&self) -> Option<TransportEvent> {
        self.inner.next().await
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Tally(u32);

#[ordu::child(kind = "tally")]
impl Tally {
    fn add(&mut self, _padding: String) {
        self.0 += 1;
    }

    async fn count_after(&self, seconds: u64, cx: &mut Context<Self>) -> u32 {
        cx.sleep(Duration::from_secs(seconds)).await;
        self.0
    }

    fn end(&self, cx: &mut Context<Self>) {
        cx.stop();
    }
}

/// Starts two nodes, with the child `tally` on the first. Also returns the transport of that node.
async fn pair() -> (Node, Node, Arc<Slow>) {
    let rig = Rig::new();
    let node = |name| {
        let (builder, inner) = rig.bind(name, name, Arc::default());
        let inner = Arc::new(inner);
        let (queue, mut frames) = mpsc::unbounded_channel();
        let slow = Arc::new(Slow { inner: Arc::clone(&inner), queue, room: usize::MAX.into() });
        tokio::spawn(async move {
            while let Some((due, peer, frame)) = frames.recv().await {
                sleep_until(due).await;
                drop(inner.send(&peer, Lane::Bulk, frame));
            }
        });
        (builder.transport(slow.clone()).child::<Tally>(()).rebalance(Rebalance::Passive), slow)
    };
    let (a, slow) = node("a");
    let a = started(a).await;
    a.supervisor().ensure::<Tally>("tally", ()).await.unwrap();
    let b = started(node("b").0.seeds(["a"])).await;
    b.wait_converged().await.unwrap();
    (a, b, slow)
}

/// Starts an unsupervised process on `host`. Returns the handles of `host` and of `peer`.
async fn spawn(host: &Node, peer: &Node) -> (TallyHandle, TallyHandle) {
    let local = host.spawn::<Tally>((), ()).await.unwrap();
    let remote = peer.handle::<Tally>(&local);
    (local, remote)
}

/// Sends a message that stays in its bundle for `seconds`. Shorter frames fit into the queue.
async fn send_into_full_queue(slow: &Arc<Slow>, to: &TallyHandle, seconds: u64) {
    let slow = Arc::clone(slow);
    slow.room.store(100, Ordering::Relaxed);
    to.add("x".repeat(100)).send_at_most_once().await.unwrap();
    tokio::spawn(async move {
        pass(seconds).await;
        slow.room.store(usize::MAX, Ordering::Relaxed);
    });
}

/// Calls and replies are in flight at each step of the leave.
#[tokio::test(start_paused = true)]
async fn leave_fails_no_call_to_a_child() {
    let (a, b, _) = pair().await;
    let tally = b.supervisor().get::<Tally>("tally");
    let calls = join_all((0..100).map(async |number| {
        sleep(DELAY / 10 * number).await;
        tally.add(String::new()).await.unwrap();
    }));
    tokio::join!(calls, async {
        pass(1).await;
        a.leave().await.unwrap();
    });
    assert_eq!(tally.count_after(0).await, Ok(100));
}

#[tokio::test(start_paused = true)]
async fn leave_answers_or_refuses_each_call_to_an_unsupervised_process() {
    let (a, b, _) = pair().await;
    let (local, remote) = spawn(&a, &b).await;
    let calls = join_all((0..200).map(async |number| {
        sleep(DELAY / 10 * number).await;
        let result = remote.count_after(if number == 0 { 3 } else { 0 }).await;
        assert!(result.as_ref().err().is_none_or(|error| error.is_safe_to_retry()), "{result:?}");
    }));
    let process = local.as_handle().process_id().unwrap();
    let (_, end, left) = tokio::join!(calls, b.monitor(&process), a.leave().into_future());
    assert_eq!((end.reason, left), (EndReason::NodeDown, Ok(())));
}

#[tokio::test(start_paused = true)]
async fn leave_reports_a_call_that_outlasts_it() {
    for (timeout, is_clean) in [(Duration::from_secs(5), true), (LONG, false)] {
        let (a, b, _) = pair().await;
        let call = spawn(&a, &b).await.1.count_after(100).timeout(timeout);
        let (result, left) = tokio::join!(call.into_future(), a.leave().into_future());
        assert!(!result.unwrap_err().is_safe_to_retry());
        assert_eq!(left.is_ok(), is_clean, "{left:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn leaving_nodes_do_not_wait_for_each_other() {
    let (a, b, _) = pair().await;
    a.supervisor().get::<Tally>("tally").as_handle().terminate().await.unwrap();
    let began = Instant::now();
    assert_eq!(tokio::join!(a.leave().into_future(), b.leave().into_future()), (Ok(()), Ok(())));
    assert!(began.elapsed() < 10 * DELAY);
}

#[tokio::test(start_paused = true)]
async fn leave_delivers_a_waiting_bundle() {
    let (a, b, slow) = pair().await;
    let (local, remote) = spawn(&b, &a).await;
    send_into_full_queue(&slow, &remote, 3).await;
    a.leave().await.unwrap();
    assert_eq!((local.count_after(0).await, a.stats().dropped_messages), (Ok(1), 0));
}

#[tokio::test(start_paused = true)]
async fn leave_reports_and_counts_a_dropped_bundle() {
    for breaks in [false, true] {
        let (a, b, slow) = pair().await;
        send_into_full_queue(&slow, &spawn(&b, &a).await.1, 100).await;
        let (left, ()) = tokio::join!(a.leave().into_future(), async {
            pass(3).await;
            if breaks {
                slow.disconnect(b.id());
            }
        });
        let unaware = vec![b.id().clone()];
        assert_eq!(left, Err(LeaveError::TimedOut { remaining: 0, unaware, unshared: vec![] }));
        assert_eq!(a.stats().dropped_messages, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn reply_follows_a_waiting_bundle() {
    let (a, b, slow) = pair().await;
    let (local, remote) = spawn(&b, &a).await;
    send_into_full_queue(&slow, &remote, 3).await;
    spawn(&a, &b).await.1.count_after(0).await.unwrap();
    assert_eq!(local.count_after(0).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn end_report_follows_a_waiting_bundle() {
    let (a, b, slow) = pair().await;
    let (local, remote) = spawn(&b, &a).await;
    let (ending, _) = spawn(&a, &b).await;
    send_into_full_queue(&slow, &remote, 3).await;
    let process = ending.as_handle().process_id().unwrap();
    let (end, ()) = tokio::join!(b.monitor(&process), async {
        pass(1).await;
        ending.end().await.unwrap();
    });
    assert_eq!((end.reason, local.count_after(0).await), (EndReason::Finished, Ok(1)));
}

#[tokio::test(start_paused = true)]
async fn broken_sessions_do_not_overfill_a_mailbox() {
    let (a, b, slow) = pair().await;
    let (local, remote) = spawn(&b, &a).await;
    let mut sent = 0;
    local.count_after(100).send_at_most_once().await.unwrap();
    for _ in 0..5 {
        while remote.add(String::new()).send_at_most_once().await.is_ok() {
            sent += 1;
        }
        slow.disconnect(b.id());
        pass(2).await;
    }
    pass(100).await;
    remote.add(String::new()).send_at_most_once().await.expect("the credits have returned");
    assert_eq!((remote.count_after(0).await, b.stats().dropped_messages), (Ok(sent + 1), 0));
}
