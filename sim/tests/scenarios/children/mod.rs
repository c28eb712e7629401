//! Children: their starts, restarts, placement and moves.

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
mod quarantines;
mod restarts;
mod restrictions;
mod starts;
mod strategies;
