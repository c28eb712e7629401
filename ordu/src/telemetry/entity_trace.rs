//! The latest turns and commits of a node, for its flight dumps.

use std::collections::VecDeque;
use std::sync::Mutex;

use ordu_shards::Event;

use crate::util::locks::lock;

const EVENTS_MAX: usize = 4_096;

#[derive(Default)]
pub(crate) struct EntityTrace(Mutex<VecDeque<Event>>);

impl EntityTrace {
    pub(crate) fn record(&self, event: &Event) {
        let mut events = lock(&self.0);
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(event.clone());
    }

    #[cfg(feature = "flight")]
    pub(crate) fn events(&self) -> Vec<Event> {
        lock(&self.0).iter().cloned().collect()
    }
}
