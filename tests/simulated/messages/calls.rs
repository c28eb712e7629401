//! Messages between processes, with the same results on the same node and on another one.

use std::sync::Arc;
use std::time::Duration;

use ordu::error::CallFailure;
use ordu::internal::manual::{Handler, Method, State};
use ordu::{Actor, CallError, Child, Context, Handle, Later, StartError, Timer};
use tokio::sync::{Barrier, oneshot};

use crate::transports::{Clerk, on_all_transports};

/// Addresses a process of any kind.
struct AnyKind;

impl Actor for AnyKind {
    const KIND: &'static str = "";
    const STATE: Option<State<Self>> = None;
    const METHODS: &'static [Handler<Self>] = &[];
    type Env = ();
    type Args = ();
    type Context = Context<Self>;
    type Handle = Handle<Self>;
}

impl Child for AnyKind {
    async fn create((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self)
    }
}

#[derive(serde::Serialize, serde::Deserialize)]
struct Add {
    more: u64,
}

impl Method<AnyKind> for Add {
    const NAME: &'static str = "add";
    type Reply = u64;

    async fn run(self, _: &mut AnyKind, _: &mut Context<AnyKind>) -> Later<u64> {
        unreachable!("the receiver runs its own method")
    }
}

/// A caller that does not have the type of a process can still call it. Each message has its own
/// type of reply.
///
/// Covers B150, B155 in `tests/BEHAVIOURS.md`.
#[test]
fn process_can_be_called_without_its_type() {
    on_all_transports(async |_, [a, b]| {
        let clerk = a.spawn::<Clerk>((), 40).await.unwrap();
        for (total, node) in (41..).zip([&a, &b]) {
            assert_eq!(node.handle::<AnyKind>(&clerk).call(Add { more: 1 }).await, Ok(total));
            assert_eq!(node.handle::<Clerk>(&clerk).digits().await, Ok(total.to_string()));
        }
    });
}

#[derive(Default)]
struct Counter(u64);

#[ordu::child(kind = "counter", env = Arc<Barrier>, stateless)]
impl Counter {
    /// Handles no other message between two meetings at the barrier.
    async fn pause(&self, cx: &mut Context<Self>) {
        cx.env().wait().await;
        cx.env().wait().await;
    }

    fn count(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// The send fails if there is no room until its timeout. The process receives each message once.
///
/// Covers B151 in `tests/BEHAVIOURS.md`.
#[test]
fn sender_can_wait_for_room_in_a_full_mailbox() {
    on_all_transports(async |harness, [a, b]| {
        for node in [&a, &b] {
            let barrier = Arc::new(Barrier::new(2));
            let counter = a.spawn::<Counter>(Arc::clone(&barrier), ()).await.unwrap();
            counter.pause().send_at_most_once().await.unwrap();
            barrier.wait().await;
            let mut sent = 0;
            while counter.count().send_at_most_once().await.is_ok() {
                sent += 1;
            }
            let refused =
                counter.count().timeout(Duration::from_millis(100)).deliver_at_most_once().await;
            assert_eq!(
                refused,
                Err(CallFailure::Overloaded.at(counter.as_handle().process_id().unwrap()))
            );

            let counter = node.handle::<Counter>(&counter);
            let open = async {
                harness.pass(Duration::from_millis(100)).await;
                barrier.wait().await;
            };
            assert_eq!(tokio::join!(counter.count().deliver_at_most_once(), open), (Ok(()), ()));
            let answers = async || counter.count().await == Ok(sent + 2);
            harness.until("room for a call", answers).await;
        }
    });
}

#[derive(Default)]
struct Relay;

#[ordu::child(kind = "relay", stateless)]
impl Relay {
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        assert_eq!(cx.deadline(), None, "no caller waits");
    }

    /// Returns the time that the caller still waits.
    fn terms(&self, cx: &mut Context<Self>) -> Duration {
        let deadline = cx.deadline().expect("the message is a call");
        deadline.since(cx.now())
    }

    async fn terms_of(&self, next: RelayHandle) -> Duration {
        next.terms().await.expect("the next relay runs")
    }
}

/// A call that a method makes has at most the time that is left of the outer call.
///
/// Covers B152 in `tests/BEHAVIOURS.md`.
#[test]
fn inner_call_inherits_deadline() {
    on_all_transports(async |_, [a, b]| {
        let here = a.spawn::<Relay>((), ()).await.unwrap();
        let there = b.spawn::<Relay>((), ()).await.unwrap();
        let timeout = Duration::from_secs(2);
        for (first, second) in [(&here, &there), (&there, &here)] {
            let call = a.handle::<Relay>(first).terms_of(second.clone());
            let left = call.timeout(timeout).await.unwrap();
            // The remaining time is rounded up to milliseconds.
            assert!(!left.is_zero() && left <= timeout + Duration::from_millis(1), "{left:?}");
        }
    });
}

/// Keeps callers waiting until it is opened. Then replies to each of them with their number.
#[derive(Default)]
struct Gate(Vec<oneshot::Sender<usize>>);

#[ordu::child(kind = "gate", stateless)]
impl Gate {
    fn enter(&mut self) -> Later<usize> {
        let (open, opened) = oneshot::channel();
        self.0.push(open);
        Later::new(async { opened.await.expect("the gate opens") })
    }

    fn open(&mut self) -> usize {
        let count = self.0.len();
        for open in self.0.drain(..) {
            open.send(count).expect("the reply waits");
        }
        count
    }

    /// Ends the process before it replies.
    fn abandon(&self, cx: &mut Context<Self>) -> Later<usize> {
        cx.stop();
        Later::new(std::future::pending())
    }
}

/// The caller receives only the later reply. A message without a caller needs no reply.
///
/// Covers B153 in `tests/BEHAVIOURS.md`.
#[test]
fn process_can_reply_after_other_messages() {
    on_all_transports(async |harness, [a, b]| {
        for node in [&a, &b] {
            let gate = node.handle::<Gate>(&a.spawn::<Gate>((), ()).await.unwrap());
            gate.enter().send_at_most_once().await.unwrap();
            assert_eq!(gate.open().await, Ok(1));
            let opens = async || gate.open().await == Ok(1);
            let open = harness.until("the gate to open for one caller", opens);
            let (entered, ()) = tokio::join!(gate.enter().into_future(), open);
            assert_eq!(entered, Ok(1));
            let error = gate.abandon().await.unwrap_err();
            assert!(matches!(error, CallError::Failed { .. }), "{error}");
            assert!(!error.is_safe_to_retry(), "{error}");
        }
    });
}

/// Counts the messages of its timer.
struct Ticker {
    ticks: u64,
    timer: Timer,
}

const PERIOD: Duration = Duration::from_millis(50);

#[ordu::child(kind = "ticker", stateless)]
impl Ticker {
    fn new((): (), cx: &mut Context<Self>) -> Self {
        Self { ticks: 0, timer: cx.send_every(PERIOD, cx.handle().tick()) }
    }

    fn tick(&mut self) {
        self.ticks += 1;
    }

    fn count(&self) -> u64 {
        self.ticks
    }

    /// Handles no other message for twenty periods.
    async fn pause(&self, cx: &mut Context<Self>) -> u64 {
        cx.sleep(20 * PERIOD).await;
        self.ticks
    }

    /// Cancels the timer, and ticks one last time.
    fn cancel(&mut self, cx: &mut Context<Self>) -> u64 {
        self.timer.cancel();
        self.timer = cx.send_after(PERIOD, cx.handle().tick());
        self.ticks
    }
}

/// A slow process skips messages of its timer.
///
/// Covers B154 in `tests/BEHAVIOURS.md`.
#[test]
fn process_can_send_itself_messages_later() {
    on_all_transports(async |harness, [a, b]| {
        let ticker = a.spawn::<Ticker>((), ()).await.unwrap();
        let ticker = b.handle::<Ticker>(&ticker);
        harness.until("two ticks", async || 2 <= ticker.count().await.unwrap()).await;
        let before = ticker.pause().await.unwrap();
        let ticks = ticker.count().await.unwrap() - before;
        assert!((1..10).contains(&ticks), "{ticks} messages waited in the mailbox");

        let before = ticker.cancel().await.unwrap();
        harness.until("a tick", async || before < ticker.count().await.unwrap()).await;
        harness.pass(20 * PERIOD).await;
        // A tick could have been in the mailbox when the timer was cancelled.
        assert!(ticker.count().await.unwrap() <= before + 2);
    });
}
