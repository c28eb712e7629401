//! The route that shows the history of an entity.

use axum::Extension;
use axum::extract::State;
use axum::http::Uri;
use ordu::JobId;
use ordu::admin::history::{self, Event, Value};

use crate::access::Granted;
use crate::entities::gateway::{SharedGateway, key_of};
use crate::entities::reads::{PAGE_DEFAULT, PAGE_MAX};
use crate::http::{HttpResult, bad_request, json, limit_of, parameters};
use crate::live::entities::entity_name;
use crate::model::{
    Cause, Change, EndedJob, History, HistoryEntry, Json, Step, StepState, TurnAction,
};

pub(super) async fn history(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    uri: Uri,
) -> HttpResult {
    let [kind, key, before, limit] = parameters(&uri, ["kind", "key", "before", "limit"])?;
    let before = before.map(|number| number.parse::<u64>()).transpose();
    let before = before.map_err(|_| bad_request("before must be the number of an entry"))?;
    let limit = limit_of(limit, PAGE_DEFAULT, PAGE_MAX)?;
    let entries = gateway.reader(&holder, kind).await?.history(key_of(key)?, before, limit).await?;
    Ok(json(&History { entries: entries.into_iter().map(entry).collect() }))
}

#[allow(clippy::wildcard_enum_match_arm, reason = "a later release can add events")]
fn entry(entry: history::Entry) -> HistoryEntry {
    let mut shown = HistoryEntry {
        number: entry.number,
        time_ms: entry.time.as_millis(),
        cause: cause(entry.cause),
        arguments: arguments(entry.arguments),
        changes: entry.changes.into_iter().filter_map(change).collect(),
        actions: entry.actions.into_iter().filter_map(action).collect(),
        partial: entry.is_partial,
        ..HistoryEntry::default()
    };
    let mut repaired = |event, call: history::RepairedCall| {
        shown.call = Some(TurnAction {
            verb: format!("{event} the {}", call.role),
            name: call.name,
            entity: call.peer.as_ref().map(entity_name),
            method: Some(call.method),
            ..TurnAction::default()
        });
        event
    };
    let event = match entry.event {
        Event::Restarted(call) => repaired("restarted", call),
        Event::Corrected(call) => repaired("corrected", call),
        Event::Discarded(call) => repaired("discarded", call),
        Event::Turn(method) => {
            shown.method = Some(method);
            "turn"
        }
        Event::JobEnded(job) => {
            shown.job = Some(EndedJob {
                steps: job.steps.into_iter().map(|own| step(job.id, own)).collect(),
                method: job.method,
                id: job.id.to_string(),
                attempts: job.attempts,
                last_error: job.last_error,
                unfinished: job.unfinished,
            });
            "job_ended"
        }
        Event::Edited => "edited",
        Event::Imported => "imported",
        _ => "other",
    };
    HistoryEntry { event: event.into(), ..shown }
}

#[allow(clippy::wildcard_enum_match_arm, reason = "a later release can add causes")]
fn cause(cause: history::Cause) -> Cause {
    use history::Cause::{Caller, Hook, Job, Operator, Reply, Sender, Timer};
    let (sort, name, entity, idempotency_key) = match cause {
        Caller { name, idempotency_key } => ("caller", name, None, idempotency_key),
        Operator { name, idempotency_key } => ("operator", Some(name), None, idempotency_key),
        Sender { entity, job } => ("sender", job, Some(entity), None),
        Reply(entity) => ("reply", None, Some(entity), None),
        Job(name) => ("job", Some(name), None, None),
        Timer(name) => ("timer", Some(name), None, None),
        Hook => ("hook", None, None, None),
        _ => ("other", None, None, None),
    };
    Cause { sort: sort.into(), name, entity: entity.as_ref().map(entity_name), idempotency_key }
}

#[allow(clippy::wildcard_enum_match_arm, reason = "a later release can add changes")]
fn change(change: history::Change) -> Option<Change> {
    Some(match change {
        history::Change::Field { path, old, new } => {
            Change { path, old: old.map(value), new: new.map(value), written: None }
        }
        history::Change::Collection { path, written, old_len, new_len } => {
            let [old, new] = [old_len, new_len].map(|length| Some(Json::number(length)));
            Change { path, old, new, written: Some(written) }
        }
        _ => return None,
    })
}

#[allow(clippy::wildcard_enum_match_arm, reason = "a later release can add actions")]
fn action(action: history::Action) -> Option<TurnAction> {
    use history::Action::{CancelledJob, CancelledTimer, Sent, SetTimer, StartedJob};
    let of = |verb: &str, name, method| TurnAction {
        verb: verb.into(),
        name,
        method,
        ..TurnAction::default()
    };
    Some(match action {
        Sent { to, method, awaits_reply } => TurnAction {
            entity: Some(entity_name(&to)),
            ..of(if awaits_reply { "asked" } else { "sent to" }, None, Some(method))
        },
        SetTimer { name, method, due } => TurnAction {
            due_ms: Some(due.as_millis()),
            ..of("set the timer", Some(name), Some(method))
        },
        CancelledTimer(name) => of("cancelled the timer", Some(name), None),
        StartedJob { name, method, arguments: given } => TurnAction {
            arguments: Some(arguments(given)),
            ..of("started the job", Some(name), Some(method))
        },
        CancelledJob(name) => of("cancelled the job", Some(name), None),
        _ => return None,
    })
}

fn step(job: JobId, step: history::Step) -> Step {
    let (state, result) = match step.result {
        None => (StepState::Waiting, Json::default()),
        Some(Ok(result)) => (StepState::Done, value(result)),
        Some(Err(error)) => (StepState::Failed, value(error)),
    };
    let receiver = step.receiver.as_ref().map(entity_name);
    let key = receiver.is_none().then(|| job.step_key(&step.name).to_string());
    Step { name: step.name, state, receiver, key, result }
}

fn arguments(arguments: Vec<(String, Value)>) -> Json {
    Json::object(arguments.into_iter().map(|(name, given)| (name, value(given))))
}

/// A value that is not whole becomes an object, so that no repair mistakes it for the real one.
#[allow(clippy::wildcard_enum_match_arm, reason = "a later release can leave out more")]
fn value(value: Value) -> Json {
    match value {
        Value::Whole(bytes) => Json::from_stored(&bytes),
        Value::Abbreviated { text, bytes } => Json::object([
            ("$abbreviated".to_owned(), Json::text(text)),
            ("bytes".to_owned(), Json::number(bytes as u64)),
        ]),
        _ => Json::object([("$redacted".to_owned(), Json::default())]),
    }
}
