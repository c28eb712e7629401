//! Clusters in which nodes run different releases.

mod parameters;
mod supervisors;
