//! Tools that know nothing of nodes: locks, panics, deadlines and counters for many threads.

pub(crate) mod blocking;
pub(crate) mod locks;
pub(crate) mod panics;
pub(crate) mod scheduler;
#[cfg(any(unix, windows))]
pub(crate) mod signals;
pub(crate) mod striped;
pub(crate) mod text;
