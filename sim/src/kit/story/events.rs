//! Puts each record of a history into words.

use std::collections::BTreeMap;
use std::fmt;

use ordu::internal::{Work, parts_of};
use ordu_core::{Blob, Time};

use crate::kit::history::{
    AttemptRecord, CallRecord, Caller, ChildRecord, ChildTurn, History, MergeRecord, RequestRecord,
    StateChange, Tick, TurnRecord, line, show, show_change, show_entity, show_message, show_state,
};

/// Something that has happened in a run. `Display` writes its line in a report.
pub(in crate::kit) struct Event {
    pub(super) at: Tick,
    role: Role,
    /// The children and entities that take part.
    subjects: Vec<String>,
    text: String,
    /// What it has in common with its repetitions, if that is less than the text.
    gist: Option<String>,
    /// The time by which a reason refers to it. For an effect, that is the time of its request.
    cited_as: Time,
    /// Whether it is a turn, a call or a request that has not ended.
    is_open: bool,
}

/// What an event is, from the most to the least telling.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(in crate::kit) enum Role {
    Fault,
    /// A process starts, merges or ends.
    Life,
    Failure,
    /// A state or an outside service changes.
    Change,
    Routine,
}

impl Event {
    pub(super) fn new(
        at: Tick,
        role: Role,
        subjects: impl IntoIterator<Item = String>,
        text: String,
    ) -> Self {
        Self {
            at,
            role,
            subjects: subjects.into_iter().collect(),
            text,
            gist: None,
            cited_as: at.at,
            is_open: false,
        }
    }

    pub(super) fn with_gist(self, gist: String) -> Self {
        Self { gist: Some(gist), ..self }
    }

    pub(in crate::kit) fn time(&self) -> Time {
        self.at.at
    }

    pub(in crate::kit) fn role(&self) -> Role {
        self.role
    }

    pub(in crate::kit) fn subjects(&self) -> impl Iterator<Item = &str> {
        self.subjects.iter().map(String::as_str)
    }

    /// Returns whether the event adds nothing after a failure. The end of the run cuts some work
    /// off, which would look like a second bug.
    pub(super) fn is_noise(&self) -> bool {
        self.is_open || self.role == Role::Routine
    }

    pub(super) fn cited_as(&self) -> Time {
        self.cited_as
    }

    pub(super) fn gist(&self) -> &str {
        self.gist.as_ref().unwrap_or(&self.text)
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&line(self.at, &self.text))
    }
}

pub(super) fn events(history: &History) -> Vec<Event> {
    let note = |role| move |(at, text): &(Tick, String)| Event::new(*at, role, None, text.clone());
    let mut events = Vec::from_iter(history.notes.iter().map(note(Role::Fault)));
    events.extend(history.client_errors.iter().map(note(Role::Failure)));
    events.extend(history.processes.iter().flat_map(process_events));
    events.extend(history.merges.iter().map(|merge| merge_event(history, merge)));
    let mut states = BTreeMap::new();
    for turn in &history.turns {
        if let Some(of_child) = &turn.of_child {
            events.extend(child_turn_event(history, turn, of_child));
            continue;
        }
        let state = states.entry(&turn.entity).or_default();
        events.extend(entity_turn_event(turn, *state));
        if turn.has_committed {
            *state = turn.state();
        }
    }
    let mut recipients = BTreeMap::new();
    for call in &history.calls {
        let to = recipients.entry(&call.to).or_insert_with(|| history.recipient(&call.to));
        events.push(call_event(history, call, to.clone()));
    }
    events.extend(history.attempts.iter().flat_map(attempt_events));
    events.extend(history.requests.iter().flat_map(|request| request_events(history, request)));
    events
}

fn process_events(process: &ChildRecord) -> Vec<Event> {
    let event = |at, clause: String| {
        let text = format!("{} {clause}", process.describe_process());
        // A child that keeps failing has a new process each time.
        let gist = process.has_failed().then(|| format!("{} {clause}", process.describe()));
        Event { gist, ..Event::new(at, Role::Life, [process.describe()], text) }
    };
    let end = process.ended.map(|ended| event(ended, process.end_text()));
    [event(process.began, process.start_text())].into_iter().chain(end).collect()
}

fn merge_event(history: &History, merge: &MergeRecord) -> Event {
    let winner = &history.processes[merge.winner];
    let of = merge.loser.map(|loser| format!(" of #{}", history.processes[loser].number));
    let text = format!(
        "{} merges the state {}{}; that leaves {}",
        winner.describe_process(),
        show_state(Some(&merge.sides[1].0)),
        of.unwrap_or_default(),
        show_state(merge.result.as_ref())
    );
    Event::new(merge.at, Role::Life, [winner.describe()], text)
}

/// Returns `None` for a turn that changes nothing, and which its call or its requests show anyway.
fn child_turn_event(history: &History, turn: &TurnRecord, of_child: &ChildTurn) -> Option<Event> {
    let (role, outcome) = match &of_child.change {
        _ if !of_child.has_returned => (Role::Failure, ", which does not return".to_owned()),
        StateChange::None => return None,
        StateChange::Small(old, new) => {
            (Role::Change, format!("; {}", show_change(Some(old), Some(new))?))
        }
        StateChange::Large => (Role::Change, "; changes its state".to_owned()),
    };
    let process = &history.processes[of_child.process];
    let text =
        format!("{} runs {}{outcome}", process.describe_process(), show_message(turn.message()?));
    let event = Event::new(turn.began, role, [process.describe()], text);
    Some(Event { is_open: !of_child.has_returned, ..event })
}

/// Returns `None` for a read, which the call's event already describes.
fn entity_turn_event(turn: &TurnRecord, before: Option<&Blob>) -> Option<Event> {
    let entity = show_entity(turn.entity.as_ref()?);
    let host = turn.host;
    let is_read = turn.reply.is_some() && turn.staged.is_none() && turn.discarded.is_none();
    let work = match (&turn.work, &turn.timer) {
        (Work::Start { .. }, _) => format!("wakes on {host}"),
        (Work::Stop, _) => format!("goes to sleep on {host}"),
        (Work::Delete, _) => format!("is deleted on {host}"),
        (Work::Method { .. }, _) if is_read => return None,
        (Work::Method { message, .. }, Some(timer)) => {
            format!("on {host} runs {} for the timer {timer:?}", show_message(message))
        }
        (Work::Method { message, .. }, None) => format!("on {host} runs {}", show_message(message)),
    };
    let mut clauses = vec![work];
    if turn.staged.is_some() {
        clauses.extend(show_change(before, turn.state()));
    }
    clauses.extend(turn.orders.iter().cloned());
    let failure = match &turn.discarded {
        Some(cause) => Some(format!("the turn is rolled back: {cause}")),
        None if turn.has_committed => None,
        None => turn.staged.as_ref().map(|_| "the turn does not commit".to_owned()),
    };
    let role = if failure.is_some() { Role::Failure } else { Role::Change };
    clauses.extend(failure);
    let text = format!("{entity} {}", clauses.join("; "));
    Some(Event::new(turn.began, role, [entity], text))
}

fn call_event(history: &History, call: &CallRecord, recipient: String) -> Event {
    let is_dropped = call.is_send
        && call.entity.is_some()
        && matches!(call.caller, Caller::Turn(turn) if {
            history.turns[turn].entity.is_some() && !history.turns[turn].has_committed
        });
    let caller = history.name_of(call.caller, call.source, Some(call.host));
    let beginning = format!("{caller} {} {}: ", call.verb(), call.to);
    let dropped = if is_dropped { " is discarded because its turn does not commit" } else { "" };
    let text = format!("{beginning}{}{dropped}", call.summary());
    let subjects = history.subject_of(call.caller, call.source).into_iter().chain([recipient]);
    let error = call.outcome.as_ref().and_then(|(_, outcome)| outcome.as_ref().err());
    let has_failed = is_dropped || error.is_some() || call.outcome.is_none();
    let method = || parts_of(&call.message).map(|(method, _)| method).unwrap_or_default();
    Event {
        is_open: call.is_open,
        gist: error.map(|error| format!("{beginning}{} {}", method(), error.text)),
        ..Event::new(
            call.began,
            if has_failed { Role::Failure } else { Role::Routine },
            subjects,
            text,
        )
    }
}

fn attempt_events(attempt: &AttemptRecord) -> Vec<Event> {
    let AttemptRecord { host, number, report, .. } = attempt;
    let entity = show_entity(&attempt.entity);
    let name = format!("attempt {number} of {}", show_message(&attempt.message));
    let event = |at, role, clause: String| {
        Event::new(at, role, [entity.clone()], format!("{entity} on {host} {clause}"))
    };
    let begin = event(attempt.began, Role::Change, format!("begins {name}"));
    let Some(ended) = attempt.ended else { return vec![begin] };
    let (role, outcome) = match report {
        Some(Ok(result)) => (Role::Change, format!("-> {}", show(result))),
        Some(Err(error)) => (Role::Failure, format!("with an error: {error}")),
        None => (Role::Failure, "without a result".to_owned()),
    };
    vec![begin, event(ended, role, format!("ends {name} {outcome}"))]
}

fn request_events(history: &History, request: &RequestRecord) -> Vec<Event> {
    let RequestRecord { caller, source, host, service, what, .. } = request;
    let subject = history.subject_of(*caller, *source);
    let beginning = format!("{} calls {service}: ", history.name_of(*caller, *source, *host));
    let role = match (&request.reply, request.has_effect()) {
        (None, _) => Role::Failure,
        (Some(_), true) => Role::Change,
        (Some(_), false) => Role::Routine,
    };
    let text = format!("{beginning}{}", request.summary());
    let gist = request.reply.is_none().then(|| format!("{beginning}{what}"));
    let is_open = request.ended.is_none();
    let begin = Event { gist, is_open, ..Event::new(request.began, role, subject.clone(), text) };
    let effect = request.effect().map(|at| Event {
        cited_as: request.began.at,
        ..Event::new(at, Role::Change, subject, format!("{service} is changed by: {what}"))
    });
    [begin].into_iter().chain(effect).collect()
}
