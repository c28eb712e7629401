//! Brings what happens on a node to its log, its subscribers, its counters and its health.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use ordu_core::{CallFailure, ChildId, Config, Conflict, Event, StateLoss, Time};

use crate::telemetry::counters::Counters;
use crate::telemetry::events::{Broadcast, Events};
use crate::telemetry::log;
use crate::telemetry::repeats::Repeats;
use crate::telemetry::symptoms::{Symptoms, push_recent};
use crate::util::locks::lock;

/// Maximum number of stored conflicts. Thousands of conflicts can occur when a partition heals.
const CONFLICTS_MAX: usize = 256;

pub(crate) struct Reporter {
    events: Broadcast<Event>,
    conflicts: Mutex<VecDeque<Conflict>>,
    /// Number of messages that were dropped without notice to the sender.
    dropped: AtomicU64,
    counters: Counters,
    symptoms: Symptoms,
    repeats: Repeats,
}

impl Reporter {
    pub(crate) fn new(config: &Config, repeats: Repeats) -> Self {
        let (events, conflicts, dropped, counters) = Default::default();
        Self { events, conflicts, dropped, counters, repeats, symptoms: Symptoms::new(config) }
    }

    #[inline]
    pub(crate) fn counters(&self) -> &Counters {
        &self.counters
    }

    pub(crate) fn symptoms(&self) -> &Symptoms {
        &self.symptoms
    }

    pub(crate) fn repeats(&self) -> &Repeats {
        &self.repeats
    }

    pub(crate) fn subscribe(&self) -> Events {
        Events { listener: self.events.listen() }
    }

    pub(crate) fn conflicts(&self) -> Vec<Conflict> {
        lock(&self.conflicts).iter().cloned().collect()
    }

    pub(crate) fn dropped_messages(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    pub(crate) fn record_event(&self, now: Time, event: Event) {
        self.counters.count_event(&event);
        self.symptoms.handle_event(now, &event);
        if let Event::Conflict(conflict) = &event {
            push_recent(&mut lock(&self.conflicts), CONFLICTS_MAX, conflict.clone());
        }
        self.publish(event);
    }

    pub(crate) fn record_dropped_message(&self, number: u64, failure: CallFailure) {
        self.record_dropped(number, &failure, 1);
    }

    /// Counts `count` messages that the process `number` will never read.
    pub(crate) fn record_dropped_messages(&self, number: u64, count: u64) {
        self.record_dropped(number, &CallFailure::NoProcess, count);
    }

    fn record_dropped(&self, number: u64, failure: &CallFailure, count: u64) {
        self.dropped.fetch_add(count, Ordering::Relaxed);
        log::dropped(&self.repeats, number, failure, count);
        for _ in 0..count {
            self.events.send(|| Event::MessageDropped { number, failure: failure.clone() });
        }
    }

    pub(crate) fn record_unmerged_state(&self, child: Option<ChildId>, number: u64) {
        let event = Event::StateLost { child, number, reason: StateLoss::NotMerged };
        self.counters.count_event(&event);
        self.publish(event);
    }

    fn publish(&self, event: Event) {
        log::event(&self.repeats, &event);
        self.events.send(|| event);
    }

    /// Ends all subscriptions and writes the counts of the log, because the node has stopped.
    pub(crate) fn close(&self) {
        self.events.close();
        self.repeats.close();
    }
}
