//! The context that a process runs in.

use std::fmt;
use std::future::pending;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::messages::TraceContext;
use ordu_core::transport::{BoxFuture, Runtime};
use ordu_core::wire::{decode, encode};
use ordu_core::{Blob, ChildId, FencingToken, ProcessId, StartReason, Time};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::current::current_call;
use crate::node::Node;
use crate::node::instance::delivery::ReplyCell;
use crate::node::instance::{Incoming, Instance};
use crate::state::WrongType;

/// Gives a process access to its identity, its arguments, its clock and its node.
///
/// A process of type `P` receives a `Context<P>`. A process that is an `async fn` receives a
/// `Context`, and reads its messages with [`Context::next`].
pub struct Context<P = ()> {
    pub(crate) instance: Arc<Instance>,
    /// Answers the current call, unless the process replies later.
    pub(crate) reply: Option<ReplyCell>,
    kind: PhantomData<fn() -> P>,
}

impl<P> Context<P> {
    pub(crate) fn new(instance: Arc<Instance>) -> Self {
        Self { instance, reply: None, kind: PhantomData }
    }

    /// Returns the id of the process.
    pub fn process_id(&self) -> &ProcessId {
        &self.instance.process
    }

    /// Returns the id of the child that the process runs; `None` if the process is unsupervised.
    pub fn child_id(&self) -> Option<ChildId> {
        self.instance.start.as_ref().map(|start| start.child)
    }

    /// Returns why the process was started.
    pub fn start_reason(&self) -> StartReason {
        self.instance.start.as_ref().map_or(StartReason::Fresh, |start| start.reason)
    }

    /// Takes the state that an earlier process of the child has passed on. Returns `None` if there
    /// is no such state, or if it was already taken.
    ///
    /// A [`Process`](crate::Process) needs this method only if its start function depends on the
    /// state. A state that was taken does not replace the [declared field](crate::Process::state).
    ///
    /// # Errors
    ///
    /// Fails if the state is of another type.
    pub fn take_state<S: DeserializeOwned>(&self) -> Result<Option<S>, WrongType> {
        self.instance.declare_state();
        self.instance.take_initial_state().map(|state| state.decode()).transpose()
    }

    /// Returns the fencing token of the lease that the process runs under; `None` if its supervisor
    /// is not [exclusive](crate::SupervisorConfig::exclusive), or if the process is unsupervised.
    ///
    /// A process is not polled after its lease has expired, but its writes can still reach a store
    /// later, for example from a socket buffer, from a destructor, or from code that blocks.
    /// Therefore send the token with every write. The store must remember the highest token for
    /// each child, and reject writes with a lower token.
    ///
    /// The token does not change while the process runs. Each new process of the child has a higher
    /// token, so its first write makes the store reject all writes of earlier processes.
    pub fn fencing_token(&self) -> Option<FencingToken> {
        self.instance.start.as_ref()?.lease.map(|lease| lease.token)
    }

    /// Returns the node that the process runs on, with its registries and supervisors.
    pub fn node(&self) -> &Node {
        &self.instance.node
    }

    /// Returns the clock of the process, which can be moved into other tasks.
    pub fn clock(&self) -> Clock {
        Clock { runtime: Arc::clone(&self.instance.node.shared.runtime) }
    }

    /// Returns the current time.
    pub fn now(&self) -> Time {
        self.clock().now()
    }

    /// Waits for `duration`.
    pub fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        self.clock().sleep(duration)
    }

    /// Returns when the caller of the current message stops waiting for the reply. Returns `None`
    /// outside [`Process::handle`](crate::Process::handle), and if the message was sent without a
    /// call.
    pub fn deadline(&self) -> Option<Time> {
        current_call(|call| call.until)
    }

    /// Returns the position of the current call in a distributed trace, if the caller has set it
    /// ([`Call::trace`](crate::Call::trace)). Returns `None` outside
    /// [`Process::handle`](crate::Process::handle).
    pub fn trace(&self) -> Option<TraceContext> {
        current_call(|call| call.trace).flatten()
    }

    /// Runs `task` concurrently with the process. The task is dropped when the process ends. If the
    /// task panics, the process fails.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let (instance, task) = (Arc::clone(&self.instance), Box::pin(task));
        self.instance.node.shared.runtime.spawn(Box::pin(async move {
            if let Some(Err(text)) = instance.guarded(task).await {
                instance.end(Some(format!("a task of the process panicked: {text}")));
            }
        }));
    }

    /// Ends the process normally after the current message. Unread calls return to their callers
    /// as not handled, and [`Node::dropped_messages`] counts the other unread messages. A process
    /// that is an `async fn` is not polled again.
    pub fn stop(&self) {
        self.instance.end(None);
    }

    /// Ends the process with a failure after the current message. A process that is an `async fn`
    /// is not polled again.
    pub fn fail(&self, reason: impl Into<String>) {
        self.instance.end(Some(reason.into()));
    }
}

impl Context {
    /// Returns the arguments that the process was started with.
    ///
    /// # Errors
    ///
    /// Fails if the arguments are of another type.
    pub fn args<A: DeserializeOwned>(&self) -> Result<A, WrongType> {
        decode(&self.instance.args()).map_err(|_| WrongType)
    }

    /// Waits for the next message or instruction. Cancel safe: dropping the future loses no
    /// message.
    ///
    /// After [`Incoming::Stop`], messages continue to arrive while the process runs.
    pub async fn next(&mut self) -> Incoming {
        match self.instance.next().await {
            Ok(incoming) => incoming,
            // `run_function` drops a process that must end.
            Err(_) => pending().await,
        }
    }

    /// Waits until the process is told to stop. Use this in a process that reads no messages.
    /// [`Context::next`] returns the reason to stop.
    pub async fn stopped(&self) {
        self.instance.stop_requested().await;
    }

    /// Sets the state that this process passes on when it stops, like
    /// [`Process::state`](crate::Process::state). Call this method after [`Incoming::Stop`].
    /// Repeated calls replace the state.
    ///
    /// # Panics
    ///
    /// Panics if `state` cannot be encoded.
    pub fn set_state<S: Serialize>(&self, state: &S) {
        self.instance.save_state(Some(self.instance.kind.pack(Blob::from(encode(state)))));
    }
}

impl<P> fmt::Debug for Context<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").field("process", self.process_id()).finish_non_exhaustive()
    }
}

/// The clock of a process: real, or virtual in a simulation.
#[derive(Clone)]
pub struct Clock {
    runtime: Arc<dyn Runtime>,
}

impl Clock {
    /// Returns the current time.
    pub fn now(&self) -> Time {
        self.runtime.now()
    }

    /// Waits for `duration`.
    pub fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        self.runtime.sleep_until(self.runtime.now() + duration)
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Clock({})", self.now())
    }
}
