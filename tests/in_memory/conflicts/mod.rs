//! Partitions, and the conflicts and merges that follow them.

mod duplicates;
mod losses;
mod names;
mod wrong_merges;
