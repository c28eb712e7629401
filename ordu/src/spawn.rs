//! Unsupervised processes, which are never restarted.

use std::sync::Arc;

use ordu_core::transport::BoxFuture;
use ordu_core::wire::encode;
use ordu_core::{Blob, Command, ProcessEvent, ProcessId, RequestError};

use crate::context::Context;
use crate::kind::Kind;
use crate::node::Node;
use crate::node::instance::Instance;
use crate::node::mail::ProcessFnOnce;
use crate::operation::{Operation, TIMEOUT};
use crate::panics::Contained;
use crate::process::{Process, Termination, kind_of};
use crate::request::RequestResult;
use crate::runner::{run_function, run_process};
use crate::supervisor::checked_precedence;

impl Node {
    /// Runs `process` on this node as an unsupervised process. The process is never restarted, and
    /// its names are released when it ends. The process accepts messages for any kind of process.
    /// Default timeout: 5 s.
    pub fn spawn<F, Fut>(&self, process: F) -> Spawn
    where
        F: FnOnce(Context) -> Fut + Send + 'static,
        Fut: Future<Output: Termination> + Send + 'static,
    {
        // The node drops the function if it does not start the process, so use `Contained`.
        let process = Contained::new(process);
        self.spawn_code(Arc::default(), |instance| {
            Box::pin(run_function(instance, process.into_inner()))
        })
    }

    /// Like [`Node::spawn`], but for a process of type `P`.
    ///
    /// # Panics
    ///
    /// Panics if `args` cannot be encoded.
    pub fn spawn_process<P: Process>(&self, args: &P::Args) -> Spawn {
        let args = Blob::from(encode(args));
        let kind = kind_of::<P>();
        self.spawn_code(kind, |instance| Box::pin(run_process::<P>(instance, args)))
    }

    fn spawn_code(
        &self,
        kind: Arc<Kind>,
        begin: impl FnOnce(Arc<Instance>) -> BoxFuture<ProcessEvent> + Send + 'static,
    ) -> Spawn {
        let (node, code) = (self.clone(), ProcessFnOnce { kind, begin: Box::new(begin) });
        Spawn::new(Blob::default(), TIMEOUT, |precedence, timeout| async move {
            let command = Command::Spawn { precedence: checked_precedence(precedence)? };
            RequestResult::from_reply(node.execute(command, Some(code), timeout).await)
        })
    }
}

/// An operation that starts an unsupervised process. Its setting is the
/// [precedence](Spawn::precedence) of the process.
pub type Spawn = Operation<Result<ProcessId, RequestError>, Blob>;

impl Spawn {
    /// Sets up to 64 bytes that the cluster's conflict rule can compare. The bytes apply to all
    /// names of the process, and do not change while it runs.
    pub fn precedence(mut self, bytes: impl AsRef<[u8]>) -> Self {
        self.settings = Blob::from(bytes.as_ref());
        self
    }
}
