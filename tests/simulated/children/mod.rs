//! Children: their starts, restarts, placement and moves.

pub(crate) mod deploys;
mod moves;
