//! Whether a node should run shards: it must reach the store, and be on the winning side.
//!
//! ```text
//!   Fit ──(1 s without an answer)──▶ Doubtful ──(2 s)──▶ Unfit ──(an answer)──▶ Doubtful for 2 s
//! ```
//!
//! Shards move only from an unfit member to a fit one. If all nodes lose the store, each is
//! doubtful before the first is unfit. If all get it back, none is unfit when the first is fit. So
//! no shard moves in either case.

use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::internal::Set;
use ordu_core::placement::Fitness;
use ordu_core::{Blob, NodeId, Time};

use crate::ownership::sides::Sides;
use crate::store::Heartbeat;

/// A slower answer does not count, because a call can need three of them.
const LATENCY_MAX: Duration = Duration::from_millis(1_500);

/// After so many ticks without an answer, the node is doubtful, and then unfit.
const DOUBTFUL_TICKS: u32 = 3;
const UNFIT_TICKS: u32 = 5;

/// For so many ticks, a node stays doubtful after an answer.
const RECOVERY_TICKS: u32 = 5;

/// A way flaps after so many failed probes, until so many succeed in a row.
const FLAPPING_FAILURES: u32 = 4;
const STEADY_PROBES: u32 = 3;

/// One probe waits for a slow store. After some ticks, short ones pass a connection that hangs.
const LONG_TIMEOUT: Duration = Duration::from_secs(24);
const SHORT_TIMEOUT: Duration = Duration::from_millis(1_400);
const SHORT_AFTER_TICKS: u64 = 3;

/// Watches the way from one node to the store, and the other nodes that use this store.
///
/// It only improves availability: [`Shards`](crate::Shards) is safe without it. A shell calls
/// [`tick`](Self::tick) and [`poll_probe`](Self::poll_probe) once in each [period](Self::PERIOD).
/// It owns shards only [while it may](Self::may_own), and announces the [fitness](Self::fitness) by
/// [`Input::Fitness`](ordu_core::Input::Fitness). Each probe writes one small note, and reads that
/// of each node.
#[derive(Debug)]
pub struct StoreWatch {
    sides: Sides,
    last_tick: Option<Time>,
    silent_ticks: u32,
    recovery_ticks: u32,
    flapping: Flapping,
    /// A probe has the number of its tick.
    ticks: u64,
    /// The number of the last probe with an answer.
    answered: u64,
    /// The numbers of the probes on their way.
    long_probe: Option<u64>,
    short_probe: Option<u64>,
}

/// A heartbeat that the shell must send to the store.
#[derive(Debug)]
pub struct Probe {
    number: u64,
    own: u64,
    up: Set<u64>,
    heartbeat: Heartbeat,
    timeout: Duration,
}

/// Why a node cannot serve entities.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Obstacle {
    /// No probe has an answer yet, or the store has notes of nodes that may still run.
    #[error("this node still checks whether other nodes use it")]
    Unchecked,
    /// No write has succeeded quickly for 2 s, or the way to the store flaps.
    #[error("the writes of this node have failed lately, or have taken over 1.5 s")]
    OutOfReach,
    /// A side of the [rivals](StoreWatch::rivals) keeps the shards.
    #[error("nodes that this one cannot reach use it too, and keep the shards")]
    Outvoted,
}

impl StoreWatch {
    /// The time between two ticks.
    pub const PERIOD: Duration = Duration::from_millis(500);

    /// Creates the watch of `node`.
    pub fn new(node: NodeId) -> Self {
        Self {
            sides: Sides::new(node),
            last_tick: None,
            silent_ticks: 0,
            recovery_ticks: 0,
            flapping: Flapping::default(),
            ticks: 0,
            answered: 0,
            long_probe: None,
            short_probe: None,
        }
    }

    /// Lets a period pass. A late tick does not count against the store, because the node itself
    /// was frozen or overloaded. Its load would follow its shards.
    pub fn tick(&mut self, now: Time) {
        self.ticks = self.ticks.saturating_add(1);
        let last = self.last_tick.replace(now).unwrap_or(now);
        if now.since(last) < Self::PERIOD.saturating_mul(2) {
            self.silent_ticks = self.silent_ticks.saturating_add(1);
        }
        self.recovery_ticks = self.recovery_ticks.saturating_sub(1);
        if DOUBTFUL_TICKS <= self.silent_ticks || self.flapping.is_suspected() {
            self.recovery_ticks = RECOVERY_TICKS;
        }
    }

    /// Begins a probe, unless earlier ones hold it back. `own` and `up` identify the members
    /// as in [`Input::Members`](crate::Input::Members). Without `is_able`, the node adds nothing to
    /// its side, for example because it runs no children.
    pub fn poll_probe(&mut self, own: u64, up: &[u64], is_able: bool) -> Option<Probe> {
        let (place, timeout) = match (self.long_probe, self.short_probe) {
            (None, _) => (&mut self.long_probe, LONG_TIMEOUT),
            (Some(long), None) if long.saturating_add(SHORT_AFTER_TICKS) <= self.ticks => {
                (&mut self.short_probe, SHORT_TIMEOUT)
            }
            (Some(_), _) => return None,
        };
        let number = *place.insert(self.ticks);
        let up = up.iter().copied().collect();
        let is_able = is_able && !self.is_out_of_reach();
        let heartbeat = self.sides.heartbeat(number, own, &up, is_able);
        Some(Probe { number, own, up, heartbeat, timeout })
    }

    /// Ends `probe` with the notes that the store has returned, or with `None` after a failure.
    pub fn handle_probe(&mut self, probe: Probe, notes: Option<Vec<(u64, Blob)>>) {
        self.long_probe.take_if(|number| *number == probe.number);
        let is_short = self.short_probe.take_if(|number| *number == probe.number).is_some();
        if probe.number < self.answered {
            return;
        }
        // A short probe also fails on a store that is steady, but slow.
        if notes.is_some() || !is_short {
            self.flapping.record(notes.is_some());
        }
        if let Some(notes) = notes {
            self.answered = probe.number;
            self.sides.handle_notes(probe.own, &probe.up, notes);
        }
    }

    /// Records that a probe, or a commit with writes, has succeeded after `latency`. A read does
    /// not count, because a node that can only read cannot serve.
    pub fn handle_success(&mut self, latency: Duration) {
        if latency < LATENCY_MAX {
            self.silent_ticks = 0;
        }
    }

    /// Returns whether the node may open shards. If not, it must release them at once.
    pub fn may_own(&self) -> bool {
        self.sides.wins() == Some(true)
    }

    /// Returns why the node is not ready.
    pub fn obstacle(&self) -> Option<Obstacle> {
        if self.is_out_of_reach() {
            Some(Obstacle::OutOfReach)
        } else if self.may_own() {
            None
        } else if self.rivals().is_empty() {
            Some(Obstacle::Unchecked)
        } else {
            Some(Obstacle::Outvoted)
        }
    }

    /// Returns how well the node can run shards.
    pub fn fitness(&self) -> Fitness {
        if matches!(self.obstacle(), Some(Obstacle::OutOfReach | Obstacle::Outvoted)) {
            Fitness::Unfit
        } else if 0 < self.recovery_ticks {
            Fitness::Doubtful
        } else {
            Fitness::Fit
        }
    }

    /// Returns the sorted nodes that use the store, but are not connected with this one.
    pub fn rivals(&self) -> &[NodeId] {
        self.sides.rivals()
    }

    fn is_out_of_reach(&self) -> bool {
        UNFIT_TICKS <= self.silent_ticks || self.flapping.is_certain()
    }
}

/// Notices probes that fail again and again, although some succeed between them. It counts since
/// the last [`STEADY_PROBES`] successes in a row.
#[derive(Debug, Default)]
struct Flapping {
    failures: u32,
    successes_in_a_row: u32,
    /// Whether a failure has followed a failure and a success.
    has_relapsed: bool,
}

impl Flapping {
    fn record(&mut self, is_success: bool) {
        if is_success {
            self.successes_in_a_row = self.successes_in_a_row.saturating_add(1);
        } else {
            self.has_relapsed |= 0 < self.failures && 0 < self.successes_in_a_row;
            self.failures = self.failures.saturating_add(1);
            self.successes_in_a_row = 0;
        }
        if STEADY_PROBES <= self.successes_in_a_row {
            *self = Self::default();
        }
    }

    fn is_suspected(&self) -> bool {
        self.has_relapsed
    }

    fn is_certain(&self) -> bool {
        self.has_relapsed && FLAPPING_FAILURES <= self.failures
    }
}

impl Probe {
    /// Returns what the store must do.
    pub fn heartbeat(&self) -> &Heartbeat {
        &self.heartbeat
    }

    /// Returns after which time the shell must give up.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }
}
