//! Promises about joins, failure detection and leaves.

pub(crate) mod l13_only_dead_nodes_are_suspected;
pub(crate) mod l16_leaves_are_acknowledged;
pub(crate) mod s03_incarnations_are_unique;
pub(crate) mod s13_stamps_stay_near_wall_time;
pub(crate) mod s15_nodes_see_themselves_alive;
pub(crate) mod s37_left_nodes_are_not_counted;
pub(crate) mod s38_silent_members_are_remembered;
pub(crate) mod s56_honest_peers_are_not_blamed;
mod visible_incarnations;
