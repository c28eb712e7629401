//! The specification of a child.

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use ordu_core::limits::PRECEDENCE_BYTES_MAX;
use ordu_core::placement::{Placement, Requirement};
use ordu_core::wire::encode;
use ordu_core::{
    Blob, Budget, ChildId, Copies, Name, NameError, NodeId, Precedence, RequestError, Restart,
};
use serde::Serialize;

use crate::node::Node;
use crate::process::Process;

/// The specification of a child: the kind of process, its arguments, and how it is supervised.
///
/// `P` is the type of the process. It determines which messages the handle of the
/// [`Child`](crate::Child) accepts. With the default `()`, the type is unknown.
pub struct ChildSpec<P = ()> {
    pub(crate) spec: ordu_core::ChildSpec,
    /// The registry and the name of the child. An invalid name is reported when the child is
    /// started.
    pub(crate) name: Option<(String, Result<Name, NameError>)>,
    /// The bytes for the conflict rule, which are checked when the child is started.
    precedence: Blob,
    kind: PhantomData<fn() -> P>,
}

impl ChildSpec {
    /// Specifies a process of type `P` with the arguments `args`. By default, the child has no
    /// name, is restarted whenever its process ends, and has a grace period of 5 s.
    ///
    /// # Panics
    ///
    /// Panics if `args` cannot be encoded.
    pub fn new<P: Process>(args: &P::Args) -> ChildSpec<P> {
        Self::of_kind(P::KIND, args).copies(P::COPIES).typed()
    }

    /// Like [`ChildSpec::new`], but specifies the process by the name of its kind. Use this for a
    /// process that is an `async fn(Context)`.
    ///
    /// # Panics
    ///
    /// Panics if `args` cannot be encoded.
    pub fn of_kind<A: Serialize>(kind: impl Into<String>, args: &A) -> Self {
        let spec = ordu_core::ChildSpec::new(kind, encode(args));
        Self { spec, name: None, precedence: Blob::default(), kind: PhantomData }
    }
}

impl<P> ChildSpec<P> {
    /// Returns the same specification for processes of type `Q`, which must have the same kind.
    /// With `typed::<()>()`, the type is unknown, so that a list can contain the specifications of
    /// different processes.
    pub fn typed<Q>(self) -> ChildSpec<Q> {
        let Self { spec, name, precedence, kind: _ } = self;
        ChildSpec { spec, name, precedence, kind: PhantomData }
    }

    /// Gives the child a name in the registry `default`. The child keeps the name until it ends
    /// permanently.
    pub fn named(self, name: impl TryInto<Name, Error: Into<NameError>>) -> Self {
        self.named_in("default", name)
    }

    /// Gives the child a name in the registry called `registry`. The child keeps the name until it
    /// ends permanently.
    pub fn named_in(
        mut self,
        registry: &str,
        name: impl TryInto<Name, Error: Into<NameError>>,
    ) -> Self {
        self.name = Some((registry.to_owned(), Name::new(name)));
        self
    }

    /// Stores `value` with the name of the child. The value can be changed by
    /// [`Registry::update`](crate::Registry::update), and is reset when the child restarts.
    pub fn value(self, value: impl Into<Blob>) -> Self {
        self.with(|spec| spec.value = value.into())
    }

    /// Sets the copies of the child's state. Default: [`Process::COPIES`]. A process that is an
    /// `async fn` must call [`Context::save_copy`](crate::Context::save_copy) itself.
    pub fn copies(self, copies: impl Into<Option<Copies>>) -> Self {
        self.with(|spec| spec.copies = copies.into())
    }

    /// Sets the restart policy. Default: [`Restart::Permanent`], which always restarts the child.
    pub fn restart(self, restart: Restart) -> Self {
        self.with(|spec| spec.restart = restart)
    }

    /// Sets the grace period: how long the child may take to stop before it is stopped by force.
    /// Default: 5 s.
    pub fn grace(self, grace: Duration) -> Self {
        self.with(|spec| spec.grace = grace)
    }

    /// Sets up to 64 bytes that the cluster's conflict rule can compare. The bytes cannot be
    /// changed later. The built-in rules ignore these bytes, see
    /// [`NodeBuilder::conflict_rule`](crate::NodeBuilder::conflict_rule).
    pub fn precedence(mut self, bytes: impl AsRef<[u8]>) -> Self {
        self.precedence = Blob::from(bytes.as_ref());
        self
    }

    /// Sets the placement key. With the default placement, children with the same key are placed on
    /// the same node. With [`Placement::Spread`], children with the same key are distributed over
    /// different nodes.
    pub fn placement_key(self, key: impl Into<Blob>) -> Self {
        self.with(|spec| spec.placement_key = Some(key.into()))
    }

    /// Sets how a node is chosen among those that can run the child. Default: [`Placement::Ring`].
    ///
    /// # Example
    ///
    /// Three copies of a cache, each in another zone if there are three zones:
    ///
    /// ```
    /// use ordu::placement::Placement;
    /// use ordu::ChildSpec;
    ///
    /// let copies = (0..3).map(|_| {
    ///     let spec = ChildSpec::of_kind("cache", &()).placement_key("cache/eu");
    ///     spec.placement(Placement::spread_over("zone"))
    /// });
    /// # drop(copies);
    /// ```
    pub fn placement(self, placement: Placement) -> Self {
        self.with(|spec| spec.placement = placement)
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
        self.with(|spec| spec.needs.push(need))
    }

    /// Excludes the child from rebalancing: it stays on its node even if it belongs on another node
    /// after members have joined. See [`NodeBuilder::rebalance`](crate::NodeBuilder::rebalance).
    pub fn stays(self) -> Self {
        self.with(|spec| spec.stays = true)
    }

    /// Sets the restart budget: how often the child may fail before a node gives up the child, and
    /// how many nodes may give up the child before it is quarantined. Default: 5 failures in 30 s,
    /// and 3 nodes. `None` means no limit.
    pub fn budget(self, budget: impl Into<Option<Budget>>) -> Self {
        self.with(|spec| spec.budget = budget.into())
    }

    /// Makes the child a nested child of `parent`, which must have the same supervisor. The nested
    /// child ends when the parent ends permanently, but continues while the parent restarts or
    /// moves.
    ///
    /// To supervise other children, a process passes [its own child id](crate::Context::child_id)
    /// as their parent. If the process starts nested children by
    /// [`Supervisor::ensure`](crate::Supervisor::ensure), it finds them by name after a restart.
    pub fn parent(self, parent: ChildId) -> Self {
        self.with(|spec| spec.parent = Some(parent))
    }

    /// Treats the quarantine of the child as a failure of its parent. The parent is stopped
    /// ([`StopReason::Escalated`](crate::StopReason::Escalated)). Parent and child are then
    /// restarted, within the restart budget of the parent. By default, the parent is not affected.
    pub fn escalates(self) -> Self {
        self.with(|spec| spec.escalates = true)
    }

    fn with(mut self, change: impl FnOnce(&mut ordu_core::ChildSpec)) -> Self {
        change(&mut self.spec);
        self
    }

    /// Checks the specification, and converts it into the type that the state machine uses.
    pub(crate) fn resolved(self, node: &Node) -> Result<ordu_core::ChildSpec, RequestError> {
        let Self { mut spec, name, precedence, kind: _ } = self;
        if let Some((registry, name)) = name {
            spec.name = Some((node.shared.registries.scope(&registry)?, name?));
        }
        spec.precedence = checked_precedence(precedence)?;
        Ok(spec)
    }
}

impl<P> Clone for ChildSpec<P> {
    fn clone(&self) -> Self {
        let Self { spec, name, precedence, kind } = self;
        let (spec, name, precedence) = (spec.clone(), name.clone(), precedence.clone());
        Self { spec, name, precedence, kind: *kind }
    }
}

impl<P> fmt::Debug for ChildSpec<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChildSpec")
            .field("spec", &self.spec)
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Checks the length of a precedence, and converts it.
pub(crate) fn checked_precedence(blob: Blob) -> Result<Precedence, RequestError> {
    let (bytes, max) = (blob.len(), PRECEDENCE_BYTES_MAX);
    let error = |_| RequestError::TooLarge { what: "precedence".into(), bytes, max };
    Precedence::new(blob).map_err(error)
}
