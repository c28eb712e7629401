//! The format of the messages to a process of the crate `ordu`.

use alloc::borrow::ToOwned as _;

use crate::codec::{decode_first_text, encode};
use crate::types::Blob;
use crate::wire::message::CallFailure;

/// A message in the format that processes of the crate `ordu` use.
///
/// An embedded node needs this format only to talk to such processes. Its own processes can
/// exchange arbitrary bytes.
///
/// The message consists of the kind, the method and the arguments. The kind and the method are
/// length-prefixed UTF-8, and a length of up to 250 takes one byte. The reply has no header: it is
/// the return value of the method, in [MessagePack](https://msgpack.org).
///
/// ```
/// use ordu_core::messages::MethodCall;
///
/// // `counter.add(5)`, for `fn add(&mut self, by: u64)`. The arguments are the map `{"by": 5}`.
/// let call = MethodCall { kind: "counter", method: "add", arguments: b"\x81\xa2by\x05" };
/// let payload = call.encode();
/// assert_eq!(&*payload, b"\x07counter\x03add\x81\xa2by\x05");
/// assert_eq!(MethodCall::decode(&payload, "counter"), Ok(call));
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct MethodCall<'a> {
    /// The kind of process that the sender expects.
    pub kind: &'a str,
    /// The name of the method.
    pub method: &'a str,
    /// A MessagePack map from the names of the parameters to their values.
    pub arguments: &'a [u8],
}

impl<'a> MethodCall<'a> {
    /// Returns the payload of a call or of a one-way message.
    pub fn encode(&self) -> Blob {
        let mut bytes = encode(&(self.kind, self.method));
        bytes.extend_from_slice(self.arguments);
        bytes.into()
    }

    /// Reads a message that a process of `own_kind` has received.
    ///
    /// # Errors
    ///
    /// Fails if the payload has another format, or is meant for another kind. Answer a call with
    /// this error.
    pub fn decode(payload: &'a [u8], own_kind: &str) -> Result<Self, CallFailure> {
        let reason = "the message does not begin with a kind and a method";
        let call = Self::split(payload)
            .ok_or_else(|| CallFailure::Malformed { reason: reason.to_owned() })?;
        if call.kind != own_kind {
            return Err(CallFailure::OtherKind {
                kind: own_kind.to_owned(),
                expected: call.kind.to_owned(),
            });
        }
        Ok(call)
    }

    fn split(payload: &'a [u8]) -> Option<Self> {
        let (kind, first) = decode_first_text(payload).ok()?;
        let (method, second) = decode_first_text(&payload[first..]).ok()?;
        Some(Self { kind, method, arguments: &payload[first + second..] })
    }
}
