//! Children: their starts, restarts, placement and moves.

mod lifecycle;
mod placements;
mod planned_moves;
mod starts_and_ends;
