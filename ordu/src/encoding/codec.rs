//! Checks stored bytes against a type, in both directions.

use std::any::type_name;

use crate::encoding::loss::{Comparison, Loss, Recode, first_difference};
use crate::encoding::scope::Form;
use crate::encoding::{Data, EncodingError, buffers, census, decode, encode_as};

/// The decoder and the encoder of a type. The checks that use it are compiled only once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Codec {
    type_name: fn() -> &'static str,
    recode: fn(Form, &[u8]) -> Result<Vec<u8>, EncodingError>,
}

impl Codec {
    pub(crate) const fn of<T: Data>() -> Self {
        Self {
            type_name: type_name::<T>,
            recode: |form, bytes| encode_as(form, &decode::<T>(bytes)?),
        }
    }

    /// Decodes `bytes`, and encodes the value again.
    pub(crate) fn recode(self, form: Form, bytes: &[u8]) -> Result<Vec<u8>, EncodingError> {
        (self.recode)(form, bytes)
    }

    /// Fails unless the type accepts `bytes`. It may misread them.
    pub(crate) fn check_decodes(self, bytes: &[u8]) -> Result<(), EncodingError> {
        self.recode(Form::Current, bytes).map(drop)
    }

    /// Fails unless the type reads `stored` without loss.
    pub(crate) fn check_read(self, stored: &[u8]) -> Result<(), EncodingError> {
        match loss_of(stored, &self.recode)? {
            Some(loss) => {
                Err(EncodingError::named((self.type_name)(), format!("this release {loss}")))
            }
            None => Ok(()),
        }
    }

    /// Fails unless the value that has just been encoded as `written` reads back unchanged.
    pub(crate) fn check_written(self, written: &[u8]) -> Result<(), EncodingError> {
        let again = self.recode(Form::Compatible, written)?;
        let difference = first_difference(written, &again);
        buffers::recycle(again);
        match difference {
            Some(loss) => Err(EncodingError::named(
                (self.type_name)(),
                format!(
                    "it would not read back, so check its serde attributes: the decoder {loss}"
                ),
            )),
            None => Ok(()),
        }
    }
}

/// Returns the first part of `stored` that a type drops or misreads.
pub(crate) fn loss_of(stored: &[u8], recode: Recode<'_>) -> Result<Option<Loss>, EncodingError> {
    census::paused(|| {
        let known = recode(Form::Current, stored)?;
        Ok(Comparison::new(stored, &known, recode).values(stored, &known).err())
    })
}
