//! Checks that a quorum rule is safe under splits and failures.

use alloc::vec::Vec;

use crate::quorum::{Observation, Quorum};
use crate::spec::Voters;
use crate::types::{LawViolation, NodeId};

/// Checks a clean split of `members` into the nodes of `side` and the rest. Each side sees the
/// other as down.
///
/// * `exclusive`: at most one side has a quorum.
/// * `available`: under [`Quorum::Uniform`], one side has a quorum if the rule counts any members,
///   all of them were up before the partition, and none was joining.
///
/// # Errors
///
/// Returns the first law that does not hold.
pub fn check_split(
    quorum: Quorum,
    members: &[(NodeId, Observation)],
    voters: Option<&Voters>,
    side: &[NodeId],
) -> Result<(), LawViolation> {
    let inside = quorum.tally(&with_down(members, |node, _| !side.contains(node)), voters);
    let outside = quorum.tally(&with_down(members, |node, _| side.contains(node)), voters);
    LawViolation::unless(
        !(inside.is_met && outside.is_met),
        "exclusive",
        format_args!("{side:?} has {inside:?}, and the rest has {outside:?}"),
    )?;
    let whole = quorum.tally(members, voters);
    let is_settled = members.iter().all(|(_, member)| !member.is_joining());
    let must_continue =
        quorum == Quorum::Uniform && is_settled && 0 < whole.of && whole.up == whole.of;
    LawViolation::unless(
        !must_continue || inside.is_met || outside.is_met,
        "available",
        format_args!("{side:?} has {inside:?}, and the rest has {outside:?}"),
    )
}

/// Checks how failures of `members` affect a quorum.
///
/// * `monotone`: the failure of a member never creates a quorum.
/// * `predictive`: `is_met_without_suspects` tells whether the quorum survives the failure of all
///   suspects.
///
/// Applies the rule once for each member.
///
/// # Errors
///
/// Returns the first law that does not hold.
pub fn check_failures(
    quorum: Quorum,
    members: &[(NodeId, Observation)],
    voters: Option<&Voters>,
) -> Result<(), LawViolation> {
    let before = quorum.tally(members, voters);
    for (failed, _) in members {
        let after = quorum.tally(&with_down(members, |node, _| node == failed), voters);
        LawViolation::unless(
            before.is_met || !after.is_met,
            "monotone",
            format_args!("the failure of {failed} turns {before:?} into {after:?}"),
        )?;
    }
    let after = quorum.tally(&with_down(members, |_, member| member.is_suspect()), voters);
    LawViolation::unless(
        before.is_met_without_suspects == after.is_met,
        "predictive",
        format_args!("the failure of the suspects turns {before:?} into {after:?}"),
    )
}

fn with_down(
    members: &[(NodeId, Observation)],
    is_down: impl Fn(&NodeId, Observation) -> bool,
) -> Vec<(NodeId, Observation)> {
    let mut members = members.to_vec();
    for (node, observation) in &mut members {
        if is_down(node, *observation) {
            *observation = observation.down();
        }
    }
    members
}
