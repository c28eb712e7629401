//! The result of checking a law.

use alloc::string::{String, ToString as _};
use core::fmt;

/// A law that does not hold, with the values that break it. The functions of the `laws` modules
/// return this error, so `?` fails a case of a property test.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("not {law}: {evidence}")]
pub struct LawViolation {
    law: &'static str,
    evidence: String,
}

impl LawViolation {
    /// Returns the name of the law, such as `transitive`. Each check lists its names.
    pub const fn law(&self) -> &'static str {
        self.law
    }

    /// Fails unless the law `holds`.
    pub(crate) fn unless(
        holds: bool,
        law: &'static str,
        evidence: fmt::Arguments<'_>,
    ) -> Result<(), Self> {
        if holds { Ok(()) } else { Err(Self { law, evidence: evidence.to_string() }) }
    }
}
