//! The simulator with which Ordu tests its own state machine. To test your processes, use
//! [`ordu_sim`] instead.
//!
//! A [`World`] contains several machines and the network between them. Each machine has a node of
//! `ordu-core`, its own clocks and simulated processes. The network can delay, lose and repeat
//! frames, and links can be cut. The world is a single value that runs in one thread on virtual
//! time. One hour of a cluster takes a few seconds, and the same seed always produces the same run.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use ordu_sim::{N1, seeds};
//! use ordu_world::{World, named};
//!
//! for seed in seeds(20) {
//!     let mut world = World::new(seed, 3);
//!     let cart = world.start_child(N1, named("counter", "cart")).expect("the name is free");
//!
//!     // Wherever the cart runs, the machine dies.
//!     let first = world.running_child(cart.child)[0];
//!     world.kill(first);
//!     world.run_until_converged(Duration::from_secs(10));
//!
//!     // It runs again, once, and somewhere else.
//!     assert_eq!(world.running_child(cart.child).len(), 1);
//!     assert_ne!(world.running_child(cart.child)[0], first);
//! }
//! ```
//!
//! # Two tiers
//!
//! A [`World`] drives the state machines alone, step by step. Every promise is checked at every
//! step, every fault is available, and thousands of clusters take minutes. Before and after the
//! faults, a sequential [model] checks each answer:
//!
//! ```text
//! cargo run --release -p ordu-world -- soak --seeds 1000
//! ```
//!
//! A world does not cover the shell: tasks, mailboxes, timers, sockets and cryptography. For those,
//! the kit in [`ordu_sim`] runs complete nodes with real processes, on both transports and a
//! simulated runtime. It checks what users and processes observe, and supports fewer faults. This
//! command runs two hundred seeds of five minutes with Ordu's own test processes:
//!
//! ```text
//! ORDU_SEED_FACTOR=10 cargo test --release -p ordu-simulated-tests stress::
//! ```
//!
//! With `model::` in place of `stress::`, the same model checks whole nodes and drivers.
//!
//! In tests, `ORDU_SEED_BASE` sets the first seed, and `ORDU_SEED` selects a single seed.

mod base;
pub mod fuzz;
pub mod invariants;
pub mod model;
pub mod plan;
mod run;
mod search;
mod state;
mod world;

pub use crate::base::behaviour::{Behaviour, Replies, Starting};
pub use crate::base::coverage::Precondition;
pub use crate::base::machine::{Machine, MachineMaker};
pub use crate::base::network::byzantine::Byzantine;
pub use crate::base::pace::Pace;
pub use crate::base::shorthands::{name, named, register, scope, spec};
pub use crate::base::verdict::Verdict;
pub use crate::run::coverage::{Applications, Check, Coverage};
pub use crate::run::{Report, Tally, replay, run, run_traced};
pub use crate::search::failure::{Failure, FailureError, hex};
pub use crate::search::{explain, shrink, soak};
pub use crate::state::WorldState;
pub use crate::state::messages::MessageResult;
pub use crate::state::processes::Run;
pub use crate::state::requests::{REQUEST_TIMEOUT, RequestHandle};
pub use crate::world::World;
pub use crate::world::builder::WorldBuilder;
