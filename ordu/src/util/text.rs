//! Texts that come from users' code.

/// The maximum number of characters of user-supplied text in an error.
const TEXT_MAX: usize = 2_000;

pub(crate) fn shortened(text: &str) -> String {
    text.chars().take(TEXT_MAX).collect()
}
