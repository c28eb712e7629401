//! How nodes find each other, join, leave and fail.

mod discovery;
mod links;
mod members;
