//! Writes the sortable bytes of a key, and returns its shape.
//!
//! The crate `memcomparable` encodes texts, bytes and floats. Integers are encoded as in
//! [FoundationDB's tuples](https://github.com/apple/foundationdb/blob/main/design/tuple.md), which
//! does not depend on their width, so a release can widen them.

use memcomparable::Error;
use serde::ser::{self, Error as _, Impossible, Serialize, Serializer};

use crate::entity::collections::key::ordered::REVERSE;
use crate::entity::collections::key::shape::{Shape, Variant, ZERO};

type Label = &'static str;
type Result<T = Shape> = std::result::Result<T, Error>;

/// Appends `value` to `bytes`.
pub(super) fn write<T: Serialize + ?Sized>(value: &T, bytes: &mut Vec<u8>) -> Result {
    value.serialize(Writer(bytes))
}

struct Writer<'a>(&'a mut Vec<u8>);

impl<'a> Writer<'a> {
    fn integer(self, is_negative: bool, magnitude: u128) -> Result {
        let bytes = &magnitude.to_be_bytes()[magnitude.leading_zeros() as usize / 8..];
        let length = bytes.len() as u8;
        self.0.push(if is_negative { ZERO - length } else { ZERO + length });
        self.0.extend(bytes.iter().map(|byte| if is_negative { !byte } else { *byte }));
        Ok(Shape::Integer)
    }

    fn compound(self, shape: Shape) -> Result<Compound<'a>> {
        Ok(Compound { bytes: self.0, shape, variant: None })
    }

    fn variant(&mut self, index: u32, name: Label) -> Result<Variant> {
        let index = index.try_into().map_err(|_| Error::custom("it has over 256 variants"))?;
        self.0.push(index);
        Ok(Variant { index, name: name.into(), content: None })
    }
}

macro_rules! scalars {
    ($($($method:ident($type:ty))+ => $write:expr;)*) => {$($(
        fn $method(self, value: $type) -> Result {
            ($write)(self, value.into())
        }
    )+)*};
}

fn library(writer: Writer<'_>) -> memcomparable::Serializer<&mut Vec<u8>> {
    memcomparable::Serializer::new(writer.0)
}

impl<'a> Serializer for Writer<'a> {
    type Ok = Shape;
    type Error = Error;
    type SerializeSeq = Compound<'a>;
    type SerializeTuple = Compound<'a>;
    type SerializeTupleStruct = Compound<'a>;
    type SerializeTupleVariant = Compound<'a>;
    type SerializeStruct = Compound<'a>;
    type SerializeStructVariant = Compound<'a>;
    type SerializeMap = Impossible<Shape, Error>;

    scalars! {
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_i128(i128)
            => |this: Self, number: i128| this.integer(number < 0, number.unsigned_abs());
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_u128(u128)
            => |this: Self, number| this.integer(false, number);
        serialize_f32(f32) serialize_f64(f64)
            => |this, number| library(this).serialize_f64(number).map(|()| Shape::Float);
        serialize_bool(bool)
            => |this, flag| library(this).serialize_bool(flag).map(|()| Shape::Bool);
        serialize_str(&str)
            => |this, text| library(this).serialize_str(text).map(|()| Shape::Text);
        serialize_bytes(&[u8])
            => |this, bytes| library(this).serialize_bytes(bytes).map(|()| Shape::Bytes);
    }

    fn serialize_char(self, letter: char) -> Result {
        self.serialize_str(letter.encode_utf8(&mut [0; 4]))
    }

    fn serialize_none(self) -> Result {
        self.0.push(0);
        Ok(Shape::Option(Box::default()))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result {
        self.0.push(1);
        Ok(Shape::Option(Box::new(write(value, self.0)?)))
    }

    fn serialize_unit(self) -> Result {
        Ok(Shape::Unit)
    }

    /// `rmp_serde` treats a unit struct, such as `PhantomData`, as an empty list.
    fn serialize_unit_struct(self, _: Label) -> Result {
        Ok(Shape::Tuple(Vec::new()))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: Label, value: &T) -> Result {
        let start = self.0.len();
        let shape = write(value, self.0)?;
        if name != REVERSE {
            return Ok(shape);
        }
        self.0[start..].iter_mut().for_each(|byte| *byte = !*byte);
        Ok(Shape::Reverse(Box::new(shape)))
    }

    fn serialize_unit_variant(mut self, _: Label, index: u32, name: Label) -> Result {
        Ok(Shape::Enum(vec![self.variant(index, name)?]))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        mut self,
        _: Label,
        index: u32,
        name: Label,
        value: &T,
    ) -> Result {
        let variant = self.variant(index, name)?;
        Ok(Shape::Enum(vec![Variant { content: Some(write(value, self.0)?), ..variant }]))
    }

    fn serialize_tuple_variant(
        mut self,
        _: Label,
        index: u32,
        name: Label,
        len: usize,
    ) -> Result<Compound<'a>> {
        Ok(Compound { variant: Some(self.variant(index, name)?), ..self.serialize_tuple(len)? })
    }

    fn serialize_struct_variant(
        mut self,
        _: Label,
        index: u32,
        name: Label,
        len: usize,
    ) -> Result<Compound<'a>> {
        Ok(Compound {
            variant: Some(self.variant(index, name)?),
            ..self.serialize_struct(name, len)?
        })
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Compound<'a>> {
        self.compound(Shape::List(Box::default()))
    }

    fn serialize_tuple(self, _: usize) -> Result<Compound<'a>> {
        self.compound(Shape::Tuple(Vec::new()))
    }

    fn serialize_tuple_struct(self, _: Label, len: usize) -> Result<Compound<'a>> {
        self.serialize_tuple(len)
    }

    fn serialize_struct(self, _: Label, _: usize) -> Result<Compound<'a>> {
        self.compound(Shape::Struct(Vec::new()))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self::SerializeMap> {
        Err(Error::custom("a key cannot contain a map or a flattened field"))
    }

    /// An IP address then sorts by its numbers instead of its text.
    fn is_human_readable(&self) -> bool {
        false
    }
}

/// A list, a tuple or a struct, which can be the content of a variant.
struct Compound<'a> {
    bytes: &'a mut Vec<u8>,
    shape: Shape,
    variant: Option<Variant>,
}

impl Compound<'_> {
    fn add<T: Serialize + ?Sized>(&mut self, name: Option<Label>, value: &T) -> Result<()> {
        match (&mut self.shape, name) {
            (Shape::List(element), None) => {
                self.bytes.push(1);
                element.merge(write(value, self.bytes)?, &mut None).map_err(Error::custom)?;
            }
            (Shape::Tuple(parts), None) => parts.push(write(value, self.bytes)?),
            (Shape::Struct(fields), Some(name)) => {
                fields.push((name.into(), write(value, self.bytes)?))
            }
            _ => unreachable!("each trait of serde has its own shape"),
        }
        Ok(())
    }

    fn finish(self) -> Result {
        if let Shape::List(_) = self.shape {
            self.bytes.push(0);
        }
        let Some(variant) = self.variant else { return Ok(self.shape) };
        Ok(Shape::Enum(vec![Variant { content: Some(self.shape), ..variant }]))
    }
}

macro_rules! compounds {
    ($($trait:ident: $method:ident($($name:ident)?) $label:expr;)*) => {$(
        impl ser::$trait for Compound<'_> {
            type Ok = Shape;
            type Error = Error;

            fn $method<T>(&mut self, $($name: Label,)? value: &T) -> Result<()>
            where
                T: Serialize + ?Sized,
            {
                self.add($label, value)
            }

            $(fn skip_field(&mut self, $name: Label) -> Result<()> {
                Err(Error::custom(format!("a key cannot skip its field `{}`", $name)))
            })?

            fn end(self) -> Result {
                self.finish()
            }
        }
    )*};
}

compounds! {
    SerializeSeq: serialize_element() None;
    SerializeTuple: serialize_element() None;
    SerializeTupleStruct: serialize_field() None;
    SerializeTupleVariant: serialize_field() None;
    SerializeStruct: serialize_field(name) Some(name);
    SerializeStructVariant: serialize_field(name) Some(name);
}
