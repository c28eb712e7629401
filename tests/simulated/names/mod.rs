//! Names, groups and metadata in registries.

mod metadata;
mod queries;
mod registration;
