//! The disks that store the decisions of voters.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu_core::Time;

use crate::base::host::Host;

/// The disks of all machines. Each stores one record at a time.
pub(crate) struct Disks {
    latency: Duration,
    /// When each disk finishes its last record.
    idle_at: BTreeMap<Host, Time>,
}

impl Disks {
    pub(crate) fn new() -> Self {
        Self { latency: Duration::from_millis(10), idle_at: BTreeMap::new() }
    }

    pub(crate) fn set_latency(&mut self, latency: Duration) {
        self.latency = latency;
    }

    /// Begins to store a record on the disk of `host`. Returns when it is stored.
    pub(crate) fn store(&mut self, host: Host, now: Time) -> Time {
        let idle_at = self.idle_at.entry(host).or_default();
        *idle_at = now.max(*idle_at) + self.latency;
        *idle_at
    }
}
