//! Lets a nested struct carry the fields that its code does not know.

use std::collections::BTreeMap;
use std::fmt;

use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::encoding::capture::capture;
use crate::encoding::parts::{Parts, split};
use crate::encoding::scalar::{Scalar, Shown};
use crate::encoding::writer::Extension;

/// The fields of a struct that only another release knows, like the unknown fields of a protobuf
/// message.
///
/// Ordu keeps unknown fields at the top of a state or an entry by itself. If a *nested* struct has
/// one, old code may not edit, move or remove that struct, because the field would be lost. With
/// this type as its last field, the struct carries them wherever it goes, also into messages and
/// replies. Add it one release before you need it, because it is the old code that must have it.
///
/// ```
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Bid {
///     bidder: String,
///     #[serde(flatten)]
///     unknown: ordu::UnknownFields,
/// }
///
/// let bid: Bid = serde_json::from_str(r#"{"bidder":"alice","card":4111}"#)?;
/// assert_eq!(serde_json::to_string(&bid)?, r#"{"bidder":"alice","card":4111}"#);
///
/// // A new value starts without unknown fields. Do not copy them with `..bid`.
/// let next = Bid { bidder: "bob".into(), unknown: Default::default() };
/// assert!(next.unknown.is_empty());
/// # Ok::<(), serde_json::Error>(())
/// ```
///
/// As the example shows, the fields also appear in other formats. So do not use such a struct in a
/// public API: clients would see fields of later releases, and could set them. The option `removed`
/// does not apply here; call [`remove`](Self::remove) instead.
#[derive(Clone, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UnknownFields(BTreeMap<String, Encoded<Vec<u8>>>);

impl UnknownFields {
    /// Returns whether the code knows all fields of the struct.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Drops the field `name`, and returns whether it was there.
    pub fn remove(&mut self, name: &str) -> bool {
        self.0.remove(name).is_some()
    }
}

/// A value of any type, as its bytes.
#[derive(Clone, Eq, Hash, Ord, PartialEq, PartialOrd)]
struct Encoded<B>(B);

impl<'de> Deserialize<'de> for Encoded<Vec<u8>> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        capture(deserializer).map(Self)
    }
}

impl<B: AsRef<[u8]>> Serialize for Encoded<B> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let bytes = self.0.as_ref();
        match split(bytes) {
            Parts::Scalar => serialize_scalar(bytes, serializer),
            Parts::List(all) => serializer.collect_seq(all.into_iter().map(Encoded)),
            Parts::Map(all) => serializer
                .collect_map(all.into_iter().map(|(key, value)| (Encoded(key), Encoded(value)))),
        }
    }
}

fn serialize_scalar<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    if let Ok(number) = rmp::decode::read_f32(&mut { bytes }) {
        return serializer.serialize_f32(number);
    }
    match Scalar::of(bytes) {
        Scalar::Nil => serializer.serialize_none(),
        Scalar::Bool(flag) => serializer.serialize_bool(flag),
        Scalar::Integer(number @ 0..) => serializer.serialize_u64(number as u64),
        Scalar::Integer(number) => serializer.serialize_i64(number as i64),
        Scalar::Float(bits) => serializer.serialize_f64(f64::from_bits(bits)),
        Scalar::Text(text) => serializer.serialize_str(text),
        Scalar::Bytes(bytes) => serializer.serialize_bytes(bytes),
        Scalar::Other(mut content) => {
            let header = rmp::decode::read_ext_meta(&mut content).map_err(S::Error::custom)?;
            Extension::new(&[bytes[0], header.typeid.cast_unsigned()], content)
                .serialize(serializer)
        }
    }
}

impl fmt::Debug for Encoded<Vec<u8>> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Shown(&self.0).fmt(f)
    }
}
