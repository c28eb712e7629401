//! Partition simulations of your own processes, in an ordinary `#[test]`.
//!
//! A [`Simulation`] defines the processes, the calls of clients, the faults and the expectations.
//! It runs on many seeds. If an expectation fails, the test fails and reports the seed, what failed
//! and when, the command that replays the seed, and the shortest list of faults and messages found
//! that reproduces the failure.
//!
//! ```
//! use std::collections::BTreeSet;
//! use std::time::Duration;
//!
//! use ordu_sim::Model;
//! use ordu_sim::kit::{Simulation, RandomFault, at_most_one_per_side, eventually, eventually_one};
//!
//! /// Remembers which orders it was sent.
//! struct Cart(BTreeSet<u8>);
//!
//! impl Model for Cart {
//!     const KIND: &'static str = "cart";
//!     type Args = ();
//!     type Message = u8;
//!     type Reply = ();
//!
//!     fn start((): (), state: Option<&[u8]>) -> Result<Self, String> {
//!         Ok(Self(state.unwrap_or_default().iter().copied().collect()))
//!     }
//!
//!     fn handle(&mut self, order: u8) {
//!         self.0.insert(order);
//!     }
//!
//!     fn state(&self) -> Option<Vec<u8>> {
//!         Some(self.0.iter().copied().collect())
//!     }
//!
//!     // Of two carts after a split one goes on, and takes in what the other one held.
//!     fn merge(&mut self, state: &[u8]) {
//!         self.0.extend(state);
//!     }
//! }
//!
//! Simulation::new(3)
//!     .child::<Cart>("cart/7", &())
//!     .calls::<Cart>("cart/7", Duration::from_secs(1), |chance| chance.below(256) as u8)
//!     .random_fault(RandomFault::Partitions, Duration::from_secs(20))
//!     .expect(at_most_one_per_side("cart/7", Duration::from_secs(20)))
//!     .expect(eventually_one("cart/7"))
//!     .expect(eventually("no order is lost", |moment| {
//!         let cart = moment.model::<Cart>("cart/7")?;
//!         let mut answered = moment.answered::<Cart>("cart/7").into_iter();
//!         match answered.find(|(order, ())| !cart.0.contains(order)) {
//!             Some((order, ())) => Err(format!("order {order} is lost")),
//!             None => Ok(()),
//!         }
//!     }))
//!     .seeds(3)
//!     .run();
//! ```
//!
//! Every safety promise of Ordu itself is checked at each step as well; see
//! [`invariants`](crate::invariants).
//!
//! # What can be expected
//!
//! Ordu runs in the eventual mode: both sides of a partition continue, so a child may run on each
//! side. A frozen machine also keeps its processes after they are replaced. [`at_most_one`]
//! therefore fails if links are cut or machines freeze for longer than the failure timeout. Use it
//! without such faults, or [once the cluster has converged](Expectation::once_converged).
//! [`at_most_one_per_side`] holds during partitions, and [`eventually_one`] after them.
//!
//! The memory of a process is lost with its machine. After a planned leave, a child continues with
//! its state, if another node is reachable. Expect [`no_answered_message_is_lost`] during
//! partitions and freezes. It does not hold after a crash.
//!
//! The conflict rule of the cluster selects the winner of a conflict. By default the oldest process
//! wins; see [`Simulation::conflict_rule`]. The winner merges the loser's state by
//! [`Model::merge`](crate::Model::merge), which you define.

mod counterexample;
mod expectation;
mod moment;
mod random_fault;
mod runner;
mod simulation;

pub use crate::kit::counterexample::Counterexample;
pub use crate::kit::expectation::{
    Expectation, always, at_most_one, at_most_one_per_side, eventually, eventually_one,
    eventually_running, no_answered_message_is_lost,
};
pub use crate::kit::moment::Moment;
pub use crate::kit::random_fault::RandomFault;
pub use crate::kit::simulation::{Simulation, Summary};
