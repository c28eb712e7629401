//! The trait [`Process`], which users implement for their processes.

use std::convert::Infallible;
use std::error::Error;
use std::fmt;
use std::iter::successors;
use std::marker::PhantomData;
use std::sync::Arc;

use ordu_core::{Copies, StopReason};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::context::Context;
use crate::kind::{Kind, Replaces};
use crate::panics::Contained;
use crate::state::State;

/// A process: an async task with a mailbox, which handles one message at a time.
///
/// An error, a panic or an endless wait in one process affects neither other processes nor the
/// node. Panics of destructors are caught too, with one exception: if the destructor of a local
/// variable panics while another panic unwinds the same function, Rust aborts the program.
///
/// A process must not block its thread: a task that never yields cannot be stopped. If processes
/// block all threads, all processes of the node wait. Other nodes still consider the node up, and
/// do not take over its children. A process should use the clock and the tasks of its [`Context`],
/// so that it can also run in a simulation.
///
/// An `async fn(Context)` can be a process too, see
/// [`NodeBuilder::kind_fn`](crate::NodeBuilder::kind_fn).
pub trait Process: Sized + Send + 'static {
    /// The kind: the name of this type of process, which must be the same on all nodes.
    ///
    /// A child only runs on nodes that have its kind, and rejects messages for other kinds. When
    /// the arguments, the state or the messages change, use a new name such as `cart/2`, and
    /// declare that it [replaces](Process::replaces) the old one.
    const KIND: &'static str;

    /// The copies of the [state](Process::state) that new children of this type get. Default: none.
    /// [`ChildSpec::copies`](crate::ChildSpec::copies) overrides this setting for one child.
    const COPIES: Option<Copies> = None;

    /// The arguments of [`Process::start`]. The cluster stores the arguments until the child ends
    /// permanently.
    type Args: Serialize + DeserializeOwned + Send;
    /// The type of messages that the process receives.
    type Message: Serialize + DeserializeOwned + Send;
    /// The type of replies. With [`AnyReply`](crate::AnyReply), each message has its own type.
    type Reply: Serialize + DeserializeOwned + Send;

    /// Starts the process. [`Context::start_reason`] returns why the process starts, and
    /// [`Context::take_state`] the state of a child that has moved.
    ///
    /// The start must finish within [`start_timeout`](crate::Config::start_timeout). If the
    /// child is told to stop during the start, the future of this method is dropped.
    ///
    /// Calls to the child wait while it starts. If this method calls a process that may be calling
    /// the child, use [`Call::fail_fast`](crate::Call::fail_fast) or a short timeout.
    ///
    /// # Errors
    ///
    /// Return an error if this node cannot run the child now. If the first start of a child fails,
    /// the child ends with the error. Later starts of the child are retried after a delay.
    fn start(
        args: Self::Args,
        context: &mut Context<Self>,
    ) -> impl Future<Output = Result<Self, StartError>> + Send;

    /// Handles one message. The result is sent as the reply if the message was a call. To reply
    /// later, use [`Context::reply_later`].
    ///
    /// The process receives no other message meanwhile. Therefore, a call in this method to a
    /// process that waits for this one fails with
    /// [`CallError::WouldDeadlock`](crate::CallError::WouldDeadlock).
    fn handle(
        &mut self,
        message: Self::Message,
        context: &mut Context<Self>,
    ) -> impl Future<Output = Self::Reply> + Send;

    /// Declares the state of the process. By default, a process has no state.
    ///
    /// The state follows the child when its node leaves or is evicted, and when rebalancing moves
    /// the child. On the next node, [`Process::start`] runs first. The state then replaces the
    /// declared field, before the process handles a message. If the state cannot be decoded, the
    /// start fails, and the previous node keeps the state for the next attempt.
    ///
    /// Without [copies](Process::COPIES), the state is lost if the process or its node fails, or if
    /// the current message outlasts the grace period. The child then starts from its arguments, and
    /// so does a child that is restarted on request.
    ///
    /// # Example
    ///
    /// ```
    /// use std::collections::BTreeSet;
    ///
    /// use ordu::{Context, Process, StartError, State};
    ///
    /// struct Cart {
    ///     items: BTreeSet<String>,
    /// }
    ///
    /// impl Process for Cart {
    ///     const KIND: &'static str = "cart";
    ///     type Args = ();
    ///     type Message = String;
    ///     type Reply = bool;
    ///
    ///     async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
    ///         Ok(Self { items: BTreeSet::new() })
    ///     }
    ///
    ///     async fn handle(&mut self, item: String, _: &mut Context<Self>) -> bool {
    ///         self.items.insert(item)
    ///     }
    ///
    ///     fn state(&mut self) -> State<'_> {
    ///         State::with_merge(&mut self.items, |items, other| items.extend(other))
    ///     }
    /// }
    /// ```
    fn state(&mut self) -> State<'_> {
        State::NONE
    }

    /// Returns JSON text that shows the process to operators, in
    /// [`Node::inspect_process`](crate::Node::inspect_process). By default, a process shows
    /// nothing.
    ///
    /// A typical body is `serde_json::to_string(&self.items).ok()`. Every member of the cluster can
    /// read the text, so leave out secrets. The method runs between two messages. A text of more
    /// than 64 KiB is not sent.
    fn inspect(&self) -> Option<String> {
        None
    }

    /// Declares the older kinds that this type replaces. By default, it replaces none.
    ///
    /// A node with this type runs the children of these kinds, and converts their arguments, states
    /// and messages. Callers of each kind reach processes of each kind. A call of this type to an
    /// old process takes one more round trip.
    ///
    /// # Example
    ///
    /// ```
    /// use ordu::{Context, Process, Replaces, StartError, State};
    ///
    /// /// The kind `counter` had a `u32` as its state and as its reply.
    /// struct Counter(u64);
    ///
    /// impl Process for Counter {
    ///     const KIND: &'static str = "counter/2";
    ///     type Args = ();
    ///     type Message = u8;
    ///     type Reply = u64;
    ///
    ///     fn replaces() -> Vec<Replaces<Self>> {
    ///         let narrow = |total: u64| u32::try_from(total).unwrap_or(u32::MAX);
    ///         vec![Replaces::kind("counter").state(u64::from, narrow).replies(u64::from, narrow)]
    ///     }
    ///     # async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
    ///     #     Ok(Self(0))
    ///     # }
    ///     # async fn handle(&mut self, more: u8, _: &mut Context<Self>) -> u64 {
    ///     #     self.0 += u64::from(more);
    ///     #     self.0
    ///     # }
    ///
    ///     fn state(&mut self) -> State<'_> {
    ///         State::new(&mut self.0)
    ///     }
    /// }
    /// ```
    fn replaces() -> Vec<Replaces<Self>> {
        Vec::new()
    }

    /// Cleans up before the process ends. Changes of the [state](Process::state) in this method are
    /// passed on.
    ///
    /// This method is called after the current message has been handled. The message and this
    /// method must both finish within the grace period of the child. If this method panics or takes
    /// too long, the state from before the call is passed on.
    fn stop(
        &mut self,
        reason: StopReason,
        context: &mut Context<Self>,
    ) -> impl Future<Output = ()> + Send {
        let _ = (reason, context);
        async {}
    }
}

pub(crate) fn kind_of<P: Process>() -> Arc<Kind> {
    Kind::new(P::KIND, P::replaces().into_iter().map(|replaces| replaces.0).collect())
}

/// Describes the messages of a process that is an `async fn(Context)`, or that has an unknown type.
/// Use `Messages<M, R>` in place of the process type to send messages of type `M` and to receive
/// replies of type `R`.
///
/// Such messages name no kind, so every process accepts them. The process must expect messages of
/// type `M`, because the bytes of another type can decode to a wrong value.
///
/// # Example
///
/// ```no_run
/// # async fn example(node: ordu::Node) -> Result<(), Box<dyn std::error::Error>> {
/// use ordu::{Context, Incoming, Messages};
///
/// let log = node.spawn(async |mut context: Context| {
///     while let Incoming::Message(request) = context.next().await {
///         println!("{}", request.message::<String>().unwrap_or_default());
///     }
/// });
/// let log = log.await?;
/// node.send::<Messages<String>>(&log, &"hello".to_owned()).await?;
/// # Ok(())
/// # }
/// ```
pub struct Messages<M, R = ()>(Infallible, PhantomData<fn(M) -> R>);

impl<M, R> Process for Messages<M, R>
where
    M: Serialize + DeserializeOwned + Send + 'static,
    R: Serialize + DeserializeOwned + Send + 'static,
{
    const KIND: &'static str = "";
    type Args = ();
    type Message = M;
    type Reply = R;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
        Err(StartError::new("`Messages` only describes the messages of a process"))
    }

    async fn handle(&mut self, _: M, _: &mut Context<Self>) -> R {
        match self.0 {}
    }
}

/// The reason why a process did not start, as text. Any error type converts into a `StartError`.
pub struct StartError {
    reason: String,
    pub(crate) is_ignored: bool,
}

impl StartError {
    /// Creates an error with the message `reason`.
    pub fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), is_ignored: false }
    }

    /// Creates an error for a start function that has nothing to run. The child ends without a
    /// failure, and is not restarted, regardless of its restart policy. The caller that started the
    /// child receives [`StartChildError::Ignored`](crate::StartChildError::Ignored).
    pub fn ignore() -> Self {
        Self { reason: "there is nothing to run".into(), is_ignored: true }
    }
}

impl<E: Error> From<E> for StartError {
    fn from(error: E) -> Self {
        let causes = successors(Some(&error as &dyn Error), |error| (*error).source());
        Self::new(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl fmt::Debug for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.reason, f)
    }
}

/// The result of a process that is an `async fn(Context)`: `()`, or a `Result` with an error that
/// implements `Display`.
pub trait Termination: Send + 'static {
    /// Returns `Ok` if the process ended normally.
    ///
    /// # Errors
    ///
    /// Returns the error message of a failed process.
    fn into_result(self) -> Result<(), String>;
}

impl Termination for () {
    fn into_result(self) -> Result<(), String> {
        Ok(())
    }
}

impl<E: fmt::Display + Send + 'static> Termination for Result<(), E> {
    fn into_result(self) -> Result<(), String> {
        self.map_err(|error| Contained::new(error).to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("no door")]
    struct NoDoor(#[source] std::num::ParseIntError);

    #[test]
    fn start_error_contains_all_causes() {
        let cause = "x".parse::<u8>().unwrap_err();
        let error = StartError::from(NoDoor(cause));
        assert_eq!(error.to_string(), "no door: invalid digit found in string");
    }
}
