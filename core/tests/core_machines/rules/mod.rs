//! Tests of the laws for conflict rules: the built-in rules are lawful, and unlawful ones are
//! detected.

mod mistakes;

use std::cmp::Ordering;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ordu_core::resolution::laws::check_rule;
use ordu_core::resolution::strategies::claims;
use ordu_core::resolution::{ConflictRule, Contender, Precedence, Rank, Rule};
use ordu_core::{Config, ConfigError, IdError, wire};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config as Runs, RngAlgorithm, TestError, TestRng, TestRunner};

type Compare = fn(&Contender<'_>, &Contender<'_>) -> Ordering;

struct Named(&'static str, Compare);

impl ConflictRule for Named {
    fn name(&self) -> &str {
        self.0
    }

    fn compare(&self, a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
        (self.1)(a, b)
    }
}

const LARGEST: Named = Named("largest/1", |a, b| b.precedence.cmp(a.precedence));
/// Not antisymmetric: always prefers the other contender.
const NOT_ANTISYMMETRIC: Named = Named("polite/1", |a, b| match a == b {
    true => Ordering::Equal,
    false => Ordering::Greater,
});
/// Not transitive: rock, paper, scissors.
const NOT_TRANSITIVE: Named = Named("circle/1", |a, b| {
    let hand = |contender: &Contender<'_>| contender.precedence.first().map_or(0, |byte| byte % 3);
    match (3 + hand(a) - hand(b)) % 3 {
        0 => Ordering::Equal,
        1 => Ordering::Less,
        _ => Ordering::Greater,
    }
});

fn rules() -> [Rule; 3] {
    [Rule::oldest(), Rule::newest(), Rule::from(LARGEST)]
}

/// Returns the failure message and the smallest ranks for which `rule` breaks a law. Returns `None`
/// if the search finds no such ranks.
fn counterexample(rule: &dyn ConflictRule) -> Option<(String, Vec<Rank>)> {
    let runs = Runs { failure_persistence: None, ..Runs::default() };
    let random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let runner = &mut TestRunner::new_with_rng(runs, random);
    let found = runner.run(&claims(), |claims| Ok(check_rule(rule, &claims)?));
    match found {
        Ok(()) => None,
        Err(TestError::Fail(reason, claims)) => Some((reason.message().to_owned(), claims)),
        Err(TestError::Abort(reason)) => panic!("{reason}"),
    }
}

/// Returns `claims` in random order. Some of them can occur more than once.
fn schedules(claims: Vec<Rank>) -> impl Strategy<Value = Vec<Rank>> {
    let again = vec(any::<prop::sample::Index>(), 0..4);
    (Just(claims), again).prop_flat_map(|(claims, again)| {
        let repeated: Vec<Rank> = again.iter().map(|place| place.get(&claims).clone()).collect();
        Just([claims, repeated].concat()).prop_shuffle()
    })
}

fn pairs() -> impl Strategy<Value = [Rank; 2]> {
    claims().prop_filter_map("a single claim", |claims| claims.first_chunk().cloned())
}

proptest! {
    #[test]
    fn winner_does_not_depend_on_claim_order(
        (claims, schedule) in claims().prop_flat_map(|all| (Just(all.clone()), schedules(all)))
    ) {
        for rule in rules() {
            let better = |best, next| if rule.beats(next, best) { next } else { best };
            let winner = claims.iter().min_by(|a, b| rule.compare(a, b));
            prop_assert_eq!(schedule.iter().reduce(better), winner);
            prop_assert_eq!(schedule.iter().rev().reduce(better), winner);
        }
    }

    /// The process with more moves wins under every custom rule, even under an unlawful one.
    #[test]
    fn process_with_more_moves_wins([a, b] in pairs(), moves in 1..5_u64) {
        let mut moved = a.clone();
        (moved.moves, moved.process, moved.stamp) = (a.moves + moves, b.process, b.stamp);
        for rule in rules().into_iter().chain([NOT_ANTISYMMETRIC, NOT_TRANSITIVE].map(Rule::from)) {
            prop_assert!(rule.beats(&moved, &a) && !rule.beats(&a, &moved), "{rule:?}");
        }
    }

    /// Exactly one contender wins, even if the rule contradicts itself.
    #[test]
    fn exactly_one_contender_wins_under_any_rule([a, b] in pairs()) {
        for rule in rules().into_iter().chain([NOT_ANTISYMMETRIC, NOT_TRANSITIVE].map(Rule::from)) {
            prop_assert!(rule.beats(&a, &b) != rule.beats(&b, &a), "{rule:?}");
        }
    }

    #[test]
    fn newest_rule_reverses_only_the_origin_order([a, b] in pairs()) {
        let expected = b.origin.cmp(&a.origin).then(Rule::oldest().compare(&a, &b));
        prop_assert_eq!(Rule::newest().compare(&a, &b), expected);
    }

    #[test]
    fn precedence_survives_serialization([Rank { precedence, .. }, _] in pairs()) {
        let bytes = wire::encode(&precedence);
        prop_assert_eq!(wire::decode::<Precedence>(&bytes), Ok(precedence));
    }
}

#[test]
fn lawful_custom_rule_passes() {
    assert_eq!(counterexample(&LARGEST), None);
}

#[test]
fn rule_without_antisymmetry_is_detected() {
    let (reason, smallest) = counterexample(&NOT_ANTISYMMETRIC).unwrap();
    assert!(reason.contains("not antisymmetric"), "{reason}");
    let small = smallest.iter().all(|rank| rank.precedence.as_bytes().len() <= 1);
    assert!(small, "not minimal: {smallest:?}");
}

#[test]
fn intransitive_rule_is_detected() {
    let (reason, smallest) = counterexample(&NOT_TRANSITIVE).unwrap();
    assert!(reason.contains("not transitive"), "{reason}");
    let smallest = <[Rank; 3]>::try_from(smallest).unwrap();
    let mut hands =
        smallest.map(|rank| rank.precedence.as_bytes().first().copied().unwrap_or(0) % 3);
    hands.sort_unstable();
    assert_eq!(hands, [0, 1, 2], "one of each hand");
}

/// A rule that depends on the number of earlier calls, like a rule that prefers the first contender
/// to arrive.
const BY_ARRIVAL: Named = Named("by-arrival/1", |a, b| {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    match (a == b, CALLS.fetch_add(1, Relaxed) % 3) {
        (true, _) => Ordering::Equal,
        (false, 0) => Ordering::Less,
        (false, _) => Ordering::Greater,
    }
});

#[test]
fn stateful_rule_is_detected() {
    assert!(counterexample(&BY_ARRIVAL).is_some());
}

#[test]
fn precedence_over_64_bytes_is_rejected() {
    assert_eq!(Precedence::new(vec![1; 64]).unwrap().as_bytes(), [1; 64]);
    let refusal = IdError::TooLong { what: "precedence", bytes: 65, max: 64 };
    assert_eq!(Precedence::new(vec![1; 65]), Err(refusal));
    let hostile = wire::encode(&ordu_core::Blob::from(vec![1; 65]));
    assert!(wire::decode::<Precedence>(&hostile).is_err(), "decoding also checks the length");
}

#[test]
fn invalid_rule_names_are_rejected() {
    let address = ordu_core::Address::new("a:1").unwrap();
    let mut config = Config::new(ordu_core::NodeId::new("a").unwrap(), address);
    for name in ["oldest/1", "newest/1", "", "a\nb"] {
        config.rule = Rule::from(Named(name, LARGEST.1));
        let refusal = ConfigError::InvalidName { what: "conflict rule", name: name.into() };
        assert_eq!(config.check(), Err(refusal), "{name:?}");
    }
    config.rule = Rule::from(LARGEST);
    assert_eq!(config.check(), Ok(()));
}
