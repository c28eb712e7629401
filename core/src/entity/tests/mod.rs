//! Tests of the machine alone, on virtual time.

mod callers;
mod cleanup;
mod faults;
mod model;
mod moves;
mod overload;
mod records;
mod rows;
mod stores;
mod timers;
mod turns;
mod world;
