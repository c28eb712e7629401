//! Promises about messages, and about the sizes of tables.

pub(crate) mod l12_converged_clusters_are_idle;
pub(crate) mod s28_tables_are_bounded;
pub(crate) mod s32_messages_are_bounded;
pub(crate) mod s45_messages_arrive_once_in_order;
pub(crate) mod s53_safe_retries_have_no_effect;
pub(super) mod s60_fetches_need_no_retry;
