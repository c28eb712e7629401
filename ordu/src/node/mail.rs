//! The mails to the state machine of a node.

use std::sync::Arc;

use ordu_core::transport::BoxFuture;
use ordu_core::{Command, Input, ProcessEvent, Reply, Time};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::flight::Flight;
use crate::kind::Kind;
use crate::node::instance::Instance;

/// A function that reads the state machine, and its flight recorder if there is one.
pub(crate) type InspectFn = Box<dyn FnOnce(&ordu_core::Node, Option<&Flight>) + Send>;

/// The code of an unsupervised process, which runs only once.
pub(crate) struct ProcessFnOnce {
    pub(crate) kind: Arc<Kind>,
    /// Creates the future of the process, which returns how the process ended. User code runs only
    /// when this future is polled.
    pub(crate) begin: Box<dyn FnOnce(Arc<Instance>) -> BoxFuture<ProcessEvent> + Send>,
}

pub(crate) enum Mail {
    Input(Input),
    /// An input from the transport, with the room that it takes in the queue.
    Transport(Input, Arc<OwnedSemaphorePermit>),
    Request {
        command: Command,
        deadline: Time,
        /// The code of the process that [`Command::Spawn`] starts.
        code: Option<ProcessFnOnce>,
        answer: oneshot::Sender<Reply>,
    },
    /// Call a function that reads the state machine between two inputs.
    Inspect(InspectFn),
    /// Stop the node at once, as in a crash.
    Abort,
}
