//! Tests of processes, without a socket or a thread. A [`Network`] runs several nodes.
//!
//! ```
//! # #[derive(Default, serde::Serialize, serde::Deserialize)]
//! # struct Cart(u64);
//! # #[ordu::process(kind = "cart")]
//! # impl Cart { fn add(&mut self, more: u64) -> u64 { self.0 += more; self.0 } }
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() {
//! let cart = ordu::test::start::<Cart>((), ()).await;
//! assert_eq!(cart.add(2).await, Ok(2));
//! # }
//! ```
//!
//! The node uses tokio's clock, so timers take no time under `#[tokio::test(start_paused = true)]`.
//! Its wall clock begins at 2030-01-01 00:00 UTC.

mod clock;
#[cfg(feature = "proptest")]
mod laws;
mod network;
mod samples;

use std::sync::Arc;

use crate::builder::NodeBuilder;
use crate::builder::sandbox::NoNetwork;
use crate::builder::test::clock::TokioClock;
#[cfg(feature = "proptest")]
pub use crate::builder::test::laws::{
    BrokenLaw, check_conflict_rule, check_conflict_rule_with, check_merge, check_merge_of_changes,
};
pub use crate::builder::test::network::Network;
pub use crate::builder::test::samples::{SampleError, Samples};
use crate::node::Node;
use crate::process::Process;
use crate::process::entity::Entity;
use crate::store::MemoryStore;

/// Starts a `P` as the child `test`, on a node of its own. The node ends with the tokio runtime.
///
/// # Panics
///
/// Panics if the process does not start, and outside a tokio runtime.
pub async fn start<P: Process>(env: P::Env, args: P::Args) -> P::Handle {
    let node = node().kind::<P>(env).start().await.expect("the node of the test starts");
    let child = node.supervisor("default").ensure::<P>("test", args);
    child.await.expect("the process of the test starts")
}

/// Returns the entity `test`, on a node with a [`MemoryStore`]. Panics like [`start`].
pub async fn entity<E: Entity>(env: E::Env) -> E::Handle {
    let node = node().store(MemoryStore::new()).shards(1).entity::<E>(env).start().await;
    node.expect("the node of the test starts").entity::<E>("test")
}

/// Returns the builder of a node without a network, for tests with several kinds.
pub fn node() -> NodeBuilder {
    let runtime = Arc::new(TokioClock::new());
    Node::builder("test").runtime(runtime).transport(Arc::new(NoNetwork))
}
