//! Makes values of a type that together contain each variant of each enum within it.
//!
//! A deserializer invents the values, so it reaches private types, and misses no new variant. Each
//! option has a value, and each list has one element.

use std::any::type_name;
use std::collections::{BTreeSet, VecDeque};
use std::string::String;
use std::vec::Vec;
use std::{format, mem};

use serde::de::value::{Error, UsizeDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, Visitor};

/// The numbers within one value, also those in its texts.
#[derive(Clone, Copy, Default)]
pub(crate) enum Numbers {
    #[default]
    Rising,
    /// For a type with fields that must refer to each other.
    Equal,
}

/// Returns each value with a text that names its fields, its variants and the types of its numbers.
/// A new last variant adds values, and changes none.
pub(crate) fn variants<T: DeserializeOwned>(numbers: Numbers) -> Vec<(T, String)> {
    let mut generator = Generator { numbers, ..Generator::default() };
    generator.plans.push_back(Vec::new());
    let mut values = Vec::new();
    while let Some(plan) = generator.plans.pop_front() {
        generator.draft = Draft { plan, ..Draft::default() };
        let result = T::deserialize(&mut generator);
        let text = mem::take(&mut generator.draft.text);
        let value = result.unwrap_or_else(|error| panic!("{error}, at the end of: {text}"));
        values.push((value, text));
    }
    values
}

/// The index of the variant for each of the first enums in a value. Further enums take index 0.
type Plan = Vec<usize>;

#[derive(Default)]
struct Generator {
    numbers: Numbers,
    plans: VecDeque<Plan>,
    /// The types of the enums that have a plan for each variant.
    planned: BTreeSet<&'static str>,
    draft: Draft,
}

/// The value that is being made.
#[derive(Default)]
struct Draft {
    plan: Plan,
    chosen: Plan,
    last_number: u8,
    text: String,
}

impl Generator {
    fn write(&mut self, text: &str) {
        self.draft.text.push_str(text);
    }

    fn next_number(&mut self) -> u8 {
        self.draft.last_number += 1;
        match self.numbers {
            Numbers::Rising => self.draft.last_number,
            Numbers::Equal => 1,
        }
    }

    fn next_text(&mut self) -> String {
        let text = format!("t{}", self.next_number());
        self.write(&format!("{text:?}"));
        text
    }

    fn choose(&mut self, enumeration: &'static str, variants: usize) -> usize {
        let Draft { plan, chosen, .. } = &mut self.draft;
        if self.planned.insert(enumeration) {
            self.plans.extend((1..variants).map(|other| [&chosen[..], &[other]].concat()));
        }
        let index = plan.get(chosen.len()).copied().unwrap_or(0);
        chosen.push(index);
        index
    }

    fn enclose<T>(
        &mut self,
        [open, close]: [&str; 2],
        content: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.write(open);
        let value = content(self)?;
        self.write(close);
        Ok(value)
    }

    fn elements(&mut self, count: usize, names: Names) -> Elements<'_> {
        Elements { generator: self, names, count, next: 0 }
    }
}

type Names = &'static [&'static str];
type Visited<V> = Result<<V as Visitor<'static>>::Value, Error>;

macro_rules! numbers {
    ($($method:ident $type:literal,)*) => {$(
        fn $method<V: Visitor<'static>>(self, visitor: V) -> Visited<V> {
            let number = self.next_number();
            self.write(&format!("{number}{}", $type));
            visitor.visit_u8(number)
        }
    )*};
}

impl Deserializer<'static> for &mut Generator {
    type Error = Error;

    numbers! {
        deserialize_u8 "u8",
        deserialize_u16 "u16",
        deserialize_u32 "u32",
        deserialize_u64 "u64",
        deserialize_i64 "i64",
        deserialize_f64 "f64",
    }

    serde::forward_to_deserialize_any! {
        <V: Visitor<'static>>
        i8 i16 i32 f32 unit_struct identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'static>>(self, _: V) -> Visited<V> {
        Err(de::Error::custom(format!("cannot make a {}", type_name::<V::Value>())))
    }

    fn deserialize_unit<V: Visitor<'static>>(self, visitor: V) -> Visited<V> {
        self.write("()");
        visitor.visit_unit()
    }

    fn deserialize_bool<V: Visitor<'static>>(self, visitor: V) -> Visited<V> {
        self.write("true");
        visitor.visit_bool(true)
    }

    fn deserialize_char<V: Visitor<'static>>(self, visitor: V) -> Visited<V> {
        self.write("'c'");
        visitor.visit_char('c')
    }

    fn deserialize_str<V: Visitor<'static>>(self, visitor: V) -> Visited<V> {
        self.deserialize_string(visitor)
    }

    fn deserialize_string<V: Visitor<'static>>(self, visitor: V) -> Visited<V> {
        visitor.visit_string(self.next_text())
    }

    fn deserialize_bytes<V: Visitor<'static>>(self, visitor: V) -> Visited<V> {
        self.deserialize_byte_buf(visitor)
    }

    fn deserialize_byte_buf<V: Visitor<'static>>(self, visitor: V) -> Visited<V> {
        self.write("b");
        visitor.visit_byte_buf(self.next_text().into_bytes())
    }

    fn deserialize_option<V: Visitor<'static>>(self, visitor: V) -> Visited<V> {
        self.enclose(["Some(", ")"], |generator| visitor.visit_some(generator))
    }

    fn deserialize_seq<V: Visitor<'static>>(self, visitor: V) -> Visited<V> {
        self.enclose(["[", "]"], |generator| visitor.visit_seq(generator.elements(1, &[])))
    }

    fn deserialize_map<V: Visitor<'static>>(self, visitor: V) -> Visited<V> {
        self.enclose(["[", "]"], |generator| visitor.visit_map(generator.elements(1, &[])))
    }

    fn deserialize_tuple<V: Visitor<'static>>(self, count: usize, visitor: V) -> Visited<V> {
        self.enclose(["(", ")"], |generator| visitor.visit_seq(generator.elements(count, &[])))
    }

    fn deserialize_newtype_struct<V: Visitor<'static>>(self, _: &str, visitor: V) -> Visited<V> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple_struct<V: Visitor<'static>>(
        self,
        _: &str,
        count: usize,
        visitor: V,
    ) -> Visited<V> {
        self.deserialize_tuple(count, visitor)
    }

    fn deserialize_struct<V: Visitor<'static>>(
        self,
        _: &str,
        fields: Names,
        visitor: V,
    ) -> Visited<V> {
        let count = fields.len();
        self.enclose(["{", "}"], |generator| visitor.visit_seq(generator.elements(count, fields)))
    }

    fn deserialize_enum<V: Visitor<'static>>(
        self,
        _: &str,
        variants: Names,
        visitor: V,
    ) -> Visited<V> {
        let index = self.choose(type_name::<V::Value>(), variants.len());
        self.write(variants[index]);
        visitor.visit_enum(Variant { generator: self, index })
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

struct Elements<'a> {
    generator: &'a mut Generator,
    /// Empty unless the elements are the fields of a struct.
    names: Names,
    count: usize,
    next: usize,
}

impl de::SeqAccess<'static> for Elements<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'static>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        if self.next == self.count {
            return Ok(None);
        }
        if 0 < self.next {
            self.generator.write(", ");
        }
        if let Some(name) = self.names.get(self.next) {
            self.generator.write(name);
            self.generator.write(": ");
        }
        self.next += 1;
        seed.deserialize(&mut *self.generator).map(Some)
    }
}

impl de::MapAccess<'static> for Elements<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'static>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'static>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.generator.write(" => ");
        seed.deserialize(&mut *self.generator)
    }
}

struct Variant<'a> {
    generator: &'a mut Generator,
    index: usize,
}

impl de::EnumAccess<'static> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'static>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(UsizeDeserializer::<Error>::new(self.index))?, self))
    }
}

impl de::VariantAccess<'static> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'static>>(self, seed: S) -> Result<S::Value, Error> {
        self.generator.enclose(["(", ")"], |generator| seed.deserialize(generator))
    }

    fn tuple_variant<V: Visitor<'static>>(self, count: usize, visitor: V) -> Visited<V> {
        self.generator.deserialize_tuple(count, visitor)
    }

    fn struct_variant<V: Visitor<'static>>(self, fields: Names, visitor: V) -> Visited<V> {
        self.generator.deserialize_struct("", fields, visitor)
    }
}
