//! The types that users write: [`Child`], and the [`Actor`] that it shares with entities.
//!
//! This module also runs the code of processes, with a supervisor or without. The settings of a
//! child are in `supervisor/start.rs`.

pub(crate) mod context;
mod gaps;
pub(crate) mod handle;
pub(crate) mod method;
pub(crate) mod reply_error;
pub(crate) mod runner;
pub(crate) mod spawn;
pub(crate) mod state;
pub(crate) mod supervisor;
pub(crate) mod timers;

use std::error::Error;
use std::fmt;
use std::iter::successors;
use std::sync::Arc;

use ordu_core::StopReason;

use crate::encoding::Data;
use crate::instance::kind::Kind;
use crate::node::Node;
use crate::process::context::Context;
use crate::process::handle::Handle;
use crate::process::method::Handler;
use crate::process::runner::FunctionBody;
use crate::process::state::State;
use crate::util::panics::Contained;

/// The part that a [`Child`] and an [`Entity`](crate::Entity) have in common: a kind, a state and
/// methods.
///
/// The type of the context decides which of the two an actor can be.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is neither a child nor an entity",
    label = "add `#[ordu::child]` or `#[ordu::entity(..)]` to its `impl` block"
)]
pub trait Actor: Sized + Send + 'static {
    /// The name of this type on all nodes and in all releases. An actor runs only on nodes that
    /// have its kind, and refuses messages for other kinds.
    const KIND: &'static str;

    /// Rises by one when the state changes in a way that needs an [`Upgrade`](crate::Upgrade).
    /// [`State::with_versions`] declares the conversions.
    const VERSION: u32 = 1;

    /// How the value is encoded; `None` if each start of a process creates a new value. An entity
    /// must have a state, which its store keeps.
    #[doc(hidden)]
    const STATE: Option<State<Self>>;

    /// The methods that other tasks can call.
    #[doc(hidden)]
    const METHODS: &'static [Handler<Self>];

    /// What all actors of this kind on one node share, such as a pool. It is never encoded.
    type Env: Send + Sync + 'static;

    /// The arguments of [`Child::create`], which the cluster stores until the child ends. An
    /// entity has `()`.
    type Args: Data;

    /// [`Context<Self>`] for a child, and [`Turn<Self>`](crate::Turn) for an entity.
    type Context: AsRef<Node> + Send;

    /// The handle that callers get: a [`Handle<Self>`], an
    /// [`EntityHandle<Self>`](crate::EntityHandle), or a type that wraps one.
    type Handle: Send + 'static;
}

/// The code of a child: an `async fn`, or a struct that handles one call of its methods at a time.
///
/// The attribute [`child`](macro@crate::child) implements this trait.
///
/// A *process* is one run of a child, as a task on one node. A restart or a move ends the process,
/// and begins another one.
///
/// The *state* of a struct follows it when its node leaves, and when it moves. If the next node
/// cannot decode it, the start fails, and the previous node keeps it for the next attempt. The
/// state is lost if the process or its node fails, or if the current message outlasts the timeout
/// of a leave.
///
/// The encoded state can have 1 GiB, and 16 MiB for rebalancing. If it is larger, or cannot be
/// encoded, the child stays on its node. A leave or a conflict loses a state above 1 GiB, and
/// reports [`Event::StateLost`](crate::Event::StateLost).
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
/// A child can also take its whole node down, for example by a stack overflow, and then do the same
/// to the node that takes over. Once three nodes in a row have died soon after starting the child,
/// each further failover waits longer. That only slows the crashes down, so fix or terminate the
/// child.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a child",
    label = "add `#[ordu::child]` to its `impl` block",
    note = "an entity needs `NodeBuilder::entity` and `Node::entity` instead"
)]
pub trait Child: Actor<Context = Context<Self>, Handle: From<Handle<Self>>> {
    /// The body, if the child is an `async fn`. It then runs in place of the functions below.
    #[doc(hidden)]
    const FUNCTION: Option<FunctionBody<Self>> = None;

    /// Creates the value of a process that receives no state.
    ///
    /// # Errors
    ///
    /// An error fails the start, as in [`Child::start`].
    fn create(
        args: Self::Args,
        cx: &mut Context<Self>,
    ) -> impl Future<Output = Result<Self, StartError>> + Send;

    /// Runs at each start, with the created value or the received state. This is the place to fill
    /// caches, to start tasks, and to join groups.
    ///
    /// The start must finish within [`start_timeout`](crate::config::Config::start_timeout). If the
    /// child is told to stop before that, this future is dropped. Calls to the child wait
    /// meanwhile. If this method calls a process that may be calling the child, use a short
    /// timeout.
    ///
    /// # Errors
    ///
    /// Return an error if this node cannot run the child now. If the first start of a child fails,
    /// the child tries one more node, and ends if it fails there too. Later starts are retried
    /// after a delay, and on another node if this one is the cause.
    ///
    /// To find out whether it is the cause, a node sends one of the failing children to another
    /// node. If the child starts there, the node reports `starts-fail` in its health, and passes on
    /// the other children of that kind. If the child fails there too, as in the outage of a shared
    /// database, the others stay where they are.
    fn start(
        &mut self,
        cx: &mut Context<Self>,
    ) -> impl Future<Output = Result<(), StartError>> + Send {
        let _ = cx;
        async { Ok(()) }
    }

    /// Cleans up at each orderly end of the process: when it is told to stop, and after
    /// [`Context::stop`] or [`Context::terminate`]. It does not run after a failure. Changes of the
    /// state are passed on.
    ///
    /// This method must finish within the grace period of the child. In a planned move that period
    /// begins after the current message, and otherwise it includes that message.
    /// If this method panics or takes too long, the state from before the call is passed on.
    ///
    /// It runs once for each process, so a child that is terminated in the middle of a move or a
    /// restart may see only that first reason.
    ///
    /// If its node leaves, and no node with its kind stays, the child first reads the messages in
    /// its mailbox, for at most its grace period.
    ///
    /// When the whole cluster shuts down, a child does not start again if it is just moving to a
    /// node that begins to leave. Its stop hook has then run only for the move. So tell all nodes
    /// to stop at the same time, or wait for each leave before you begin the next.
    fn stop(
        &mut self,
        reason: StopReason,
        cx: &mut Context<Self>,
    ) -> impl Future<Output = ()> + Send {
        let _ = (reason, cx);
        async {}
    }

    /// Returns JSON text that shows the process to operators, in the console. By default, a process
    /// shows nothing.
    ///
    /// Every member of the cluster can read the text, so leave out secrets. The method runs between
    /// two messages. A text of more than 64 KiB is not sent.
    fn inspect(&self) -> Option<String> {
        None
    }
}

pub(crate) fn kind_of<P: Actor>(env: P::Env) -> Arc<Kind> {
    Kind::new(P::KIND, P::METHODS.iter().map(|method| method.name).collect(), env)
}

/// The arguments of all methods without parameters, so that these share one decoder.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct NoArguments {}

/// Lets `new` and the start hook return their value with or without a `Result`.
#[diagnostic::on_unimplemented(
    message = "this function cannot return `{Self}`",
    label = "return `{T}`, or `Result<{T}, ordu::StartError>`"
)]
pub trait IntoStart<T, Way> {
    /// Adds the `Result` if it is missing.
    fn into_start(self) -> Result<T, StartError>;
}

impl<T> IntoStart<T, ()> for T {
    fn into_start(self) -> Result<T, StartError> {
        Ok(self)
    }
}

#[diagnostic::do_not_recommend]
impl<T, E: Into<StartError>> IntoStart<T, StartError> for Result<T, E> {
    fn into_start(self) -> Result<T, StartError> {
        self.map_err(E::into)
    }
}

/// Rust allows no `From` for this box beside the others. The parameter `Way` keeps the two apart.
#[diagnostic::do_not_recommend]
impl<T> IntoStart<T, Box<dyn Error>> for Result<T, Box<dyn Error>> {
    fn into_start(self) -> Result<T, StartError> {
        self.map_err(|error| StartError::with_causes(&*error))
    }
}

/// `Default`, with an error message for processes.
#[diagnostic::on_unimplemented(
    message = "a node cannot create a `{Self}`",
    label = "derive `Default`, or add `fn new(args: Args) -> Self` to this block"
)]
pub trait WithoutNew {
    /// Returns the default value.
    fn create() -> Self;
}

#[diagnostic::do_not_recommend]
impl<T: Default> WithoutNew for T {
    fn create() -> Self {
        Self::default()
    }
}

/// The reason why a process did not start, as text.
///
/// `?` converts any error that is `Send` and `Sync` into a `StartError`, with all its causes. That
/// includes `anyhow::Error`, `Box<dyn Error + Send + Sync>` and strings. `new` and the start hook
/// can also return these errors themselves, or a `Box<dyn Error>`, which takes all others.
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
    /// child receives [`StartChildError::Ignored`](crate::error::StartChildError::Ignored).
    pub fn ignore() -> Self {
        Self { reason: "there is nothing to run".into(), is_ignored: true }
    }

    fn with_causes(error: &dyn Error) -> Self {
        let causes = successors(Some(error), |error| (*error).source());
        Self::new(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    }
}

impl<'a, E: Into<Box<dyn Error + Send + Sync + 'a>>> From<E> for StartError {
    fn from(error: E) -> Self {
        Self::with_causes(&*error.into())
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

/// The result of a child that is an `async fn`: `()`, or a `Result` with an error that implements
/// `Display`.
#[diagnostic::on_unimplemented(
    message = "a child cannot return `{Self}`",
    label = "return `()`, or `Result<(), E>` with an error that implements `Display`"
)]
pub trait Termination {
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

impl<E: fmt::Display> Termination for Result<(), E> {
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

    #[test]
    fn usual_errors_convert_with_their_causes() {
        fn text<Way>(result: impl IntoStart<(), Way>) -> String {
            result.into_start().unwrap_err().to_string()
        }

        let no_door = || NoDoor("x".parse::<u8>().unwrap_err());
        let texts = [
            text(Err(anyhow::Error::new(no_door().0).context("no door"))),
            text(Err(Box::<dyn Error + Send + Sync>::from(no_door()))),
            text(Err(Box::<dyn Error>::from(no_door()))),
            text(Err("no door: invalid digit found in string")),
        ];
        assert_eq!(texts, ["no door: invalid digit found in string"; 4]);
    }
}
