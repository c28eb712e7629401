//! Checks that a conflict rule lets all nodes agree on a winner.

use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::resolution::{ConflictRule, Contender, Rank, Rule};
use crate::types::LawViolation;

/// Checks that `rule` is a total preorder on `ranks`. Different contenders may be equal.
///
/// * `reflexive`: a contender is equal to itself.
/// * `deterministic`: a repeated comparison has the same result.
/// * `antisymmetric`: swapped arguments reverse the result.
/// * `transitive`: if `a` beats `b`, and `b` beats `c`, then `a` beats `c`. Ties carry over too.
///
/// Makes O(n³) comparisons for n ranks. A cycle needs at least three.
///
/// # Errors
///
/// Returns the first law that does not hold.
pub fn check_rule(rule: &dyn ConflictRule, ranks: &[Rank]) -> Result<(), LawViolation> {
    let contenders: Vec<Contender<'_>> = ranks.iter().map(Rank::contender).collect();
    for a in &contenders {
        LawViolation::unless(
            rule.compare(a, a).is_eq(),
            "reflexive",
            format_args!("a contender must be equal to itself\na = {a:?}"),
        )?;
        for b in &contenders {
            let order = rule.compare(a, b);
            LawViolation::unless(
                order == rule.compare(a, b),
                "deterministic",
                format_args!("one comparison has two results\na = {a:?}\nb = {b:?}"),
            )?;
            LawViolation::unless(
                order == rule.compare(b, a).reverse(),
                "antisymmetric",
                format_args!("the winner depends on which comes first\na = {a:?}\nb = {b:?}"),
            )?;
            for c in contenders.iter().filter(|c| order.is_le() && rule.compare(b, c).is_le()) {
                let orders = [order, rule.compare(b, c), rule.compare(a, c)];
                let [first, second, third] = orders.map(verb);
                LawViolation::unless(
                    orders[2] == orders[0].then(orders[1]),
                    "transitive",
                    format_args!(
                        "a {first} b, and b {second} c, but a {third} c\n\
                         a = {a:?}\nb = {b:?}\nc = {c:?}"
                    ),
                )?;
            }
        }
    }
    Ok(())
}

/// Says how a contender fares if a rule puts it in this `order` to another one.
fn verb(order: Ordering) -> &'static str {
    match order {
        Ordering::Less => "beats",
        Ordering::Equal => "ties with",
        Ordering::Greater => "loses to",
    }
}

/// Checks that all nodes choose the same winner among `claims`, the ranks of different processes.
///
/// * `order-independent`: each rotation of the claims, and its reverse, has the same winner.
/// * `stable`: the winner beats each loser, so it also wins on a node that knows fewer of them.
///
/// Sorts the n claims 2n + 1 times.
///
/// # Errors
///
/// Returns the first law that does not hold.
pub fn check_winner(rule: &Rule, claims: &[Rank]) -> Result<(), LawViolation> {
    let mut sorted = claims.to_vec();
    rule.sort(&mut sorted);
    let Some((winner, losers)) = sorted.split_first() else { return Ok(()) };
    let mut rotated = Vec::from_iter(claims);
    for _ in claims {
        rotated.rotate_left(1);
        let reversed = rotated.iter().rev().copied().collect();
        for mut arrivals in [rotated.clone(), reversed] {
            rule.sort(&mut arrivals);
            let other = arrivals[0];
            LawViolation::unless(
                other == winner,
                "order-independent",
                format_args!("the same claims have two winners\na = {winner:?}\nb = {other:?}"),
            )?;
        }
    }
    for loser in losers {
        LawViolation::unless(
            rule.beats(winner, loser),
            "stable",
            format_args!("a wins among all, but not against b\na = {winner:?}\nb = {loser:?}"),
        )?;
    }
    Ok(())
}
