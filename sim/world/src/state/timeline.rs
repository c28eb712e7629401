//! The simulation's true time, its queue of future events, and the trace of past events.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use ordu_core::Time;
use ordu_core::internal::Random;
use ordu_sim::internal::replay_command;
use ordu_sim::{Host, Violation};

use crate::base::coverage::{Counts, Precondition};
use crate::base::promises::class_of;
use crate::base::trace::{Listener, Trace, TraceEvent};
use crate::state::event::{Event, ScheduledEvent};

/// How many rounds of events may run at the same instant before the run counts as an endless loop.
const ROUNDS_MAX: u32 = 10_000;

/// The timeline of one run. Prints the seed and the last events if it is dropped during a panic.
pub(crate) struct Timeline {
    seed: u64,
    now: Time,
    random: Random,
    /// The events by time. Those at the same time keep the order in which they were scheduled.
    queue: BTreeMap<(Time, u64), ScheduledEvent>,
    scheduled: u64,
    rounds: u32,
    /// The number of starts of each node. An event is for the incarnation that ran when it was
    /// planned.
    incarnations: BTreeMap<Host, u64>,
    trace: Trace,
    /// The number of interventions by the test, such as faults and repairs, since the setup.
    pub(crate) control_count: u64,
    /// The broken promise that ended the run.
    violation: Cell<Option<Violation>>,
    counts: Counts,
}

impl Timeline {
    pub(crate) fn new(seed: u64, listener: Option<Listener>) -> Self {
        Self {
            seed,
            now: Time::ZERO,
            random: Random::new(seed),
            queue: BTreeMap::new(),
            scheduled: 0,
            rounds: 0,
            incarnations: BTreeMap::new(),
            trace: Trace::new(seed, listener),
            control_count: 0,
            violation: Cell::new(None),
            counts: Counts::new(),
        }
    }

    pub(crate) fn seed(&self) -> u64 {
        self.seed
    }

    pub(crate) fn now(&self) -> Time {
        self.now
    }

    pub(crate) fn random(&mut self) -> &mut Random {
        &mut self.random
    }

    pub(crate) fn trace(&self) -> &Trace {
        &self.trace
    }

    /// Adds `event` to the trace.
    pub(crate) fn record(&mut self, host: Host, event: TraceEvent<'_>) {
        self.trace.record(self.now, Some(host), event);
    }

    /// Traces and counts an intervention, such as a fault or a repair. `host` is `None` if several
    /// machines are affected.
    pub(crate) fn note(&mut self, host: Option<Host>, note: &str) {
        self.control_count += 1;
        self.trace.record(self.now, host, TraceEvent::Note(note.into()));
    }

    /// Traces an event that does not count as an intervention, such as a dropped message.
    pub(crate) fn remark(&mut self, host: impl Into<Option<Host>>, remark: &str) {
        self.trace.record(self.now, host.into(), TraceEvent::Note(remark.into()));
    }

    pub(crate) fn incarnation(&self, host: Host) -> u64 {
        self.incarnations.get(&host).copied().unwrap_or(0)
    }

    pub(crate) fn begin_incarnation(&mut self, host: Host) {
        *self.incarnations.entry(host).or_default() += 1;
    }

    pub(crate) fn plan(&mut self, after: Duration, host: Host, event: Event) {
        self.plan_at(self.now + after, host, event);
    }

    pub(crate) fn plan_at(&mut self, at: Time, host: Host, event: Event) {
        let incarnation = Some(self.incarnation(host));
        self.schedule(at, ScheduledEvent { host, incarnation, event });
    }

    pub(crate) fn schedule(&mut self, at: Time, due: ScheduledEvent) {
        self.scheduled += 1;
        self.queue.insert((at, self.scheduled), due);
    }

    pub(crate) fn drop_withheld(&mut self) {
        self.queue.retain(|_, due| !matches!(due.event, Event::Withheld { .. }));
    }

    /// Moves to the next event or to `wake`, and returns the events that are due. If neither comes
    /// by `end`, moves to `end` and returns `None`.
    pub(crate) fn advance(&mut self, wake: Option<Time>, end: Time) -> Option<Vec<ScheduledEvent>> {
        let next = self.queue.keys().next().map(|&(at, _)| at).into_iter().chain(wake).min();
        let Some(next) = next.filter(|&next| next <= end) else {
            self.now = end;
            return None;
        };
        if self.now < next {
            self.now = next;
            self.rounds = 0;
        }
        self.rounds += 1;
        if self.rounds > ROUNDS_MAX {
            let reason = "events cause each other endlessly at one point in time";
            self.violate("S32", reason);
        }
        let due = || Some(self.queue.first_entry().filter(|of| of.key().0 <= self.now)?.remove());
        Some(std::iter::from_fn(due).collect())
    }

    /// Records that a check applies, because its `precondition` holds.
    pub(crate) fn count(&self, precondition: Precondition) {
        self.counts.add(precondition);
    }

    pub(crate) fn count_if(&self, holds: bool, precondition: Precondition) {
        if holds {
            self.count(precondition);
        }
    }

    pub(crate) fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Records that `promise` is broken, and panics.
    #[track_caller]
    pub(crate) fn violate(&self, promise: &str, reason: impl Display) -> ! {
        self.violation.set(Some(Violation::new(class_of(promise), promise, &reason, self.now)));
        panic!("{promise}: {reason}; at {} of seed {}", self.now, self.seed)
    }

    /// Takes the broken promise that ended the run. Returns `None` after an unrelated panic.
    pub(crate) fn take_violation(&self) -> Option<Violation> {
        self.violation.take()
    }
}

impl Drop for Timeline {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let seed = self.seed;
            let again = replay_command(self.seed);
            eprintln!("seed {seed} at {}; replay with: {again}\n{}", self.now, self.trace);
        }
    }
}

#[cfg(test)]
mod tests {
    use ordu_sim::{N1, N2, N3};

    use super::*;

    #[test]
    fn simultaneous_events_keep_their_order() {
        let mut timeline = Timeline::new(0, None);
        for (ms, host) in [(2, N3), (1, N2), (1, N1), (3, N1)] {
            timeline.plan_at(Time::from_millis(ms), host, Event::Resume);
        }
        let due = std::iter::from_fn(|| timeline.advance(None, Time::from_millis(2))).flatten();
        assert_eq!(Vec::from_iter(due.map(|event| event.host)), [N2, N1, N3]);
    }
}
