//! Basic simulation types: machines, networks, seeds and violations.

pub(crate) mod host;
pub(crate) mod locks;
pub(crate) mod message_order;
pub(crate) mod network;
pub(crate) mod seeds;
pub(crate) mod silent_panics;
mod unsupported;
pub(crate) mod verdict;
