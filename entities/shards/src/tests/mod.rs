//! Tests of the machine alone, on virtual time.

mod backlogs;
mod callers;
mod cleanup;
mod clocks;
mod faults;
mod formats;
mod jobs;
mod lost_commits;
mod messages;
mod model;
mod moves;
mod overload;
mod records;
mod rows;
mod runners;
mod stored_calls;
mod stores;
mod timers;
mod turns;
mod watches;
mod world;
