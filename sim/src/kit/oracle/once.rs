//! Whether each call and send has changed its entity once, as it does without faults.

use std::collections::{BTreeMap, BTreeSet};

use ordu::simulation::SandboxRows;
use ordu::store::Key;
use ordu_core::Blob;

use crate::kit::history::{CallRecord, Caller, EntityId, TurnRecord, is_same_state, show_state};
use crate::kit::oracle::linearizable::NO_ARGS;
use crate::kit::oracle::replica::Replica;
use crate::kit::oracle::{Case, Finding};

pub(in crate::kit) fn check(case: Case<'_>) -> Result<(), Finding> {
    let entities = case.history.entities();
    for (entity, turns) in &entities {
        check_repetitions(case, entity, turns)?;
    }
    check_sends(case, &entities)
}

fn check_repetitions(
    case: Case<'_>,
    entity: &EntityId,
    turns: &[&TurnRecord],
) -> Result<(), Finding> {
    let calls = case.history.calls_to(entity);
    let mut state = None;
    let mut earlier = BTreeMap::<&Blob, Vec<(&CallRecord, &TurnRecord)>>::new();
    for &turn in turns.iter().filter(|turn| turn.has_committed) {
        let has_changed = !is_same_state(std::mem::replace(&mut state, turn.state()), turn.state());
        let Some((message, &call)) = turn.message().zip(calls.get(&turn.cause)) else { continue };
        let twins = earlier.entry(message).or_default();
        let first = twins.iter().find(|(first, _)| is_repetition(case, first, call));
        if let Some((first, first_turn)) = first.filter(|_| has_changed) {
            let claim = format!("a repeated call has changed {} {} twice:", entity.0, entity.1);
            let lines = [first.describe(), first_turn.describe(), call.describe(), turn.describe()];
            let advice = "In a client, give both attempts the same `.idempotency_key(..)`. A turn has no safe \
                          way to change another entity.";
            return Err(Finding::new(turn.began.max(call.began), &claim, lines, advice));
        }
        twins.push((call, turn));
    }
    Ok(())
}

/// Returns whether only a fault has made the caller of one call make the other one.
fn is_repetition(case: Case<'_>, a: &CallRecord, b: &CallRecord) -> bool {
    let (first, second) = if a.began <= b.began { (a, b) } else { (b, a) };
    match (first.caller, second.caller) {
        _ if first.began == second.began => true,
        (Caller::Turn(a), Caller::Turn(b)) if a != b => {
            let a = &case.history.turns[a];
            let b = &case.history.turns[b];
            let is_rerun = (&a.entity, a.cause) == (&b.entity, b.cause) && a.cause.is_some();
            is_rerun && !(a.has_committed && b.has_committed)
        }
        (a, b) => {
            let failed = |(at, outcome): &(_, Result<_, _>)| outcome.is_err() && *at < second.began;
            a == b && a != Caller::Task && first.outcome.as_ref().is_none_or(failed)
        }
    }
}

fn check_sends(
    case: Case<'_>,
    entities: &BTreeMap<&EntityId, Vec<&TurnRecord>>,
) -> Result<(), Finding> {
    let mut sends = BTreeMap::<_, Vec<(&CallRecord, &TurnRecord)>>::new();
    for call in case.history.calls.iter().filter(|call| call.is_send) {
        let Caller::Turn(turn) = call.caller else { continue };
        let Some(entity) = &call.entity else { continue };
        let Some((_, Ok(_))) = &call.outcome else { continue };
        let turn = &case.history.turns[turn];
        let equal = sends.entry((entity, &call.message)).or_default();
        let is_new = call.id.is_none() || equal.iter().all(|(other, _)| other.id != call.id);
        // A later send may still be on its way.
        if turn.has_committed && is_new && turn.began <= case.repaired {
            equal.push((call, turn));
        }
    }
    for ((entity, message), equal) in sends {
        let calls = case.history.calls_to(entity);
        let turns = entities.get(entity);
        let arrivals = turns.into_iter().flatten().filter(|turn| {
            let has_run = turn.has_committed || turn.staged.is_none() && turn.reply.is_some();
            has_run && turn.message() == Some(message) && !calls.contains_key(&turn.cause)
        });
        let mut causes = BTreeSet::new();
        let arrivals = Vec::from_iter(arrivals.filter(|turn| causes.insert(turn.cause)));
        // The lost send is the last one that, with its successors, outnumbers the later arrivals.
        let is_lost = |&(at, (call, _)): &(usize, &(&CallRecord, _))| {
            arrivals.iter().filter(|turn| call.began < turn.began).count() < equal.len() - at
        };
        let Some((_, (call, sender))) = equal.iter().enumerate().rfind(is_lost) else { continue };
        let last = turns.and_then(|turns| turns.iter().rfind(|turn| turn.has_committed));
        if let Some(harm) = harm(case, entity, last.unwrap_or(sender), message) {
            let (kind, key) = sender.entity.as_ref().unwrap_or(entity);
            let claim = format!("a turn of {kind} {key} has committed, but its send is lost:");
            let advice = format!(
                "{harm}\nA send leaves at most once. Keep what must change together in one entity."
            );
            return Err(Finding::new(
                call.began,
                &claim,
                [sender.describe(), call.describe()],
                &advice,
            ));
        }
    }
    Ok(())
}

/// Explains why the loss of `message` matters, unless it would leave `entity` as it is at the end
/// of the run. `last` is the last write of the entity, or else a turn of another entity.
fn harm(case: Case<'_>, entity: &EntityId, last: &TurnRecord, message: &Blob) -> Option<String> {
    let stored = SandboxRows::of_kind(case.store, &entity.0).remove(&Key::new(entity.1.as_bytes()));
    let rows = stored.map(|(_, rows)| rows).unwrap_or_default();
    let repeat = || {
        let place = (last.host, last.release, &last.process);
        let replica = Replica::new(case, (&entity.0, entity.1.clone()), place);
        let mut replica = replica.ok_or("its kind was not added with `.entity`")?.with_rows(&rows);
        replica.load(last.state().filter(|_| last.entity.as_ref() == Some(entity)), NO_ARGS)?;
        replica.run(|sandbox| sandbox.start())?;
        let before = replica.state()?;
        let entries = rows.digest();
        replica.run(|sandbox| sandbox.run(message, 0))?;
        Ok::<_, String>((before, replica.state()?, entries == rows.digest()))
    };
    match repeat() {
        Ok((before, after, keeps_entries)) if is_same_state(before.as_ref(), after.as_ref()) => {
            (!keeps_entries).then(|| "The message would change an entry of a map.".to_owned())
        }
        Ok((before, after, _)) => {
            let before = show_state(before.as_ref());
            let after = show_state(after.as_ref());
            Some(format!("The message would change the state {before} to {after}."))
        }
        Err(why) => Some(format!(
            "The check cannot tell whether that matters. If the entity gets the message outside \
             the cluster, where all its calls fail, {why}.\nIf the loss is harmless, add \
             `.without(exactly_once())`."
        )),
    }
}
