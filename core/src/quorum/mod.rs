//! Quorum rules decide which side of a network partition may keep running children.
//!
//! A [`Quorum`] turns one [`Observation`] of each member into a [`Tally`].
//!
//! ```
//! use ordu_core::NodeId;
//! use ordu_core::quorum::{Observation, Quorum};
//!
//! let mut members = [
//!     (NodeId::new("a")?, Observation::ALIVE),
//!     (NodeId::new("b")?, Observation::ALIVE),
//!     (NodeId::new("c")?, Observation::DOWN),
//! ];
//! let tally = Quorum::Uniform.tally(&members, None);
//! assert!(tally.is_met);
//! assert_eq!((tally.up, tally.of), (2, 3));
//!
//! members[1].1 = Observation::DOWN;
//! assert!(!Quorum::Uniform.tally(&members, None).is_met);
//! # Ok::<(), ordu_core::IdError>(())
//! ```
//!
//! # Laws
//!
//! * At most one side of a clean split has a quorum: [`laws::check_split`].
//! * A failure never creates a quorum, and a quorum without the suspects survives their failure:
//!   [`laws::check_failures`].
//!
//! # Limits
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
//! Only [`Mode::Exclusive`] guarantees that a child never runs on two nodes at once.

pub mod laws;
pub(crate) mod mode;
mod policy;
pub(crate) mod state;
#[cfg(feature = "proptest")]
pub mod strategies;

pub(crate) use crate::quorum::mode::*;
pub use crate::quorum::policy::{Observation, Quorum, Tally};
pub(crate) use crate::quorum::state::*;
