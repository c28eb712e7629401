//! Copies the outputs of simulated nodes into timelines.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use ordu_console::Timeline;
use ordu_console::model::Severity;
use ordu_core::{Output, Reply, Time};

use crate::base::host::Host;
use crate::base::locks::locked;
use crate::base::trace::{Listener, TraceEntry, TraceEvent};

#[derive(Default)]
pub(super) struct Taps(Arc<Mutex<Tapped>>);

#[derive(Default)]
struct Tapped {
    timelines: BTreeMap<Host, Timeline>,
    /// The true time at which the script begins. Earlier events have the time 0.
    zero: Option<Time>,
}

impl Taps {
    pub(super) fn listener(&self) -> Listener {
        let tapped = Arc::clone(&self.0);
        Box::new(move |entry| locked(&tapped).record(entry))
    }

    pub(super) fn set_zero(&self, zero: Time) {
        locked(&self.0).zero = Some(zero);
    }

    /// Adds an entry to all timelines.
    pub(super) fn note(&self, time: u64, severity: Severity, kind: &str, text: &str) {
        for timeline in locked(&self.0).timelines.values_mut() {
            timeline.note(time, severity, kind, text.to_owned());
        }
    }

    pub(super) fn read(&self, host: Host, read: &mut dyn FnMut(&Timeline)) {
        locked(&self.0).timelines.get(&host).into_iter().for_each(read);
    }
}

impl Tapped {
    fn record(&mut self, entry: &TraceEntry<'_>) {
        let (Some(host), TraceEvent::Output(output)) = (entry.host, &entry.traced) else { return };
        let time = self.zero.map_or(0, |zero| entry.at.since(zero).as_millis() as u64);
        let timeline = self.timelines.entry(host).or_default();
        timeline.record(time, output);
        if let Some(error) = refusal(output) {
            timeline.note(time, Severity::Warning, "action", format!("a request failed: {error}"));
        }
    }
}

/// Returns the error in the reply to an action.
#[allow(clippy::wildcard_enum_match_arm, reason = "no action has another reply")]
fn refusal(output: &Output) -> Option<String> {
    let Output::Reply { reply, .. } = output else { return None };
    match reply {
        Reply::Restart(Err(error)) | Reply::Release(Err(error)) => Some(error.to_string()),
        Reply::Write(Err(error)) => Some(error.to_string()),
        Reply::PauseMoves(Err(error)) => Some(error.to_string()),
        _ => None,
    }
}
