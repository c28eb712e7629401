//! What a process receives from its inbox.

use std::fmt;

use ordu_core::messages::TraceContext;
use ordu_core::wire::decode;
use ordu_core::{StopReason, Time};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::node::instance::delivery::{Delivery, Progress};
use crate::state::{SavedState, WrongType};

/// A message or an instruction to a process that is an `async fn`, from
/// [`Context::next`](crate::Context::next).
#[derive(Debug)]
#[non_exhaustive]
pub enum Incoming {
    /// Handle a message.
    Message(Request),
    /// Merge the state of another process. The other process has lost a conflict against this one,
    /// or its state has arrived after this process started.
    Merge(SavedState),
    /// Clean up and return. A process that still runs at the end of its grace period is dropped.
    Stop(StopReason),
}

/// A message to a process that is an `async fn`. If the request is a call and is dropped without a
/// reply, the caller receives [`CallFailure::NoReply`](crate::CallFailure::NoReply).
pub struct Request(pub(crate) Delivery);

impl Request {
    /// Marks `delivery` as received by its process.
    pub(super) fn taken(mut delivery: Delivery) -> Self {
        if let Some(reply) = &mut delivery.reply {
            reply.progress = Progress::Taken;
        }
        Self(delivery)
    }

    /// Returns the message.
    ///
    /// # Errors
    ///
    /// Fails if the message is of another type.
    pub fn message<M: DeserializeOwned>(&self) -> Result<M, WrongType> {
        decode(self.payload()).map_err(|_| WrongType)
    }

    /// Returns the encoded message.
    pub fn payload(&self) -> &[u8] {
        &self.0.payload[self.0.offset..]
    }

    /// Returns whether the sender waits for a reply.
    pub fn wants_reply(&self) -> bool {
        self.0.reply.is_some()
    }

    /// Returns when the sender stops waiting for a reply; `None` if it does not wait.
    pub fn deadline(&self) -> Option<Time> {
        self.0.reply.as_ref().map(|reply| reply.waiting.until)
    }

    /// Returns the position of the call in a distributed trace, if the caller has set it
    /// ([`Call::trace`](crate::Call::trace)).
    pub fn trace(&self) -> Option<TraceContext> {
        self.0.reply.as_ref()?.waiting.trace
    }

    /// Sends `reply` to the sender of the message. Does nothing if the sender does not wait for a
    /// reply.
    ///
    /// # Panics
    ///
    /// Panics if `reply` cannot be serialized.
    pub async fn reply<R: Serialize>(self, reply: &R) {
        let Delivery { payload, reply: cell, .. } = self.0;
        if let Some(cell) = cell {
            cell.reply(reply, payload.into_buffer());
        }
    }
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}
