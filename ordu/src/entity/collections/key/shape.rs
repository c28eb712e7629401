//! The structure of the keys in a map, and how to read a key with it.

use std::fmt;

use memcomparable::{Deserializer, Error};
use serde::de::{self, Deserializer as _, Error as _, Visitor};
use serde::{Deserialize, Serialize};

use crate::encoding::encode;
use crate::encoding::parts::{NIL, join_list, join_map};

/// The first byte of an integer is this value plus or minus the length of its magnitude.
pub(super) const ZERO: u8 = 0x80;

/// What the sortable bytes of a key leave out: types and names. This is a stored format.
#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Shape {
    /// No key has had a value here yet, for example inside an `Option` that was always `None`.
    #[default]
    Unused,
    Unit,
    Bool,
    Integer,
    Float,
    Text,
    Bytes,
    Option(Box<Self>),
    List(Box<Self>),
    Reverse(Box<Self>),
    Tuple(Vec<Self>),
    Struct(Vec<(String, Self)>),
    /// The variants that keys have used, by their indexes.
    Enum(Vec<Variant>),
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub(crate) struct Variant {
    pub(super) index: u8,
    pub(super) name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) content: Option<Shape>,
}

impl Shape {
    pub(crate) fn is_unused(&self) -> bool {
        *self == Self::Unused
    }

    /// Adds the shape of a `new` key, and fails if the same bytes would mean different things.
    /// Names stay as they were first stored. If one differs, which an alias allows, `renamed`
    /// describes it.
    pub(super) fn merge(&mut self, new: Self, renamed: &mut Option<String>) -> Result<(), String> {
        match (self, new) {
            (_, Self::Unused) => Ok(()),
            (old @ Self::Unused, new) => {
                *old = new;
                Ok(())
            }
            (Self::Option(old), Self::Option(new))
            | (Self::List(old), Self::List(new))
            | (Self::Reverse(old), Self::Reverse(new)) => old.merge(*new, renamed),
            (Self::Tuple(old), Self::Tuple(new)) if old.len() == new.len() => {
                old.iter_mut().zip(new).try_for_each(|(old, new)| old.merge(new, renamed))
            }
            (Self::Struct(old), Self::Struct(new)) if old.len() == new.len() => {
                old.iter_mut().zip(new).try_for_each(|((old_name, old), (name, new))| {
                    compare_names(old_name, &name, renamed);
                    old.merge(new, renamed).map_err(|reason| format!("{reason} in `{name}`"))
                })
            }
            (Self::Enum(old), Self::Enum(new)) => {
                new.into_iter().try_for_each(|variant| variant.merge_into(old, renamed))
            }
            (old, new) if *old == new => Ok(()),
            (old, new) => Err(format!("it has {new:?} where {old:?} is stored")),
        }
    }

    /// Returns the names of all variants, in a fixed order.
    pub(super) fn variant_names(&mut self) -> Vec<&mut String> {
        match self {
            Self::Option(inner) | Self::List(inner) | Self::Reverse(inner) => inner.variant_names(),
            Self::Tuple(all) => all.iter_mut().flat_map(Self::variant_names).collect(),
            Self::Struct(all) => {
                all.iter_mut().flat_map(|(_, field)| field.variant_names()).collect()
            }
            Self::Enum(all) => all
                .iter_mut()
                .flat_map(|Variant { name, content, .. }| {
                    content.iter_mut().flat_map(Self::variant_names).chain([name])
                })
                .collect(),
            Self::Unused
            | Self::Unit
            | Self::Bool
            | Self::Integer
            | Self::Float
            | Self::Text
            | Self::Bytes => Vec::new(),
        }
    }

    /// Returns keys in MessagePack that together use each stored variant. `counter` gives each part
    /// another value, so that swapped fields show.
    pub(super) fn examples(&self, counter: &mut u8) -> Vec<Vec<u8>> {
        *counter = *counter % 127 + 1;
        match self {
            Self::Unused | Self::Unit => vec![NIL.to_vec()],
            Self::Bool => [false, true].iter().flat_map(pack).collect(),
            Self::Integer | Self::Float => Vec::from_iter(pack(counter)),
            Self::Text | Self::Bytes => Vec::from_iter(pack(&char::from(*counter))),
            Self::Option(inner) | Self::Reverse(inner) => inner.examples(counter),
            Self::List(element) if element.is_unused() => Vec::from_iter(pack(&[(); 0])),
            Self::List(element) => element.examples(counter).chunks(1).map(join_list).collect(),
            Self::Tuple(all) => {
                combine(all.iter(), counter).map(|parts| join_list(&parts)).collect()
            }
            Self::Struct(all) => {
                let names = all.iter().flat_map(|(name, _)| pack(name));
                let examples = combine(all.iter().map(|(_, field)| field), counter);
                examples
                    .map(|fields| join_map(&Vec::from_iter(names.clone().zip(fields))))
                    .collect()
            }
            Self::Enum(all) => all.iter().flat_map(|variant| variant.examples(counter)).collect(),
        }
    }

    /// Converts the next sortable bytes into MessagePack with the stored names.
    pub(super) fn read(
        &self,
        input: &mut Deserializer<&[u8]>,
        is_reversed: bool,
    ) -> Result<Vec<u8>, Error> {
        let missing = || Error::custom("the map has recorded no such key in `keys`");
        match self {
            Self::Unused => Err(missing()),
            Self::Unit => Ok(NIL.to_vec()),
            Self::Bool => pack(&bool::deserialize(input)?),
            Self::Integer => read_integer(input),
            Self::Float => pack(&f64::deserialize(input)?),
            Self::Text => pack(&String::deserialize(input)?),
            Self::Bytes => input.deserialize_byte_buf(PackedBytes),
            Self::Option(inner) => {
                if bool::deserialize(&mut *input)? {
                    inner.read(input, is_reversed)
                } else {
                    Ok(NIL.to_vec())
                }
            }
            Self::List(element) => {
                let mut all = Vec::new();
                while bool::deserialize(&mut *input)? {
                    all.push(element.read(input, is_reversed)?);
                }
                Ok(join_list(&all))
            }
            Self::Reverse(inner) => {
                input.set_reverse(!is_reversed);
                let value = inner.read(input, !is_reversed);
                input.set_reverse(is_reversed);
                value
            }
            Self::Tuple(all) => {
                let all = all.iter().map(|part| part.read(input, is_reversed));
                Ok(join_list(&all.collect::<Result<Vec<_>, _>>()?))
            }
            Self::Struct(all) => {
                let all = all
                    .iter()
                    .map(|(name, field)| Ok((pack(name)?, field.read(input, is_reversed)?)));
                Ok(join_map(&all.collect::<Result<Vec<_>, Error>>()?))
            }
            Self::Enum(all) => {
                let index = u8::deserialize(&mut *input)?;
                let variant =
                    all.iter().find(|variant| variant.index == index).ok_or_else(missing)?;
                let name = pack(&variant.name)?;
                let Some(content) = &variant.content else { return Ok(name) };
                Ok(join_map(&[(name, content.read(input, is_reversed)?)]))
            }
        }
    }
}

impl Variant {
    fn examples(&self, counter: &mut u8) -> Vec<Vec<u8>> {
        let name = pack(&self.name).unwrap_or_default();
        let Some(content) = &self.content else { return vec![name] };
        content
            .examples(counter)
            .into_iter()
            .map(|content| join_map(&[(name.clone(), content)]))
            .collect()
    }

    fn merge_into(self, all: &mut Vec<Self>, renamed: &mut Option<String>) -> Result<(), String> {
        let name = &self.name;
        if all.iter().any(|old| old.name == *name && old.index != self.index) {
            return Err(format!("the variant `{name}` has moved within its enum"));
        }
        let old = match all.binary_search_by_key(&self.index, |old| old.index) {
            Ok(at) => &mut all[at],
            Err(at) => {
                all.insert(at, self);
                return Ok(());
            }
        };
        compare_names(&old.name, name, renamed);
        match (&mut old.content, self.content) {
            (None, None) => Ok(()),
            (Some(old), Some(new)) => old.merge(new, renamed),
            _ => Err(format!("the variant `{name}` has other content than `{}`", old.name)),
        }
    }
}

/// Varies one of the `parts` at a time, and keeps the first example of the others.
fn combine<'a>(
    parts: impl Iterator<Item = &'a Shape>,
    counter: &mut u8,
) -> impl Iterator<Item = Vec<Vec<u8>>> {
    let parts = Vec::from_iter(parts.map(|part| part.examples(counter)));
    let mut all = vec![Vec::from_iter(
        parts.iter().map(|examples| examples.first().cloned().unwrap_or_default()),
    )];
    for (index, examples) in parts.into_iter().enumerate() {
        for example in examples.into_iter().skip(1) {
            let mut varied = all[0].clone();
            varied[index] = example;
            all.push(varied);
        }
    }
    all.into_iter()
}

fn compare_names(old: &str, new: &str, renamed: &mut Option<String>) {
    if old != new {
        renamed.get_or_insert_with(|| format!("it has `{new}` where `{old}` is stored"));
    }
}

fn read_integer(input: &mut Deserializer<&[u8]>) -> Result<Vec<u8>, Error> {
    let header = u8::deserialize(&mut *input)?;
    let mut magnitude = 0_u128;
    for _ in 0..header.abs_diff(ZERO) {
        let byte = u8::deserialize(&mut *input)?;
        magnitude = magnitude << 8 | u128::from(if header < ZERO { !byte } else { byte });
    }
    if header < ZERO { pack(&magnitude.cast_signed().wrapping_neg()) } else { pack(&magnitude) }
}

fn pack(value: &impl Serialize) -> Result<Vec<u8>, Error> {
    encode(value).map_err(Error::custom)
}

struct PackedBytes;

impl Visitor<'_> for PackedBytes {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
        let mut packed = Vec::new();
        rmp::encode::write_bin(&mut packed, bytes).map_err(E::custom)?;
        Ok(packed)
    }
}
