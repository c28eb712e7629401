//! The encodings of the keys and the values in collections.

use ordu_core::entity::{ENTRY_BYTES_MAX, ENTRY_KEY_BYTES_MAX};
use ordu_core::{Blob, DiscardCause};
use serde::Serialize;

use crate::collections::turn_rows::{Purpose, TurnRows};
use crate::encoding::{self, Data, EncodingError};
use crate::node::Node;
use crate::node::decoder::decode_on;

/// Fails unless a later turn can read the result.
pub(super) fn encode<T: Data>(value: &T) -> Result<Blob, DiscardCause> {
    let checked = |node: Option<&Node>| {
        let bytes = encoding::encode(value)?;
        decode_with::<T>(node, &bytes).map(|_| bytes)
    };
    let bytes = match TurnRows::current() {
        Some(rows) => rows.with(Purpose::Export, || checked(Some(rows.node()))),
        None => checked(None),
    };
    let bytes = bytes.map_err(|error| DiscardCause::Unencodable { reason: error.to_string() })?;
    if ENTRY_BYTES_MAX < bytes.len() {
        return Err(DiscardCause::EntryTooLarge { bytes: bytes.len(), limit: ENTRY_BYTES_MAX });
    }
    Ok(bytes.into())
}

/// Decodes a value for the turn that runs.
pub(super) fn decode<T: Data>(bytes: &[u8]) -> Result<T, DiscardCause> {
    let rows = TurnRows::current();
    decode_with(rows.as_deref().map(TurnRows::node), bytes).map_err(|error| undecodable(&error))
}

/// Decodes a value for the follower of a log.
pub(crate) fn decode_followed<T: Data>(node: &Node, bytes: &[u8]) -> Result<T, EncodingError> {
    decode_with(Some(node), bytes)
}

fn decode_with<T: Data>(node: Option<&Node>, bytes: &[u8]) -> Result<T, EncodingError> {
    node.map_or_else(|| encoding::decode(bytes), |node| decode_on(node, bytes))
}

/// Returns bytes that have the order of the keys.
pub(super) fn encode_key<K: Serialize + ?Sized>(key: &K) -> Result<Blob, DiscardCause> {
    let bytes = memcomparable::to_vec(&key).map_err(|error| DiscardCause::Unencodable {
        reason: format!("a key of a map: {}", EncodingError::of::<K>(error)),
    })?;
    if ENTRY_KEY_BYTES_MAX < bytes.len() {
        return Err(DiscardCause::KeyTooLong { bytes: bytes.len(), limit: ENTRY_KEY_BYTES_MAX });
    }
    Ok(bytes.into())
}

/// Like [`encode_key`], but fails unless a range can read the result.
pub(super) fn encode_new_key<K: Data>(key: &K) -> Result<Blob, DiscardCause> {
    let bytes = encode_key(key)?;
    match read_key::<K>(&bytes) {
        Ok(_) => Ok(bytes),
        Err(error) => Err(DiscardCause::Unencodable { reason: format!("a key of a map: {error}") }),
    }
}

pub(super) fn decode_key<K: Data>(bytes: &[u8]) -> Result<K, DiscardCause> {
    read_key(bytes).map_err(|error| undecodable(&error))
}

fn read_key<K: Data>(bytes: &[u8]) -> Result<K, EncodingError> {
    // The library panics if the bytes end early.
    let key = crate::util::panics::catch(|| memcomparable::from_slice(bytes));
    key.map_err(EncodingError::of::<K>)?.map_err(EncodingError::of::<K>)
}

/// Also shows the cause in the health of the node.
pub(super) fn undecodable(cause: &dyn std::fmt::Display) -> DiscardCause {
    let reason = format!("an entry of a map or a log: {cause}");
    if let Some(rows) = TurnRows::current() {
        rows.node().record_undecodable(reason.clone());
    }
    DiscardCause::Undecodable { reason }
}
