//! Repeats a lease request after a back-off if the voters refused it.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::spec::Voters;
use crate::types::{ChildKey, Map, Random, Set, Stamp, Time};

/// The first back-off (without jitter) for a claim that voters refused only for its low ballot.
const BACK_OFF_MIN: Duration = Duration::from_millis(100);

/// The back-offs of lease requests, and the time of the next request for each lease.
///
/// Invariant: `timers` has one element for each entry of `keys` that has a `timer`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseRetries {
    /// The interval at which leases are renewed. The back-off after a refused request also starts
    /// at this duration. If voters refused the claim only because its ballot was too low, the
    /// back-off starts at `BACK_OFF_MIN` instead.
    pub(crate) period: Duration,
    /// The longest back-off, before jitter.
    back_off_max: Duration,
    keys: Map<ChildKey, Retry>,
    timers: Set<(Time, ChildKey)>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Retry {
    /// Members take turns to request the lease on a child. This is the time at which this node
    /// began to wait for its turn.
    waits_since: Option<Time>,
    /// How many consecutive requests for the lease were not granted.
    refusals: u32,
    /// The highest ballot that voters have reported for this lease.
    ballot: u64,
    /// The time at which the latest back-off ends.
    not_before: Time,
    timer: Option<Time>,
}

impl LeaseRetries {
    pub(crate) fn new(voters: Option<&Voters>) -> Self {
        let period = voters.map_or(Duration::ZERO, Voters::period);
        let back_off_max = voters.map_or(Duration::ZERO, Voters::promise);
        Self { period, back_off_max, keys: Map::new(), timers: Set::new() }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Returns a ballot for a new claim on `key`. The ballot is at least `stamp`. It also exceeds
    /// `known` and all ballots that voters have reported for `key`.
    pub(crate) fn next_ballot(&self, key: &ChildKey, stamp: Stamp, known: u64) -> u64 {
        let reported = self.keys.get(key).map_or(0, |retry| retry.ballot);
        stamp.as_u64().max(known.max(reported).saturating_add(1))
    }

    /// Starts a back-off for `key`, and sets a timer for the end of the back-off. The back-off
    /// doubles with each refusal. Random jitter makes competing nodes retry at different times, so
    /// that one of them can get a majority.
    ///
    /// `ballot` is the highest ballot that voters have reported. `is_outbid` tells whether voters
    /// refused this node's claim on `key` only because the claim's ballot was too low.
    pub(crate) fn back_off(
        &mut self,
        now: Time,
        key: ChildKey,
        ballot: u64,
        is_outbid: bool,
        random: &mut Random,
    ) {
        let retry = self.keys.get_or_default(key);
        let least = if is_outbid { BACK_OFF_MIN } else { self.period };
        let wait = least.saturating_mul(1 << retry.refusals.min(10)).min(self.back_off_max);
        retry.refusals = retry.refusals.saturating_add(1);
        retry.waits_since = None;
        retry.ballot = retry.ballot.max(ballot);
        retry.not_before = now + random.jittered(wait);
        let end = retry.not_before;
        self.set_timer(key, end);
    }

    /// Returns the end of the last back-off for `key`, or [`Time::ZERO`] if there was none.
    pub(crate) fn not_before(&self, key: &ChildKey) -> Time {
        self.keys.get(key).map_or(Time::ZERO, |retry| retry.not_before)
    }

    /// Returns the start time of this node's wait for its turn to request the lease on `key`. If
    /// this node is not waiting yet, the wait begins at `now`.
    pub(crate) fn waits_since(&mut self, key: ChildKey, now: Time) -> Time {
        *self.keys.get_or_default(key).waits_since.get_or_insert(now)
    }

    /// Ends this node's wait for its turn to request the lease on `key`. Keeps the count of refused
    /// requests.
    pub(crate) fn stop_waiting(&mut self, key: &ChildKey) {
        self.cancel_timer(key);
        if let Some(retry) = self.keys.get_mut(key) {
            retry.waits_since = None;
        }
    }

    pub(crate) fn set_timer(&mut self, key: ChildKey, at: Time) {
        self.cancel_timer(&key);
        self.keys.get_or_default(key).timer = Some(at);
        self.timers.insert((at, key));
    }

    fn cancel_timer(&mut self, key: &ChildKey) {
        if let Some(at) = self.keys.get_mut(key).and_then(|retry| retry.timer.take()) {
            self.timers.remove(&(at, *key));
        }
    }

    /// Removes a timer that has expired by `now`, and returns its key.
    pub(crate) fn pop_due(&mut self, now: Time) -> Option<ChildKey> {
        let (_, key) = *self.timers.first().filter(|(at, _)| *at <= now)?;
        self.cancel_timer(&key);
        Some(key)
    }

    /// Removes the back-off of `key`, because the lease was granted or is no longer needed.
    pub(crate) fn forget(&mut self, key: &ChildKey) {
        self.cancel_timer(key);
        self.keys.remove(key);
    }
}
