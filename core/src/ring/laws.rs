//! Checks that a ring is consistent.

use alloc::vec::Vec;

use crate::ring::Ring;
use crate::types::{LawViolation, NodeId, Sort as _};

/// Checks the lookups of `key`.
///
/// * `complete`: the candidates contain each member once.
/// * `owner-first`: the first candidate is the owner. Only an empty ring has none.
///
/// # Errors
///
/// Returns the first law that does not hold.
pub fn check_lookup(ring: &Ring, key: &[u8]) -> Result<(), LawViolation> {
    let candidates = Vec::from_iter(ring.candidates(key));
    let members = Vec::from_iter(ring.members().map(|(node, _)| node));
    let mut sorted = candidates.clone();
    sorted.order();
    LawViolation::unless(
        sorted == members,
        "complete",
        format_args!("the members are {members:?}, but the candidates are {candidates:?}"),
    )?;
    let owner = ring.owner(key);
    LawViolation::unless(
        owner == candidates.first().copied(),
        "owner-first",
        format_args!("the owner is {owner:?}, but the candidates are {candidates:?}"),
    )
}

/// Checks how the placement of `key` changes when members join, leave or change their weights.
///
/// * `monotone`: the unchanged members keep their order as candidates. So the key never moves from
///   one of them to another.
/// * `history-independent`: updating `before` to the members of `after` yields the same candidates
///   as `after`.
///
/// Builds one ring, and makes O(n²) comparisons for n members.
///
/// # Errors
///
/// Returns the first law that does not hold.
pub fn check_change(before: &Ring, after: &Ring, key: &[u8]) -> Result<(), LawViolation> {
    let is_unchanged = |node: &&NodeId| {
        let is_it = |(member, _): &(&NodeId, _)| member == node;
        before.members().find(is_it) == after.members().find(is_it)
    };
    let old = Vec::from_iter(before.candidates(key).filter(is_unchanged));
    let new = Vec::from_iter(after.candidates(key).filter(is_unchanged));
    LawViolation::unless(
        old == new,
        "monotone",
        format_args!("the order of the unchanged members was {old:?}, and is {new:?}"),
    )?;

    let changed = before.with_members(after.members().map(|(node, weight)| (node.clone(), weight)));
    let found = Vec::from_iter(changed.candidates(key));
    let expected = Vec::from_iter(after.candidates(key));
    LawViolation::unless(
        found == expected,
        "history-independent",
        format_args!("two rings of the same members prefer {found:?} and {expected:?}"),
    )
}
