//! Names, groups and metadata in registries.

mod given;
mod groups;
mod metadata;
mod presence;
mod queries;
pub(crate) mod registration;
mod subscriptions;
