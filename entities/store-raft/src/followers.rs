//! What a leader tracks about its followers beyond openraft's own state, such as their disk usage
//! and whether they have lost entries. This module does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu::Time;

use crate::protocol::{DiskReport, Vote};
use crate::space::Pressure;

/// How long the status shows that a replica has lost entries.
const REPORT_TIME: Duration = Duration::from_secs(3_600);

#[derive(Default)]
pub(crate) struct Followers {
    /// The latest vote with which this replica has led.
    vote: Option<Vote>,
    by_id: BTreeMap<u64, Follower>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Follower {
    /// The highest log index that the follower has acknowledged.
    confirmed: Option<u64>,
    disk: DiskReport,
    reverted_at: Option<Time>,
}

impl Followers {
    /// Returns `None` for the vote of an earlier term.
    pub(crate) fn get_mut(&mut self, vote: Vote, id: u64) -> Option<&mut Follower> {
        if self.vote < Some(vote) {
            *self = Self { vote: Some(vote), by_id: BTreeMap::new() };
        }
        (self.vote == Some(vote)).then(|| self.by_id.entry(id).or_default())
    }

    /// Also counts followers that are gone.
    pub(crate) fn is_any_full(&self) -> bool {
        self.by_id.values().any(|follower| Pressure::Full <= follower.disk.usage.pressure())
    }

    pub(crate) fn get(&self, vote: Vote, id: u64) -> Follower {
        self.by_id.get(&id).filter(|_| self.vote == Some(vote)).copied().unwrap_or_default()
    }
}

impl Follower {
    pub(crate) fn confirm(&mut self, index: Option<u64>, disk: DiskReport) {
        self.confirmed = self.confirmed.max(index);
        self.disk = disk;
    }

    pub(crate) fn revert(&mut self, now: Time) {
        self.confirmed = None;
        self.reverted_at = Some(now);
    }

    pub(crate) fn has_confirmed(&self, index: u64) -> bool {
        Some(index) <= self.confirmed
    }

    pub(crate) fn disk(&self) -> DiskReport {
        self.disk
    }

    pub(crate) fn has_reverted(&self, now: Time) -> bool {
        self.reverted_at.is_some_and(|at| now < at + REPORT_TIME)
    }
}
