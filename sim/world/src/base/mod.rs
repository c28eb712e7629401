//! Basic types of a world: model processes, clocks, networks, traces, and the table of promises.

pub(crate) mod behaviour;
pub(crate) mod catalog;
pub(crate) mod clock;
pub(crate) mod coverage;
pub(crate) mod machine;
pub(crate) mod network;
pub(crate) mod pace;
pub(crate) mod promises;
pub(crate) mod shorthands;
pub(crate) mod trace;
pub(crate) mod verdict;
