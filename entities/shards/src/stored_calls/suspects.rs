//! Finds a stored call that crashes its node, for example with a stack overflow (a poison message).
//!
//! Such a call never commits, so each new owner would run it and crash too. A dead node cannot
//! report what it was running, and recording every attempt in advance would double the cost of a
//! message. So the shard tracks calls more closely with each crash:
//!
//! 1. An owner that got its shard through a failover or a restart increments a counter in the shard
//!    record, before it runs any call that was already due.
//! 2. From the second consecutive failover, the owner marks each of those calls as running in its
//!    row before starting it. Job attempts are always recorded in this way. The next owner counts a
//!    crash against every call that it finds still marked.
//! 3. A call with three crashes is a **suspect**, and runs only on **probation**: at first
//!    alongside up to 63 other suspects on its node, and alone after one more crash. The call is
//!    cleared when its attempt ends, or when a job has run for longer than it did before the
//!    crashes.
//! 4. A call whose node has crashed twice during a solo probation is paused.
//!
//! In total, a poison message or timer causes about eight crashes, and a poison job six. The first
//! probation is shared so that a thousand long jobs that died together need not be tried one by
//! one.

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ordu_core::internal::Map;
use ordu_core::{Blob, Time, WallTime};
use serde::{Deserialize, Serialize};

use crate::store::Key;

/// After this many consecutive failovers, a shard records each attempt of the calls that it
/// inherits.
pub(crate) const FAILOVERS_BEFORE_RECORDING: u32 = 2;

const SUSPECT_CRASHES: u32 = 3;
const DEADLY_CRASHES: u32 = 6;

/// A node's capacity for probations works like a reader-writer lock. A suspect that runs alone
/// takes all shares. Any other recorded call takes at least one, because it may be deadly too, and
/// its crash must not count against that suspect.
const PROBATION_SHARES: usize = 64 * FIRST_PROBATION_SHARES;
const FIRST_PROBATION_SHARES: usize = 1 << 20;

/// The bounds on the probation of a long-running job. An attempt that survives for the maximum has
/// evidently not killed its node, so its earlier crashes are forgotten.
const PROBATION_MIN: Duration = Duration::from_secs(10);
const PROBATION_MAX: Duration = Duration::from_secs(900);

/// Counts the consecutive attempts of one call during which the node died.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct Crashes {
    count: u32,
    /// The shortest time from the start of such an attempt until the crash was noticed.
    shortest: Duration,
}

impl Crashes {
    pub(crate) fn add(&mut self, lasted: Duration) {
        if self.count == 0 || PROBATION_MAX < lasted {
            *self = Self { count: 0, shortest: lasted };
        }
        self.count = self.count.saturating_add(1);
        self.shortest = self.shortest.min(lasted);
    }

    pub(crate) fn count(self) -> u32 {
        self.count
    }

    pub(crate) fn is_proof(self) -> bool {
        DEADLY_CRASHES <= self.count
    }

    pub(crate) fn is_suspect(self) -> bool {
        SUSPECT_CRASHES <= self.count
    }

    /// Returns how much of the node's capacity for probations the next attempt needs.
    fn shares(self) -> usize {
        match self.count {
            ..SUSPECT_CRASHES => 1,
            SUSPECT_CRASHES => FIRST_PROBATION_SHARES,
            _ => PROBATION_SHARES,
        }
    }
}

/// The capacity for probations on one node.
#[derive(Default)]
pub(crate) struct Probations {
    used: usize,
    has_ended_one: bool,
}

impl Probations {
    pub(crate) fn end(&mut self, shares: usize) {
        self.used -= shares;
        // Releasing a single share only unblocks a suspect if no other share is in use.
        self.has_ended_one |= 1 < shares || shares == 1 && self.used == 0;
    }

    /// Returns whether a probation has ended since the last call.
    pub(crate) fn take_news(&mut self) -> bool {
        mem::take(&mut self.has_ended_one)
    }
}

/// One epoch's state in the search for calls that crash their node.
pub(crate) struct Suspects {
    /// A call that was due before this time may have killed the previous owner.
    opened_at: WallTime,
    failover: Failover,
    /// The recorded attempts of timers and messages, and the jobs that are on probation.
    admitted: Map<(Key, Blob), Probation>,
    /// Whether the shard has skipped a suspect, because the node had no capacity for its probation.
    has_deferred: bool,
}

/// Whether the previous owner may have died.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Failover {
    No,
    Uncounted,
    /// The failover was added to the shard's counter in the commit with this sequence.
    Counted(u64),
}

struct Probation {
    shares: usize,
    until: Time,
}

impl Suspects {
    pub(crate) fn new(failover: Failover) -> Self {
        Self { opened_at: WallTime::default(), failover, admitted: Map::new(), has_deferred: false }
    }

    pub(crate) fn open(&mut self, now: WallTime) {
        self.opened_at = now;
    }

    pub(crate) fn is_inherited(&self, ready_at: WallTime) -> bool {
        ready_at < self.opened_at
    }

    pub(crate) fn failover(&mut self) -> &mut Failover {
        &mut self.failover
    }

    pub(crate) fn is_admitted(&self, key: &Key, row: &Blob) -> bool {
        !self.admitted.is_empty() && self.admitted.contains_key(&(key.clone(), row.clone()))
    }

    /// Returns whether the node has capacity for the next attempt of a call with these `crashes`.
    pub(crate) fn has_capacity(&mut self, probations: &Probations, crashes: Crashes) -> bool {
        let has_capacity = probations.used + crashes.shares() <= PROBATION_SHARES;
        self.has_deferred |= !has_capacity;
        has_capacity
    }

    pub(crate) fn admit(
        &mut self,
        probations: &mut Probations,
        now: Time,
        id: (Key, Blob),
        crashes: Crashes,
    ) {
        let shares = crashes.shares();
        probations.used += shares;
        let until = now + crashes.shortest.saturating_mul(2).clamp(PROBATION_MIN, PROBATION_MAX);
        let earlier = self.admitted.insert(id, Probation { shares, until });
        assert!(earlier.is_none(), "a call has one probation at a time");
    }

    /// Ends the probation of a call, and returns its shares.
    pub(crate) fn dismiss(&mut self, key: &Key, row: &Blob) -> usize {
        if self.admitted.is_empty() {
            return 0;
        }
        self.admitted.remove(&(key.clone(), row.clone())).map_or(0, |probation| probation.shares)
    }

    /// Returns the calls that have outlasted their probations.
    pub(crate) fn survivors(&self, now: Time) -> Vec<(Key, Blob)> {
        self.admitted
            .iter()
            .filter(|(_, probation)| probation.until <= now)
            .map(|(id, _)| id.clone())
            .collect()
    }

    pub(crate) fn has_deferred(&self) -> bool {
        self.has_deferred
    }

    pub(crate) fn take_deferred(&mut self) -> bool {
        mem::take(&mut self.has_deferred)
    }

    pub(crate) fn shares(&self) -> usize {
        self.admitted.values().map(|probation| probation.shares).sum()
    }
}
