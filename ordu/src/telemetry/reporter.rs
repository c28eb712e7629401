//! Passes a node's events on to its log, subscribers, counters and health report.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::sync::{Arc, Mutex};

use ordu_core::{CallFailure, Config, Conflict, Event, Scope, Time};

use crate::telemetry::counters::Counters;
use crate::telemetry::drops::{Dropped, ProcessLabel};
use crate::telemetry::events::{Broadcast, Events};
use crate::telemetry::log::{self, ChildLabels};
use crate::telemetry::log_limiter::LogLimiter;
use crate::telemetry::symptoms::{Symptoms, push_recent};
use crate::util::locks::lock;

/// Maximum number of stored conflicts. Thousands of conflicts can occur when a partition heals.
const CONFLICTS_MAX: usize = 256;

pub(crate) struct Reporter {
    events: Broadcast<Event>,
    conflicts: Mutex<VecDeque<Conflict>>,
    counters: Arc<Counters>,
    symptoms: Symptoms,
    log_limiter: LogLimiter,
    /// The names that this node declares. Events carry only their hashes.
    names: BTreeMap<Scope, String>,
}

impl Reporter {
    pub(crate) fn new(config: &Config, log_limiter: LogLimiter) -> Self {
        let names = config.namespaces.iter().map(|(_, name)| (Scope::named(name), name.clone()));
        Self {
            events: Broadcast::default(),
            conflicts: Mutex::default(),
            counters: Arc::default(),
            symptoms: Symptoms::new(config),
            log_limiter,
            names: names.collect(),
        }
    }

    #[inline]
    pub(crate) fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    pub(crate) fn symptoms(&self) -> &Symptoms {
        &self.symptoms
    }

    pub(crate) fn log_limiter(&self) -> &LogLimiter {
        &self.log_limiter
    }

    pub(crate) fn subscribe(&self) -> Events {
        Events { listener: self.events.listen() }
    }

    pub(crate) fn conflicts(&self) -> Vec<Conflict> {
        lock(&self.conflicts).iter().cloned().collect()
    }

    pub(crate) fn record_event(&self, now: Time, event: Event, children: &dyn ChildLabels) {
        if log::change_of_owner(children, &event) {
            return self.events.send(|| event);
        }
        self.counters.count_event(&event);
        self.symptoms.handle_event(now, &event);
        if let Event::Conflict(conflict) = &event {
            push_recent(&mut lock(&self.conflicts), CONFLICTS_MAX, conflict.clone());
        }
        log::event(&self.log_limiter, &self.names, children, &event);
        self.events.send(|| event);
    }

    /// Logs and counts `count` equal drops of the process or entity `key`.
    pub(crate) fn record_drop(
        &self,
        what: Dropped,
        kind: &str,
        key: &dyn Display,
        cause: &dyn Display,
        count: u64,
    ) {
        if count == 0 {
            return;
        }
        self.counters.count_drops(what, count);
        log::dropped(&self.log_limiter, what, kind, &key.to_string(), &cause.to_string(), count);
    }

    /// Records a one-way message that `process` has refused.
    pub(crate) fn record_refused_message(&self, process: &ProcessLabel, failure: CallFailure) {
        let cause = format!("the process {failure}");
        self.record_drop(Dropped::Message, &process.kind, &process.key, &cause, 1);
        self.events.send(|| Event::MessageDropped { number: process.number, failure });
    }

    /// Records `count` one-way messages that a mailbox has accepted, and no process will read.
    pub(crate) fn record_unread_messages(&self, process: &ProcessLabel, cause: &str, count: u64) {
        self.record_drop(Dropped::Message, &process.kind, &process.key, &cause, count);
        let number = process.number;
        for _ in 0..count {
            self.events.send(|| Event::MessageDropped { number, failure: CallFailure::NoProcess });
        }
    }

    /// Ends all subscriptions and writes the counts of the log, because the node has stopped.
    pub(crate) fn close(&self) {
        self.events.close();
        self.log_limiter.close();
    }
}
