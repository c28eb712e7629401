//! Property-test helpers that check whether a conflict rule orders processes consistently.

use crate::spec::{ConflictRule, Contender, Rank};

/// Checks that a conflict rule is a total preorder. Each contender (a process in a conflict) must
/// compare equal to itself. Swapping the arguments must reverse the result. The order must be
/// transitive. Different contenders may compare equal.
///
/// # Example
///
/// The rule `Longest` compares lengths, and satisfies the laws. The rule `Heaviest` compares
/// floating-point numbers, and violates the laws, because NaN is not comparable with any number:
///
/// ```
/// use core::cmp::Ordering;
/// use ordu_core::laws::lawful_rule;
/// use ordu_core::strategies::ranks;
/// use ordu_core::{ConflictRule, Contender};
/// use proptest::prelude::*;
/// use proptest::test_runner::{TestError, TestRunner};
///
/// struct Longest;
///
/// impl ConflictRule for Longest {
///     fn name(&self) -> &str {
///         "longest/1"
///     }
///
///     fn compare(&self, a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
///         b.precedence.len().cmp(&a.precedence.len())
///     }
/// }
///
/// struct Heaviest;
///
/// impl ConflictRule for Heaviest {
///     fn name(&self) -> &str {
///         "heaviest/1"
///     }
///
///     fn compare(&self, a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
///         // Two bytes and a quotient: 0 / 0 is no number.
///         let weight = |bytes: &[u8]| {
///             let byte = |place| f32::from(bytes.get(place).copied().unwrap_or(0));
///             byte(0) / byte(1)
///         };
///         let (a, b) = (weight(a.precedence), weight(b.precedence));
///         b.partial_cmp(&a).unwrap_or(Ordering::Equal)
///     }
/// }
///
/// let three = (ranks(), ranks(), ranks());
/// let longest = TestRunner::deterministic().run(&three, |(a, b, c)| {
///     lawful_rule(&Longest, [&a, &b, &c]);
///     Ok(())
/// });
/// assert_eq!(longest, Ok(()));
///
/// let heaviest = TestRunner::deterministic().run(&three, |(a, b, c)| {
///     lawful_rule(&Heaviest, [&a, &b, &c]);
///     Ok(())
/// });
/// let Err(TestError::Fail(reason, _)) = heaviest else { panic!("it is not lawful") };
/// assert!(reason.message().contains("in circles"), "{reason}");
/// ```
///
/// # Panics
///
/// Panics if the rule is not a total preorder on the three contenders in `ranks`. The panic message
/// contains the ranks.
pub fn lawful_rule(rule: &dyn ConflictRule, ranks: [&Rank; 3]) {
    let all = ranks.map(Rank::contender);
    for a in &all {
        let own = rule.compare(a, a);
        assert!(own.is_eq(), "not reflexive: {a:?} against itself is {own:?}");
        for b in &all {
            let (forth, back) = (rule.compare(a, b), rule.compare(b, a));
            assert_eq!(forth, back.reverse(), "not antisymmetric: {a:?} against {b:?}");
            assert_eq!(forth, rule.compare(a, b), "not deterministic: {a:?} against {b:?}");
            all.iter().for_each(|c| transitive(rule, [a, b, c]));
        }
    }
}

fn transitive(rule: &dyn ConflictRule, [a, b, c]: [&Contender<'_>; 3]) {
    let (ab, bc, ac) = (rule.compare(a, b), rule.compare(b, c), rule.compare(a, c));
    if ab.is_eq() && bc.is_eq() {
        assert!(ac.is_eq(), "equality is not transitive: {a:?}, {b:?}, {c:?}");
    } else if ab.is_le() && bc.is_le() {
        assert!(ac.is_lt(), "not transitive, in circles: {a:?}, {b:?}, {c:?}");
    }
}
