//! Finds the entities of a shard that have lost an attempt with its member.
//!
//! A running job writes nothing. So the shard reads the index of attempts after its open, and after
//! the loss of a member.

use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::Time;

use crate::store::{DueQuery, DueRow, Key, Shard};
use crate::stored_calls::due_index::{Band, is_entity_of};
use crate::stored_calls::jobs::runner_of;

/// How long the jobs of a damaged record rest.
const RESCAN_PAUSE: Duration = Duration::from_secs(60);

pub(crate) struct CrashScan {
    /// When the next scan begins.
    next: Option<Time>,
    /// The end of the last page, while a scan goes on.
    after: Option<DueRow>,
    is_reading: bool,
    /// The entities of the last page that have not looked at their jobs yet.
    unfinished: usize,
    page_rows: usize,
}

impl CrashScan {
    pub(crate) fn new(page_rows: usize) -> Self {
        Self { next: Some(Time::ZERO), after: None, is_reading: false, unfinished: 0, page_rows }
    }

    pub(crate) fn repeat(&mut self) {
        self.next = Some(Time::ZERO);
    }

    pub(crate) fn repeat_later(&mut self, now: Time) {
        self.next.get_or_insert(now + RESCAN_PAUSE);
    }

    /// Returns the page that the shard must read now.
    pub(crate) fn poll_query(&mut self, now: Time, shard: &Shard) -> Option<DueQuery> {
        if self.is_reading || 0 < self.unfinished {
            return None;
        }
        if self.after.is_none() {
            self.next.take_if(|at| *at <= now)?;
        }
        self.is_reading = true;
        Some(Band::Attempts.query_all(shard, self.after.clone(), self.page_rows))
    }

    /// Returns the entities that must look at their jobs, and then [finish](Self::finish).
    pub(crate) fn handle_page(
        &mut self,
        page: Vec<DueRow>,
        shard: &Shard,
        is_gone: impl Fn(u64) -> bool,
    ) -> Vec<Key> {
        self.is_reading = false;
        self.after = page.get(self.page_rows - 1).cloned();
        let lost = page.into_iter().filter(|found| runner_of(&found.row).is_some_and(&is_gone));
        let mut keys = Vec::from_iter(lost.map(|found| found.key));
        keys.retain(|key| is_entity_of(shard, key));
        keys.dedup();
        self.unfinished = keys.len();
        keys
    }

    pub(crate) fn finish(&mut self) {
        self.unfinished -= 1;
    }
}
