//! What a process does after it has handled a message: replies, and messages to itself.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{AbortHandle, abortable};
use ordu_core::Blob;
use ordu_core::messages::Payload;
use tokio::sync::oneshot;

use crate::context::Context;
use crate::node::instance::delivery::{Delivery, Progress, ReplyCell};
use crate::process::Process;
use crate::typed_message::{Message, encode_message};

/// The minimum period of a timer, so that a timer cannot keep a thread busy.
const PERIOD_MIN: Duration = Duration::from_millis(1);

impl<P: Process> Context<P> {
    /// Sends `message` to this process after `delay`. If the mailbox is full at that time, the
    /// message waits for room. The timer ends with the process.
    ///
    /// # Panics
    ///
    /// Panics if `message` cannot be encoded.
    ///
    /// # Example
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use ordu::{Context, Process, StartError, Timer};
    ///
    /// /// Ends when it has received no message for a minute.
    /// struct Session(Timer);
    ///
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// enum Message {
    ///     Request,
    ///     TimedOut,
    /// }
    ///
    /// const LIMIT: Duration = Duration::from_secs(60);
    ///
    /// impl Process for Session {
    ///     const KIND: &'static str = "session";
    ///     type Args = ();
    ///     type Message = Message;
    ///     type Reply = ();
    ///
    ///     async fn start((): (), context: &mut Context<Self>) -> Result<Self, StartError> {
    ///         Ok(Self(context.send_after(LIMIT, &Message::TimedOut)))
    ///     }
    ///
    ///     async fn handle(&mut self, message: Message, context: &mut Context<Self>) {
    ///         match message {
    ///             Message::Request => {
    ///                 self.0.cancel();
    ///                 self.0 = context.send_after(LIMIT, &Message::TimedOut);
    ///             }
    ///             Message::TimedOut => context.stop(),
    ///         }
    ///     }
    /// }
    /// ```
    pub fn send_after(&self, delay: Duration, message: &P::Message) -> Timer {
        let expiry = self.sleep(delay);
        let send = self.node().send::<P>(self.process_id(), message).wait_for_room();
        self.start_timer(async move {
            expiry.await;
            if let Err(error) = send.timeout(Duration::MAX).await {
                tracing::warn!(%error, "a timer could not send its message");
            }
        })
    }

    /// Sends `message` to this process once every `period`, for the first time after one period. A
    /// period is at least 1 ms. The timer ends with the process.
    ///
    /// The next message is only sent when the process has handled the previous one, so a slow
    /// process skips messages. It also skips a message if the mailbox is full.
    ///
    /// # Panics
    ///
    /// Panics if `message` cannot be encoded.
    pub fn send_every(&self, period: Duration, message: &P::Message) -> Timer {
        let message = Payload::from(Blob::from(encode_message(P::KIND, message)));
        let (instance, period) = (Arc::clone(&self.instance), period.max(PERIOD_MIN));
        let runtime = Arc::clone(&instance.node.shared.runtime);
        let mut next = runtime.now();
        self.start_timer(async move {
            loop {
                next = runtime.now().max(next + period);
                runtime.sleep_until(next).await;
                let (handled, until_handled) = oneshot::channel();
                let delivery = Delivery::new(Message::Shared(message.clone()), None);
                drop(instance.deliver(Delivery { handled: Some(handled), ..delivery }));
                // Completes when the process has handled or rejected the message.
                drop(until_handled.await);
            }
        })
    }

    fn start_timer(&self, timer: impl Future<Output = ()> + Send + 'static) -> Timer {
        let (timer, handle) = abortable(timer);
        self.spawn(async move {
            let _ = timer.await;
        });
        Timer(handle)
    }

    /// Takes over the reply to the current call. The process can then handle other messages before
    /// it replies. The caller does not receive the result of [`Process::handle`].
    ///
    /// Returns `None` if the sender of the message does not wait for a reply. The later reply does
    /// not wait for [copies](crate::Copies), so await [`Context::save_copy`] before you send it.
    ///
    /// # Example
    ///
    /// ```
    /// use ordu::{Context, Process, StartError};
    ///
    /// # async fn fetch(url: String) -> String { url }
    /// struct Fetcher;
    ///
    /// impl Process for Fetcher {
    ///     const KIND: &'static str = "fetcher";
    ///     type Args = ();
    ///     type Message = String;
    ///     type Reply = String;
    ///
    ///     async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
    ///         Ok(Self)
    ///     }
    ///
    ///     async fn handle(&mut self, url: String, context: &mut Context<Self>) -> String {
    ///         if let Some(reply) = context.reply_later() {
    ///             context.spawn(async move { reply.send(&fetch(url).await) });
    ///         }
    ///         String::new()
    ///     }
    /// }
    /// ```
    pub fn reply_later(&mut self) -> Option<PendingReply<P>> {
        let mut cell = self.reply.take()?;
        cell.progress = Progress::Taken;
        Some(PendingReply { cell, kind: PhantomData })
    }
}

/// A reply that a process of type `P` still has to send, from [`Context::reply_later`]. If this
/// value is dropped, the caller receives [`CallFailure::NoReply`](crate::CallFailure::NoReply).
pub struct PendingReply<P> {
    cell: ReplyCell,
    kind: PhantomData<fn() -> P>,
}

impl<P: Process> PendingReply<P> {
    /// Sends `reply` to the caller, even if the process has ended in the meantime. Has no effect if
    /// the caller no longer waits.
    ///
    /// # Panics
    ///
    /// Panics if `reply` cannot be encoded.
    pub fn send(self, reply: &P::Reply) {
        self.cell.reply(reply, Vec::new());
    }
}

impl<P> fmt::Debug for PendingReply<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingReply").finish_non_exhaustive()
    }
}

/// A timer of a process, from [`Context::send_after`] or [`Context::send_every`]. Dropping this
/// value does not cancel the timer.
#[derive(Clone, Debug)]
pub struct Timer(AbortHandle);

impl Timer {
    /// Cancels the timer. A message that is already in the mailbox still arrives.
    pub fn cancel(&self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::sleep;

    use super::*;
    use crate::process::Messages;
    use crate::testing;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn next_tick_waits_until_the_previous_one_is_handled() {
        let instance = testing::instance(&testing::test_runtime(), 10, testing::start());
        instance.report_started().now_or_never().unwrap();
        let context = Context::<Messages<u8>>::new(Arc::clone(&instance));
        let timer = context.send_every(SECOND, &7);
        assert!(instance.next().now_or_never().is_none());
        sleep(10 * SECOND).await;
        let tick = instance.next().now_or_never().expect("a tick is due");
        sleep(10 * SECOND).await;
        assert!(instance.next().now_or_never().is_none(), "the process still handles a tick");

        drop(tick);
        sleep(SECOND / 2).await;
        assert!(instance.next().now_or_never().is_some());
        timer.cancel();
        sleep(10 * SECOND).await;
        assert!(instance.next().now_or_never().is_none(), "the timer was cancelled");
    }
}
