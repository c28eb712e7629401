//! `Mail`: the items in the input queue of a node's state machine.

use std::sync::Arc;

use ordu_core::{Command, Input, ProcessId, Reply, RequestError, Time};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

pub(crate) type InspectFn = Box<dyn FnOnce(&ordu_core::Node) + Send>;

/// Starts an unsupervised process, which has this id.
pub(crate) type Launch = Box<dyn FnOnce(ProcessId) + Send>;

pub(crate) enum Mail {
    Input(Input),
    Transport {
        input: Input,
        arrival: Time,
        /// The input's permit in the transport backlog, which is released when the mail is dropped.
        room: Arc<OwnedSemaphorePermit>,
    },
    Request {
        command: Command,
        deadline: Time,
        /// Set for a [`Command::Spawn`].
        launch: Option<Launch>,
        answer: QueuedAnswer,
    },
    Inspect(InspectFn),
    /// The runtime of the processes is still [blocked](crate::driver::runtime_watch).
    RuntimeBlocked,
    /// Stop the node at once, as in a crash.
    Abort,
}

impl Mail {
    /// Returns when the mail came from the transport, if it did.
    pub(crate) fn arrival(&self) -> Option<Time> {
        if let Self::Transport { arrival, .. } = self { Some(*arrival) } else { None }
    }
}

/// Where the reply goes to a request that the state machine has not accepted yet.
///
/// If the node stops before that, the request has had no effect. So dropping this value refuses
/// the request as [`NotReady`](RequestError::NotReady), and the caller may safely retry it.
pub(crate) struct QueuedAnswer(Option<oneshot::Sender<Reply>>);

impl QueuedAnswer {
    pub(crate) fn new(answer: oneshot::Sender<Reply>) -> Self {
        Self(Some(answer))
    }

    /// From now on, the outcome of the request is unknown if the returned sender is dropped.
    pub(crate) fn accept(mut self) -> oneshot::Sender<Reply> {
        self.0.take().expect("only this method and the destructor take the sender")
    }
}

impl Drop for QueuedAnswer {
    fn drop(&mut self) {
        if let Some(answer) = self.0.take() {
            answer.send(Reply::Refused(RequestError::NotReady)).ok();
        }
    }
}
