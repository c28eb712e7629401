//! Placement: which members can run a child, and in which order they are preferred.

pub(crate) mod candidates;
mod moves;

pub use crate::placement::moves::{Cordon, CordonView, Move, MovePlan, Rebalance};
pub use crate::spec::{
    Candidate, Choice, Exclusion, Fitness, Placement, PlacementStrategy, Requirement,
    UserStrategies,
};
