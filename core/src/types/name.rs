//! Names in a registry, and the reasons why a name is invalid.

use alloc::string::String;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::convert::Infallible;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::types::blob::Blob;
use crate::types::limits::NAME_BYTES_MAX;

/// A name in a registry or of a child, with 1 to 512 bytes.
///
/// Names created from text (`&str`, `String`) must not contain control characters, which would
/// garble logs and are nearly always a mistake. Names created from bytes (`[u8; N]`, `&[u8]`,
/// `Vec<u8>`, [`Blob`]) can contain any bytes. Names are compared by their bytes, so the text `"a"`
/// and the bytes `b"a"` are the same name.
///
/// # Example
///
/// ```
/// use ordu_core::{Name, NameError};
///
/// assert_eq!(Name::new("cart/7")?, Name::new(b"cart/7")?);
/// assert_eq!(Name::new(""), Err(NameError::Empty));
/// assert_eq!(Name::new("a\nb"), Err(NameError::ControlCharacter { character: '\n', at: 1 }));
/// assert!(Name::new(b"a\nb").is_ok());
/// # Ok::<(), NameError>(())
/// ```
#[derive(Clone, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(try_from = "Blob")]
pub struct Name(Blob);

impl Name {
    /// Creates a name from text or bytes.
    ///
    /// # Errors
    ///
    /// Returns an error for an empty name, for more than 512 bytes, and for text with control
    /// characters.
    pub fn new(name: impl TryInto<Self, Error: Into<NameError>>) -> Result<Self, NameError> {
        name.try_into().map_err(Into::into)
    }

    /// Returns the bytes of the name.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// Returns the text from which the name was made. Bytes that are not UTF-8 become U+FFFD.
    pub fn to_text(&self) -> String {
        String::from_utf8_lossy(self.as_bytes()).into_owned()
    }

    fn of_text(text: &str) -> Result<Self, NameError> {
        // Check the length first, so that a long text with control characters returns `TooLong`.
        let name = Self::of_bytes(text.as_bytes())?;
        if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
            return Ok(name);
        }
        match text.char_indices().find(|(_, character)| character.is_control()) {
            Some((at, character)) => Err(NameError::ControlCharacter { character, at }),
            None => Ok(name),
        }
    }

    fn of_bytes(bytes: &[u8]) -> Result<Self, NameError> {
        Self::try_from(Blob::from(bytes))
    }
}

impl TryFrom<Blob> for Name {
    type Error = NameError;

    fn try_from(name: Blob) -> Result<Self, NameError> {
        if name.is_empty() {
            return Err(NameError::Empty);
        }
        if name.len() > NAME_BYTES_MAX {
            return Err(NameError::TooLong { bytes: name.len(), max: NAME_BYTES_MAX });
        }
        Ok(Self(name))
    }
}

/// Implements `TryFrom` for several types by calling the function `$convert`. The brackets before
/// each type contain its generic parameters.
macro_rules! conversions {
    ($convert:ident: $([$($generics:tt)*] $from:ty),*) => {$(
        impl<$($generics)*> TryFrom<$from> for Name {
            type Error = NameError;

            fn try_from(name: $from) -> Result<Self, NameError> {
                Self::$convert(name.as_ref())
            }
        }
    )*};
}

conversions!(of_text: [] &str, [] String, [] &String);
conversions!(of_bytes: [] &[u8], [] Vec<u8>, [const N: usize] [u8; N], [const N: usize] &[u8; N]);

/// Why a name is invalid.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum NameError {
    /// The name is empty.
    #[error("invalid name: it is empty")]
    Empty,
    /// The name is too long. Shorten the name, or use its hash.
    #[error("invalid name: {bytes} bytes exceed the limit of {max}")]
    TooLong {
        /// The length of the name in bytes.
        bytes: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The text contains a control character, which would garble logs. Remove the character, or
    /// create the name from bytes.
    #[error("invalid name: control character {character:?} at byte {at}; remove it or pass bytes")]
    ControlCharacter {
        /// The first control character.
        character: char,
        /// The position of the character in the text, in bytes.
        at: usize,
    },
}

impl From<Infallible> for NameError {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

impl From<&Self> for Name {
    fn from(name: &Self) -> Self {
        name.clone()
    }
}

/// Compares the bytes, so that `cx.key() == "cart/7"` works.
impl PartialEq<str> for Name {
    fn eq(&self, text: &str) -> bool {
        self.as_bytes() == text.as_bytes()
    }
}

impl AsRef<[u8]> for Name {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Borrow<[u8]> for Name {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

/// Writes the name for people, with escapes for quotes and control characters. [`Name::to_text`]
/// returns it unchanged.
impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec;

    use super::*;

    #[test]
    fn names_accept_text_and_bytes() {
        let name = Name::new("cart/7").unwrap();
        assert_eq!(&name, "cart/7");
        assert_ne!(&name, "cart/8");
        let text = String::from("cart/7");
        assert_eq!(Name::new(&text), Ok(name.clone()));
        assert_eq!(Name::new(text), Ok(name.clone()));
        assert_eq!(Name::new(b"cart/7"), Ok(name.clone()));
        assert_eq!(Name::new(*b"cart/7"), Ok(name.clone()));
        assert_eq!(Name::new(b"cart/7".as_slice()), Ok(name.clone()));
        assert_eq!(Name::new(b"cart/7".to_vec()), Ok(name.clone()));
        assert_eq!(Name::new(Blob::from("cart/7")), Ok(name.clone()));
        assert_eq!(Name::new(&name), Ok(name.clone()));
        assert_eq!(Name::new(name.clone()), Ok(name));
    }

    #[test]
    fn name_length_is_limited() {
        assert_eq!(Name::new(""), Err(NameError::Empty));
        assert_eq!(Name::new([]), Err(NameError::Empty));
        assert!(Name::new(vec![0; NAME_BYTES_MAX]).is_ok());
        assert!(Name::new("ä".repeat(NAME_BYTES_MAX / 2)).is_ok());
        let over = NameError::TooLong { bytes: 513, max: 512 };
        assert_eq!(Name::new(vec![0; NAME_BYTES_MAX + 1]), Err(over.clone()));
        assert_eq!(Name::new("\n".repeat(513)), Err(over.clone()));
        assert_eq!(over.to_string(), "invalid name: 513 bytes exceed the limit of 512");
    }

    #[test]
    fn control_characters_are_refused_only_in_text() {
        for (text, character, at) in
            [("\0", '\0', 0), ("ä\u{85}", '\u{85}', 2), ("cart\n7\t", '\n', 4)]
        {
            let refusal = NameError::ControlCharacter { character, at };
            assert_eq!(Name::new(text), Err(refusal));
            assert!(Name::new(text.as_bytes()).is_ok());
        }
        let text = Name::new("cart\n7").unwrap_err().to_string();
        assert!(text.ends_with("control character '\\n' at byte 4; remove it or pass bytes"));
    }
}
