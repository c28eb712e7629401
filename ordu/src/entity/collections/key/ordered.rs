//! The types that can be the keys of maps, and the parts under which they are stored.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::num::NonZero;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ordu_core::{Blob, WallTime};
use serde::de::Error as _;
use serde::ser::SerializeTuple as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The name of the newtype that makes the writer invert the order of its content.
pub(super) const REVERSE: &str = "$reverse";

/// A key of a [`Map`](crate::Map). **Its stored bytes compare as the keys themselves do**, so equal
/// keys find the same entry, and a range misses none.
///
/// That is not true of a type's ordinary serialization. The decimals 1.5 and 1.50 are equal but
/// have different texts, and "100" sorts before "99". So only these types are keys:
///
/// * numbers, `bool`, `char`, strings, bytes, IP addresses, `Duration`, `SystemTime` and
///   [`WallTime`];
/// * tuples, arrays, `Option`, `Vec`, `BTreeSet` and `Reverse` of keys;
/// * with the Cargo feature `uuid`, a `Uuid`;
/// * with the features `chrono`, `time` and `jiff`, the timestamps and dates of these crates. All
///   are stored alike, so a release can move from one crate to another;
/// * your structs and enums, with [`#[ordu::ordered_key]`](macro@crate::ordered_key).
///
/// For any other type, wrap it, and name the numbers or strings by which it sorts. This is a
/// promise, like that of `Eq`. A range rolls its turn back if the keys that it reads break it. It
/// cannot check the other keys, so a wrong order can also make it miss entries.
///
/// ```
/// use serde::{Deserialize, Deserializer, Serialize, Serializer};
///
/// #[derive(PartialEq, PartialOrd, Serialize, Deserialize)]
/// struct Status(std::num::Wrapping<u16>);
///
/// impl ordu::collections::OrderedKey for Status {
///     fn serialize_key<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
///         self.0.0.serialize_key(to)
///     }
///
///     fn deserialize_key<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
///         Ok(Self(std::num::Wrapping(u16::deserialize_key(from)?)))
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the key of a map",
    note = "put `#[ordu::ordered_key]` on your own key type, and convert a decimal into an \
            integer, such as cents",
    note = "for a UUID or a timestamp, enable Ordu's feature `uuid`, `chrono`, `time` or `jiff`",
    note = "convert a time with a zone or an offset to UTC, such as `DateTime<Utc>`"
)]
pub trait OrderedKey: PartialOrd + Sized {
    /// Writes the parts by which the key sorts, the most significant one first.
    ///
    /// # Errors
    ///
    /// Returns the error of the serializer, which refuses maps and skipped fields.
    fn serialize_key<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error>;

    /// Reads what [`serialize_key`](Self::serialize_key) has written.
    ///
    /// # Errors
    ///
    /// Fails if the parts are no valid key.
    fn deserialize_key<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error>;
}

/// Serializes the parts of a key.
pub(super) struct PartsOf<'a, K>(pub(super) &'a K);

impl<K: OrderedKey> Serialize for PartsOf<'_, K> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.serialize_key(to)
    }
}

/// Deserializes a key from its parts.
pub(super) struct FromParts<K>(pub(super) K);

impl<'de, K: OrderedKey> Deserialize<'de> for FromParts<K> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        K::deserialize_key(from).map(Self)
    }
}

/// For types that serialize in their own order.
macro_rules! plain {
    ($($type:ty),*) => {$(
        #[diagnostic::do_not_recommend]
        impl OrderedKey for $type {
            fn serialize_key<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                self.serialize(to)
            }

            fn deserialize_key<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                Self::deserialize(from)
            }
        }
    )*};
}

plain!((), bool, char, f32, f64, String, Box<str>, Arc<str>, Blob);
plain!(u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize);
plain!(NonZero<u8>, NonZero<u16>, NonZero<u32>, NonZero<u64>, NonZero<u128>, NonZero<usize>);
plain!(NonZero<i8>, NonZero<i16>, NonZero<i32>, NonZero<i64>, NonZero<i128>, NonZero<isize>);
plain!(Duration, WallTime, IpAddr, Ipv4Addr, Ipv6Addr);

/// For types that are stored as another key. The way back returns `None` for a value out of range.
macro_rules! converted {
    ($($type:ty as $parts:ty: $to:expr, $from:expr;)*) => {$(
        #[diagnostic::do_not_recommend]
        impl OrderedKey for $type {
            fn serialize_key<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                let to_parts: fn(&Self) -> $parts = $to;
                to_parts(self).serialize_key(to)
            }

            fn deserialize_key<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let from_parts: fn($parts) -> Option<Self> = $from;
                let key = from_parts(OrderedKey::deserialize_key(from)?);
                key.ok_or_else(|| D::Error::custom("the value is out of range"))
            }
        }
    )*};
}

/// A timestamp: the seconds since 1970, rounded down, and the nanoseconds after that.
type Moment = (i64, u32);

const NANOS_PER_SECOND: i128 = 1_000_000_000;

fn moment_of(nanos: i128) -> Moment {
    (nanos.div_euclid(NANOS_PER_SECOND) as i64, nanos.rem_euclid(NANOS_PER_SECOND) as u32)
}

converted! {
    SystemTime as Moment:
        |time| match time.duration_since(SystemTime::UNIX_EPOCH) {
            Ok(after) => moment_of(after.as_nanos().cast_signed()),
            Err(before) => moment_of(-before.duration().as_nanos().cast_signed()),
        },
        |(seconds, nanos)| {
            let whole = Duration::from_secs(seconds.unsigned_abs());
            let second = match seconds {
                ..0 => SystemTime::UNIX_EPOCH.checked_sub(whole),
                0.. => SystemTime::UNIX_EPOCH.checked_add(whole),
            };
            second?.checked_add(Duration::from_nanos(nanos.into()))
        };
}

#[cfg(feature = "uuid")]
converted! {
    uuid::Uuid as u128: uuid::Uuid::as_u128, |number| Some(Self::from_u128(number));
}

#[cfg(feature = "chrono")]
converted! {
    chrono::DateTime<chrono::Utc> as Moment:
        |time| (time.timestamp(), time.timestamp_subsec_nanos()),
        |(seconds, nanos)| Self::from_timestamp(seconds, nanos);
    chrono::NaiveDateTime as chrono::DateTime<chrono::Utc>:
        |time| time.and_utc(), |time| Some(time.naive_utc());
    chrono::NaiveDate as (i32, u32, u32):
        |date| {
            use chrono::Datelike as _;
            (date.year(), date.month(), date.day())
        },
        |(year, month, day)| Self::from_ymd_opt(year, month, day);
}

// Two times with different offsets can be equal, so a key comes back in UTC.
#[cfg(feature = "time")]
converted! {
    time::OffsetDateTime as Moment:
        |time| (time.unix_timestamp(), time.nanosecond()),
        |(seconds, nanos)| Self::from_unix_timestamp(seconds).ok()?.replace_nanosecond(nanos).ok();
    time::UtcDateTime as time::OffsetDateTime: |time| (*time).into(), |time| Some(time.into());
    time::Date as (i32, u8, u8):
        |date| (date.year(), date.month().into(), date.day()),
        |(year, month, day)| Self::from_calendar_date(year, month.try_into().ok()?, day).ok();
}

#[cfg(feature = "jiff")]
converted! {
    jiff::Timestamp as Moment:
        |time| moment_of(time.as_nanosecond()),
        |(seconds, nanos)| {
            Self::from_nanosecond(i128::from(seconds) * NANOS_PER_SECOND + i128::from(nanos)).ok()
        };
    jiff::civil::Date as (i16, i8, i8):
        |date| (date.year(), date.month(), date.day()),
        |(year, month, day)| Self::new(year, month, day).ok();
}

impl<K: OrderedKey> OrderedKey for Option<K> {
    fn serialize_key<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.as_ref().map(PartsOf).serialize(to)
    }

    fn deserialize_key<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Option::deserialize(from)?.map(|FromParts(key)| key))
    }
}

impl<K: OrderedKey> OrderedKey for Reverse<K> {
    fn serialize_key<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_newtype_struct(REVERSE, &PartsOf(&self.0))
    }

    fn deserialize_key<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        K::deserialize_key(from).map(Self)
    }
}

impl<K: OrderedKey> OrderedKey for Vec<K> {
    fn serialize_key<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.iter().map(PartsOf))
    }

    fn deserialize_key<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Vec::deserialize(from)?.into_iter().map(|FromParts(key)| key).collect())
    }
}

impl<K: OrderedKey + Ord> OrderedKey for BTreeSet<K> {
    fn serialize_key<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.iter().map(PartsOf))
    }

    fn deserialize_key<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Vec::deserialize_key(from).map(Self::from_iter)
    }
}

impl<K: OrderedKey, const N: usize> OrderedKey for [K; N] {
    fn serialize_key<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut tuple = to.serialize_tuple(N)?;
        self.iter().try_for_each(|key| tuple.serialize_element(&PartsOf(key)))?;
        tuple.end()
    }

    fn deserialize_key<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let array = Vec::deserialize_key(from)?.try_into();
        array.map_err(|_| D::Error::custom(format_args!("the array needs {N} elements")))
    }
}

impl<T: ?Sized> OrderedKey for PhantomData<T> {
    fn serialize_key<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.serialize(to)
    }

    fn deserialize_key<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::deserialize(from)
    }
}

macro_rules! tuples {
    ($(($($part:ident $index:tt),+))*) => {$(
        impl<$($part: OrderedKey),+> OrderedKey for ($($part,)+) {
            fn serialize_key<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                ($(PartsOf(&self.$index),)+).serialize(to)
            }

            fn deserialize_key<'de, R: Deserializer<'de>>(from: R) -> Result<Self, R::Error> {
                let parts = <($(FromParts<$part>,)+)>::deserialize(from)?;
                Ok(($(parts.$index.0,)+))
            }
        }
    )*};
}

tuples! {
    (A 0)
    (A 0, B 1)
    (A 0, B 1, C 2)
    (A 0, B 1, C 2, D 3)
    (A 0, B 1, C 2, D 3, E 4)
    (A 0, B 1, C 2, D 3, E 4, F 5)
}
