//! Placement strategies, which choose one of the members that can run a child.

use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;

use crate::ring::Weight;
use crate::spec::child::ChildSpec;
use crate::spec::placement::Placement;
use crate::types::limits::RULE_BYTES_MAX;
use crate::types::{ChildId, Labels, Map, NodeId, check_text};

/// The names of the built-in strategies, which a user-defined strategy cannot have.
pub(super) const BUILT_IN_NAMES: [&str; 5] =
    ["ring/1", "random/1", "bounded/1", "spread/1", "even/1"];

/// A strategy that chooses one of the members that can run a child. Users can write their own.
///
/// The result should depend only on the arguments, so that a replay or a simulation gets the same
/// result. Use [`Choice::chance`] instead of another source of randomness. Different nodes need not
/// choose the same member for a child.
///
/// A panic of the strategy unwinds out of [`Node::handle`](crate::Node::handle). The crate `ordu`
/// catches the panic, and reports it in its log and its health. A running child then stays on its
/// member. For any other child, the panic is an error of [`try_choose`](Self::try_choose).
///
/// # Example
///
/// ```
/// use ordu_core::placement::{Candidate, Choice, PlacementStrategy};
///
/// /// Chooses the member with the fewest children.
/// struct Idlest;
///
/// impl PlacementStrategy for Idlest {
///     fn name(&self) -> &str {
///         "idlest/1"
///     }
///
///     fn choose<'a>(&self, choice: &Choice<'a>) -> Option<&'a Candidate<'a>> {
///         choice.able().min_by_key(|candidate| candidate.children)
///     }
/// }
/// ```
pub trait PlacementStrategy: Send + Sync {
    /// Returns the name and version of the strategy, such as `idlest/1`. Change the version
    /// whenever the strategy changes.
    fn name(&self) -> &str;

    /// Returns the member that should run the child. The member must come from [`Choice::able`].
    ///
    /// If the strategy returns `None`, the child waits. The strategy is called again at the next
    /// heartbeat, and whenever members change. `Command::Converged` does not succeed while a child
    /// waits.
    ///
    /// If the child needs a lease, the chosen member may fail to get the lease in time. The other
    /// members then take turns to call the strategy. In these calls, `Choice::able` contains only
    /// the calling member.
    fn choose<'a>(&self, choice: &Choice<'a>) -> Option<&'a Candidate<'a>>;

    /// Like [`choose`](Self::choose), but can fail. The node calls this method for a child that
    /// does not run. A shell overrides it to turn a panic into an error. Default: calls `choose`.
    ///
    /// # Errors
    ///
    /// After an error, the child waits as after `None`. Its start requests on all nodes fail at
    /// once with [`StrategyFailed`](crate::StartChildError::StrategyFailed).
    fn try_choose<'a>(&self, choice: &Choice<'a>) -> Result<Option<&'a Candidate<'a>>, String> {
        Ok(self.choose(choice))
    }

    /// Returns whether a child that runs on `candidate` may stay there after a membership change.
    /// The node calls this method only if it [rebalances](crate::placement::Rebalance) children.
    ///
    /// Default: `true`. Return `false` only if the member has clearly too many children. A limit
    /// that is too strict makes children move back and forth.
    fn keeps(&self, choice: &Choice<'_>, candidate: &Candidate<'_>) -> bool {
        let _ = (choice, candidate);
        true
    }
}

/// The input of a [`PlacementStrategy`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Choice<'a> {
    /// The id of the child to place.
    pub child: ChildId,
    /// The specification of the child to place.
    pub spec: &'a ChildSpec,
    /// All members that are up, in their order on the consistent-hash ring. The order starts at the
    /// hash of `ChildSpec::placement_key`.
    pub candidates: &'a [Candidate<'a>],
    /// The member that calls the strategy.
    pub me: &'a NodeId,
    /// A pseudo-random number.
    pub chance: u64,
    /// See [`Config::affinities`](crate::Config::affinities).
    pub(crate) affinities: &'a [u32],
}

impl<'a> Choice<'a> {
    /// Creates a `Choice` for testing a placement strategy. Sets [`chance`](Self::chance) to 0.
    pub const fn new(
        child: ChildId,
        spec: &'a ChildSpec,
        candidates: &'a [Candidate<'a>],
        me: &'a NodeId,
    ) -> Self {
        Self { child, spec, candidates, me, chance: 0, affinities: &[] }
    }

    /// Iterates over the members that can run the child, in their order on the consistent-hash
    /// ring.
    pub fn able(&self) -> impl Iterator<Item = &'a Candidate<'a>> + use<'a> {
        self.candidates.iter().filter(|candidate| candidate.able)
    }
}

/// What a [`PlacementStrategy`] knows about a member.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Candidate<'a> {
    /// The node id of the member.
    pub node: &'a NodeId,
    /// The labels that an operator has given to the member.
    pub labels: &'a Labels,
    /// The weight of the member, relative to other members.
    pub weight: Weight,
    /// How many children run on the member or are assigned to it, as far as the calling node knows.
    /// The count covers all supervisors, and excludes the child to place.
    pub children: usize,
    /// How many children on the member have the same supervisor and `ChildSpec::placement_key` as
    /// the child to place. The count omits children that use `Placement::Ring`. The count is 0 if
    /// the child to place has no placement key.
    pub with_same_key: usize,
    /// Whether the member can run the child. The member must have registered the child's process
    /// kind. It must meet the child's requirements, and have room for another child. The child must
    /// not have exceeded its restart budget on the member. If the child needs a lease, the member
    /// must also be able to get one.
    pub able: bool,
}

impl<'a> Candidate<'a> {
    /// Creates a candidate for a test. It has no children, and its field [`able`](Self::able) is
    /// `true`.
    pub const fn new(node: &'a NodeId, labels: &'a Labels) -> Self {
        Self { node, labels, weight: Weight::DEFAULT, children: 0, with_same_key: 0, able: true }
    }
}

/// The user-defined placement strategies of a node, by name.
#[derive(Clone, Default)]
pub struct UserStrategies(Map<Arc<str>, Arc<dyn PlacementStrategy>>);

impl Placement {
    /// Returns the implementation of the strategy. Returns `None` if the strategy is user-defined
    /// and `users` does not contain its implementation.
    pub fn strategy<'a>(&'a self, users: &'a UserStrategies) -> Option<&'a dyn PlacementStrategy> {
        if let Self::User(name) = self { users.code(name) } else { Some(self) }
    }
}

impl UserStrategies {
    /// Adds `strategy`. Replaces an earlier strategy with the same name.
    /// [`Config::check`](crate::Config::check) validates the names of strategies.
    pub fn insert(&mut self, strategy: impl PlacementStrategy + 'static) {
        self.0.insert(Arc::from(strategy.name()), Arc::new(strategy));
    }

    /// Replaces the implementation of each strategy with the result of `wrap`.
    pub fn wrapped<S: PlacementStrategy + 'static>(
        mut self,
        wrap: impl Fn(Arc<dyn PlacementStrategy>) -> S,
    ) -> Self {
        for code in self.0.values_mut() {
            *code = Arc::new(wrap(Arc::clone(code)));
        }
        self
    }

    /// Iterates over the names of the strategies, in ascending order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(|name| &**name)
    }

    /// Returns the strategy called `name`. Returns `None` if the name is unknown.
    pub fn code(&self, name: &str) -> Option<&dyn PlacementStrategy> {
        self.0.get(name).map(|code| &**code)
    }

    /// Returns the first invalid name. A name must have 1 to 64 bytes, contain no control
    /// characters, and differ from the names of the built-in strategies.
    pub(crate) fn invalid_name(&self) -> Option<&str> {
        let is_text = |name: &str| check_text("strategy", name, RULE_BYTES_MAX).is_ok();
        self.names().find(|name| !is_text(name) || BUILT_IN_NAMES.contains(name))
    }
}

impl PartialEq for UserStrategies {
    /// Compares only the names of the strategies.
    fn eq(&self, other: &Self) -> bool {
        self.names().eq(other.names())
    }
}

impl Eq for UserStrategies {}

impl fmt::Debug for UserStrategies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.names()).finish()
    }
}
