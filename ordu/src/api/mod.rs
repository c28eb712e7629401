//! The types to which the public methods of a node lead.

pub(crate) mod admin;
pub(crate) mod credentials;
pub(crate) mod groups;
pub(crate) mod health;
pub mod registry;
pub(crate) mod stats;
mod stuck_drain;
