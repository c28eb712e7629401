//! The start of a child, with its settings.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::limits::PRECEDENCE_BYTES_MAX;
use ordu_core::placement::{Placement, Requirement};
use ordu_core::resolution::Precedence;
use ordu_core::transport::BoxFuture;
use ordu_core::{
    Blob, Budget, ChildId, ChildOutcome, ChildSpec, Command, Name, NameError, NodeId, RequestError,
    Restart, StartChildError, StartedChild,
};
use serde::Serialize;

use crate::call::recipient::To;
use crate::call::route::Route;
use crate::encoding::buffers::into_blob;
use crate::encoding::encode;
use crate::process::handle::Handle;
use crate::process::supervisor::Supervisor;
use crate::process::supervisor::revision::{self, Setting, Wanted};

/// This exceeds the default `start_timeout`, so that a start that hangs on one node can still
/// succeed on the next.
const START_TIMEOUT: Duration = Duration::from_secs(12);

const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// The start of a child. Its methods set how the child is supervised. Await it for the handle `H`.
///
/// # Cancel safety
///
/// If the future is dropped, the child may still be created, and then runs like any other. It is
/// safe to repeat [`Supervisor::ensure`], which finds the child by its name, but repeating
/// [`Supervisor::start`] can create a second child. The retries of
/// [`keep_trying`](Self::keep_trying) end with the future.
#[must_use = "nothing happens before it is awaited"]
pub struct StartChild<H> {
    supervisor: Supervisor,
    /// The start reports the first invalid setting.
    spec: Result<ChildSpec, RequestError>,
    stated: Vec<Setting>,
    timeout: Duration,
    keeps_trying: bool,
    replaces_args: bool,
    handle: fn(Arc<Route>, Option<Arc<StartedChild>>) -> H,
}

impl<H> StartChild<H> {
    pub(super) fn new<P>(supervisor: Supervisor, kind: &str, args: &impl Serialize) -> Self
    where
        H: From<Handle<P>>,
    {
        let spec = encode(args)
            .map(|args| ChildSpec::new(kind, into_blob(args)))
            .map_err(RequestError::from);
        let handle = |route, started| Handle::new(route, started).into();
        Self {
            supervisor,
            spec,
            stated: Vec::new(),
            timeout: START_TIMEOUT,
            keeps_trying: false,
            replaces_args: false,
            handle,
        }
    }

    pub(super) fn named(self, name: Result<Name, NameError>) -> Self {
        match name {
            Ok(name) => self.with(|spec| spec.name = Some(name)),
            Err(error) => Self { spec: Err(error.into()), ..self },
        }
    }

    /// Makes the child pinned unless the caller says otherwise.
    pub(super) fn pinned_by_default(self) -> Self {
        self.with(|spec| spec.pinned = true)
    }

    /// Sets the maximum time to wait until the child runs. Default: 12 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Retries the start while this node joins, the supervisor has no quorum, or the child waits
    /// for a member to run it. Use it for a child that each node ensures when its program starts.
    ///
    /// The [timeout](Self::timeout) then applies to each attempt, and the wait has no limit. It
    /// ends with any other error, or when this node stops. The start of a child without a name is
    /// retried only while it has created nothing.
    ///
    /// [`UnknownKind`](StartChildError::UnknownKind) also ends the wait, so that a missing
    /// [`child`](crate::NodeBuilder::child) does not hang the program.
    pub fn keep_trying(self) -> Self {
        Self { keeps_trying: true, ..self }
    }

    /// If the child exists, replaces its arguments, and the settings that this call states. Use it
    /// after a release has changed a host name, or added a requirement. This also works for a child
    /// that keeps failing.
    ///
    /// The new arguments apply whenever the child next starts from its arguments, on any node;
    /// [`Handle::restart`] makes that happen now. A process that moves with its state does not read
    /// its arguments again.
    ///
    /// The new settings apply at once, and the others stay as they are. The requirements of this
    /// call replace all earlier ones. If its node does not meet them, the child moves with its
    /// state, as soon as another node does. Its parent and its precedence never change.
    ///
    /// The operation waits until all members that are up have the changes. If several nodes
    /// replace them, the last one wins, so a rollback restores the old ones in the same way.
    pub fn replace_args(self) -> Self {
        Self { replaces_args: true, ..self }
    }

    /// Sets the restart policy. Default: [`Restart::Permanent`], which always restarts the child.
    pub fn restart(self, restart: Restart) -> Self {
        self.with(|spec| spec.restart = restart).stating(|own, to| to.restart = own.restart)
    }

    /// Sets the grace period: how long the child may take to stop before it is stopped by force.
    /// Default: 5 s. A planned move first waits for the current method, or for a function that is
    /// not permanent, however long that takes. Only the timeout of a leave limits that wait.
    pub fn grace(self, grace: Duration) -> Self {
        self.with(|spec| spec.grace = grace).stating(|own, to| to.grace = own.grace)
    }

    /// Sets up to 64 bytes that the cluster's conflict rule can compare. The bytes cannot be
    /// changed later. The built-in rules ignore these bytes, see
    /// [`NodeBuilder::conflict_rule`](crate::NodeBuilder::conflict_rule).
    pub fn precedence(self, bytes: impl AsRef<[u8]>) -> Self {
        match checked_precedence(Blob::from(bytes.as_ref())) {
            Ok(precedence) => self.with(|spec| spec.precedence = precedence),
            Err(error) => Self { spec: self.spec.and(Err(error)), ..self },
        }
    }

    /// Sets the placement key. With the default placement, children with the same key are placed on
    /// the same node. With [`Placement::Spread`], children with the same key are distributed over
    /// different nodes.
    pub fn placement_key(self, key: impl Into<Blob>) -> Self {
        self.with(|spec| spec.placement_key = Some(key.into()))
            .stating(|own, to| to.placement_key.clone_from(&own.placement_key))
    }

    /// Sets how a node is chosen among those that can run the child. Default: [`Placement::Ring`].
    ///
    /// * `Placement::Ring` suits hundreds of children or more. When a node joins or leaves, only
    ///   its own share moves.
    /// * `Placement::even(number)` gives each node an exact share of a pool of up to 1,024 numbered
    ///   workers. When a node joins or leaves, about half of the pool moves, or more.
    /// * `Placement::bounded(125)` suits a few dozen large children with arbitrary names. It
    ///   follows the ring, but skips a node that has 125 % of its share. Rebalancing moves children
    ///   off a node that has 150 %.
    /// * `Placement::spread_over("zone")` suits copies that must not fail together. Those with the
    ///   same [placement key](Self::placement_key) go to different zones. They are not rebalanced.
    /// * `Placement::Random` suits short tasks with the same placement key. They are not
    ///   rebalanced.
    ///
    /// For any other rule, write a [`PlacementStrategy`](crate::placement::PlacementStrategy).
    ///
    /// # Example
    ///
    /// Three copies of a cache, each in another zone if there are three zones:
    ///
    /// ```
    /// # #[ordu::child]
    /// # async fn cache() {}
    /// # use ordu::error::StartChildError;
    /// # async fn example(supervisor: ordu::Supervisor) -> Result<(), StartChildError> {
    /// use ordu::placement::Placement;
    ///
    /// for _ in 0..3 {
    ///     let copy = supervisor.start::<cache>(()).placement_key("cache/eu");
    ///     copy.placement(Placement::spread_over("zone")).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn placement(self, placement: Placement) -> Self {
        self.with(|spec| spec.placement = placement)
            .stating(|own, to| to.placement.clone_from(&own.placement))
    }

    /// Restricts the child to nodes with this label, see
    /// [`NodeBuilder::label`](crate::NodeBuilder::label). If there are several requirements, the
    /// node must meet all of them.
    pub fn needs_label(self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.needs(Requirement::Label { key: key.into(), value: value.into() })
    }

    /// Restricts the child to `node`. While `node` is down, the child does not run.
    pub fn needs_node(self, node: NodeId) -> Self {
        self.needs(Requirement::Node(node))
    }

    /// Restricts the child to nodes that meet `need`. If there are several requirements, the node
    /// must meet all of them.
    pub fn needs(self, need: Requirement) -> Self {
        self.with(|spec| spec.needs.push(need)).stating(copy_needs)
    }

    /// States that the child has no requirements, which is the default. With
    /// [`replace_args`](Self::replace_args), this removes those of an existing child.
    pub fn needs_nothing(self) -> Self {
        self.with(|spec| spec.needs.clear()).stating(copy_needs)
    }

    /// Excludes the child from rebalancing: it stays on its node even if it belongs on another node
    /// after members have joined. See [`NodeBuilder::rebalance`](crate::NodeBuilder::rebalance).
    pub fn pinned(self) -> Self {
        self.with(|spec| spec.pinned = true).stating(|own, to| to.pinned = own.pinned)
    }

    /// Lets rebalancing move a function, which is [pinned](Self::pinned) by default. Use it for a
    /// function that returns after [`Context::stopped`](crate::Context::stopped), or that is
    /// permanent and may be dropped at any `await`. It starts from its arguments on the next node.
    pub fn movable(self) -> Self {
        self.with(|spec| spec.pinned = false).stating(|own, to| to.pinned = own.pinned)
    }

    /// Sets the restart budget, which limits how long a failing child is retried. By default a
    /// child has no budget: it is retried forever with a backoff of up to
    /// [`max_backoff`](crate::config::Config::max_backoff), and its node's health shows it.
    ///
    /// With [`Budget::default`], a child that fails more than five times in 30 s moves to another
    /// node, in case its node is the problem. Once this has happened on three nodes, the child is
    /// *quarantined*. It stays stopped until you call [`Supervisor::release`], or one of those
    /// nodes goes down or restarts.
    pub fn budget(self, budget: Budget) -> Self {
        self.with(|spec| spec.budget = Some(budget)).stating(|own, to| to.budget = own.budget)
    }

    /// States that the child has no budget, and so does not [escalate](Self::escalates), which is
    /// the default. With [`replace_args`](Self::replace_args), this removes the budget of an
    /// existing child.
    pub fn without_budget(self) -> Self {
        self.with(|spec| (spec.budget, spec.escalates) = (None, false))
            .stating(|own, to| (to.budget, to.escalates) = (own.budget, own.escalates))
    }

    /// Makes the child a nested child of `parent`, which must have the same supervisor. The nested
    /// child ends when the parent ends permanently, but continues while the parent restarts or
    /// moves.
    ///
    /// To supervise other children, a process passes [its own child id](crate::Context::child_id)
    /// as their parent. If the process starts nested children by
    /// [`Supervisor::ensure`](crate::Supervisor::ensure), it finds them by name after a restart.
    pub fn parent(self, parent: ChildId) -> Self {
        self.with(|spec| spec.parent = Some(parent)).stating(|own, to| to.parent = own.parent)
    }

    /// Treats the quarantine of the child as a failure of its parent. The parent is stopped
    /// ([`StopReason::Escalated`](crate::StopReason::Escalated)). Parent and child are then
    /// restarted, within the restart budget of the parent. By default, the parent is not affected.
    ///
    /// A child without a [budget](Self::budget) gets [`Budget::default`].
    pub fn escalates(self) -> Self {
        self.with(|spec| {
            spec.escalates = true;
            spec.budget.get_or_insert_default();
        })
        .stating(|own, to| (to.budget, to.escalates) = (to.budget.or(own.budget), own.escalates))
    }

    fn stating(mut self, setting: Setting) -> Self {
        self.stated.push(setting);
        self
    }

    fn with(mut self, change: impl FnOnce(&mut ChildSpec)) -> Self {
        if let Ok(spec) = &mut self.spec {
            change(spec);
        }
        self
    }
}

/// The order of the requirements is no difference.
fn copy_needs(own: &ChildSpec, to: &mut ChildSpec) {
    let covers = |one: &ChildSpec, other: &ChildSpec| {
        other.needs.iter().all(|need| one.needs.contains(need))
    };
    if !covers(own, to) || !covers(to, own) {
        to.needs.clone_from(&own.needs);
    }
}

impl<H: 'static> IntoFuture for StartChild<H> {
    type Output = Result<H, StartChildError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { supervisor, spec, stated, timeout, keeps_trying, replaces_args, handle } = self;
        let wanted = spec.map(|spec| Wanted { spec, stated });
        Box::pin(async move {
            let wanted = wanted?;
            let known = if replaces_args { None } else { find_running(&supervisor, &wanted) };
            let (route, started) = match known {
                Some(reached) => reached,
                None if keeps_trying => {
                    start_with_retries(supervisor, wanted, timeout, replaces_args).await?
                }
                None => start(supervisor, wanted, timeout, replaces_args).await?,
            };
            Ok(handle(route, started))
        })
    }
}

/// The route to a child, and the result of its start unless it has ended at once.
type Reached = (Arc<Route>, Option<Arc<StartedChild>>);

/// Returns what [`start`] would, if the child is still as an earlier call has found it.
fn find_running(Supervisor { node, scope }: &Supervisor, wanted: &Wanted) -> Option<Reached> {
    let name = wanted.spec.name.as_ref().filter(|_| node.lifecycle().is_ready())?;
    node.found().read(*scope, name, |found| {
        let local = match &found.local {
            // The end of the process may still be on its way to the state machine.
            Some(local) => Some(local.upgrade().filter(|instance| !instance.is_stopping())?),
            None => None,
        };
        let spec = if *found.spec == wanted.spec {
            Arc::clone(&found.spec)
        } else if found.spec.kind == wanted.spec.kind && !wanted.differs_from(&found.spec) {
            Arc::new(wanted.spec.clone())
        } else {
            return None;
        };
        let to = To::NamedChild(*scope, name.clone());
        let route = Route::with_first(node.clone(), to, Some(spec), local);
        Some((route, Some(Arc::clone(&found.started))))
    })
}

fn start(
    supervisor: Supervisor,
    wanted: Wanted,
    timeout: Duration,
    replaces_args: bool,
) -> BoxFuture<Result<Reached, StartChildError>> {
    Box::pin(async move {
        let Supervisor { node, scope } = supervisor.clone();
        let deadline = node.runtime().now() + timeout;
        // This comes first, because the child may be unable to start from its old arguments.
        if replaces_args {
            revision::replace(&supervisor, &wanted, deadline).await?;
        }
        let timeout = deadline.since(node.runtime().now());
        let spec = wanted.spec.clone();
        let started: Result<StartedChild, StartChildError> =
            node.requests().send(Command::Start { scope, spec }, timeout).await;
        let Some(name) = wanted.spec.name.clone() else {
            let started = Arc::new(started?);
            return Ok((Route::new(node, To::Child(scope, started.child), None), Some(started)));
        };
        let mut started = match started {
            // The same end could come a moment later. A call creates the child again.
            Err(StartChildError::Ended {
                outcome: ChildOutcome::Finished | ChildOutcome::Terminated,
            }) => None,
            started => Some(started?),
        };
        if let Some(started) = started.as_mut().filter(|started| started.found) {
            if replaces_args {
                // Another node may have created the child in the meantime.
                revision::replace(&supervisor, &wanted, deadline).await?;
            }
            if started.has_other_args {
                started.has_other_args =
                    revision::report_difference(&supervisor, started.child, &wanted).await;
            }
            if !started.has_other_args {
                node.remember_child(scope, started.child);
            }
        }
        let route = Route::new(node, To::NamedChild(scope, name), Some(Arc::new(wanted.spec)));
        Ok((route, started.map(Arc::new)))
    })
}

fn start_with_retries(
    supervisor: Supervisor,
    wanted: Wanted,
    timeout: Duration,
    replaces_args: bool,
) -> BoxFuture<Result<Reached, StartChildError>> {
    Box::pin(async move {
        let node = &supervisor.node;
        loop {
            match start(supervisor.clone(), wanted.clone(), timeout, replaces_args).await {
                Err(error) if may_retry(&error, &wanted.spec) => {}
                result => return result,
            }
            let next_attempt = node.runtime().now() + RETRY_BACKOFF;
            if node.scheduler().until(next_attempt, node.lifecycle().stopped()).await.is_some() {
                return Err(RequestError::Interrupted.into());
            }
        }
    })
}

fn may_retry(error: &StartChildError, spec: &ChildSpec) -> bool {
    let is_too_early = matches!(
        error,
        StartChildError::NoQuorum { child: None, .. }
            | StartChildError::Request(RequestError::NotReady)
    );
    let is_pending = matches!(
        error,
        StartChildError::NoQuorum { child: Some(_), .. }
            | StartChildError::TimedOut { .. }
            | StartChildError::NoEligibleMember { .. }
    );
    // Without a name, the next attempt would create a second child.
    is_too_early || error.is_lack_of_room() || (is_pending && spec.name.is_some())
}

impl<H> fmt::Debug for StartChild<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The arguments can be secret.
        let child = self.spec.as_ref().map(|spec| (&spec.kind, &spec.name));
        f.debug_tuple("StartChild").field(&child).finish_non_exhaustive()
    }
}

pub(crate) fn checked_precedence(blob: Blob) -> Result<Precedence, RequestError> {
    let bytes = blob.len();
    let max = PRECEDENCE_BYTES_MAX;
    let error = |_| RequestError::TooLarge { what: "precedence".into(), bytes, max };
    Precedence::new(blob).map_err(error)
}
