//! The mails to the state machine of a node.

use std::sync::Arc;

use ordu_core::{Command, Input, ProcessId, Reply, Time};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::telemetry::flight::Flight;

pub(crate) type InspectFn = Box<dyn FnOnce(&ordu_core::Node, Option<&Flight>) + Send>;

/// Starts an unsupervised process, which has this id.
pub(crate) type Launch = Box<dyn FnOnce(ProcessId) + Send>;

pub(crate) enum Mail {
    Input(Input),
    /// An input from the transport, with the room that it takes in the queue.
    Transport(Input, Arc<OwnedSemaphorePermit>),
    Request {
        command: Command,
        deadline: Time,
        /// Set for a [`Command::Spawn`].
        launch: Option<Launch>,
        answer: oneshot::Sender<Reply>,
    },
    Inspect(InspectFn),
    /// Stop the node at once, as in a crash.
    Abort,
}
