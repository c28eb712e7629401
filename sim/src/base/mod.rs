//! Basic simulation types: machines, networks, seeds and violations.

pub(crate) mod host;
pub(crate) mod locks;
pub(crate) mod message_order;
pub(crate) mod network;
pub(crate) mod panics;
pub(crate) mod seeds;
pub(crate) mod unsupported;
pub(crate) mod verdict;
