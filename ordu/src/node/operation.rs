//! The type of asynchronous operations, which have a timeout and sometimes other settings.

use std::fmt;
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

/// An operation with the result `T`. An operation starts when it is awaited, and ends within its
/// [`timeout`](Self::timeout).
///
/// Some operations have settings of type `S`. Methods of the operation change these settings.
#[must_use = "nothing happens before it is awaited"]
pub struct Operation<T, S = ()> {
    pub(crate) settings: S,
    timeout: Duration,
    /// The mutex only makes the operation `Sync`, and is never locked.
    code: Mutex<Box<Code<T, S>>>,
}

type Code<T, S> = dyn FnOnce(S, Duration) -> BoxFuture<T> + Send;

impl<T, S> Operation<T, S> {
    pub(crate) fn new<F: Future<Output = T> + Send + 'static>(
        settings: S,
        timeout: Duration,
        code: impl FnOnce(S, Duration) -> F + Send + 'static,
    ) -> Self {
        let code = |settings, timeout| Box::pin(code(settings, timeout)) as BoxFuture<T>;
        Self { settings, timeout, code: Mutex::new(Box::new(code)) }
    }

    /// Sets the maximum time to wait for the result.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

impl<T: Send + 'static> Operation<T> {
    /// Returns an operation that reads the state machine. If the node has stopped, the result is
    /// the default value.
    pub(crate) fn query(
        node: &Node,
        read: impl FnOnce(&ordu_core::Node) -> T + Send + 'static,
    ) -> Self
    where
        T: Default,
    {
        let node = node.clone();
        Self::new((), TIMEOUT, |(), _| async move {
            node.requests().inspect(read).await.unwrap_or_default()
        })
    }

    pub(crate) fn request(node: &Node, command: Command, timeout: Duration) -> Self
    where
        T: RequestResult,
    {
        let node = node.clone();
        let request = |(), timeout| async move { node.requests().send(command, timeout).await };
        Self::new((), timeout, request)
    }
}

/// An operation that writes metadata or the list of members. Its setting is the number of members
/// that must store the change.
pub(crate) type Write = Operation<Result<CausalToken, WriteError>, Replicas>;

impl<T> Operation<T, Replicas> {
    /// Sets how many members must store the change before the operation completes. Default: one.
    pub fn replicated(mut self, replicas: Replicas) -> Self {
        self.settings = replicas;
        self
    }
}

impl<T, S> IntoFuture for Operation<T, S> {
    type Output = T;
    type IntoFuture = BoxFuture<T>;

    fn into_future(self) -> BoxFuture<T> {
        let code = self.code.into_inner().unwrap_or_else(PoisonError::into_inner);
        code(self.settings, self.timeout)
    }
}

impl<T, S: fmt::Debug> fmt::Debug for Operation<T, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Operation").field("settings", &self.settings).finish_non_exhaustive()
    }
}
