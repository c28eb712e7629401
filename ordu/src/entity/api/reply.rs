//! The methods of entities that receive a reply, or the outcome of a job.

use std::fmt;
use std::marker::PhantomData;

use ordu_core::{Blob, Name, NameError, RequestError};
use ordu_shards::EncodedCall;
use serde::{Deserialize, Serialize};

use crate::encoding::Data;
use crate::encoding::codec::Codec;
use crate::encoding::message::{AnyData, Message, open_pair};
use crate::node::Node;
use crate::node::decoder::on_node;
use crate::telemetry::spans::current_trace;

/// A callback: a method of the entity `E` with all its arguments except the last, a `V` that
/// arrives later. You get one by calling a `#[ordu(reply)]` method on a handle, and pass it to
/// [`Turn::ask`] or [`Turn::start_job`].
///
/// [`Turn::ask`]: crate::Turn::ask
/// [`Turn::start_job`]: crate::Turn::start_job
#[must_use = "nothing happens before it is passed to `Turn::ask` or `Turn::start_job`"]
pub struct ReplyTo<E, V> {
    key: Result<Name, NameError>,
    method: &'static str,
    /// The encoded message up to that argument.
    message: Result<Blob, RequestError>,
    arguments: Codec,
    types: PhantomData<fn(V) -> E>,
}

/// The last argument of [`Turn::start_job`](crate::Turn::start_job): a [`ReplyTo`], or `None`.
#[diagnostic::on_unimplemented(
    message = "this is no reply method for the outcome of the job",
    label = "its last parameter must be a `{V}`",
    note = "pass a method with `#[ordu(reply)]`, as in `cx.handle().paid()`, or `None`"
)]
pub trait OptionalReplyTo<E, V> {
    /// Returns the method, if there is one.
    fn into_option(self) -> Option<ReplyTo<E, V>>;
}

#[diagnostic::do_not_recommend]
impl<E, V> OptionalReplyTo<E, V> for ReplyTo<E, V> {
    fn into_option(self) -> Option<Self> {
        Some(self)
    }
}

#[diagnostic::do_not_recommend]
impl<E, V> OptionalReplyTo<E, V> for Option<ReplyTo<E, V>> {
    fn into_option(self) -> Self {
        self
    }
}

/// The message of such a method: the arguments of its sender, and the reply.
#[derive(Serialize, Deserialize)]
pub(super) struct Replied<M, V>(pub(super) M, pub(super) V);

impl<E, V> ReplyTo<E, V> {
    pub(super) fn new(
        key: Result<Name, NameError>,
        names: (&'static str, &'static str),
        arguments: &impl Data,
    ) -> Self {
        Self {
            key,
            method: names.1,
            message: open_pair(names, arguments),
            arguments: arguments.codec(),
            types: PhantomData,
        }
    }

    /// Returns the message as its method gets it, with the `encoded` last argument.
    pub(crate) fn into_message(self, encoded: &[u8]) -> Result<Message, RequestError> {
        Ok(Message::Encoded(Blob::from([&self.message?, encoded].concat()).into()))
    }

    /// Fails unless the method belongs to the entity `own`.
    pub(super) fn into_stored(self, node: &Node, own: &Name) -> Result<EncodedCall, String> {
        if self.key.as_ref() != Ok(own) {
            return Err("a reply can only go to the entity that asks; use `cx.handle()`".into());
        }
        let message = self.message.map_err(|error| error.to_string())?;
        let (_, offset) = Message::Encoded(message.clone().into()).header().expect("it has names");
        // The arguments follow the one byte that begins the pair.
        on_node(node, || self.arguments.check_written(&message[offset + 1..]))
            .map_err(|error| error.to_string())?;
        Ok(EncodedCall {
            method: self.method.into(),
            message,
            trace: current_trace(),
            ignores_error: false,
        })
    }
}

impl<E, V> fmt::Debug for ReplyTo<E, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ReplyTo").field(&self.method).finish()
    }
}
