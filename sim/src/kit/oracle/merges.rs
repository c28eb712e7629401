//! Checks that every merge keeps the effect of each message exactly once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use ordu::internal::merge::{ADVICE, Conflict, Copies, without_bookkeeping};
use ordu::internal::{digest, parts_of};
use ordu_core::{Blob, Name};

use crate::kit::history::{
    History, MergeRecord, StateChange, TurnRecord, digest_of_state, is_same_state, line, show_state,
};
use crate::kit::oracle::replica::Replica;
use crate::kit::oracle::{Case, Finding};

/// How many different messages of one method the check tries.
const SAMPLES_MAX: usize = 8;

pub(in crate::kit) fn check(case: Case<'_>) -> Result<(), Finding> {
    case.rehearse(0, || {
        case.advance_to(case.end);
        for merge in &case.history.merges {
            if !case.exceptions.kinds.contains(&case.history.processes[merge.winner].kind.as_str())
            {
                let is_judged = check_merge(case, merge)?;
                case.unjudged_merges.fetch_add(usize::from(!is_judged), Relaxed);
            }
        }
        Ok(())
    })?
}

/// Returns `false` if the merge or one of its turns cannot be repeated.
fn check_merge(case: Case<'_>, merge: &MergeRecord) -> Result<bool, Finding> {
    let history = case.history;
    let [(ours, our_turns), (theirs, their_turns)] = &merge.sides;
    let winner = &history.processes[merge.winner];
    let Some(result) = &merge.result else {
        return Ok(false);
    };
    let name = winner.name.clone().unwrap_or_else(|| Name::new("child").expect("valid name"));
    let place = (winner.host, winner.release, &winner.id);
    let Some(replica) = Replica::new(case, (&winner.kind, name), place) else { return Ok(false) };
    let mut bench = Bench { history, replica, kind: &winner.kind, args: &winner.args };
    let Ok(base) = bench.resume(None).and_then(|()| bench.state()) else { return Ok(false) };
    let in_time = Vec::from_iter(BTreeSet::from_iter(our_turns.iter().chain(their_turns).copied()));
    let sides = merge.sides.clone();
    let conflict = Conflict { base, sides, result: result.clone(), orders: vec![in_time] };

    let [own, other, merged] = [ours, theirs, result].map(|state| show_state(Some(state)));
    let text = format!("on {}: the states {own} and {other} become {merged}", winner.host);
    let merging = line(merge.at, text);
    let child = winner.describe();
    let loss = conflict.find_loss(&mut bench);
    if let Some(lost) = loss.change {
        let claim = format!("a merge of {child} loses a message:");
        let advice = format!(
            "A merge must keep the changes of both sides. If the child cannot merge yet, build its \
             state from the types in `ordu::merge`, and derive `ordu::Merge`.\n{ADVICE}"
        );
        let lines = [history.turns[lost].describe(), merging];
        return Err(Finding::new(merge.at, &claim, lines, &advice));
    }
    let again = match conflict.find_double_count(&mut bench) {
        Ok(Some(again)) => again,
        Ok(None) => return Ok(loss.error.is_none()),
        // The hook needs something that a replay lacks, such as a socket.
        Err(_) if bench.merged(ours, theirs).is_err() => return Ok(false),
        Err(why) => {
            let advice = format!("When the loser's state is merged in a second time, {why}.");
            let claim = format!("the merge of {child} cannot be repeated:");
            return Err(Finding::new(merge.at, &claim, [merging], &advice));
        }
    };
    let advice = format!(
        "Merging the loser's state a second time changes the result to {}.\nA merge must be \
         idempotent, because both copies may have started from the same state.",
        show_state(Some(&again))
    );
    let last = merge.sides.iter().filter_map(|(_, turns)| turns.last());
    let lines = last.map(|turn| history.turns[*turn].describe()).chain([merging]);
    Err(Finding::new(merge.at, &format!("the merge of {child} counts twice:"), lines, &advice))
}

/// Repeats the turns of one child. A change is the index of a turn.
struct Bench<'a> {
    history: &'a History,
    replica: Replica<'a>,
    kind: &'a str,
    args: &'a Blob,
}

impl<'a> Bench<'a> {
    /// Starts a process from `state`, or else from the arguments.
    fn resume(&mut self, state: Option<&Blob>) -> Result<(), String> {
        self.replica.load(state, self.args)?;
        let loaded = self.replica.state()?;
        // The start hook fills the skipped fields. It must not count as a change.
        let has_started = self.replica.run(|sandbox| sandbox.start()).is_ok();
        if !has_started || !is_same_state(self.replica.state()?.as_ref(), loaded.as_ref()) {
            self.replica.load(state, self.args)?;
        }
        Ok(())
    }

    fn state(&mut self) -> Result<Blob, String> {
        self.replica.state()?.ok_or_else(|| "it has no state".to_owned())
    }

    /// Returns some turns of this kind that `suit`, each with another message.
    fn samples(&self, suits: impl Fn(&TurnRecord) -> bool) -> Vec<usize> {
        let mut messages = BTreeMap::<String, BTreeSet<&Blob>>::new();
        let mut is_new = |turn: &'a TurnRecord| {
            let known = messages.entry(method_of(turn)?).or_default();
            Some(known.len() < SAMPLES_MAX && known.insert(turn.message()?))
        };
        let turns = self.history.turns.iter().enumerate();
        let turns = turns.filter(|(_, turn)| turn.kind == self.kind && suits(turn));
        turns.filter(|(_, turn)| is_new(turn) == Some(true)).map(|(at, _)| at).collect()
    }
}

impl Copies for Bench<'_> {
    type Value = Option<u64>;

    fn after(&mut self, state: &Blob, turns: &[usize]) -> Result<Blob, String> {
        self.resume(Some(state))?;
        for turn in turns {
            self.replica.repeat(&self.history.turns[*turn])?;
        }
        self.state()
    }

    fn merged(&mut self, winner: &Blob, loser: &Blob) -> Result<Blob, String> {
        self.resume(Some(winner))?;
        self.replica.run(|sandbox| sandbox.merge(loser))?;
        self.state()
    }

    fn value(&mut self, state: &Blob) -> Result<Option<u64>, String> {
        Ok(digest_of_state(Some(state)))
    }

    /// Callers see what the methods reply that have changed nothing in this run.
    fn is_visible(&mut self, states: [&Blob; 2]) -> Result<bool, String> {
        let has_written = |turn: &&TurnRecord| {
            turn.of_child.as_ref().is_some_and(|turn| !matches!(turn.change, StateChange::None))
        };
        let turns = self.history.turns.iter().filter(|turn| turn.kind == self.kind);
        let writers = BTreeSet::from_iter(turns.filter(has_written).map(method_of));
        for read in self.samples(|turn| !writers.contains(&method_of(turn))) {
            let [one, other] = states.map(|state| {
                self.resume(Some(state))?;
                let reply = self.replica.repeat(&self.history.turns[read])?;
                Ok::<_, String>(reply.map(|reply| digest(&without_bookkeeping(reply))))
            });
            if one != other {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn alternatives(&self, turn: usize) -> Vec<usize> {
        let method = method_of(&self.history.turns[turn]);
        self.samples(|other| method_of(other) == method)
    }
}

fn method_of(turn: &TurnRecord) -> Option<String> {
    Some(parts_of(turn.message()?)?.0)
}
