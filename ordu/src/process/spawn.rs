//! The start of a process without a supervisor.

use std::sync::Arc;

use ordu_core::transport::BoxFuture;
use ordu_core::{Blob, Command, ProcessEvent, ProcessId, RequestError};

use crate::engine::requests::RequestResult;
use crate::instance::kind::Kind;
use crate::node::Node;
use crate::node::local::LocalProcess;
use crate::node::operation::{TIMEOUT, operation};
use crate::process::supervisor::checked_precedence;

pub(crate) struct ProcessFnOnce {
    pub(crate) kind: Arc<Kind>,
    /// Creates the future of the process, which returns how the process ended. User code runs only
    /// when this future is polled.
    pub(crate) begin: Box<dyn FnOnce(LocalProcess) -> BoxFuture<ProcessEvent> + Send>,
}

operation! {
    /// Starts an unsupervised process with the handle `H`, from [`Node::spawn`].
    ///
    /// # Cancel safety
    ///
    /// This operation is not cancel safe. If the future is dropped, the process may still start,
    /// and then keeps running although you have no handle to it.
    pub struct Spawn<H> { settings: Blob } -> Result<H, RequestError>
}

impl<H> Spawn<H> {
    pub(crate) fn with_code(
        node: &Node,
        code: Result<ProcessFnOnce, RequestError>,
        handle: fn(&Node, ProcessId) -> H,
    ) -> Self
    where
        H: 'static,
    {
        let node = node.clone();
        Self::new(Blob::default(), TIMEOUT, move |precedence, timeout| async move {
            let command = Command::Spawn { precedence: checked_precedence(precedence)? };
            let ProcessFnOnce { kind, begin } = code?;
            let own = node.clone();
            let launch = Box::new(|id| {
                let local = LocalProcess::new(own, id, kind, None);
                local.clone().launch(begin(local));
            });
            let reply = node.requests().execute(command, Some(launch), timeout).await;
            Ok(handle(&node, Result::<_, RequestError>::from_reply(reply)?))
        })
    }

    /// Sets up to 64 bytes that the cluster's conflict rule can compare. The bytes apply to all
    /// names of the process, and do not change while it runs.
    pub fn precedence(mut self, bytes: impl AsRef<[u8]>) -> Self {
        self.settings = Blob::from(bytes.as_ref());
        self
    }
}
