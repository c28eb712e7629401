//! Shrinks the claims of a conflict.
//!
//! Proptest's combinators shrink one value at a time, which fails if the counterexample depends on
//! the distances between values. Three times that are 300 ms apart can only approach zero together.
//! So this shrinker first edits a field in all claims at once, and then in single claims.

use alloc::vec::Vec;

use proptest::strategy::ValueTree;

use crate::resolution::strategies::stamp;
use crate::resolution::{Precedence, Rank};
use crate::types::{ChildId, Sort as _, Stamp};

/// Lists variants of the smallest known counterexample that are simpler in one respect.
type Pass = fn(&Shrinker) -> Vec<Vec<Rank>>;

const PASSES: [Pass; 7] = [
    Shrinker::fewer_claims,
    Shrinker::no_tie_breakers,
    |shrinker| {
        shrinker.lower_numbers(
            |rank| u128::from_be_bytes(rank.origin.id.to_bytes()),
            |rank, id| rank.origin.id = ChildId::from_bytes(id.to_be_bytes()),
        )
    },
    |shrinker| {
        shrinker.lower_numbers(
            |rank| counter(rank).into(),
            |rank, counter| rank.origin.stamp = stamp(millis(rank), counter as u64),
        )
    },
    |shrinker| {
        shrinker.lower_numbers(
            |rank| rank.takeovers.into(),
            |rank, takeovers| rank.takeovers = takeovers as u32,
        )
    },
    |shrinker| {
        shrinker.lower_numbers(
            |rank| millis(rank).into(),
            |rank, millis| rank.origin.stamp = stamp(millis as u64, counter(rank)),
        )
    },
    Shrinker::simpler_precedences,
];

/// A greedy search, which runs the [`PASSES`] in turn until none of them makes progress.
pub(super) struct Shrinker {
    /// The smallest claims that are known to fail.
    smallest: Vec<Rank>,
    /// The variant of `smallest` that the test is trying.
    trial: Option<Vec<Rank>>,
    /// The variants of the current pass that remain to be tried, with the next one last.
    untried: Vec<Vec<Rank>>,
    next_pass: usize,
    passes_without_progress: usize,
    /// Known values of the user's strategy, simplest first. `None` if any bytes are valid.
    valid_precedences: Option<Vec<Precedence>>,
}

impl ValueTree for Shrinker {
    type Value = Vec<Rank>;

    fn current(&self) -> Vec<Rank> {
        self.trial.as_ref().unwrap_or(&self.smallest).clone()
    }

    fn simplify(&mut self) -> bool {
        if let Some(failed) = self.trial.take() {
            if failed.len() < self.smallest.len() {
                // Keep removing claims, because that shortens all other passes.
                self.next_pass = 0;
            }
            self.smallest = failed;
            self.untried.clear();
            self.passes_without_progress = 0;
        }
        self.trial = self.next_trial();
        self.trial.is_some()
    }

    fn complicate(&mut self) -> bool {
        if self.trial.is_none() {
            return false;
        }
        self.trial = self.next_trial();
        true
    }
}

impl Shrinker {
    pub(super) fn new(claims: Vec<Rank>, mut valid_precedences: Option<Vec<Precedence>>) -> Self {
        if let Some(valid) = &mut valid_precedences {
            valid.order_by(|a, b| (a.as_bytes().len(), a).cmp(&(b.as_bytes().len(), b)));
            valid.dedup();
        }
        Self {
            smallest: claims,
            trial: None,
            untried: Vec::new(),
            next_pass: 0,
            passes_without_progress: 0,
            valid_precedences,
        }
    }

    fn next_trial(&mut self) -> Option<Vec<Rank>> {
        while self.untried.is_empty() && self.passes_without_progress < PASSES.len() {
            self.untried = PASSES[self.next_pass](self);
            self.untried.retain(|variant| *variant != self.smallest);
            self.untried.dedup();
            self.untried.reverse();
            self.next_pass = (self.next_pass + 1) % PASSES.len();
            self.passes_without_progress += 1;
        }
        self.untried.pop()
    }

    fn edit_all(&self, edit: impl FnMut(&mut Rank)) -> Vec<Rank> {
        let mut claims = self.smallest.clone();
        claims.iter_mut().for_each(edit);
        claims
    }

    fn fewer_claims(&self) -> Vec<Vec<Rank>> {
        let claims = &self.smallest;
        let without = |index| [&claims[..index], &claims[index + 1..]].concat();
        (0..claims.len()).map(without).filter(|rest| !rest.is_empty()).collect()
    }

    fn no_tie_breakers(&self) -> Vec<Vec<Rank>> {
        Vec::from([self.edit_all(|rank| {
            rank.fencing_token = None;
            rank.moves = 0;
            rank.stamp = Stamp::default();
        })])
    }

    fn lower_numbers(
        &self,
        get: impl Fn(&Rank) -> u128,
        set: impl Fn(&mut Rank, u128),
    ) -> Vec<Vec<Rank>> {
        let mut numbers = Vec::from_iter(self.smallest.iter().map(&get));
        numbers.order_by(Ord::cmp);
        numbers.dedup();
        let map = |lower: &dyn Fn(u128) -> u128| self.edit_all(|rank| set(rank, lower(get(rank))));
        let mut variants = Vec::from([
            map(&|_| 0),
            // Keep only the order, only the distances, or only the ratios.
            map(&|number| numbers.partition_point(|other| *other < number) as u128),
            map(&|number| number.saturating_sub(numbers[0])),
            map(&|number| number >> 8),
            map(&|number| number >> 1),
            // A mistake with a cast or an overflow depends only on the low bits.
            map(&|number| number & u128::from(u16::MAX)),
            map(&|number| number & u128::from(u32::MAX)),
        ]);
        let steps: [fn(u128) -> u128; 4] =
            [|_| 0, |n| n >> 8, |n| n >> 1, |n| n.saturating_sub(n >> 3)];
        for step in steps {
            for chosen in &numbers {
                variants.push(map(&|number| if number == *chosen { step(number) } else { number }));
            }
        }
        variants
    }

    fn simpler_precedences(&self) -> Vec<Vec<Rank>> {
        let Some(valid) = &self.valid_precedences else { return self.simpler_bytes() };
        let position = |rank: &Rank| valid.iter().position(|known| *known == rank.precedence);
        self.lower_numbers(
            |rank| position(rank).expect("each precedence is from the strategy") as u128,
            |rank, position| rank.precedence = valid[position as usize].clone(),
        )
    }

    fn simpler_bytes(&self) -> Vec<Vec<Rank>> {
        let mut variants = Vec::new();
        let mut add = |edit: &dyn Fn(&[u8]) -> Vec<u8>| {
            let apply = |rank: &mut Rank| {
                let bytes = edit(rank.precedence.as_bytes());
                rank.precedence = Precedence::new(bytes).expect("an edit adds no bytes");
            };
            variants.push(self.edit_all(apply));
            for index in 0..self.smallest.len() {
                let mut claims = self.smallest.clone();
                apply(&mut claims[index]);
                variants.push(claims);
            }
        };
        let lengths = self.smallest.iter().map(|rank| rank.precedence.as_bytes().len());
        let longest = lengths.max().unwrap_or(0);
        for kept in [0, 1, longest / 2, longest.saturating_sub(1)] {
            add(&|bytes| bytes.iter().copied().take(kept).collect());
            add(&|bytes| bytes.iter().copied().skip(longest.saturating_sub(kept)).collect());
        }
        for divisor in [u8::MAX, 2] {
            for position in 0..longest {
                add(&|bytes| {
                    let mut bytes = bytes.to_vec();
                    if let Some(byte) = bytes.get_mut(position) {
                        *byte = byte.div_euclid(divisor);
                    }
                    bytes
                });
            }
        }
        variants
    }
}

fn millis(rank: &Rank) -> u64 {
    rank.origin.stamp.wall().as_millis()
}

fn counter(rank: &Rank) -> u64 {
    rank.origin.stamp.as_u64() & u64::from(u16::MAX)
}
