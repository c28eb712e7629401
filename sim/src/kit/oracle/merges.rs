//! Checks that every merge keeps the effect of each message exactly once.

use std::sync::atomic::Ordering::Relaxed;

use ordu_core::internal::Sort as _;
use ordu_core::{Blob, Name};

use crate::kit::history::{History, MergeRecord, TurnRecord, is_same_state, line, show_state};
use crate::kit::oracle::replica::Replica;
use crate::kit::oracle::{Case, Finding};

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
    let [(ours, _), (theirs, _)] = &merge.sides;
    let winner = &history.processes[merge.winner];
    let Some(result) = &merge.result else {
        return Ok(false);
    };
    let name = winner.name.clone().unwrap_or_else(|| Name::new("child").expect("valid name"));
    let place = (winner.host, winner.release, &winner.id);
    let Some(replica) = Replica::new(case, (&winner.kind, name), place) else { return Ok(false) };
    let mut bench = Bench { history, merge, replica, args: &winner.args, is_judged: true };

    let [own, other, merged] = [ours, theirs, result].map(|state| show_state(Some(state)));
    let text = format!("on {}: the states {own} and {other} merge into {merged}", winner.host);
    let merging = line(merge.at, text);
    let child = winner.describe();
    if !bench.is_sequential(result)
        && let Some(lost) = [0, 1].into_iter().find_map(|side| bench.lost_turn(side))
    {
        let claim = format!("a merge of {child} loses a message:");
        let advice = "A `#[ordu(merge)]` hook must keep the changes of both sides. Add that \
                      hook or correct it, or make the child an entity.";
        return Err(Finding::new(merge.at, &claim, [lost.describe(), merging], advice));
    }
    let again = bench.merged(result, theirs).map_err(|why| {
        let advice = format!("When the loser's state is merged in a second time, {why}.");
        let claim = format!("the merge of {child} cannot be repeated:");
        Finding::new(merge.at, &claim, [merging.clone()], &advice)
    })?;
    if is_same_state(Some(&again), Some(result)) {
        return Ok(bench.is_judged);
    }
    let advice = format!(
        "Merging the loser's state a second time changes the result to {}.\nA merge must be \
         idempotent, because both copies may have started from the same state.",
        show_state(Some(&again))
    );
    let last = merge.sides.iter().filter_map(|(_, turns)| turns.last());
    let lines = last.map(|turn| history.turns[*turn].describe()).chain([merging]);
    Err(Finding::new(merge.at, &format!("the merge of {child} counts twice:"), lines, &advice))
}

/// Repeats the parts of one merge. Side 0 is the winner.
struct Bench<'a> {
    history: &'a History,
    merge: &'a MergeRecord,
    replica: Replica<'a>,
    args: &'a Blob,
    /// Whether every replay in the search for a lost turn has succeeded.
    is_judged: bool,
}

impl<'a> Bench<'a> {
    /// Returns whether one process that handles the messages of both sides reaches `result`.
    fn is_sequential(&mut self, result: &Blob) -> bool {
        let [(ours, our_turns), (theirs, _)] = &self.merge.sides;
        let only_ours = self.own_turns(0);
        let only_theirs = self.own_turns(1);
        let mut all = [&our_turns[..], &only_theirs].concat();
        all.order();
        let orders = [(Some(ours), only_theirs), (Some(theirs), only_ours), (None, all)];
        orders.iter().any(|(state, turns)| {
            self.after(*state, turns).is_ok_and(|state| is_same_state(Some(&state), Some(result)))
        })
    }

    fn lost_turn(&mut self, side: usize) -> Option<&'a TurnRecord> {
        let own = self.own_turns(side);
        let state = self.after(None, &[]);
        let mut state = self.judge(state)?;
        for &turn in &self.merge.sides[side].1 {
            let next = self.after(Some(&state), &[turn]);
            let Some(next) = self.judge(next) else { continue };
            let before = std::mem::replace(&mut state, next);
            if own.contains(&turn) && !is_same_state(Some(&before), Some(&state)) {
                let is_lost = self.is_lost(side, turn, [&before, &state]);
                if self.judge(is_lost) == Some(true) {
                    return Some(&self.history.turns[turn]);
                }
            }
        }
        None
    }

    /// Returns whether the merge ignores `turn`, although running it after the merge would change
    /// the result. `states` are the states before and after the turn.
    fn is_lost(&mut self, side: usize, turn: usize, states: [&Blob; 2]) -> Result<bool, String> {
        let other = &self.merge.sides[1 - side].0;
        let [without, with] = states.map(|state| match side {
            0 => self.merged(state, other),
            _ => self.merged(other, state),
        });
        let without = without?;
        let with = with?;
        let is_unchanged = |state: &Blob| is_same_state(Some(state), Some(&without));
        Ok(is_unchanged(&with) && !is_unchanged(&self.after(Some(&without), &[turn])?))
    }

    /// Notes a replay that has failed.
    fn judge<T>(&mut self, repeated: Result<T, String>) -> Option<T> {
        self.is_judged &= repeated.is_ok();
        repeated.ok()
    }

    fn own_turns(&self, side: usize) -> Vec<usize> {
        let own = &self.merge.sides[side].1;
        let other = &self.merge.sides[1 - side].1;
        own.iter().copied().filter(|turn| !other.contains(turn)).collect()
    }

    /// Returns the state of a process that starts from `state`, and repeats `turns`.
    fn after(&mut self, state: Option<&Blob>, turns: &[usize]) -> Result<Blob, String> {
        self.replica.load(state, self.args)?;
        let loaded = self.replica.state()?;
        // The start hook fills the skipped fields. It must not count as a change.
        let has_started = self.replica.run(|sandbox| sandbox.start()).is_ok();
        if !has_started || !is_same_state(self.replica.state()?.as_ref(), loaded.as_ref()) {
            self.replica.load(state, self.args)?;
        }
        for turn in turns {
            self.replica.repeat(&self.history.turns[*turn])?;
        }
        self.state()
    }

    fn merged(&mut self, winner: &Blob, loser: &Blob) -> Result<Blob, String> {
        self.replica.load(Some(winner), self.args)?;
        self.replica.run(|sandbox| {
            sandbox.merge(loser);
            Ok(())
        })?;
        self.state()
    }

    fn state(&mut self) -> Result<Blob, String> {
        self.replica.state()?.ok_or_else(|| "it has no state".to_owned())
    }
}
