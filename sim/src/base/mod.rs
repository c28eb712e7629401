//! The vocabulary of both tiers: machines, clocks, networks, seeds, traces and verdicts.

pub(crate) mod behaviour;
pub(crate) mod catalog;
pub(crate) mod clock;
pub(crate) mod host;
pub(crate) mod locks;
pub(crate) mod machine;
pub(crate) mod network;
pub(crate) mod pace;
pub(crate) mod promises;
pub(crate) mod seeds;
pub(crate) mod shorthands;
pub(crate) mod silent_panics;
pub(crate) mod trace;
pub(crate) mod verdict;
