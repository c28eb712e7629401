//! Calls of methods on any node.
//!
//! # The path of a call
//!
//! Messages to processes bypass the state machine. This is `cart.add(item).await`:
//!
//! 1. `ordu/macros/src/expand.rs`: the generated `CartHandle::add` puts the arguments in a struct.
//! 2. `process/method.rs`: `Handle::call` adds the kind and the name of the method, and returns a
//!    `Call`.
//! 3. This file determines the deadline and the trace.
//! 4. `route.rs` finds the process, and waits while the child has none. It remembers a local
//!    process, so the next call needs no lookup. A local mailbox gets the struct itself, at step 8.
//! 5. `remote.rs` waits for capacity in the session with another node. A one-way message needs a
//!    credit of its mailbox.
//! 6. `links/mod.rs` lets the core's `Peer` make a frame for one process of one incarnation, and
//!    sends it. One-way messages share a frame.
//! 7. On the other node, `driver/transport_events.rs` receives the frame, and `node/dispatch.rs`
//!    finds the mailbox.
//! 8. `instance/mailbox.rs` puts the message into the mailbox, or refuses it.
//!    `instance/shedding.rs` refuses a call that waits there for too long.
//! 9. `process/runner.rs` runs the method.
//! 10. `instance/delivery.rs` wakes a local caller, or replies by steps 6 and 7.
//!
//! # What the core's `Router` shares
//!
//! `ordu_core::internal::routing` makes the decisions of steps 4 to 7. The `Router`, which
//! embedders and the simulator use, calls the same code and the same `Peer`. Three things differ:
//!
//! * **The tables.** `Router` and `ReadView` belong to one thread, and treat their own node as a
//!   peer. Here, each link and each mailbox has its own lock, names need none, and a local call is
//!   not encoded. Both views apply the same `ViewChange`s.
//! * **Waiting.** `Router` fails at once. This shell and the `Driver` wait and retry, by the rules
//!   of `routing::Resend` and `routing::Refund`.
//! * **Mailboxes.** `Router` leaves them to its embedder, so only this shell has their limits.

pub(crate) mod deployment;
pub(crate) mod error;
pub(crate) mod monitor;
pub(crate) mod options;
pub(crate) mod own_end;
pub(crate) mod recipient;
pub(crate) mod remote;
pub(crate) mod route;
pub(crate) mod simulation;

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future;
use ordu_core::CallError;
use ordu_core::messages::AnswerWhen;
use ordu_core::transport::BoxFuture;

use crate::call::options::CallOptions;
use crate::call::route::Route;
use crate::call::simulation::simulate;
use crate::encoding::Data;
use crate::encoding::message::{Message, Value};
use crate::instance::Instance;
use crate::instance::current::current_gate;
use crate::instance::delivery::TimerId;
use crate::node::decoder::take_on;
use crate::telemetry::spans;

/// A call of a method of a process, with the reply `R`.
///
/// Await it for the reply, or [send](Self::send_at_most_once) it. The methods of an entity return
/// an [`EntityCall`](crate::EntityCall).
///
/// A call to a child waits while the child moves, fails over or restarts. The node retries only a
/// call that no process has received, so a call is never handled twice. Concurrent calls that wait
/// can arrive out of order. After an error, [`CallError::is_safe_to_retry`] tells whether the
/// outcome is unknown. The method's own `Err` is an ordinary reply.
///
/// The encoded arguments and reply are each limited to 3,068 KiB. Within one node, values are moved
/// instead of encoded. Debug builds and simulations encode them anyway, so that your tests catch a
/// value that could not be sent to another node.
///
/// # Overload
///
/// If a process falls behind, its replies could all come after their callers have given up. So a
/// call that has waited in the mailbox runs only if enough of its timeout remains, judging by how
/// long the method has recently taken. Otherwise it fails with
/// [`Overloaded`](crate::error::CallFailure::Overloaded), and is safe to retry. A call to an idle
/// process always runs, and a one-way message is never rejected for having waited.
///
/// After repeated rejections, the caller's node briefly limits how many calls to that process can
/// be in flight, including long polls. You can still get `TimedOut` if the method itself is too
/// slow, if the network round trip takes more than an eighth of the timeout, or if code blocks all
/// threads of the runtime.
///
/// # Example
///
/// ```
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Cart { items: Vec<String> }
/// # #[ordu::child(kind = "cart")]
/// # impl Cart { fn add(&mut self, item: String) -> usize { self.items.push(item); 1 } }
/// use std::time::Duration;
///
/// async fn fill(cart: CartHandle) -> Result<(), ordu::CallError> {
///     let count = cart.add("tea".into()).timeout(Duration::from_secs(1)).await?;
///     println!("the cart has {count} items");
///
///     // This does not wait for the method to run.
///     cart.add("milk".into()).send_at_most_once().await
/// }
/// ```
///
/// # Cancel safety
///
/// Dropping the future discards the reply, but neither takes the message out of the mailbox nor
/// interrupts the method. So the method may still run, at most once, and a new call can make it run
/// a second time. A one-way message may likewise arrive after its future was dropped.
#[must_use = "nothing happens before it is awaited"]
pub struct Call<R> {
    route: Arc<Route>,
    message: Message,
    timeout: Option<Duration>,
    fails_fast: bool,
    reply: PhantomData<fn() -> R>,
}

#[cfg(feature = "proptest")]
impl<R> Call<R> {
    pub(crate) fn encoded(&self) -> Result<ordu_core::Blob, String> {
        self.message.encode().map(|bytes| (*bytes).into()).map_err(|error| error.to_string())
    }
}

impl<R: Data> IntoFuture for Call<R> {
    type Output = Result<R, CallError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.untyped().begin(false, |mut call| async move {
            let options = call.options(Some(AnswerWhen::Handled));
            let reply = if current_gate().is_none() {
                call.route.transmit(&mut Some(call.message), &options).await
            } else {
                // The caller is a turn of an entity.
                call.transmit_encoded(&options).await.map_err(Box::new)
            };
            let node = call.route.node();
            let reply = match reply {
                Ok(reply) => {
                    take_on(node, reply).map_err(|error| call.route.report_malformed_reply(&error))
                }
                Err(error) => Err(*error),
            };
            options.count_call(node, reply.as_ref().err());
            reply
        })
    }
}

impl<R: Data> Call<R> {
    pub(crate) fn new(route: Arc<Route>, message: Message) -> Self {
        Self { route, message, timeout: None, fails_fast: false, reply: PhantomData }
    }

    /// Sets how long to wait for the reply. Default: 5 s. Within a method that is handling a call,
    /// the default is capped at that call's [deadline](crate::Context::deadline).
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Fails immediately instead of waiting while the child moves or restarts, or while its mailbox
    /// is full, and does not recreate a child that has ended. The call can still wait for a
    /// connection to the node of the current process.
    pub fn fail_fast(mut self) -> Self {
        self.fails_fast = true;
        self
    }

    /// Returns whether every node that runs this kind of child has this method, and each parameter
    /// for which this call has a [value](macro@crate::child#change-the-parameters). During a deploy
    /// that adds the method or a parameter, make the call only if this is `true`.
    ///
    /// It reads this node's list of members, and ignores those that are down. If no member runs the
    /// kind, the answer is `false`. A rollback can make it `false` again at any time.
    pub fn is_deployed(&self) -> bool {
        let ((kind, _), _) = self.message.header().unwrap_or_default();
        deployment::is_deployed(self.route.node(), kind, &self.message)
    }

    /// Sends the call as a one-way message, without waiting for the method to run. The message is
    /// delivered at most once, and in order. A planned move of the child loses none, and a restart
    /// only the one that has failed. If the child is between two processes, the sender waits. If
    /// the mailbox is full, the sender waits, and at the timeout gets
    /// [`Overloaded`](crate::error::CallFailure::Overloaded), or `TimedOut` if the connection
    /// itself is congested.
    ///
    /// For a process on this node, `Ok` means that the message is in its mailbox. For another node,
    /// it means that the message is queued for sending. That message is lost if the session breaks
    /// or the child ends before it arrives. Up to 768 messages to one process can be in flight.
    ///
    /// A message is also dropped unread if its process stops because of a conflict, a lost quorum
    /// or an expired lease, if a move loses the state, or if the child fails three times in a row
    /// without completing a method. [`dropped_messages`](crate::inspect::Stats::dropped_messages)
    /// counts these.
    ///
    /// **Unread messages that move with a state can be handled twice.** If a crash or a partition
    /// starts two processes from that state, both receive them.
    ///
    /// A [turn](crate::Turn) of an entity holds the message back until it has committed, and then
    /// sends it with a default timeout of 60 s. A crash, a move or a shutdown in between loses it,
    /// and [`dropped_messages`](crate::inspect::Stats::dropped_messages) counts a failure.
    pub fn send_at_most_once(self) -> BoxFuture<Result<(), CallError>> {
        self.untyped().send_until(None)
    }

    /// Like [`send_at_most_once`](Self::send_at_most_once), but `Ok` means that the message is in
    /// the mailbox, on any node. This takes a round trip. Within an entity's turn, the two methods
    /// behave the same, because nothing is sent before the commit.
    pub fn deliver_at_most_once(self) -> BoxFuture<Result<(), CallError>> {
        self.untyped().send_until(Some(AnswerWhen::Delivered))
    }

    pub(crate) fn into_message(self) -> Message {
        self.message
    }

    #[inline]
    pub(crate) fn untyped(self) -> Call<()> {
        let Self { route, message, timeout, fails_fast, .. } = self;
        Call { route, message, timeout, fails_fast, reply: PhantomData }
    }
}

/// The code that does not depend on the type of the reply.
impl Call<()> {
    /// Returns the future that `run` makes of this call, inside the span of the call.
    fn begin<T, F>(
        mut self,
        is_send: bool,
        run: impl FnOnce(Self) -> F,
    ) -> BoxFuture<Result<T, CallError>>
    where
        T: Data,
        F: Future<Output = Result<T, CallError>> + Send + 'static,
    {
        let span = spans::are_enabled().then(|| self.span());
        if !self.route.node().runtime().is_simulated() {
            return spans::around_call(span, Box::pin(run(self)));
        }
        let node = self.route.node().clone();
        let watch = self.begin_watch(is_send);
        Box::pin(simulate(node, watch, spans::around_call(span, Box::pin(run(self)))))
    }

    fn send_until(self, until: Option<AnswerWhen>) -> BoxFuture<Result<(), CallError>> {
        self.begin(true, move |mut call| async move {
            // The tasks that pass the messages on can wait behind a sender in a loop.
            tokio::task::coop::consume_budget().await;
            // A one-way message must be able to move with its child.
            call.message = Message::Encoded(call.message.encode()?);
            if let Some(gate) = current_gate() {
                gate.hold(call.route.to().receiver(), call.send_output());
                return Ok(());
            }
            let options = call.options(until);
            let sent = call.route.transmit(&mut Some(call.message), &options).await;
            sent.map(drop).map_err(|error| *error)
        })
    }

    async fn send_output(self) -> Result<(), String> {
        let node = self.route.node();
        let options = CallOptions::for_output(node, self.timeout);
        let options = CallOptions { fails_fast: self.fails_fast, ..options };
        let sent = self.route.transmit(&mut Some(self.message), &options).await;
        sent.map(drop)
            .map_err(|error| format!("it was for {}: {error}", self.route.to().describe()))
    }

    /// Transmits a copy of the message. Within a turn, it first waits for the earlier commits.
    fn transmit_encoded<'a>(
        &'a mut self,
        options: &'a CallOptions,
    ) -> future::BoxFuture<'a, Result<Value, CallError>> {
        Box::pin(async move {
            let mut message = Some(Message::Encoded(self.message.encode()?));
            options.wait_for_earlier_turns(self.route.node()).await?;
            self.route.transmit(&mut message, options).await.map_err(|error| *error)
        })
    }

    /// Returns the route, the message, and whether the call fails fast.
    pub(crate) fn into_parts(self) -> (Arc<Route>, Message, bool) {
        (self.route, self.message, self.fails_fast)
    }

    /// Makes the call of the periodic timer `id` of `owner`, which does not count in the metrics of
    /// calls. If the owner moves between two attempts, its next process makes the call.
    pub(crate) async fn call_for_timer(
        mut self,
        owner: &Instance,
        id: TimerId,
    ) -> Result<(), CallError> {
        let options = self.options(Some(AnswerWhen::Handled));
        let attempt = CallOptions { fails_fast: true, ..self.options(options.until) };
        while let Err(error) = self.transmit_encoded(&attempt).await {
            owner.set_tick_owed(id, error.is_safe_to_retry());
            self.route.backoff_before_retry(error, &options).await?;
            owner.set_tick_owed(id, false);
        }
        Ok(())
    }

    /// Delivers the message of the timer `id` of `owner`. Tells the owner of each attempt, so that
    /// the timer can move between two of them.
    pub(crate) fn deliver_for_timer(
        self,
        owner: Arc<Instance>,
        id: TimerId,
    ) -> BoxFuture<Result<(), CallError>> {
        self.begin(true, move |mut call| async move {
            let options = call.options(Some(AnswerWhen::Delivered));
            let attempt = CallOptions { fails_fast: true, ..call.options(options.until) };
            while owner.begin_attempt(id) {
                let result = call.transmit_encoded(&attempt).await;
                owner.end_attempt(id, result.as_ref().is_err_and(CallError::is_safe_to_retry));
                let Err(error) = result else { break };
                call.route.backoff_before_retry(error, &options).await?;
            }
            Ok(())
        })
    }

    #[inline]
    fn options(&self, until: Option<AnswerWhen>) -> CallOptions {
        let options = CallOptions::for_message(self.route.node(), until, self.timeout);
        CallOptions { fails_fast: self.fails_fast, ..options }
    }

    fn span(&self) -> tracing::Span {
        let ((kind, method), _) = self.message.header().unwrap_or_default();
        spans::call(kind, self.route.to().key(), method)
    }
}

impl<R> fmt::Debug for Call<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Call").field(self.route.to()).field(&self.message).finish()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::Context;
    use crate::node::testing::SECOND;

    #[derive(Default)]
    struct Slow(u64);

    #[ordu::child(kind = "slow", stateless)]
    impl Slow {
        #[ordu(start)]
        fn start(&self, cx: &Context<Self>) {
            cx.send_every(SECOND, cx.handle().tick(10 * SECOND));
        }

        async fn tick(&mut self, takes: Duration) -> u64 {
            sleep(takes).await;
            self.0 += 1;
            self.0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn next_tick_waits_until_the_previous_one_is_handled() {
        let slow = crate::builder::test::child::<Slow>((), ()).await;
        sleep(19 * SECOND).await;
        assert_eq!(slow.tick(Duration::ZERO).await, Ok(3));
    }
}
