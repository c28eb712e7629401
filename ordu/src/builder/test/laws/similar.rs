//! Derives similar states from any strategy.
//!
//! Many wrong merges only fail on states that have something in common. A last-writer-wins register
//! without a tie-breaker needs two equal timestamps, which `any::<u64>()` never generates. We know
//! nothing about the user's type, but its strategy can shrink it. Shrinking lowers one field after
//! another by binary search, so partly shrunk values are close or equal in some of their fields.

use std::fmt::Debug;

use ordu_core::internal::Random;
use proptest::prelude::{Strategy, any};
use proptest::strategy::{NewTree, ValueTree};
use proptest::test_runner::TestRunner;
use proptest::tuple::TupleValueTree;

/// Limits the cost of generating one state.
const STEPS_MAX: u64 = 256;

/// Generates values whose numbers and strings are at or near their minimum, but whose collections
/// still have elements. The same id then occurs in different states and in different fields, for
/// example as an item on one side and as a tombstone on the other.
#[derive(Debug)]
pub(super) struct Small<S>(pub(super) S);

impl<S: Strategy> Strategy for Small<S> {
    type Tree = S::Tree;
    type Value = S::Value;

    fn new_tree(&self, runner: &mut TestRunner) -> NewTree<Self> {
        let mut random = Random::new(any::<u64>().new_tree(runner)?.current());
        let mut tree = self.0.new_tree(runner)?;
        let mut size = words(&tree.current());
        shrink(&mut tree, random.below(STEPS_MAX), |_, tree| {
            let new_size = words(&tree.current());
            let is_kept = size <= new_size || random.below(3) != 0;
            if is_kept {
                size = new_size;
            }
            is_kept
        });
        Ok(tree)
    }
}

/// Measures a value so that removing an element counts, and lowering a number does not.
fn words(value: &impl Debug) -> usize {
    let text = format!("{value:?}");
    text.split(|letter: char| !letter.is_alphanumeric()).filter(|word| !word.is_empty()).count()
}

/// Generates three values with a common ancestor, which differ only in their last shrinking steps.
#[derive(Debug)]
pub(super) struct Related<S>(pub(super) S);

impl<S: Strategy> Strategy for Related<S> {
    type Tree = TupleValueTree<(S::Tree, S::Tree, S::Tree)>;
    type Value = (S::Value, S::Value, S::Value);

    fn new_tree(&self, runner: &mut TestRunner) -> NewTree<Self> {
        let mut random = Random::new(any::<u64>().new_tree(runner)?.current());
        let source = TestRunner::new_with_rng(runner.config().clone(), runner.new_rng());
        let ancestor = || self.0.new_tree(&mut source.clone());
        let common_path = Random::new(random.draw());
        let mut path = common_path.clone();
        let length = shrink(&mut ancestor()?, STEPS_MAX, |_, _| path.below(2) == 0);
        let common_steps = random.below(length + 1);
        let mut relative = || -> NewTree<S> {
            let mut tree = ancestor()?;
            let mut path = common_path.clone();
            let own_steps_max = 2 << random.below(7);
            shrink(&mut tree, common_steps + random.below(own_steps_max), |step, _| {
                let coin = if step < common_steps { &mut path } else { &mut random };
                coin.below(2) == 0
            });
            Ok(tree)
        };
        Ok(TupleValueTree::new((relative()?, relative()?, relative()?)))
    }
}

/// Shrinks `tree` by up to `steps`, and returns the number of steps taken. `keeps` takes the place
/// of a test: it decides whether to go on from the current value, or to back off.
fn shrink<T: ValueTree>(tree: &mut T, steps: u64, mut keeps: impl FnMut(u64, &T) -> bool) -> u64 {
    for step in 0..steps {
        let has_backed_off = 0 < step && !keeps(step, tree) && tree.complicate();
        if !has_backed_off && !tree.simplify() {
            return step;
        }
    }
    steps
}
