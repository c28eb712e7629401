//! What the code of a user has done in one run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu::internal::{
    Cause, FailedCall, Reading, StagedCommit, TurnSeed, Work, digest, fields_of, parts_of,
};
use ordu_core::{Blob, ChildId, Name, ProcessId, Scope, Time};
use rmpv::Value;
use rmpv::decode::read_value;

use crate::base::host::Host;

/// Reports truncate values to this many characters.
const VALUE_CHARS_MAX: usize = 160;

/// The kind and the key of an entity.
pub(super) type EntityId = (String, Name);

/// A moment of a run. No two are equal.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Tick {
    pub(super) order: i64,
    /// The time since the plan started.
    pub(super) at: Time,
}

/// The records of a run. Each list is sorted by start time, and records refer to each other by
/// index.
#[derive(Default)]
pub(super) struct History {
    pub(super) turns: Vec<TurnRecord>,
    pub(super) calls: Vec<CallRecord>,
    pub(super) processes: Vec<ChildRecord>,
    pub(super) merges: Vec<MergeRecord>,
    pub(super) attempts: Vec<AttemptRecord>,
    pub(super) requests: Vec<RequestRecord>,
    /// The simulator's clock time when the plan starts.
    pub(super) zero: Time,
    /// Faults, and errors of clients.
    pub(super) notes: Vec<(Tick, String)>,
}

/// One run of a method or a hook.
pub(super) struct TurnRecord {
    pub(super) began: Tick,
    pub(super) host: Host,
    pub(super) release: usize,
    pub(super) process: ProcessId,
    pub(super) kind: &'static str,
    pub(super) entity: Option<EntityId>,
    pub(super) work: Work,
    pub(super) cause: Cause,
    /// Determines the ids of the collections that the turn creates.
    pub(super) seed: TurnSeed,
    /// What the turn has read from its clock.
    pub(super) readings: Vec<Reading>,
    /// The answers that it has got from `is_deployed`.
    pub(super) deployments: Vec<bool>,
    pub(super) calls: Vec<usize>,
    pub(super) has_requests: bool,
    pub(super) reply: Option<Blob>,
    /// The name of the timer for which it runs.
    pub(super) timer: Option<String>,
    /// Descriptions of the turn's timer and job operations, for reports.
    pub(super) orders: Vec<String>,
    /// Why the turn was rolled back, if it was.
    pub(super) discarded: Option<String>,
    /// The state that the turn has added to a commit, with its shard, epoch and sequence.
    pub(super) staged: Option<(Option<Blob>, StagedCommit)>,
    /// Not set until the run has ended.
    pub(super) has_committed: bool,
}

/// One attempt of a job.
pub(super) struct AttemptRecord {
    pub(super) began: Tick,
    pub(super) host: Host,
    pub(super) entity: EntityId,
    pub(super) job: String,
    pub(super) number: u32,
    pub(super) message: Blob,
    pub(super) report: Option<Result<Blob, String>>,
    pub(super) ended: Option<Tick>,
}

/// A request to a fake.
pub(super) struct RequestRecord {
    pub(super) began: Tick,
    /// `None` if the caller is a task.
    pub(super) host: Option<Host>,
    pub(super) caller: Caller,
    pub(super) service: String,
    pub(super) what: String,
    pub(super) arrived: Option<Tick>,
    pub(super) has_effect: bool,
    /// The reply as the caller has received it.
    pub(super) reply: Option<String>,
    /// When the caller has stopped waiting.
    pub(super) ended: Option<Tick>,
}

/// What has made a call or a request.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Caller {
    Client(usize),
    Turn(usize),
    Attempt(usize),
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
    /// The requests that carried this call to an entity. Empty for a send made by a turn.
    pub(super) requests: Vec<Cause>,
    /// The reply of an entity, as it has arrived.
    pub(super) reply: Option<(Tick, Blob)>,
    pub(super) outcome: Option<(Tick, Result<Blob, FailedCall>)>,
}

/// A process of a child.
pub(super) struct ChildRecord {
    pub(super) began: Tick,
    pub(super) host: Host,
    pub(super) release: usize,
    pub(super) id: ProcessId,
    pub(super) kind: String,
    pub(super) child: (Scope, ChildId),
    pub(super) name: Option<Name>,
    pub(super) args: Blob,
    pub(super) state: Option<Blob>,
    /// The turns that produced this state, including those inherited from earlier processes or
    /// merged from the losers of conflicts.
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
        line(self.began, format_args!("{host} {} {to}: {}", self.verb(), self.summary()))
    }

    pub(super) fn verb(&self) -> &'static str {
        if self.is_send { "sends to" } else { "calls" }
    }

    /// Returns the message and its outcome.
    pub(super) fn summary(&self) -> String {
        let outcome = match &self.outcome {
            Some((_, Ok(_))) if self.is_send => String::new(),
            Some((_, Ok(reply))) => format!(" -> {}", show(reply)),
            Some((at, Err(error))) => format!(" fails at {}: {}", seconds(at.at), error.text),
            None => " never ends".to_owned(),
        };
        show_message(&self.message) + &outcome
    }
}

impl RequestRecord {
    /// Returns when the request has changed its service.
    pub(super) fn effect(&self) -> Option<Tick> {
        self.arrived.filter(|_| self.has_effect)
    }

    pub(super) fn has_failed_by(&self, now: Tick) -> bool {
        self.reply.is_none() && self.ended.is_some_and(|ended| ended < now)
    }

    /// Returns the request and its outcome.
    pub(super) fn summary(&self) -> String {
        let what = &self.what;
        match (&self.reply, self.ended) {
            (Some(reply), _) => format!("{what} -> {}", shortened(reply.clone())),
            (None, Some(ended)) => format!("{what} -> no answer, at {}", seconds(ended.at)),
            (None, None) => format!("{what} -> no answer"),
        }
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

    /// Returns how often a child or an entity has started in another process than before.
    pub(super) fn restarts(&self) -> usize {
        let children = BTreeSet::from_iter(self.processes.iter().map(|process| process.child));
        let mut restarts = self.processes.len() - children.len();
        for mut turns in self.entities().into_values() {
            turns.retain(|turn| matches!(turn.work, Work::Start { .. }));
            restarts += turns.windows(2).filter(|pair| pair[0].process != pair[1].process).count();
        }
        restarts
    }

    /// Returns the kind of the process or the entity for which `caller` works.
    pub(super) fn kind_of(&self, caller: Caller) -> Option<&str> {
        match caller {
            Caller::Turn(turn) => Some(self.turns[turn].kind),
            Caller::Attempt(attempt) => Some(&self.attempts[attempt].entity.0),
            Caller::Client(_) | Caller::Task => None,
        }
    }

    /// Returns the lifeline of `caller` in a diagram.
    pub(super) fn party_of(&self, caller: Caller, host: Option<Host>) -> String {
        match caller {
            Caller::Turn(turn) => {
                let TurnRecord { entity, process, kind, .. } = &self.turns[turn];
                entity.as_ref().map(show_entity).unwrap_or_else(|| {
                    let child = self.processes.iter().rfind(|child| child.id == *process);
                    child.map_or_else(|| format!("a {kind}"), ChildRecord::describe)
                })
            }
            Caller::Attempt(attempt) => show_entity(&self.attempts[attempt].entity),
            Caller::Client(_) | Caller::Task => host.map_or("a task".to_owned(), String::from),
        }
    }

    /// Returns `caller` as the subject of a sentence.
    pub(super) fn name_of(&self, caller: Caller, host: Option<Host>) -> String {
        let party = self.party_of(caller, host);
        let Caller::Attempt(attempt) = caller else { return party };
        format!("attempt {} of {party}", self.attempts[attempt].number)
    }

    /// Returns the states that turns have staged, in words. The story shows only changes.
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

pub(super) fn show_entity((kind, key): &EntityId) -> String {
    format!("{kind} {key}")
}

/// Returns a clause with the fields that differ between two packed states, if there are any.
pub(super) fn show_change(before: Option<&Blob>, after: Option<&Blob>) -> Option<String> {
    if is_same_state(before, after) {
        return None;
    }
    let decode = |state: Option<&Blob>| read_value(&mut &fields_of(state?)?[..]).ok();
    let (Some(Value::Map(old)), Some(Value::Map(mut new))) = (decode(before), decode(after)) else {
        return Some(format!("leaves {}", show_state(after)));
    };
    new.retain(|field| !old.contains(field));
    Some(format!("sets {}", shortened(show_value(&Value::Map(new)))))
}

pub(super) fn show(mut bytes: &[u8]) -> String {
    shortened(read_value(&mut bytes).map_or("?".to_owned(), |value| show_value(&value)))
}

fn show_value(value: &Value) -> String {
    let entry = |(key, value): &(Value, _)| {
        let key = key.as_str().map_or_else(|| show_value(key), str::to_owned);
        format!("{key}: {}", show_value(value))
    };
    if let Some(entries) = value.as_map() {
        format!("{{{}}}", Vec::from_iter(entries.iter().map(entry)).join(", "))
    } else if let Some(elements) = value.as_array() {
        format!("[{}]", Vec::from_iter(elements.iter().map(show_value)).join(", "))
    } else if value.is_nil() {
        "()".to_owned()
    } else {
        value.to_string()
    }
}

fn shortened(text: String) -> String {
    let Some((end, _)) = text.char_indices().nth(VALUE_CHARS_MAX) else { return text };
    format!("{}…", &text[..end])
}
