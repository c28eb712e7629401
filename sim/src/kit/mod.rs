//! The simulation of a user's own processes, which the root of the crate exports.
//!
//! * `simulation` is the builder. It collects a `program`, and draws a plan for each seed.
//! * `search` runs those plans, each with the `runner`.
//! * `phases` orders a run, on the machines of a `stage`, which a `script` can control too.
//!   `outsiders` runs the servers and users around them.
//! * `witness` writes the `history` of the run, with its `traffic`. `expectation`, `recovery`,
//!   `rhythm`, `silence`, `departure` and `oracle` check it.
//! * `replay` shrinks a failure, and `story` and `timeline` show it in a `counterexample`.

mod client;
mod code;
mod counterexample;
mod departure;
#[cfg(feature = "entities")]
mod entities;
mod expectation;
mod fake;
mod history;
mod logs;
mod moment;
#[cfg(not(feature = "entities"))]
mod no_store;
mod oracle;
mod outage;
mod outsiders;
mod phases;
mod program;
mod random_fault;
mod recovery;
mod release;
mod replay;
mod rhythm;
mod runner;
mod script;
mod search;
mod silence;
mod simulation;
mod stage;
#[cfg(feature = "entities")]
mod store;
mod story;
mod summary;
mod timeline;
mod views;
mod witness;

pub use crate::kit::client::{Client, Testbed};
pub use crate::kit::counterexample::Counterexample;
pub use crate::kit::expectation::{
    Expectation, always, at_most_one, at_most_one_per_side, calls_recover, children_recover,
    consistent_views, deterministic, effects_once, equal, eventually, exactly_once, jobs_end,
    linearizable, lossless_merges, messages_arrive, retries_back_off, streams_recover,
};
pub use crate::kit::fake::{Fake, FakeError, Service};
pub use crate::kit::moment::{ChildProcess, Moment};
#[cfg(not(feature = "entities"))]
use crate::kit::no_store as store;
pub use crate::kit::outsiders::Outsider;
pub use crate::kit::random_fault::RandomFault;
pub use crate::kit::script::Cluster;
pub use crate::kit::simulation::Simulation;
pub use crate::kit::summary::Summary;
