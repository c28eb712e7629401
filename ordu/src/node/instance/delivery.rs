//! Messages to processes, and the answers to calls.

use std::sync::Arc;

use ordu_core::CallFailure;
use ordu_core::Time;
use ordu_core::limits::PAYLOAD_BYTES_MAX;
use ordu_core::messages::RemoteCall;
use ordu_core::wire::encode_onto;
use serde::Serialize;
use tokio::sync::oneshot;

use crate::current::Waiting;
use crate::kind::Conversion;
use crate::links::Link;
use crate::typed_message::{Answer, Message};

/// A message in the mailbox of a process.
#[derive(Debug)]
pub(crate) struct Delivery {
    /// The kind of process that the sender expects, followed by the message.
    pub(crate) payload: Message,
    /// Where the message begins in `payload`. [`Instance::deliver`](super::Instance::deliver) sets
    /// this field.
    pub(crate) offset: usize,
    /// Answers the call; `None` if the sender expects no answer.
    pub(crate) reply: Option<ReplyCell>,
    /// Dropped when the process has handled the message, which informs the timer that has sent it.
    pub(crate) handled: Option<oneshot::Sender<()>>,
    /// When the message began to wait. If this is `None`, the mailbox reads the clock.
    pub(crate) since: Option<Time>,
}

impl Delivery {
    pub(crate) fn new(payload: Message, reply: Option<ReplyCell>) -> Self {
        Self { payload, offset: 0, reply, handled: None, since: None }
    }

    /// Sets when the message began to wait, which saves a reading of the clock.
    pub(crate) fn since(self, time: Time) -> Self {
        Self { since: Some(time), ..self }
    }

    /// Returns whether the message must be passed on or counted if its process ends first. A call
    /// returns to its caller, and the tick of a periodic timer ends with the timer.
    pub(super) fn outlives_process(&self) -> bool {
        self.reply.is_none() && self.handled.is_none()
    }
}

/// A message that a mailbox has rejected, and the reason. It is boxed, because it is much larger
/// than the result of a successful delivery.
pub(crate) type Rejected = Box<(CallFailure, Delivery)>;

/// The only way to answer a call. If this value is dropped, the caller receives the failure that
/// belongs to `progress`.
#[derive(Debug)]
pub(crate) struct ReplyCell {
    /// The caller; `None` once the call is answered.
    to: Option<ReplyTo>,
    pub(crate) progress: Progress,
    pub(crate) waiting: Waiting,
    /// Converts the reply, if the caller expects an older kind of process.
    pub(crate) conversion: Conversion,
}

/// How far the message of a call has got.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Progress {
    /// The process has not taken the message out of its mailbox.
    Unread,
    /// The process has the message, and decides itself whether it replies.
    Taken,
    /// The process handles the message, and replies unless it ends.
    Handling,
}

impl Progress {
    /// Returns the failure of a call that was dropped.
    fn failure(self) -> CallFailure {
        match self {
            Self::Unread => CallFailure::NoProcess,
            Self::Taken => CallFailure::NoReply,
            Self::Handling => CallFailure::Ended,
        }
    }
}

#[derive(Debug)]
enum ReplyTo {
    /// A caller on this node.
    Local(oneshot::Sender<Answer>),
    /// A caller on a peer.
    Remote { link: Arc<Link>, call: RemoteCall },
}

impl ReplyCell {
    /// Returns the cell for a call of this node, and the receiver of the answer.
    pub(crate) fn local(waiting: Waiting) -> (Self, oneshot::Receiver<Answer>) {
        let (answer, answered) = oneshot::channel();
        (Self::new(ReplyTo::Local(answer), waiting), answered)
    }

    /// Returns the cell for a call of a peer.
    pub(crate) fn remote(link: Arc<Link>, call: RemoteCall, waiting: Waiting) -> Self {
        Self::new(ReplyTo::Remote { link, call }, waiting)
    }

    fn new(to: ReplyTo, waiting: Waiting) -> Self {
        Self {
            to: Some(to),
            progress: Progress::Unread,
            waiting,
            conversion: Conversion::default(),
        }
    }

    /// Answers the call with `reply`, which is encoded into `buffer`.
    pub(crate) fn reply(mut self, reply: &impl Serialize, mut buffer: Vec<u8>) {
        encode_onto(reply, &mut buffer);
        if let Some(convert) = &self.conversion.0 {
            let Some(converted) = convert(&buffer) else { return self.fail(CallFailure::NoReply) };
            buffer = converted;
        }
        let bytes = buffer.len();
        if PAYLOAD_BYTES_MAX < bytes {
            tracing::warn!(bytes, max = PAYLOAD_BYTES_MAX, "a reply is too long");
            return self.fail(CallFailure::ReplyTooLarge { bytes });
        }
        self.answer(Ok(Message::Own(buffer)));
    }

    /// Informs the caller that the message was delivered.
    pub(crate) fn confirm(mut self) {
        self.answer(Ok(Message::Own(Vec::new())));
    }

    pub(crate) fn fail(mut self, failure: CallFailure) {
        self.answer(Err(failure));
    }

    fn answer(&mut self, answer: Answer) {
        match self.to.take() {
            // The send fails if the caller no longer waits.
            Some(ReplyTo::Local(caller)) => drop(caller.send(answer)),
            Some(ReplyTo::Remote { link, call }) => link.reply(call, &answer),
            None => (),
        }
    }
}

impl Drop for ReplyCell {
    fn drop(&mut self) {
        if self.to.is_some() {
            self.answer(Err(self.progress.failure()));
        }
    }
}
