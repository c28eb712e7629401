//! How nodes find each other, join, leave and fail.

mod discovery;
mod joins;
mod members;
mod not_ready;
mod one_cluster;
mod vanished;
