//! A distributed supervisor and registry, modelled on Elixir's Horde.
//!
//! * A [`Node`] is one member of a cluster. [`Node::builder`] configures and starts a node.
//! * A [`Supervisor`] keeps children running somewhere in the cluster. A [`macro@child`] is an
//!   `async fn`, or a struct with methods that any node can call.
//! * A [`Registry`] holds further names that processes register.
//! * [`Groups`] publish values to subscribers on all nodes.
//! * [`Node::health`] shows how a node is doing, and [`Node::admin`] operates the cluster.
//! * An [`macro@entity`] is a struct with methods and a key, which never loses an acknowledged
//!   change. Its state is in a store, and can hold maps and logs of any size. Entities need the
//!   Cargo feature `entities`, which the store crates enable.
//!
//! When a node shuts down gracefully, its children continue on other nodes with their state. When a
//! node crashes, other nodes restart its children from their arguments, whereas entities keep their
//! state even then. A [`Mode`](config::Mode) defines what happens to children during a network
//! partition. If two processes claim the same child or name, a
//! [conflict rule](NodeBuilder::conflict_rule) decides which one continues.
//!
//! ```
//! use ordu::Node;
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Cart {
//!     items: Vec<String>,
//! }
//!
//! #[ordu::child(kind = "cart")]
//! impl Cart {
//!     fn add(&mut self, item: String) -> usize {
//!         self.items.push(item);
//!         self.items.len()
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let a = Node::builder("a").child::<Cart>(()).start().await?;
//! let cart = a.supervisor().ensure::<Cart>("cart/7", ()).await?;
//! assert_eq!(cart.add("tea".into()).await?, 1);
//!
//! let b = Node::builder("b").child::<Cart>(()).seeds([a.local_addr()]).start().await?;
//! b.wait_converged().await?;
//! a.leave().await?;
//! assert_eq!(b.supervisor().get::<Cart>("cart/7").add("milk".into()).await?, 2);
//! # Ok(())
//! # }
//! ```
//!
//! # Architecture
//!
//! Each node has a state machine ([`ordu_core::Node`]), which handles user requests, peer messages
//! and process events, one at a time. The task that makes a request runs the state machine itself,
//! unless another task does so at that moment. A background task fires timers, and sends changes to
//! the other nodes. By default, this task has a thread of its own. If processes block all threads
//! of the runtime, the node stays a member. Calls to its processes wait, and so do new children
//! that belong on this node.
//!
//! Synchronous methods read a local view of the cluster, which the state machine updates.
//! [`Registry::lookup`] takes no lock. Other methods, such as [`Supervisor::children`] and
//! [`Node::members`], lock the view, and block the state machine while they read.
//!
//! Most asynchronous methods return an [`Operation`](operations::Operation), which ends within its
//! timeout with a result or a typed error. [`RequestError`](error::RequestError) contains the
//! errors that are common to all operations.
//!
//! A [`config::Runtime`] provides the clock and the tasks. A [`config::Transport`] provides the
//! sessions between nodes. By default, nodes use tokio and TCP.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests run on tokio"))]
#![cfg_attr(
    not(feature = "entities"),
    allow(dead_code, reason = "some parts of the node serve only the entity layer"),
    allow(rustdoc::broken_intra_doc_links, reason = "the text also describes entities")
)]

// `cargo simulate` sets this variable. Without its flags, it would skip all simulations and pass.
#[cfg(not(madsim))]
const _: () = assert!(
    option_env!("ORDU_SIM_COMMAND").is_none(),
    "the variable RUSTFLAGS has replaced the flags of the simulations; unset it, or add \
     `--cfg madsim --cfg tokio_unstable` to it"
);

mod api;
mod builder;
mod call;
mod driver;
mod encoding;
mod engine;
#[cfg(feature = "entities")]
mod entity;
mod instance;
#[doc(hidden)]
pub mod internal;
mod links;
pub mod merge;
mod node;
mod node_methods;
mod process;
mod samples;
mod shutdown;
mod telemetry;
#[cfg(test)]
mod tests;
mod util;

/// Entry points for fuzzers: functions that take bytes and panic on a bug.
#[cfg(any(test, fuzzing))]
pub mod fuzz {
    pub use crate::encoding::fuzz::encoding;
}

/// What operators do to a cluster: joins, drains, evictions, voters, rollouts and credentials.
pub mod admin {
    pub use ordu_core::{ChangeVotersError, EvictError, JoinError, JoinFailure, VoterSet};
    #[cfg(feature = "entities")]
    pub use ordu_shards::{CallRole, CallState};

    pub use crate::api::admin::drain::DrainError;
    pub use crate::api::admin::{Admin, Evict};
    pub use crate::api::credentials::SetCredentialsError;
    #[cfg(feature = "entities")]
    pub use crate::entity::admin::copy::{CopyError, CopyReport, copy_store};
    #[cfg(feature = "entities")]
    pub use crate::entity::admin::{
        EntityAdmin, EntityAdminError, EntityFilter, EntityList, MethodCall, StoredCall,
        StoredEntity, StoredState, VersionReport,
    };

    /// What has happened to an entity. A kind keeps a history if its attribute has the option
    /// `history`, and [`EntityAdmin::history`] reads it.
    ///
    /// ```
    /// use ordu::admin::history::{Change, Event};
    ///
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Order {
    ///     cents: u64,
    /// }
    ///
    /// #[ordu::entity(kind = "order", history)]
    /// impl Order {
    ///     fn set_price(&mut self, cents: u64) {
    ///         self.cents = cents;
    ///     }
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let store = ordu::store::MemoryStore::new();
    /// # let node = ordu::test::node().store(store).entity::<Order>(()).start().await?;
    /// node.entity::<Order>("17").set_price(900).await?;
    ///
    /// let history = node.admin().entities("order").history("17", None, 100).await?;
    /// assert_eq!(history[0].event, Event::Turn("set_price".into()));
    /// let Change::Field { path, old: Some(old), .. } = &history[0].changes[0] else { panic!() };
    /// assert_eq!((path.as_str(), old.decode::<u64>()), ("cents", Some(0)));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// **An entry commits with its turn**, so the history has each recorded turn exactly once, and
    /// in order. It leaves out what could crowd out the past: reads, rolled-back turns, the single
    /// attempts of a job, and the turns of callers, hooks and repeating timers that do nothing. The
    /// end of a job and an operator's repair of a stored call follow in a commit of their own,
    /// which waits while the entity is paused.
    ///
    /// Each entity keeps its last 100 entries, or the number in `history = N`. A value above 1 KiB
    /// is abbreviated, and the arguments, changes and actions of an entry have about 8 KiB each.
    /// None of that counts towards the limits of a turn. Deleting the entity deletes its history.
    #[cfg(feature = "entities")]
    pub mod history {
        pub use crate::entity::history::entry::{
            Action, Cause, Change, EndedJob, Entry, Event, RepairedCall, Step, Value,
        };
    }
}

/// Tests of children, without a socket or a thread. A [`Network`](test::Network) runs several
/// nodes.
///
/// ```
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Cart(u64);
/// # #[ordu::child(kind = "cart")]
/// # impl Cart { fn add(&mut self, more: u64) -> u64 { self.0 += more; self.0 } }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let cart = ordu::test::child::<Cart>((), ()).await;
/// assert_eq!(cart.add(2).await, Ok(2));
/// # }
/// ```
///
/// The node uses tokio's clock, so timers take no time under `#[tokio::test(start_paused = true)]`.
/// Its wall clock begins at 2030-01-01 00:00 UTC.
pub mod test {
    #[cfg(feature = "proptest")]
    pub use crate::builder::test::laws::{
        BrokenLaw, calls::MergeCheck, changes::check_merge_of_changes, check_conflict_rule,
        check_conflict_rule_with, check_merge,
    };
    pub use crate::builder::test::network::Network;
    pub use crate::builder::test::{child, node};
    #[cfg(feature = "entities")]
    pub use crate::entity::testing::{
        entity, entity_with,
        time::advance,
        turn::{RecordedCall, TestTurn, turn},
    };
    pub use crate::samples::{SampleError, Samples};
}

/// What a method returns before you await it or pass it on. Each type has the options of its
/// operation, such as a timeout. You rarely need to name one.
pub mod operations {
    pub use crate::api::groups::{JoinGroup, Subscribe};
    pub use crate::engine::leave_notices::Leaving;
    #[cfg(feature = "entities")]
    pub use crate::entity::api::job_call::JobCall;
    #[cfg(feature = "entities")]
    pub use crate::entity::api::reply::ReplyTo;
    #[cfg(feature = "entities")]
    pub use crate::entity::call::entity_call::PlainCall;
    pub use crate::node::operation::{Operation, Write};
    pub use crate::process::spawn::Spawn;
    pub use crate::process::supervisor::StartChild;
}

/// The subscribers and the members of [`Groups`].
pub mod groups {
    pub use crate::api::groups::presence::{GroupEvent, Presence};
    pub use crate::api::groups::subscription::{Gap, Subscription};
}

/// The causes within [`CallError`] and `EntityError`, and the errors of other operations.
pub mod error {
    pub use ordu_core::{
        CallFailure, ChildError, LeaveError, RequestError, StartChildError, WaitError, WriteError,
    };
    #[cfg(feature = "entities")]
    pub use ordu_shards::{NotRunCause, RollbackCause, UnknownCause};

    pub use crate::builder::StartNodeError;
    pub use crate::encoding::EncodingError;
    #[cfg(feature = "cron")]
    pub use crate::entity::api::schedule::ScheduleError;
    pub use crate::node::operation::QueryError;
    pub use crate::node::scopes::UnknownName;
    #[cfg(any(unix, windows))]
    pub use crate::shutdown::signals::ServeError;
}

/// Where entities are kept. The crates `ordu-store-raft` and `ordu-store-postgres` have the stores
/// for production, and [`MemoryStore`](store::MemoryStore) is for tests.
///
/// To write a store of your own, enable the feature `unstable-store`. It adds the methods of
/// [`Store`](store::Store), their types, and a conformance suite. **Any release can change those.**
#[cfg(feature = "entities")]
pub mod store {
    #[cfg(feature = "unstable-store")]
    pub use crate::entity::store::{
        Commit, CommitId, Due, DueQuery, DueRow, Embedded, Fence, HeartbeatUpdate, Key, Manifest,
        PAGE_BYTES, PEER_BYTES_MAX, Page, Partitioned, Payload, Peers, ROW_KEY_BYTES_MAX, Read,
        Row, RowId, RowRange, Selection, Shard, conformance,
    };
    pub use crate::entity::store::{Fault, MemoryStore, Store, StoreError, StoreErrorKind};
}

/// Where children run: strategies, requirements and weights.
pub mod placement {
    pub use ordu_core::ChildSpec;
    pub use ordu_core::placement::{
        Candidate, Choice, Cordon, CordonView, Placement, PlacementStrategy, Rebalance, Requirement,
    };
    pub use ordu_core::ring::Weight;
}

/// What a [`NodeBuilder`] takes beyond the basics: credentials, discovery, voters and runtimes.
pub mod config {
    pub use ordu_core::quorum::Quorum;
    pub use ordu_core::resolution::{ConflictRule, Contender, Origin, Rank, Rule};
    pub use ordu_core::transport::{
        BoxFuture, Lane, RejectionKind, Runtime, SendError, Transport, TransportEvent,
    };
    pub use ordu_core::{
        Budget, Config, ConfigError, IdError, LabelError, Labels, Mode, Namespace, Role,
        VoterRecordError, Voters, VotersError,
    };
    pub use ordu_core::{Credentials, CredentialsError, SecretError};

    pub use crate::api::credentials::CredentialFiles;
    #[cfg(feature = "dns")]
    pub use crate::driver::discovery::DnsSeeds;
    pub use crate::driver::discovery::{DiscoverError, Discovery, SeedFile};
    pub use crate::driver::voter_store::{VoterFile, VoterStorage};
    pub use crate::driver::watchdog::OnLeaseExpiry;
}

/// What a node shows: views of the cluster, health, numbers, and the details of events.
pub mod inspect {
    pub use ordu_core::messages::EndReason;
    pub use ordu_core::{
        ChildOutcome, ChildView, Conflict, ConflictOutcome, DeletionReason, ExitReason,
        Explanation, MemberId, MemberStatus, MemberView, Published, Quarantined, QuorumView, Scope,
        StartDelay, StateLoss,
    };

    pub use crate::api::groups::GroupMember;
    pub use crate::api::health::{Finding, Health};
    pub use crate::api::stats::{Metric, MetricKind, MetricUnit, Sample, Stats};
    pub use crate::call::monitor::ProcessEnd;
    pub use crate::telemetry::alert::Subject;
    pub use crate::telemetry::counters::Totals;
    pub use crate::telemetry::entity_reports::StuckCall;
    pub use crate::telemetry::events::{Events, Missed};
}

pub use ordu_core::{
    Address, Blob, CallError, CausalToken, ChildId, Event, FencingToken, Name, NodeId, ProcessId,
    Replicas, Restart, Secret, StartReason, StopReason, Time, WallTime,
};
/// Merges a struct field by field, so that a child with this state keeps the changes of both sides
/// of a partition. The module [`merge`] has the types for the fields, and an example.
///
/// A field with `#[merge(fixed)]` can have any type, and keeps the value of the winner. That suits
/// an argument of `new`. It also suits a cache, which a merge hook can then fill again:
///
/// ```
/// use ordu::Context;
/// use ordu::merge::Set;
///
/// #[derive(serde::Serialize, serde::Deserialize, ordu::Merge)]
/// struct Room {
///     #[merge(fixed)]
///     title: String,
///     bans: Set<String>,
/// }
///
/// #[ordu::child]
/// impl Room {
///     fn new(title: String) -> Self {
///         Self { title, bans: Set::new() }
///     }
///
///     /// Only needed to tell subscribers of the result.
///     #[ordu(merge)]
///     async fn merged(&mut self, other: Self, cx: &mut Context<Self>) {
///         ordu::Merge::merge(self, other);
///         _ = cx.node().groups().publish_at_most_once("bans", &*self.bans).await;
///     }
/// }
/// ```
pub use ordu_macros::Merge;
/// Implements `Serialize` and `Deserialize` for a type that has versions or removed fields. Use it
/// for any value other than a whole state: an entry of a map or log, a field of a state, or an
/// argument.
///
/// ```
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct InEuros {
///     euros: u64,
/// }
///
/// #[derive(ordu::Versioned)]
/// #[ordu(version = 2, removed = ["coupon"])]
/// struct Line {
///     cents: u64,
/// }
///
/// impl ordu::Upgrade for Line {
///     type Previous = InEuros;
///
///     fn upgrade(previous: InEuros) -> Self {
///         Self { cents: previous.euros * 100 }
///     }
///
///     fn downgrade(&self) -> Option<InEuros> {
///         Some(InEuros { euros: self.cents / 100 })
///     }
/// }
/// ```
///
/// The [options](macro@entity#versions) `version`, `oldest` and `removed` are those of a state. A
/// value that was stored without this derive has version 1. Serde's attributes work as usual, but a
/// later version cannot be flattened into another struct. Other formats, such as JSON, see the
/// current version without a number.
///
/// A value is stored in one version: in the previous one if its [downgrade](Upgrade::downgrade)
/// loses nothing, and otherwise in the current one. So each write runs both conversions until
/// `downgrade` returns `None`. Each read copies the bytes of the value once.
pub use ordu_macros::Versioned;
/// Declares a [`Child`]: an `async fn`, or the `impl` block of a struct with methods.
///
/// # A function
///
/// The attribute adds a type with the name of the function, by which you register and start it.
/// The function takes its arguments as owned values, and last the [`Context`] if it needs one. It
/// returns `()` or a `Result`. A start passes several arguments as a tuple.
///
/// ```
/// use std::time::Duration;
///
/// #[ordu::child]
/// async fn poller(host: String, cx: ordu::Context) {
///     loop {
///         println!("polling {host}");
///         cx.sleep(Duration::from_secs(60)).await;
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = ordu::Node::builder("a").child::<poller>(()).start().await?;
/// node.supervisor().ensure::<poller>("feeds", "example.com".into()).await?;
/// # Ok(())
/// # }
/// ```
///
/// A function has no state, so it starts from its arguments on each node, and rebalancing
/// [leaves it where it is](operations::StartChild::movable). With the option `env`, it takes a
/// `Context<Self>`.
///
/// # A struct with methods
///
/// Each method in the `impl` block becomes a message.
/// For a type `Cart`, the attribute adds the type `CartHandle`. It has the same methods with the
/// same visibility, without the context. Each of them returns a [`Call`]. Helpers belong in another
/// `impl` block. The only other method is `as_handle`, which returns the [`Handle`], as in
/// `cart.as_handle().terminate()`. That name is reserved.
///
/// ```
/// use ordu::Context;
///
/// struct Shop {
///     items_max: usize,
/// }
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Cart {
///     items: Vec<String>,
/// }
///
/// #[ordu::child(kind = "cart", env = Shop)]
/// impl Cart {
///     pub async fn add(&mut self, item: String, cx: &mut Context<Self>) -> Result<(), String> {
///         if cx.env().items_max <= self.items.len() {
///             return Err("the cart is full".into());
///         }
///         self.items.push(item);
///         Ok(())
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let cart = ordu::test::child::<Cart>(Shop { items_max: 0 }, ()).await;
/// assert_eq!(cart.add("tea".into()).await, Ok(Err("the cart is full".into())));
/// # }
/// ```
///
/// A method takes `&self` or `&mut self`, then owned values, and last the [`Context`] if it needs
/// one. It can be `async`, and can reply [`Later`]. Messages contain the names of the method and of
/// its parameters. After a rename, `#[ordu(name = "old")]` keeps the name of a method. A parameter
/// accepts serde's attributes for fields, such as `#[serde(default)]`.
///
/// | option | meaning |
/// |---|---|
/// | `kind = "cart"` | Its [name](Actor::KIND) in the cluster. Default: that in the code. |
/// | `env = Shop` | The type of the [environment](Context::env). Default: `()`. |
/// | `stateless` | The value is no state, and needs no serde. |
/// | `version`, `oldest`, `removed` | The [earlier forms](macro@entity#versions) of the state. |
///
/// If you rename a type or function that a cluster already runs, keep its old name with `kind`.
///
/// # Change the parameters
///
/// A node refuses a call with an argument, or a field in an argument, that its code doesn't know.
/// The call then has not run. An unknown value passes if it is `None`, `false`, zero or empty, also
/// within `Some`, or if the method lists its path:
///
/// | on the method | meaning |
/// |---|---|
/// | `#[ordu(removed = ["coupon"])]` | Older callers still send this, and the method ignores it. |
/// | `#[ordu(ignorable = ["item.note"])]` | Older nodes may run the call without this. |
///
/// The paths are those of [removed fields](macro@entity#versions), and begin with a parameter.
///
/// # Hooks
///
/// These functions are hooks rather than messages. All are optional.
///
/// | hook | runs |
/// |---|---|
/// | `fn new(args) -> Self` | At a start without a state. If it is missing, `Default` is used. |
/// | `#[ordu(start)] fn(&mut self)` | At [each start](Child::start), also after a move. |
/// | `#[ordu(stop)] fn(&mut self, reason)` | At each [orderly end](Child::stop) of the process. |
/// | `#[ordu(receive)] fn(&mut self, value)` | For each value that its [`Groups`] publish. |
/// | `#[ordu(gap)] fn(&mut self)` | When it may have missed such values, as in a move. |
/// | `#[ordu(merge)] fn(&mut self, other: Self)` | When the process has won a conflict. |
/// | `#[ordu(inspect)] fn(&self) -> Option<String>` | For [operators](Child::inspect). |
///
/// All except `inspect` can be `async` and take the context. `new` and `start` can return a
/// `Result` with a [`StartError`].
///
/// A state that derives [`Merge`](macro@Merge) needs no merge hook. If you write one, remember that
/// both sides can have started from the same state, and don't count the common part twice: a union
/// of sets is right, and a sum of integers is not.
///
/// If `new` has several parameters, `ensure` takes their values as a tuple.
pub use ordu_macros::child;
/// Makes a type an [`Entity`]. Each method in the `impl` block becomes a message. The type needs
/// `Default`, `Serialize` and `Deserialize`.
///
/// For a type `Cart`, the attribute adds the type `CartHandle`, which [`Node::entity`] returns. It
/// has the same methods with the same visibility, and each of them returns an [`EntityCall`]. The
/// only other method is `as_handle`, which returns the [`EntityHandle`].
///
/// ```
/// use std::time::Duration;
///
/// use ordu::Turn;
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Cart {
///     items: Vec<String>,
/// }
///
/// #[ordu::entity(kind = "cart")]
/// impl Cart {
///     pub fn add(&mut self, item: String, cx: &mut Turn<Self>) -> usize {
///         cx.set_timer("expiry", Duration::from_secs(3_600), cx.handle().expire());
///         self.items.push(item);
///         self.items.len()
///     }
///
///     fn expire(&mut self, cx: &mut Turn<Self>) {
///         cx.delete();
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let cart = ordu::test::entity::<Cart>(()).await;
/// assert_eq!(cart.add("tea".into()).await, Ok(1));
/// assert_eq!(cart.as_handle().exists().await, Ok(true));
/// # }
/// ```
///
/// Methods follow the rules of [`macro@child`], with a [`Turn`] in place of the context. A method
/// with `&self` and without `&mut Turn` only reads. For a method with `&self` that returns
/// `&Log<T>` or `Option<&Log<T>>`, the handle returns a [`LogSubscriber`].
///
/// Each run of a method is a transaction. If the method returns `Err`, also through a type alias,
/// its changes are rolled back, and the caller gets that error as the reply. Any other reply
/// commits. [`Turn::commit_on_error`] keeps the changes despite an error. A `None` commits too, so
/// a method that can write and returns an `Option` must spell out each `return None`, and cannot
/// use `?`.
///
/// A method that only reads fails if it has changed the state anyway, for example through a
/// `Mutex`. A debug build checks each call. A release build checks the first 32 calls of each
/// method on a node, one in 1,024 after that, and all calls of a method that has failed once.
///
/// A release can [change the parameters](macro@child#change-the-parameters) as for a child.
///
/// | option | meaning |
/// |---|---|
/// | `kind = "cart"` | The [name of the type](Actor::KIND) in the store. Required. |
/// | `env = Shop` | The type of the [environment](Turn::env). Default: `()`. |
/// | `history`, `history = 500` | Keeps a [history](admin::history) of 100 or 500 entries. |
/// | `redact = ["card"]` | Hides these top-level fields from the history and from support. |
/// | `version`, `oldest`, `removed` | The [earlier forms](#versions) of the state. |
///
/// `#[ordu(redact)]` does the same for a parameter, and [`Redacted`] for any value.
///
/// `#[ordu(expose)]` on a method or a log lets [clients](admin::EntityAdmin::client) of the console
/// use it, such as a web tier with a `Call` token. Operators can also call each method with `pub`
/// or `pub(..)`.
///
/// These functions are hooks rather than messages. All are optional.
///
/// | hook | runs |
/// |---|---|
/// | `#[ordu(start)] fn(&mut self)` | Each time that the entity [wakes](Entity::start). |
/// | `#[ordu(stop)] fn(&mut self)` | Before it [sleeps](Entity::stop). |
///
/// Both hooks can be `async` and take the turn. The start hook can return a `Result` with a
/// [`StartError`].
///
/// Reply methods and jobs are run by Ordu, so callers cannot await them. Their names are stored, so
/// if you rename one, keep the old name with `#[ordu(name = "..")]`.
///
/// | function | the handle returns |
/// |---|---|
/// | `#[ordu(reply)] fn(&mut self, .., reply: R)` | A callback for [`Turn::ask`]. |
/// | `#[ordu(job)] async fn(.., job: &Job<Self>) -> JobResult<T, E>` | A job to start. |
///
/// # Versions
///
/// | option | meaning |
/// |---|---|
/// | `version = 3` | The type has had two breaking changes. Each has an [`Upgrade`]. Default: 1. |
/// | `oldest = 2` | The code refuses earlier versions, and needs no types for them. Default: 1. |
/// | `removed = ["token"]` | The next write drops these fields, if the type lacks them. |
///
/// A missing conversion is a compile error. Raise `oldest` only after
/// [`EntityAdmin::count_versions`](admin::EntityAdmin::count_versions) has found no earlier
/// version.
///
/// A removed field is identified by a path of stored names, such as `"lines.note"`. A list or an
/// `Option` adds no name to the path. `*` stands for each key of a map, and for each variant of an
/// enum. The paths apply to all versions. They do not reach the values of a
/// [`Versioned`](macro@Versioned) type in an earlier version, nor those in the rows of a map or a
/// log.
#[cfg(feature = "entities")]
pub use ordu_macros::entity;
/// Makes a type an entity. This needs the feature `entities`, which is off in this build.
#[cfg(not(feature = "entities"))]
pub use ordu_macros::entity_without_feature as entity;
/// Implements [`OrderedKey`](collections::OrderedKey) for a struct or an enum, so that it can be
/// the key of a [`Map`].
///
/// The type must derive `PartialOrd` below this attribute, and its fields must be keys themselves.
/// Explicit discriminants do not compile. Of serde's options, only `rename` and `alias` affect the
/// stored key.
///
/// ```
/// use std::cmp::Reverse;
///
/// #[ordu::ordered_key]
/// #[derive(PartialEq, PartialOrd, serde::Serialize, serde::Deserialize)]
/// struct Rank {
///     points: Reverse<u64>,
///     player: String,
/// }
/// ```
#[cfg(feature = "entities")]
pub use ordu_macros::ordered_key;
#[cfg(feature = "entities")]
pub use ordu_shards::{EntityError, JobEnd, JobId};

pub use crate::api::groups::Groups;
pub use crate::api::registry;
#[doc(inline)]
pub use crate::api::registry::Registry;
pub use crate::builder::{NodeBuilder, SupervisorConfig};
pub use crate::call::Call;
pub use crate::call::recipient::Recipient;
pub use crate::encoding::Data;
pub use crate::encoding::unknown_fields::UnknownFields;
pub use crate::encoding::versions::Upgrade;
#[cfg(feature = "entities")]
pub use crate::entity::api::Entity;
#[cfg(feature = "entities")]
pub use crate::entity::api::config::EntityConfig;
#[cfg(feature = "entities")]
pub use crate::entity::api::finished_steps::FinishedSteps;
#[cfg(feature = "entities")]
pub use crate::entity::api::handle::EntityHandle;
#[cfg(feature = "entities")]
pub use crate::entity::api::job::Job;
#[cfg(feature = "entities")]
pub use crate::entity::api::job_call::JobOutcome;
#[cfg(feature = "cron")]
pub use crate::entity::api::schedule::Schedule;
#[cfg(feature = "entities")]
pub use crate::entity::api::turn::Turn;
#[cfg(feature = "entities")]
pub use crate::entity::call::entity_call::EntityCall;
#[cfg(feature = "entities")]
pub use crate::entity::call::job_error::{JobError, JobResult, OrFail};
#[cfg(feature = "entities")]
pub use crate::entity::call::log_source::SubscribeError;
#[cfg(feature = "entities")]
pub use crate::entity::call::subscriber::LogSubscriber;
#[cfg(feature = "entities")]
pub use crate::entity::collections;
#[doc(inline)]
#[cfg(feature = "entities")]
pub use crate::entity::collections::{Log, Map, Position};
#[cfg(feature = "entities")]
pub use crate::entity::redaction::marker::Redacted;
pub use crate::merge::traits::Merge;
pub use crate::node::Node;
pub use crate::process::context::{Clock, Context};
pub use crate::process::handle::Handle;
pub use crate::process::method::Later;
pub use crate::process::supervisor::Supervisor;
pub use crate::process::timers::Timer;
pub use crate::process::{Actor, Child, StartError};

// Lets the unit tests use the attribute, which names this crate.
#[cfg(test)]
extern crate self as ordu;
