//! Tests of several nodes on a simulated network.

mod cluster;
mod failures;
mod hostile;
mod incarnations;
mod joining;
mod queries;
mod refusals;
