//! Tests of the machine alone, on virtual time.

mod backlogs;
mod call_numbers;
mod caller_retries;
mod cleanup;
mod clocks;
mod deadly_calls;
mod deletions;
mod errors;
mod exactly_once_under_faults;
mod formats;
mod jobs;
mod lost_commits;
mod messages;
mod model;
mod moves;
mod operators;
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
