//! The secret that the nodes of a cluster share.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;
#[cfg(feature = "std")]
use std::env::VarError;

use zeroize::Zeroizing;

/// The secret of a cluster, with at least 32 bytes. The secret is never printed, and its memory is
/// zeroed when the last clone is dropped.
#[derive(Clone)]
pub struct Secret(Arc<Zeroizing<Vec<u8>>>);

impl Secret {
    /// The minimum length in bytes.
    pub const BYTES_MIN: usize = 32;

    /// The minimum number of distinct bytes. 32 random bytes contain about 30.
    const DISTINCT_MIN: usize = 8;

    /// Creates a secret from `bytes`.
    ///
    /// # Errors
    ///
    /// Fails if there are fewer than 32 bytes, or if they repeat too much to be random.
    pub fn from_bytes(bytes: impl Into<Vec<u8>>) -> Result<Self, SecretError> {
        let bytes = Zeroizing::new(bytes.into());
        if bytes.len() < Self::BYTES_MIN {
            return Err(SecretError::TooShort { bytes: bytes.len() });
        }
        if (0..=u8::MAX).filter(|byte| bytes.contains(byte)).count() < Self::DISTINCT_MIN {
            return Err(SecretError::Repetitive);
        }
        Ok(Self(Arc::new(bytes)))
    }

    /// Reads a secret from the environment variable `variable`, in the format of [`FromStr`].
    ///
    /// # Errors
    ///
    /// Fails if the variable is not set or is not valid Unicode, and in the same cases as
    /// [`Secret::from_bytes`].
    #[cfg(feature = "std")]
    pub fn from_env(variable: &str) -> Result<Self, SecretError> {
        let text = std::env::var(variable);
        let variable = String::from(variable);
        let mut text = text.map_err(|error| match error {
            VarError::NotPresent => SecretError::NotSet { variable },
            VarError::NotUnicode(_) => SecretError::NotText { variable },
        })?;
        let secret = text.parse();
        zeroize::Zeroize::zeroize(&mut text);
        secret
    }

    pub(crate) fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl FromStr for Secret {
    type Err = SecretError;

    /// Parses a secret. Whitespace around the secret is ignored, and so is the byte order mark with
    /// which some editors begin a file.
    ///
    /// Text that consists of hexadecimal digits, such as the output of `openssl rand -hex 32`, is
    /// decoded before its length is checked. Other text is used unchanged.
    fn from_str(text: &str) -> Result<Self, SecretError> {
        let text = text.trim_start_matches('\u{feff}').trim();
        if text.len().is_multiple_of(2) && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            let byte = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).expect("two digits");
            return Self::from_bytes(Vec::from_iter((0..text.len()).step_by(2).map(byte)));
        }
        Self::from_bytes(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The reason why a secret was rejected. Errors never contain a part of the secret.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// The environment variable is not set. Set the variable to the secret of the cluster.
    #[error("environment variable {variable} is not set; set it to the secret of the cluster")]
    NotSet {
        /// The name of the environment variable.
        variable: String,
    },
    /// The environment variable is not valid Unicode. Write binary secrets in hexadecimal digits.
    #[error("environment variable {variable} is not Unicode; write the secret in hexadecimal")]
    NotText {
        /// The name of the environment variable.
        variable: String,
    },
    /// The secret is too short. Generate at least 32 random bytes.
    #[error(
        "a secret of {bytes} bytes is too short; use at least {} random bytes, for example from \
         `openssl rand -hex 32`",
        Secret::BYTES_MIN
    )]
    TooShort {
        /// The length of the secret.
        bytes: usize,
    },
    /// The secret repeats a few bytes, so it is easy to guess. Generate at least 32 random bytes.
    #[error(
        "the secret repeats a few bytes; use random bytes, for example from `openssl rand -hex 32`"
    )]
    Repetitive,
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::string::ToString as _;

    use super::*;

    const HEX: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

    #[test]
    fn hexadecimal_secret_is_decoded_and_other_text_is_not() {
        let secret: Secret = format!(" {HEX}\n").parse().unwrap();
        assert_eq!(secret.expose(), (0..32).collect::<Vec<u8>>());
        let marked: Secret = format!("\u{feff}{HEX}\r\n").parse().unwrap();
        assert_eq!(marked.expose(), secret.expose());
        let text = "correct horse battery staple, twice over";
        assert_eq!(text.parse::<Secret>().unwrap().expose(), text.as_bytes());
    }

    #[test]
    fn short_or_repetitive_secret_is_rejected() {
        let error = |text: &str| text.parse::<Secret>().unwrap_err();
        assert_eq!(error(""), SecretError::TooShort { bytes: 0 });
        assert_eq!(error(&HEX[..62]), SecretError::TooShort { bytes: 31 });
        assert_eq!(error(&"07".repeat(64)), SecretError::Repetitive);
        assert_eq!(error(&"secret".repeat(9)), SecretError::Repetitive);
        assert_eq!(error(&"changeme".repeat(4)), SecretError::Repetitive);
        assert_eq!(error("31 bytes are one less than need"), SecretError::TooShort { bytes: 31 });
    }

    #[test]
    fn secret_is_never_printed() {
        let text = "a secret that must not be seen anywhere";
        let secret: Secret = text.parse().unwrap();
        assert_eq!(format!("{secret:?}"), "Secret(..)");
        let error = "too short, and not to be seen".parse::<Secret>().unwrap_err();
        assert!(!format!("{error} {error:?}").contains("seen"), "{error:?}");
    }

    #[test]
    fn error_contains_the_unset_variable() {
        let error = Secret::from_env("ORDU_TEST_NO_SUCH_VARIABLE").unwrap_err();
        assert!(error.to_string().contains("ORDU_TEST_NO_SUCH_VARIABLE"), "{error}");
    }
}
