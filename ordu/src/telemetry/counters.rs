//! The numbers that a node counts while it runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ordu_core::{ConflictOutcome, Event, StartReason, Time};
use tokio::sync::Notify;

use crate::telemetry::drops::Dropped;
use crate::util::locks::lock;
use crate::util::striped::Striped;

/// What has happened on one node since its start.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Totals {
    /// Attempts to start a child for the first time.
    pub first_starts: u64,
    /// Attempts to start a child again on the same node: after a failure, on request, or because
    /// the winner of a conflict has stopped.
    pub restarts: u64,
    /// Attempts to start a child that has lost its node or its lease.
    pub failovers: u64,
    /// Attempts to start a child that another node has stopped on purpose.
    pub moves: u64,
    /// Processes of children that failed, or did not start.
    pub failures: u64,
    /// Children that entered quarantine after a failure on this node.
    pub quarantines: u64,
    /// Conflicts that a process of this node has won or lost.
    pub conflicts: u64,
    /// Processes of this node that were merged into the winner of a conflict.
    pub merges: u64,
    /// The bytes of the states that this node has handed over.
    pub moved_bytes: u64,
    /// Final states of processes that this node has discarded.
    pub lost_states: u64,
    /// Leases of this node that have expired.
    pub expired_leases: u64,
    /// Calls that the processes and entities of this node have refused as overloaded.
    pub overloaded_calls: u64,
    /// Tasks that have not run to their end. This includes those that end with their process.
    pub dropped_tasks: u64,
    /// Methods and hooks that were cut off or have panicked, and discarded turns of entities.
    pub dropped_turns: u64,
    /// Periods in which a periodic timer has not run its method to the end.
    pub skipped_ticks: u64,
    /// Failed calls by reason, such as `timed_out`. Contains only reasons that have occurred.
    pub call_errors: BTreeMap<&'static str, u64>,
}

/// Numbers that only the state machine of a node knows.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct MachineStats {
    /// The children of the cluster that no member can run.
    pub stranded: usize,
    /// The children of the cluster that are in quarantine.
    pub quarantined: usize,
    /// The leases that this node holds.
    pub leases_held: usize,
    /// The leases that this node has requested and does not hold.
    pub leases_requested: usize,
    /// The journals on this node, including its own.
    pub journals: usize,
    /// The entries of all journals on this node, including tombstones.
    pub journal_entries: usize,
    /// The tombstones of all journals on this node.
    pub journal_tombstones: usize,
    /// The entries of the journal that this node writes, including tombstones.
    pub own_journal_entries: usize,
}

/// The frames between this node and one peer. The bytes exclude the overhead of the transport.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Traffic {
    /// The frames that the transport has accepted for the peer.
    pub sent_frames: u64,
    /// The bytes of these frames.
    pub sent_bytes: u64,
    /// The frames that have arrived from the peer.
    pub received_frames: u64,
    /// The bytes of these frames.
    pub received_bytes: u64,
}

/// A distribution of durations.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Histogram {
    /// The last element counts the durations above all bounds.
    counts: [u64; Self::BOUNDS_US.len() + 1],
    sum: Duration,
}

impl Histogram {
    const BOUNDS_US: [u64; 13] = [
        5, 25, 100, 250, 1_000, 2_500, 10_000, 25_000, 100_000, 250_000, 1_000_000, 2_500_000,
        10_000_000,
    ];

    /// Iterates over ascending bounds from 5 µs to 10 s, each with the number of durations that do
    /// not exceed it.
    pub fn buckets(&self) -> impl Iterator<Item = (Duration, u64)> {
        Self::BOUNDS_US.into_iter().zip(self.counts).scan(0, |total, (bound, count)| {
            *total += count;
            Some((Duration::from_micros(bound), *total))
        })
    }

    /// Returns the number of durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the sum of the durations.
    pub fn sum(&self) -> Duration {
        self.sum
    }

    pub(crate) fn add(&mut self, duration: Duration) {
        let is_exceeded = |bound: &u64| Duration::from_micros(*bound) < duration;
        self.counts[Self::BOUNDS_US.partition_point(is_exceeded)] += 1;
        self.sum = self.sum.saturating_add(duration);
    }
}

/// The counters of a node. Each call writes to them, so they have their own cache lines.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct Counters {
    calls: Striped<AtomicU64>,
    call_latency: Mutex<Histogram>,
    totals: Mutex<Totals>,
    /// The messages that were dropped without notice to the sender.
    dropped_messages: AtomicU64,
    /// The last result of [`Peak::add`], in microseconds.
    longest_input: AtomicU64,
    /// Whether a task has run on the runtime of the processes since the last check.
    has_progress: AtomicBool,
    /// The processes whose mailboxes can hold a waiting message. A reading visits only these.
    pub(crate) used_mailboxes: Mutex<BTreeSet<u64>>,
    pub(crate) machine: MachineReading,
}

impl Counters {
    /// Counts a completed call. Calls `latency` for one call in 16, because a reading of the clock
    /// is a noticeable part of a local call.
    #[inline]
    pub(crate) fn count_call(
        &self,
        reason: Option<&'static str>,
        latency: impl FnOnce() -> Duration,
    ) {
        let number = self.calls.local().fetch_add(1, Ordering::Relaxed);
        // Multiples of the golden ratio have no period that a pattern of calls could match.
        if number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 60 == 0 {
            let latency = latency();
            lock(&self.call_latency).add(latency);
        }
        if let Some(reason) = reason {
            *lock(&self.totals).call_errors.entry(reason).or_default() += 1;
        }
    }

    #[inline]
    pub(crate) fn note_progress(&self) {
        // Reading first keeps the cache line shared between the threads.
        if !self.has_progress.load(Ordering::Relaxed) {
            self.has_progress.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn take_progress(&self) -> bool {
        self.has_progress.swap(false, Ordering::Relaxed)
    }

    /// Counts a call that a process or an entity of this node has refused as overloaded.
    pub(crate) fn count_overloaded_call(&self) {
        lock(&self.totals).overloaded_calls += 1;
    }

    pub(super) fn count_drops(&self, what: Dropped, count: u64) {
        match what {
            Dropped::Message => {
                self.dropped_messages.fetch_add(count, Ordering::Relaxed);
            }
            Dropped::Task | Dropped::BoundTask => lock(&self.totals).dropped_tasks += count,
            Dropped::Tick => lock(&self.totals).skipped_ticks += count,
            Dropped::Turn => lock(&self.totals).dropped_turns += count,
        }
    }

    pub(crate) fn dropped_messages(&self) -> u64 {
        self.dropped_messages.load(Ordering::Relaxed)
    }

    pub(crate) fn count_start(&self, reason: StartReason) {
        let mut totals = lock(&self.totals);
        match reason {
            StartReason::Fresh => totals.first_starts += 1,
            StartReason::Restarted | StartReason::Resumed => totals.restarts += 1,
            StartReason::FailedOver => totals.failovers += 1,
            StartReason::Moved => totals.moves += 1,
            _ => (),
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "most events have no counter")]
    pub(crate) fn count_event(&self, event: &Event) {
        let totals = || lock(&self.totals);
        match event {
            Event::ChildFailed { .. } => totals().failures += 1,
            Event::ChildGivenUp { quarantined: true, .. } => totals().quarantines += 1,
            Event::Conflict(_) => totals().conflicts += 1,
            // Only one of the two nodes counts, so that the sum over the cluster is right.
            Event::ConflictResolved { outcome, has_won: false, .. }
                if *outcome != ConflictOutcome::Discarded =>
            {
                totals().merges += 1;
            }
            Event::StateMoved { bytes, .. } => totals().moved_bytes += *bytes as u64,
            Event::StateLost { .. } => totals().lost_states += 1,
            Event::LeaseExpired(_) => totals().expired_leases += 1,
            _ => (),
        }
    }

    pub(crate) fn set_longest_input(&self, longest: Duration) {
        self.longest_input.store(longest.as_micros() as u64, Ordering::Relaxed);
    }

    pub(crate) fn longest_input(&self) -> Duration {
        Duration::from_micros(self.longest_input.load(Ordering::Relaxed))
    }

    pub(crate) fn calls(&self) -> u64 {
        self.calls.all().map(|calls| calls.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn call_latency(&self) -> Histogram {
        lock(&self.call_latency).clone()
    }

    pub(crate) fn totals(&self) -> Totals {
        lock(&self.totals).clone()
    }
}

#[derive(Debug, Default)]
pub(crate) struct MachineReading {
    last: Mutex<MachineStats>,
    /// Whether the queue of the state machine contains a mail that updates `last`.
    is_requested: AtomicBool,
    updated: Notify,
}

impl MachineReading {
    pub(crate) fn last(&self) -> MachineStats {
        lock(&self.last).clone()
    }

    /// Records a request for an update. Returns `false` if one is already pending.
    pub(crate) fn request(&self) -> bool {
        !self.is_requested.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn update(&self, stats: MachineStats) {
        *lock(&self.last) = stats;
        self.is_requested.swap(false, Ordering::AcqRel);
        self.updated.notify_waiters();
    }

    /// Completes after the first update that follows this call.
    pub(crate) fn updated(&self) -> impl Future<Output = ()> {
        self.updated.notified()
    }
}

/// The reasons by which failed calls are counted.
pub(crate) const CALL_ERRORS: [&str; 10] = [
    "not_found",
    "unreachable",
    "timed_out",
    "overloaded",
    "ended",
    "wrong_type",
    "deadlock",
    "rolled_back",
    "store_unavailable",
    "other",
];

/// Counts the frames of one direction of a link.
#[derive(Debug, Default)]
pub(crate) struct FrameCounter {
    frames: AtomicU64,
    bytes: AtomicU64,
}

impl FrameCounter {
    pub(crate) fn add(&self, bytes: usize) {
        self.frames.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

impl Traffic {
    pub(crate) fn new(sent: &FrameCounter, received: &FrameCounter) -> Self {
        Self {
            sent_frames: sent.frames.load(Ordering::Relaxed),
            sent_bytes: sent.bytes.load(Ordering::Relaxed),
            received_frames: received.frames.load(Ordering::Relaxed),
            received_bytes: received.bytes.load(Ordering::Relaxed),
        }
    }
}

/// The longest of the recent durations. A duration counts for one to two minutes, so each reader
/// with a shorter interval sees it.
#[derive(Debug, Default)]
pub(crate) struct Peak {
    since: Time,
    current: Duration,
    previous: Duration,
}

impl Peak {
    const WINDOW: Duration = Duration::from_secs(60);

    /// Adds a duration that ends at `now`, and returns the peak.
    pub(crate) fn add(&mut self, now: Time, duration: Duration) -> Duration {
        if Self::WINDOW <= now.since(self.since) {
            *self = Self { since: now, current: Duration::ZERO, previous: self.current };
        }
        self.current = self.current.max(duration);
        self.current.max(self.previous)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_include_their_bound_and_all_below() {
        let mut histogram = Histogram::default();
        for us in [5, 6, 25, 60_000_000] {
            histogram.add(Duration::from_micros(us));
        }
        let counts: Vec<u64> = histogram.buckets().map(|(_, count)| count).collect();
        assert_eq!((counts[0], counts[1], counts[12], histogram.count()), (1, 3, 3, 4));
        assert_eq!(histogram.sum(), Duration::from_micros(60_000_036));
    }

    #[test]
    fn sample_is_fair_to_a_periodic_pattern() {
        let counters = Counters::default();
        for number in 0..16_000 {
            counters.count_call(None, || Duration::from_secs(u64::from(number % 16 == 0)));
        }
        let latency = lock(&counters.call_latency);
        assert!((990..=1_010).contains(&latency.count()), "{latency:?}");
        assert!((55..=70).contains(&latency.sum().as_secs()), "{latency:?}");
    }

    #[test]
    fn peak_lasts_one_to_two_minutes() {
        let mut peak = Peak::default();
        let long = Duration::from_millis(9);
        peak.add(Time::from_millis(59_000), long);
        let mut at = |seconds: u64| peak.add(Time::from_millis(1_000 * seconds), Duration::ZERO);
        assert_eq!([at(60), at(119), at(120)], [long, long, Duration::ZERO]);
    }
}
