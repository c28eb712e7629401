//! Property tests of the two halves of conflict resolution: the rule, and the merge.

pub(crate) mod calls;
pub(crate) mod changes;
mod merger;
mod similar;
mod splits;

use std::any::TypeId;
use std::fmt::{self, Debug};

use ordu_core::resolution::laws::check_rule;
use ordu_core::resolution::strategies::{claims, claims_with};
use ordu_core::resolution::{ConflictRule, Rank};
use proptest::collection::vec;
use proptest::strategy::Strategy;
use proptest::test_runner::{Config, TestCaseError, TestError, TestRunner};

use crate::builder::test::laws::merger::Merger;
use crate::builder::test::laws::similar::{Related, Small};
use crate::encoding::Data;
use crate::process::Child;

/// A law that a merge or a conflict rule breaks, with the smallest values found that break it.
/// `Debug` prints the same text as `Display`, so a test can return this error or unwrap it.
#[derive(Clone, Eq, PartialEq, thiserror::Error)]
#[error("{0}")]
pub struct BrokenLaw(String);

impl Debug for BrokenLaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Checks the merge of `P` on generated `states`. The merge must be idempotent, commutative
/// and associative. It must also keep what a side has added to the default value. If `new` takes
/// arguments, that value is only tried as the loser.
///
/// States are compared with `==`, so the order of a `Vec` matters and that of a `HashSet` does not.
/// Besides independent states, the check tries similar ones, which have ties and close values. It
/// also tries the results of earlier merges, which can be large enough to reach a size limit.
/// A hook that needs the child's environment can only run in a [`MergeCheck`](calls::MergeCheck).
/// Proptest's variables apply, such as `PROPTEST_CASES` (default: 256) and `PROPTEST_RNG_SEED`.
///
/// # Errors
///
/// Returns the broken law with a shrunk counterexample. Also fails if `P` cannot merge, if a
/// state cannot travel, or if the hook panics.
pub fn check_merge<P>(states: impl Strategy<Value = P>) -> Result<(), BrokenLaw>
where
    P: Child + Data + Default + Debug + PartialEq,
{
    let merger = Merger::<P>::without_env()?;
    // Otherwise no process has the default value, so it never wins.
    let starts_from_default = TypeId::of::<P::Args>() == TypeId::of::<()>();
    let merge = |a: &P, b: &P| merger.merge(a, b);
    let check = |(a, b, c): (P, P, P)| {
        // Fields that serde skips, such as caches, are not part of the state.
        let a = merger.copy(&a)?;
        let law = "not idempotent: a state that arrives twice counts twice";
        expect(law, &[("a", &a), ("merge(a, a)", &merge(&a, &a)?)], (0, 1))?;
        let law = "lossy: a merge with a new process loses what the other side has added";
        let won = merge(&a, &P::default())?;
        expect(law, &[("a", &a), ("merge(a, new)", &won)], (0, 1))?;
        if starts_from_default {
            expect(law, &[("a", &a), ("merge(new, a)", &merge(&P::default(), &a)?)], (0, 1))?;
        }
        let law = "not commutative: the result depends on which side wins";
        let ab = merge(&a, &b)?;
        let ba = merge(&b, &a)?;
        expect(law, &[("a", &a), ("b", &b), ("merge(a, b)", &ab), ("merge(b, a)", &ba)], (2, 3))?;
        let law = "not associative: the result depends on which two of three sides meet first";
        let left = merge(&ab, &c)?;
        let right = merge(&a, &merge(&b, &c)?)?;
        let results = [("merge(merge(a, b), c)", &left), ("merge(a, merge(b, c))", &right)];
        expect(law, &[("a", &a), ("b", &b), ("c", &c), results[0], results[1]], (3, 4))
    };
    search("merge", (&states, &states, &states), check)?;
    search("merge", (Small(&states), Small(&states), Small(&states)), check)?;
    search("merge", Related(&states), check)?;
    let merge_all = |parts: Vec<P>| {
        let mut parts = parts.into_iter();
        let first = parts.next().expect("each list has a state");
        parts.try_fold(first, |all, part| merge(&all, &part))
    };
    search("merge", (vec(&states, 1..16), vec(&states, 1..4), &states), |(a, b, c)| {
        check((merge_all(a)?, merge_all(b)?, c))
    })
}

/// Checks on generated contenders that `rule` is a total order, in which ties are allowed.
///
/// The contenders have equal, close and distant values at every scale. Their precedences have many
/// formats. If your rule expects one format, use [`check_conflict_rule_with`].
///
/// # Errors
///
/// Returns the broken law with a shrunk counterexample.
pub fn check_conflict_rule(rule: &dyn ConflictRule) -> Result<(), BrokenLaw> {
    search_claims(rule, claims())
}

/// Like [`check_conflict_rule`], but all precedences come from your strategy, for example
/// `any::<u32>().prop_map(u32::to_be_bytes)`.
///
/// To draw floats, map a range of integers. From a range of floats, the check cannot generate
/// nearly equal values.
///
/// # Errors
///
/// Returns the broken law with a shrunk counterexample. Also fails if a precedence is longer than
/// 64 bytes.
pub fn check_conflict_rule_with(
    rule: &dyn ConflictRule,
    precedences: impl Strategy<Value: AsRef<[u8]>>,
) -> Result<(), BrokenLaw> {
    search_claims(rule, claims_with(precedences))
}

fn search_claims(
    rule: &dyn ConflictRule,
    claims: impl Strategy<Value = Vec<Rank>>,
) -> Result<(), BrokenLaw> {
    search("rule", claims, |ranks| {
        check_rule(rule, &ranks).map_err(|violation| violation.to_string())
    })
}

fn search<S: Strategy>(
    subject: &str,
    cases: S,
    check: impl Fn(S::Value) -> Result<(), String>,
) -> Result<(), BrokenLaw> {
    search_cases(subject, 0, cases, check)
}

/// Like `search`, with at least `count_min` cases.
fn search_cases<S: Strategy>(
    subject: &str,
    count_min: u32,
    cases: S,
    check: impl Fn(S::Value) -> Result<(), String>,
) -> Result<(), BrokenLaw> {
    let usual = Config::default();
    let count = usual.cases.max(count_min);
    let mut runner = TestRunner::new(Config { cases: count, failure_persistence: None, ..usual });
    let found = runner.run(&cases, |case| check(case).map_err(TestCaseError::fail));
    found.map_err(|error| match error {
        TestError::Fail(law, _) if law.message().contains('\n') => {
            BrokenLaw(format!("the {subject} is {law}"))
        }
        TestError::Fail(reason, case) => {
            BrokenLaw(format!("the {subject} fails: {reason}\nvalues = {case:?}"))
        }
        TestError::Abort(reason) => BrokenLaw(format!("the strategy gives up: {reason}")),
    })
}

/// Fails with `law` and all `values`, unless those at the two indices are equal.
fn expect<P: Debug + PartialEq>(
    law: &str,
    values: &[(&str, &P)],
    (left, right): (usize, usize),
) -> Result<(), String> {
    if values[left].1 == values[right].1 {
        return Ok(());
    }
    Err(values
        .iter()
        .fold(law.to_owned(), |text, (name, value)| format!("{text}\n{name} = {value:?}")))
}

#[cfg(test)]
mod tests {
    use std::cmp::Ordering;

    use ordu_core::resolution::Contender;
    use serde::{Deserialize, Serialize};

    use super::*;

    macro_rules! number {
        ($name:ident, |$a:ident, $b:ident| $merged:expr) => {
            #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
            struct $name(u32);

            #[ordu::child(kind = "number")]
            impl $name {
                #[ordu(merge)]
                fn merge(&mut self, other: Self) {
                    let ($a, $b) = (self.0, other.0);
                    self.0 = $merged;
                }
            }
        };
    }

    number!(Union, |a, b| a | b);
    number!(Max, |a, b| a.max(b));
    number!(Sum, |a, b| a + b);
    number!(Intersection, |a, b| a & b);
    number!(Winner, |a, b| if a == 0 { b } else { a });
    number!(Mean, |a, b| if a.min(b) == 0 { a.max(b) } else { a.midpoint(b) });

    #[test]
    fn each_broken_law_of_a_merge_is_named() {
        let text = |result: Result<(), BrokenLaw>| result.unwrap_err().to_string();
        assert_eq!(check_merge((0..100_u32).prop_map(Union)), Ok(()));
        assert_eq!(
            text(check_merge((0..100_u32).prop_map(Sum))),
            "the merge is not idempotent: a state that arrives twice counts twice\n\
             a = Sum(1)\nmerge(a, a) = Sum(2)"
        );
        assert!(text(check_merge((0..100_u32).prop_map(Intersection))).contains("is lossy"));
        assert!(text(check_merge((0..100_u32).prop_map(Winner))).contains("not commutative"));
        assert!(text(check_merge((0..100_u32).prop_map(Mean))).contains("not associative"));
    }

    #[test]
    fn lawful_merge_can_still_lose_a_change() {
        use super::changes::check_merge_of_changes as check;

        assert_eq!(
            check(0..9_u32, |set: &mut Union, _, bit| set.0 |= 1_u32 << bit, |set| set.0),
            Ok(())
        );
        assert_eq!(check_merge((0..100_u32).prop_map(Max)), Ok(()));
        let broken = check(1..9_u32, |count: &mut Max, _, more| count.0 += more, |count| count.0);
        assert!(broken.unwrap_err().0.ends_with("merge(a, b) = 1\nall changes = 2"));
        let broken = check(1..9_u32, |count: &mut Sum, _, more| count.0 += more, |count| count.0);
        assert!(broken.unwrap_err().0.starts_with("the merge is not idempotent"));
    }

    #[test]
    fn rule_with_incomparable_values_is_not_transitive() {
        struct Heaviest;

        impl ConflictRule for Heaviest {
            fn name(&self) -> &str {
                "heaviest/1"
            }

            fn compare(&self, a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
                let weight = |bytes: &[u8]| bytes.first().map_or(f32::NAN, |byte| f32::from(*byte));
                weight(b.precedence).partial_cmp(&weight(a.precedence)).unwrap_or(Ordering::Equal)
            }
        }

        let broken = check_conflict_rule(&Heaviest).unwrap_err();
        assert!(broken.0.starts_with("the rule is not transitive"), "{broken}");
        assert!(broken.0.contains("ties with") && broken.0.contains(", but a "), "{broken}");
    }
}
