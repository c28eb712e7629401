//! Partitions, and the conflicts and merges that follow them.

mod copy_in_use;
mod duplicates;
mod losses;
mod names;
mod wrong_merges;
