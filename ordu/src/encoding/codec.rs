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
        Self { read: |from| None::<T>.read(from), removed: &[], is_human_readable: true }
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

    /// Fails unless the type accepts `bytes`. It may misread them.
    pub(crate) fn check_decodes(self, bytes: &[u8]) -> Result<(), EncodingError> {
        self.recode(Form::Current, bytes).map(buffers::recycle)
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
        self.loss_of(stored)?.map_or(Ok(()), |loss| Err(self.error(format!("this release {loss}"))))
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
        let Some(loss) = first(differences, &[Verdict::Lost, Verdict::Added]) else {
            return Ok(());
        };
        Err(self.error(format!(
            "it would not read back, so check its serde attributes: the decoder {loss}"
        )))
    }

    fn error(self, reason: impl std::fmt::Display) -> EncodingError {
        EncodingError::named((self.type_name)(), reason)
    }
}
