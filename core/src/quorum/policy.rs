//! Quorum rules: how a node decides whether it is in the minority.
//!
//! Each node applies the rule to the members from which it receives heartbeats. If the network
//! splits cleanly into two sides, at most one side has a quorum. With either quorum rule, two nodes
//! can still run the same child in these cases:
//!
//! * If frames are lost in only one direction, a node can hear members that do not hear it. That
//!   node keeps its quorum, and its children keep running. The other members consider the node
//!   down, and start the same children elsewhere. A single broken link has no effect if other
//!   members can relay heartbeats in both directions.
//! * The two sides detect a partition at different times, so one side can start a child before the
//!   other side has stopped it.
//! * During a partition, a side can gain new members, or forget silent members
//!   (`Config::forget_after`). The two sides then apply the rule to different sets of members. As a
//!   result, both sides can have a quorum.
//!
//! Only [`Mode::Exclusive`](crate::Mode::Exclusive) guarantees that a child never runs on two nodes
//! at once.

use serde::{Deserialize, Serialize};

use crate::spec::Voters;
use crate::types::NodeId;

/// The rule by which a node decides whether it has a quorum.
///
/// A member is up if it sends heartbeats, has finished joining and is not leaving. Silent and
/// joining members are not up, but count towards the total number of members. The total excludes
/// members that have left, were evicted, or were forgotten by this node
/// ([`Config::forget_after`](crate::Config::forget_after)). The total also excludes
/// [clients](crate::Role::Client). If an operator has set a list of allowed members, the total
/// counts only the listed nodes. Listed nodes count even if they never joined.
///
/// Each rule's guarantees assume that the network splits cleanly into two sides, and that all
/// members know each other. No rule guarantees that a child never runs twice
/// ([`Mode::Stopping`](crate::Mode::Stopping)).
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Quorum {
    /// The node must receive heartbeats from more than half of
    /// [`Config::voters`](crate::Config::voters). If the node is a voter, it also counts itself.
    ///
    /// After a network split, at most one side has a quorum. This holds even if members join or
    /// leave, because the voters stay the same. No side has a quorum if each side has half of the
    /// voters, or if half of the voters are down.
    Voters,
    /// More than half of the members must be up. The rule ignores members that are leaving. If the
    /// number of remaining members is even, the rule also ignores the one with the lowest node id,
    /// to prevent a tie.
    ///
    /// After a network partition into two sides, exactly one side has a quorum. In a cluster of two
    /// members, the member with the higher node id has a quorum on its own. If this member fails,
    /// no children run. `Uniform` corresponds to Horde's `UniformQuorumDistribution`.
    Uniform,
}

/// A member as this node sees it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct ObservedMember<'a> {
    pub(crate) node: &'a NodeId,
    /// Whether the member is alive or suspect.
    pub(crate) is_reachable: bool,
    /// Whether the member has been silent for so long that it may soon be marked down.
    pub(crate) is_suspect: bool,
    /// Whether the member has copied the cluster's state after joining.
    pub(crate) is_ready: bool,
    pub(crate) is_leaving: bool,
    /// Whether the member counts towards the cluster size. Clients do not count, nor do nodes that
    /// are missing from the list of allowed members.
    pub(crate) counts: bool,
}

/// The result of a quorum rule.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// Whether this node has a quorum.
    pub(crate) is_met: bool,
    /// Whether this node would have a quorum even if all suspect members were down. Children start
    /// only if this field is `true`. An isolated node marks its peers as down one by one. After the
    /// first few peers, `is_met` is still `true`. Without this field, the node would take over the
    /// children of those peers.
    pub(crate) is_met_without_suspects: bool,
    /// The number of members that are up and count toward the quorum.
    pub(crate) up: usize,
    /// The total number of members that the quorum rule counts.
    pub(crate) of: usize,
}

impl Quorum {
    /// Checks whether the members in `seen` meet this quorum rule. `seen` must be sorted by id.
    pub(crate) fn tally(self, seen: &[ObservedMember<'_>], voters: Option<&Voters>) -> Tally {
        debug_assert!(seen.is_sorted_by_key(|member| member.node), "members are sorted by id");
        let (is_met, up, of) = self.count(seen, voters, |member| member.is_reachable);
        let is_alive = |member: &ObservedMember<'_>| member.is_reachable && !member.is_suspect;
        let (is_met_without_suspects, ..) = self.count(seen, voters, is_alive);
        Tally { is_met, is_met_without_suspects, up, of }
    }

    /// Returns the fields `(is_met, up, of)` of a `Tally`: whether this node has a quorum, how many
    /// members are up, and out of how many. `is_here` tells whether a member is on this node's side
    /// of a partition.
    fn count(
        self,
        seen: &[ObservedMember<'_>],
        voters: Option<&Voters>,
        is_here: impl Fn(&ObservedMember<'_>) -> bool,
    ) -> (bool, usize, usize) {
        match self {
            Self::Voters => {
                let Some(voters) = voters else { return (false, 0, 0) };
                let heard = seen.iter().filter(|member| voters.nodes.contains(member.node));
                let up = heard.filter(|member| is_here(member)).count();
                (voters.majority() <= up, up, voters.nodes.len())
            }
            Self::Uniform => {
                let stay = seen.iter().filter(|member| member.counts && !member.is_leaving);
                let rest = stay.clone().skip(usize::from(stay.count().is_multiple_of(2)));
                let of = rest.clone().count();
                let up = rest.filter(|member| member.is_ready && is_here(member)).count();
                (of < 2 * up, up, of)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::vec::Vec;

    use proptest::prelude::*;

    use super::*;

    /// The state of a member, as seen from one side of a network split.
    #[derive(Clone, Copy, Debug, Eq, PartialEq)]
    enum MemberState {
        Up,
        Suspect,
        Down,
        Joining,
        Leaving,
    }
    use MemberState::{Down, Joining, Leaving, Suspect, Up};

    fn names(count: usize) -> Vec<NodeId> {
        (0..count).map(|number| NodeId::new(format!("n{number:02}")).unwrap()).collect()
    }

    fn seen<'a>(names: &'a [NodeId], are: &[MemberState]) -> Vec<ObservedMember<'a>> {
        let member = |(node, is): (&'a NodeId, &MemberState)| ObservedMember {
            node,
            is_reachable: *is != Down,
            is_suspect: *is == Suspect,
            is_ready: *is != Joining,
            is_leaving: *is == Leaving,
            counts: true,
        };
        names.iter().zip(are).map(member).collect()
    }

    fn tally(quorum: Quorum, are: &[MemberState]) -> Tally {
        let names = names(are.len());
        let voters = Voters::new(names.iter().take(5).cloned());
        quorum.tally(&seen(&names, are), Some(&voters))
    }

    fn counts(quorum: Quorum, are: &[MemberState]) -> (bool, usize, usize) {
        let Tally { is_met, up, of, .. } = tally(quorum, are);
        (is_met, up, of)
    }

    fn is_met(quorum: Quorum, are: &[MemberState]) -> bool {
        tally(quorum, are).is_met
    }

    #[test]
    fn uniform_ignores_lowest_of_even_number() {
        let uniform = Quorum::Uniform;
        assert!(!is_met(uniform, &[Up, Down]), "of two members, the higher name decides");
        assert!(is_met(uniform, &[Down, Up]));
        assert!(is_met(uniform, &[Up]));
        assert!(!is_met(uniform, &[Down, Down]));
        assert!(!is_met(uniform, &[]));
        assert_eq!(counts(uniform, &[Up, Up, Down]), (true, 2, 3));
        assert_eq!(counts(uniform, &[Up, Up, Down, Down]), (false, 1, 3));
        assert_eq!(counts(uniform, &[Down, Down, Up, Up]), (true, 2, 3));
        assert!(
            !is_met(uniform, &[Up, Joining, Joining]),
            "joining members count towards the total"
        );
        assert!(is_met(uniform, &[Up, Leaving, Leaving]), "leaving members do not count");
    }

    #[test]
    fn suspect_members_count_as_up() {
        for quorum in [Quorum::Voters, Quorum::Uniform] {
            let decision = |are: &[MemberState]| {
                let Tally { is_met, is_met_without_suspects, .. } = tally(quorum, are);
                (is_met, is_met_without_suspects)
            };
            assert_eq!(decision(&[Up, Up, Up, Suspect, Down]), (true, true), "{quorum:?}");
            assert_eq!(decision(&[Up, Up, Suspect, Suspect, Down]), (true, false), "{quorum:?}");
            assert_eq!(decision(&[Up, Suspect, Down, Down, Down]), (false, false), "{quorum:?}");
        }
    }

    #[test]
    fn voters_rule_counts_clients_and_leaving_members() {
        let by_voters = Quorum::Voters;
        assert!(is_met(by_voters, &[Up, Leaving, Joining, Down, Down]));
        assert!(!is_met(by_voters, &[Up, Up, Down, Down, Down, Up, Up, Up]));
        let names = names(3);
        let mut members = seen(&names, &[Up, Up, Down]);
        members[0].counts = false;
        let voters = Voters::new(names.iter().cloned());
        assert!(by_voters.tally(&members, Some(&voters)).is_met);
        assert!(!Quorum::Uniform.tally(&members, Some(&voters)).is_met, "clients do not count");
        assert_eq!(by_voters.tally(&members, None), Tally::default());
    }

    proptest! {
        /// Behaviour B35 in `BEHAVIOURS.md`: after a clean partition, exactly one side has a
        /// quorum. There are two exceptions. With [`Quorum::Voters`], both sides may lack a quorum.
        /// If all members are leaving, no side has a quorum.
        #[test]
        fn at_most_one_side_of_split_has_quorum(
            members in prop::collection::vec((any::<bool>(), prop::bool::weighted(0.2)), 2..12),
        ) {
            let side = |is_left: bool| -> Vec<MemberState> {
                let is = |&(left, leaves): &(bool, bool)| match (left == is_left, leaves) {
                    (true, true) => Leaving,
                    (true, false) => Up,
                    (false, _) => Down,
                };
                members.iter().map(is).collect()
            };
            let names = names(members.len());
            let voters = Voters::new(names.iter().take(5).cloned());
            let sees = |is_left: bool| {
                let mut members_seen = seen(&names, &side(is_left));
                // Both sides of the partition know which members are leaving.
                for (seen, (_, leaves)) in members_seen.iter_mut().zip(&members) {
                    seen.is_leaving = *leaves;
                }
                members_seen
            };
            let sides = |quorum: Quorum| {
                let may = |is_left| quorum.tally(&sees(is_left), Some(&voters)).is_met;
                usize::from(may(true)) + usize::from(may(false))
            };
            let all_leave = members.iter().all(|(_, leaves)| *leaves);
            let expected = usize::from(!all_leave);
            prop_assert_eq!(sides(Quorum::Uniform), expected);
            prop_assert!(sides(Quorum::Voters) <= 1);
        }

        /// If a quorum is met without the suspect members, it is still met after any of them go
        /// down.
        #[test]
        fn quorum_without_suspects_survives_their_loss(
            members in prop::collection::vec((0..4_u8, any::<bool>()), 1..9),
        ) {
            let names = names(members.len());
            let voters = Voters::new(names.iter().take(5).cloned());
            let tally = |quorum: Quorum, fall: bool| {
                let are: Vec<MemberState> = members
                    .iter()
                    .map(|(is, falls)| match is {
                        0 if fall && *falls => Down,
                        0 => Suspect,
                        1 => Down,
                        _ => Up,
                    })
                    .collect();
                quorum.tally(&seen(&names, &are), Some(&voters))
            };
            for quorum in [Quorum::Voters, Quorum::Uniform] {
                if tally(quorum, false).is_met_without_suspects {
                    prop_assert!(tally(quorum, true).is_met, "{:?}", quorum);
                }
            }
        }
    }
}
