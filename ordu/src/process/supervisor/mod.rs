//! Supervisors: starting, finding and terminating children.

mod revision;
mod start;

use ordu_core::placement::MovePlan;
use ordu_core::{
    CausalToken, ChildError, ChildId, ChildView, Command, Explanation, Name, NameError, NodeId,
    Quarantined, QuorumView, RequestError, Scope,
};
use serde::Serialize;

use crate::call::recipient::To;
use crate::call::route::Route;
use crate::node::Node;
use crate::node::operation::{CHILD_TIMEOUT, Operation, QueryError, operation, query};
use crate::process::Child;
use crate::process::handle::Handle;

pub use crate::process::supervisor::start::StartChild;
pub(crate) use crate::process::supervisor::start::checked_precedence;

/// A supervisor, as seen by one node. Clones refer to the same supervisor.
///
/// Every node can start and terminate children. The cluster decides on which node each child runs.
/// Synchronous methods read the node's local view, and never wait for other nodes.
///
/// # Example
///
/// ```
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Cart { items: Vec<String> }
/// # #[ordu::child(kind = "cart")]
/// # impl Cart { fn add(&mut self, item: String) -> usize { self.items.push(item); 1 } }
/// async fn add_tea(node: &ordu::Node) -> Result<(), Box<dyn std::error::Error>> {
///     // Whichever node runs this, it reaches the same cart.
///     let cart = node.supervisor().ensure::<Cart>("cart/ann", ()).await?;
///     cart.add("tea".into()).await?;
///     Ok(())
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Supervisor {
    node: Node,
    scope: Scope,
}

impl Supervisor {
    pub(crate) fn new(node: &Node, scope: Scope) -> Self {
        Self { node: node.clone(), scope }
    }

    /// Returns a handle to the child `name`, and creates that child from `args` unless it exists.
    /// Waits until it runs, on some node of the cluster. Default timeout: 12 s. Starting a new
    /// child counts as a success even if its process finishes or fails right afterwards.
    ///
    /// The name identifies the child, so any number of nodes can call this concurrently, or retry
    /// it after an error. If the existing child is of another kind, the operation fails.
    ///
    /// An existing child keeps its arguments and its settings, unless you ask for
    /// [`replace_args`](StartChild::replace_args). If they differ from `args`, or from a setting
    /// that this call states, the node logs a warning and shows it in its health, and
    /// [`Handle::has_other_args`] returns `true`.
    ///
    /// If the child has ended, a call through the returned handle creates it again.
    ///
    /// For a running child without a parent, this costs little more than [`get`](Self::get), so a
    /// request handler can call it each time.
    pub fn ensure<P: Child>(
        &self,
        name: impl TryInto<Name, Error: Into<NameError>>,
        args: P::Args,
    ) -> StartChild<P::Handle> {
        self.start::<P>(args).named(Name::new(name))
    }

    /// Like [`ensure`](Self::ensure), for a new child without a name.
    pub fn start<P: Child>(&self, args: P::Args) -> StartChild<P::Handle> {
        let start = StartChild::new::<P>(self.clone(), P::KIND, &args);
        // A function cannot continue elsewhere from where it was, so rebalancing leaves it alone.
        if P::FUNCTION.is_some() { start.pinned_by_default() } else { start }
    }

    /// Starts a child of a kind that has no type, such as a shard.
    pub(crate) fn start_kind(
        &self,
        name: Option<&str>,
        kind: &str,
        args: &impl Serialize,
    ) -> StartChild<Handle> {
        let start = StartChild::new::<()>(self.clone(), kind, args);
        match name {
            Some(name) => start.named(Name::new(name)),
            None => start,
        }
    }

    /// Returns a handle to the child `name`, and creates no child. A call fails with
    /// [`NotFound`](crate::CallError::NotFound) while this node knows no such child.
    pub fn get<P: Child>(&self, name: impl TryInto<Name, Error: Into<NameError>>) -> P::Handle {
        let to = Name::new(name).map_or_else(To::invalid, |name| To::NamedChild(self.scope, name));
        Handle::to(&self.node, to).into()
    }

    /// Returns a handle without methods to the child with this id. [`Node::handle`] adds its type.
    pub fn child(&self, child: ChildId) -> Handle {
        Handle::new(Route::arrived(self.node.clone(), To::Child(self.scope, child), None), None)
    }

    /// Returns the id, the kind and the process of the child `name`, if this node knows it.
    pub fn lookup(&self, name: impl TryInto<Name, Error: Into<NameError>>) -> Option<ChildView> {
        let (scope, child) = To::NamedChild(self.scope, Name::new(name).ok()?).child()?;
        self.node.view().child(scope, child)
    }

    /// Releases `child` from quarantine: the nodes that have given up the child try to run it
    /// again. Has no effect if no node has given up the child. Default timeout: 10 s.
    ///
    /// If the child runs on another node because its ring owner has given it up, rebalancing can
    /// move the child back to that owner.
    ///
    /// Returns a causal token, with which another node can [wait](Node::wait_for) until it sees the
    /// release.
    pub fn release(&self, child: ChildId) -> Operation<Result<CausalToken, ChildError>> {
        Operation::request(&self.node, Command::Release { scope: self.scope, child }, CHILD_TIMEOUT)
    }

    /// Returns the children in quarantine, which have failed on so many nodes that no node runs
    /// them any more ([`StartChild::budget`]). A quarantined child remains in
    /// [`children`](Self::children) and keeps its name.
    pub fn quarantined(&self) -> Operation<Result<Vec<Quarantined>, QueryError>> {
        let scope = self.scope;
        Operation::query(&self.node, move |machine| machine.quarantined(scope))
    }

    /// Returns the children that no member can run, for example because the last node with their
    /// kind has left. [`Supervisor::explain`] gives the reason for each member.
    pub fn stranded(&self) -> Operation<Result<Vec<ChildId>, QueryError>> {
        let scope = self.scope;
        Operation::query(&self.node, move |machine| machine.stranded(scope))
    }

    /// Returns the children that a rebalance would move, with the current node and the target node
    /// of each child. For a child with random placement, the target node is an estimate. Omits
    /// children with a placement strategy that this node does not have.
    ///
    /// This method moves no children. To configure rebalancing, use
    /// [`NodeBuilder::rebalance`](crate::NodeBuilder::rebalance).
    #[doc(hidden)]
    pub fn plan_moves(&self) -> PlanMoves {
        let Self { node, scope } = self.clone();
        PlanMoves::new(None, CHILD_TIMEOUT, move |without, timeout| {
            query(node, timeout, move |machine| machine.moves(scope, without.as_ref()))
        })
    }

    /// Pauses rebalancing on all nodes until [`Supervisor::resume_moves`], for example during a
    /// rolling upgrade. Each node stops moving children when it receives the pause.
    ///
    /// Failover is not affected: children of a failed node still start on another node. Children
    /// that are already stopping for a move still move.
    ///
    /// Returns a causal token, with which another node can [wait](Node::wait_for) until it sees the
    /// pause.
    pub fn pause_moves(&self) -> Operation<Result<CausalToken, RequestError>> {
        let command = Command::PauseMoves { scope: self.scope, is_paused: true };
        Operation::request(&self.node, command, CHILD_TIMEOUT)
    }

    /// Resumes rebalancing after [`Supervisor::pause_moves`]. A concurrent pause by another node
    /// remains in effect if this node has not received it yet.
    ///
    /// Children start to move once the members have been unchanged for the time in
    /// [`Rebalance::Active`](crate::placement::Rebalance::Active).
    pub fn resume_moves(&self) -> Operation<Result<CausalToken, RequestError>> {
        let command = Command::PauseMoves { scope: self.scope, is_paused: false };
        Operation::request(&self.node, command, CHILD_TIMEOUT)
    }

    /// Explains why `child` runs on its current node, or why it does not run, as seen by this node.
    pub fn explain(&self, child: ChildId) -> Operation<Result<Explanation, ChildError>> {
        let Self { node, scope } = self.clone();
        Operation::new((), CHILD_TIMEOUT, move |(), timeout| async move {
            let deadline = node.runtime().now() + timeout;
            node.lifecycle().ready_by(deadline).await.ok_or(RequestError::NotReady)?;
            let explanation = node.requests().inspect(move |machine| machine.explain(scope, child));
            node.scheduler()
                .until(deadline, explanation)
                .await
                .flatten()
                .ok_or(RequestError::NotReady)?
        })
    }

    /// Returns whether this node may run children of the supervisor, and how many members or voters
    /// are up. The [`Mode`](crate::config::Mode) of the supervisor determines whether members or
    /// voters count. For an exclusive supervisor, the result also contains the number of leases
    /// that this node holds, and when the first lease expires. Does not wait for other nodes.
    ///
    /// [`Event::Quorum`](crate::Event::Quorum) reports when the node gains or loses the quorum, or
    /// a majority of the voters.
    pub fn quorum(&self) -> Operation<Result<QuorumView, QueryError>> {
        let scope = self.scope;
        Operation::query(&self.node, move |machine| machine.quorum_of(scope))
    }

    /// Returns all children, sorted by id. Takes time proportional to the number of children.
    pub fn children(&self) -> Vec<ChildView> {
        // The state machine waits for the lock, so the views are built without it.
        let children = self.node.view().read().scope(self.scope).children.copy();
        children.into_iter().map(|(id, child)| child.into_view(id)).collect()
    }

    /// Returns the nested children of `parent`, sorted by id.
    pub fn children_of(&self, parent: ChildId) -> Vec<ChildView> {
        let tables = self.node.view().read();
        tables.scope(self.scope).children.nested_in(parent).collect()
    }

    /// Returns the number of children, including those that are not running. Takes O(1) time.
    pub fn count(&self) -> usize {
        self.node.view().read().scope(self.scope).children.len()
    }
}

operation! {
    /// Computes the moves of a rebalance, from [`Supervisor::plan_moves`].
    ///
    /// # Cancel safety
    ///
    /// This operation is cancel safe, because it changes nothing.
    pub struct PlanMoves { settings: Option<NodeId> } -> Result<MovePlan, QueryError>
}

impl PlanMoves {
    /// Plans the moves as if `node` had left the cluster.
    pub fn without(mut self, node: NodeId) -> Self {
        self.settings = Some(node);
        self
    }
}
