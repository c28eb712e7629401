//! The latest turns and commits of a node, for its flight dumps.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use ordu_shards::Event;

use crate::telemetry::flight::Flight;
use crate::util::locks::lock;

const EVENTS_MAX: usize = 4_096;

#[derive(Default)]
pub(crate) struct EntityTrace(Mutex<VecDeque<Event>>);

impl EntityTrace {
    /// Creates a trace whose events appear in each dump of `flight`.
    pub(crate) fn attach(flight: &mut Flight) -> Arc<Self> {
        let trace = Arc::<Self>::default();
        let shared = Arc::clone(&trace);
        flight.set_notes(Box::new(move || {
            let events = lock(&shared.0).clone();
            events.iter().map(|event| (event.at, event.to_string())).collect()
        }));
        trace
    }

    pub(crate) fn record(&self, event: &Event) {
        let mut events = lock(&self.0);
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(event.clone());
    }
}
