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
//! 3. A call with three crashes is a **suspect**, and runs only on **probation**. It is cleared
//!    when its attempt ends, or when a job has run for longer than it did before the crashes.
//! 4. A node has limited room for probations, which grows with each survivor, as in the slow start
//!    of TCP. Each further crash makes a call take more of that room, until it runs alone.
//! 5. A call whose node has crashed twice while it ran alone is paused.
//!
//! In total, a poison message or timer causes about ten crashes, and a poison job eight. Most
//! crashes have other causes, though, and then all suspects are innocent. The slow start exposes
//! only a few of them to the next crash, and clears a thousand in four rounds.

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ordu_core::internal::{Map, Set};
use ordu_core::{Blob, Time, WallTime};
use serde::{Deserialize, Serialize};

use crate::store::Key;

/// After this many consecutive failovers, a shard records each attempt of the calls that it
/// inherits.
pub(crate) const FAILOVERS_BEFORE_RECORDING: u32 = 2;

const SUSPECT_CRASHES: u32 = 3;
const SOLO_CRASHES: u32 = 6;
const DEADLY_CRASHES: u32 = 8;

/// The room that a new suspect takes. A recorded call with fewer crashes takes one share, which
/// only keeps it apart from a solo probation: it may be deadly too, and its crash must not count
/// against that suspect.
const PLACE: u64 = 1 << 20;
const SOLO: u64 = 1 << 50;

/// The room of a node that has just started, and what each survivor adds to it.
const INITIAL_ROOM: u64 = 16 * PLACE;
const ROOM_PER_SURVIVOR: u64 = 3 * PLACE;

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

    /// Returns how much of the node's room for probations the next attempt needs.
    fn shares(self) -> u64 {
        match self.count.checked_sub(SUSPECT_CRASHES) {
            None => 1,
            Some(_) if SOLO_CRASHES <= self.count => SOLO,
            Some(further) => PLACE.saturating_mul(4_u64.pow(further)),
        }
    }
}

/// The room for probations on one node.
#[derive(Default)]
pub(crate) struct Probations {
    used: u64,
    /// The room that survivors have added.
    earned: u64,
    has_ended_one: bool,
}

impl Probations {
    fn has_room(&self, shares: u64) -> bool {
        let places = self.used.saturating_add(shares) / PLACE;
        match shares {
            1 => self.used < SOLO,
            SOLO => self.used == 0,
            _ => places <= INITIAL_ROOM.saturating_add(self.earned) / PLACE,
        }
    }

    /// Ends a probation that its node has survived.
    pub(crate) fn pass(&mut self, shares: u64) {
        if PLACE <= shares {
            self.earned = self.earned.saturating_add(ROOM_PER_SURVIVOR).min(SOLO / 2);
        }
        self.end(shares);
    }

    pub(crate) fn end(&mut self, shares: u64) {
        self.used = self.used.checked_sub(shares).expect("a probation ends once");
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
    /// The entities of the timers and messages among those. Their other timers and messages wait
    /// too, so that a deadline cannot overtake a message that was merely near a crash.
    on_hold: Set<Key>,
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
    shares: u64,
    until: Time,
}

impl Suspects {
    pub(crate) fn new(failover: Failover) -> Self {
        Self {
            opened_at: WallTime::default(),
            failover,
            admitted: Map::new(),
            has_deferred: false,
            on_hold: Set::new(),
        }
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
        let has_capacity = probations.has_room(crashes.shares());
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
        probations.used = probations.used.saturating_add(shares);
        let until = now + crashes.shortest.saturating_mul(2).clamp(PROBATION_MIN, PROBATION_MAX);
        let earlier = self.admitted.insert(id, Probation { shares, until });
        assert!(earlier.is_none(), "a call has one probation at a time");
    }

    /// Ends the probation of a call, and returns its shares.
    pub(crate) fn dismiss(&mut self, key: &Key, row: &Blob) -> u64 {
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

    pub(crate) fn put_on_hold(&mut self, key: &Key) {
        self.on_hold.insert(key.clone());
    }

    pub(crate) fn is_on_hold(&self, key: &Key) -> bool {
        self.on_hold.contains(key)
    }

    /// Ends all holds, and returns whether the shard must look for the calls that it has skipped.
    pub(crate) fn take_deferred(&mut self) -> bool {
        self.on_hold = Set::new();
        mem::take(&mut self.has_deferred)
    }

    pub(crate) fn shares(&self) -> u64 {
        self.admitted.values().map(|probation| probation.shares).sum()
    }
}
