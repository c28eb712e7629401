//! The encoding of users' values: [MessagePack](https://msgpack.org), with the names of fields and
//! variants.
//!
//! Types see the format as human-readable. Serde buffers the content of `flatten`, `tag` and
//! `untagged`, and always replays it as human-readable. An `IpAddr` or a `Uuid` in such a place
//! could otherwise be written, but not read.
//!
//! The core treats these values as bytes. `process/state.rs` adds the kind and the version to a
//! state. `versions` converts earlier versions, and `entity/execution/version_scan.rs` counts and
//! rewrites them in a store.
//!
//! Code never silently overwrites a field or a variant that it doesn't know. `loss` finds those,
//! `preserved` keeps them in a state or an entry, `arguments` refuses a call that has them, and
//! `codec` checks each value that is written.

pub(crate) mod arguments;
pub(crate) mod buffers;
mod capture;
pub(crate) mod census;
pub(crate) mod codec;
pub(crate) mod error;
pub(crate) mod field_names;
pub(crate) mod fingerprint;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
pub(crate) mod loss;
pub(crate) mod message;
pub(crate) mod parameters;
pub(crate) mod parts;
pub(crate) mod preserved;
mod reader;
pub(crate) mod scalar;
pub(crate) mod scope;
mod trace;
pub(crate) mod unknown_fields;
pub(crate) mod versions;
mod writer;

use std::any::type_name;
use std::fmt;

use erased_serde::Deserializer as ErasedDeserializer;
use rmp_serde::{Deserializer, Serializer};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_path_to_error::Track;

pub use crate::encoding::error::EncodingError;
use crate::encoding::reader::ValueReader;
use crate::encoding::scope::{Form, FormGuard};

/// A type that can be sent between nodes.
///
/// It is implemented automatically for types with `Serialize` and `Deserialize`.
///
/// The encoding contains the names of fields and variants. A value can be nested 128 levels deep.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot travel between nodes",
    label = "each type in it needs `#[derive(Serialize, Deserialize)]`",
    note = "an error such as `anyhow::Error` has no encoding; return `Result<T, String>`, or an \
            error type of your own with these derives",
    note = "a child that keeps no state needs `stateless` in `#[ordu::child(..)]` instead"
)]
pub trait Data: Serialize + DeserializeOwned + Send + 'static {}

#[diagnostic::do_not_recommend]
impl<T: Serialize + DeserializeOwned + Send + 'static> Data for T {}

pub(crate) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, EncodingError> {
    encode_as(Form::Compatible, value)
}

pub(crate) fn encode_as<T: Serialize + ?Sized>(
    form: Form,
    value: &T,
) -> Result<Vec<u8>, EncodingError> {
    let mut bytes = buffers::take();
    write(form, value, &mut bytes).map(|()| bytes)
}

pub(crate) fn encode_onto<T: Serialize + ?Sized>(
    value: &T,
    bytes: &mut Vec<u8>,
) -> Result<(), EncodingError> {
    write(Form::Compatible, value, bytes)
}

fn write<T: Serialize + ?Sized>(
    form: Form,
    value: &T,
    bytes: &mut Vec<u8>,
) -> Result<(), EncodingError> {
    let _scope = FormGuard::enter(form);
    let mut serializer = Serializer::new(bytes).with_struct_map().with_human_readable();
    writer::Exact::at(0, value).serialize(&mut serializer).map_err(EncodingError::of::<T>)
}

/// Takes time and memory in proportion to the length of `bytes`.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    // The library limits the depth of lists and maps, but not of enums.
    parts::check(bytes).map_err(EncodingError::of::<T>)?;
    decode_valid(bytes)
}

/// Like [`decode`], for bytes that are one whole value within the limit of the depth.
fn decode_valid<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    let _scope = FormGuard::enter(Form::Compatible);
    let mut library = Deserializer::from_read_ref(bytes).with_human_readable();
    if !parts::has_some(bytes)
        && let Ok(value) = T::deserialize(&mut library)
    {
        return Ok(value);
    }
    // To track the field costs an allocation for each name, so only a second attempt does it.
    let mut value = None;
    read_tracked(type_name::<T>(), bytes, &mut value)?;
    Ok(value.expect(IS_READ))
}

/// Decodes a part of the bytes within a call of [`decode`]. A second attempt on each level would
/// take exponential time.
fn decode_once<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let mut value = None;
    read_untracked(bytes, &mut value)?;
    Ok(value.expect(IS_READ))
}

/// A place for a decoded value of any type.
///
/// Users' crates compile a deserializer once for each type that it reads. The rare paths of
/// decoding therefore go through this trait object, and are compiled only in this crate.
trait Target {
    fn read(&mut self, from: &mut dyn ErasedDeserializer<'_>) -> erased_serde::Result<()>;
}

const IS_READ: &str = "a successful read leaves a value";

impl<T: DeserializeOwned> Target for Option<T> {
    fn read(&mut self, from: &mut dyn ErasedDeserializer<'_>) -> erased_serde::Result<()> {
        *self = Some(T::deserialize(from)?);
        Ok(())
    }
}

/// Reads `bytes` into `target`. An error names the field in which it occurred.
fn read_tracked(
    type_name: &str,
    bytes: &[u8],
    target: &mut dyn Target,
) -> Result<(), EncodingError> {
    let mut track = Track::new();
    let reader = serde_path_to_error::Deserializer::new(ValueReader::new(bytes), &mut track);
    let result = target.read(&mut <dyn ErasedDeserializer<'_>>::erase(reader));
    result.map_err(|error| EncodingError::at(type_name, &track.path(), &explain(&error, bytes)))
}

fn read_untracked(bytes: &[u8], target: &mut dyn Target) -> Result<(), String> {
    let mut reader = <dyn ErasedDeserializer<'_>>::erase(ValueReader::new(bytes));
    target.read(&mut reader).map_err(|error| explain(&error, bytes))
}

/// Serde has a misleading name for the version of a value, if the type expects none.
fn explain(error: &dyn fmt::Display, bytes: &[u8]) -> String {
    let text = error.to_string();
    if !parts::has_extension(bytes, parts::VERSION) {
        return text;
    }
    text.replace("invalid type: newtype struct", "a later release has written a version")
}

/// Like [`decode`], but without the second attempt, which is slow to compile. It is for Ordu's own
/// types. They must contain no `Some(None)` or `Some(())`, and an error names no field.
pub(crate) fn decode_own<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    parts::check(bytes).map_err(EncodingError::of::<T>)?;
    let mut library = Deserializer::from_read_ref(bytes).with_human_readable();
    T::deserialize(&mut library).map_err(EncodingError::of::<T>)
}

#[cfg(test)]
mod tests;
