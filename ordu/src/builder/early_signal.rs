//! Keeps a signal that reaches PID 1 before the program has asked for signals.
//!
//! Any other program would end. But Linux drops a signal for which the first process of a container
//! has no handler (`pid_namespaces(7)`), and an orchestrator sends SIGTERM only once. The node
//! would join, take children, and lose their states to the SIGKILL that follows.

use std::sync::Arc;

use ordu_core::transport::BoxFuture;

use crate::node::Node;

pub(super) struct EarlySignal(BoxFuture<()>);

impl EarlySignal {
    /// Begins to listen if this program is PID 1. Needs a tokio runtime with I/O.
    #[cfg(unix)]
    pub(super) fn listen() -> Option<Self> {
        let signal = (std::process::id() == 1).then(crate::util::signals::stop_signal)?;
        // `leave_on_signal` reports the same error later.
        signal.ok().map(|signal| Self(Box::pin(signal)))
    }

    #[cfg(not(unix))]
    pub(super) fn listen() -> Option<Self> {
        None
    }

    /// Lets `node` leave if the signal comes before it has joined. Later, the program may have a
    /// shutdown of its own, so the node only notes the signal.
    pub(super) fn pass_to(self, node: &Node) {
        let node = node.clone();
        Arc::clone(node.runtime()).spawn(Box::pin(async move {
            let react = async {
                self.0.await;
                node.lifecycle().early_signal().set(()).ok();
                if !node.is_ready() {
                    drop(node.leave().await);
                }
            };
            node.until_stopped(react).await;
        }));
    }
}
