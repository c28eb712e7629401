//! Names, groups and metadata in registries.

mod acknowledgements;
mod groups;
pub(crate) mod metadata;
mod registration;
mod round_trips;
mod tokens;
mod writes;
