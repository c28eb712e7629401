//! The virtual network and the models of this crate's tests.

#[cfg(feature = "network")]
#[allow(clippy::arithmetic_side_effects, missing_docs, reason = "only tests use it")]
pub mod copy_model;
#[cfg(feature = "network")]
#[allow(clippy::arithmetic_side_effects, reason = "only tests use it")]
pub mod hosts;
#[cfg(feature = "network")]
#[allow(clippy::arithmetic_side_effects, reason = "only tests use it")]
pub mod network;
