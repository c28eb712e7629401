//! Checks stored bytes against a type, in both directions.

use std::any::type_name;

use serde::de::DeserializeOwned;

use crate::encoding::field_names::{Names, field_names};
use crate::encoding::loss::{Difference, Loss, Reader, Verdict, first};
use crate::encoding::parts::is_permutation;
use crate::encoding::scope::Form;
use crate::encoding::{
    Data, EncodingError, Target, buffers, census, decode_valid, encode_as, parts,
};

/// The decoder and the encoder of a type. The checks that use it are compiled only once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Codec {
    type_name: fn() -> &'static str,
    /// The bytes must be a valid value.
    recode: fn(Form, &[u8]) -> Result<Vec<u8>, EncodingError>,
    reader: Reader,
    field_names: fn() -> Option<Names>,
}

impl Reader {
    pub(crate) const fn of<T: DeserializeOwned>() -> Self {
        Self {
            read: |from| None::<T>.read(from),
            removed: &[],
            is_human_readable: true,
            guesses_aliases: true,
        }
    }
}

impl Codec {
    pub(crate) const fn of<T: Data>() -> Self {
        Self {
            type_name: type_name::<T>,
            recode: |form, bytes| encode_as(form, &decode_valid::<T>(bytes)?),
            reader: Reader::of::<T>(),
            field_names: field_names::<T>,
        }
    }

    /// Lets the type drop the fields at these paths.
    pub(crate) const fn with_removed(self, removed: &'static [&'static str]) -> Self {
        Self { reader: Reader { removed, ..self.reader }, ..self }
    }

    /// Counts a field as dropped unless the decoder is seen to read it.
    pub(super) fn without_guesses(self) -> Self {
        Self { reader: Reader { guesses_aliases: false, ..self.reader }, ..self }
    }

    /// Returns the paths of [`with_removed`](Self::with_removed).
    pub(crate) fn removed(self) -> Names {
        self.reader.removed
    }

    pub(super) fn reader(self) -> Reader {
        self.reader
    }

    /// See [`field_names`].
    pub(crate) fn field_names(self) -> Option<Names> {
        (self.field_names)()
    }

    /// Decodes `bytes`, and encodes the value again.
    pub(crate) fn recode(self, form: Form, bytes: &[u8]) -> Result<Vec<u8>, EncodingError> {
        parts::check(bytes).map_err(|error| self.error(error))?;
        (self.recode)(form, bytes)
    }

    /// Returns how the type's own encoding of the value differs from `stored`.
    pub(crate) fn compare(self, stored: &[u8]) -> Result<Vec<Difference>, EncodingError> {
        let known = census::paused(|| self.recode(Form::Current, stored))?;
        let differences = self.reader.compare(stored, &known);
        buffers::recycle(known);
        Ok(differences)
    }

    /// Returns the first field, variant or element of `stored` that the type drops.
    pub(crate) fn loss_of(self, stored: &[u8]) -> Result<Option<Loss>, EncodingError> {
        Ok(first(&self.compare(stored)?, &[Verdict::Lost]))
    }

    /// Fails unless the type reads `stored` without loss.
    pub(crate) fn check_read(self, stored: &[u8]) -> Result<(), EncodingError> {
        let Some(loss) = self.loss_of(stored)? else { return Ok(()) };
        Err(self.error(format!("this release {loss}")).about(loss.top_field()))
    }

    /// Fails unless the value that has just been encoded as `written` reads back with the same
    /// fields, variants and elements. Its scalars may differ, as those of an encrypted field do.
    pub(crate) fn check_written(self, written: &[u8]) -> Result<(), EncodingError> {
        // The encoder writes only valid values, and has limited their depth.
        let again = (self.recode)(Form::Compatible, written)?;
        let is_same = is_permutation(written, &again);
        buffers::recycle(again);
        if is_same { Ok(()) } else { self.check_read_back(&self.compare(written)?) }
    }

    pub(super) fn check_read_back(self, differences: &[Difference]) -> Result<(), EncodingError> {
        let misread = first(differences, &[Verdict::Lost]).map(Loss::without_values);
        // What the decoder adds comes from the code, so it is no secret.
        let Some(loss) = misread.or_else(|| first(differences, &[Verdict::Added])) else {
            return Ok(());
        };
        let reason = "it would not read back, so check its serde attributes";
        Err(self.error(format!("{reason}: the decoder {loss}")).about(loss.top_field()))
    }

    pub(super) fn error(self, reason: impl std::fmt::Display) -> EncodingError {
        EncodingError::named((self.type_name)(), reason)
    }
}
