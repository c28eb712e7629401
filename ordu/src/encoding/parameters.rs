//! Decodes the arguments of the methods that `#[ordu::child]` and `#[ordu::entity]` declare.
//!
//! A derived `Deserialize` has two visitors of its own, and the compiler generates the whole
//! MessagePack decoder again for each visitor. That would be most of the compile time of a crate
//! with many methods. Here the names of the parameters are data, so methods with the same types of
//! parameters share one visitor, and all methods share the visitor of the names.
//!
//! The result is the same as that of a derived implementation without attributes.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess,
    Visitor,
};

type Names = &'static [&'static str];

/// Reads a struct with the fields `names`, and returns their values in that order.
pub fn deserialize_parameters<'de, P: Parameters, D: Deserializer<'de>>(
    deserializer: D,
    struct_name: &'static str,
    names: Names,
) -> Result<P, D::Error> {
    let visitor = ParametersVisitor { struct_name, names, types: PhantomData };
    deserializer.deserialize_struct(struct_name, names, visitor)
}

/// The types of a method's parameters, as nested pairs such as `(String, (u32, ()))`.
pub trait Parameters: Sized {
    /// The same nested pairs with an `Option` of each type, for the values that have been read.
    type Slots: Default;

    /// Reads the next value of `map` into the slot `index`, which has the given `name`.
    fn fill<'de, A: MapAccess<'de>>(
        slots: &mut Self::Slots,
        index: usize,
        name: &'static str,
        map: &mut A,
    ) -> Result<(), A::Error>;

    /// Returns the values. Fails if a slot is empty, unless its type is an `Option`.
    fn finish<E: de::Error>(slots: Self::Slots, names: Names) -> Result<Self, E>;

    /// Reads the values by position. `index` is the number of values before the first one.
    fn from_list<'de, A: SeqAccess<'de>>(
        list: &mut A,
        index: usize,
        expected: &dyn de::Expected,
    ) -> Result<Self, A::Error>;
}

impl Parameters for () {
    type Slots = ();

    fn fill<'de, A: MapAccess<'de>>(
        (): &mut (),
        _: usize,
        _: &'static str,
        _: &mut A,
    ) -> Result<(), A::Error> {
        unreachable!("each name has a slot")
    }

    fn finish<E: de::Error>((): (), _: Names) -> Result<Self, E> {
        Ok(())
    }

    fn from_list<'de, A: SeqAccess<'de>>(
        _: &mut A,
        _: usize,
        _: &dyn de::Expected,
    ) -> Result<Self, A::Error> {
        Ok(())
    }
}

impl<First: DeserializeOwned, Rest: Parameters> Parameters for (First, Rest) {
    type Slots = (Option<First>, Rest::Slots);

    fn fill<'de, A: MapAccess<'de>>(
        (first, rest): &mut Self::Slots,
        index: usize,
        name: &'static str,
        map: &mut A,
    ) -> Result<(), A::Error> {
        match index.checked_sub(1) {
            Some(index) => Rest::fill(rest, index, name, map),
            None => fill_slot(first, name, map),
        }
    }

    fn finish<E: de::Error>((first, rest): Self::Slots, names: Names) -> Result<Self, E> {
        let first = match first {
            Some(value) => value,
            None => First::deserialize(Missing { name: names[0], error: PhantomData::<E> })?,
        };
        Ok((first, Rest::finish(rest, &names[1..])?))
    }

    fn from_list<'de, A: SeqAccess<'de>>(
        list: &mut A,
        index: usize,
        expected: &dyn de::Expected,
    ) -> Result<Self, A::Error> {
        let Some(first) = list.next_element()? else {
            return Err(de::Error::invalid_length(index, expected));
        };
        Ok((first, Rest::from_list(list, index + 1, expected)?))
    }
}

fn fill_slot<'de, T: DeserializeOwned, A: MapAccess<'de>>(
    slot: &mut Option<T>,
    name: &'static str,
    map: &mut A,
) -> Result<(), A::Error> {
    if slot.is_some() {
        return Err(de::Error::duplicate_field(name));
    }
    *slot = Some(map.next_value()?);
    Ok(())
}

/// Skips the entries with unknown names, and returns the position of the next known name.
fn next_index<'de, A: MapAccess<'de>>(
    map: &mut A,
    names: Names,
) -> Result<Option<usize>, A::Error> {
    while let Some(position) = map.next_key_seed(Position(names))? {
        if position.is_some() {
            return Ok(position);
        }
        map.next_value::<IgnoredAny>()?;
    }
    Ok(None)
}

struct ParametersVisitor<P> {
    struct_name: &'static str,
    names: Names,
    types: PhantomData<P>,
}

impl<'de, P: Parameters> Visitor<'de> for ParametersVisitor<P> {
    type Value = P;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "struct {}", self.struct_name)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<P, A::Error> {
        let mut slots = P::Slots::default();
        while let Some(index) = next_index(&mut map, self.names)? {
            P::fill(&mut slots, index, self.names[index], &mut map)?;
        }
        P::finish(slots, self.names)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<P, A::Error> {
        P::from_list(&mut list, 0, &self)
    }
}

/// Reads the name of a field, and returns its position among these names, if it is known.
struct Position(Names);

impl<'de> DeserializeSeed<'de> for Position {
    type Value = Option<usize>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_identifier(self)
    }
}

impl Visitor<'_> for Position {
    type Value = Option<usize>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("field identifier")
    }

    fn visit_u64<E: de::Error>(self, index: u64) -> Result<Self::Value, E> {
        Ok(usize::try_from(index).ok().filter(|index| *index < self.0.len()))
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<Self::Value, E> {
        self.visit_bytes(name.as_bytes())
    }

    fn visit_bytes<E: de::Error>(self, name: &[u8]) -> Result<Self::Value, E> {
        Ok(self.0.iter().position(|known| known.as_bytes() == name))
    }
}

/// Stands in for an absent field: an `Option` reads it as `None`, and other types fail.
struct Missing<E> {
    name: &'static str,
    error: PhantomData<E>,
}

impl<'de, E: de::Error> Deserializer<'de> for Missing<E> {
    type Error = E;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, E> {
        Err(E::missing_field(self.name))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, E> {
        visitor.visit_none()
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::encoding::parts::{join_list, join_map};
    use crate::encoding::{decode, encode};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Derived {
        sku: String,
        count: u8,
        note: Option<Option<String>>,
    }

    struct Shared(Derived);

    impl<'de> Deserialize<'de> for Shared {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            let (sku, (count, (note, ()))) =
                deserialize_parameters(deserializer, "Derived", &["sku", "count", "note"])?;
            Ok(Self(Derived { sku, count, note }))
        }
    }

    fn one_of(
        values: Vec<Result<Vec<u8>, crate::encoding::EncodingError>>,
    ) -> BoxedStrategy<Vec<u8>> {
        prop::sample::select(Vec::from_iter(values.into_iter().map(Result::unwrap))).boxed()
    }

    fn keys() -> BoxedStrategy<Vec<u8>> {
        let names = ["sku", "count", "note", "unknown"].map(encode);
        one_of(names.into_iter().chain([encode(&1), encode(&3), encode(&true)]).collect())
    }

    fn values() -> BoxedStrategy<Vec<u8>> {
        let some_none = encode(&Some(None::<String>));
        one_of(vec![encode("a"), encode(&7), encode(&300), encode(&()), encode(&[1]), some_none])
    }

    /// Returns the value, or the error without the name of the type.
    fn outcome<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
        decode(bytes).map_err(|error| error.to_string().split_once("`: ").unwrap().1.to_owned())
    }

    fn assert_agree(bytes: &[u8]) {
        assert_eq!(outcome::<Shared>(bytes).map(|shared| shared.0), outcome::<Derived>(bytes));
    }

    proptest! {
        #[test]
        fn maps_decode_as_with_the_derive(
            has_sku: bool,
            has_count: bool,
            others in prop::collection::vec((keys(), values()), 0..3),
        ) {
            // Random entries alone would seldom form a valid struct.
            let sku = has_sku.then(|| (encode("sku").unwrap(), encode("a").unwrap()));
            let count = has_count.then(|| (encode("count").unwrap(), encode(&7).unwrap()));
            let entries = Vec::from_iter(count.into_iter().chain(others).chain(sku));
            assert_agree(&join_map(&entries));
        }
    }

    #[test]
    fn lists_decode_as_with_the_derive() {
        let values = [encode("a"), encode(&7), encode("b"), encode(&1)].map(Result::unwrap);
        for length in 3..=4 {
            assert_agree(&join_list(&values[..length]));
        }
        assert!(outcome::<Shared>(&join_list(&values[..3])).is_ok());
        assert!(outcome::<Shared>(&join_list(&values[..2])).is_err());
    }
}
