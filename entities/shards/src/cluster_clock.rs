//! The wall time that entities use, which is agreed among several nodes.
//!
//! If each node trusted its own clock, a node that jumped a day ahead would fire a day's timers
//! early. Comparing clocks lets the majority outvote it.
//!
//! The stamps of journals and the check of certificates use the node's own clock instead.

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ordu_core::driver::Now;
use ordu_core::internal::{Map, Sort as _, millis};
use ordu_core::{NodeId, Time, WallTime};
use serde::{Deserialize, Serialize};

/// How many peers a node asks. Among five clocks, two can be wrong.
const PEERS_MAX: usize = 4;

/// The interval between rounds, and the shorter interval until the clock has settled.
const PERIOD: Duration = Duration::from_secs(1);
const FIRST_PERIOD: Duration = Duration::from_millis(50);

/// How long a peer's clock reading stays valid.
const READING_LIFE: Duration = Duration::from_millis(2_500);

/// How long a new node waits for a second clock that agrees.
const SETTLE_MAX: Duration = Duration::from_secs(3);

/// The time of a cluster, as one node knows it. Pass it to [`Shards`](crate::Shards) as wall time.
///
/// The cluster time normally advances with the monotonic clock. It jumps only when a majority of
/// the sampled wall clocks (this node's and those of up to four peers) say that it is off, and that
/// majority must have at least two clocks. An isolated node therefore keeps its time, as do two
/// nodes that start to disagree. A node without any peers follows its own wall clock, and a new
/// node adopts a peer's time if several clocks have confirmed it.
///
/// A shell [begins a round](Self::begin_round) at each [timeout](Self::poll_timeout), once its node
/// knows the members. Before it owns a shard, it begins another one, and waits until the clock
/// [has settled](Self::is_settled).
///
/// Each reading is an interval, as in Marzullo and Owicki, "Maintaining the Time in a Distributed
/// System", 1983. A slow response only widens the interval, so it cannot move the time.
#[derive(Debug)]
pub struct ClusterClock {
    own: NodeId,
    tolerance_ms: u64,
    /// The time of the cluster minus the monotonic time, in milliseconds.
    offset: i64,
    /// Whether cluster time ignores jumps of the local wall clock, which requires peers.
    is_steady: bool,
    sync_state: SyncState,
    peers: Map<NodeId, Sample>,
    /// How many peers the last round has asked.
    asked: usize,
    last_round: Time,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum SyncState {
    Unsettled {
        until: Time,
    },
    /// The time is based only on the local wall clock.
    Assumed,
    Confirmed,
}

/// What a node tells a peer that asks for its time.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct ClockReading {
    wall: WallTime,
    /// The time of the cluster, if several clocks have confirmed it.
    confirmed: Option<WallTime>,
}

impl ClockReading {
    /// Returns the answer of a node without a [`ClusterClock`].
    pub fn new(wall: WallTime) -> Self {
        Self { wall, confirmed: None }
    }
}

/// The range in which the offset of a clock lies.
#[derive(Clone, Copy, Debug)]
struct Sample {
    low: i64,
    high: i64,
    asked: Time,
}

impl Sample {
    /// Creates a sample of a clock that read `wall` at some moment between `asked` and `now`.
    fn new(asked: Time, now: Time, wall: WallTime) -> Self {
        Self { low: offset_of(now.max(asked), wall), high: offset_of(asked, wall), asked }
    }

    fn own(now: Now) -> Self {
        Self::new(now.time(), now.time(), now.wall())
    }

    /// Returns how far the clock is at least ahead of `offset`. Negative if it is behind.
    fn ahead_of(self, offset: i64) -> i64 {
        offset.clamp(self.low, self.high).saturating_sub(offset)
    }
}

impl ClusterClock {
    /// Creates the clock of the node `own`. A wall clock counts as correct while it is within
    /// `tolerance` of the cluster time.
    pub fn new(own: NodeId, tolerance: Duration, now: Now) -> Self {
        Self {
            own,
            tolerance_ms: millis(tolerance),
            offset: Sample::own(now).low,
            is_steady: false,
            sync_state: SyncState::Unsettled { until: now.time() + SETTLE_MAX },
            peers: Map::new(),
            asked: 0,
            last_round: now.time(),
        }
    }

    /// Returns the cluster time, which is the local wall time as long as that is within tolerance.
    pub fn read(&self, now: Now) -> WallTime {
        if self.is_steady && self.error_of(Sample::own(now)).is_some() {
            self.time_at(now.time())
        } else {
            now.wall()
        }
    }

    /// Returns whether the clock is ready for use: the node has compared it with other clocks, has
    /// no peers, or has tried for 3 s.
    ///
    /// If no second clock has confirmed the time yet, a new peer makes the clock unsettled again.
    pub fn is_settled(&self) -> bool {
        !matches!(self.sync_state, SyncState::Unsettled { .. })
    }

    /// Returns when the next round is due, which is within a second.
    pub fn poll_timeout(&self) -> Time {
        self.last_round + if self.is_settled() { PERIOD } else { FIRST_PERIOD }
    }

    /// Starts a round, given each member and whether it is up. Returns the members to ask for their
    /// [readings](Self::answer).
    pub fn begin_round(&mut self, now: Now, mut members: Vec<(NodeId, bool)>) -> Vec<NodeId> {
        members.retain(|(node, _)| *node != self.own);
        self.last_round = now.time();
        // A clock that peers have found wrong does not become right when the last of them leaves.
        let is_outvoted =
            self.sync_state == SyncState::Confirmed && self.error_of(Sample::own(now)).is_some();
        self.set_steady(now, !members.is_empty() || is_outvoted);
        let mut asked =
            Vec::from_iter(members.into_iter().filter_map(|(node, is_up)| is_up.then_some(node)));
        // Each node asks its successors, so that none gets more than four questions.
        asked.order_by_key(|node| (*node < self.own, node.clone()));
        asked.truncate(PEERS_MAX);
        self.peers.retain(|node, sample| asked.contains(node) && is_fresh(sample, now));
        let has_new_peer = mem::replace(&mut self.asked, asked.len()) < asked.len();
        self.sync_state = match self.sync_state {
            _ if !self.is_steady => SyncState::Assumed,
            SyncState::Unsettled { until } if until <= now.time() => SyncState::Assumed,
            SyncState::Assumed if has_new_peer => {
                SyncState::Unsettled { until: now.time() + SETTLE_MAX }
            }
            SyncState::Unsettled { .. } | SyncState::Assumed | SyncState::Confirmed => {
                self.sync_state
            }
        };
        asked
    }

    /// Returns the answer to a peer.
    pub fn answer(&mut self, now: Now) -> ClockReading {
        self.set_steady(now, true);
        let confirmed = (self.sync_state == SyncState::Confirmed).then(|| self.time_at(now.time()));
        ClockReading { wall: now.wall(), confirmed }
    }

    /// Handles the clock reading that `peer` returned for a request sent at the time `asked`.
    pub fn handle_answer(&mut self, now: Now, peer: NodeId, asked: Time, answer: ClockReading) {
        if let Some(time) = answer.confirmed.filter(|_| self.sync_state != SyncState::Confirmed) {
            let sample = Sample::new(asked, now.time(), time);
            self.offset = self.offset.clamp(sample.low, sample.high);
            self.sync_state = SyncState::Confirmed;
        }
        self.peers.insert(peer, Sample::new(asked, now.time(), answer.wall));
        self.peers.retain(|_, sample| is_fresh(sample, now));
        if !self.peers.is_empty() {
            self.follow_majority(now);
        }
    }

    /// Returns which of this node and its sampled peers have a wrong wall clock.
    ///
    /// Each node comes with its minimum skew in milliseconds: positive if its clock is ahead, and
    /// negative if it is behind.
    pub fn wrong_clocks(&self, now: Now) -> Vec<(NodeId, i64)> {
        if self.sync_state != SyncState::Confirmed {
            return Vec::new();
        }
        let own = Sample::own(now);
        let samples = self.peers.iter().chain([(&self.own, &own)]);
        samples.filter_map(|(node, sample)| Some((node.clone(), self.error_of(*sample)?))).collect()
    }

    fn follow_majority(&mut self, now: Now) {
        let mut samples = Vec::from_iter(self.peers.values().copied().chain([Sample::own(now)]));
        samples.order_by_key(|sample| sample.low);
        let low = samples[(samples.len() - 1) / 2].low;
        samples.order_by_key(|sample| sample.high);
        let high = samples[samples.len() / 2].high;
        assert!(low <= high, "two majorities share a clock");
        self.offset = self.offset.clamp(low, high);
        if 2 < samples.len() || samples.iter().all(|sample| self.error_of(*sample).is_none()) {
            self.sync_state = SyncState::Confirmed;
        }
    }

    fn set_steady(&mut self, now: Now, is_steady: bool) {
        if !self.is_steady {
            self.offset = Sample::own(now).low;
        }
        self.is_steady = is_steady;
    }

    fn error_of(&self, sample: Sample) -> Option<i64> {
        Some(sample.ahead_of(self.offset)).filter(|ahead| self.tolerance_ms < ahead.unsigned_abs())
    }

    fn time_at(&self, time: Time) -> WallTime {
        WallTime::from_millis((time.as_micros() / 1_000).saturating_add_signed(self.offset))
    }
}

fn is_fresh(sample: &Sample, now: Now) -> bool {
    now.time().since(sample.asked) < READING_LIFE
}

fn offset_of(time: Time, wall: WallTime) -> i64 {
    wall.as_millis().cast_signed().saturating_sub((time.as_micros() / 1_000).cast_signed())
}
