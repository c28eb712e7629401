//! The types of asynchronous operations, which have a timeout and sometimes other settings.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ordu_core::transport::BoxFuture;
use ordu_core::{CausalToken, Command, Replicas, WriteError};

use crate::engine::requests::RequestResult;
use crate::node::Node;

/// Default timeout of most operations.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// Default timeout of operations on children.
pub(crate) const CHILD_TIMEOUT: Duration = Duration::from_secs(10);

/// Default timeout of operations that wait for other members.
pub(crate) const MEMBER_TIMEOUT: Duration = Duration::from_secs(30);

/// The work of an operation with the result `T` and the settings `S`, which has not begun. The
/// mutex only makes the operation `Sync`, and is never locked.
pub(crate) struct Deferred<T, S>(Mutex<Box<Code<T, S>>>);

type Code<T, S> = dyn FnOnce(S, Duration) -> BoxFuture<T> + Send;

impl<T, S> Deferred<T, S> {
    pub(crate) fn new<F: Future<Output = T> + Send + 'static>(
        code: impl FnOnce(S, Duration) -> F + Send + 'static,
    ) -> Self {
        let code = |settings, timeout| Box::pin(code(settings, timeout)) as BoxFuture<T>;
        Self(Mutex::new(Box::new(code)))
    }

    pub(crate) fn begin(self, settings: S, timeout: Duration) -> BoxFuture<T> {
        let code = self.0.into_inner().unwrap_or_else(PoisonError::into_inner);
        code(settings, timeout)
    }
}

/// Declares a type that has a timeout, and gives the result after the arrow when it is awaited. The
/// declaring module adds the methods that change the settings.
macro_rules! operation {
    (
        $(#[$attribute:meta])*
        pub struct $name:ident $(<$generic:ident>)? { settings: $settings:ty } -> $output:ty
    ) => {
        $(#[$attribute])*
        #[must_use = "nothing happens before it is awaited"]
        pub struct $name $(<$generic>)? {
            settings: $settings,
            timeout: ::std::time::Duration,
            work: $crate::node::operation::Deferred<$output, $settings>,
        }

        impl $(<$generic>)? $name $(<$generic>)? {
            pub(crate) fn new<F: Future<Output = $output> + Send + 'static>(
                settings: $settings,
                timeout: ::std::time::Duration,
                code: impl FnOnce($settings, ::std::time::Duration) -> F + Send + 'static,
            ) -> Self {
                Self { settings, timeout, work: $crate::node::operation::Deferred::new(code) }
            }

            /// Sets the maximum time to wait for the result.
            pub fn timeout(mut self, timeout: ::std::time::Duration) -> Self {
                self.timeout = timeout;
                self
            }
        }

        impl $(<$generic>)? IntoFuture for $name $(<$generic>)? {
            type Output = $output;
            type IntoFuture = ::ordu_core::transport::BoxFuture<$output>;

            fn into_future(self) -> Self::IntoFuture {
                self.work.begin(self.settings, self.timeout)
            }
        }

        impl $(<$generic>)? ::std::fmt::Debug for $name $(<$generic>)? {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.debug_struct(stringify!($name))
                    .field("settings", &self.settings)
                    .field("timeout", &self.timeout)
                    .finish_non_exhaustive()
            }
        }
    };
}

pub(crate) use operation;

operation! {
    /// An operation with the result `T`. An operation starts when it is awaited, and ends within
    /// its [`timeout`](Self::timeout). Those with further settings have
    /// [types of their own](crate::operations).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future, as `select!` does, stops the wait and undoes nothing. An operation that
    /// only reads or waits is therefore cancel safe. After you drop one that makes a change, the
    /// outcome is unknown: the change may have been made, may still be made, or may never be. A
    /// method that differs from this rule says so.
    pub struct Operation<T> { settings: () } -> T
}

/// Why a node has not answered a question about its state. Nothing was changed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum QueryError {
    /// The node has stopped. Ask another node.
    #[error("the node has stopped; ask another node")]
    Stopped,
    /// The state machine was busy until the timeout. Ask again, or ask another node.
    #[error("the node has not answered in time; ask again, or ask another node")]
    TimedOut,
}

/// Reads the state machine between two inputs.
pub(crate) async fn query<T: Send + 'static>(
    node: Node,
    timeout: Duration,
    read: impl FnOnce(&ordu_core::Node) -> T + Send + 'static,
) -> Result<T, QueryError> {
    let deadline = node.runtime().now() + timeout;
    let answer = node.scheduler().until(deadline, node.requests().inspect(read)).await;
    answer.ok_or(QueryError::TimedOut)?.ok_or(QueryError::Stopped)
}

impl<T: Send + 'static> Operation<Result<T, QueryError>> {
    /// Repeats `step` until it returns a value, with other inputs in between.
    pub(crate) fn query_in_steps(
        node: &Node,
        step: impl FnMut(&ordu_core::Node) -> Option<T> + Send + 'static,
    ) -> Self {
        let node = node.clone();
        Self::new((), TIMEOUT, |(), timeout| async move {
            let deadline = node.runtime().now() + timeout;
            let steps = node.requests().inspect_in_steps(step);
            let answer = node.scheduler().until(deadline, steps).await;
            answer.ok_or(QueryError::TimedOut)?.ok_or(QueryError::Stopped)
        })
    }

    pub(crate) fn query(
        node: &Node,
        read: impl FnOnce(&ordu_core::Node) -> T + Send + 'static,
    ) -> Self {
        let node = node.clone();
        Self::new((), TIMEOUT, |(), timeout| query(node, timeout, read))
    }
}

impl<T: Send + 'static> Operation<T> {
    pub(crate) fn request(node: &Node, command: Command, timeout: Duration) -> Self
    where
        T: RequestResult,
    {
        let node = node.clone();
        let request = |(), timeout| async move { node.requests().send(command, timeout).await };
        Self::new((), timeout, request)
    }
}

operation! {
    /// Writes metadata or the list of members, for example from
    /// [`Registry::put_meta`](crate::Registry::put_meta).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may still take effect, and then spreads to the other
    /// members as usual. You only lose the confirmation and the causal token.
    pub struct Write { settings: Replicas } -> Result<CausalToken, WriteError>
}

impl Write {
    /// Sets how many members must store the change before the operation completes. Default: one.
    pub fn replicated(mut self, replicas: Replicas) -> Self {
        self.settings = replicas;
        self
    }
}
