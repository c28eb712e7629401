//! Resolution of duplicate names: which of several processes keeps a name or a child.
//!
//! During a network partition, processes on different sides can register the same name. Each
//! process has a [`Rank`]. When the partition heals, every node sorts the ranks by the same
//! [`Rule`], so the nodes agree on the winner without a vote. Implement [`ConflictRule`] to define
//! your own order.
//!
//! ```
//! use ordu_core::resolution::{Rank, Rule};
//! use ordu_core::{Incarnation, MemberId, NodeId, ProcessId, Stamp, WallTime};
//!
//! let mut claims = Vec::new();
//! for (node, spawned_ms) in [("a", 2_000), ("b", 1_000), ("c", 3_000)] {
//!     let member_id = MemberId::new(NodeId::new(node)?, Incarnation { counter: 1, nonce: 7 });
//!     let spawned = Stamp::first_of(WallTime::from_millis(spawned_ms));
//!     claims.push(Rank::new(ProcessId { member_id, number: 1 }, spawned));
//! }
//!
//! Rule::oldest().sort(&mut claims);
//! assert_eq!(claims[0].process.node().as_str(), "b");
//! Rule::newest().sort(&mut claims);
//! assert_eq!(claims[0].process.node().as_str(), "c");
//! # Ok::<(), ordu_core::IdError>(())
//! ```
//!
//! This module only picks the winner. A [`Node`](crate::Node) also stops the losers, and passes
//! their states to the winner.
//!
//! # Laws
//!
//! * A custom rule must be a total preorder: [`laws::check_rule`].
//! * The winner depends neither on the order in which claims arrive, nor on which losers a node
//!   knows: [`laws::check_winner`].

pub mod laws;
mod rank;
mod rule;
mod standing;
#[cfg(feature = "proptest")]
pub mod strategies;

pub use crate::resolution::rank::{Origin, Rank};
pub use crate::resolution::rule::{ConflictRule, Contender, Precedence, Rule};
pub(crate) use crate::resolution::standing::{Side, Standing};
