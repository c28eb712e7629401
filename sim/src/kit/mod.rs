//! Simulations of your own processes under faults, in an ordinary `#[test]`.
//!
//! A [`Simulation`] runs the code that ships, on complete nodes and on virtual time. [The front
//! page](crate) shows how to set one up.
//!
//! You don't need to write a model of your code: the kit replays your own methods outside the
//! cluster and compares the results. Every simulation checks [`linearizable`], [`exactly_once`],
//! [`effects_once`], [`messages_arrive`], [`jobs_end`], [`deterministic`], [`lossless_merges`] and
//! [`at_most_one_per_side`], unless you run it [without](Simulation::without) one of them.
//!
//! A simulation also fails if code panics, if a node cannot decode a value, if a call reuses an id
//! or names a method that no longer exists, or if a turn or a job makes a write that Ordu rejects
//! as unsafe. To check your application's own rules, add [`always`] or [`eventually`].
//!
//! Simulated code can use tokio's timers and tasks, the system clocks, and random numbers. Sockets
//! and threads do not work, so replace each external service with a [`Fake`].

mod client;
mod counterexample;
mod diagram;
#[cfg(feature = "entities")]
mod entities;
mod expectation;
mod fake;
mod history;
mod moment;
#[cfg(not(feature = "entities"))]
mod no_store;
mod oracle;
mod random_fault;
mod release;
mod runner;
mod simulation;
#[cfg(feature = "entities")]
mod store;
mod story;
mod summary;
mod views;
mod witness;

pub use crate::kit::client::{Client, Testbed};
pub use crate::kit::counterexample::Counterexample;
pub use crate::kit::expectation::{
    Expectation, always, at_most_one, at_most_one_per_side, consistent_views, deterministic,
    effects_once, equal, eventually, exactly_once, jobs_end, linearizable, lossless_merges,
    messages_arrive,
};
pub use crate::kit::fake::{Fake, FakeError, Service};
pub use crate::kit::moment::Moment;
#[cfg(not(feature = "entities"))]
use crate::kit::no_store as store;
pub use crate::kit::random_fault::RandomFault;
pub use crate::kit::simulation::Simulation;
pub use crate::kit::summary::Summary;
