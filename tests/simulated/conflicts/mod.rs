//! Partitions, and the conflicts and merges that follow them.

mod rules;
