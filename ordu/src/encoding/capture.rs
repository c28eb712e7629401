//! Recovers the bytes of a value from serde.
//!
//! A versioned value must see its version before it can choose a type. Its deserializer can be a
//! buffer of serde, as in a tagged enum, which has no bytes to lend.

use std::fmt;

use rmp::encode as write;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::encoding::parts::{NIL, Parts, SOME, split};

const HAS_CAPACITY: &str = "a vector has room";

/// Returns the encoding of the value that `deserializer` has.
pub(super) fn capture<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let mut bytes = Vec::new();
    Capture(&mut bytes).deserialize(deserializer)?;
    Ok(bytes)
}

/// Appends one value.
struct Capture<'a>(&'a mut Vec<u8>);

impl<'de> DeserializeSeed<'de> for Capture<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

macro_rules! scalars {
    ($($method:ident($type:ty) $write:ident)*) => {$(
        fn $method<E: Error>(self, value: $type) -> Result<(), E> {
            write::$write(self.0, value).expect(HAS_CAPACITY);
            Ok(())
        }
    )*};
}

impl<'de> Visitor<'de> for Capture<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value of MessagePack")
    }

    scalars! {
        visit_bool(bool) write_bool
        visit_i64(i64) write_sint
        visit_u64(u64) write_uint
        visit_f32(f32) write_f32
        visit_f64(f64) write_f64
        visit_str(&str) write_str
        visit_bytes(&[u8]) write_bin
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.0.extend(NIL);
        Ok(())
    }

    fn visit_none<E: Error>(self) -> Result<(), E> {
        self.visit_unit()
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        self.0.extend(within_some(capture(deserializer)?));
        Ok(())
    }

    /// The library shows an extension as a newtype around its type and its bytes.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        let pair = capture(deserializer)?;
        write_extension(&pair, self.0).ok_or_else(|| D::Error::custom("the extension is damaged"))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        let mut content = Vec::new();
        let mut count = 0;
        while elements.next_element_seed(Capture(&mut content))?.is_some() {
            count += 1;
        }
        write::write_array_len(self.0, count).expect(HAS_CAPACITY);
        self.0.append(&mut content);
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let mut content = Vec::new();
        let mut count = 0;
        while entries.next_key_seed(Capture(&mut content))?.is_some() {
            entries.next_value_seed(Capture(&mut content))?;
            count += 1;
        }
        write::write_map_len(self.0, count).expect(HAS_CAPACITY);
        self.0.append(&mut content);
        Ok(())
    }
}

fn within_some(value: Vec<u8>) -> Vec<u8> {
    let somes = match value.strip_prefix(SOME) {
        Some(&[somes]) => somes,
        Some(_) | None if value == NIL => 0,
        Some(_) | None => return value,
    };
    [SOME, &[somes.saturating_add(1)]].concat()
}

fn write_extension(pair: &[u8], bytes: &mut Vec<u8>) -> Option<()> {
    let Parts::List(pair) = split(pair) else { return None };
    let [mut sort, mut content] = pair[..] else { return None };
    let sort = rmp::decode::read_int(&mut sort).ok()?;
    let length = rmp::decode::read_bin_len(&mut content).ok()?;
    write::write_ext_meta(bytes, length, sort).expect(HAS_CAPACITY);
    bytes.extend(content);
    Some(())
}
