//! Asks a type for the names of its fields.

use serde::de::value::Error;
use serde::de::{DeserializeOwned, Error as _, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};

pub(crate) type Names = &'static [&'static str];

/// Returns the names under which `T` reads its fields, including aliases; `None` unless it is a
/// plain struct.
pub(crate) fn field_names<T: DeserializeOwned>() -> Option<Names> {
    let mut names = None;
    drop(T::deserialize(FieldProbe(&mut names)));
    names
}

struct FieldProbe<'a>(&'a mut Option<Names>);

impl<'de> Deserializer<'de> for FieldProbe<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("it is no struct"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Error> {
        *self.0 = Some(fields);
        Err(Error::custom("only the names are needed"))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
