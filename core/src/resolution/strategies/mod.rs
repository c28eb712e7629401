//! `proptest` strategies for conflict rules.
//!
//! Most wrong rules only fail on values that are related to each other. For example, a rule that
//! ignores clock differences below 500 ms fails on three start times that are about 300 ms apart.
//! Independent random numbers are never that close, and a few small numbers are never that far
//! apart. So these strategies generate all claims of a conflict together. Each field is either the
//! same in all claims, clustered at a random scale, or spread over its whole range.

mod shrink;
mod values;

use alloc::format;
use alloc::vec::Vec;

use proptest::prelude::*;
use proptest::strategy::{NewTree, ValueTree};
use proptest::test_runner::{Reason, TestRunner};

use crate::resolution::strategies::shrink::Shrinker;
use crate::resolution::strategies::values::Generator;
use crate::resolution::{Origin, Precedence, Rank};
use crate::types::{ChildId, Incarnation, MemberId, NodeId, ProcessId, Stamp, WallTime};

/// The maximum number of claims in one test case. The laws check all triples, so large cases find
/// far more bugs.
const CLAIMS_MAX: usize = 16;

/// The maximum number of shrinking steps spent finding values close to a user-defined precedence.
const NEIGHBORS_MAX: usize = 128;

/// Generates the ranks of 1 to 16 different processes that claim one name, in any order.
///
/// The precedences are integers and floats of all common widths in both byte orders, text, and
/// arbitrary bytes. If your rule expects one format, use [`claims_with`]. A counterexample shrinks
/// to the claims that matter, with zeros in the fields that do not.
pub fn claims() -> impl Strategy<Value = Vec<Rank>> {
    Claims::<Just<[u8; 0]>> { precedences: None }
}

/// Like [`claims`], but with the precedences that your application uses.
///
/// Every precedence is a value of your strategy, also during shrinking, so the rule may rely on
/// the format. The test aborts if the strategy generates more than 64 bytes.
///
/// Close values come from shrinking your strategy. Proptest shrinks a float in a single jump, so
/// derive floats from a range of integers.
///
/// ```
/// use ordu_core::resolution::strategies::claims_with;
/// use proptest::strategy::Strategy;
///
/// let claims = claims_with((2..10_000_u32).prop_map(u32::to_be_bytes));
/// ```
pub fn claims_with(
    precedences: impl Strategy<Value: AsRef<[u8]>>,
) -> impl Strategy<Value = Vec<Rank>> {
    Claims { precedences: Some(precedences) }
}

#[derive(Debug)]
struct Claims<S> {
    /// The user's strategy, or `None` for the built-in formats.
    precedences: Option<S>,
}

impl<S: Strategy<Value: AsRef<[u8]>>> Strategy for Claims<S> {
    type Tree = Shrinker;
    type Value = Vec<Rank>;

    fn new_tree(&self, runner: &mut TestRunner) -> NewTree<Self> {
        let mut generator = Generator::new(any::<u64>().new_tree(runner)?.current());
        let count = CLAIMS_MAX.min(1 + generator.index(2 * CLAIMS_MAX));
        let Some(strategy) = &self.precedences else {
            let precedences = generator.precedences(count);
            return Ok(Shrinker::new(ranks(&mut generator, precedences), None));
        };
        let mut valid = neighbors(strategy.new_tree(runner)?, || true)?;
        let close = neighbors(strategy.new_tree(runner)?, || generator.one_in(2))?;
        let mut precedences = Vec::new();
        let source = generator.index(4);
        // Consecutive steps of a search are the closest, so take a run of them.
        let search = if source == 1 { &close } else { &valid };
        let start = generator.index(search.len());
        for step in search.iter().cycle().skip(start).take(count) {
            precedences.push(match source {
                0 if !generator.one_in(4) => close[0].clone(),
                1 | 2 => step.clone(),
                _ => precedence(strategy.new_tree(runner)?.current())?,
            });
        }
        valid.extend(close);
        valid.extend_from_slice(&precedences);
        Ok(Shrinker::new(ranks(&mut generator, precedences), Some(valid)))
    }
}

/// Returns the values that `tree` visits while it shrinks, with `is_failure` in place of a test.
///
/// Shrinking is a binary search, so these values approach each other at every scale. This gives us
/// close values of a type that we know nothing about.
fn neighbors(
    mut tree: impl ValueTree<Value: AsRef<[u8]>>,
    mut is_failure: impl FnMut() -> bool,
) -> Result<Vec<Precedence>, Reason> {
    let mut visited = Vec::from([precedence(tree.current())?]);
    let mut has_moved = tree.simplify();
    while has_moved && visited.len() < NEIGHBORS_MAX {
        visited.push(precedence(tree.current())?);
        has_moved = if is_failure() { tree.simplify() } else { tree.complicate() };
    }
    Ok(visited)
}

fn precedence(bytes: impl AsRef<[u8]>) -> Result<Precedence, Reason> {
    Precedence::new(bytes.as_ref()).map_err(|error| Reason::from(format!("{error}")))
}

/// Generates one rank for each precedence.
fn ranks(generator: &mut Generator, precedences: Vec<Precedence>) -> Vec<Rank> {
    let count = precedences.len();
    let millis = generator.numbers(count, 48);
    let counters = generator.numbers(count, 16);
    let high_ids = generator.numbers(count, 64);
    let low_ids = generator.numbers(count, 64);
    let takeovers = generator.numbers(count, 32);
    let mut ranks = Vec::<Rank>::new();
    for (index, precedence) in precedences.into_iter().enumerate() {
        let mut origin = Origin {
            stamp: stamp(millis[index], counters[index]),
            id: child_id(high_ids[index], low_ids[index]),
        };
        if !ranks.is_empty() && generator.one_in(6) {
            // Two processes of one child, which is the usual conflict after a partition.
            origin = generator.pick(&ranks).origin;
        }
        let node = NodeId::new(generator.pick(&["n0", "n1", "n2"])).expect("the ids are valid");
        let incarnation = Incarnation { counter: generator.pick(&[1, 2]), nonce: 1 };
        let member_id = MemberId::new(node, incarnation);
        ranks.push(Rank {
            origin,
            takeovers: takeovers[index] as u32,
            precedence,
            // A custom rule cannot see the remaining fields, which only break ties.
            fencing_token: generator.pick(&[None, None, Some(1), Some(2)]),
            moves: generator.pick(&[0, 1, 2]),
            stamp: stamp(generator.pick(&[0, 1, 2]), 0),
            process: ProcessId { member_id, number: (index + 1) as u64 },
        });
    }
    ranks
}

fn stamp(millis: u64, counter: u64) -> Stamp {
    Stamp::from_u64(Stamp::first_of(WallTime::from_millis(millis)).as_u64() | counter)
}

fn child_id(high: u64, low: u64) -> ChildId {
    ChildId::from_bytes((u128::from(high) << 64 | u128::from(low)).to_be_bytes())
}
