//! Adapts the serializer, so that the decoder gives back what was written.

use std::any::type_name;

use serde::ser::{self, Error as _, Serialize, SerializeMap as _, SerializeSeq as _, Serializer};

use crate::encoding::fingerprint::{ORDERED, UNORDERED, is_unordered};
use crate::encoding::parts::{DEPTH_MAX, SOME, TOO_DEEP};
use crate::encoding::scope::{Form, form};

/// Wraps a value or a serializer. It limits the depth, and marks each nil within a `Some`.
pub(super) struct Exact<T> {
    inner: T,
    depth: usize,
    /// How many `Some` lie directly around the value.
    somes: u8,
    /// Returns the name of the type that is being serialized, which can reveal a hash set.
    type_name: fn() -> &'static str,
}

impl<T> Exact<T> {
    pub(super) fn at(depth: usize, inner: T) -> Self {
        Self { inner, depth, somes: 0, type_name: type_name::<()> }
    }
}

impl<S: Serializer> Exact<S> {
    #[inline]
    fn deeper(&self, levels: usize) -> Result<usize, S::Error> {
        let depth = self.depth + levels;
        if DEPTH_MAX < depth { Err(S::Error::custom(TOO_DEEP)) } else { Ok(depth) }
    }

    #[inline]
    fn open_list(
        self,
        length: Option<usize>,
        mark: Option<Extension<'_>>,
    ) -> Result<Exact<S::SerializeSeq>, S::Error> {
        let length = length.map(|length| length + usize::from(mark.is_some()));
        let mut list = Exact::at(self.deeper(1)?, self.inner.serialize_seq(length)?);
        mark.map_or(Ok(()), |mark| list.serialize_element(&mark))?;
        Ok(list)
    }

    #[inline]
    fn open_map(
        self,
        length: Option<usize>,
        mark: Option<Extension<'_>>,
    ) -> Result<Exact<S::SerializeMap>, S::Error> {
        let length = length.map(|length| length + usize::from(mark.is_some()));
        let mut map = Exact::at(self.deeper(1)?, self.inner.serialize_map(length)?);
        mark.map_or(Ok(()), |mark| map.serialize_entry(&mark, &()))?;
        Ok(map)
    }
}

impl<T: Serialize + ?Sized> Serialize for Exact<&T> {
    #[inline]
    fn serialize<S: Serializer>(&self, inner: S) -> Result<S::Ok, S::Error> {
        let Self { depth, somes, .. } = *self;
        self.inner.serialize(Exact { inner, depth, somes, type_name: type_name::<T> })
    }
}

/// An extension of MessagePack.
pub(super) struct Extension<'a> {
    sort: i8,
    content: Bytes<'a>,
}

impl<'a> Extension<'a> {
    /// `header` has a marker that fits the length of `content`, and the type.
    pub(super) fn new(header: &[u8], content: &'a [u8]) -> Self {
        Self { sort: header[1].cast_signed(), content: Bytes(content) }
    }
}

impl Serialize for Extension<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let pair = (self.sort, &self.content);
        serializer.serialize_newtype_struct(rmp_serde::MSGPACK_EXT_STRUCT_NAME, &pair)
    }
}

struct Bytes<'a>(&'a [u8]);

impl Serialize for Bytes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

type Label = &'static str;

macro_rules! scalars {
    ($($method:ident($type:ty))*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<S::Ok, S::Error> {
            self.inner.$method(value)
        }
    )*};
}

/// The number says how many levels deeper the elements lie.
macro_rules! collections {
    ($($levels:literal $trait:ident $method:ident($($name:ident: $type:ty),*))*) => {$(
        type $trait = Exact<S::$trait>;

        #[inline]
        fn $method(self, $($name: $type),*) -> Result<Self::$trait, S::Error> {
            Ok(Exact::at(self.deeper($levels)?, self.inner.$method($($name),*)?))
        }
    )*};
}

impl<S: Serializer> Serializer for Exact<S> {
    type Ok = S::Ok;
    type Error = S::Error;
    type SerializeSeq = Exact<S::SerializeSeq>;
    type SerializeMap = Exact<S::SerializeMap>;

    scalars! {
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_f32(f32) serialize_f64(f64)
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
    }

    collections! {
        1 SerializeTuple serialize_tuple(len: usize)
        1 SerializeStruct serialize_struct(name: Label, len: usize)
        1 SerializeTupleStruct serialize_tuple_struct(name: Label, len: usize)
        2 SerializeTupleVariant serialize_tuple_variant(of: Label, i: u32, name: Label, n: usize)
        2 SerializeStructVariant serialize_struct_variant(of: Label, i: u32, name: Label, n: usize)
    }

    /// The library always writes 16 bytes, which a release with a narrower type could not read.
    fn serialize_i128(self, value: i128) -> Result<S::Ok, S::Error> {
        match (u64::try_from(value), i64::try_from(value)) {
            (Ok(narrow), _) => self.inner.serialize_u64(narrow),
            (_, Ok(narrow)) => self.inner.serialize_i64(narrow),
            _ => self.inner.serialize_i128(value),
        }
    }

    fn serialize_u128(self, value: u128) -> Result<S::Ok, S::Error> {
        match u64::try_from(value) {
            Ok(narrow) => self.inner.serialize_u64(narrow),
            Err(_) => self.inner.serialize_u128(value),
        }
    }

    /// Some collections write their elements one by one, instead of calling `collect_seq`.
    fn serialize_seq(self, length: Option<usize>) -> Result<Self::SerializeSeq, S::Error> {
        let mark = mark_for((self.type_name)(), None);
        self.open_list(length, mark)
    }

    /// A struct with a flattened field comes here too, so this is not marked as an ordered map.
    fn serialize_map(self, length: Option<usize>) -> Result<Self::SerializeMap, S::Error> {
        let mark = mark_for((self.type_name)(), None);
        self.open_map(length, mark)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Result<S::Ok, S::Error> {
        let mut elements = elements.into_iter();
        let mark = mark_for(type_name::<I>(), None);
        let mut list = self.open_list(length(elements.size_hint()), mark)?;
        elements.try_for_each(|element| list.serialize_element(&element))?;
        list.end()
    }

    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(
        self,
        entries: I,
    ) -> Result<S::Ok, S::Error> {
        let mut entries = entries.into_iter();
        let mark = mark_for(type_name::<I>(), Some(ORDERED));
        let mut map = self.open_map(length(entries.size_hint()), mark)?;
        entries.try_for_each(|(key, value)| map.serialize_entry(&key, &value))?;
        map.end()
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, inner: &T) -> Result<S::Ok, S::Error> {
        let somes = self.somes.checked_add(1).ok_or_else(|| S::Error::custom(TOO_DEEP))?;
        Exact { somes, ..Exact::at(self.depth, inner) }.serialize(self.inner)
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        if self.somes == 0 {
            return self.inner.serialize_none();
        }
        Extension::new(SOME, &[self.somes]).serialize(self.inner)
    }

    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        self.serialize_none()
    }

    /// The library writes an empty list, which an untagged enum cannot read.
    fn serialize_unit_struct(self, _: Label) -> Result<S::Ok, S::Error> {
        self.serialize_none()
    }

    fn serialize_unit_variant(self, of: Label, index: u32, name: Label) -> Result<S::Ok, S::Error> {
        self.inner.serialize_unit_variant(of, index, name)
    }

    fn serialize_newtype_struct<T>(self, name: Label, inner: &T) -> Result<S::Ok, S::Error>
    where
        T: Serialize + ?Sized,
    {
        let value = Exact { somes: self.somes, ..Exact::at(self.depth, inner) };
        self.inner.serialize_newtype_struct(name, &value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        of: Label,
        index: u32,
        name: Label,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let value = Exact::at(self.deeper(1)?, value);
        self.inner.serialize_newtype_variant(of, index, name, &value)
    }
}

/// Returns the first item of a collection in [`Form::Marked`].
fn mark_for(type_name: &str, if_ordered: Option<&'static [u8]>) -> Option<Extension<'static>> {
    if form() != Some(Form::Marked) {
        return None;
    }
    let mark = if is_unordered(type_name) { UNORDERED } else { if_ordered? };
    Some(Extension::new(mark, &mark[2..]))
}

#[inline]
fn length((least, most): (usize, Option<usize>)) -> Option<usize> {
    (most == Some(least)).then_some(least)
}

macro_rules! elements {
    ($($trait:ident: $($method:ident($($key:ident)?))*;)*) => {$(
        impl<S: ser::$trait> ser::$trait for Exact<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(#[inline]
            fn $method<T>(&mut self, $($key: Label,)? value: &T) -> Result<(), S::Error>
            where
                T: Serialize + ?Sized,
            {
                self.inner.$method($($key,)? &Exact::at(self.depth, value))
            })*

            #[inline]
            fn end(self) -> Result<S::Ok, S::Error> {
                self.inner.end()
            }
        }
    )*};
}

elements! {
    SerializeSeq: serialize_element();
    SerializeMap: serialize_key() serialize_value();
    SerializeTuple: serialize_element();
    SerializeStruct: serialize_field(key);
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeStructVariant: serialize_field(key);
}
