//! Basic simulation types: machines, clocks, networks, seeds, traces and verdicts.
//!
//! The simulator has two tiers, which both build on this module: a world drives state machines with
//! model processes, and the kit runs complete nodes with real processes.

#[cfg(feature = "world")]
pub(crate) mod behaviour;
pub(crate) mod catalog;
#[cfg(feature = "world")]
pub(crate) mod clock;
pub(crate) mod host;
pub(crate) mod locks;
#[cfg(feature = "world")]
pub(crate) mod machine;
pub(crate) mod message_order;
pub(crate) mod network;
pub(crate) mod pace;
#[cfg_attr(not(feature = "world"), allow(unreachable_pub, reason = "`invariants` exports them"))]
pub(crate) mod promises;
pub(crate) mod seeds;
pub(crate) mod shorthands;
pub(crate) mod silent_panics;
#[cfg(feature = "world")]
pub(crate) mod trace;
mod unsupported;
pub(crate) mod verdict;
