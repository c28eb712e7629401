//! Children: their starts, restarts, placement and moves.

mod failing_starts;
mod kept_states;
mod lifecycle;
mod placements;
mod planned_moves;
mod repeated_ensure;
mod scale;
mod settings;
mod starts_and_ends;
mod stop_hooks;
mod succession;
mod timers;
