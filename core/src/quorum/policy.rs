//! Quorum rules: how a node decides whether it is in the minority.

use serde::{Deserialize, Serialize};

use crate::spec::Voters;
use crate::types::{Map, NodeId};

/// The rule by which a node decides whether it has a quorum.
///
/// A member is up if it sends heartbeats, has finished joining and is not leaving. Silent members
/// are not up, but count towards the total number of members. The total excludes
/// members that have left, were evicted, or were forgotten by this node
/// ([`Config::forget_after`](crate::Config::forget_after)). The total also excludes
/// [clients](crate::Role::Client). If an operator has set a list of allowed members, the total
/// counts only the listed nodes. Listed nodes count even if they never joined.
///
/// Each rule's guarantees assume that the network splits cleanly into two sides, and that all
/// members know each other. No rule guarantees that a child never runs twice
/// ([`Mode::Quorum`](crate::Mode::Quorum)).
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
    /// The rule ignores a joining member for as long as that is heard, so adding nodes never costs
    /// a quorum. One that is silent counts, because it may finish joining on the other side of a
    /// partition.
    ///
    /// After a network partition into two sides, at most one side has a quorum, and exactly one
    /// once no member is joining. In a cluster of two
    /// members, the member with the higher node id has a quorum on its own. If this member fails,
    /// no children run. `Uniform` corresponds to Horde's `UniformQuorumDistribution`.
    Uniform,
}

/// What one node knows about a member.
///
/// To build one, start from a constant and add flags, as in `Observation::ALIVE.leaving()`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[must_use]
pub struct Observation {
    /// Whether the member is alive or suspect.
    is_reachable: bool,
    is_suspect: bool,
    is_ready: bool,
    is_leaving: bool,
    counts: bool,
}

impl Observation {
    /// The member's heartbeats are arriving.
    pub const ALIVE: Self = Self {
        is_reachable: true,
        is_suspect: false,
        is_ready: true,
        is_leaving: false,
        counts: true,
    };

    /// The member's heartbeats are overdue, so it may soon be marked as down. It still counts as
    /// up.
    pub const SUSPECT: Self = Self { is_suspect: true, ..Self::ALIVE };

    /// The member has failed, or is on the other side of a network partition.
    pub const DOWN: Self = Self::ALIVE.down();

    /// Marks the member as down. The joining, leaving and uncounted flags stay unchanged.
    pub const fn down(self) -> Self {
        Self { is_reachable: false, is_suspect: false, ..self }
    }

    /// Marks a member that is still copying the state of the cluster. [`Quorum::Uniform`] ignores
    /// it, unless it is down.
    pub const fn joining(self) -> Self {
        Self { is_ready: false, ..self }
    }

    /// Marks a member that has announced that it is leaving. [`Quorum::Uniform`] ignores it.
    pub const fn leaving(self) -> Self {
        Self { is_leaving: true, ..self }
    }

    /// Marks a client, or a node that is not on the list of allowed members. [`Quorum::Uniform`]
    /// ignores it.
    pub const fn uncounted(self) -> Self {
        Self { counts: false, ..self }
    }

    pub(super) const fn is_joining(self) -> bool {
        !self.is_ready
    }

    /// Returns whether the member is [suspect](Self::SUSPECT).
    pub const fn is_suspect(self) -> bool {
        self.is_suspect
    }
}

/// The result of a quorum rule.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Tally {
    /// Whether this node has a quorum.
    pub is_met: bool,
    /// Whether this node would have a quorum even if all suspect members were down. Children start
    /// only if this field is `true`. An isolated node marks its peers as down one by one. After the
    /// first few peers, `is_met` is still `true`. Without this field, the node would take over the
    /// children of those peers.
    pub is_met_without_suspects: bool,
    /// The number of members that are up and count toward the quorum.
    pub up: usize,
    /// The total number of members that the quorum rule counts.
    pub of: usize,
}

impl Quorum {
    /// Applies the rule to the `members` that a node knows, including that node itself. Their order
    /// does not matter. If a node occurs twice, its last observation counts.
    ///
    /// Only [`Quorum::Voters`] reads `voters`, and is never met without them. A voter that is
    /// missing from `members` is down. Takes O(n log n) time for n members.
    pub fn tally(self, members: &[(NodeId, Observation)], voters: Option<&Voters>) -> Tally {
        let mut members: Map<NodeId, Observation> = members.iter().cloned().collect();
        let (up, of) = self.count(&members, voters);
        for member in members.values_mut().filter(|member| member.is_suspect) {
            *member = member.down();
        }
        let (alive, all) = self.count(&members, voters);
        Tally { is_met: of < 2 * up, is_met_without_suspects: all < 2 * alive, up, of }
    }

    /// Returns how many of the members that the rule counts are up, and how many it counts.
    fn count(self, members: &Map<NodeId, Observation>, voters: Option<&Voters>) -> (usize, usize) {
        match self {
            Self::Voters => {
                let nodes = voters.into_iter().flat_map(|voters| &voters.nodes);
                let is_up = |node: &&NodeId| members.get(*node).is_some_and(|it| it.is_reachable);
                (nodes.clone().filter(is_up).count(), nodes.count())
            }
            Self::Uniform => {
                // Each side of a partition leaves out only its own joining members, and counts
                // those of the other side against itself. So both cannot have a majority.
                // That includes a joiner that refuses connections: a firewall does so too, and the
                // joiner may have become ready behind it.
                let staying = members.values().filter(|member| {
                    let is_arriving = member.is_reachable && !member.is_ready;
                    member.counts && !member.is_leaving && !is_arriving
                });
                let is_even = staying.clone().count().is_multiple_of(2);
                let counted = staying.skip(usize::from(is_even));
                (counted.clone().filter(|member| member.is_reachable).count(), counted.count())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::String;
    use alloc::vec::Vec;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use Quorum::Uniform;

    /// Applies `quorum` to members, of which the first five are voters. Each letter is a member:
    /// `u`p, `s`uspect, `d`own, `j`oining, `m`issing while joining, `l`eaving, `g`one silent while
    /// leaving, or a `c`lient.
    fn tally(quorum: Quorum, members: &str) -> Tally {
        let nodes = Vec::from_iter(('a'..='z').take(members.len()).flat_map(NodeId::new));
        let seen = members.chars().map(|is| Observation {
            is_reachable: !matches!(is, 'd' | 'g' | 'm'),
            is_suspect: is == 's',
            is_ready: !matches!(is, 'j' | 'm'),
            is_leaving: matches!(is, 'l' | 'g'),
            counts: is != 'c',
        });
        let seen = Vec::from_iter(nodes.iter().cloned().zip(seen));
        quorum.tally(&seen, Some(&Voters::new(nodes.iter().take(5).cloned())))
    }

    #[test]
    fn rules_count_the_right_members() {
        for (quorum, members, expected) in [
            (Uniform, "", (false, 0, 0)),
            (Uniform, "u", (true, 1, 1)),
            (Uniform, "uud", (true, 2, 3)),
            // With an even number of members, the one with the lowest id does not count.
            (Uniform, "ud", (false, 0, 1)),
            (Uniform, "du", (true, 1, 1)),
            (Uniform, "dd", (false, 0, 1)),
            (Uniform, "uudd", (false, 1, 3)),
            (Uniform, "dduu", (true, 2, 3)),
            (Uniform, "uuujjjj", (true, 3, 3)),
            (Uniform, "uuummmm", (false, 3, 7)),
            (Uniform, "uddjj", (false, 1, 3)),
            (Uniform, "ull", (true, 1, 1)),
            (Uniform, "cud", (false, 0, 1)),
            (Quorum::Voters, "cud", (true, 2, 3)),
            (Quorum::Voters, "uljdd", (true, 3, 5)),
            (Quorum::Voters, "uuddduuu", (false, 2, 5)),
        ] {
            let Tally { is_met, up, of, .. } = tally(quorum, members);
            assert_eq!((is_met, up, of), expected, "{quorum:?} of {members}");
        }
        assert_eq!(Quorum::Voters.tally(&[], None), Tally::default());
    }

    #[test]
    fn suspect_members_count_as_up() {
        for quorum in [Quorum::Voters, Uniform] {
            let tallies = ["uuusd", "uussd", "usddd"].map(|members| tally(quorum, members));
            let decisions = tallies.map(|tally| (tally.is_met, tally.is_met_without_suspects));
            assert_eq!(decisions, [(true, true), (true, false), (false, false)], "{quorum:?}");
        }
    }

    proptest! {
        /// After a clean partition, exactly one side has a quorum. There are two exceptions. With
        /// [`Quorum::Voters`], both sides may lack a quorum. If all members are leaving, no side
        /// has a quorum.
        ///
        /// Covers B35 in `tests/BEHAVIOURS.md`.
        #[test]
        fn at_most_one_side_of_split_has_quorum(
            members in vec((any::<bool>(), prop::bool::weighted(0.2)), 2..12),
        ) {
            let sides = [true, false].map(|side| {
                String::from_iter(members.iter().map(|&(at, leaves)| match (at == side, leaves) {
                    (true, true) => 'l',
                    (true, false) => 'u',
                    (false, true) => 'g',
                    (false, false) => 'd',
                }))
            });
            let met = |quorum| sides.iter().filter(|side| tally(quorum, side).is_met).count();
            let all_leave = members.iter().all(|(_, leaves)| *leaves);
            prop_assert_eq!(met(Uniform), usize::from(!all_leave));
            prop_assert!(met(Quorum::Voters) <= 1);
        }

        /// The other side may not know yet that a member has finished joining.
        #[test]
        fn joining_members_never_give_both_sides_a_quorum(
            members in vec((any::<bool>(), 0..3_usize), 2..12),
        ) {
            let has_quorum = |side| {
                let seen = members.iter().map(|&(at, progress)| {
                    if at == side { ['j', 'u', 'u'][progress] } else { ['m', 'm', 'd'][progress] }
                });
                tally(Uniform, &String::from_iter(seen)).is_met
            };
            prop_assert!(!(has_quorum(true) && has_quorum(false)));
        }

        /// If a quorum is met without the suspect members, it is still met after any of them go
        /// down. A capital letter marks a suspect that goes down.
        #[test]
        fn quorum_without_suspects_survives_their_loss(members in "(u|u|d|[sS]){1,8}") {
            for quorum in [Quorum::Voters, Uniform] {
                let [before, after] = ["s", "d"].map(|is| tally(quorum, &members.replace('S', is)));
                prop_assert!(!before.is_met_without_suspects || after.is_met, "{:?}", quorum);
            }
        }
    }
}
