//! Handles to processes.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::{
    Blob, CausalToken, ChildError, ChildId, ChildSpec, Command, NodeId, ProcessId, Replicas, Reply,
    RequestError, Scope, StartedChild, WriteError, wire,
};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::call::own_end;
use crate::call::recipient::{Recipient, To};
use crate::call::route::Route;
use crate::node::Node;
use crate::node::decoder::decoding_node;
use crate::node::operation::{CHILD_TIMEOUT, MEMBER_TIMEOUT, Operation, TIMEOUT};

/// A handle to a process of type `P` on any node.
///
/// For a type `Cart`, [`child`](macro@crate::child) wraps it in a `CartHandle`, which has the
/// methods of the cart. `cart.as_handle()` returns this type.
///
/// A handle to a child stays valid through restarts, moves and failovers. It is cheap to clone, and
/// you can pass it in arguments and replies or keep it in a state. Dropping it does not affect the
/// process. If it reaches a node before the news of its child does, its first use waits for that
/// news.
///
/// # Example
///
/// ```
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Cart { items: Vec<String> }
/// # #[ordu::child(kind = "cart")]
/// # impl Cart { fn add(&mut self, item: String) -> usize { self.items.push(item); 1 } }
/// async fn discard(cart: CartHandle) -> Result<(), ordu::error::ChildError> {
///     let handle = cart.as_handle();
///     if let Some(process) = handle.process_id() {
///         println!("the cart runs as {process}");
///     }
///     handle.terminate().await?;
///     Ok(())
/// }
/// ```
pub struct Handle<P = ()> {
    route: Arc<Route>,
    started: Option<Arc<StartedChild>>,
    kind: PhantomData<fn() -> P>,
}

impl<P> Handle<P> {
    pub(crate) fn new(route: Arc<Route>, started: Option<Arc<StartedChild>>) -> Self {
        Self { route, started, kind: PhantomData }
    }

    pub(crate) fn to(node: &Node, to: To) -> Self {
        Self::new(Route::new(node.clone(), to, None), None)
    }

    pub(super) fn route(&self) -> &Arc<Route> {
        &self.route
    }

    /// Returns the node from which this handle calls.
    pub fn node(&self) -> &Node {
        self.route.node()
    }

    /// Returns the id of the child; `None` for a handle to one process, or to a registered name.
    pub fn child_id(&self) -> Option<ChildId> {
        self.route.child().map(|(_, child)| child)
    }

    /// Returns the current process by the node's local view; `None` if the child does not run, or
    /// the name is free.
    pub fn process_id(&self) -> Option<ProcessId> {
        self.route.to().process(self.node()).ok().flatten()
    }

    /// Returns whether a second member had the child's specification when its start completed.
    /// With `Some(false)`, the child can be lost if a node fails directly after the start. Returns
    /// `None` unless the operation that returned this handle has created the child, and seen it
    /// run.
    pub fn was_replicated(&self) -> Option<bool> {
        self.started.as_ref().filter(|started| !started.found).map(|started| started.replicated)
    }

    /// Returns whether the `ensure` that returned this handle found an existing child with
    /// different arguments or settings. See
    /// [`replace_args`](crate::operations::StartChild::replace_args).
    pub fn has_other_args(&self) -> bool {
        self.started.as_ref().is_some_and(|started| started.has_other_args)
    }

    /// Returns the causal token of the start. A node that has [caught up](Node::wait_for) with it
    /// knows that the child runs. The token is empty if no start has returned this handle.
    pub fn causal_token(&self) -> CausalToken {
        self.started.as_ref().map(|started| started.token.clone()).unwrap_or_default()
    }

    /// Restarts the child from its arguments, and resets its restart budget. Returns
    /// the id of the new process. Default timeout: 10 s.
    ///
    /// If a method asks for the restart of its own process, the result is [`ChildError::Deferred`],
    /// and the child restarts once the method has returned.
    pub fn restart(&self) -> Operation<Result<ProcessId, ChildError>> {
        self.request(CHILD_TIMEOUT, |node, (scope, child), timeout| async move {
            let command = Command::Restart { scope, child };
            if !own_end::is_waiting(&node, (scope, child)) {
                return node.requests().send(command, timeout).await;
            }
            request_without_waiting(&node, command).await.and(Err(ChildError::Deferred { child }))
        })
    }

    /// Moves the child to `node` with its state, even if it is pinned or rebalancing is off.
    /// Completes when it runs there, or at once if a method moves its own child. Default timeout:
    /// 30 s, after which the move still goes ahead.
    ///
    /// The child prefers `node` from now on, so rebalancing does not take it away. Unlike
    /// [`needs_node`](crate::operations::StartChild::needs_node), this does not keep it from
    /// running elsewhere while `node` is down or drained. Rebalancing then brings it back.
    ///
    /// As in a drain, a `Temporary` child without a state ends, because it must not run twice.
    pub fn move_to(&self, node: &NodeId) -> Operation<Result<CausalToken, ChildError>> {
        self.prefer(Some(node.clone()))
    }

    /// Undoes [`move_to`](Self::move_to): the placement of the child chooses its node again.
    /// Default timeout: 30 s.
    pub fn clear_preferred_node(&self) -> Operation<Result<CausalToken, ChildError>> {
        self.prefer(None)
    }

    fn prefer(&self, to: Option<NodeId>) -> Operation<Result<CausalToken, ChildError>> {
        self.request(MEMBER_TIMEOUT, move |node, (scope, child), timeout| async move {
            let command = Command::MoveChild { scope, child, to };
            match own_end::is_waiting(&node, (scope, child)) {
                true => request_without_waiting(&node, command).await,
                false => node.requests().send(command, timeout).await,
            }
        })
    }

    /// Ends the child and discards its state, wherever it runs. Default timeout: 10 s.
    ///
    /// What `Ok` promises depends on the [`Mode`](crate::config::Mode) of the supervisor:
    ///
    /// * Eventual: a second member stores the end, unless no other member is up. Nodes on the other
    ///   side of a partition run the child until they hear of it.
    /// * With a quorum or exclusive: a majority of the members or voters that count stores the end.
    ///   An exclusive child gets no new lease.
    ///
    /// After a timeout, the termination may still take effect. Repeat it to find out.
    ///
    /// Nested children end too, and stop before their parent. The operation can therefore take the
    /// sum of the grace periods of all levels.
    ///
    /// A node that has [caught up](Node::wait_for) with the returned token knows of the end.
    ///
    /// A method that ends its own child or an ancestor does not wait for that end, nor for another
    /// node to store it. It has the grace period to return.
    pub fn terminate(&self) -> Operation<Result<CausalToken, ChildError>> {
        self.request(CHILD_TIMEOUT, |node, (scope, child), timeout| async move {
            let command = Command::Terminate { scope, child };
            match own_end::is_waiting_with_nested(&node, (scope, child)) {
                true => request_without_waiting(&node, command).await,
                false => node.requests().send(command, timeout).await,
            }
        })
    }

    fn request<T: 'static, F>(
        &self,
        timeout: Duration,
        send: impl FnOnce(Node, (Scope, ChildId), Duration) -> F + Send + 'static,
    ) -> Operation<Result<T, ChildError>>
    where
        F: Future<Output = Result<T, ChildError>> + Send,
    {
        let route = Arc::clone(&self.route);
        Operation::new((), timeout, move |(), timeout| async move {
            let node = route.node();
            let deadline = node.runtime().now() + timeout;
            route.to().process(node)?;
            let child = route.child().ok_or(ChildError::NoChild)?;
            route.catch_up(deadline).await;
            send(node.clone(), child, deadline.since(node.runtime().now())).await
        })
    }
}

/// Has the node carry out `command`, and returns the token of its writes without awaiting the
/// result.
async fn request_without_waiting(node: &Node, command: Command) -> Result<CausalToken, ChildError> {
    if let Reply::Terminate(Err(error)) | Reply::Restart(Err(error)) | Reply::Move(Err(error)) =
        node.requests().execute(command, None, Duration::ZERO).await?
        && !matches!(error, ChildError::TimedOut { .. })
    {
        return Err(error);
    }
    let command = Command::Replicate { replicas: Replicas::One };
    let token: Result<CausalToken, WriteError> = node.requests().send(command, TIMEOUT).await;
    token.map_err(|_| RequestError::Interrupted.into())
}

impl<P> Clone for Handle<P> {
    fn clone(&self) -> Self {
        Self { route: self.route.copy(), started: self.started.clone(), kind: PhantomData }
    }
}

impl<P> From<&Handle<P>> for Recipient {
    fn from(handle: &Handle<P>) -> Self {
        Self(handle.route.to().clone())
    }
}

/// The version of [`pack_spec`]'s format.
const SPEC_FORMAT: u8 = 1;

/// Handles are stored in users' data, where a new field of the specification would change that
/// data, and an older release would refuse to drop it. So it is stored as bytes with a version.
pub(crate) fn pack_spec(spec: &ChildSpec) -> Blob {
    wire::encode(&(SPEC_FORMAT, spec)).into()
}

fn unpack_spec(bytes: &[u8]) -> Result<Arc<ChildSpec>, String> {
    match bytes.split_first() {
        Some((&SPEC_FORMAT, spec)) => wire::decode(spec).map_err(|error| error.to_string()),
        _ => Err("a later release of Ordu has written this handle; upgrade this node".into()),
    }
}

impl<P> Serialize for Handle<P> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.route.to(), self.route.spec().map(pack_spec)).serialize(serializer)
    }
}

impl<'de, P> Deserialize<'de> for Handle<P> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let advice = "a handle can only be decoded on a node; outside the cluster, \
             store a `Recipient` instead";
        let node = decoding_node().ok_or_else(|| D::Error::custom(advice))?;
        let (to, spec) = <(To, Option<Blob>)>::deserialize(deserializer)?;
        let spec = spec.map(|spec| unpack_spec(&spec)).transpose().map_err(D::Error::custom)?;
        Ok(Self::new(Route::arrived(node, to, spec), None))
    }
}

impl<P> fmt::Debug for Handle<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Handle").field(self.route.to()).finish()
    }
}
