//! Finds the periodic work of a child that has stopped for good after a failure.
//!
//! A chain of timers that ends is often correct, as with a countdown or a limited number of
//! retries. So a rhythm that has stopped is only a suspect, until a run without faults shows that
//! it never ends by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu::internal::parts_of;
use ordu_core::Time;

use crate::kit::history::{History, Source, TurnRecord};

/// The least silence after which a rhythm counts as stopped.
const SILENCE_MIN: Duration = Duration::from_secs(5);
/// A rhythm never ends if it still beats twice within this time before the end of a run.
const LAST_BEATS_WITHIN: Duration = Duration::from_secs(150);

/// Work that the processes of a kind repeat by themselves.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Rhythm {
    kind: String,
    /// Completes "has stopped …": running a method for a timer, or calling something in a task.
    activity: String,
}

/// What one process has done of a rhythm.
#[derive(Default)]
struct Beats {
    times: Vec<Time>,
    /// A line about the failure in the last beat, if it had one.
    last_failure: Option<String>,
}

/// Returns each rhythm whose last beat in a running process has failed, and that has been silent
/// since. The text describes that.
pub(super) fn stopped(history: &History, excepted: &[&str], now: Time) -> Vec<(Rhythm, String)> {
    let explain = |((process, rhythm), beats): ((usize, Rhythm), Beats)| {
        let gaps = beats.times.windows(2).map(|pair| pair[1].since(pair[0]));
        let silence = SILENCE_MIN.max(gaps.min().unwrap_or_default() * 3);
        let has_stopped = *beats.times.last()? + silence <= now;
        let failure = beats.last_failure.filter(|_| has_stopped)?;
        let text = format!(
            "{} has stopped {} after a failure:\n{failure}\nWithout the faults, it goes on \
             forever. Look for an error that ends a loop, or that skips setting the next timer.",
            history.processes[process].describe_process(),
            rhythm.activity,
        );
        (!excepted.contains(&rhythm.kind.as_str())).then_some((rhythm, text))
    };
    beats(history).into_iter().filter_map(explain).collect()
}

/// Returns the rhythms that still beat at the end of a run, in each running process that has them.
pub(super) fn endless(history: &History, end: Time) -> BTreeSet<Rhythm> {
    let mut verdicts = BTreeMap::new();
    for ((_, rhythm), beats) in beats(history) {
        let recent = beats.times.iter().filter(|time| end <= **time + LAST_BEATS_WITHIN);
        *verdicts.entry(rhythm).or_insert(true) &= 2 <= recent.count();
    }
    verdicts.into_iter().filter_map(|(rhythm, is_endless)| is_endless.then_some(rhythm)).collect()
}

/// Returns the beats of the processes that still run.
fn beats(history: &History) -> BTreeMap<(usize, Rhythm), Beats> {
    let mut all = BTreeMap::<_, Beats>::new();
    let mut add = |process: usize, activity: String, at: Time, failure: Option<String>| {
        let record = &history.processes[process];
        if record.ended.is_none() {
            let rhythm = Rhythm { kind: record.kind.clone(), activity };
            let beats = all.entry((process, rhythm)).or_default();
            beats.times.push(at);
            beats.last_failure = failure;
        }
    };
    let mut failed_turns = BTreeMap::new();
    let requests = history.requests.iter().filter(|request| request.ended.is_some()).map(|it| {
        let failure = || it.reply.is_none().then(|| history.describe_request(it));
        Some((it.source?, it.service.clone(), it.began.at, failure()))
    });
    let calls = history.calls.iter().map(|it| {
        let (source, (_, outcome)) = (it.source?, it.outcome.as_ref()?);
        let (method, _) = parts_of(&it.message)?;
        Some((source, format!("{method}()"), it.began.at, outcome.is_err().then(|| it.describe())))
    });
    for (source, target, at, failure) in requests.chain(calls).flatten() {
        match source {
            Source { is_hook: true, .. } => {}
            Source { turn: Some(turn), .. } => failed_turns.extend(failure.map(|it| (turn, it))),
            Source { process, .. } => add(process, format!("calling {target}"), at, failure),
        }
    }
    for (number, turn) in history.turns.iter().enumerate() {
        if let Some((process, method)) = tick(history, turn) {
            add(
                process,
                format!("running {method}()"),
                turn.began.at,
                failed_turns.remove(&number),
            );
        }
    }
    all
}

/// Returns the process and the method of `turn`, if that process has started the turn itself.
fn tick(history: &History, turn: &TurnRecord) -> Option<(usize, String)> {
    let of_child = turn.of_child.as_ref()?;
    let is_own = |call: usize| {
        history.calls[call].source.is_some_and(|source| source.process == of_child.process)
    };
    let (method, _) = parts_of(turn.message().filter(|_| of_child.call.is_none_or(is_own))?)?;
    Some((of_child.process, method))
}
