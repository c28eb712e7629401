//! Values that carry their version, wherever they lie.
//!
//! Version 1 is the plain encoding. A later version is a map with one entry: the key is an
//! extension with the number, and the value is the plain encoding. No ordinary type accepts such a
//! key, so code without the version refuses the value.

use serde::de::{Deserialize, Deserializer, Error as _};
use serde::ser::{Serialize, SerializeMap, Serializer};

use crate::encoding::capture::capture;
use crate::encoding::loss::{Difference, Reader, Report, decode_with_report};
use crate::encoding::parts::{VERSION, digest, join_map, split_version};
use crate::encoding::scope::{Form, FormGuard, form};
use crate::encoding::versions::{Upgrade, Versions};
use crate::encoding::writer::Extension;
use crate::encoding::{EncodingError, census, decode_once, encode_as};

/// A type with versions that is no state. The [derive](macro@crate::Versioned) implements this
/// trait, and both traits of serde by the provided methods.
///
/// The type of an earlier version must not have a version of its own.
pub trait Versioned: Sized + 'static {
    /// The name of the type in a [report](crate::admin::VersionReport).
    const NAME: &'static str;

    /// The versions that the type reads.
    const VERSIONS: Versions<Self>;

    /// Writes the value without a version, as a derived `Serialize` does.
    ///
    /// # Errors
    ///
    /// Returns the error of `serializer`.
    fn serialize_plain<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error>;

    /// Reads the result of [`serialize_plain`](Self::serialize_plain).
    ///
    /// # Errors
    ///
    /// Returns the error of `deserializer`.
    fn deserialize_plain<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error>;

    /// Writes the value in its current version. Other formats than Ordu's get no version.
    ///
    /// # Errors
    ///
    /// Returns the error of `serializer`.
    fn serialize_current<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if form().is_none() {
            return self.serialize_plain(serializer);
        }
        serialize_as(Self::VERSIONS.current(), &Plain(self), serializer)
    }

    /// Like [`serialize_current`](Self::serialize_current), but writes the previous version if
    /// that loses nothing.
    ///
    /// # Errors
    ///
    /// Returns the error of `serializer`.
    fn serialize_compatible<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error>
    where
        Self: Upgrade,
    {
        if form() == Some(Form::Compatible)
            && let Some(previous) = downgrade_without_loss(self)
        {
            return serialize_as(Self::VERSIONS.current() - 1, &previous, serializer);
        }
        self.serialize_current(serializer)
    }

    /// Reads a value of any version.
    ///
    /// # Errors
    ///
    /// Fails if [`VERSIONS`](Self::VERSIONS) lacks that version, or if its type refuses the value.
    fn deserialize_versioned<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if form().is_none() {
            return Self::deserialize_plain(deserializer);
        }
        decode_versioned(&capture(deserializer)?).map_err(D::Error::custom)
    }
}

/// Returns the version of a type in a constant, and 1 for a type that is not [`Versioned`].
#[derive(Debug)]
pub struct VersionOf<T>(T);

impl<T: Versioned> VersionOf<T> {
    /// Takes precedence over the constant of [`Unversioned`].
    pub const NUMBER: u32 = T::VERSIONS.current();
}

/// The fallback of [`VersionOf`].
pub trait Unversioned {
    /// A value without a version has version 1.
    const NUMBER: u32 = 1;
}

impl<T> Unversioned for VersionOf<T> {}

/// A value without its version.
struct Plain<T>(T);

impl<T: Versioned> Serialize for Plain<&T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize_plain(serializer)
    }
}

impl<'de, T: Versioned> Deserialize<'de> for Plain<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize_plain(deserializer).map(Self)
    }
}

fn serialize_as<S: Serializer>(
    version: u32,
    value: &impl Serialize,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    if version == 1 {
        return value.serialize(serializer);
    }
    let mut map = serializer.serialize_map(Some(1))?;
    map.serialize_entry(&Extension::new(VERSION, &version.to_be_bytes()), value)?;
    map.end()
}

fn downgrade_without_loss<T: Versioned + Upgrade>(value: &T) -> Option<T::Previous> {
    let _scope = FormGuard::leave();
    T::VERSIONS
        .downgrade(Form::Current, value, &|value| encode_as(Form::Marked, &Plain(value)).ok())?;
    value.downgrade()
}

fn decode_versioned<T: Versioned>(bytes: &[u8]) -> Result<T, EncodingError> {
    let (version, plain) = split_version(bytes);
    let is_current = version == T::VERSIONS.current();
    let decode = || match is_current {
        true => Ok(decode_once::<Plain<T>>(plain).map_err(EncodingError::of::<T>)?.0),
        // The conversion fails if it would lose anything.
        false => T::VERSIONS.upgrade(version, plain),
    };
    let compare = |value: &T| {
        let known = encode_as(Form::Current, &Plain(value)).unwrap_or_else(|_| plain.to_vec());
        let reader = Reader { removed: T::VERSIONS.removed(), ..Reader::of::<Plain<T>>() };
        let differences = match is_current {
            true => reader.compare(plain, &known),
            false => vec![Difference::earlier_version()],
        };
        let known = match T::VERSIONS.current() {
            1 => known,
            number => join_map(&[([VERSION, &number.to_be_bytes()].concat(), known)]),
        };
        Report { known: digest(&known), differences }
    };
    let value = decode_with_report(bytes, decode, compare)?;
    census::count(T::NAME, version);
    Ok(value)
}
