//! Repeats a lease request after a back-off if the voters refused it. Also tracks pending
//! registrations of names that need a lease.

use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::api::Replicas;
use crate::spec::Voters;
use crate::types::{Blob, Map, Name, Random, Scope, Set, Stamp, Time};

/// The first back-off (without jitter) for a claim that voters refused only for its low ballot.
const BACK_OFF_MIN: Duration = Duration::from_millis(100);

/// The back-offs of lease requests, and the time of the next request for each lease.
///
/// Invariant: `timers` has one element for each entry of `keys` that has a `timer`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseRetries<K: Ord> {
    /// The interval at which leases are renewed. The back-off after a refused request also starts
    /// at this duration. If voters refused the claim only because its ballot was too low, the
    /// back-off starts at `BACK_OFF_MIN` instead.
    pub(crate) period: Duration,
    /// The longest back-off, before jitter.
    back_off_max: Duration,
    keys: Map<K, Retry>,
    timers: Set<(Time, K)>,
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

impl<K: Clone + Ord> LeaseRetries<K> {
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
    pub(crate) fn next_ballot(&self, key: &K, stamp: Stamp, known: u64) -> u64 {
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
        key: K,
        ballot: u64,
        is_outbid: bool,
        random: &mut Random,
    ) {
        let retry = self.keys.get_or_default(key.clone());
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
    pub(crate) fn not_before(&self, key: &K) -> Time {
        self.keys.get(key).map_or(Time::ZERO, |retry| retry.not_before)
    }

    /// Returns the start time of this node's wait for its turn to request the lease on `key`. If
    /// this node is not waiting yet, the wait begins at `now`.
    pub(crate) fn waits_since(&mut self, key: K, now: Time) -> Time {
        *self.keys.get_or_default(key).waits_since.get_or_insert(now)
    }

    /// Ends this node's wait for its turn to request the lease on `key`. Keeps the count of refused
    /// requests.
    pub(crate) fn stop_waiting(&mut self, key: &K) {
        self.cancel_timer(key);
        if let Some(retry) = self.keys.get_mut(key) {
            retry.waits_since = None;
        }
    }

    pub(crate) fn set_timer(&mut self, key: K, at: Time) {
        self.cancel_timer(&key);
        self.keys.get_or_default(key.clone()).timer = Some(at);
        self.timers.insert((at, key));
    }

    fn cancel_timer(&mut self, key: &K) {
        if let Some(at) = self.keys.get_mut(key).and_then(|retry| retry.timer.take()) {
            self.timers.remove(&(at, key.clone()));
        }
    }

    /// Removes a timer that has expired by `now`, and returns its key.
    pub(crate) fn pop_due(&mut self, now: Time) -> Option<K> {
        let (_, key) = self.timers.first().filter(|(at, _)| *at <= now)?.clone();
        self.cancel_timer(&key);
        Some(key)
    }

    /// Removes the back-off of `key`, because the lease was granted or is no longer needed.
    pub(crate) fn forget(&mut self, key: &K) {
        self.cancel_timer(key);
        self.keys.remove(key);
    }
}

/// The pending requests of this node's processes for names that need a lease.
///
/// ```text
///   requested ──(granted)──▶ held ──(unregistered, or the process ends)──▶ free
///    ▲     │                   └───(lease expired: the process stops)─────▶ free
///    │     └──(not granted)──▶ backing off
///    └──────────────────────────┘    at the deadline of the request: refused
/// ```
///
/// For each requested name, the node writes a claim into its journal. A lookup of the name finds
/// the process only after the lease is granted. If the lease is not granted, the node withdraws the
/// claim, and writes a new one after a back-off.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseRequests {
    /// The highest ballot that this node has used. A ballot is a number that orders competing
    /// claims, as in Paxos.
    ballot: u64,
    requests: Map<(Scope, Name), NameRequest>,
    /// The retry state of each name for which a lease request has failed.
    pub(crate) retries: LeaseRetries<(Scope, Name)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NameRequest {
    /// The id of the user's request.
    pub(crate) request_id: u64,
    /// The local id of the process that will hold the name.
    pub(crate) number: u64,
    pub(crate) value: Blob,
    /// How many members must store the name's journal entry before the request is answered.
    pub(crate) replicas: Replicas,
}

impl LeaseRequests {
    pub(crate) fn new(voters: Option<&Voters>) -> Self {
        Self { ballot: 0, requests: Map::new(), retries: LeaseRetries::new(voters) }
    }

    /// Returns a ballot for a new claim: at least `stamp`, and higher than all known ballots.
    pub(crate) fn next_ballot(&mut self, claim_key: &(Scope, Name), stamp: Stamp) -> u64 {
        self.ballot = self.retries.next_ballot(claim_key, stamp, self.ballot);
        self.ballot
    }

    /// Adds a request to register a name. The claim on the name must already be in the journal.
    pub(crate) fn insert(&mut self, claim_key: (Scope, Name), ask: NameRequest) {
        let twin = self.requests.insert(claim_key, ask);
        assert!(twin.is_none(), "the name is already requested");
    }

    /// Returns the pending request to register a name. A request that waits for a retry also counts
    /// as pending.
    pub(crate) fn get(&self, claim_key: &(Scope, Name)) -> Option<&NameRequest> {
        self.requests.get(claim_key)
    }

    /// Removes the request for a name, after the request was granted or abandoned.
    pub(crate) fn remove(&mut self, claim_key: &(Scope, Name)) -> Option<NameRequest> {
        self.retries.forget(claim_key);
        self.requests.remove(claim_key)
    }

    /// Returns the names for which the process with the local id `number` has pending requests.
    pub(crate) fn of(&self, number: u64) -> Vec<(Scope, Name)> {
        let of = self.requests.iter().filter(|(_, ask)| ask.number == number);
        of.map(|(claim_key, _)| claim_key.clone()).collect()
    }

    /// Returns a request that is due for a retry at `now`, and clears its back-off timer.
    pub(crate) fn pop_due(&mut self, now: Time) -> Option<((Scope, Name), NameRequest)> {
        let claim_key = self.retries.pop_due(now)?;
        let ask = self.requests.get(&claim_key).expect("every back-off belongs to a request");
        Some((claim_key, ask.clone()))
    }
}
