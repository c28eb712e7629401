//! Checks that a retried request does not change an external service twice.

use std::collections::BTreeMap;

use ordu::internal::Cause;
use ordu_core::Name;

use crate::kit::history::{Caller, EntityId, History, RequestRecord, Tick, line};
use crate::kit::oracle::once::repeats;
use crate::kit::oracle::{Case, Finding};

/// A piece of work that can run several times.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
enum Origin<'a> {
    Job(&'a str),
    /// All calls with one idempotency key.
    Key(&'a EntityId, &'a Name),
    /// The call that has begun at this tick, and its retries by its client.
    Call(Tick),
    /// A message, or the firing of a timer.
    Stored(&'a EntityId, Cause),
    /// Work that only repeats its own requests: a client, a hook, or a turn of a child.
    Single(Caller),
}

pub(in crate::kit) fn check(case: Case<'_>) -> Result<(), Finding> {
    let history = case.history;
    let mut equal_requests = BTreeMap::<_, Vec<&RequestRecord>>::new();
    let mut effects = BTreeMap::new();
    for request in &history.requests {
        let RequestRecord { caller, service, what, .. } = request;
        let earlier = equal_requests.entry((caller, service, what)).or_default();
        // Repeating a request that has not failed is intentional, so it gets a new ordinal. A retry
        // after a failure keeps the same one.
        let ordinal = earlier.iter().filter(|other| !other.has_failed_by(request.began)).count();
        earlier.push(request);
        let Some(at) = request.effect() else { continue };
        if history.kind_of(*caller).is_some_and(|kind| case.excepted.contains(&kind)) {
            continue;
        }
        let Some(origin) = origin(history, *caller) else { continue };
        if let Some(first) = effects.insert((origin, service, what, ordinal), request) {
            return Err(explain(history, first, request, at));
        }
    }
    Ok(())
}

fn origin(history: &History, caller: Caller) -> Option<Origin<'_>> {
    let turn = match caller {
        Caller::Task => return None,
        Caller::Client(_) => return Some(Origin::Single(caller)),
        Caller::Attempt(attempt) => return Some(Origin::Job(&history.attempts[attempt].job)),
        Caller::Turn(turn) => &history.turns[turn],
    };
    let Some(entity) = turn.entity.as_ref().filter(|_| turn.cause.is_some()) else {
        return Some(Origin::Single(caller));
    };
    let calls = history.calls_to(entity);
    let Some(call) = calls.get(&turn.cause) else {
        return Some(Origin::Stored(entity, turn.cause));
    };
    if let Some(id) = &call.id {
        return Some(Origin::Key(entity, id));
    }
    let earlier = calls.values().filter(|it| it.message == call.message && repeats(call, it));
    Some(Origin::Call(earlier.map(|first| first.began).min().unwrap_or(call.began)))
}

fn explain(history: &History, first: &RequestRecord, second: &RequestRecord, at: Tick) -> Finding {
    let (work, advice) = match second.caller {
        Caller::Attempt(_) => {
            ("job", "Send the same idempotency key in every attempt, such as `job.id()`.")
        }
        Caller::Turn(_) => (
            "turn",
            "A turn that does not commit runs again. Move the request to a job, and send \
             `job.id()` as its idempotency key.",
        ),
        Caller::Client(_) | Caller::Task => {
            ("client", "Give both requests the same idempotency key.")
        }
    };
    let claim = format!("one {work} has changed {} twice:", second.service);
    let lines = [first, second].map(|request| {
        let caller = history.name_of(request.caller, request.host);
        line(request.began, format_args!("{caller} requests: {}", request.summary()))
    });
    Finding::new(first.effect().map_or(at, |other| other.max(at)), &claim, lines, advice)
}
