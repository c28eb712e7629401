//! Tells a versioned value whether Ordu encodes or decodes it, and in which form.
//!
//! Serde passes no context to a value. Other formats, such as JSON, must see no version.

use std::cell::Cell;

thread_local! {
    static FORM: Cell<Option<Form>> = const { Cell::new(None) };
}

/// The version in which an encoding has its versioned values.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Form {
    /// The previous version wherever that loses nothing, so that the previous release can read it.
    Compatible,
    /// The current version, which shows all that the code has read.
    Current,
    /// Like `Current`, with the marks that a [fingerprint](crate::encoding::fingerprint) needs.
    Marked,
}

/// Returns `None` unless this thread runs Ordu's encoder or decoder.
pub(super) fn form() -> Option<Form> {
    FORM.get()
}

/// Sets the result of [`form`] until it is dropped.
pub(crate) struct FormGuard {
    outer: Option<Form>,
}

impl FormGuard {
    #[inline]
    pub(crate) fn enter(form: Form) -> Self {
        Self { outer: FORM.replace(Some(form)) }
    }

    /// A user's conversion can use other formats.
    pub(super) fn leave() -> Self {
        Self { outer: FORM.take() }
    }
}

impl Drop for FormGuard {
    #[inline]
    fn drop(&mut self) {
        FORM.set(self.outer);
    }
}
