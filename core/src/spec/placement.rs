//! The choice of a placement strategy, as the specification of a child stores it.

use alloc::string::String;

use serde::{Deserialize, Serialize};

/// The strategy that chooses one of the members that can run a child.
///
/// With `Ring`, each member computes the placement locally. Any other strategy is normally called
/// only by the *ring owner*: the member that `Ring` would choose. The ring owner announces the
/// strategy's choice to the other members, and the chosen member runs the child. This announcement
/// adds one network delay to the start of the child.
///
/// If the chosen member can no longer run the child, the ring owner calls the strategy again.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Placement {
    /// Consistent hashing. Chooses the first member on the hash ring that can run the child. The
    /// search starts at the hash of `ChildSpec::placement_key`. Each member's share of the children
    /// is proportional to its weight. When a member joins or leaves, only its own share of the
    /// children moves.
    #[default]
    Ring,
    /// A random member, chosen with a probability proportional to its weight.
    Random,
    /// Consistent hashing with bounded loads: like `Ring`, but skips members that already have too
    /// many children. If several nodes place children at the same time, a member can exceed the
    /// bound by a few children.
    #[non_exhaustive]
    Bounded {
        /// Maximum number of children on a member, as a percentage of the member's fair share. A
        /// member's fair share of all children is proportional to its weight. Values below 100
        /// count as 100.
        percent: u16,
    },
    /// Chooses the member that has the fewest children with the same `ChildSpec::placement_key` as
    /// this child. In a tie, the member that comes first on the consistent-hash ring wins.
    ///
    /// A child without a placement key is placed as with `Ring`. The spread can be uneven, because
    /// nodes that place children at the same time may choose the same member. Running children are
    /// not rebalanced.
    #[non_exhaustive]
    Spread {
        /// The key of a label, for example `zone`. Members with the same value of the label form a
        /// group. All members without the label form one more group. Children are spread over the
        /// groups first, and then over the members of a group. If `label` is `None`, children are
        /// spread over members only.
        label: Option<String>,
    },
    /// The user-defined strategy with this name. The child runs only on members that have
    /// registered a strategy with this name.
    User(String),
    /// For the child `number` of a set of up to 1,024, such as a pool of workers. Each member gets
    /// its exact share of the set, by its weight. A change of the members moves more children than
    /// with `Ring`.
    Even {
        /// The position of the child in the set, from 0.
        number: u32,
        /// The size of the set, if it never changes, as with shards. Fewer children then move when
        /// the members change. The table is that of Maglev (Eisenbud et al., 2016).
        count: Option<u32>,
    },
}

impl Placement {
    /// Returns [`Bounded`](Self::Bounded) with the given `percent`. 125 is a usual value.
    pub const fn bounded(percent: u16) -> Self {
        Self::Bounded { percent }
    }

    /// Returns [`Even`](Self::Even) for a set that can grow and shrink. For any `n`, the children
    /// of one kind with the numbers below `n` are spread evenly, so a change of `n` moves none.
    pub const fn even(number: u32) -> Self {
        Self::Even { number, count: None }
    }

    /// Returns [`Spread`](Self::Spread) without a label.
    pub const fn spread() -> Self {
        Self::Spread { label: None }
    }

    /// Returns [`Spread`](Self::Spread) with the label `key`.
    pub fn spread_over(key: impl Into<String>) -> Self {
        Self::Spread { label: Some(key.into()) }
    }

    /// Returns whether this is [`Ring`](Self::Ring).
    pub const fn is_ring(&self) -> bool {
        matches!(self, Self::Ring)
    }
}
