//! Supervisors: starting, finding and terminating children.

mod child;
mod spec;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ordu_core::placement::MovePlan;
use ordu_core::{
    Blob, CausalToken, ChildError, ChildId, ChildView, Command, Explanation, Name, NameError,
    NodeId, ProcessId, Quarantined, QuorumView, RequestError, Scope, StartChildError, StartedChild,
};

use crate::node::Node;
use crate::operation::Operation;
use crate::supervisor::child::Handle;
use crate::view::Location;

pub use crate::supervisor::child::Child;
pub use crate::supervisor::spec::ChildSpec;
pub(crate) use crate::supervisor::spec::checked_precedence;

/// Default timeout of operations on children.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A supervisor, as seen by one node. Clones refer to the same supervisor.
///
/// Every node can start and terminate children. The cluster decides on which node each child runs.
/// Synchronous methods read the node's local view, and never wait for other nodes.
#[derive(Clone, Debug)]
pub struct Supervisor {
    node: Node,
    scope: Scope,
}

impl Node {
    /// Returns the supervisor called `name`. Supervisors need no declaration, and exist on every
    /// node. A name of `#` and 16 hexadecimal digits is a hash from [`Node::supervisors`].
    pub fn supervisor(&self, name: &str) -> Supervisor {
        Supervisor { node: self.clone(), scope: self.shared.domains.supervisor(name) }
    }
}

impl Supervisor {
    /// Starts a child and keeps it running on some node of the cluster. Default timeout: 10 s.
    ///
    /// Each call starts a new child, even if the specifications are equal. For a child that must
    /// exist only once, set a key with [`once`](StartChild::once). To start a child only if no
    /// child has its name, use [`ensure`](Self::ensure).
    pub fn start_child<P: 'static>(&self, spec: ChildSpec<P>) -> StartChild<P> {
        self.start(spec, |scope, spec, key| match key {
            Some(key) => Command::StartOnce { scope, key, spec },
            None => Command::Start { scope, spec },
        })
    }

    /// Starts several children concurrently. Returns one result for each child, in the order of
    /// `specs`. Default timeout: 10 s for the whole operation.
    pub fn start_children<P: 'static>(
        &self,
        specs: impl IntoIterator<Item = ChildSpec<P>>,
    ) -> Operation<Vec<Result<Child<P>, StartChildError>>> {
        let starts: Vec<_> = specs.into_iter().map(|spec| self.start_child(spec)).collect();
        Operation::new((), TIMEOUT, |(), timeout| {
            join_all(starts.into_iter().map(move |start| start.timeout(timeout).into_future()))
        })
    }

    /// Starts a child called `name`, unless a child with this name exists. Waits until the child
    /// runs. Default timeout: 10 s. If several nodes do this, even at the same moment, only one
    /// child runs, and all nodes get a handle to it.
    ///
    /// An existing child is not changed, even if its specification differs from `spec`. If the
    /// existing child is of another kind, the operation fails with [`StartChildError::OtherKind`],
    /// unless a member that is up [replaces](crate::Process::replaces) one kind by the other.
    /// If the child ends during the call, a new child is started.
    ///
    /// During a network split, each side can start a child. When the sides connect, one child is
    /// merged into the other (see [`Child`]). The same can happen if two nodes request a name while
    /// a member joins or leaves, because they may see different members.
    ///
    /// The name is also the default [placement key](ChildSpec::placement_key) of the child.
    ///
    /// # Example
    ///
    /// ```
    /// # use ordu::{ChildSpec, Context, Node};
    /// # async fn example(node: &Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let spec = ChildSpec::of_kind("clock", &());
    /// let clock = node.supervisor("default").ensure("clock/main", spec).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn ensure<P: 'static>(
        &self,
        name: impl TryInto<Name, Error: Into<NameError>>,
        spec: ChildSpec<P>,
    ) -> StartChild<P> {
        let registry = spec.name.as_ref().map_or("default", |(registry, _)| registry).to_owned();
        let spec = spec.named_in(&registry, name);
        self.start(spec, |scope, spec, _key| Command::Ensure { scope, spec })
    }

    /// Sends the request that `command` creates, and waits until the child runs. `command` receives
    /// the idempotency key, if there is one.
    fn start<P: 'static>(
        &self,
        spec: ChildSpec<P>,
        command: fn(Scope, ordu_core::ChildSpec, Option<Blob>) -> Command,
    ) -> StartChild<P> {
        let supervisor = self.clone();
        StartChild::new(None, TIMEOUT, move |key, timeout| async move {
            let Self { node, scope } = &supervisor;
            let command = command(*scope, spec.resolved(node)?, key);
            let started: Result<_, StartChildError> = node.request(command, timeout).await;
            let StartedChild { child, process, replicated, found, token } = started?;
            let replicated = (!found).then_some(replicated);
            let (id, location) = supervisor.locate(child).await;
            Ok(Child::new(Handle { supervisor, id, process, location, replicated, token }))
        })
    }

    /// Returns `child` with its location in the view. If the child was merged since the node has
    /// replied, it is no longer in the view. Then returns the child that remains.
    async fn locate(&self, child: ChildId) -> (ChildId, Arc<Location>) {
        let (view, scope) = (&self.node.shared.view, self.scope);
        if let Some(seen) = view.child(scope, child) {
            return (child, seen.location);
        }
        let winner = self.node.inspect(move |machine| machine.merged_into(scope, child)).await;
        let child = winner.flatten().unwrap_or(child);
        let seen = view.child(scope, child);
        (child, seen.map_or_else(Arc::default, |seen| seen.location))
    }

    /// Terminates a child permanently, wherever it runs. Default timeout: 10 s.
    ///
    /// Nested children are terminated too, and stop before their parent. If children are nested in
    /// several levels, the operation can take the sum of the grace periods of all levels.
    ///
    /// Returns a causal token. A node that has [caught up](Node::wait_for) with the token knows
    /// that the child has ended and that its names are free.
    pub fn terminate_child(&self, child: ChildId) -> Operation<Result<CausalToken, ChildError>> {
        self.node.operation(Command::Terminate { scope: self.scope, child }, TIMEOUT)
    }

    /// Restarts the process of a child, wherever it runs, and resets its restart budget. Returns
    /// the id of the new process. Default timeout: 10 s.
    pub fn restart_child(&self, child: ChildId) -> Operation<Result<ProcessId, ChildError>> {
        self.node.operation(Command::Restart { scope: self.scope, child }, TIMEOUT)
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
        self.node.operation(Command::Release { scope: self.scope, child }, TIMEOUT)
    }

    /// Returns the children in quarantine, which have failed on so many nodes that no node runs
    /// them any more ([`ChildSpec::budget`]). A quarantined child remains in
    /// [`children`](Self::children) and keeps its name. Returns an empty list if the node has
    /// stopped.
    pub fn quarantined(&self) -> Operation<Vec<Quarantined>> {
        let scope = self.scope;
        self.node.query(move |machine| machine.quarantined(scope))
    }

    /// Returns the children that no member can run, for example because the last node with their
    /// kind has left. [`Supervisor::explain`] gives the reason for each member. Returns an empty
    /// list if the node has stopped.
    pub fn stranded(&self) -> Operation<Vec<ChildId>> {
        let scope = self.scope;
        self.node.query(move |machine| machine.stranded(scope))
    }

    /// Returns the children that a rebalance would move, with the current node and the target node
    /// of each child. For a child with random placement, the target node is an estimate. Omits
    /// children with a placement strategy that this node does not have. Returns an empty plan if
    /// the node has stopped.
    ///
    /// This method moves no children. To configure rebalancing, use
    /// [`NodeBuilder::rebalance`](crate::NodeBuilder::rebalance).
    pub fn plan_moves(&self) -> PlanMoves {
        let Self { node, scope } = self.clone();
        PlanMoves::new(None, TIMEOUT, move |without, _| async move {
            let plan = node.inspect(move |machine| machine.moves(scope, without.as_ref()));
            plan.await.unwrap_or_default()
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
        self.node.operation(Command::PauseMoves { scope: self.scope, is_paused: true }, TIMEOUT)
    }

    /// Resumes rebalancing after [`Supervisor::pause_moves`]. A concurrent pause by another node
    /// remains in effect if this node has not received it yet.
    ///
    /// Children start to move once the members have been unchanged for the time in
    /// [`Rebalance::Active`](crate::placement::Rebalance::Active).
    pub fn resume_moves(&self) -> Operation<Result<CausalToken, RequestError>> {
        self.node.operation(Command::PauseMoves { scope: self.scope, is_paused: false }, TIMEOUT)
    }

    /// Explains why `child` runs on its current node, or why it does not run, as seen by this node.
    pub fn explain(&self, child: ChildId) -> Operation<Result<Explanation, ChildError>> {
        let Self { node, scope } = self.clone();
        Operation::new((), TIMEOUT, move |(), timeout| async move {
            let deadline = node.shared.runtime.now() + timeout;
            node.ready_by(deadline).await.ok_or(RequestError::NotReady)?;
            let explanation = node.inspect(move |machine| machine.explain(scope, child)).await;
            explanation.ok_or(RequestError::NotReady)?
        })
    }

    /// Returns whether this node may run children of the supervisor, and how many members or voters
    /// are up. The [`Mode`](crate::Mode) of the supervisor determines whether members or voters
    /// count. For an exclusive supervisor, the result also contains the number of leases that this
    /// node holds, and when the first lease expires. Does not wait for other nodes. Returns `None`
    /// if the node has stopped.
    ///
    /// [`Event::Quorum`](crate::Event::Quorum) reports when the node gains or loses the quorum, or
    /// a majority of the voters.
    pub fn quorum(&self) -> Operation<Option<QuorumView>> {
        let scope = self.scope;
        self.node.query(move |machine| Some(machine.quorum_of(scope)))
    }

    /// Returns a handle to `child`. Returns `None` if this node does not know the child, or does
    /// not know any process of the child. To call the child, first set the type of its process with
    /// [`Child::typed`].
    pub fn child(&self, child: ChildId) -> Option<Child> {
        let location = self.node.shared.view.child(self.scope, child)?.location;
        Some(Child::new(Handle {
            supervisor: self.clone(),
            id: child,
            process: location.process()?,
            location,
            replicated: None,
            token: CausalToken::default(),
        }))
    }

    /// Returns all children, sorted by id. Takes time proportional to the number of children.
    pub fn children(&self) -> Vec<ChildView> {
        let tables = self.node.shared.view.read();
        tables.scope(self.scope).children.values().map(|seen| seen.info.clone()).collect()
    }

    /// Returns the nested children of `parent`, sorted by id. Takes time proportional to the number
    /// of all children of the supervisor.
    pub fn children_of(&self, parent: ChildId) -> Vec<ChildView> {
        let children = self.children().into_iter();
        children.filter(|child| child.parent == Some(parent)).collect()
    }

    /// Returns the number of children, including those that are not running. Takes O(1) time.
    pub fn count(&self) -> usize {
        self.node.shared.view.read().scope(self.scope).children.len()
    }
}

/// An operation that starts a child. Its setting is an [idempotency key](StartChild::once).
pub type StartChild<P = ()> = Operation<Result<Child<P>, StartChildError>, Option<Blob>>;

impl<P> StartChild<P> {
    /// Sets an idempotency key of 1 to 256 bytes, so that the start can be repeated safely, for
    /// example after a lost reply. All starts of the same specification with the same key return
    /// the same child, on any node. A start of another specification with the same key fails
    /// ([`StartChildError::RequestReused`]). If two nodes concurrently start different
    /// specifications with the same key, the earlier specification applies.
    ///
    /// Each supervisor has its own keys. The cluster remembers a key until ten minutes after the
    /// child has ended, or for a shorter time if over a million children have ended. A start with
    /// the key of an ended child returns how the child ended. A node that does not know yet that
    /// the child has ended starts the child again, and stops it when the information arrives.
    ///
    /// [`Supervisor::ensure`] identifies the child by its name, and ignores the key.
    pub fn once(mut self, key: impl Into<Blob>) -> Self {
        self.settings = Some(key.into());
        self
    }
}

/// An operation that returns the moves of a rebalance. Its setting is an optional node to
/// [exclude](PlanMoves::without).
pub type PlanMoves = Operation<MovePlan, Option<NodeId>>;

impl PlanMoves {
    /// Plans the moves as if `node` had left the cluster.
    pub fn without(mut self, node: NodeId) -> Self {
        self.settings = Some(node);
        self
    }
}
