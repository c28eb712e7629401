//! Nodes for users' tests, which the crate exports as [`test`](mod@crate::test).

pub(crate) mod clock;
#[cfg(feature = "proptest")]
pub(crate) mod laws;
pub(crate) mod network;

use std::sync::Arc;

use crate::builder::NodeBuilder;
use crate::builder::sandbox::NoNetwork;
use crate::builder::test::clock::TokioClock;
use crate::node::Node;
use crate::process::Child;

/// Starts a `P` as the child `test`, on a node of its own. The node ends with the tokio runtime.
///
/// # Cancel safety
///
/// If the future is dropped, the node may keep running until the tokio runtime ends.
///
/// # Panics
///
/// Panics if the child does not start, and outside a tokio runtime.
pub async fn child<P: Child>(env: P::Env, args: P::Args) -> P::Handle {
    let node = node().child::<P>(env).start().await.expect("the node of the test starts");
    let child = node.supervisor().ensure::<P>("test", args);
    child.await.expect("the child of the test starts")
}

/// Returns the builder of a node without a network, for tests with several kinds.
///
/// The nodes of one test share a clock and a sequence of random numbers. So a second node on the
/// same store behaves like a restart.
pub fn node() -> NodeBuilder {
    let runtime = Arc::new(TokioClock::new());
    Node::builder("test").runtime(runtime).transport(Arc::new(NoNetwork))
}
