//! How nodes find each other, join, leave and fail.

mod bootstrap;
mod discovery;
mod faults;
mod joins;
mod large;
mod leaves;
mod link_reports;
mod long_absences;
mod overload;
mod policy;
mod removed_nodes;
mod roles;
