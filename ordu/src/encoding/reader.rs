//! Decodes the values that contain a `Some(None)` or a `Some(())`.

use rmp_serde::decode::Error;
use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, Error as _, IntoDeserializer, Visitor};

use crate::encoding::parts::{NIL, Parts, SOME, has_some, split};

/// Reads the way to each [`SOME`], and leaves all other parts to the library.
#[derive(Clone, Copy)]
pub(super) struct ValueReader<'a> {
    bytes: &'a [u8],
    /// How many `Some` lie around the bytes.
    somes: u8,
}

impl<'a> ValueReader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        match bytes.strip_prefix(SOME) {
            Some(&[somes]) => Self { bytes: NIL, somes },
            Some(_) | None => Self { bytes, somes: 0 },
        }
    }

    fn visit<V: Visitor<'a>>(self, visitor: V, is_enum: bool) -> Result<V::Value, Error> {
        match split(self.bytes) {
            Parts::Scalar if 0 < self.somes => self.some(visitor),
            Parts::Scalar => Err(Error::custom("the bytes are no value")),
            Parts::List(all) => {
                SeqDeserializer::new(all.into_iter().map(Self::new)).deserialize_any(visitor)
            }
            Parts::Map(all) => {
                let is_variant = is_enum && all.len() == 1;
                let all = all.into_iter().map(|(key, value)| (Self::new(key), Self::new(value)));
                let map = MapDeserializer::new(all);
                if is_variant {
                    visitor.visit_enum(MapAccessDeserializer::new(map))
                } else {
                    map.deserialize_any(visitor)
                }
            }
        }
    }

    fn some<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(Self { somes: self.somes.saturating_sub(1), ..self })
    }
}

impl<'a> IntoDeserializer<'a, Error> for ValueReader<'a> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! methods {
    ($($($method:ident($($name:ident: $type:ty),*))+ => $own:expr;)*) => {$($(
        fn $method<V: Visitor<'a>>(self, $($name: $type,)* visitor: V) -> Result<V::Value, Error> {
            let own: fn(Self, V) -> _ = $own;
            if 0 < self.somes || has_some(self.bytes) {
                return own(self, visitor);
            }
            let library = rmp_serde::Deserializer::from_read_ref(self.bytes);
            library.with_human_readable().$method($($name,)* visitor)
        }
    )+)*};
}

impl<'a> Deserializer<'a> for ValueReader<'a> {
    type Error = Error;

    methods! {
        deserialize_option() => Self::some;
        deserialize_newtype_struct(name: &'static str)
            => |this, visitor| visitor.visit_newtype_struct(this);
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
            => |this, visitor| this.visit(visitor, true);
        deserialize_any() deserialize_seq() deserialize_i128() deserialize_u128()
            => |this, visitor| this.visit(visitor, false);
    }

    serde::forward_to_deserialize_any! {
        <W: Visitor<'a>>
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct
        tuple tuple_struct map struct identifier ignored_any
    }
}
