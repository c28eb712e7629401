//! Simulations of async code: timers, tasks, sockets, sessions, and complete nodes.

#![allow(clippy::print_stdout, reason = "a soak prints its sums")]

mod clusters;
mod counter;
mod deploys;
mod discovery;
mod entities;
mod errors;
mod harness;
#[path = "../../sim/tests/scenarios/kept_seeds.rs"]
mod kept_seeds;
mod kit;
mod links;
mod mail;
mod moves;
mod own_shell;
mod releases;
mod replays;
mod rules;
mod runtime;
mod stress;
