//! Names, groups and metadata in registries.

mod groups;
mod metadata;
mod queries;
pub(crate) mod registration;
mod subscriptions;
