//! What the code of a user has done in one run.

pub(super) mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu::internal::merge::without_bookkeeping;
use ordu::internal::{
    Cause, FailedCall, Reading, StagedCommit, TurnSeed, Work, digest, fields_of, parts_of,
};
use ordu_core::{
    Blob, ChildId, Name, ProcessEvent, ProcessId, Scope, StartReason, StopReason, Time,
};
use rmpv::Value;
use rmpv::decode::read_value;

use crate::base::host::Host;
use crate::kit::history::traffic::TrafficRecords;
use crate::kit::outage::Outage;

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
    pub(super) traffic: TrafficRecords,
    /// The simulator's clock time when the plan starts.
    pub(super) zero: Time,
    /// Faults, and what a script notes.
    pub(super) notes: Vec<(Tick, String)>,
    /// The errors that clients have returned.
    pub(super) client_errors: Vec<(Tick, String)>,
    pub(super) outages: Vec<Outage>,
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
    /// `None` for a turn of an entity, or of an unsupervised process.
    pub(super) of_child: Option<ChildTurn>,
}

/// What only the turn of a child has.
pub(super) struct ChildTurn {
    pub(super) process: usize,
    /// The call or send that has brought the message. The tick of a timer has none.
    pub(super) call: Option<usize>,
    pub(super) has_returned: bool,
    pub(super) change: StateChange,
}

/// How a turn has changed the state of its child.
pub(super) enum StateChange {
    None,
    /// The states before and after the turn.
    Small(Blob, Blob),
    /// The states are too large to keep one for each turn.
    Large,
}

/// The code of a child that has made a call or a request.
#[derive(Clone, Copy)]
pub(super) struct Source {
    pub(super) process: usize,
    /// The turn that the code belongs to, or that has spawned its task.
    pub(super) turn: Option<usize>,
    pub(super) is_hook: bool,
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
    /// `None` if the caller runs on no machine of the cluster, as a script does.
    pub(super) host: Option<Host>,
    pub(super) caller: Caller,
    pub(super) source: Option<Source>,
    pub(super) service: String,
    pub(super) what: String,
    pub(super) arrived: Option<Tick>,
    pub(super) change: Change,
    /// The reply as the caller has received it.
    pub(super) reply: Option<String>,
    /// When the caller has stopped waiting.
    pub(super) ended: Option<Tick>,
}

/// What a request has done to its service.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Change {
    None,
    /// It has only overwritten the last effect with its description, so that does not count twice.
    Replaces,
    /// It would have changed nothing directly after the last effect with its description. So
    /// something else has changed the service since, and this request may have undone that.
    Restores,
    Adds,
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
    pub(super) source: Option<Source>,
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
    /// Whether its caller still waits. A call that was dropped has no outcome either.
    pub(super) is_open: bool,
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
    /// Counts the processes of the child, from 1.
    pub(super) number: usize,
    pub(super) reason: StartReason,
    /// `None` if it has started without a state, and else the process that had that state, if the
    /// history knows it.
    pub(super) inherits_from: Option<Option<usize>>,
    /// Whether its start has succeeded.
    pub(super) has_started: bool,
    /// Why its node has told it to stop.
    pub(super) stop_reason: Option<StopReason>,
    /// The end that it has reported to its node.
    pub(super) last_event: Option<ProcessEvent>,
    /// Whether it has ended because its machine died.
    pub(super) has_crashed: bool,
    pub(super) ended: Option<Tick>,
}

/// The winner of a conflict receives the state of the loser.
pub(super) struct MergeRecord {
    pub(super) at: Tick,
    pub(super) winner: usize,
    /// `None` if no process is known to have had the merged state.
    pub(super) loser: Option<usize>,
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
    pub(super) fn has_effect(&self) -> bool {
        self.change != Change::None
    }

    /// Returns when the request has changed its service.
    pub(super) fn effect(&self) -> Option<Tick> {
        self.arrived.filter(|_| self.has_effect())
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
    /// Returns the child, in the words with which a call describes its recipient.
    pub(super) fn describe(&self) -> String {
        match &self.name {
            Some(name) => format!("child {name}"),
            None => format!("child {}", self.child.1),
        }
    }

    /// Returns this process, so that a reader can tell it from the child's other processes.
    pub(super) fn describe_process(&self) -> String {
        format!("{} #{} on {}", self.describe(), self.number, self.host)
    }

    /// Returns a clause that says why the process has started.
    pub(super) fn start_text(&self) -> String {
        let state = if self.inherits_from.is_some() { "with" } else { "without" };
        match self.reason {
            StartReason::Fresh if self.name.is_none() => format!("starts, as a {}", self.kind),
            StartReason::Fresh => "starts".to_owned(),
            StartReason::Restarted => format!("starts again, {state} the earlier state"),
            StartReason::FailedOver => {
                format!("starts in place of a process that seems lost, {state} its state")
            }
            StartReason::Moved => format!("starts after a move, {state} the earlier state"),
            StartReason::Resumed => "resumes, because its rival has gone".to_owned(),
            other => format!("starts: {other:?}"),
        }
    }

    /// Returns a clause that says why the process has ended.
    #[allow(clippy::wildcard_enum_match_arm, reason = "the stop reason explains the other events")]
    pub(super) fn end_text(&self) -> String {
        let why = match (&self.last_event, &self.stop_reason) {
            _ if self.has_crashed => return "dies with its machine".to_owned(),
            (Some(ProcessEvent::StartFailed { reason }), _) => {
                return format!("fails to start: {reason}");
            }
            (Some(ProcessEvent::Ignored), _) => return "declines to start".to_owned(),
            (Some(ProcessEvent::Exited { failure: Some(why) }), _) => {
                return format!("fails: {why}");
            }
            (Some(ProcessEvent::Exited { .. }), None) => return "finishes".to_owned(),
            (_, Some(StopReason::Conflict(conflict))) => {
                &format!("it has lost a conflict with the process on {}", conflict.winner.node())
            }
            (_, Some(StopReason::Terminated)) => "the child was terminated",
            (_, Some(StopReason::Leaving)) => "its node leaves",
            (_, Some(StopReason::Restarting)) => "a restart was requested",
            (_, Some(StopReason::Moving)) => "the child moves",
            (_, Some(StopReason::Escalated)) => "one of its own children has failed too often",
            (_, Some(StopReason::LeaseExpired)) => "its lease has expired",
            (_, Some(StopReason::NoQuorum)) => "its node has no quorum",
            (_, Some(_)) => "its node stops",
            (_, None) => "its lease has expired, or its node stops",
        };
        format!("stops, because {why}")
    }

    /// Returns whether the process has ended with an error, during its start or later.
    pub(super) fn has_failed(&self) -> bool {
        matches!(
            self.last_event,
            Some(ProcessEvent::StartFailed { .. } | ProcessEvent::Exited { failure: Some(_) })
        )
    }
}

/// A time in which two processes of one child ran.
pub(super) struct Duplicate {
    /// The older and the newer process.
    pub(super) processes: [usize; 2],
    pub(super) from: Tick,
    /// `None` if both still ran at the end.
    pub(super) to: Option<Tick>,
}

impl History {
    /// Returns the time in which both processes ran, if there is one.
    pub(super) fn overlap(&self, a: usize, b: usize) -> Option<Duplicate> {
        let processes = [a.min(b), a.max(b)];
        let [older, newer] = processes.map(|process| &self.processes[process]);
        let overlaps = a != b && older.ended.is_none_or(|ended| newer.began < ended);
        let to = older.ended.into_iter().chain(newer.ended).min();
        overlaps.then_some(Duplicate { processes, from: newer.began, to })
    }

    pub(super) fn duplicates(&self) -> Vec<Duplicate> {
        let mut running = BTreeMap::<_, Vec<usize>>::new();
        let mut duplicates = Vec::new();
        for (newer, process) in self.processes.iter().enumerate() {
            let others = running.entry(process.child).or_default();
            others.retain(|older| self.overlap(*older, newer).is_some());
            duplicates.extend(others.iter().filter_map(|older| self.overlap(*older, newer)));
            others.push(newer);
        }
        duplicates
    }

    /// Returns the child that a call to `to` addresses, by its name, its id or its process.
    pub(super) fn recipient(&self, to: &str) -> String {
        let Some((sort, key)) = to.split_once(' ') else { return to.to_owned() };
        #[allow(clippy::cmp_owned, reason = "`key` has the escapes of `Display`")]
        let is_meant = |process: &&ChildRecord| match sort {
            "child" => process.child.1.to_string() == key,
            "name" => process.name.as_ref().is_some_and(|name| name.to_string() == key),
            "process" => process.id.to_string() == key,
            _ => false,
        };
        self.processes.iter().find(is_meant).map_or_else(|| to.to_owned(), ChildRecord::describe)
    }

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

    /// Returns the kind of the process or the entity that has made `request`.
    pub(super) fn kind_of_request(&self, request: &RequestRecord) -> Option<&str> {
        match (request.source, request.caller) {
            (Some(source), _) => Some(&self.processes[source.process].kind),
            (None, Caller::Turn(turn)) => Some(self.turns[turn].kind),
            (None, Caller::Attempt(attempt)) => Some(&self.attempts[attempt].entity.0),
            (None, Caller::Client(_) | Caller::Task) => None,
        }
    }

    /// Returns the child or the entity for which some code works.
    pub(super) fn subject_of(&self, caller: Caller, source: Option<Source>) -> Option<String> {
        match (source, caller) {
            (Some(source), _) => Some(self.processes[source.process].describe()),
            (None, Caller::Turn(turn)) => self.turns[turn].entity.as_ref().map(show_entity),
            (None, Caller::Attempt(attempt)) => Some(show_entity(&self.attempts[attempt].entity)),
            (None, Caller::Client(_) | Caller::Task) => None,
        }
    }

    /// Returns the code that makes a call or a request, as the subject of a sentence.
    pub(super) fn name_of(
        &self,
        caller: Caller,
        source: Option<Source>,
        host: Option<Host>,
    ) -> String {
        if let Some(source) = source {
            return self.processes[source.process].describe_process();
        }
        match (caller, self.subject_of(caller, None), host) {
            (Caller::Attempt(attempt), Some(entity), _) => {
                format!("attempt {} of {entity}", self.attempts[attempt].number)
            }
            (_, Some(entity), _) => entity,
            (Caller::Turn(turn), None, _) => format!("a {}", self.turns[turn].kind),
            (_, None, Some(host)) => host.to_string(),
            (_, None, None) => "the script".to_owned(),
        }
    }

    /// Returns a line about `request`, with its caller and its outcome.
    pub(super) fn describe_request(&self, request: &RequestRecord) -> String {
        let caller = self.name_of(request.caller, request.source, request.host);
        line(request.began, format_args!("{caller} requests: {}", request.summary()))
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

/// Returns a time as precisely as a sentence needs it.
pub(super) fn rough_seconds(at: Time) -> String {
    format!("{:.1} s", at.as_micros() as f64 / 1e6)
}

pub(super) fn line(at: Tick, text: impl std::fmt::Display) -> String {
    format!("{:>11}  {text}", seconds(at.at))
}

/// Returns a moment of the plan.
pub(super) fn after_ms(ms: u64) -> Tick {
    Tick { order: 0, at: Time::ZERO + Duration::from_millis(ms) }
}

/// Returns whether two packed states are equal, apart from the order within collections, and the
/// bookkeeping of the types that merge.
pub(super) fn is_same_state(a: Option<&Blob>, b: Option<&Blob>) -> bool {
    digest_of_state(a) == digest_of_state(b)
}

fn visible_fields(state: &Blob) -> Option<Blob> {
    fields_of(state).map(without_bookkeeping)
}

pub(super) fn digest_of_state(state: Option<&Blob>) -> Option<u64> {
    state.and_then(visible_fields).map(|fields| digest(&fields))
}

pub(super) fn show_state(state: Option<&Blob>) -> String {
    state.and_then(visible_fields).map_or("no state".to_owned(), |fields| show(&fields))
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
    let decode = |state: Option<&Blob>| read_value(&mut &visible_fields(state?)?[..]).ok();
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
