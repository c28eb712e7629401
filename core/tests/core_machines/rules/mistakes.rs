//! Plausible mistakes in conflict rules, which 256 cases must find, and similar correct rules.

use std::cmp::Ordering;

use ordu_core::resolution::laws::check_rule;
use ordu_core::resolution::strategies::{claims, claims_with};
use ordu_core::resolution::{Contender, Rank};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{RngSeed, TestError, TestRunner};

use super::{Compare, Named};

fn millis(contender: &Contender<'_>) -> u64 {
    contender.origin.stamp.wall().as_millis()
}

fn text<'a>(contender: &Contender<'a>) -> &'a str {
    std::str::from_utf8(contender.precedence).unwrap_or("")
}

/// The oldest wins, but within 250 ms of clock skew the one with fewer takeovers wins.
///
/// Wrong: as (ms, takeovers), (400, 0) beats (200, 1), which beats (0, 2), which beats (400, 0).
fn skew_tolerant(a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
    if millis(a).abs_diff(millis(b)) <= 250 {
        a.takeovers.cmp(&b.takeovers)
    } else {
        millis(a).cmp(&millis(b))
    }
}

/// The oldest wins, unless it is more than a week older than its rival and thus stale.
///
/// Wrong: day 0 beats day 5, which beats day 10, which beats day 0.
fn stale_after_a_week(a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
    let order = a.origin.cmp(&b.origin);
    if millis(a).abs_diff(millis(b)) > 7 * 86_400_000 { order.reverse() } else { order }
}

/// The lowest load, a little-endian `f64`, wins. Rounding noise is ignored, and an invalid load
/// counts as full.
///
/// Wrong: 0.5 ties with 0.5000007, which ties with 0.5000014, but 0.5 beats 0.5000014.
fn lowest_load(a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
    let load = |contender: &Contender<'_>| {
        contender
            .precedence
            .try_into()
            .ok()
            .map(f64::from_le_bytes)
            .filter(|load| (0.0..=1.0).contains(load))
            .unwrap_or(1.0)
    };
    let (a, b) = (load(a), load(b));
    if (a - b).abs() < 1e-6 { Ordering::Equal } else { a.total_cmp(&b) }
}

/// The latest epoch, a big-endian `u32` that may wrap around, wins.
///
/// Wrong: 0x6000_0000 beats 0, which beats 0xC000_0000, which beats 0x6000_0000.
fn latest_epoch(a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
    let epoch =
        |contender: &Contender<'_>| contender.precedence.try_into().map_or(0, u32::from_be_bytes);
    (epoch(b).wrapping_sub(epoch(a)) as i32).cmp(&0)
}

/// The oldest wins, by the sign of the difference, as in a C comparator.
///
/// Wrong: the cast overflows after about 25 days. Day 0 beats day 20, which beats day 40, which
/// beats day 0.
fn oldest_by_difference(a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
    ((millis(a) as i64 - millis(b) as i64) as i32).cmp(&0)
}

/// The highest score, a big-endian `f64`, wins.
///
/// Wrong: NaN ties with both 1.0 and 2.0, but 2.0 beats 1.0.
fn best_score(a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
    let score =
        |contender: &Contender<'_>| contender.precedence.try_into().map_or(0.0, f64::from_be_bytes);
    score(b).partial_cmp(&score(a)).unwrap_or(Ordering::Equal)
}

/// The highest version "major.minor.patch" wins. Other labels are compared as text.
///
/// Wrong: "1.10.0" beats "1.9.0", which beats "1.5.0-rc1", which beats "1.10.0".
fn newest_release(a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
    let version = |contender: &Contender<'_>| -> Option<[u32; 3]> {
        let parts: Option<Vec<u32>> =
            text(contender).split('.').map(|part| part.parse().ok()).collect();
        parts?.try_into().ok()
    };
    match (version(a), version(b)) {
        (Some(a), Some(b)) => b.cmp(&a),
        _ => b.precedence.cmp(a.precedence),
    }
}

/// The process marked "primary" wins, and otherwise the oldest.
///
/// Wrong: if both are marked "primary", each beats the other.
fn primary_wins(a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
    match (text(a), text(b)) {
        ("primary", _) => Ordering::Less,
        (_, "primary") => Ordering::Greater,
        _ => a.origin.cmp(&b.origin),
    }
}

/// The precedence is a tenant id of 16 bytes and a revision of 4. Within a tenant the highest
/// revision wins, and otherwise the oldest.
///
/// Wrong: as (tenant, revision, ms), (A, 1, 0) beats (B, 1, 1), which beats (A, 2, 2), which beats
/// (A, 1, 0).
fn tenant_revision(a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
    let (x, y) = (a.precedence, b.precedence);
    if x.len() == 20 && y.len() == 20 && x[..16] == y[..16] {
        y[16..].cmp(&x[16..])
    } else {
        a.origin.cmp(&b.origin)
    }
}

/// A child with ten or more takeovers loses against one that never failed. Otherwise the oldest
/// wins.
///
/// Wrong: as (ms, takeovers), (0, 10) beats (1, 1), which beats (2, 0), which beats (0, 10).
fn flapping_loses(a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
    match (a.takeovers, b.takeovers) {
        (0, 10..) => Ordering::Less,
        (10.., 0) => Ordering::Greater,
        _ => a.origin.cmp(&b.origin),
    }
}

/// The earliest minute wins, and then the fewest takeovers.
///
/// Correct: fixed buckets, unlike tolerances, are transitive.
fn earliest_minute(a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
    (millis(a) / 60_000, a.takeovers).cmp(&(millis(b) / 60_000, b.takeovers))
}

/// The highest score, a big-endian `f64`, wins.
///
/// Correct: `total_cmp` also orders NaN.
fn best_total_score(a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
    let score =
        |contender: &Contender<'_>| contender.precedence.try_into().map_or(0.0, f64::from_be_bytes);
    score(b).total_cmp(&score(a))
}

/// "primary" wins, then the highest decimal number, then anything else.
///
/// Correct: each contender has a key that does not depend on its rival.
fn primary_then_number(a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
    let key = |contender: &Contender<'_>| {
        (text(contender) == "primary", text(contender).parse::<u64>().ok())
    };
    key(b).cmp(&key(a))
}

/// The oldest wins, but within half a second the highest precedence wins.
///
/// Wrong: as (ms, precedence), (600, 3) beats (300, 2), which beats (0, 1), which beats (600, 3).
fn clearly_older(a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
    if millis(a).abs_diff(millis(b)) < 500 {
        b.precedence.cmp(a.precedence)
    } else {
        millis(a).cmp(&millis(b))
    }
}

/// Returns the shrunk claims on which `compare` breaks a law, if 256 cases contain any.
fn search(compare: Compare, claims: impl Strategy<Value = Vec<Rank>>) -> Option<Vec<Rank>> {
    let config = ProptestConfig {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(0),
        ..ProptestConfig::with_cases(256)
    };
    let rule = Named("rule/1", compare);
    match TestRunner::new(config).run(&claims, |claims| Ok(check_rule(&rule, &claims)?)).err()? {
        TestError::Fail(_, claims) => {
            assert!(check_rule(&rule, &claims).is_err() && claims.len() <= 3, "{claims:?}");
            Some(claims)
        }
        TestError::Abort(reason) => panic!("{reason}"),
    }
}

#[test]
fn wrong_rules_fail_with_small_counterexamples() {
    const DAY: u64 = 86_400_000;
    let rules: [(Compare, u64, usize); 10] = [
        (clearly_older, 1_000, 1),
        (skew_tolerant, 500, 0),
        (stale_after_a_week, 14 * DAY, 0),
        (oldest_by_difference, 100 * DAY, 0),
        (flapping_loses, 2, 0),
        (lowest_load, 0, 8),
        (latest_epoch, 0, 4),
        (best_score, 0, 8),
        (newest_release, 0, 8),
        (tenant_revision, 2, 20),
    ];
    for (index, (rule, millis_max, bytes_max)) in rules.into_iter().enumerate() {
        let smallest = search(rule, claims()).unwrap_or_else(|| panic!("rule {index} passes"));
        for contender in smallest.iter().map(Rank::contender) {
            let is_small = millis(&contender) <= millis_max
                && contender.precedence.len() <= bytes_max
                && contender.takeovers <= 20;
            assert!(is_small, "rule {index}: {contender:?}");
        }
    }
}

#[test]
fn own_strategy_supplies_special_values() {
    let roles = claims_with(select(vec!["backup", "primary", "7"]));
    let smallest = search(primary_wins, &roles).unwrap();
    assert!(smallest.iter().map(|rank| rank.precedence.as_bytes()).eq([b"primary"]));
    assert_eq!(search(primary_then_number, &roles), None);
}

#[test]
fn own_strategy_yields_close_values_and_never_leaves_its_range() {
    let roughly_highest: Compare = |a, b| {
        let [a, b] = [a, b].map(|rival| u64::from_be_bytes(rival.precedence.try_into().unwrap()));
        assert!(1_000 <= a.min(b));
        if a.abs_diff(b) <= 10 { Ordering::Equal } else { b.cmp(&a) }
    };
    assert!(
        search(roughly_highest, claims_with((1_000_u64..).prop_map(u64::to_be_bytes))).is_some()
    );
    let loads =
        (0..1_000_000_000).prop_map(|billionths| (f64::from(billionths) / 1e9).to_le_bytes());
    assert!(search(lowest_load, claims_with(loads)).is_some());
}

#[test]
fn correct_rules_pass() {
    for rule in [earliest_minute, best_total_score, primary_then_number] {
        assert_eq!(search(rule, claims()), None);
    }
}
