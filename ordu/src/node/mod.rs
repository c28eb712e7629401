//! The handle of a running node, and its parts.
//!
//! Each part owns its state, and knows nothing of the node. `LocalIdentity` and the slot of the
//! entity [`Layer`] are here, and lower modules have further parts. `dispatch` brings arriving
//! messages to mailboxes, and `LocalProcess` reports the start and the end of a process.

pub(crate) mod decoder;
pub(crate) mod dispatch;
mod found;
mod gaps;
mod identity;
mod labels;
pub(crate) mod layer;
pub(crate) mod local;
pub(crate) mod operation;
pub(crate) mod scopes;
pub(crate) mod shard_kind;
pub(crate) mod store_error;
mod surveys;

use std::collections::BTreeSet;
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex, Once, Weak};
use std::time::Duration;

use futures_util::future::select;
use ordu_core::internal::publications::Publications;
use ordu_core::transport::Runtime;
use ordu_core::{Address, Config, MemberView, Namespace, NodeId, Scope, Time};
use ordu_transport_tcp::{Tcp, TokioNet};

use crate::engine::Engine;
use crate::engine::lifecycle::{Lifecycle, Phase};
use crate::engine::mail::Mail;
use crate::engine::requests::Requests;
use crate::engine::view::View;
use crate::instance::processes::Processes;
use crate::links::Links;
use crate::links::open_calls::OpenCalls;
use crate::node::found::FoundChildren;
use crate::node::identity::LocalIdentity;
use crate::node::layer::{Layer, LayerSlot};
use crate::node::scopes::{Domains, UnknownName};
use crate::node::surveys::Surveys;
use crate::telemetry::callbacks::CallbackPanics;
use crate::telemetry::events::Events;
use crate::telemetry::history::History;
use crate::telemetry::log_limiter::{LogLimiter, counted};
use crate::telemetry::observer::{Activity, Fact, Observer, Watch};
use crate::telemetry::problem::Problem;
use crate::telemetry::queues::Queues;
use crate::telemetry::reporter::Reporter;
use crate::util::locks::lock;
use crate::util::scheduler::Scheduler;

/// The handle of a running node. Clones refer to the same node.
///
/// A node runs until it leaves ([`Node::leave`]), is aborted, or is replaced by another node with
/// the same name. Dropping all handles does not stop the node or its children.
///
/// After the node has stopped, most operations fail at once with
/// [`NotReady`](crate::error::RequestError::NotReady). An operation that was in progress can fail
/// with [`Interrupted`](crate::error::RequestError::Interrupted).
///
/// # Example
///
/// ```
/// use ordu::Node;
///
/// #[ordu::child]
/// async fn poller(host: String) {
///     // Poll the host.
/// }
///
/// async fn run() -> Result<(), Box<dyn std::error::Error>> {
///     let node = Node::builder("a").child::<poller>(()).start().await?;
///     node.wait_ready().await?;
///     node.supervisor().ensure::<poller>("feeds", "example.com".into()).await?;
///
///     // Run until the program is told to stop, and then hand the children over.
///     node.leave_on_signal()?.await?;
///     Ok(())
/// }
/// ```
#[derive(Clone)]
pub struct Node {
    parts: Arc<NodeParts>,
}

pub(crate) struct WeakNode(Weak<NodeParts>);

/// Each part owns its state, and knows nothing of the [`Node`].
struct NodeParts {
    identity: LocalIdentity,
    /// Runs the processes.
    runtime: Arc<dyn Runtime>,
    scheduler: Arc<Scheduler>,
    lifecycle: Arc<Lifecycle>,
    engine: Arc<Engine<Mail>>,
    requests: Requests,
    view: View,
    found: FoundChildren,
    processes: Processes,
    links: Links,
    open_calls: Arc<OpenCalls>,
    publications: Mutex<Publications>,
    history: History,
    reporter: Reporter,
    surveys: Surveys,
    layer: LayerSlot,
    /// Guards the start of the task that retires shards.
    retirement: Once,
    failure_timeout: Duration,
    setup: NodeSetup,
}

pub(crate) struct NodeSetup {
    pub(crate) cluster: String,
    pub(crate) address: Mutex<Address>,
    pub(crate) domains: Domains,
    /// The default transport, if the node runs it.
    pub(crate) tcp: Weak<Tcp<TokioNet>>,
    pub(crate) mailbox_capacity: usize,
    /// Whether the values of local calls pass through their encoding.
    pub(crate) always_encodes: bool,
    pub(crate) observer: Option<Arc<dyn Observer>>,
    pub(crate) callback_panics: CallbackPanics,
    /// The counts of the log, which the callbacks share with the reporter.
    pub(crate) log_limiter: LogLimiter,
}

impl Node {
    /// Returns the id of the node.
    pub fn id(&self) -> &NodeId {
        self.identity().id()
    }

    /// Returns the [name of the cluster](crate::NodeBuilder::cluster).
    pub fn cluster(&self) -> &str {
        &self.parts.setup.cluster
    }

    /// Returns the address that peers connect to.
    pub fn local_addr(&self) -> Address {
        lock(&self.parts.setup.address).clone()
    }

    pub(crate) fn set_local_addr(&self, address: Address) {
        *lock(&self.parts.setup.address) = address;
    }

    /// Returns whether the node has joined and copied the state of the cluster. A readiness probe
    /// needs more: see [`Node::wait_ready`] and [`Node::health`].
    pub fn is_ready(&self) -> bool {
        self.lifecycle().is_ready()
    }

    /// Returns whether the node created a new cluster because no seed answered, and has not
    /// connected to a peer since. Unreachable nodes may be running the same children.
    pub fn is_alone(&self) -> bool {
        self.lifecycle().now() == Phase::Ready { is_alone: true }
    }

    /// Stops the node immediately, as in a crash of the program. Its processes hand over no state,
    /// and other members restart its children. Intended for tests and emergencies.
    ///
    /// # Cancel safety
    ///
    /// The first poll queues the abort, unless the node is so busy that its queue is full. From
    /// then on, the node stops even if the future is dropped.
    pub async fn abort(&self) {
        self.engine().send(Mail::Abort).await;
        self.lifecycle().stopped().await;
    }

    /// Returns all members that this node knows, with their status, ordered by name. Reads the
    /// node's local view.
    pub fn members(&self) -> Vec<MemberView> {
        self.view().read().members.values().cloned().collect()
    }

    /// Subscribes to all events from now on: changes of members, failures and conflicts.
    pub fn events(&self) -> Events {
        self.reporter().subscribe()
    }

    pub(crate) fn dropped_messages(&self) -> u64 {
        self.reporter().counters().dropped_messages() + self.links().dropped_messages()
    }
}

impl Node {
    /// Creates a node without a state machine. `runtime` runs the processes, and
    /// `own_runtime` the node itself.
    pub(crate) fn new(
        config: &Config,
        [runtime, own_runtime]: [&Arc<dyn Runtime>; 2],
        links: Links,
        setup: NodeSetup,
    ) -> Self {
        let scheduler = Scheduler::new(Arc::clone(runtime), Arc::clone(own_runtime));
        let lifecycle = Arc::new(Lifecycle::new(scheduler.clone()));
        let id = config.id.clone();
        let engine = Arc::new(Engine::new(Arc::clone(own_runtime)));
        let parts = NodeParts {
            requests: Requests::new(id.clone(), runtime.clone(), engine.clone(), lifecycle.clone()),
            identity: LocalIdentity::new(id),
            runtime: Arc::clone(runtime),
            scheduler,
            lifecycle,
            engine,
            view: View::default(),
            found: FoundChildren::default(),
            processes: Processes::default(),
            links,
            open_calls: Arc::default(),
            publications: Mutex::default(),
            history: History::default(),
            reporter: Reporter::new(config, setup.log_limiter.clone()),
            surveys: Surveys::default(),
            layer: LayerSlot::default(),
            retirement: Once::new(),
            failure_timeout: config.failure_timeout,
            setup,
        };
        Self { parts: Arc::new(parts) }
    }

    pub(crate) fn downgrade(&self) -> WeakNode {
        WeakNode(Arc::downgrade(&self.parts))
    }

    pub(crate) fn history(&self) -> &History {
        &self.parts.history
    }

    pub(crate) fn surveys(&self) -> &Surveys {
        &self.parts.surveys
    }

    pub(crate) fn identity(&self) -> &LocalIdentity {
        &self.parts.identity
    }

    #[inline]
    pub(crate) fn scheduler(&self) -> &Arc<Scheduler> {
        &self.parts.scheduler
    }

    #[inline]
    pub(crate) fn lifecycle(&self) -> &Lifecycle {
        &self.parts.lifecycle
    }

    pub(crate) fn engine(&self) -> &Arc<Engine<Mail>> {
        &self.parts.engine
    }

    pub(crate) fn requests(&self) -> &Requests {
        &self.parts.requests
    }

    pub(crate) fn view(&self) -> &View {
        &self.parts.view
    }

    pub(crate) fn found(&self) -> &FoundChildren {
        &self.parts.found
    }

    pub(crate) fn processes(&self) -> &Processes {
        &self.parts.processes
    }

    pub(crate) fn links(&self) -> &Links {
        &self.parts.links
    }

    #[inline]
    pub(crate) fn open_calls(&self) -> &Arc<OpenCalls> {
        &self.parts.open_calls
    }

    pub(crate) fn publications(&self) -> &Mutex<Publications> {
        &self.parts.publications
    }

    #[inline]
    pub(crate) fn reporter(&self) -> &Reporter {
        &self.parts.reporter
    }

    #[inline]
    pub(crate) fn runtime(&self) -> &Arc<dyn Runtime> {
        &self.parts.runtime
    }

    /// Returns the scope of `name`, if this node or its cluster knows that name.
    pub(crate) fn scope_of(&self, namespace: Namespace, name: &str) -> Result<Scope, UnknownName> {
        // Read this first, because a node that is ready has its members in the view.
        let is_ready = self.is_ready();
        let scope = self.domains().scope(&self.view().read(), namespace, name);
        scope.ok_or_else(|| {
            let known = self.known_names(namespace);
            UnknownName { namespace, name: name.to_owned(), known, is_ready }
        })
    }

    pub(crate) fn known_names(&self, namespace: Namespace) -> Vec<String> {
        let tables = self.view().read();
        let names: BTreeSet<&str> = self.domains().names(&tables, namespace).collect();
        names.into_iter().map(str::to_owned).collect()
    }

    pub(crate) fn supervisor_name(&self, scope: Scope) -> String {
        self.domains().supervisor_name(&self.view().read(), scope)
    }

    pub(crate) fn domains(&self) -> &Domains {
        &self.parts.setup.domains
    }

    pub(crate) fn layer(&self) -> &dyn Layer {
        self.parts.layer.get()
    }

    pub(crate) fn layer_slot(&self) -> &LayerSlot {
        &self.parts.layer
    }

    pub(crate) fn retirement(&self) -> &Once {
        &self.parts.retirement
    }

    pub(crate) fn tcp(&self) -> Option<Arc<Tcp<TokioNet>>> {
        self.parts.setup.tcp.upgrade()
    }

    pub(crate) fn failure_timeout(&self) -> Duration {
        self.parts.failure_timeout
    }

    pub(crate) fn mailbox_capacity(&self) -> usize {
        self.parts.setup.mailbox_capacity
    }

    #[inline]
    pub(crate) fn always_encodes(&self) -> bool {
        self.parts.setup.always_encodes
    }

    #[inline]
    pub(crate) fn observer(&self) -> Option<&Arc<dyn Observer>> {
        self.parts.setup.observer.as_ref()
    }

    pub(crate) fn callback_panics(&self) -> &CallbackPanics {
        &self.parts.setup.callback_panics
    }

    /// Tells the observer of a simulation that an activity begins.
    #[inline]
    pub(crate) fn watch(&self, activity: impl FnOnce() -> Option<Activity>) -> Watch {
        Watch::begin(self.observer(), activity)
    }

    /// Tells the observer of a simulation a fact about the current activity.
    #[inline]
    pub(crate) fn note(&self, fact: impl FnOnce() -> Fact) {
        if let Some(observer) = self.observer() {
            observer.note(None, fact());
        }
    }

    /// Returns the queues of all processes and entities.
    pub(crate) fn queues(&self) -> Queues {
        let now = self.runtime().now();
        let mut queues = self.layer().queues(now);
        self.processes().add_queues(now, self.reporter().counters(), &mut queues);
        queues
    }

    /// Waits until the layer is no longer [busy](Layer::is_busy), or until `deadline`.
    pub(crate) async fn wait_for_idle_layer(&self, deadline: Time) {
        const CHECK_PERIOD: Duration = Duration::from_millis(20);
        let runtime = self.runtime();
        while self.layer().is_busy() && runtime.now() < deadline {
            runtime.sleep_until(runtime.now() + CHECK_PERIOD).await;
        }
    }

    /// Shows in the health that a value cannot be decoded. Returns `reason`.
    pub(crate) fn record_undecodable(&self, reason: String) -> String {
        self.note(|| Fact::Undecodable(reason.clone()));
        self.reporter().symptoms().add_undecodable(self.runtime().now(), &reason);
        counted!(self.reporter().log_limiter(), warn, "cannot decode a value", reason);
        reason
    }

    /// Shows in the health and in the log that code has tried to change data that it has misread.
    pub(crate) fn record_misread(&self, reason: &str) {
        self.reporter().symptoms().add_misread(self.runtime().now(), reason);
        counted!(self.reporter().log_limiter(), warn, "misreads stored data", reason);
    }

    /// Returns whether the node is [ready](Node::wait_ready), can serve its entities, and is not
    /// shutting down. Use this for a readiness probe, and [`Node::health`] to find out why it is
    /// `false`.
    pub fn is_in_service(&self) -> bool {
        let is_staying =
            !self.lifecycle().notices().is_given() && self.view().is_staying(self.id());
        self.is_ready() && is_staying && self.readiness_delay().is_none()
    }

    pub(crate) async fn until_stopped(&self, work: impl Future) {
        select(pin!(self.lifecycle().stopped()), pin!(work)).await;
    }

    /// Returns why this node cannot serve, although it has joined.
    pub(crate) fn readiness_delay(&self) -> Option<String> {
        let now = self.runtime().now();
        let abstains = self.lifecycle().abstains(now);
        let blocked = || Problem::RuntimeBlocked { node: self.id().clone() }.to_string();
        (self.lifecycle().is_blocked().then(blocked))
            .or_else(|| self.layer().readiness_delay(self))
            .or_else(|| abstains.then(|| Problem::Abstaining.to_string()))
    }
}

impl WeakNode {
    pub(crate) fn upgrade(&self) -> Option<Node> {
        self.0.upgrade().map(|parts| Node { parts })
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", self.id()).finish_non_exhaustive()
    }
}

#[cfg(test)]
pub(crate) mod testing;
