//! What Ordu's other crates and the code of its macros need. Any release can change these items.

use std::sync::Arc;
use std::time::Duration;

pub use ordu_core::Backoff;
pub use ordu_core::internal::Random;
use ordu_core::{ChildId, ChildView, Command, Reply, RequestError, Scope};
pub use serde;

use crate::api::admin::Admin;
pub use crate::builder::sandbox::{Sandbox, WAITS, idle_node, process_sandbox, unpack_state};
pub use crate::builder::sandbox_rows::SandboxRows;
pub use crate::builder::with_observer;
pub use crate::encoding::arguments::Ignorable;
pub use crate::encoding::message::parts_of;
pub use crate::encoding::parameters::{Parameters, deserialize_parameters};
pub use crate::encoding::parts::digest;
pub use crate::encoding::versions::value::{Unversioned, VersionOf};
use crate::engine::view::ChangedChildren;
#[cfg(feature = "entities")]
pub use crate::entity::{
    api::reply::OptionalReplyTo,
    api::reply_method::{ReplyOutput, check_reply_output},
    setup::with_shard_bounds,
    store,
    store::memory::has_committed,
    testing::rows::stored_entities,
    testing::sandbox::entity_sandbox,
};
use crate::node::Node;
use crate::node::operation::{Operation, QueryError};
pub use crate::node::shard_kind::ShardKind;
pub use crate::process::context::{IsFunction, untyped};
use crate::process::handle::Handle;
pub use crate::process::reply_error::{DebugError, DisplayError, NoError, OpaqueError, Returned};
pub use crate::process::state::fields_of;
use crate::process::supervisor::{StartChild, Supervisor};
pub use crate::process::{IntoStart, NoArguments, WithoutNew};
use crate::telemetry::entity_reports::EntityStats;
pub use crate::telemetry::observer::{
    Activity, Blame, Cause, Fact, FailedCall, Observer, Reading, StagedCommit, TurnSeed, Work,
};

/// What the code of the attributes implements. By hand, a child would look like this:
///
/// ```
/// use ordu::internal::manual::{Handler, Method, State};
/// use ordu::{Actor, Child, Context, Handle, Later, StartError};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Serialize, Deserialize)]
/// struct Counter(u64);
///
/// impl Actor for Counter {
///     const KIND: &'static str = "counter";
///     const STATE: Option<State<Self>> = Some(State::new());
///     const METHODS: &'static [Handler<Self>] = &[Handler::of::<Add>()];
///     type Env = ();
///     type Args = u64;
///     type Context = Context<Self>;
///     type Handle = Handle<Self>;
/// }
///
/// impl Child for Counter {
///     async fn create(first: u64, _: &mut Context<Self>) -> Result<Self, StartError> {
///         Ok(Self(first))
///     }
/// }
///
/// #[derive(Serialize, Deserialize)]
/// struct Add {
///     more: u64,
/// }
///
/// impl Method<Counter> for Add {
///     const NAME: &'static str = "add";
///     type Reply = u64;
///
///     async fn run(self, counter: &mut Counter, _: &mut Context<Counter>) -> Later<u64> {
///         counter.0 += self.more;
///         Later::now(counter.0)
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let counter = ordu::test::child::<Counter>((), 40).await;
/// assert_eq!(counter.call(Add { more: 2 }).await, Ok(42));
/// # }
/// ```
pub mod manual {
    pub use crate::encoding::versions::value::Versioned;
    pub use crate::encoding::versions::{Stored, Versions};
    #[cfg(feature = "entities")]
    pub use crate::entity::api::feed::LogMethod;
    #[cfg(feature = "entities")]
    pub use crate::entity::api::job::{JobHandler, JobMethod};
    #[cfg(feature = "entities")]
    pub use crate::entity::api::job_call::{AwaitedJob, JobOutput};
    #[cfg(feature = "entities")]
    pub use crate::entity::api::reply_method::ReplyMethod;
    pub use crate::process::Termination;
    pub use crate::process::method::{Handler, Method};
    pub use crate::process::runner::FunctionBody;
    pub use crate::process::state::{MergeHook, State};
}

/// What the derive `Merge` and the simulator need of the types that merge.
pub mod merge {
    pub use crate::merge::lossless::{ADVICE, Conflict, Copies, Loss};
    pub use crate::merge::placement::Placement;
    pub use crate::merge::plain::without_bookkeeping;
    pub use crate::merge::probe::{HasHistory, Probe, Replaceable, WithoutMerge};
    pub use crate::merge::versions::{Dot, Sides, Stamp};
}

/// The raw rows, imports and plans behind the console.
pub mod admin {
    pub use ordu_core::placement::{Exclusion, Fitness, Move, MovePlan};

    #[cfg(feature = "entities")]
    pub use crate::entity::{
        admin::{
            Backlog, BacklogQueue, EntityImport, EntryKey, EntrySelection, KindDeletion,
            PublicMethod, StoredEntry, StoredStep, StoredTimer,
        },
        collections::stored::StoredCollection,
    };
    pub use crate::process::supervisor::PlanMoves;
}

/// The recent events of each member, from which the console makes its timeline.
pub mod history {
    pub use crate::api::admin::history::{
        NoEvents, OperatorAction, events_of, record_action, wall_ms,
    };
    pub use crate::telemetry::history::wording::{Severity, Wording, cause_of_move};
    pub use crate::telemetry::history::{EventList, EventPage, Occurrence};
}

pub use ordu_transport_tcp::hosts;

/// The details behind health, metrics and the console's views.
pub mod inspect {
    pub use ordu_core::resolution::Precedence;
    pub use ordu_core::{
        BootstrapProgress, CandidateView, ChildMove, ClaimKey, ClaimView, GivenUp, Incarnation,
        LinkStatus, LinkView, Obligation, Stamp,
    };

    pub use crate::api::admin::survey::MemberReport;
    pub use crate::api::admin::tools::Inspection;
    pub use crate::api::stats::{ChildCounts, ProcessStats};
    pub use crate::instance::inspection::NoState;
    pub use crate::telemetry::counters::{Histogram, MachineStats, Traffic};
    pub use crate::telemetry::entity_reports::{EntityStats, KindStats};
    pub use crate::telemetry::problem::{Problem, Seed, SeedFailure};
    pub use crate::telemetry::queues::QueueView;
    #[cfg(feature = "entities")]
    pub use {crate::entity::protocol::EntityLocation, ordu_shards::EntityStatus};
}

/// The attributes mention this at each `Vec<u8>` in a signature, to cause a warning.
#[deprecated(
    note = "serde writes a `Vec<u8>` as a list of numbers, which is slow and up to twice \
                     as long; use `ordu::Blob`, which can read what a `Vec<u8>` has stored"
)]
pub const VEC_OF_BYTES: () = ();

/// Passes a command to the state machine, for the conformance suite of shells.
pub async fn execute(
    node: &Node,
    command: Command,
    timeout: Duration,
) -> Result<Reply, RequestError> {
    node.requests().execute(command, None, timeout).await
}

/// Starts a child of a kind that is chosen at run time, without arguments, for random workloads.
pub fn start_kind(supervisor: &Supervisor, name: Option<&str>, kind: &str) -> StartChild<Handle> {
    supervisor.start_kind(name, kind, &())
}

/// Returns only [`Stats::entities`](crate::inspect::Stats::entities), which reads no children.
pub fn entity_stats(admin: &Admin) -> EntityStats {
    admin.node.layer().stats()
}

/// Calls `step` with the state machine until it returns a value. Tools use this function to share
/// code with the simulator.
///
/// The node handles no inputs during a step, so each one must be quick. It can still run after a
/// timeout. If `step` panics, the node stops.
pub fn with_machine_in_steps<T: Send + 'static>(
    admin: &Admin,
    step: impl FnMut(&ordu_core::Node) -> Option<T> + Send + 'static,
) -> Operation<Result<T, QueryError>> {
    Operation::query_in_steps(&admin.node, step)
}

/// Like [`with_machine_in_steps`], for a single step.
pub fn with_machine<T: Send + 'static>(
    admin: &Admin,
    read: impl FnOnce(&ordu_core::Node) -> T + Send + 'static,
) -> Operation<Result<T, QueryError>> {
    Operation::query(&admin.node, read)
}

/// Follows the children of all supervisors in a node's local view.
#[derive(Debug)]
pub struct ChildWatch {
    node: Node,
    changed: Arc<ChangedChildren>,
}

impl ChildWatch {
    /// Returns a watch for which all children count as changed.
    pub fn new(admin: &Admin) -> Self {
        Self { node: admin.node.clone(), changed: admin.node.view().watch_children() }
    }

    /// Returns the children that have changed since the last call. An ended one has no view.
    pub fn take(&self) -> Vec<(Scope, ChildId, Option<ChildView>)> {
        self.node.view().take_changed(&self.changed)
    }
}

/// Returns the names of the namespaces of groups that any member declares, sorted.
pub fn group_namespaces(admin: &Admin) -> Vec<String> {
    admin.node.known_names(ordu_core::Namespace::Groups)
}

/// Returns a number that rises after each change of the node's local view: of members,
/// children, names, groups or metadata. Takes no lock.
///
/// Read the number before the view. The view needs no second reading while the number stays
/// the same.
pub fn view_version(admin: &Admin) -> u64 {
    admin.node.view().changes()
}
