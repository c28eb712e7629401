//! Lets two copies of a child make generated changes, and checks their merge.

use std::fmt::Debug;

use ordu_core::Blob;
use proptest::collection::vec;
use proptest::strategy::{Strategy, Union};

use crate::builder::test::laws::merger::Merger;
use crate::builder::test::laws::{BrokenLaw, expect, search_cases};
use crate::encoding::Data;
use crate::encoding::parts::digest;
use crate::merge::lossless::{Conflict, Copies};
use crate::process::Child;

/// The most changes before the split.
const PAST_MAX: usize = 64;
/// About one case in fifty splits just below a given limit, so these miss it once in a billion
/// runs.
const CASES: u32 = 1_024;

/// How a check creates and changes a `P`.
pub(super) trait Subject<P: Child> {
    type Change: Debug;

    fn merger(&self) -> &Merger<P>;

    /// Returns the value of a process that receives no state.
    fn create(&self, by: Author) -> Result<P, String>;

    /// Returns the value of a process that receives `state`.
    fn resume(&self, state: &Blob, by: Author) -> Result<P, String>;

    fn change(&self, state: &mut P, change: &Self::Change, by: Author) -> Result<(), String>;
}

/// A process on the node of `side`. Those before the split have ended.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) struct Author {
    pub(super) side: usize,
    pub(super) is_past: bool,
}

impl Author {
    const READER: Self = Self { side: 0, is_past: false };

    pub(super) fn number(self) -> u64 {
        if self.is_past { 1 } else { 2 }
    }
}

pub(super) fn check<P: Child + Data, S: Subject<P>, V: Debug + PartialEq>(
    subject: &S,
    changes: impl Strategy<Value = S::Change>,
    observe: impl Fn(&P) -> V,
) -> Result<(), BrokenLaw> {
    let few = || vec(&changes, 0..4);
    let past = Union::new_weighted(vec![(1, few()), (3, vec(&changes, 0..=PAST_MAX))]);
    search_cases("merge", CASES, (past, few(), few(), 0..3_u64), |(shared, ours, theirs, delay)| {
        let history = format!(
            "changes before the split = {shared:?}\n\
             changes of a = {ours:?}\nchanges of b = {theirs:?}"
        );
        let mut split = Split { subject, observe: &observe, steps: Vec::new(), history };
        let past = shared.iter().enumerate().map(|(at, change)| {
            // Long pasts change their process less often, because that takes most of the time.
            let side = (at + 1).ilog2() as usize % 2;
            split.add(change, Author { side, is_past: true }, at as u64)
        });
        let past = Vec::from_iter(past);
        // Each change of `b` comes just before, with or just after one of `a`.
        let sides = [(0, &ours, 1), (1, &theirs, delay)].map(|(side, changes, delay)| {
            let seconds = (PAST_MAX as u64 + delay..).step_by(2);
            let by = Author { side, is_past: false };
            Vec::from_iter(changes.iter().zip(seconds).map(|(it, at)| split.add(it, by, at)))
        });
        split.check(&past, sides)
    })
}

/// One generated case.
struct Split<'a, P: Child, S: Subject<P>, V> {
    subject: &'a S,
    observe: &'a dyn Fn(&P) -> V,
    /// Each change, with its process and the second at which it happens.
    steps: Vec<(&'a S::Change, Author, u64)>,
    history: String,
}

impl<'a, P: Child + Data, S: Subject<P>, V: Debug + PartialEq> Split<'a, P, S, V> {
    fn add(&mut self, change: &'a S::Change, by: Author, second: u64) -> usize {
        self.steps.push((change, by, second));
        self.steps.len() - 1
    }

    fn created(&self, side: usize) -> Result<Blob, String> {
        self.subject.merger().set_clock(side as u64);
        self.subject.merger().encode(&self.subject.create(Author { side, is_past: true })?)
    }

    fn check(&mut self, past: &[usize], [ours, theirs]: [Vec<usize>; 2]) -> Result<(), String> {
        let created = self.created(0)?;
        let base = self.after(&created, past)?;
        // A replacement starts from its arguments. It only shares a state after a move.
        let their_base = if past.is_empty() { self.created(1)? } else { base.clone() };
        let a = self.after(&base, &ours)?;
        let b = self.after(&their_base, &theirs)?;
        let result = self.merged(&a, &b)?;
        let reverse = self.merged(&b, &a)?;
        let orders = interleavings(&ours, &theirs);
        let conflict = Conflict { base, sides: [(a, ours), (b, theirs)], result, orders };

        let law = "not commutative: the result depends on which side wins";
        self.expect(law, &conflict, ("merge(b, a)", &reverse))?;
        if let Some(again) = conflict.find_double_count(self)? {
            let law = "not idempotent: a state that arrives twice counts twice";
            self.expect(law, &conflict, ("merge(merge(a, b), b)", &again))?;
        }
        if conflict.is_sequential(self) || self.is_fair(&conflict, &created)? {
            return Ok(());
        }
        let all = self.after(&conflict.base, &conflict.orders[0])?;
        let law = "inexact: it must keep each change of both sides once";
        self.expect(law, &conflict, ("all changes", &all))
    }

    /// Returns whether a result that no interleaving reaches is acceptable, because the changes
    /// conflict. Unlike the simulator, a check knows what callers see, so it can ask for more than
    /// that nothing is lost.
    fn is_fair(&mut self, conflict: &Conflict, created: &Blob) -> Result<bool, String> {
        let Conflict { base, orders, .. } = conflict;
        let result = self.value(&conflict.result)?;
        let values = orders.iter().map(|steps| self.value_after(base, steps));
        let values = values.collect::<Result<Vec<_>, _>>()?;
        if values.iter().all(|other| *other == values[0]) {
            return Ok(false);
        }
        let loss = conflict.find_loss(self);
        loss.error.map_or(Ok(()), Err)?;
        let drops_all = result == self.value(base)? || result == self.value(created)?;
        if loss.change.is_none() && !drops_all {
            for order in orders {
                if !self.refuses_a_kept_change(conflict, order)? {
                    return Ok(true);
                }
            }
        }
        // A set in which additions win can have a value that no interleaving has: each side adds
        // one item and then removes the other's, and both items stay.
        for steps in permutations(&orders[0]) {
            if self.value_after(base, &steps)? == result {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn value_after(&mut self, state: &Blob, steps: &[usize]) -> Result<V, String> {
        let state = self.after(state, steps)?;
        self.value(&state)
    }

    /// An overwritten value and a refused sale both vanish in each order. But only the sale leaves
    /// the state as it was.
    fn refuses_a_kept_change(
        &mut self,
        conflict: &Conflict,
        order: &[usize],
    ) -> Result<bool, String> {
        let result = self.value(&conflict.result)?;
        let mut state = conflict.base.clone();
        for &step in order {
            let next = self.after(&state, &[step])?;
            if digest(&std::mem::replace(&mut state, next)) != digest(&state) {
                continue;
            }
            let [a, b] = conflict.sides.each_ref().map(|(_, steps)| {
                let others = steps.iter().copied().filter(|other| *other != step);
                self.after(&conflict.base, &Vec::from_iter(others))
            });
            let without = self.merged(&a?, &b?)?;
            if self.value(&without)? != result {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Fails with `law` unless the result has the value of `other`.
    fn expect(
        &mut self,
        law: &str,
        conflict: &Conflict,
        (name, other): (&str, &Blob),
    ) -> Result<(), String> {
        let result = self.value(&conflict.result)?;
        let values = [("merge(a, b)", &result), (name, &self.value(other)?)];
        expect(&format!("{law}\n{}", self.history), &values, (0, 1))
    }
}

impl<P: Child + Data, S: Subject<P>, V: PartialEq> Copies for Split<'_, P, S, V> {
    type Value = V;

    fn after(&mut self, state: &Blob, changes: &[usize]) -> Result<Blob, String> {
        let merger = self.subject.merger();
        let Some(first) = changes.first() else { return Ok(state.clone()) };
        let (_, mut author, second) = self.steps[*first];
        merger.set_clock(second);
        let mut value = self.subject.resume(state, author)?;
        for step in changes {
            let (change, by, second) = self.steps[*step];
            merger.set_clock(second);
            if std::mem::replace(&mut author, by) != by {
                value = self.subject.resume(&merger.encode(&value)?, by)?;
            }
            self.subject.change(&mut value, change, by)?;
        }
        merger.encode(&value)
    }

    fn merged(&mut self, winner: &Blob, loser: &Blob) -> Result<Blob, String> {
        let merger = self.subject.merger();
        merger.set_clock(2 * PAST_MAX as u64);
        let mut winner = self.subject.resume(winner, Author::READER)?;
        merger.merge_into(&mut winner, merger.decode(loser)?)?;
        merger.encode(&winner)
    }

    fn value(&mut self, state: &Blob) -> Result<V, String> {
        self.subject.merger().set_clock(2 * PAST_MAX as u64);
        Ok((self.observe)(&self.subject.resume(state, Author::READER)?))
    }
}

/// Returns all ways to mix two sequences that keep the order within each.
fn interleavings<T: Copy>(left: &[T], right: &[T]) -> Vec<Vec<T>> {
    let (Some((first_left, other_left)), Some((first_right, other_right))) =
        (left.split_first(), right.split_first())
    else {
        return vec![[left, right].concat()];
    };
    let after = |first: T, tails: Vec<Vec<T>>| {
        tails.into_iter().map(move |tail| [vec![first], tail].concat())
    };
    let left_first = after(*first_left, interleavings(other_left, right));
    left_first.chain(after(*first_right, interleavings(left, other_right))).collect()
}

fn permutations<T: Copy>(items: &[T]) -> Vec<Vec<T>> {
    items.iter().fold(vec![Vec::new()], |shorter, item| {
        shorter.iter().flat_map(|order| interleavings(order, &[*item])).collect()
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn all_orders_are_generated() {
        assert_eq!(interleavings(&[1, 2], &[3]), [[1, 2, 3], [1, 3, 2], [3, 1, 2]]);
        assert_eq!(BTreeSet::from_iter(permutations(&[1, 2, 3, 4])).len(), 24);
    }
}
