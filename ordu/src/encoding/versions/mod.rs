//! The versions of a type, and the conversions between them.
//!
//! The version of a state stands beside its encoding (`process::state`). The version of any other
//! value is a part of its encoding (`value`). Both are read by the same [`Versions`].

pub(crate) mod value;

use std::fmt;

use crate::encoding::codec::Codec;
use crate::encoding::fingerprint::{count_unordered, fingerprint};
use crate::encoding::scope::{Form, FormGuard};
use crate::encoding::{Data, EncodingError, decode, encode_as};

/// The conversion between a version of a type and the version before it.
///
/// The type is the state of a [process](macro@crate::child) or an [entity](macro@crate::entity), or
/// a [`Versioned`](macro@crate::Versioned) value.
///
/// Conversions form a chain: the `Previous` of version 3 implements this trait too. So the code
/// reads each version that has ever been written. The earlier types need no Ordu attributes.
///
/// ```
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Serialize, Deserialize)]
/// struct InEuros {
///     euros: u64,
/// }
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Account {
///     cents: u64,
/// }
///
/// #[ordu::entity(kind = "account", version = 2)]
/// impl Account {}
///
/// impl ordu::Upgrade for Account {
///     type Previous = InEuros;
///
///     fn upgrade(previous: InEuros) -> Self {
///         Self { cents: previous.euros * 100 }
///     }
///
///     fn downgrade(&self) -> Option<InEuros> {
///         Some(InEuros { euros: self.cents / 100 })
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no conversion from the version before it",
    label = "implement `ordu::Upgrade` for `{Self}`",
    note = "if nothing has an earlier version any more, set `oldest` to the version of `{Self}`"
)]
pub trait Upgrade: Sized {
    /// The type of the previous version. A value with a field that this type lacks is refused,
    /// unless that field is declared as `removed`.
    type Previous: Data;

    /// Converts a value that the previous version has written.
    fn upgrade(previous: Self::Previous) -> Self;

    /// Converts the value for the previous version, which reads it after a failover or a rollback.
    /// Return `None` once no node will run that version again. Only the latest type is asked.
    ///
    /// The node uses the result only if [`upgrade`](Self::upgrade) gives the same value back.
    /// Otherwise the previous version refuses the value. In the example, an account of 150 cents
    /// needs version 2.
    fn downgrade(&self) -> Option<Self::Previous>;
}

/// Reads one earlier version, and converts it into the current type `T`.
type Conversion<T> = fn(Stored<'_>) -> Result<T, EncodingError>;

/// The versions of `T` that this release reads, and the fields that it drops. The options
/// `version`, `oldest` and `removed` of the attributes create this value.
///
/// ```
/// use ordu::Upgrade;
/// use ordu::internal::manual::Versions;
///
/// # #[derive(serde::Serialize, serde::Deserialize)] struct First;
/// # #[derive(serde::Serialize, serde::Deserialize)] struct Second;
/// # struct Third;
/// # impl Upgrade for Second {
/// #     type Previous = First;
/// #     fn upgrade(_: First) -> Self { Self }
/// #     fn downgrade(&self) -> Option<First> { None }
/// # }
/// # impl Upgrade for Third {
/// #     type Previous = Second;
/// #     fn upgrade(_: Second) -> Self { Self }
/// #     fn downgrade(&self) -> Option<Second> { None }
/// # }
/// const VERSIONS: Versions<Third> = Versions::since(1, &[
///     |first| Ok(Third::upgrade(Second::upgrade(first.decode()?))),
///     |second| Ok(Third::upgrade(second.decode()?)),
/// ]);
/// ```
pub struct Versions<T: 'static> {
    oldest: u32,
    /// One for each version from `oldest` up to the previous one.
    conversions: &'static [Conversion<T>],
    downgrade: fn(Form, &T) -> Option<Vec<u8>>,
    removed: &'static [&'static str],
}

impl<T> Versions<T> {
    /// Declares that `T` has this `version`, and reads no other.
    ///
    /// # Panics
    ///
    /// Panics if `version` is 0. In a constant, that is a compile error.
    pub const fn only(version: u32) -> Self {
        assert!(1 <= version, "the first version is 1");
        Self { oldest: version, conversions: &[], downgrade: |_, _| None, removed: &[] }
    }

    /// Declares that `T` reads the version `oldest` by the first of the `conversions`, the next
    /// version by the second, and so on. `T` itself has the version after the last of these.
    ///
    /// # Panics
    ///
    /// Panics if `oldest` is 0, or if there is no conversion.
    pub const fn since(oldest: u32, conversions: &'static [Conversion<T>]) -> Self
    where
        T: Upgrade,
    {
        assert!(!conversions.is_empty(), "a type without conversions needs `Versions::only`");
        let downgrade = |form, value: &T| encode_as(form, &value.downgrade()?).ok();
        Self { conversions, downgrade, ..Self::only(oldest) }
    }

    /// Drops the fields at `paths`, as the [option](macro@crate::entity#versions) `removed` does.
    pub const fn with_removed(self, paths: &'static [&'static str]) -> Self {
        Self { removed: paths, ..self }
    }

    pub(crate) const fn current(&self) -> u32 {
        self.oldest + self.conversions.len() as u32
    }

    pub(crate) fn reads(&self, version: u32) -> bool {
        (self.oldest..=self.current()).contains(&version)
    }

    pub(crate) const fn removed(&self) -> &'static [&'static str] {
        self.removed
    }

    /// Returns `value` in the previous version, if an upgrade gives the same value back. That
    /// includes the order of its lists. `mark` encodes a value in [`Form::Marked`].
    pub(crate) fn downgrade(
        &self,
        form: Form,
        value: &T,
        mark: &dyn Fn(&T) -> Option<Vec<u8>>,
    ) -> Option<Vec<u8>> {
        let _scope = FormGuard::leave();
        let previous = (self.downgrade)(form, value)?;
        let original = mark(value)?;
        let comes_back = |_| {
            let back =
                self.upgrade(self.current() - 1, &previous).ok().and_then(|back| mark(&back));
            back.is_some_and(|back| {
                back == original || fingerprint(&back) == fingerprint(&original)
            })
        };
        // If a list becomes a hash set, its order can survive one round trip by luck.
        let adds_hashing =
            count_unordered(&original) < count_unordered(&(self.downgrade)(Form::Marked, value)?);
        let round_trips = if adds_hashing { 32 } else { 1 };
        (0..round_trips).all(comes_back).then_some(previous)
    }

    /// Converts the `bytes` of any `version` but the current one.
    pub(crate) fn upgrade(&self, version: u32, bytes: &[u8]) -> Result<T, EncodingError> {
        assert_ne!(version, self.current(), "the current version needs no conversion");
        if !self.reads(version) {
            return Err(EncodingError::of::<T>(unreadable(version, self.oldest, self.current())));
        }
        let _scope = FormGuard::leave();
        let conversion = self.conversions[(version - self.oldest) as usize];
        conversion(Stored { bytes, removed: self.removed })
    }
}

impl<T> fmt::Debug for Versions<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Versions")
            .field("oldest", &self.oldest)
            .field("current", &self.current())
            .field("removed", &self.removed)
            .finish()
    }
}

fn unreadable(version: u32, oldest: u32, current: u32) -> String {
    let remedy = if version < oldest { "lower `oldest`" } else { "run the later release" };
    format!("version {current} cannot read version {version}; {remedy}")
}

/// A value that an earlier version has written. A conversion of [`Versions`] receives it.
#[derive(Clone, Copy, Debug)]
pub struct Stored<'a> {
    bytes: &'a [u8],
    removed: &'static [&'static str],
}

impl Stored<'_> {
    /// Reads the value as the type of its version.
    ///
    /// # Errors
    ///
    /// Fails if the value is not a `T`. Also fails if `T` lacks a variant, or a field that is not
    /// declared as removed, because the conversion would lose that data.
    pub fn decode<T: Data>(self) -> Result<T, EncodingError> {
        let value = decode(self.bytes)?;
        match Codec::of::<T>().with_removed(self.removed).loss_of(self.bytes)? {
            None => Ok(value),
            Some(loss) => {
                let remedy = "correct this type, or declare a dropped field as `removed`";
                let error = EncodingError::of::<T>(format!("the upgrade {loss}; {remedy}"));
                Err(error.about(loss.top_field()))
            }
        }
    }
}

#[cfg(test)]
mod tests;
