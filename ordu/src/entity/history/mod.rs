//! The history of an entity: what its entries contain, and how they are made.
//!
//! The shard machine stores the entries, and treats them as bytes. `entry` has their types. `diff`
//! finds the fields that a turn has changed, `recorder` makes the entry of a turn, and `notes` that
//! of a job or a repair. `budget` keeps each entry small.

mod budget;
mod diff;
pub(crate) mod entry;
pub(crate) mod notes;
pub(crate) mod recorder;
pub(crate) mod run_name;
#[cfg(test)]
mod tests;
