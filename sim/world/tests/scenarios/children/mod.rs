//! Children: their starts, restarts, placement and moves.

mod backoff_and_quarantines;
mod churn;
mod ends;
mod failovers;
mod generations;
mod handovers;
mod many_children;
mod moves;
mod named_children;
mod nested;
mod placements;
mod requested_restarts;
mod restrictions;
mod starts;
mod strategies;
