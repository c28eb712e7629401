//! Nodes for users' tests, which the crate exports as [`test`](mod@crate::test).

mod clock;
#[cfg(feature = "proptest")]
pub(crate) mod laws;
pub(crate) mod network;

use std::sync::Arc;

use crate::builder::NodeBuilder;
use crate::builder::sandbox::NoNetwork;
use crate::builder::test::clock::TokioClock;
use crate::node::Node;
use crate::process::Process;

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

/// Returns the builder of a node without a network, for tests with several kinds.
pub fn node() -> NodeBuilder {
    let runtime = Arc::new(TokioClock::new());
    Node::builder("test").runtime(runtime).transport(Arc::new(NoNetwork))
}
