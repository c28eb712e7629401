//! The virtual network of this crate's tests.

#[cfg(feature = "network")]
#[allow(clippy::arithmetic_side_effects, reason = "only tests use it")]
pub mod hosts;
#[cfg(feature = "network")]
#[allow(clippy::arithmetic_side_effects, reason = "only tests use it")]
pub mod network;
