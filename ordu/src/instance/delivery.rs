//! Messages in a mailbox, and the answers to calls.

use std::sync::Arc;

use ordu_core::internal::services::slots_of;
use ordu_core::internal::{RemoteCall, UnreadMessage};
use ordu_core::{CallFailure, Time};

use crate::encoding::message::{AnyData, Message, encode_reply};
use crate::instance::current::Waiting;
use crate::instance::kind::Kind;
use crate::links::Link;

pub(crate) struct Delivery {
    pub(crate) message: Message,
    /// The result of [`Kind::accept`](crate::instance::kind::Kind::accept), which the mailbox sets.
    pub(crate) method: (usize, usize),
    /// Answers the call; `None` if the sender expects no answer.
    pub(crate) reply: Option<ReplyCell>,
    /// When the message began to wait. If this is `None`, the mailbox reads the clock.
    pub(crate) since: Option<Time>,
    /// The mailbox sets it.
    pub(crate) sender: Sender,
}

/// Who has sent a message, from the view of the process that receives it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Sender {
    Other,
    /// A method or a task of the process.
    Own,
    /// The start of the process, which continues in the method.
    Start,
    Timer(TimerId),
}

/// Identifies a timer within its process.
pub(crate) type TimerId = u32;

impl Delivery {
    /// Returns a message that has moved with its child, or why a process of `kind` rejects it.
    pub(super) fn of_unread(unread: UnreadMessage, kind: &Kind) -> Result<Self, CallFailure> {
        let message = Message::Encoded(unread.bytes.into());
        Ok(Self { method: kind.accept(&message)?, ..Self::new(message, None) })
    }

    pub(crate) fn to_unread(&self) -> UnreadMessage {
        let is_published = self.message.method().is_empty();
        UnreadMessage { bytes: self.message.bytes().into(), is_published }
    }

    pub(crate) fn new(message: Message, reply: Option<ReplyCell>) -> Self {
        Self { message, method: (0, 0), reply, since: None, sender: Sender::Other }
    }

    /// Returns how much of a mailbox the message takes. That of a timer was in memory already.
    #[inline]
    pub(super) fn slots(&self) -> usize {
        if let Sender::Timer(_) = self.sender { 0 } else { slots_of(self.message.bytes()) }
    }

    /// Sets when the message began to wait, which saves a reading of the clock.
    pub(crate) fn since(self, time: Time) -> Self {
        Self { since: Some(time), ..self }
    }

    /// Returns whether the message must be passed on or counted if its process ends first. A call
    /// returns to its caller.
    pub(super) fn outlives_process(&self) -> bool {
        self.reply.is_none()
    }

    /// Fails a call that the process has not read. A local caller gets its message back.
    pub(crate) fn refuse(self, failure: CallFailure) {
        if let Some(mut cell) = self.reply {
            cell.send_failure(failure, Some(self.message));
        }
    }
}

/// A message that a mailbox has rejected, and the reason. It is boxed, because it is much larger
/// than the result of a successful delivery.
pub(crate) type Rejected = Box<(CallFailure, Delivery)>;

/// The reply of a local process, or the failure with the message if that is unread.
pub(crate) type LocalAnswer = Result<Box<dyn AnyData>, Box<(CallFailure, Option<Message>)>>;

/// The handle for answering a call. Dropping it without an answer fails the call.
pub(crate) struct ReplyCell {
    /// The caller; `None` once the call is answered.
    to: Option<ReplyTo>,
    /// `None` once the method has begun.
    waiting: Option<Waiting>,
}

enum ReplyTo {
    Local(oneshot::Sender<LocalAnswer>),
    Remote { link: Arc<Link>, call: RemoteCall },
}

impl ReplyCell {
    #[inline]
    pub(crate) fn local(waiting: Waiting) -> (Self, oneshot::AsyncReceiver<LocalAnswer>) {
        let (answer, answered) = oneshot::async_channel();
        (Self { to: Some(ReplyTo::Local(answer)), waiting: Some(waiting) }, answered)
    }

    pub(crate) fn remote(link: Arc<Link>, call: RemoteCall, waiting: Waiting) -> Self {
        Self { to: Some(ReplyTo::Remote { link, call }), waiting: Some(waiting) }
    }

    /// Records that the method begins. From now on, a dropped call has an unknown outcome.
    pub(crate) fn begin(&mut self) -> Option<Waiting> {
        self.waiting.take()
    }

    /// Returns `None` once the method has begun.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.waiting.as_ref().map(|waiting| waiting.until)
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.to.as_ref().is_some_and(|to| match to {
            ReplyTo::Local(caller) => !caller.is_closed(),
            ReplyTo::Remote { link, call } => link.is_open(*call),
        })
    }

    pub(crate) fn reply(mut self, reply: Box<dyn AnyData>) {
        // Encoding can panic, so keep the caller in the cell, where `drop` can still fail the call.
        if let Some(ReplyTo::Remote { link, call }) = &self.to {
            link.reply(*call, encode_reply(&*reply).as_deref().map_err(Clone::clone));
        }
        if let Some(ReplyTo::Local(caller)) = self.to.take() {
            // The send fails if the caller no longer waits.
            drop(caller.send(Ok(reply)));
        }
    }

    /// Drops the cell, and leaves the call open for another answer.
    pub(crate) fn withdraw(mut self) {
        self.to = None;
    }

    pub(crate) fn fail(mut self, failure: CallFailure) {
        self.send_failure(failure, None);
    }

    fn send_failure(&mut self, failure: CallFailure, unread: Option<Message>) {
        match self.to.take() {
            Some(ReplyTo::Local(caller)) => drop(caller.send(Err(Box::new((failure, unread))))),
            Some(ReplyTo::Remote { link, call }) => link.reply(call, Err(failure)),
            None => (),
        }
    }
}

impl Drop for ReplyCell {
    #[inline]
    fn drop(&mut self) {
        if self.to.is_some() {
            let has_begun = self.waiting.is_none();
            let failure = if has_begun { CallFailure::Ended } else { CallFailure::NoProcess };
            self.send_failure(failure, None);
        }
    }
}
