//! Derives similar states from any strategy.
//!
//! Many wrong merges only fail on states that have something in common. A last-writer-wins register
//! without a tie-breaker needs two equal timestamps, which `any::<u64>()` never generates. We know
//! nothing about the user's type, but its strategy can shrink it. Shrinking lowers one field after
//! another by binary search, so partly shrunk values are close or equal in some of their fields.

use ordu_core::Random;
use proptest::prelude::{Strategy, any};
use proptest::strategy::{NewTree, ValueTree};
use proptest::test_runner::TestRunner;
use proptest::tuple::TupleValueTree;

/// Limits the cost of generating one state.
const STEPS_MAX: u64 = 1_024;

/// Generates three partly shrunk values of a strategy.
#[derive(Debug)]
pub(super) struct Similar<S>(pub(super) S);

impl<S: Strategy> Strategy for Similar<S> {
    type Tree = TupleValueTree<(S::Tree, S::Tree, S::Tree)>;
    type Value = (S::Value, S::Value, S::Value);

    fn new_tree(&self, runner: &mut TestRunner) -> NewTree<Self> {
        let mut random = Random::new(any::<u64>().new_tree(runner)?.current());
        let ancestor = TestRunner::new_with_rng(runner.config().clone(), runner.new_rng());
        // The values take different paths from a common ancestor, or all head for the minimum.
        let has_ancestor = random.below(2) == 0;
        let path = Random::new(random.draw());
        let is_failure = |path: &mut Random| !has_ancestor || path.below(2) == 0;
        let mut probe = self.0.new_tree(&mut ancestor.clone())?;
        let mut probe_path = path.clone();
        let length = shrink(&mut probe, STEPS_MAX, |_| is_failure(&mut probe_path));
        let common_steps = random.below(length + 1);
        let mut relative = || -> NewTree<S> {
            let source = if has_ancestor { &mut ancestor.clone() } else { &mut *runner };
            let mut tree = self.0.new_tree(source)?;
            let mut path = path.clone();
            let own_steps_max = 2 << random.below(7);
            let steps = common_steps + random.below(own_steps_max);
            shrink(&mut tree, steps, |step| {
                is_failure(if step < common_steps { &mut path } else { &mut random })
            });
            Ok(tree)
        };
        Ok(TupleValueTree::new((relative()?, relative()?, relative()?)))
    }
}

/// Shrinks `tree` by up to `steps`, with `is_failure` in place of a test. Returns the steps taken.
fn shrink(tree: &mut impl ValueTree, steps: u64, mut is_failure: impl FnMut(u64) -> bool) -> u64 {
    for step in 0..steps {
        let has_gone_back = 0 < step && !is_failure(step) && tree.complicate();
        if !has_gone_back && !tree.simplify() {
            return step;
        }
    }
    steps
}
