//! Checks that no piece of work changes an external service twice.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use ordu::internal::Cause;
use ordu_core::{ChildId, Name, Scope};

use crate::kit::history::traffic::MockEffect;
use crate::kit::history::{
    CallRecord, Caller, Change, EntityId, History, RequestRecord, Source, Tick, line, rough_seconds,
};
use crate::kit::oracle::once::repeats;
use crate::kit::oracle::{Case, Exceptions, Finding};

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
    /// Work that only repeats its own requests: a client, or one turn.
    Single(Caller),
    /// What a child does by itself, in its timers and tasks, over all of its processes.
    Child(Scope, ChildId),
}

/// Two requests with the same effect.
type Repeat<'a> = [&'a RequestRecord; 2];

pub(in crate::kit) fn check(case: Case<'_>) -> Result<(), Finding> {
    let Case { history, exceptions, .. } = case;
    if let Some(repeat) = repeat_of_child(history, exceptions) {
        return Err(explain_child(history, repeat));
    }
    check_mocks(history, exceptions)?;
    retry(history, exceptions).map_or(Ok(()), |repeat| Err(explain_retry(history, repeat)))
}

/// A connection does not tell which work a request belongs to, so no effect may repeat at all.
fn check_mocks(history: &History, exceptions: &Exceptions) -> Result<(), Finding> {
    let mut last = BTreeMap::new();
    for effect in history.traffic.mock_effects.iter().filter(|it| !exceptions.allows(&it.what)) {
        let MockEffect { service, what, .. } = effect;
        let earlier = last.insert((service, what), effect);
        let Some(earlier) = earlier.filter(|_| counts_again(effect.change)) else { continue };
        let claim = format!("two requests have changed {service} with {what:?}:");
        let lines = [earlier, effect].map(|effect| line(effect.at, effect.describe()));
        let advice = format!(
            "A request that gets no answer may still take effect.\n{}",
            advice_for_repeated(what, effect.change)
        );
        return Err(Finding::new(effect.at, &claim, lines, &advice));
    }
    Ok(())
}

/// Returns whether a child has repeated an effect that may yet turn out to be periodic.
pub(in crate::kit) fn is_undecided(history: &History, exceptions: &Exceptions) -> bool {
    repeat_of_child(history, exceptions).is_some()
}

/// Returns `false` if the request that has arrived last has only overwritten the other.
fn adds_up(repeat: Repeat<'_>) -> bool {
    counts_again(last_change(repeat))
}

fn last_change([first, second]: Repeat<'_>) -> Change {
    if second.arrived < first.arrived { first.change } else { second.change }
}

fn counts_again(change: Change) -> bool {
    match change {
        Change::Adds | Change::Restores => true,
        Change::None | Change::Replaces => false,
    }
}

fn is_checked(history: &History, exceptions: &Exceptions, request: &RequestRecord) -> bool {
    !history.kind_of_request(request).is_some_and(|kind| exceptions.kinds.contains(&kind))
        && !exceptions.allows(&request.what)
}

/// Finds a request that a job, a turn or a client has repeated after a failure.
fn retry<'a>(history: &'a History, exceptions: &Exceptions) -> Option<Repeat<'a>> {
    let mut equal_requests = BTreeMap::<_, Vec<&RequestRecord>>::new();
    let mut effects = BTreeMap::new();
    for request in &history.requests {
        let RequestRecord { caller, service, what, .. } = request;
        let earlier = equal_requests.entry((caller, service, what)).or_default();
        // Repeating a request that has not failed is intentional, so it gets a new ordinal. A retry
        // after a failure keeps the same one.
        let ordinal = earlier.iter().filter(|other| !other.has_failed_by(request.began)).count();
        earlier.push(request);
        if !request.has_effect() || !is_checked(history, exceptions, request) {
            continue;
        }
        let Some(origin) = origin(history, *caller) else { continue };
        let first = effects.insert((origin, service, what, ordinal), request);
        if let Some(first) = first.filter(|first| adds_up([first, request])) {
            return Some([first, request]);
        }
    }
    None
}

/// Finds an effect that a child has had twice, in any of its turns, tasks and processes.
///
/// Nothing tells a retry from the next round of a periodic effect, except the rest of the run. So
/// this spares each description that some process repeats although it knows of its success.
fn repeat_of_child<'a>(history: &'a History, exceptions: &Exceptions) -> Option<Repeat<'a>> {
    let mut works = BTreeMap::<_, Vec<&RequestRecord>>::new();
    for request in history.requests.iter().filter(|it| is_checked(history, exceptions, it)) {
        // Each process is meant to run the hooks, for example to open its own connection.
        let Some(source) = request.source.filter(|source| !source.is_hook) else { continue };
        let effect = (&request.service, &request.what);
        works.entry((effect, origin_in_child(history, source))).or_default().push(request);
    }
    let periodic = works.iter().filter(|(_, requests)| repeats_on_purpose(history, requests));
    let periodic = BTreeSet::from_iter(periodic.map(|((effect, _), _)| *effect));
    let once = works.iter().filter(|((effect, _), _)| !periodic.contains(effect));
    let repeats = once.filter_map(|(_, requests)| {
        let effects =
            Vec::from_iter(requests.iter().copied().filter(|request| request.has_effect()));
        effects.windows(2).map(|pair| [pair[0], pair[1]]).find(|repeat| adds_up(*repeat))
    });
    repeats.min_by_key(|[_, second]| second.began)
}

/// Returns whether a process has made one of these equal `requests` although another one was known
/// to have succeeded. That proves nothing if a merge has changed its state in between, because a
/// merge can bring finished work back.
fn repeats_on_purpose(history: &History, requests: &[&RequestRecord]) -> bool {
    let mut last_successes = BTreeMap::<usize, (Tick, Source)>::new();
    for request in requests {
        let Some(source) = request.source else { continue };
        if let Some(&(answered, earlier)) = last_successes.get(&source.process) {
            // A caller that got an error does not know that its call has succeeded.
            let has_failed = |call: &CallRecord| !matches!(call.outcome, Some((_, Ok(_))));
            let is_known =
                earlier.turn == source.turn || !callers(history, earlier).any(has_failed);
            let mut merges = history.merges.iter().filter(|merge| merge.winner == source.process);
            if answered < request.began
                && is_known
                && !merges.any(|merge| (answered..request.began).contains(&merge.at))
            {
                return true;
            }
        }
        let answered = request.ended.filter(|_| request.has_effect() && request.reply.is_some());
        last_successes.extend(answered.map(|answered| (source.process, (answered, source))));
    }
    false
}

/// Iterates over the calls between children that have led to `source`, the nearest first. The last
/// one can come from outside.
fn callers(history: &History, source: Source) -> impl Iterator<Item = &CallRecord> {
    let call_of =
        |source: Source| Some(&history.calls[history.turns[source.turn?].of_child.as_ref()?.call?]);
    successors(call_of(source), move |call| call_of(call.source?))
}

/// Returns the work that has begun the chain of calls to `source`.
fn origin_in_child(history: &History, source: Source) -> Origin<'_> {
    let of_child = |source: Source| {
        let (supervisor, child) = history.processes[source.process].child;
        Origin::Child(supervisor, child)
    };
    let Some(first) = callers(history, source).last() else { return of_child(source) };
    match (first.source, first.caller) {
        (Some(source), _) => of_child(source),
        (None, Caller::Client(_)) => first_attempt(first, history.calls.iter()),
        (None, caller) => origin(history, caller).unwrap_or(Origin::Call(first.began)),
    }
}

/// Returns the first of `calls` that `call` retries, or else `call` itself.
fn first_attempt<'a>(call: &CallRecord, calls: impl Iterator<Item = &'a CallRecord>) -> Origin<'a> {
    let earlier =
        calls.filter(|it| repeats(call, it) && it.message == call.message && it.to == call.to);
    Origin::Call(earlier.map(|first| first.began).min().unwrap_or(call.began))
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
    Some(first_attempt(call, calls.into_values()))
}

fn explain_retry(history: &History, repeat: Repeat<'_>) -> Finding {
    let second = repeat[1];
    let (work, advice) = match second.caller {
        Caller::Attempt(_) => {
            ("job", "Send the same idempotency key in every attempt, such as `job.id()`.")
        }
        Caller::Turn(_) if second.source.is_some() => ("turn", SAME_KEY),
        Caller::Turn(_) => (
            "turn",
            "A turn that does not commit runs again. Move the request to a job, and send \
             `job.id()` as its idempotency key.",
        ),
        Caller::Client(_) | Caller::Task => ("client", SAME_KEY),
    };
    let claim = format!("one {work} has changed {} twice:", second.service);
    let lines = repeat.map(|request| history.describe_request(request));
    let advice = with_lost_update(advice, last_change(repeat));
    Finding::new(last_effect(repeat), &claim, lines, &advice)
}

const SAME_KEY: &str = "Give both requests the same idempotency key.";

fn explain_child(history: &History, repeat: Repeat<'_>) -> Finding {
    let [a, b] = repeat.map(|request| request.source.expect("a child has made it").process);
    let [first, second] = [a, b].map(|process| &history.processes[process]);
    let RequestRecord { service, what, .. } = repeat[1];
    let child = second.describe();
    let mut lines = Vec::from(repeat.map(|request| history.describe_request(request)));
    let is_one_child = first.child == second.child;
    let overlap = history.overlap(a, b).filter(|_| is_one_child);
    let merge = history.merges.iter().rfind(|it| it.winner == b && it.at < repeat[1].began);
    let merge = merge.filter(|merge| repeat[0].began < merge.at);
    let (claim, cause) = if let Some(merge) = merge {
        lines.insert(
            1,
            line(merge.at, format_args!("{} merges a state", second.describe_process())),
        );
        let cause = "After the merge, the child no longer knew that this work was done.";
        (format!("{child} has changed {service} again after a merge"), cause)
    } else if let Some(both) = overlap {
        let (one, other, from) = (first.host, second.host, rough_seconds(both.from.at));
        let to = both.to.map_or("the end".to_owned(), |to| rough_seconds(to.at));
        let claim = format!(
            "{child} ran on {one} and on {other} from {from} to {to}, and both changed {service}"
        );
        (claim, "A node that is cut off or frozen cannot know that its child was replaced.")
    } else if a == b || !is_one_child {
        let cause = "A request or a call that gets no answer may still take effect.";
        (format!("{child} has changed {service} twice"), cause)
    } else {
        let start = format_args!("{} {}", second.describe_process(), second.start_text());
        lines.insert(1, line(second.began, start));
        let cause = "The new process did not know what the earlier one had done.";
        (format!("two processes of {child} have each changed {service}"), cause)
    };
    let advice = format!("{cause}\n{}", advice_for_repeated(what, last_change(repeat)));
    Finding::new(last_effect(repeat), &format!("{claim} with {what:?}:"), lines, &advice)
}

fn advice_for_repeated(what: &str, change: Change) -> String {
    // The rest of a description is usually an id, which differs in each run.
    let words = what.split(' ').take_while(|word| !word.contains(|it: char| it.is_ascii_digit()));
    let prefix = Some(Vec::from_iter(words).join(" ")).filter(|prefix| !prefix.is_empty());
    let prefix = prefix.as_deref().unwrap_or(what);
    let advice = format!(
        "Send an idempotency key that is the same in each attempt and each process. If the effect \
         may repeat, add `.expect(effects_once().allow({prefix:?}))`."
    );
    with_lost_update(&advice, change)
}

/// Puts the advice for a lost update before the usual `advice`, if `change` can be one.
fn with_lost_update(advice: &str, change: Change) -> String {
    if change != Change::Restores {
        return advice.to_owned();
    }
    format!(
        "Another request has changed the service between these two, and the later one may have \
         undone that change.\nIf they overwrite a value, that is a lost update, and an idempotency \
         key does not keep writers from overwriting each other. Make each write conditional on the \
         version that was read, as with `If-Match`, or let the service merge the values.\n\
         Otherwise: {advice}"
    )
}

fn last_effect(repeat: Repeat<'_>) -> Tick {
    repeat.iter().filter_map(|request| request.effect()).max().expect("both have an effect")
}
