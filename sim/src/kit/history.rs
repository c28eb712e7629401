//! What the code of a user has done in one run.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu::simulation::{Cause, Reading, Work, digest, fields_of, parts_of};
use ordu::store::Shard;
use ordu_core::{Blob, CallError, ChildId, Name, ProcessId, Scope, Time};

use crate::base::host::Host;

/// The longest text of a value.
const VALUE_CHARS_MAX: usize = 160;

/// The kind and the key of an entity.
pub(super) type EntityId = (String, Name);

/// A moment of a run. No two are equal.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Tick {
    pub(super) order: i64,
    /// The time of the plan.
    pub(super) at: Time,
}

/// The records of a run, each list in the order of the beginnings. They refer to each other by
/// their positions.
#[derive(Default)]
pub(super) struct History {
    pub(super) turns: Vec<TurnRecord>,
    pub(super) calls: Vec<CallRecord>,
    pub(super) processes: Vec<ChildRecord>,
    pub(super) merges: Vec<MergeRecord>,
    /// Faults, and errors of clients.
    pub(super) notes: Vec<(Tick, String)>,
}

/// One run of a method or a hook.
pub(super) struct TurnRecord {
    pub(super) began: Tick,
    pub(super) host: Host,
    pub(super) release: usize,
    pub(super) process: ProcessId,
    pub(super) entity: Option<EntityId>,
    pub(super) work: Work,
    pub(super) cause: Cause,
    /// Gives the ids of its new collections.
    pub(super) seed: u64,
    /// What the turn has read from its clock.
    pub(super) readings: Vec<Reading>,
    pub(super) calls: Vec<usize>,
    pub(super) reply: Option<Blob>,
    /// The state that the turn has added to a commit, with its shard, epoch and sequence.
    pub(super) staged: Option<(Option<Blob>, Shard, u64, u64)>,
    /// Only the end of a run sets it.
    pub(super) has_committed: bool,
}

/// What has made a call.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Caller {
    Client(usize),
    Turn(usize),
    Task,
}

/// A call or a send.
pub(super) struct CallRecord {
    pub(super) began: Tick,
    pub(super) host: Host,
    pub(super) caller: Caller,
    pub(super) to: String,
    pub(super) entity: Option<EntityId>,
    pub(super) message: Blob,
    pub(super) id: Option<Name>,
    pub(super) is_send: bool,
    /// The requests as which it has gone to an entity. A send of a turn has none.
    pub(super) requests: Vec<Cause>,
    /// The reply of an entity, as it has arrived.
    pub(super) reply: Option<(Tick, Blob)>,
    pub(super) outcome: Option<(Tick, Result<Blob, CallError>)>,
}

/// A process of a child.
pub(super) struct ChildRecord {
    pub(super) began: Tick,
    pub(super) host: Host,
    pub(super) release: usize,
    pub(super) id: ProcessId,
    pub(super) kind: &'static str,
    pub(super) child: (Scope, ChildId),
    pub(super) name: Option<Name>,
    pub(super) args: Blob,
    pub(super) state: Option<Blob>,
    /// The turns that have made its state, also those of earlier processes and of losers.
    pub(super) lineage: Vec<usize>,
    /// The hash of each state so far, with the length that the lineage had then.
    pub(super) versions: Vec<(u64, usize)>,
    pub(super) has_ended: bool,
}

/// The winner of a conflict receives the state of the loser.
pub(super) struct MergeRecord {
    pub(super) at: Tick,
    pub(super) winner: usize,
    /// The state and the lineage of the winner, and those of the loser.
    pub(super) sides: [(Blob, Vec<usize>); 2],
    pub(super) result: Option<Blob>,
}

impl TurnRecord {
    pub(super) fn message(&self) -> Option<&Blob> {
        if let Work::Method { message, .. } = &self.work { Some(message) } else { None }
    }

    /// Returns whether a stored message can have caused the turn. No timer has such a cause.
    pub(super) fn is_of_message(&self) -> bool {
        matches!(self.cause, Some((_, 0)))
    }

    /// Returns the state that the turn has staged, unless it has deleted its entity.
    pub(super) fn state(&self) -> Option<&Blob> {
        self.staged.as_ref().and_then(|(state, ..)| state.as_ref())
    }

    pub(super) fn describe(&self) -> String {
        let work = match &self.work {
            Work::Start { .. } => "its start hook".to_owned(),
            Work::Stop => "its stop hook".to_owned(),
            Work::Delete => "its deletion".to_owned(),
            Work::Method { message, .. } => show_message(message),
        };
        let reply = self.reply.as_ref().map(|reply| format!(" -> {}", show(reply)));
        line(self.began, format_args!("on {}: {work}{}", self.host, reply.unwrap_or_default()))
    }
}

impl CallRecord {
    pub(super) fn describe(&self) -> String {
        let Self { host, to, .. } = self;
        let verb = if self.is_send { "sends to" } else { "calls" };
        let outcome = match &self.outcome {
            Some((_, Ok(_))) if self.is_send => String::new(),
            Some((_, Ok(reply))) => format!(" -> {}", show(reply)),
            Some((at, Err(error))) => format!(" fails at {}: {error}", seconds(at.at)),
            None => " never ends".to_owned(),
        };
        line(
            self.began,
            format_args!("{host} {verb} {to}: {}{outcome}", show_message(&self.message)),
        )
    }
}

impl ChildRecord {
    pub(super) fn describe(&self) -> String {
        self.name
            .as_ref()
            .map_or_else(|| format!("a {}", self.kind), |name| format!("child {name}"))
    }
}

impl History {
    pub(super) fn entities(&self) -> BTreeMap<&EntityId, Vec<&TurnRecord>> {
        let mut entities = BTreeMap::<_, Vec<_>>::new();
        for turn in &self.turns {
            turn.entity.iter().for_each(|entity| entities.entry(entity).or_default().push(turn));
        }
        entities
    }

    /// Returns the calls to `entity` by their requests.
    pub(super) fn calls_to(&self, entity: &EntityId) -> BTreeMap<Cause, &CallRecord> {
        let calls = self.calls.iter().filter(|call| call.entity.as_ref() == Some(entity));
        calls.flat_map(|call| call.requests.iter().map(move |cause| (*cause, call))).collect()
    }

    /// Returns each start of a child or an entity, and whether it has run in another process
    /// before.
    pub(super) fn starts(&self) -> Vec<(Tick, String, bool)> {
        let mut starts = Vec::new();
        for (number, process) in self.processes.iter().enumerate() {
            let is_again = self.processes[..number].iter().any(|old| old.child == process.child);
            let text = format!("{} starts on {}", process.describe(), process.host);
            starts.push((process.began, text, is_again));
        }
        for ((kind, key), turns) in self.entities() {
            let mut last = None;
            for turn in turns.iter().filter(|turn| matches!(turn.work, Work::Start { .. })) {
                let has_moved =
                    last.replace(&turn.process).is_some_and(|process| *process != turn.process);
                starts.push((
                    turn.began,
                    format!("{kind} {key} wakes on {}", turn.host),
                    has_moved,
                ));
            }
        }
        starts
    }

    /// Returns what has happened, in words and in order.
    pub(super) fn story(&self) -> Vec<(Time, String)> {
        let texts = self.starts().into_iter().map(|(at, text, _)| (at, text));
        let merges = self.merges.iter().map(|merge| {
            let winner = &self.processes[merge.winner];
            let loser = show_state(Some(&merge.sides[1].0));
            (merge.at, format!("{} on {} merges {loser}", winner.describe(), winner.host))
        });
        let texts = texts.chain(merges).chain(self.notes.iter().cloned());
        let mut lines = Vec::from_iter(texts.map(|(at, text)| (at, line(at, text))));
        lines.extend(self.calls.iter().map(|call| (call.began, call.describe())));
        lines.sort();
        lines.into_iter().map(|(tick, line)| (tick.at, line)).collect()
    }

    /// Returns the states that turns have staged, in words. The story does not show them.
    pub(super) fn writes(&self) -> impl Iterator<Item = String> {
        let writes = self.turns.iter().filter(|turn| turn.staged.is_some());
        writes.map(|turn| format!("{} leaves {}", turn.describe(), show_state(turn.state())))
    }
}

pub(super) fn seconds(at: Time) -> String {
    format!("{:.3} s", at.as_micros() as f64 / 1e6)
}

pub(super) fn line(at: Tick, text: impl std::fmt::Display) -> String {
    format!("{:>11}  {text}", seconds(at.at))
}

/// Returns a moment of the plan.
pub(super) fn after_ms(ms: u64) -> Tick {
    Tick { order: 0, at: Time::ZERO + Duration::from_millis(ms) }
}

/// Returns whether two packed states are equal, apart from the order within collections.
pub(super) fn is_same_state(a: Option<&Blob>, b: Option<&Blob>) -> bool {
    digest_of_state(a) == digest_of_state(b)
}

pub(super) fn digest_of_state(state: Option<&Blob>) -> Option<u64> {
    state.and_then(|state| fields_of(state)).map(|fields| digest(&fields))
}

pub(super) fn show_state(state: Option<&Blob>) -> String {
    state.and_then(|state| fields_of(state)).map_or("no state".to_owned(), |fields| show(&fields))
}

pub(super) fn show_message(message: &Blob) -> String {
    let Some((method, arguments)) = parts_of(message) else { return "a message".to_owned() };
    let method = if method.is_empty() { "receive" } else { &method };
    let arguments = show(&arguments);
    let fields = arguments.strip_prefix('{').and_then(|fields| fields.strip_suffix('}'));
    format!("{method}({})", fields.unwrap_or(&arguments))
}

pub(super) fn show(mut bytes: &[u8]) -> String {
    fn text(value: &rmpv::Value) -> String {
        let entry = |(key, value): &(rmpv::Value, _)| {
            format!("{}: {}", key.as_str().map_or_else(|| text(key), str::to_owned), text(value))
        };
        if let Some(entries) = value.as_map() {
            format!("{{{}}}", Vec::from_iter(entries.iter().map(entry)).join(", "))
        } else if let Some(elements) = value.as_array() {
            format!("[{}]", Vec::from_iter(elements.iter().map(text)).join(", "))
        } else if value.is_nil() {
            "()".to_owned()
        } else {
            value.to_string()
        }
    }
    let text = rmpv::decode::read_value(&mut bytes).map_or("?".to_owned(), |value| text(&value));
    let Some((end, _)) = text.char_indices().nth(VALUE_CHARS_MAX) else { return text };
    format!("{}…", &text[..end])
}
