//! Partitions, and the conflicts and merges that follow them.

mod names;
mod wrong_merges;
