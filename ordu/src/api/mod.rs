//! The public methods of a node, and the types to which they lead.

pub(crate) mod admin;
pub(crate) mod credentials;
pub(crate) mod groups;
pub(crate) mod health;
mod node;
pub mod registry;
pub(crate) mod stats;
