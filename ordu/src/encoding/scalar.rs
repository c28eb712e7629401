//! Encoded values that have no parts, compared by value instead of by their bytes.

use std::fmt;

use rmp::decode as read;

use crate::encoding::parts::{NIL, Parts, name_of, split};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Scalar<'a> {
    Nil,
    Bool(bool),
    Integer(i128),
    /// The bits of an `f64`, so that a NaN equals itself.
    Float(u64),
    Text(&'a str),
    Bytes(&'a [u8]),
    /// An extension, or no scalar at all. Has the whole encoding.
    Other(&'a [u8]),
}

impl<'a> Scalar<'a> {
    pub(super) fn of(bytes: &'a [u8]) -> Self {
        let float = || {
            let narrow = || read::read_f32(&mut { bytes }).map(f64::from).ok();
            read::read_f64(&mut { bytes }).ok().or_else(narrow)
        };
        let mut content = bytes;
        if bytes == NIL {
            Self::Nil
        } else if let Some(text) = name_of(bytes) {
            Self::Text(text)
        } else if let Ok(number) = read::read_int(&mut { bytes }) {
            Self::Integer(number)
        } else if let Ok(flag) = read::read_bool(&mut { bytes }) {
            Self::Bool(flag)
        } else if let Some(number) = float() {
            Self::Float(number.to_bits())
        } else if read::read_bin_len(&mut content).is_ok() {
            Self::Bytes(content)
        } else {
            Self::Other(bytes)
        }
    }

    /// Returns one form for all the ways in which number types write the same number. For example,
    /// a `u128` is written as 16 bytes, and an `f64` writes 7 as 7.0.
    pub(super) fn normalized(self) -> Self {
        match self {
            Self::Bytes(bytes) => {
                bytes.try_into().map_or(self, |bytes| Self::Integer(i128::from_be_bytes(bytes)))
            }
            Self::Float(bits) => {
                let whole = f64::from_bits(bits) as i128;
                if (whole as f64).to_bits() == bits { Self::Integer(whole) } else { self }
            }
            Self::Nil | Self::Bool(_) | Self::Integer(_) | Self::Text(_) | Self::Other(_) => self,
        }
    }
}

/// Shows an encoded value in an error message. Long values are abbreviated, except by `{:#?}`.
pub(crate) struct Shown<'a>(pub(crate) &'a [u8]);

impl fmt::Debug for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes_max = if f.alternate() { usize::MAX } else { 48 };
        let is_long = bytes_max < self.0.len();
        match split(self.0) {
            Parts::List(all) if is_long => write!(f, "{} elements", all.len()),
            Parts::Map(all) if is_long => write!(f, "{} entries", all.len()),
            Parts::List(all) => f.debug_list().entries(all.into_iter().map(Shown)).finish(),
            Parts::Map(all) => f
                .debug_map()
                .entries(all.into_iter().map(|(key, value)| (Shown(key), Shown(value))))
                .finish(),
            Parts::Scalar => match Scalar::of(self.0) {
                Scalar::Nil => f.write_str("null"),
                Scalar::Bool(flag) => flag.fmt(f),
                Scalar::Integer(number) => number.fmt(f),
                Scalar::Float(bits) => f64::from_bits(bits).fmt(f),
                Scalar::Text(text) => String::from_iter(text.chars().take(bytes_max)).fmt(f),
                Scalar::Bytes(bytes) | Scalar::Other(bytes) => write!(f, "{} bytes", bytes.len()),
            },
        }
    }
}
