//! The encoding of the values in collections.

use ordu_core::Blob;
use ordu_shards::{RollbackCause, STORED_BYTES_MAX};

use crate::encoding::codec::Codec;
use crate::encoding::parts::digest;
use crate::encoding::preserved::Preserved;
use crate::encoding::scope::Form;
use crate::encoding::{self, Data, EncodingError};
use crate::entity::collections::listing::EntryCodec;
use crate::entity::collections::place::Place;
use crate::entity::collections::turn_rows::{Purpose, TurnRows};
use crate::node::Node;
use crate::node::decoder::{decode_on, on_node};

/// Names an entry for an error message. It is called only on an error.
pub(super) type EntryLabel<'a> = &'a dyn Fn() -> Place;

/// Fails unless a later turn reads the same value back.
pub(super) fn encode<T: Data>(value: &T) -> Result<Blob, RollbackCause> {
    let bytes = as_entry(|| {
        let bytes = encoding::encode(value)?;
        Codec::of::<T>().check_written(&bytes).map(|()| bytes)
    });
    check_size(bytes.map_err(unencodable)?)
}

pub(super) fn decode<T: Data>(bytes: &[u8], place: EntryLabel<'_>) -> Result<T, RollbackCause> {
    as_entry(|| encoding::decode(bytes)).map_err(|error| place().undecodable(&error))
}

/// Returns the bytes for an entry that changes from `old` to `new`. They keep the fields that this
/// release does not know. Fails if the change would lose data that it has misread.
pub(super) fn replace(
    codec: Codec,
    old: &[u8],
    new: Option<Blob>,
    place: EntryLabel<'_>,
) -> Result<Option<Blob>, RollbackCause> {
    let preserved = as_entry(|| Preserved::find(old, &|form| codec.recode(form, old), codec));
    let mut preserved = preserved.map_err(|error| place().undecodable(&error))?;
    let Some(new) = new else {
        return preserved.misread().map_or(Ok(None), |loss| Err(place().misread(loss)));
    };
    if preserved.is_empty() {
        return Ok(Some(new));
    }
    let written = as_entry(|| preserved.write(&|form| codec.recode(form, &new), codec));
    let written = written.map_err(unencodable)?;
    if let Some(loss) = &written.overwritten {
        return Err(place().misread(loss));
    }
    written.read_back.map_err(unencodable)?;
    check_size(written.bytes).map(Some)
}

pub(super) fn codec<T: Data>() -> EntryCodec {
    let read = |bytes: &[u8]| as_entry(|| encoding::decode::<T>(bytes)).map(drop);
    EntryCodec { read, values: Codec::of::<T>(), keys: None }
}

/// Returns a value as this release writes it, with the fields that it does not know.
pub(crate) fn rewrite(codec: Codec, stored: &Blob) -> Result<Blob, RollbackCause> {
    let new = as_entry(|| codec.recode(Form::Compatible, stored))
        .map_err(|error| Place::any_entry().undecodable(&error))?;
    as_entry(|| codec.check_written(&new)).map_err(unencodable)?;
    let new = replace(codec, stored, Some(check_size(new)?), &Place::any_entry)?;
    // A hash map has another order each time.
    Ok(new.filter(|new| digest(new) != digest(stored)).unwrap_or_else(|| stored.clone()))
}

/// Decodes a value for the subscriber of a log.
pub(crate) fn decode_followed<T: Data>(node: &Node, bytes: &[u8]) -> Result<T, EncodingError> {
    decode_on(node, bytes)
}

fn unencodable(error: EncodingError) -> RollbackCause {
    RollbackCause::Unencodable { reason: error.to_string() }
}

fn check_size(bytes: Vec<u8>) -> Result<Blob, RollbackCause> {
    if STORED_BYTES_MAX < bytes.len() {
        return Err(RollbackCause::EntryTooLarge { bytes: bytes.len(), limit: STORED_BYTES_MAX });
    }
    Ok(bytes.into())
}

/// Lets `code` encode or decode an entry. Its handles get the node of the turn.
fn as_entry<T>(code: impl FnOnce() -> T) -> T {
    match TurnRows::current() {
        Some(rows) => rows.with(Purpose::Code, || on_node(rows.node(), code)),
        None => code(),
    }
}
