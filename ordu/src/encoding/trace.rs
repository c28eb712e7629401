//! Records what a decoder asks for, part by part.
//!
//! A derived `Deserialize` says a lot about its type: it skips a field that it doesn't know, and it
//! lists the variants that it does know. This is the idea of the crate `serde_ignored`, which
//! reports only the first of these facts. The decoder gets the stored bytes as they are.

use std::cell::RefCell;

use erased_serde::Deserializer as ErasedDeserializer;
use ordu_core::internal::Map;
use rmp_serde::decode::Error;
use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, IntoDeserializer, Visitor};

use crate::encoding::parts::{NIL, Parts, SOME, name_of, split};
use crate::encoding::reader::ValueReader;

/// Decodes a value of some type, and drops it.
pub(crate) type Read = fn(&mut dyn ErasedDeserializer<'_>) -> erased_serde::Result<()>;

/// What a decoder has asked for, at one part of a value.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Request {
    /// Whatever is there. That is how serde buffers the content of `tag`, `untagged` and `flatten`,
    /// and what becomes of the buffer is invisible here.
    Anything,
    /// Nothing: it skips the part.
    Nothing,
    Struct,
    /// The name of a field or a variant.
    Name,
    /// An enum that has this variant, perhaps as an alias.
    Variant,
    /// An enum that lacks this variant. If decoding succeeds, it has `#[serde(other)]`.
    OtherVariant,
    /// Any other type.
    Value,
}

/// The requests of one run of a decoder.
pub(super) struct Trace {
    /// By the address of each part. A header makes that differ from the address of its content.
    requests: RefCell<Map<usize, Request>>,
    is_human_readable: bool,
}

impl Trace {
    /// Runs `read` on `stored`, which must be a valid value.
    pub(super) fn record(stored: &[u8], read: Read, is_human_readable: bool) -> Self {
        let trace = Self { requests: RefCell::default(), is_human_readable };
        let tracer = Tracer { bytes: stored, trace: &trace };
        // The caller has decoded these bytes. Should this run fail anyway, the rest of the value
        // counts as buffered, and is still compared.
        _ = read(&mut <dyn ErasedDeserializer<'_>>::erase(tracer));
        trace
    }

    /// `part` must be a slice of the stored bytes.
    pub(super) fn request(&self, part: &[u8]) -> Request {
        self.requests.borrow().get(&part.as_ptr().addr()).copied().unwrap_or(Request::Anything)
    }
}

/// Walks through lists and maps, and leaves the scalars to [`ValueReader`].
#[derive(Clone, Copy)]
struct Tracer<'a> {
    bytes: &'a [u8],
    trace: &'a Trace,
}

impl<'a> Tracer<'a> {
    fn note(self, request: Request) {
        self.trace.requests.borrow_mut().insert(self.bytes.as_ptr().addr(), request);
    }

    fn visit<V: Visitor<'a>>(
        self,
        visitor: V,
        is_enum: bool,
        scalar: impl FnOnce(ValueReader<'a>, V) -> Result<V::Value, Error>,
    ) -> Result<V::Value, Error> {
        let part = |bytes| Self { bytes, ..self };
        match split(self.bytes) {
            Parts::Scalar => scalar(ValueReader::new(self.bytes), visitor),
            Parts::List(all) => {
                SeqDeserializer::new(all.into_iter().map(part)).deserialize_any(visitor)
            }
            Parts::Map(all) => {
                let entries = all.into_iter().map(|(key, value)| (part(key), part(value)));
                let map = MapDeserializer::new(entries);
                if is_enum {
                    visitor.visit_enum(MapAccessDeserializer::new(map))
                } else {
                    map.deserialize_any(visitor)
                }
            }
        }
    }
}

impl<'a> IntoDeserializer<'a, Error> for Tracer<'a> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

type Names = &'static [&'static str];

macro_rules! requests {
    ($($request:ident: $($method:ident($($name:ident: $type:ty),*))+;)*) => {$($(
        fn $method<V: Visitor<'a>>(self, $($name: $type,)* visitor: V) -> Result<V::Value, Error> {
            self.note(Request::$request);
            self.visit(visitor, false, |reader, visitor| reader.$method($($name,)* visitor))
        }
    )+)*};
}

impl<'a> Deserializer<'a> for Tracer<'a> {
    type Error = Error;

    requests! {
        Anything: deserialize_any();
        Struct: deserialize_struct(name: &'static str, fields: Names);
        Name: deserialize_identifier();
        Value: deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
            deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64()
            deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64()
            deserialize_i128() deserialize_u128() deserialize_unit()
            deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf()
            deserialize_seq() deserialize_map() deserialize_tuple(len: usize)
            deserialize_tuple_struct(name: &'static str, len: usize);
    }

    fn deserialize_ignored_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        self.note(Request::Nothing);
        visitor.visit_unit()
    }

    fn deserialize_enum<V: Visitor<'a>>(
        self,
        name: &'static str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        // The list has the aliases too.
        self.note(match name_of(self.bytes) {
            Some(stored) if !variants.contains(&stored) => Request::OtherVariant,
            Some(_) => Request::Variant,
            None => Request::Value,
        });
        self.visit(visitor, true, |reader, visitor| {
            reader.deserialize_enum(name, variants, visitor)
        })
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.bytes != NIL && !self.bytes.starts_with(SOME) {
            return visitor.visit_some(self);
        }
        self.note(Request::Value);
        ValueReader::new(self.bytes).deserialize_option(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'a>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        if name == rmp_serde::MSGPACK_EXT_STRUCT_NAME {
            return ValueReader::new(self.bytes).deserialize_newtype_struct(name, visitor);
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_unit_struct<V: Visitor<'a>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.note(Request::Value);
        visitor.visit_unit()
    }

    fn is_human_readable(&self) -> bool {
        self.trace.is_human_readable
    }
}
