//! Decodes users' values on a node.

use std::any::Any;
use std::cell::RefCell;

use ordu_core::{Blob, RequestError};

use crate::encoding::arguments::{self, Source};
use crate::encoding::codec::Codec;
use crate::encoding::field_names::Names;
use crate::encoding::message::{Message, Value};
use crate::encoding::{Data, EncodingError, decode};
use crate::node::Node;

thread_local! {
    /// The node for which this thread decodes. A handle in a value needs its node, and serde passes
    /// no context to a derived `Deserialize`.
    static DECODING: RefCell<Option<Node>> = const { RefCell::new(None) };
}

pub(crate) fn decoding_node() -> Option<Node> {
    DECODING.with_borrow(Clone::clone)
}

/// Binds the handles in the value to `node`.
pub(crate) fn decode_on<T: Data>(node: &Node, bytes: &[u8]) -> Result<T, EncodingError> {
    let _binding = Binding::to(node);
    decode(bytes)
}

/// Encodes a call that will be stored. Fails unless its arguments read back unchanged.
pub(crate) fn encode_for_store(node: &Node, message: &Message) -> Result<Blob, RequestError> {
    let encoded = Message::Encoded(message.encode()?);
    if let (Message::Moved(_, arguments), Some((_, offset))) = (message, encoded.header()) {
        on_node(node, || arguments.codec().check_written(&encoded.bytes()[offset..]))?;
    }
    Ok(encoded.bytes().into())
}

/// Binds the handles that `work` decodes to `node`.
pub(crate) fn on_node<T>(node: &Node, work: impl FnOnce() -> T) -> T {
    let _binding = Binding::to(node);
    work()
}

/// Makes this thread decode for a node. Holds the previous node, and restores it when dropped.
struct Binding(Option<Node>);

impl Binding {
    fn to(node: &Node) -> Self {
        Self(DECODING.replace(Some(node.clone())))
    }
}

impl Drop for Binding {
    fn drop(&mut self) {
        DECODING.set(self.0.take());
    }
}

#[inline]
pub(crate) fn take_on<T: Data>(node: &Node, value: Value) -> Result<T, EncodingError> {
    take_with(node, value, |bytes| decode_on(node, bytes))
}

/// Like [`take_on`], but fails if the type drops one of the [`arguments`].
#[inline]
pub(crate) fn take_arguments<T: Data>(
    node: &Node,
    value: Value,
    codec: &Codec,
    parameters: Option<Names>,
    source: Source,
) -> Result<T, EncodingError> {
    take_with(node, value, |bytes| {
        let _binding = Binding::to(node);
        arguments::decode(bytes, codec, parameters, source)
    })
}

/// A moved value passes through its encoding if it has another type, or if the node checks that
/// all values can travel.
#[inline]
pub(crate) fn take_with<T: Data>(
    node: &Node,
    value: Value,
    decode: impl Fn(&[u8]) -> Result<T, EncodingError>,
) -> Result<T, EncodingError> {
    match value {
        Value::Moved(value) if !node.always_encodes() && (&*value as &dyn Any).is::<T>() => {
            Ok(*(value as Box<dyn Any>).downcast().expect("the value has this type"))
        }
        Value::Moved(value) => decode(&value.encode_after(Vec::new())?),
        Value::Encoded(bytes, offset) => decode(&bytes[offset..]),
    }
}
