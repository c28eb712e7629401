//! The harnesses that the tests share, and helpers that read the repository.

#[cfg(feature = "harness")]
#[allow(missing_docs, clippy::new_without_default, reason = "only tests use it")]
pub mod harness;
#[cfg(feature = "harness")]
#[allow(missing_docs, reason = "only tests use it")]
pub mod mixed;
#[cfg(feature = "recipes")]
pub mod recipes;
mod repository;
#[cfg(feature = "rotation")]
#[allow(missing_docs, reason = "only tests and benchmarks use it")]
pub mod rotation;

pub use crate::repository::{cargo, example, root, sources};
