//! What it means that a merge loses nothing. The property tests and the simulator both ask here.
//!
//! A merge is lossless if it counts no change twice, and loses none.
//!
//! * It counts a change twice if merging the loser's state again changes the result.
//! * It loses no change if one process can reach the result by making the changes of both copies.
//! * Otherwise it loses each change that it ignores, although the change would have an effect on
//!   the result. There is one exception: if the changes of the other copy overwrite this one,
//!   either may win. That excuses only a merge that keeps each change while nothing opposes it.

use ordu_core::Blob;

/// What a report advises if a merge is not lossless.
pub const ADVICE: &str = "Each copy decides without knowing of the other, and a replacement starts \
    from its arguments. So a method must not rely on what it reads before it writes, such as a \
    limit, a ban or the previous value of a `Register`. Record each request, and apply the rule \
    when you read. The guide has examples under \"What no merge can do\". If a rule must hold at \
    each moment, use an exclusive supervisor.";

/// Runs the code of one child. A state is encoded, and a change is a number of the implementation.
/// An error says why the code could not run.
pub trait Copies {
    /// What is compared of two states.
    type Value: PartialEq;

    /// Returns the state of a process that starts from `state`, and makes `changes`.
    fn after(&mut self, state: &Blob, changes: &[usize]) -> Result<Blob, String>;

    /// Returns the state of the winner after a merge.
    fn merged(&mut self, winner: &Blob, loser: &Blob) -> Result<Blob, String>;

    /// Returns the value of `state`.
    fn value(&mut self, state: &Blob) -> Result<Self::Value, String>;

    /// Returns whether callers see a difference between two states whose values differ. They may
    /// not if the values include bookkeeping, such as a version.
    fn is_visible(&mut self, _states: [&Blob; 2]) -> Result<bool, String> {
        Ok(true)
    }

    /// Returns some changes that a process could have made in place of `change`.
    fn alternatives(&self, _change: usize) -> Vec<usize> {
        Vec::new()
    }
}

/// A merge and its past.
#[derive(Debug)]
pub struct Conflict {
    /// The state from which both copies have come.
    pub base: Blob,
    /// The winner and the loser, each with its changes since then. They can share some.
    pub sides: [(Blob, Vec<usize>); 2],
    /// The merged state.
    pub result: Blob,
    /// The orders in which one process could have made all changes, besides one copy's first.
    pub orders: Vec<Vec<usize>>,
}

/// What [`Conflict::find_loss`] has found.
#[derive(Debug, Default)]
pub struct Loss {
    /// A change that the merge has lost.
    pub change: Option<usize>,
    /// The first error of the code. The search leaves out the changes that cannot be repeated.
    pub error: Option<String>,
}

impl Loss {
    fn unless_failed<T>(&mut self, result: Result<T, String>) -> Option<T> {
        result.map_err(|error| _ = self.error.get_or_insert(error)).ok()
    }
}

impl Conflict {
    /// Returns the result of merging the loser's state again, if that differs.
    ///
    /// # Errors
    ///
    /// Fails if the code does.
    pub fn find_double_count(&self, copies: &mut impl Copies) -> Result<Option<Blob>, String> {
        let again = copies.merged(&self.result, &self.sides[1].0)?;
        Ok((!is_same(copies, &again, &self.result)?).then_some(again))
    }

    /// Searches for a change that the merge has lost.
    pub fn find_loss(&self, copies: &mut impl Copies) -> Loss {
        let mut loss = Loss::default();
        if self.is_sequential(copies) {
            return loss;
        }
        let steps = self.steps(copies, &mut loss);
        let mut is_excused = false;
        for step in &steps {
            if loss.unless_failed(self.is_ignored(copies, step)) != Some(true) {
                continue;
            }
            if loss.unless_failed(self.is_overwritten(copies, step)) == Some(false) {
                loss.change = Some(step.change);
                return loss;
            }
            is_excused = true;
        }
        if is_excused {
            let is_lost = |step: &&Step<'_>| {
                let unopposed = step.merged(copies, &step.after, &step.before);
                let is_kept = unopposed.and_then(|state| is_same(copies, &state, &step.after));
                loss.unless_failed(is_kept) == Some(false)
            };
            let lost = steps.iter().find(is_lost);
            loss.change = lost.map(|step| step.change);
        }
        loss
    }

    /// Repeats the changes of each copy, and returns those that the other copy lacks.
    fn steps(&self, copies: &mut impl Copies, loss: &mut Loss) -> Vec<Step<'_>> {
        let mut steps = Vec::new();
        for (side, (_, changes)) in self.sides.iter().enumerate() {
            let mut state = self.base.clone();
            for (at, &change) in changes.iter().enumerate() {
                let Some(after) = loss.unless_failed(copies.after(&state, &[change])) else {
                    continue;
                };
                let before = std::mem::replace(&mut state, after.clone());
                if !self.sides[1 - side].1.contains(&change) {
                    steps.push(Step { side, past: &changes[..at], change, before, after });
                }
            }
        }
        steps
    }

    /// Returns whether one process can reach the result.
    pub fn is_sequential(&self, copies: &mut impl Copies) -> bool {
        let mut reaches = |state: &Blob, changes: &[usize]| {
            let reached = copies.after(state, changes);
            reached.and_then(|state| is_same(copies, &state, &self.result)) == Ok(true)
        };
        let [(ours, our_changes), (theirs, their_changes)] = &self.sides;
        reaches(ours, &without(their_changes, our_changes))
            || reaches(theirs, &without(our_changes, their_changes))
            || self.orders.iter().any(|order| reaches(&self.base, order))
    }

    /// Returns whether the merge is the same without a change that would have an effect after it.
    fn is_ignored(&self, copies: &mut impl Copies, step: &Step<'_>) -> Result<bool, String> {
        if is_same(copies, &step.before, &step.after)? {
            return Ok(false);
        }
        let other = &self.sides[1 - step.side].0;
        let merged_without = step.merged(copies, &step.before, other)?;
        let merged_with = step.merged(copies, &step.after, other)?;
        if !is_same(copies, &merged_with, &merged_without)? {
            return Ok(false);
        }
        let repeated = copies.after(&merged_without, &[step.change])?;
        Ok(!is_same(copies, &repeated, &merged_without)?)
    }

    /// Returns whether the changes of the other copy overwrite this one, together or alone.
    fn is_overwritten(&self, copies: &mut impl Copies, step: &Step<'_>) -> Result<bool, String> {
        let (other, their_changes) = &self.sides[1 - step.side];
        let concurrent = without(their_changes, step.past);
        for writes in [&concurrent[..]].into_iter().chain(concurrent.rchunks(1)) {
            if step.is_overwritten_by(copies, writes)? {
                return Ok(true);
            }
        }
        // This copy may refuse a write that the other has accepted, so try them there too.
        let after = copies.after(other, &[step.change])?;
        let there = Step { before: other.clone(), after, ..*step };
        if !is_same(copies, &there.before, &there.after)? {
            for write in concurrent.rchunks(1) {
                if there.is_overwritten_by(copies, write)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// One change of one copy.
struct Step<'a> {
    side: usize,
    /// The changes that the copy has made before.
    past: &'a [usize],
    change: usize,
    before: Blob,
    after: Blob,
}

impl Step<'_> {
    /// Merges a state of this copy with one of the other.
    fn merged(&self, copies: &mut impl Copies, own: &Blob, other: &Blob) -> Result<Blob, String> {
        if self.side == 0 { copies.merged(own, other) } else { copies.merged(other, own) }
    }

    /// Returns whether `writes` would have overwritten the change, if they had followed it.
    fn is_overwritten_by(
        &self,
        copies: &mut impl Copies,
        writes: &[usize],
    ) -> Result<bool, String> {
        let after = &self.after;
        let with = copies.after(after, writes)?;
        let without = copies.after(&self.before, writes)?;
        if is_same(copies, &with, &without)? {
            return Ok(true);
        }
        if copies.is_visible([&with, &without])? {
            return Ok(false);
        }
        // A version still tells that there was a change, but not which one. A counter that takes
        // the greater count looks similar, but all its changes are alike from the start.
        let last_write = writes.last().copied();
        for alternative in last_write.into_iter().chain(copies.alternatives(self.change)) {
            let instead = copies.after(&self.before, &[alternative])?;
            let overwritten = copies.after(&instead, writes)?;
            if !is_same(copies, &instead, after)? && is_same(copies, &overwritten, &with)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn is_same(copies: &mut impl Copies, one: &Blob, other: &Blob) -> Result<bool, String> {
    Ok(copies.value(one)? == copies.value(other)?)
}

fn without(changes: &[usize], known: &[usize]) -> Vec<usize> {
    changes.iter().copied().filter(|change| !known.contains(change)).collect()
}
