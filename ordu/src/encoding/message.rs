//! Messages to processes, and their replies.
//!
//! An encoded message has three parts: the kind that the sender expects, the name of the method,
//! and the arguments. A publication has two empty names, and a stamp before its value.
//! [`MethodCall`](ordu_core::messages::MethodCall) describes this format for embedded nodes.

use std::any::Any;
use std::fmt;

use ordu_core::internal::decode_first_text;
use ordu_core::internal::publications::PUBLICATION_HEADER_BYTES;
use ordu_core::limits::PAYLOAD_BYTES_MAX;
use ordu_core::messages::Payload;
use ordu_core::{Blob, CallFailure, RequestError, wire};

use crate::encoding::codec::Codec;
use crate::encoding::{Data, EncodingError, buffers, encode, encode_onto};

/// The name of the method that `#[ordu(gap)]` declares. No Rust function can have this name.
pub(crate) const GAP_METHOD: &str = "#gap";

/// An empty MessagePack map.
pub(crate) const NO_ARGUMENTS: u8 = 0x80;

/// Begins a MessagePack array of two values.
const PAIR: u8 = 0x92;

/// [`Data`] without its type.
pub(crate) trait AnyData: Any + Send {
    /// Returns `prefix`, followed by the encoded value.
    fn encode_after(&self, prefix: Vec<u8>) -> Result<Vec<u8>, EncodingError>;

    fn codec(&self) -> Codec;
}

impl<T: Data> AnyData for T {
    fn encode_after(&self, mut prefix: Vec<u8>) -> Result<Vec<u8>, EncodingError> {
        encode_onto(self, &mut prefix).map(|()| prefix)
    }

    fn codec(&self) -> Codec {
        Codec::of::<T>()
    }
}

impl fmt::Debug for dyn AnyData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

/// The arguments of a method, or its reply.
#[derive(Debug)]
pub(crate) enum Value {
    Moved(Box<dyn AnyData>),
    /// The value begins at the offset.
    Encoded(Payload, usize),
}

impl Value {
    /// Returns the answer to a one-way message.
    pub(crate) fn nothing() -> Self {
        Self::Moved(Box::new(()))
    }
}

/// The kind that a sender expects, and the method.
pub(crate) type Names<'a> = (&'a str, &'a str);

pub(crate) enum Message {
    /// A call that has not left its node.
    Moved(&'static Names<'static>, Box<dyn AnyData>),
    Encoded(Payload),
}

impl Message {
    /// Returns the message that tells a process of any kind that it may have missed publications.
    pub(crate) fn gap() -> Self {
        let mut bytes = wire::encode(&("", GAP_METHOD));
        bytes.push(NO_ARGUMENTS);
        Self::Encoded(Blob::from(bytes).into())
    }

    /// Returns the names, and the offset of the arguments if they are encoded.
    pub(crate) fn header(&self) -> Option<(Names<'_>, usize)> {
        let bytes = match self {
            Self::Moved(names, _) => return Some((**names, 0)),
            Self::Encoded(bytes) => bytes,
        };
        let (kind, first) = decode_first_text(bytes).ok()?;
        let (method, second) = decode_first_text(&bytes[first..]).ok()?;
        let offset = if method.is_empty() { PUBLICATION_HEADER_BYTES } else { first + second };
        (offset <= bytes.len()).then_some(((kind, method), offset))
    }

    /// Returns the name of the method; empty if the message has none.
    pub(crate) fn method(&self) -> &str {
        self.header().map_or("", |((_, method), _)| method)
    }

    /// `offset` comes from [`Message::header`].
    #[inline]
    pub(crate) fn into_arguments(self, offset: usize) -> Value {
        match self {
            Self::Moved(_, arguments) => Value::Moved(arguments),
            Self::Encoded(bytes) => Value::Encoded(bytes, offset),
        }
    }

    /// Returns no bytes for a moved message. Only calls are moved.
    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Moved(..) => &[],
            Self::Encoded(bytes) => bytes,
        }
    }

    /// Returns the encoded message for an observer; `None` if it cannot be encoded.
    pub(crate) fn observed(&self) -> Option<Blob> {
        self.encode().ok().map(|bytes| Blob::from(&*bytes))
    }

    pub(crate) fn encode(&self) -> Result<Payload, RequestError> {
        match self {
            Self::Moved(names, arguments) => {
                let mut header = buffers::take();
                ordu_core::internal::encode_onto(names, &mut header);
                let bytes = arguments.encode_after(header)?;
                check_length(&bytes).map(|()| buffers::into_blob(bytes).into())
            }
            Self::Encoded(bytes) => Ok(bytes.clone()),
        }
    }
}

/// Shows only the method, because the arguments can be secret.
impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.method().fmt(f)
    }
}

/// Returns the method and the arguments of an encoded message.
pub fn parts_of(message: &Blob) -> Option<(String, Blob)> {
    let encoded = Message::Encoded(message.clone().into());
    let ((_, method), offset) = encoded.header()?;
    Some((method.to_owned(), Blob::from(&message[offset..])))
}

/// Encodes a message whose arguments are a pair, up to the second value of that pair.
pub(crate) fn open_pair(names: Names<'_>, first: &impl Data) -> Result<Blob, RequestError> {
    pair_with(names, &encode(first)?)
}

/// Like [`open_pair`], for a `first` value that is already encoded.
pub(crate) fn pair_with(names: Names<'_>, first: &[u8]) -> Result<Blob, RequestError> {
    let bytes = [&wire::encode(&names)[..], &[PAIR], first].concat();
    check_length(&bytes).map(|()| bytes.into())
}

pub(crate) fn check_length(message: &[u8]) -> Result<(), RequestError> {
    if PAYLOAD_BYTES_MAX < message.len() {
        let what = "message".to_owned();
        let bytes = message.len();
        let max = PAYLOAD_BYTES_MAX;
        return Err(RequestError::TooLarge { what, bytes, max });
    }
    Ok(())
}

pub(crate) fn encode_reply(reply: &dyn AnyData) -> Result<Vec<u8>, CallFailure> {
    match reply.encode_after(Vec::new()) {
        Ok(bytes) if bytes.len() <= PAYLOAD_BYTES_MAX => Ok(bytes),
        Ok(bytes) => Err(CallFailure::ReplyTooLarge { bytes: bytes.len() }),
        Err(error) => Err(CallFailure::UnencodableReply { reason: error.to_string() }),
    }
}

impl From<EncodingError> for RequestError {
    fn from(error: EncodingError) -> Self {
        Self::Unencodable { reason: error.to_string() }
    }
}

/// The reply of a process on another node, or why there is none.
pub(crate) type RemoteReply = Result<Payload, CallFailure>;
