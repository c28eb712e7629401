//! `Mail`: the items in the input queue of a node's state machine.

use std::sync::Arc;

use ordu_core::{Command, Input, ProcessId, Reply, Time};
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
        answer: oneshot::Sender<Reply>,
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
