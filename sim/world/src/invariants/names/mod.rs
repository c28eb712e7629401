//! Promises about names, views and writes.

pub(crate) mod l17_writes_finish_in_time;
pub(crate) mod s08_callers_read_their_writes;
pub(crate) mod s12_losers_are_notified_once;
pub(crate) mod s16_operations_run_once;
pub(crate) mod s62_names_follow_the_state;
