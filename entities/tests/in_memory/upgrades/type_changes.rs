//! The rows of the [matrix](super::matrix): ordinary changes of a type, with serde's attributes.

use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, HashSet};

use ordu::UnknownFields;
use ordu::collections::OrderedKey;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::json;

use crate::upgrades::matrix::{Reading, check};

macro_rules! changes {
    ($($name:ident: $old:ident($old_value:tt) $forward:ident,
        $new:ident($new_value:tt) $backward:ident;)*) => {$(
        #[tokio::test(start_paused = true)]
        async fn $name() {
            check(Type::$old, json!($old_value), Type::$new, Reading::$forward).await;
            check(Type::$new, json!($new_value), Type::$old, Reading::$backward).await;
        }
    )*};
}

// The old type and the new one, each with a value, and with how the other type reads that value.
changes! {
    new_field: One({"a": 1}) Full, WithDefault({"a": 1, "b": 2}) Partial;
    new_optional_field: One({"a": 1}) Full, WithOption({"a": 1, "b": 2}) Partial;
    new_required_field: One({"a": 1}) Refused, Two({"a": 1, "b": 2}) Partial;
    removed_field: WithDefault({"a": 1, "b": 2}) Partial, One({"a": 1}) Full;
    reordered_fields: Two({"a": 1, "b": 2}) Full, Swapped({"a": 3, "b": 4}) Full;
    alias: One({"a": 1}) AlsoAsKey, Aliased({"c": 2}) Refused;
    alias_of_optional_field: Optional({"a": 1}) AlsoAsKey, OptionalAliased({"c": 2}) Partial;
    rename_attribute: One({"a": 1}) AlsoAsKey, Renamed({"a": 2}) AlsoAsKey;
    careless_rename: One({"a": 1}) Partial, Careless({"c": 2}) Refused;
    rename_all: One({"a": 1}) Refused, Shouted({"A": 2}) Refused;
    skipped_default: WithDefault({"a": 1, "b": 0}) Full, SkipsZero({"a": 2}) Full;
    skip: WithDefault({"a": 1, "b": 2}) Partial, Skipped({"a": 2}) Full;
    skip_serializing: WithDefault({"a": 1, "b": 2}) Respelt, NeverWritten({"a": 2}) Full;
    skip_deserializing: Two({"a": 1, "b": 2}) Partial, NeverRead({"a": 2}) Full;
    deny_unknown_fields: Strict({"a": 1}) Full, WithDefault({"a": 1, "b": 2}) Refused;
    flatten: Two({"a": 1, "b": 2}) Full, Flattened({"a": 3, "b": 4}) Full;
    carried_field: Carrier({"a": 1}) Full, WithDefault({"a": 1, "b": 2}) Full;
    lossy_deserialize_with: One({"a": 9}) Respelt, Clamped({"a": 2}) AlsoAsKey;
    transparent: U8(1) AlsoAsKey, Transparent(2) AlsoAsKey;
    newtype: U8(1) AlsoAsKey, Newtype(2) AlsoAsKey;
    longer_tuple: U8U8([1, 2]) Full, Triple([1, 2, 3]) Refused;
    now_optional: One({"a": 1}) Full, Optional({"a": null}) Refused;
    wider_integer: U8(200) AlsoAsKey, U64(70_000) Refused;
    widest_integer: U64(7) AlsoAsKey, U128(8) AlsoAsKey;
    signed_integer: U8(200) AlsoAsKey, I64(5) AlsoAsKey;
    wider_float: F32(0.5) AlsoAsKey, F64(0.1) Respelt;
    integer_to_float: U64(9_007_199_254_740_993_u64) Respelt, F64(0.5) Refused;
    integer_to_text: U8(1) Refused, String("1") Refused;
    integer_to_enum: U8(1) Respelt, Short("Jpy") Refused;
    text_to_enum: String("Jpy") Full, Short("Eur") Full;
    last_variant: Short("Jpy") AlsoAsKey, Appended("Chf") Refused;
    first_variant: Short("Jpy") Full, Prepended("Eur") Full;
    catch_all_variant: CatchAll("Jpy") AlsoAsKey, Appended("Chf") Partial;
    variant_alias: Short("Jpy") AlsoAsKey, VariantAlias("Yen") Refused;
    moved_variant_alias: Short("Jpy") Full, MovedAlias("Yen") Refused;
    alias_and_catch_all: CatchAll("Jpy") AlsoAsKey, AliasAndCatchAll("Yen") Partial;
    catch_all_map_key: BTreeMapCatchAllU8({"Eur": 1}) Full, BTreeMapAppendedU8({"Chf": 2}) Partial;
    field_in_tagged_enum:
        TaggedOne({"type": "Paid", "a": 1}) Full,
        TaggedWithDefault({"type": "Paid", "a": 1, "b": 2}) Partial;
    field_in_adjacent_enum:
        AdjacentOne({"type": "Paid", "data": {"a": 1}}) Full,
        AdjacentWithDefault({"type": "Paid", "data": {"a": 1, "b": 2}}) Partial;
    untagged_variant: One({"a": 1}) Full, Untagged({"a": 1, "b": 2}) Partial;
    hash_set: BTreeSetU8([1, 2, 3, 4, 5, 6]) Full, HashSetU8([4, 5, 6, 7, 8, 9]) Full;
    set_drops_duplicates: VecU8([1, 1, 2]) Partial, BTreeSetU8([1, 2]) AlsoAsKey;
    field_in_hash_set:
        HashSetOne([{"a": 1}, {"a": 2}, {"a": 3}, {"a": 4}]) Full,
        HashSetWithDefault([{"a": 1, "b": 2}, {"a": 2}, {"a": 3}, {"a": 4}]) Partial;
}

macro_rules! with_derives {
    ($($item:item)*) => {$(
        #[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
        $item
    )*};
}

with_derives! {
    pub(super) struct One { a: u8 }
    pub(super) struct WithDefault { a: u8, #[serde(default)] b: u8 }
    pub(super) struct WithOption { a: u8, b: Option<u8> }
    pub(super) struct Two { a: u8, b: u8 }
    pub(super) struct Swapped { b: u8, a: u8 }
    pub(super) struct Aliased { #[serde(alias = "a")] c: u8 }
    pub(super) struct Optional { a: Option<u8> }
    pub(super) struct OptionalAliased { #[serde(alias = "a")] c: Option<u8> }
    pub(super) struct Renamed { #[serde(rename = "a")] c: u8 }
    pub(super) struct Careless { #[serde(default)] c: u8 }
    #[serde(rename_all = "UPPERCASE")]
    pub(super) struct Shouted { a: u8 }
    pub(super) struct SkipsZero { a: u8, #[serde(default, skip_serializing_if = "is_zero")] b: u8 }
    pub(super) struct Skipped { a: u8, #[serde(skip)] b: u8 }
    pub(super) struct NeverWritten { a: u8, #[serde(default, skip_serializing)] b: u8 }
    pub(super) struct NeverRead { a: u8, #[serde(skip_deserializing)] b: u8 }
    #[serde(deny_unknown_fields)]
    pub(super) struct Strict { a: u8 }
    pub(super) struct Flattened { #[serde(flatten)] one: One, b: u8 }
    pub(super) struct Carrier { a: u8, #[serde(flatten)] unknown: UnknownFields }
    pub(super) struct Clamped { #[serde(deserialize_with = "at_most_five")] a: u8 }
    #[serde(transparent)]
    pub(super) struct Transparent { a: u8 }
    pub(super) struct Newtype(u8);
    pub(super) struct Triple(u8, u8, #[serde(default)] u8);
    pub(super) enum Short { Eur, Jpy }
    pub(super) enum Appended { Eur, Jpy, Chf }
    pub(super) enum Prepended { Chf, Eur, Jpy }
    pub(super) enum CatchAll { Eur, Jpy, #[serde(other)] Other }
    pub(super) enum VariantAlias { Eur, #[serde(alias = "Jpy")] Yen }
    pub(super) enum MovedAlias { Eur, Chf, #[serde(alias = "Jpy")] Yen }
    pub(super) enum AliasAndCatchAll { Eur, #[serde(alias = "Jpy")] Yen, #[serde(other)] Other }
    #[serde(tag = "type")]
    pub(super) enum Tagged<T> { Paid(T) }
    #[serde(tag = "type", content = "data")]
    pub(super) enum Adjacent<T> { Paid(T) }
    #[serde(untagged)]
    pub(super) enum Untagged { Large(Two), Small(One) }
}

fn is_zero(number: &u8) -> bool {
    *number == 0
}

fn at_most_five<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u8, D::Error> {
    Ok(u8::deserialize(deserializer)?.min(5))
}

thread_local! {
    /// The type that a [`Value`] has in the running release.
    pub(super) static RELEASE: Cell<Type> = const { Cell::new(Type::U8) };
}

/// A map has one key here, so its order doesn't matter.
impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

impl OrderedKey for Value {
    fn serialize_key<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.serialize(to)
    }

    fn deserialize_key<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::deserialize(from)
    }
}

macro_rules! types {
    ($($name:ident($type:ty))*) => {
        #[derive(Clone, Copy, Debug)]
        pub(super) enum Type { $($name),* }

        /// Lets one entity play all releases, which compiles far faster than one for each type.
        #[derive(Clone, Debug, PartialEq)]
        pub(super) enum Value { $($name($type)),* }

        impl Serialize for Value {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                match self {
                    $(Self::$name(inner) => serializer.serialize_newtype_struct("Value", inner)),*
                }
            }
        }

        impl<'de> Deserialize<'de> for Value {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                match RELEASE.get() {
                    $(Type::$name => <$type>::deserialize(deserializer).map(Self::$name)),*
                }
            }
        }
    };
}

types! {
    One(One)
    WithDefault(WithDefault)
    WithOption(WithOption)
    Two(Two)
    Swapped(Swapped)
    Aliased(Aliased)
    Optional(Optional)
    OptionalAliased(OptionalAliased)
    Renamed(Renamed)
    Careless(Careless)
    Shouted(Shouted)
    SkipsZero(SkipsZero)
    Skipped(Skipped)
    NeverWritten(NeverWritten)
    NeverRead(NeverRead)
    Strict(Strict)
    Flattened(Flattened)
    Carrier(Carrier)
    Clamped(Clamped)
    U8(u8)
    Transparent(Transparent)
    Newtype(Newtype)
    U8U8((u8, u8))
    Triple(Triple)
    U64(u64)
    U128(u128)
    I64(i64)
    F32(f32)
    F64(f64)
    String(String)
    Short(Short)
    Appended(Appended)
    Prepended(Prepended)
    CatchAll(CatchAll)
    MovedAlias(MovedAlias)
    VariantAlias(VariantAlias)
    AliasAndCatchAll(AliasAndCatchAll)
    BTreeMapCatchAllU8(BTreeMap<CatchAll, u8>)
    BTreeMapAppendedU8(BTreeMap<Appended, u8>)
    TaggedOne(Tagged<One>)
    TaggedWithDefault(Tagged<WithDefault>)
    AdjacentOne(Adjacent<One>)
    AdjacentWithDefault(Adjacent<WithDefault>)
    Untagged(Untagged)
    BTreeSetU8(BTreeSet<u8>)
    HashSetU8(HashSet<u8>)
    VecU8(Vec<u8>)
    HashSetOne(HashSet<One>)
    HashSetWithDefault(HashSet<WithDefault>)
}
