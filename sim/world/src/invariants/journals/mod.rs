//! Promises about journals and their copies.

pub(crate) mod s01_heads_only_grow;
pub(crate) mod s02_one_write_per_version;
pub(crate) mod s04_deleted_entries_stay_deleted;
pub(crate) mod s05_deltas_match_the_journal;
pub(crate) mod s14_stopped_nodes_change_nothing;
