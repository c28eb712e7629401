//! Partitions, and the conflicts and merges that follow them.

mod children_in_splits;
mod incarnations;
mod names;
mod outliving;
mod rules;
