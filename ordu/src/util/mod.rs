//! Tools that know nothing of nodes: locks, panics, deadlines and counters for many threads.

pub(crate) mod blocking;
pub(crate) mod locks;
pub(crate) mod panics;
pub(crate) mod scheduler;
pub(crate) mod striped;
pub(crate) mod text;
