//! The laws of each part, the properties of the scheduler, and mistakes that the laws catch.

use std::cmp::Ordering;

use ordu_core::crdt::strategies::{incarnations, transfers, writes};
use ordu_core::quorum::strategies::{members, quorums, sides, voters};
use ordu_core::resolution::strategies::{claims, claims_with};
use ordu_core::resolution::{ConflictRule, Contender, Rule};
use ordu_core::ring::strategies::{keys, rings};
use ordu_core::{LawViolation, Stamp, crdt, quorum, resolution, ring};
use parts::{HighestPriority, priority, schedule, worker_for};
use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestError, TestRunner};

proptest! {
    #[test]
    fn shared_entries_are_lawful(writes in writes(), writer in incarnations()) {
        crdt::laws::check_merge(&writes)?;
        crdt::laws::check_write(&writes, &writer)?;
    }

    #[test]
    fn journals_are_lawful((history, deltas) in transfers()) {
        crdt::laws::check_copy(&history, &deltas)?;
    }

    #[test]
    fn rings_are_lawful(before in rings(), after in rings(), key in keys()) {
        ring::laws::check_lookup(&before, &key)?;
        ring::laws::check_change(&before, &after, &key)?;
    }

    #[test]
    fn quorums_are_lawful(
        rule in quorums(),
        members in members(),
        voters in voters(),
        side in sides(),
    ) {
        quorum::laws::check_split(rule, &members, Some(&voters), &side)?;
        quorum::laws::check_failures(rule, &members, Some(&voters))?;
    }

    #[test]
    fn conflict_rules_are_lawful(claims in claims()) {
        resolution::laws::check_rule(&HighestPriority, &claims)?;
        for rule in [Rule::oldest(), Rule::newest(), Rule::from(HighestPriority)] {
            resolution::laws::check_winner(&rule, &claims)?;
        }
    }

    #[test]
    fn one_side_of_a_split_runs_each_job(workers in rings(), side in sides(), job in keys()) {
        prop_assume!(workers.members().next().is_some());
        let nodes = workers.members().map(|(node, _)| node.clone());
        let rest = Vec::from_iter(nodes.filter(|node| !side.contains(node)));
        let runs_on = |reachable| worker_for(&workers, reachable, &job).is_some();
        prop_assert_ne!(runs_on(&side), runs_on(&rest));
    }

    #[test]
    fn workers_agree_on_the_schedule(edits in writes()) {
        prop_assert_eq!(schedule(edits.clone()), schedule(edits.into_iter().rev()));
    }

    #[test]
    fn highest_priority_keeps_the_name(mut claims in claims()) {
        Rule::from(HighestPriority).sort(&mut claims);
        let priorities = claims.iter().map(|claim| priority(&claim.contender()));
        prop_assert_eq!(priorities.max(), Some(priority(&claims[0].contender())));
    }
}

/// A wrong rule: close priorities tie. So 0 ties with 1, and 1 ties with 2, but 2 beats 0.
struct ClearlyHigherPriority;

impl ConflictRule for ClearlyHigherPriority {
    fn name(&self) -> &str {
        "clearly-higher-priority/1"
    }

    fn compare(&self, a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
        let is_close = priority(a).abs_diff(priority(b)) <= 1;
        if is_close { Ordering::Equal } else { HighestPriority.compare(a, b) }
    }
}

#[test]
fn laws_catch_a_rule_with_a_tolerance() {
    let rule = ClearlyHigherPriority;
    let law = broken_law(claims(), |claims| resolution::laws::check_rule(&rule, &claims));
    assert_eq!(law, "transitive");

    let rule = Rule::from(rule);
    let priorities = (0..10_u8).prop_map(|priority| [priority]);
    let law = broken_law(claims_with(priorities), |claims| {
        resolution::laws::check_winner(&rule, &claims)
    });
    assert_eq!(law, "stable");
}

#[test]
fn laws_catch_a_clock_that_stands_still() {
    let law = broken_law(writes(), |mut writes| {
        for write in &mut writes {
            write.dot.stamp = Stamp::from_u64(1);
        }
        crdt::laws::check_merge(&writes)
    });
    assert_eq!(law, "commutative");
}

#[test]
fn laws_catch_a_relay_that_drops_deletes() {
    let law = broken_law(transfers(), |(history, mut deltas)| {
        for delta in &mut deltas {
            delta.entries.retain(|entry| entry.written.value().is_some());
        }
        crdt::laws::check_copy(&history, &deltas)
    });
    assert_eq!(law, "atomic");
}

/// Searches `cases` for a counterexample, and returns the law that it breaks.
fn broken_law<S: Strategy>(
    cases: S,
    check: impl Fn(S::Value) -> Result<(), LawViolation>,
) -> &'static str {
    let config = ProptestConfig {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(10_000)
    };
    let result = TestRunner::new(config).run(&cases, |case| Ok(check(case)?));
    let Err(TestError::Fail(_, smallest)) = result else { panic!("no law is broken: {result:?}") };
    check(smallest).expect_err("the counterexample fails again").law()
}
