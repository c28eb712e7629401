//! Standing: which of several copies of a child is the one in use.
//!
//! Without a merge hook, one copy's state has to go. Users already cope with a jump to an empty
//! state, because a crash causes one too. They must not also see it jump back in time when a node
//! returns. So the child continues from the first of these:
//!
//! 1. A replacement that has served, on the side of the majority.
//! 2. A replacement that has served in an even split, unless the original has served in it too.
//! 3. The original. So an untouched child survives a freeze, and a stray request on an isolated
//!    node erases nothing.
//! 4. Any other.
//!
//! A user's own rule precedes this order. A process that can merge never counts as having served,
//! because no state is at stake.
//!
//! Each copy computes its own standing, and standings are totally ordered, so any number of copies
//! agree on the winner. Copies of equal standing fall back on their [`Rank`](super::Rank), in which
//! the original comes first. The standing of a process only rises, so two processes can never both
//! conclude that they have lost.

use serde::{Deserialize, Serialize};

const ROUND_MAX: u32 = u32::MAX >> 3;

/// The part of the cluster that a node could reach. A later variant beats an earlier one.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Side {
    /// Less than half of the members.
    #[default]
    Minority,
    /// Exactly half of the members, such as one node of two.
    Half,
    /// No majority, but the process ran before the split, and has served during it.
    Incumbent,
    /// More than half of the members.
    Majority,
}

impl Side {
    /// Returns the side of `present` members among `all`.
    pub(crate) fn of(present: usize, all: usize) -> Self {
        match present.saturating_mul(2).cmp(&all) {
            core::cmp::Ordering::Less => Self::Minority,
            core::cmp::Ordering::Equal => Self::Half,
            core::cmp::Ordering::Greater => Self::Majority,
        }
    }
}

/// How strong a claim a copy of a child has to being the one in use. It moves with the state.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(from = "u32", into = "u32")]
pub(crate) struct Standing {
    /// Counts the splits and failovers that the child has been through. The copies on the two sides
    /// of one split meet in the same round.
    round: u32,
    /// The side on which the copy has entered this round.
    side: Side,
    /// Whether the copy has completed a writing method for another caller in this round.
    has_served: bool,
}

/// Each claim and each name has a standing, so it is encoded as one number: the round, two bits for
/// the side, and one for `has_served`.
impl From<Standing> for u32 {
    fn from(Standing { round, side, has_served }: Standing) -> Self {
        round << 3 | (side as Self) << 1 | Self::from(has_served)
    }
}

impl From<u32> for Standing {
    fn from(bits: u32) -> Self {
        let sides = [Side::Minority, Side::Half, Side::Incumbent, Side::Majority];
        Self { round: bits >> 3, side: sides[(bits >> 1 & 3) as usize], has_served: bits & 1 == 1 }
    }
}

impl Standing {
    /// Returns the standing of a child that is created on `side`.
    pub(crate) fn created(side: Side) -> Self {
        Self { round: 0, side, has_served: false }
    }

    /// Returns the standing of the copy that replaces this one on `side`, without its state.
    pub(crate) fn replaced(self, side: Side) -> Self {
        Self { round: self.round.saturating_add(1).min(ROUND_MAX), side, has_served: false }
    }

    /// Returns the standing of this copy once it has served.
    pub(crate) fn served(self) -> Self {
        Self { has_served: true, ..self }
    }

    /// Returns the standing of this copy once it has served in a split that has begun after its
    /// start. It meets the replacement that the other side may have started.
    pub(crate) fn defended(self) -> Self {
        self.replaced(Side::Incumbent).served()
    }

    /// Returns whether no failover or split has touched the child, so it probably has no rival.
    pub(crate) fn is_undisputed(self) -> bool {
        self.round == 0 && self.is_of_majority()
    }

    /// Returns whether the copy has entered its round on the side of the majority.
    pub(crate) fn is_of_majority(self) -> bool {
        self.side == Side::Majority
    }

    /// Returns a key by which the copy in use is the greatest. It is `None` if the copy has not
    /// served, or only in a minority.
    pub(crate) fn weight(self) -> Option<(u32, Side)> {
        (self.has_served && self.side != Side::Minority).then_some((self.round, self.side))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_of_one_split_have_the_documented_order() {
        let fresh = Standing::created(Side::Majority);
        for original in [fresh.served(), fresh.defended(), fresh.replaced(Side::Half).served()] {
            let order = [
                original.replaced(Side::Majority).served(),
                original.defended(),
                original.replaced(Side::Half).served(),
                original,
                original.replaced(Side::Minority).served(),
            ];
            assert!(order.is_sorted_by(|a, b| b.weight() < a.weight()), "{original:?}");
            assert_eq!(original.replaced(Side::Majority).weight(), None);
            assert_eq!(order.map(|it| Standing::from(u32::from(it))), order);
        }
    }
}
