//! How nodes find each other, join, leave and fail.

mod discovery;
mod faults;
mod links;
mod members;
