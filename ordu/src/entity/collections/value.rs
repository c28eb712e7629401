//! The encodings of the keys and the values in collections.

use ordu_core::Blob;
use ordu_shards::{ENTRY_BYTES_MAX, ENTRY_KEY_BYTES_MAX, RollbackCause};
use serde::Serialize;

use crate::encoding::message::Message;
use crate::encoding::parts::digest;
use crate::encoding::unknown::Unknown;
use crate::encoding::unknown::footprint::Footprint;
use crate::encoding::versions::scope::Form;
use crate::encoding::{self, Data, EncodingError};
use crate::entity::collections::listing::{EntryCodec, KeyCodec};
use crate::entity::collections::turn_rows::{Purpose, TurnRows};
use crate::node::Node;
use crate::node::decoder::{decode_on, on_node};

/// A value that a turn wants to write.
pub(super) struct Encoded {
    /// What the row gets, unless it has unknown fields.
    compatible: Blob,
    /// The encoding to which the places of unknown fields refer.
    current: Vec<u8>,
}

impl Encoded {
    pub(super) fn len(&self) -> usize {
        self.compatible.len()
    }

    /// Returns the bytes for a row that has had no value.
    pub(super) fn add(self) -> Blob {
        note_write(Footprint::of_added(&self.current));
        self.compatible
    }
}

/// Fails unless a later turn can read the result.
pub(super) fn encode<T: Data>(value: &T) -> Result<Encoded, RollbackCause> {
    let encoded = as_entry(|| {
        let compatible = encoding::encode(value)?;
        encoding::decode::<T>(&compatible)?;
        let current = encoding::encode_as(Form::Current, value)?;
        Ok::<_, EncodingError>(Encoded { compatible: compatible.into(), current })
    });
    let encoded =
        encoded.map_err(|error| RollbackCause::Unencodable { reason: error.to_string() })?;
    let bytes = encoded.compatible.len();
    if ENTRY_BYTES_MAX < bytes {
        return Err(RollbackCause::EntryTooLarge { bytes, limit: ENTRY_BYTES_MAX });
    }
    Ok(encoded)
}

/// Decodes a value for the turn that runs.
pub(super) fn decode<T: Data>(bytes: &[u8]) -> Result<T, RollbackCause> {
    let Some(rows) = TurnRows::current().filter(|rows| !rows.footprints().only_reads()) else {
        return read(bytes);
    };
    // The turn can write a copy of the value.
    let (value, unknown) = read_with_unknown(bytes)?;
    if unknown.name().is_some() {
        rows.footprints().add_read(&unknown);
    }
    Ok(value)
}

/// Returns the `old` value of a row, and the bytes for its `new` value. These keep the unknown
/// fields.
pub(super) fn replace<T: Data>(
    old: &[u8],
    new: Option<Encoded>,
) -> Result<(T, Option<Blob>), RollbackCause> {
    let (value, unknown) = read_with_unknown(old)?;
    Ok((value, replace_bytes(old, unknown, new)))
}

fn replace_bytes(old: &[u8], mut unknown: Unknown, new: Option<Encoded>) -> Option<Blob> {
    note_write(match (&new, unknown.name()) {
        (None, None) => Footprint::of_removed(old, None),
        (None, Some(_)) => unknown.removal(),
        (Some(new), None) if *new.compatible == *old => Footprint::default(),
        (Some(new), None) => Footprint::of_replaced(old, &new.current, None),
        (Some(new), Some(_)) => unknown.follow_entry(&new.current),
    });
    new.map(|new| unknown.restore().map_or(new.compatible, Blob::from))
}

pub(super) fn codec<T: Data>() -> EntryCodec {
    let read = |bytes: &[u8]| as_entry(|| encoding::decode::<T>(bytes)).map(drop);
    EntryCodec { read, rewrite: rewrite::<T>, keys: None }
}

pub(super) fn map_codec<K: Data, V: Data>() -> EntryCodec {
    let keys = KeyCodec {
        to_value: |bytes| {
            let value = read_key::<K>(bytes).and_then(|key| encoding::encode(&key));
            value.map(Blob::from).map_err(|error| error.to_string())
        },
        from_value: |bytes| {
            let key: K = encoding::decode(bytes).map_err(|error| error.to_string())?;
            encode_new_key(&key).map_err(|cause| cause.to_string())
        },
    };
    EntryCodec { keys: Some(keys), ..codec::<V>() }
}

fn rewrite<T: Data>(stored: &Blob) -> Result<Blob, RollbackCause> {
    let (value, unknown) = read_with_unknown::<T>(stored)?;
    let new = match unknown.restore() {
        Some(whole) => whole.into(),
        None => encode(&value)?.compatible,
    };
    // A hash map has another order each time.
    Ok(if digest(&new) == digest(stored) { stored.clone() } else { new })
}

fn read<T: Data>(bytes: &[u8]) -> Result<T, RollbackCause> {
    as_entry(|| encoding::decode(bytes)).map_err(|error| undecodable(&error))
}

fn read_with_unknown<T: Data>(bytes: &[u8]) -> Result<(T, Unknown), RollbackCause> {
    let value: T = read(bytes)?;
    let unknown = as_entry(|| {
        let known = encoding::encode_as(Form::Current, &value)?;
        let decodes = |bytes: &[u8]| encoding::decode::<T>(bytes).is_ok();
        Unknown::find(bytes, known, &decodes).map_err(EncodingError::of::<T>)
    });
    Ok((value, unknown.map_err(|error| undecodable(&error))?))
}

/// Lets `code` encode or decode an entry. Its handles get the node of the turn.
fn as_entry<T>(code: impl FnOnce() -> T) -> T {
    match TurnRows::current() {
        Some(rows) => rows.with(Purpose::Code, || on_node(rows.node(), code)),
        None => code(),
    }
}

/// A `message` of a send or a timer can carry a value out of the state.
pub(crate) fn note_sent(message: &Blob) {
    if let Some((_, offset)) = Message::Encoded(message.clone().into()).header() {
        note_write(Footprint::of_sent(&message[offset..]));
    }
}

/// So can the reply to a message, which is empty if its sender wants none.
pub(crate) fn note_stored_reply(reply: &[u8]) {
    if !reply.is_empty() {
        note_write(Footprint::of_sent_value(reply));
    }
}

fn note_write(footprint: Footprint) {
    if let Some(rows) = TurnRows::current() {
        rows.footprints().add_write(footprint);
    }
}

/// Decodes a value for the follower of a log.
pub(crate) fn decode_followed<T: Data>(node: &Node, bytes: &[u8]) -> Result<T, EncodingError> {
    decode_on(node, bytes)
}

/// Returns bytes that have the order of the keys.
pub(crate) fn encode_key<K: Serialize + ?Sized>(key: &K) -> Result<Blob, RollbackCause> {
    let bytes = memcomparable::to_vec(&key).map_err(|error| RollbackCause::Unencodable {
        reason: format!("a key of a map: {}", EncodingError::of::<K>(error)),
    })?;
    if ENTRY_KEY_BYTES_MAX < bytes.len() {
        return Err(RollbackCause::KeyTooLong { bytes: bytes.len(), limit: ENTRY_KEY_BYTES_MAX });
    }
    Ok(bytes.into())
}

/// Like [`encode_key`], but fails unless a range can read the result.
pub(super) fn encode_new_key<K: Data>(key: &K) -> Result<Blob, RollbackCause> {
    let bytes = encode_key(key)?;
    match read_key::<K>(&bytes) {
        Ok(_) => Ok(bytes),
        Err(error) => {
            Err(RollbackCause::Unencodable { reason: format!("a key of a map: {error}") })
        }
    }
}

pub(super) fn decode_key<K: Data>(bytes: &[u8]) -> Result<K, RollbackCause> {
    read_key(bytes).map_err(|error| undecodable(&error))
}

fn read_key<K: Data>(bytes: &[u8]) -> Result<K, EncodingError> {
    // The library panics if the bytes end early.
    let key = crate::util::panics::catch(|| memcomparable::from_slice(bytes));
    key.map_err(EncodingError::of::<K>)?.map_err(EncodingError::of::<K>)
}

/// Also shows the cause in the health of the node.
pub(crate) fn undecodable(cause: &dyn std::fmt::Display) -> RollbackCause {
    let reason = format!("an entry of a map or a log: {cause}");
    if let Some(rows) = TurnRows::current() {
        rows.node().record_undecodable(reason.clone());
    }
    RollbackCause::Undecodable { reason }
}
