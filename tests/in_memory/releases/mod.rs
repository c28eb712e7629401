//! Clusters in which nodes run different releases.

mod supervisors;
