//! The record of a run: one hash of all events, and the last events as text.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::fmt;

use ordu_core::internal::hash64_seeded;
use ordu_core::{Input, Output, Time, wire};
use ordu_sim::Host;
use serde::{Deserialize, Serialize};

/// The number of events that are kept as text.
const TAIL_MAX: usize = 200;

/// The record of one run of a world.
///
/// The hash covers every input and output of every node and router with its time, and every fault.
/// Two runs of one seed must have equal hashes.
pub(crate) struct Trace {
    hash: u64,
    count: u64,
    /// The last events. They stay encoded because they are rarely read.
    tail: VecDeque<Vec<u8>>,
    listener: Option<Listener>,
}

pub(crate) type Listener = Box<dyn FnMut(&TraceEntry<'_>) + Send>;

#[derive(Clone, Debug)]
pub(crate) struct TraceEntry<'a> {
    /// True time, not the clock of a machine.
    pub(crate) at: Time,
    /// `None` if the event concerns more than one machine.
    pub(crate) host: Option<Host>,
    pub(crate) traced: TraceEvent<'a>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum TraceEvent<'a> {
    Input(Cow<'a, Input>),
    Output(Cow<'a, Output>),
    /// A fault, a repair, or a decision of the simulator.
    Note(Cow<'a, str>),
    /// An input or output of the router of a node.
    Message(Cow<'a, str>),
}

impl Trace {
    pub(crate) fn new(seed: u64, listener: Option<Listener>) -> Self {
        let tail = VecDeque::with_capacity(TAIL_MAX);
        Self { hash: seed, count: 0, tail, listener }
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// Adds `event` to the hash and to the last events.
    pub(crate) fn record(&mut self, at: Time, host: Option<Host>, event: TraceEvent<'_>) {
        let full = self.tail.len() == TAIL_MAX;
        let mut bytes = if full { self.tail.pop_front() } else { None }.unwrap_or_default();
        bytes.clear();
        ordu_core::internal::encode_onto(&(at, host.map(Host::number)), &mut bytes);
        ordu_core::internal::encode_onto(&event, &mut bytes);
        self.hash = hash64_seeded(&bytes, self.hash);
        self.count += 1;
        if let Some(listener) = &mut self.listener {
            listener(&TraceEntry { at, host, traced: event });
        }
        self.tail.push_back(bytes);
    }
}

impl TraceEntry<'_> {
    /// Decodes a recorded event. Returns `None` if it is longer than the largest frame.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (at, host, traced): (Time, Option<u16>, TraceEvent<'_>) = wire::decode(bytes).ok()?;
        Some(Self { at, host: host.map(Host::new), traced })
    }
}

/// Formats the last events, one per line.
impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.tail.len() as u64;
        writeln!(f, "the last {shown} of {} events:", self.count)?;
        for bytes in &self.tail {
            match TraceEntry::decode(bytes) {
                Some(line) => writeln!(f, "{line}")?,
                None => writeln!(f, "an event of {} bytes", bytes.len())?,
            }
        }
        Ok(())
    }
}

impl fmt::Display for TraceEntry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = self.host.map(|host| host.to_string()).unwrap_or_default();
        write!(f, "{:>12} {host:>3} ", self.at.to_string())?;
        match &self.traced {
            TraceEvent::Input(input) => write!(f, "<- {input:?}"),
            TraceEvent::Output(output) => write!(f, "-> {output:?}"),
            TraceEvent::Note(note) => write!(f, "** {note}"),
            TraceEvent::Message(message) => f.write_str(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use ordu_sim::{N1, N2};

    use super::*;

    #[test]
    fn hash_depends_on_times_hosts_and_order() {
        let hash = |inputs: &[(u64, Host, Input)]| {
            let mut trace = Trace::new(0, None);
            for (ms, host, input) in inputs {
                let event = TraceEvent::Input(Cow::Borrowed(input));
                trace.record(Time::from_millis(*ms), Some(*host), event);
            }
            trace.hash()
        };
        let one = hash(&[(1, N1, Input::Flush), (1, N2, Input::Tick)]);
        assert_eq!(one, hash(&[(1, N1, Input::Flush), (1, N2, Input::Tick)]));
        assert_ne!(one, hash(&[(1, N2, Input::Tick), (1, N1, Input::Flush)]));
        assert_ne!(one, hash(&[(2, N1, Input::Flush), (2, N2, Input::Tick)]));
        assert_ne!(one, hash(&[(1, N2, Input::Flush), (1, N1, Input::Tick)]));
    }

    #[test]
    fn tail_contains_only_the_last_events() {
        let mut trace = Trace::new(0, None);
        for ms in 0..1_000 {
            trace.record(
                Time::from_millis(ms),
                Some(N1),
                TraceEvent::Input(Cow::Owned(Input::Tick)),
            );
        }
        let shown = trace.to_string();
        assert_eq!(shown.lines().count(), TAIL_MAX + 1);
        assert!(shown.lines().last().unwrap().contains("0.999000s  n1 <- Tick"), "{shown}");
    }
}
