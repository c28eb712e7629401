//! The events of a run in their order, for reports and diagrams.

use std::collections::BTreeMap;
use std::fmt;

use ordu::internal::Work;
use ordu_core::internal::Sort as _;
use ordu_core::{Blob, Time};

use crate::kit::history::{
    AttemptRecord, CallRecord, Caller, History, RequestRecord, Tick, TurnRecord, line, show,
    show_change, show_entity, show_message, show_state,
};

/// Something that has happened in a run. `Display` writes its line in a report.
#[derive(Clone)]
pub(super) struct Event {
    at: Tick,
    place: Place,
    /// The prefix of `text` in a report. A diagram omits it, because `place` shows the same.
    subject: String,
    text: String,
    is_failure: bool,
}

/// Where a diagram draws an event. A **party** is a client, a process, an entity or a service.
#[derive(Clone)]
pub(super) enum Place {
    Everywhere,
    At(String),
    Between { from: String, to: String },
}

impl Event {
    fn of(party: String, at: Tick, text: String) -> Self {
        Self { at, subject: format!("{party} "), place: Place::At(party), text, is_failure: false }
    }

    pub(super) fn time(&self) -> Time {
        self.at.at
    }

    pub(super) fn place(&self) -> &Place {
        &self.place
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn is_failure(&self) -> bool {
        self.is_failure
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&line(self.at, format_args!("{}{}", self.subject, self.text)))
    }
}

pub(super) fn events(history: &History) -> Vec<Event> {
    let mut events = Vec::from_iter(history.notes.iter().map(|(at, text)| Event {
        at: *at,
        place: Place::Everywhere,
        subject: String::new(),
        text: text.clone(),
        is_failure: false,
    }));
    for process in &history.processes {
        let text = format!("starts on {}", process.host);
        events.push(Event::of(process.describe(), process.began, text));
    }
    for merge in &history.merges {
        let winner = &history.processes[merge.winner];
        let text = format!("on {} merges {}", winner.host, show_state(Some(&merge.sides[1].0)));
        events.push(Event::of(winner.describe(), merge.at, text));
    }
    let mut states = BTreeMap::new();
    for turn in &history.turns {
        let state = states.entry(&turn.entity).or_default();
        events.extend(turn_event(turn, *state));
        if turn.has_committed {
            *state = turn.state();
        }
    }
    events.extend(history.calls.iter().map(|call| call_event(history, call)));
    events.extend(history.attempts.iter().flat_map(attempt_events));
    events.extend(history.requests.iter().flat_map(|request| request_events(history, request)));
    events.order_by_key(|event| event.at);
    events
}

/// Returns the first and the last `count` of `items`, and how many lie between them.
pub(super) fn ends<T>(items: &[T], count: usize) -> (&[T], usize, &[T]) {
    let (first, rest) = items.split_at(count.min(items.len()));
    let skipped = rest.len().saturating_sub(count);
    (first, skipped, &rest[skipped..])
}

/// Returns `None` for a child's turn or a read, which the call's event already describes.
fn turn_event(turn: &TurnRecord, before: Option<&Blob>) -> Option<Event> {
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
    let is_failure = failure.is_some();
    clauses.extend(failure);
    Some(Event { is_failure, ..Event::of(entity, turn.began, clauses.join("; ")) })
}

fn call_event(history: &History, call: &CallRecord) -> Event {
    let is_dropped = call.is_send
        && call.entity.is_some()
        && matches!(call.caller, Caller::Turn(turn) if {
            history.turns[turn].entity.is_some() && !history.turns[turn].has_committed
        });
    let caller = history.name_of(call.caller, Some(call.host));
    let from = history.party_of(call.caller, Some(call.host));
    Event {
        at: call.began,
        place: Place::Between { from, to: call.to.clone() },
        subject: format!("{caller} {} {}: ", call.verb(), call.to),
        text: call.summary()
            + if is_dropped { " is discarded because its turn does not commit" } else { "" },
        is_failure: is_dropped || !matches!(call.outcome, Some((_, Ok(_)))),
    }
}

fn attempt_events(attempt: &AttemptRecord) -> Vec<Event> {
    let AttemptRecord { host, number, report, .. } = attempt;
    let entity = show_entity(&attempt.entity);
    let name = format!("attempt {number} of {}", show_message(&attempt.message));
    let begin = Event::of(entity.clone(), attempt.began, format!("on {host} begins {name}"));
    let Some(ended) = attempt.ended else { return vec![begin] };
    let outcome = match report {
        Some(Ok(result)) => format!("-> {}", show(result)),
        Some(Err(error)) => {
            format!("with an error: {error}")
        }
        None => "without a result".to_owned(),
    };
    let end = Event::of(entity, ended, format!("on {host} ends {name} {outcome}"));
    vec![begin, Event { is_failure: !matches!(report, Some(Ok(_))), ..end }]
}

fn request_events(history: &History, request: &RequestRecord) -> Vec<Event> {
    let RequestRecord { caller, host, service, what, .. } = request;
    let begin = Event {
        at: request.began,
        place: Place::Between { from: history.party_of(*caller, *host), to: service.clone() },
        subject: format!("{} calls {service}: ", history.name_of(*caller, *host)),
        text: request.summary(),
        is_failure: request.reply.is_none(),
    };
    let Some(arrived) = request.arrived else { return vec![begin] };
    let verb = if request.has_effect { "is changed by" } else { "is not changed by" };
    vec![begin, Event::of(service.clone(), arrived, format!("{verb}: {what}"))]
}
