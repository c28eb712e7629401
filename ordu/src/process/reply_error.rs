//! Tells whether the reply of a method is an `Err`, and finds the best text for that error.
//!
//! A macro sees only how a return type is spelled, and an alias can hide a `Result`. So the macro
//! writes `(&&&&Returned(reply)).error_text()`, and the compiler picks the first trait below that
//! the real type satisfies (Kalbertodt, "Generalized Autoref-Based Specialization", 2019).

use std::any::type_name;
use std::fmt::{Debug, Display};

/// The reply of a method.
#[derive(Debug)]
pub struct Returned<'a, T>(pub &'a T);

/// Applies to a `Result` whose error implements `Display`.
pub trait DisplayError {
    /// Returns the text of an `Err`, and `None` for any other reply.
    fn error_text(&self) -> Option<String>;
}

impl<T, E: Display> DisplayError for &&&Returned<'_, Result<T, E>> {
    fn error_text(&self) -> Option<String> {
        self.0.as_ref().err().map(|error| format!("{error:#}"))
    }
}

/// Applies to a `Result` whose error implements only `Debug`.
pub trait DebugError {
    /// Returns the text of an `Err`, and `None` for any other reply.
    fn error_text(&self) -> Option<String>;
}

impl<T, E: Debug> DebugError for &&Returned<'_, Result<T, E>> {
    fn error_text(&self) -> Option<String> {
        self.0.as_ref().err().map(|error| format!("{error:?}"))
    }
}

/// Applies to any other `Result`.
pub trait OpaqueError {
    /// Returns the text of an `Err`, and `None` for any other reply.
    fn error_text(&self) -> Option<String>;
}

impl<T, E> OpaqueError for &Returned<'_, Result<T, E>> {
    fn error_text(&self) -> Option<String> {
        self.0.is_err().then(|| type_name::<E>().to_owned())
    }
}

/// Applies to a reply that is no `Result`.
pub trait NoError {
    /// Returns the text of an `Err`, and `None` for any other reply.
    fn error_text(&self) -> Option<String>;
}

impl<T> NoError for Returned<'_, T> {
    fn error_text(&self) -> Option<String> {
        None
    }
}
