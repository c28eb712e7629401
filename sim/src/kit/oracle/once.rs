//! Checks that a client's retry of a failed call or send does not change an entity twice.

use std::collections::BTreeMap;

use ordu_core::Blob;

use crate::kit::history::{CallRecord, Caller, EntityId, TurnRecord, is_same_state};
use crate::kit::oracle::{Case, Finding};

const ADVICE: &str = "Give both attempts the same `.idempotency_key(..)`.";

pub(in crate::kit) fn check(case: Case<'_>) -> Result<(), Finding> {
    for (entity, turns) in case.entities() {
        let writes = writes(&turns);
        check_calls(case, entity, &writes)?;
        check_sends(case, entity, &writes)?;
    }
    Ok(())
}

/// The turn of a method that has committed.
struct Write<'a> {
    turn: &'a TurnRecord,
    message: &'a Blob,
    has_changed: bool,
}

fn writes<'a>(turns: &[&'a TurnRecord]) -> Vec<Write<'a>> {
    let mut state = None;
    let mut writes = Vec::new();
    for &turn in turns.iter().filter(|turn| turn.has_committed) {
        let has_changed = !is_same_state(std::mem::replace(&mut state, turn.state()), turn.state());
        writes.extend(turn.message().map(|message| Write { turn, message, has_changed }));
    }
    writes
}

fn check_calls(case: Case<'_>, entity: &EntityId, writes: &[Write<'_>]) -> Result<(), Finding> {
    let calls = case.history.calls_to(entity);
    let mut earlier = BTreeMap::<&Blob, Vec<(&CallRecord, &TurnRecord)>>::new();
    for &Write { turn, message, has_changed } in writes {
        let Some(&call) = calls.get(&turn.cause) else { continue };
        let twins = earlier.entry(message).or_default();
        let first = twins.iter().find(|(first, _)| {
            first.began == call.began || repeats(call, first) || repeats(first, call)
        });
        if let Some((first, first_turn)) = first.filter(|_| has_changed) {
            let claim = format!("a retried call has changed {} {} twice:", entity.0, entity.1);
            let lines = [first.describe(), first_turn.describe(), call.describe(), turn.describe()];
            return Err(Finding::new(turn.began.max(call.began), &claim, lines, ADVICE));
        }
        twins.push((call, turn));
    }
    Ok(())
}

/// A turn does not tell which of several equal sends it handles, so this check counts them.
fn check_sends(case: Case<'_>, entity: &EntityId, writes: &[Write<'_>]) -> Result<(), Finding> {
    let mut sends = BTreeMap::<&Blob, Vec<&CallRecord>>::new();
    for call in &case.history.calls {
        let is_discarded =
            matches!(call.caller, Caller::Turn(turn) if !case.history.turns[turn].has_committed);
        if call.is_send && call.entity.as_ref() == Some(entity) && !is_discarded {
            sends.entry(&call.message).or_default().push(call);
        }
    }
    let calls = case.history.calls_to(entity);
    for (message, equal) in sends {
        let repetitions = Vec::from_iter(equal.iter().filter_map(|second| {
            Some([*equal.iter().find(|first| repeats(second, first))?, *second])
        }));
        let Some(pair) = repetitions.last() else { continue };
        let changes = Vec::from_iter(writes.iter().filter(|write| {
            let is_sent = write.turn.is_of_message() && !calls.contains_key(&write.turn.cause);
            is_sent && write.has_changed && write.message == message
        }));
        let meant = equal.len() - repetitions.len();
        if let Some(Write { turn, .. }) = changes.get(meant) {
            let (kind, key) = entity;
            let times = changes.len();
            let claim = format!(
                "a retried send has changed {kind} {key} again, {times} times instead of {meant}:"
            );
            let lines = [pair[0].describe(), pair[1].describe(), turn.describe()];
            return Err(Finding::new(turn.began, &claim, lines, ADVICE));
        }
    }
    Ok(())
}

/// Returns whether `second` can be a client's retry of `first`, which failed or never returned.
pub(super) fn repeats(second: &CallRecord, first: &CallRecord) -> bool {
    let failed = |(at, outcome): &(_, Result<_, _>)| outcome.is_err() && *at < second.began;
    matches!(first.caller, Caller::Client(_))
        && first.caller == second.caller
        && first.began < second.began
        && first.outcome.as_ref().is_none_or(failed)
}
