//! The keys of maps.
//!
//! A key is stored as bytes that sort like the key itself. Those bytes have no names or types, so a
//! changed key type could take one key for another. Each map therefore records the [`Shape`] of the
//! keys that it has written. A stored key is read by the names in that shape, like any other stored
//! value, and a key that does not fit the shape is refused.

pub(super) mod ordered;
mod shape;
mod writer;

use std::any::type_name;
use std::fmt::Display;

use ordu_core::Blob;
use ordu_shards::{ENTRY_KEY_BYTES_MAX, RollbackCause};

use crate::encoding::loss::{Reader, Verdict, first};
use crate::encoding::scalar::Shown;
use crate::encoding::{self, Data, EncodingError};
use crate::entity::collections::key::ordered::{FromParts, OrderedKey, PartsOf};
pub(crate) use crate::entity::collections::key::shape::Shape;
use crate::util::panics::catch;

/// A key that has not been compared with the shape of its map yet.
pub(crate) struct EncodedKey {
    pub(crate) raw: Blob,
    pub(crate) shape: Shape,
}

impl EncodedKey {
    pub(crate) fn new<K: OrderedKey>(key: &K) -> Result<Self, RollbackCause> {
        let mut raw = Vec::new();
        let shape = writer::write(&PartsOf(key), &mut raw).map_err(unencodable::<K>)?;
        if ENTRY_KEY_BYTES_MAX < raw.len() {
            return Err(RollbackCause::KeyTooLong { bytes: raw.len(), limit: ENTRY_KEY_BYTES_MAX });
        }
        Ok(Self { raw: raw.into(), shape })
    }

    /// Like [`new`](Self::new), but fails unless the key reads back.
    pub(super) fn for_insert<K: OrderedKey>(key: &K) -> Result<Self, RollbackCause> {
        let encoded = Self::new(key)?;
        decode_in_place::<K>(&encoded.shape, &encoded.raw).map_err(unencodable::<K>)?;
        Ok(encoded)
    }

    /// Adds the key to the `shape` of a map, and returns its bytes. Fails if the stored keys use
    /// those bytes for another key, or other bytes for this key.
    pub(super) fn fit<K: OrderedKey>(mut self, shape: &mut Shape) -> Result<Blob, String> {
        let mut renamed = None;
        let old_name = self.old_variant_name::<K>(shape);
        shape.merge(self.shape, &mut renamed).map_err(misfit::<K>)?;
        match (renamed, old_name) {
            (Some(reason), _) if decode::<K>(shape, &self.raw).is_err() => Err(misfit::<K>(reason)),
            (None, Some(name)) => {
                Err(misfit::<K>(format!("the variant `{name}` has a new name and place")))
            }
            _ => Ok(self.raw),
        }
    }

    /// A variant that the map has not seen can be a stored one with an alias. Returns that alias.
    fn old_variant_name<K: OrderedKey>(&mut self, stored: &mut Shape) -> Option<String> {
        let stored = stored.variant_names();
        let own = self.shape.variant_names().into_iter().enumerate();
        let unseen =
            Vec::from_iter(own.filter(|(_, name)| !stored.contains(name)).map(|(at, _)| at));
        let is_alias = |name: &String, at: usize| {
            let mut shape = self.shape.clone();
            shape.variant_names()[at].clone_from(name);
            decode_in_place::<K>(&shape, &self.raw).is_ok()
        };
        stored.into_iter().find(|name| unseen.iter().any(|at| is_alias(name, *at))).cloned()
    }
}

/// Fails if `K` has moved a variant or a field of the stored keys. A range must find that out in
/// advance, because it never reads the keys that lie outside its bounds by mistake.
pub(super) fn check_layout<K: OrderedKey>(stored: &Shape) -> Result<(), String> {
    for example in stored.examples(&mut 0) {
        // A key that `K` cannot read has no place in its order, and is refused when it is met.
        if let Ok(FromParts::<K>(key)) = rmp_serde::from_slice(&example)
            && let Ok(encoded) = EncodedKey::new(&key)
        {
            encoded.fit::<K>(&mut stored.clone())?;
        }
    }
    Ok(())
}

/// Reads a stored key. Fails unless a lookup of the result would find its entry.
pub(super) fn decode<K: OrderedKey>(shape: &Shape, raw: &[u8]) -> Result<K, String> {
    decode_in_place(shape, raw).map_err(misfit::<K>)
}

fn decode_in_place<K: OrderedKey>(shape: &Shape, raw: &[u8]) -> Result<K, String> {
    let key = decode_by_names(shape, raw)?;
    let mut again = Vec::with_capacity(raw.len());
    let own = writer::write(&PartsOf(&key), &mut again).map_err(|error| error.to_string())?;
    shape.clone().merge(own, &mut None)?;
    if again != raw {
        return Err(format!(
            "{} reads back as another key, or with reordered fields",
            describe(shape, raw)
        ));
    }
    Ok(key)
}

/// Reads a stored key without loss, even if `K` would encode it differently.
pub(super) fn decode_by_names<K: OrderedKey>(shape: &Shape, raw: &[u8]) -> Result<K, String> {
    let named = with_names(shape, raw)?;
    let reason = |error: &dyn Display| EncodingError::of::<K>(error).to_string();
    let FromParts::<K>(key) = rmp_serde::from_slice(&named).map_err(|error| reason(&error))?;
    let known = rmp_serde::to_vec_named(&PartsOf(&key)).map_err(|error| reason(&error))?;
    let reader = Reader { is_human_readable: false, ..Reader::of::<FromParts<K>>() };
    // Unlike a value, a key that is spelt in another way is another key.
    match first(&reader.compare(&named, &known), &[Verdict::Lost, Verdict::Respelt]) {
        Some(loss) => Err(format!("this release {loss}")),
        None => Ok(key),
    }
}

/// Shows a key in an error message.
pub(super) fn describe(shape: &Shape, raw: &[u8]) -> String {
    with_names(shape, raw)
        .map_or_else(|_| format!("{raw:02x?}"), |named| format!("{:?}", Shown(&named)))
}

fn with_names(shape: &Shape, raw: &[u8]) -> Result<Vec<u8>, String> {
    let mut input = memcomparable::Deserializer::new(raw);
    // The library panics if the bytes end early.
    let named = catch(|| shape.read(&mut input, false))?.map_err(|error| error.to_string())?;
    if input.has_remaining() { Err("more bytes follow the key".into()) } else { Ok(named) }
}

fn misfit<K>(reason: String) -> String {
    format!(
        "the type `{}` does not fit the stored keys: {reason}; undo that change, or keep the old \
         type for this map and migrate it with `move_from`",
        type_name::<K>()
    )
}

fn unencodable<K: ?Sized>(reason: impl Display) -> RollbackCause {
    RollbackCause::Unencodable {
        reason: format!("a key of a map: {}", EncodingError::of::<K>(reason)),
    }
}

/// Converts the keys of one map between their sortable bytes and the encoding of values.
#[derive(Clone)]
pub(crate) struct KeyCodec {
    shape: Shape,
    to_value: fn(&Shape, &[u8]) -> Result<Blob, String>,
    encode: fn(&[u8]) -> Result<EncodedKey, String>,
}

impl KeyCodec {
    pub(super) fn of<K: OrderedKey + Data>(shape: Shape) -> Self {
        Self {
            shape,
            to_value: |shape, raw| {
                encoding::encode(&decode::<K>(shape, raw)?)
                    .map(Blob::from)
                    .map_err(|error| error.to_string())
            },
            encode: |value| {
                let key: K = encoding::decode(value).map_err(|error| error.to_string())?;
                EncodedKey::for_insert(&key).map_err(|cause| cause.to_string())
            },
        }
    }

    pub(crate) fn to_value(&self, raw: &[u8]) -> Result<Blob, String> {
        (self.to_value)(&self.shape, raw)
    }

    /// Accepts the bytes of each key of that shape, also in a map that still needs a migration.
    pub(crate) fn check_raw(&self, raw: &[u8]) -> Result<(), String> {
        with_names(&self.shape, raw).map(drop)
    }

    /// Fails unless the shape of the map already describes the key.
    pub(crate) fn to_raw(&self, value: &[u8]) -> Result<Blob, String> {
        let raw = (self.encode)(value)?.raw;
        self.to_value(&raw).and(Ok(raw))
    }
}

#[cfg(test)]
mod tests;
