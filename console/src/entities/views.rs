//! Turns the parts of a stored entity into the model.

use ordu::admin;
use ordu::internal::admin::{StoredCollection, StoredEntry, StoredStep, StoredTimer};
use ordu::internal::inspect::EntityLocation;
use ordu::{JobId, WallTime};

use crate::convert::text::millis;
use crate::hex::to_hex;
use crate::live::entities::entity_name;
use crate::model::{
    CallRole, CallState, Collection, Entry, Json, Location, Step, StepState, StoredCall, Timer,
    Turn,
};

pub(super) fn location(EntityLocation { node, shard, presence, .. }: EntityLocation) -> Location {
    Location {
        node: node.to_string(),
        shard,
        awake: presence.is_awake,
        turn: presence.turn.map(|(runs, time)| Turn { runs, for_ms: millis(time) }),
        waiting: presence.waiting,
        paused: presence.is_paused,
    }
}

pub(super) fn collection(collection: &StoredCollection) -> Collection {
    Collection {
        path: collection.path().to_owned(),
        is_log: collection.numbers().is_some(),
        entries: collection.entries(),
    }
}

pub(super) fn entry(collection: &StoredCollection, entry: &StoredEntry) -> Entry {
    Entry {
        path: collection.path().to_owned(),
        key: entry.key.as_deref().map(Json::from_stored).unwrap_or_default(),
        raw_key: entry.key.is_none().then(|| to_hex(&entry.raw_key)),
        value: Json::from_stored(&entry.value),
    }
}

pub(super) fn timer(timer: &StoredTimer) -> Timer {
    Timer {
        name: timer.name.clone(),
        method: timer.call.method.clone(),
        arguments: Json::from_stored(&timer.call.arguments),
        due_ms: timer.due.as_millis(),
        period_ms: timer.period.map(millis),
        schedule: timer.schedule.clone(),
        ignores_error: timer.ignores_error,
    }
}

/// Without the `location`, the state is the one in the row of the call.
pub(super) fn stored_call(
    call: &admin::StoredCall,
    location: Option<&EntityLocation>,
) -> StoredCall {
    let (state, next) = state_of(call, location);
    let timer = call.timer.as_ref();
    let role = match call.role {
        admin::CallRole::Message => CallRole::Message,
        admin::CallRole::Timer => CallRole::Timer,
        admin::CallRole::Job => CallRole::Job,
        admin::CallRole::Ask => CallRole::Ask,
    };
    StoredCall {
        id: call.id.clone(),
        role,
        name: matches!(role, CallRole::Timer | CallRole::Job).then(|| call.name.clone()),
        peer: call.peer.as_ref().map(entity_name),
        method: call.call.method.clone(),
        arguments: Json::from_stored(&call.call.arguments),
        state,
        created_ms: call.created.map(WallTime::as_millis),
        next_ms: next.map(WallTime::as_millis),
        attempts: call.attempts,
        last_error: call.last_error.clone(),
        period_ms: timer.and_then(|timer| timer.period).map(millis),
        schedule: timer.and_then(|timer| timer.schedule.clone()),
        job_id: call.job_id.map(|id| id.to_string()),
        ending: call.is_ending,
        has_steps: call.has_steps,
    }
}

pub(super) fn step(job: JobId, step: &StoredStep) -> Step {
    let (state, result) = match step.result.as_deref().map(Json::from_stored_result) {
        None => (StepState::Waiting, Json::default()),
        Some(Ok(value)) => (StepState::Done, value),
        Some(Err(error)) => (StepState::Failed, error),
    };
    let receiver = step.receiver.as_ref().map(entity_name);
    let key = (receiver.is_none() && !step.is_sleep).then(|| job.step_key(&step.name).to_string());
    Step { name: step.name.clone(), state, receiver, key, result }
}

/// Returns the state of `call` and the time of its next attempt. Only the owner knows which call a
/// turn runs, and whether the whole entity is paused.
fn state_of(
    call: &admin::StoredCall,
    location: Option<&EntityLocation>,
) -> (CallState, Option<WallTime>) {
    let running = location.and_then(|location| location.presence.running_call.as_deref());
    if running.is_some_and(|row| call.is_in_row(row)) {
        return (CallState::Running, None);
    }
    // An open `ask` waits for another entity, which the pause does not stop.
    let is_paused = location.is_some_and(|location| location.presence.is_paused)
        && call.role != admin::CallRole::Ask;
    match call.state {
        admin::CallState::Running { .. } => (CallState::Running, None),
        admin::CallState::Waiting if !is_paused => {
            (CallState::Waiting, call.timer.as_ref().map(|timer| timer.due))
        }
        admin::CallState::BackingOff { until } if !is_paused => {
            (CallState::BackingOff, Some(until))
        }
        admin::CallState::Waiting
        | admin::CallState::BackingOff { .. }
        | admin::CallState::Paused => (CallState::Paused, None),
    }
}
