//! Keeps the values that a kind marks as secret out of its history, and away from support.
//!
//! There are three marks: `redact` on the kind names `fields`, `#[ordu(redact)]` marks `arguments`,
//! and the type in `marker` marks a value wherever it is. Another release may have marked what this
//! one does not know, so an unknown field or argument counts as marked too.

pub(crate) mod arguments;
pub(crate) mod fields;
pub(crate) mod marker;
