//! Configures and starts a node.

mod early_signal;
mod error;
mod modes;
pub(crate) mod sandbox;
pub(crate) mod sandbox_rows;
mod tcp;
pub(crate) mod test;

use std::any::Any;
use std::error::Error;
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::internal::relay::Relay;
use ordu_core::internal::{Map, Set};
use ordu_core::placement::{PlacementStrategy, Rebalance};
use ordu_core::resolution::Rule;
use ordu_core::ring::Weight;
use ordu_core::transport::{BoxFuture, Runtime, Transport};
use ordu_core::{
    Address, Blob, Config, ConfigError, Name, NameError, Namespace, NodeId, Role, Scope, Voters,
    VotersError,
};

use crate::api::admin::survey::answer_surveys;
use crate::api::credentials::CredentialFiles;
use crate::builder::early_signal::EarlySignal;
pub use crate::builder::error::StartNodeError;
pub use crate::builder::modes::SupervisorConfig;
use crate::builder::tcp::TcpParts;
use crate::call::deployment;
use crate::driver::discovery::{Discovery, Search};
use crate::driver::effects::Effects;
use crate::driver::machine::Machine;
use crate::driver::runtime_watch;
use crate::driver::transport_events::forward_events;
use crate::driver::voter_store::{self, RecordSaver, VoterStorage};
use crate::driver::watchdog::{OnLeaseExpiry, Watchdog};
use crate::instance::kind::Kind;
use crate::links::Links;
use crate::links::sessions::Sessions;
use crate::node::layer::LayerSetup;
use crate::node::scopes::{DEFAULT, Domains};
use crate::node::shard_kind::{SHARDS, ShardKind};
use crate::node::{Node, NodeSetup};
use crate::process::runner::{Kinds, ProcessFn, process_code};
use crate::process::{Actor, Child, kind_of};
use crate::telemetry::callbacks::CallbackPanics;
use crate::telemetry::log_limiter::LogLimiter;
use crate::telemetry::observer::Observer;

/// Configures and starts a node. [`Node::builder`] creates a builder.
///
/// [`NodeBuilder::configure`] can change all settings in [`Config`], such as timeouts and limits.
///
/// # Example
///
/// ```
/// use ordu::{Node, Secret};
///
/// # #[ordu::child]
/// # async fn poller() {}
/// async fn start() -> Result<Node, Box<dyn std::error::Error>> {
///     let node = Node::builder("a")
///         .cluster("shop")
///         .listen(([0, 0, 0, 0], 4101))
///         .advertise("a.internal")
///         .seeds(["b.internal:4101", "c.internal:4101"])
///         .secret(Secret::from_env("ORDU_SECRET")?)
///         .child::<poller>(())
///         .start()
///         .await?;
///     Ok(node)
/// }
/// ```
#[must_use = "the node does not run until `start` is called"]
pub struct NodeBuilder {
    /// The configuration of the state machine, without the address.
    config: Config,
    tcp: ordu_transport_tcp::Config,
    /// The first error of a builder method, which [`NodeBuilder::start`] returns.
    error: Option<StartNodeError>,
    kinds: Kinds,
    layer: Option<Box<dyn LayerSetup>>,
    mailbox_capacity: usize,
    voter_store: Option<Arc<dyn VoterStorage>>,
    /// The supervisors with [`OnLeaseExpiry::Abort`].
    watched: Set<Scope>,
    discoveries: Vec<Box<dyn Discovery>>,
    transport: Option<Arc<dyn Transport>>,
    credential_files: Option<CredentialFiles>,
    /// What [`NodeBuilder::bind`] has started beside the transport.
    parts: TcpParts,
    runtime: Option<Arc<dyn Runtime>>,
    observer: Option<Arc<dyn Observer>>,
}

impl NodeBuilder {
    pub(crate) fn new(node: String) -> Self {
        let checked_id = NodeId::new(node);
        let placeholder = |_| NodeId::new("invalid").expect("valid name");
        let id = checked_id.clone().unwrap_or_else(placeholder);
        let unbound = Address::new("unbound").expect("valid address");
        let listen = (Ipv4Addr::LOCALHOST, 0).into();
        let mut config = Config::new(id.clone(), unbound);
        config.tuning.without_crash_backoff = Some(Scope::named(SHARDS));
        let mut builder = Self {
            config,
            tcp: ordu_transport_tcp::Config::new("ordu", id, listen),
            error: None,
            kinds: Map::new(),
            layer: None,
            mailbox_capacity: 1_024,
            voter_store: None,
            watched: Set::new(),
            discoveries: Vec::new(),
            transport: None,
            credential_files: None,
            parts: TcpParts::default(),
            runtime: None,
            observer: None,
        };
        builder.valid("node name", checked_id);
        builder
    }

    /// Returns the value of the setting `what`, or `None` if the value is invalid.
    /// [`NodeBuilder::start`] returns the first invalid setting as an error.
    pub(crate) fn valid<T>(
        &mut self,
        what: impl Into<String>,
        value: Result<T, impl Into<Box<dyn Error + Send + Sync>>>,
    ) -> Option<T> {
        let invalid = |source| StartNodeError::Invalid { what: what.into(), source };
        value.map_err(|source| self.error.get_or_insert(invalid(source.into()))).ok()
    }

    /// Sets the name of the cluster. Default: `ordu`. Nodes with different cluster names reject
    /// each other.
    pub fn cluster(mut self, cluster: impl Into<String>) -> Self {
        self.tcp.cluster = cluster.into();
        self
    }

    /// Lets the node run children of type `C`. They access `env` through
    /// [`Context::env`](crate::Context::env); pass `()` if the type has no environment. You don't
    /// need this on a node that only starts or calls a `C`.
    pub fn child<C: Child>(mut self, env: C::Env) -> Self {
        self.config.versions.extend((1 < C::VERSION).then(|| (C::KIND.to_owned(), C::VERSION)));
        if ShardKind::decode(C::KIND).is_some() {
            // The cluster would take these children for shards.
            let reason = "this name is reserved for the shards of entities; choose another ending";
            self.valid::<()>(format!("kind {:?}", C::KIND), Err(reason));
        }
        self.list_methods::<C>(C::KIND.to_owned()).add_kind(kind_of::<C>(env), process_code::<C>())
    }

    /// Tells the cluster that the children of `kind` have the methods of `A` on this node.
    pub(crate) fn list_methods<A: Actor>(mut self, kind: String) -> Self {
        let names = A::METHODS.iter().flat_map(|method| {
            deployment::listing(method.name, method.parameters, method.arguments.removed())
        });
        self.config.methods.push((kind, names.collect()));
        self
    }

    /// Returns the settings of the entity layer, which `create` makes on first use.
    pub(crate) fn layer_setup<S: LayerSetup>(&mut self, create: fn() -> S) -> &mut S {
        let setup: &mut dyn Any = &mut **self.layer.get_or_insert_with(|| Box::new(create()));
        setup.downcast_mut().expect("a node has only one type of layer")
    }

    pub(crate) fn add_kind(mut self, kind: Arc<Kind>, code: Arc<ProcessFn>) -> Self {
        let name = kind.name().to_owned();
        self.valid(format!("kind {name:?}"), Name::new(name.as_str()));
        if self.kinds.insert(name.clone(), (kind, code)).is_some() {
            self.error.get_or_insert(StartNodeError::DuplicateKind { kind: name });
        }
        self
    }

    /// Declares a namespace of process groups, for [`Node::groups_named`].
    pub fn groups(self, name: &str) -> Self {
        self.declare(Namespace::Groups, name)
    }

    fn declare(mut self, namespace: Namespace, name: &str) -> Self {
        self.valid(format!("{namespace} name {name:?}"), Name::new(name));
        self.config.namespaces.insert((namespace, name.to_owned()));
        self
    }

    /// Sets the node's role. Default: [`Role::Worker`], which runs children.
    ///
    /// A node with another role runs no children, and does not announce its kinds of processes to
    /// the cluster.
    pub fn role(self, role: Role) -> Self {
        self.configure(|config| config.role = role)
    }

    /// Sets a label that all members see, such as the node's zone. Replaces the value if the node
    /// already has a label with this key.
    ///
    /// [`Labels`](ordu_core::Labels) describes the limits for labels.
    pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        let label = self.config.labels.insert(key, value);
        self.valid("label", label);
        self
    }

    /// Adds metadata to a registry once the node is [ready](Node::wait_ready), unless the registry
    /// already has a value for `key`. This also [declares](Self::registry) the registry.
    ///
    /// If several nodes configure the same key, the first one to start sets the value. Values set
    /// by [`put_meta`](crate::Registry::put_meta) take precedence, even if the network was
    /// partitioned at the time. If the metadata is deleted, the next node that starts with this
    /// setting adds the metadata again. Metadata is not added to a full registry.
    pub fn metadata(
        mut self,
        registry: &str,
        key: impl TryInto<Name, Error: Into<NameError>>,
        value: impl Into<Blob>,
    ) -> Self {
        let key = self.valid(format!("metadata key for registry {registry:?}"), Name::new(key));
        let scope = Scope::named(registry);
        self.config.metadata.extend(key.map(|key| ((scope, key), value.into())));
        if registry == DEFAULT { self } else { self.registry(registry) }
    }

    /// Restricts the cluster to `nodes`, which must include this node. Set the same list on all
    /// nodes.
    ///
    /// Once [ready](Node::wait_ready), the node sets the list like
    /// [`set_members_in_advance`](crate::admin::Admin::set_members_in_advance), unless the cluster
    /// already has a list. Nodes that are not on the list leave the cluster, and cannot join it.
    /// The list has no addresses, so the node still needs [seeds](Self::seeds).
    ///
    /// Later changes by operators take precedence over this setting. If an operator [removes the
    /// list](crate::admin::Admin::open_membership), nodes that start with this setting do not set
    /// the list again for at least ten minutes.
    pub fn members<S: Into<String>>(mut self, nodes: impl IntoIterator<Item = S>) -> Self {
        let id = |node: S| {
            let node: String = node.into();
            self.valid(format!("member name {node:?}"), NodeId::new(node.as_str()))
        };
        self.config.members = Some(nodes.into_iter().filter_map(id).collect());
        self
    }

    /// Adds addresses of members, through which the node joins the cluster.
    ///
    /// The list may include the node itself, even as its only entry. A host name stands for all its
    /// addresses. The node keeps dialling the seeds that it does not reach, with a backoff of up to
    /// 2 s. If it finds no member, it [creates a cluster](Self::may_create_cluster).
    ///
    /// A node without seeds creates a cluster at once. But if it listens on a fixed port, it may be
    /// the seed of others and have restarted. It then waits for them for one failure timeout.
    pub fn seeds<S: Into<String>>(mut self, seeds: impl IntoIterator<Item = S>) -> Self {
        for seed in seeds.into_iter().map(Into::into) {
            let address = self.valid(format!("seed address {seed:?}"), Address::new(seed.as_str()));
            self.config.seeds.extend(address);
        }
        self
    }

    /// Adds a discovery, which repeatedly looks up addresses of members in addition to the seeds.
    /// See [`SeedFile`] and, with the feature `dns`, `DnsSeeds`.
    ///
    /// Its addresses count as seeds when the node decides whether to
    /// [create a cluster](Self::may_create_cluster). They may be stale, so a node that another
    /// cluster rejects keeps looking. It exits if nobody has accepted it after a minute.
    ///
    /// [`SeedFile`]: crate::config::SeedFile
    pub fn discover(mut self, discovery: impl Discovery) -> Self {
        self.discoveries.push(Box::new(discovery));
        self.config.tuning.awaits_seeds = true;
        self
    }

    /// Sets whether the node creates a cluster if it finds no member. Default: `true`, so that the
    /// first node of a cluster can start.
    ///
    /// It does so after the failure timeout if most of its seeds, counting itself, refuse the
    /// connection, are starting too, or have names that don't exist. If the seeds or a discovery
    /// are silent, the node's own network may be late. It then waits for a minute, and is not
    /// ready.
    ///
    /// With `false`, the node keeps dialling its seeds until it finds a member, so a node that
    /// cannot reach the cluster never starts duplicate children. The cost is that after all nodes
    /// have crashed, it waits for a node that has `true`. Entities are safe with either setting,
    /// because the store fences duplicate owners.
    pub fn may_create_cluster(self, may_create_cluster: bool) -> Self {
        self.configure(|config| config.may_create_cluster = may_create_cluster)
    }

    /// Sets how long a member may be silent before it is considered down. Default: 3 s; minimum:
    /// three times [`Config::heartbeat_interval`].
    pub fn failure_timeout(self, timeout: Duration) -> Self {
        self.configure(|config| config.failure_timeout = timeout)
    }

    /// Sets the rule that decides which process continues when two processes claim the same child
    /// or name: [`Rule::oldest`], [`Rule::newest`], or a custom rule. Default: [`Rule::oldest`].
    ///
    /// All nodes of a cluster must use the same rule. Nodes with different rules reject each other,
    /// and report the mismatch in an [`Event`](crate::Event).
    ///
    /// # Example
    ///
    /// The game with the most players continues. Of two games with equally many players, the older
    /// game continues:
    ///
    /// ```
    /// use std::cmp::Ordering;
    ///
    /// use ordu::config::{ConflictRule, Contender};
    /// use ordu::Node;
    ///
    /// struct MostPlayers;
    ///
    /// impl ConflictRule for MostPlayers {
    ///     fn name(&self) -> &str {
    ///         "most-players/1"
    ///     }
    ///
    ///     fn compare(&self, a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
    ///         // The number of players, most significant byte first.
    ///         b.precedence.cmp(a.precedence)
    ///     }
    /// }
    ///
    /// let node = Node::builder("a").conflict_rule(MostPlayers);
    /// # drop(node);
    /// ```
    ///
    /// In this example, each game is started with `.precedence(players.to_be_bytes())`; see
    /// [`StartChild::precedence`](crate::operations::StartChild::precedence).
    pub fn conflict_rule(self, rule: impl Into<Rule>) -> Self {
        self.configure(|config| config.rule = rule.into())
    }

    /// Sets the maximum number of children on this node. Default: no limit. If the node on which a
    /// child belongs is full, the child runs on the next node with spare capacity, and stays there.
    ///
    /// A child also counts while it starts, stops, or waits for a restart. If all nodes are full,
    /// a new child is refused, and one that has run is [stranded](crate::Supervisor::stranded)
    /// until a slot is free. To keep a child that always fails from holding its slot forever, give
    /// it a [restart budget](crate::operations::StartChild::budget).
    pub fn max_children(self, children: usize) -> Self {
        self.configure(|config| config.max_children = Some(children))
    }

    /// Sets whether children on this node move when new members join. With the default
    /// [`Rebalance::ACTIVE`], new members receive their share of the children, a few children at a
    /// time. With [`Rebalance::Passive`], children stay where they run.
    pub fn rebalance(self, rebalance: Rebalance) -> Self {
        self.configure(|config| config.rebalance = rebalance)
    }

    /// Sets the node's relative share of the children. A node with twice the [default
    /// weight](Weight::DEFAULT) receives twice as many children.
    pub fn weight(self, weight: Weight) -> Self {
        self.configure(|config| config.weight = weight)
    }

    /// Adds a custom placement strategy. A child that selects a custom strategy by
    /// [`Placement::User`](crate::placement::Placement::User) runs only on nodes that have this
    /// strategy.
    pub fn placement_strategy(self, strategy: impl PlacementStrategy + 'static) -> Self {
        self.configure(|config| config.strategies.insert(strategy))
    }

    /// Sets how many messages can wait in the mailbox of a process. Default: 1,024. A message
    /// counts once more for each 64 KiB, so the default also limits a mailbox to 64 MiB. A call
    /// from the same node is not encoded, and counts once.
    ///
    /// When a mailbox is full, a call fails with
    /// [`Overloaded`](crate::error::CallFailure::Overloaded), and a
    /// [send](crate::Call::send_at_most_once) waits. The mailbox still accepts the one-way messages
    /// that are already in flight, up to 768 for each peer.
    ///
    /// A call also fails as overloaded if it waits so long that its reply would come too late.
    pub fn mailbox_capacity(mut self, messages: usize) -> Self {
        self.mailbox_capacity = messages;
        self
    }

    /// Changes settings that have no method of their own, such as timeouts, intervals and limits.
    /// The defaults suit most clusters.
    ///
    /// Set conflict rules and placement strategies by [`conflict_rule`](Self::conflict_rule) and
    /// [`placement_strategy`](Self::placement_strategy). These methods catch panics in custom code.
    ///
    /// # Example
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use ordu::Node;
    ///
    /// let node = Node::builder("a").configure(|config| {
    ///     config.start_timeout = Duration::from_secs(60);
    ///     config.max_backoff = Duration::from_secs(5);
    /// });
    /// # drop(node);
    /// ```
    pub fn configure(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(&mut self.config);
        self
    }

    /// Sets the transport to other nodes, which must be the same on all nodes. Default: TCP, with a
    /// second connection for messages that opens on first use. The node closes the transport when
    /// it stops.
    pub fn transport(mut self, transport: Arc<dyn Transport>) -> Self {
        self.transport = Some(transport);
        self
    }

    /// Sets the runtime, which provides tasks, a clock and random numbers. Default: the caller's
    /// tokio runtime. The transport must use the same runtime.
    pub fn runtime(mut self, runtime: Arc<dyn Runtime>) -> Self {
        self.runtime = Some(runtime);
        self
    }

    /// Starts the node. The node joins the cluster in the background; [`Node::wait_ready`] waits
    /// until it has joined.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, no node is left running, and the cluster has
    /// not seen it join. A new store may already have been initialized.
    ///
    /// # Errors
    ///
    /// Returns an error if the configuration is invalid or the transport cannot listen. After an
    /// error, no part of the node is left running.
    pub fn start(self) -> BoxFuture<Result<Node, StartNodeError>> {
        Box::pin(async move {
            // Only the default transport is sure to run on a tokio runtime with I/O.
            let has_io =
                self.transport.is_none() && self.runtime.is_none() && tcp::runtime().is_ok();
            let early_signal = has_io.then(EarlySignal::listen).flatten();
            let node = self.start_parts().await?;
            early_signal.into_iter().for_each(|signal| signal.pass_to(&node));
            Ok(node)
        })
    }

    async fn start_parts(mut self) -> Result<Node, StartNodeError> {
        self.config.voter_store = voter_store::load(self.voter_store.as_deref())
            .await
            .map_err(|source| StartNodeError::VoterStore { source })?;
        self.check()?;
        self.prepare_layer().await?;
        self.tcp.node.clone_from(&self.config.id);
        self.tcp.limits.read_stall = self.config.failure_timeout / 2;
        let (transport, runtime) = self.bind().await?;
        let own_runtime = self.parts.own_runtime().unwrap_or_else(|| Arc::clone(&runtime));
        let watchdog = Watchdog::start(self.watched, Arc::clone(&runtime))
            .map_err(|source| StartNodeError::Watchdog { source })?;
        let mut config = self.config;
        let address = transport.local_address();
        config.address = address.clone();
        if config.seeds.is_empty() && self.discoveries.is_empty() && transport.has_stable_address()
        {
            config.seeds.push(address.clone());
        }
        let log_limiter = LogLimiter::default();
        let callback_panics = CallbackPanics::catch_in(&mut config, &runtime, &log_limiter);

        let mut seed = [0; 8];
        runtime.fill_random(&mut seed);
        let seed = u64::from_le_bytes(seed);
        let created_at = runtime.now();
        let seeds = config.seeds.clone();

        let failure_timeout = config.failure_timeout;
        let is_tcp = self.parts.messages.is_some();
        let sessions =
            Sessions::new(transport.clone(), own_runtime.clone(), Relay::new(&config, !seed));
        let links = Links::new(config.id.clone(), Arc::clone(&runtime), sessions, is_tcp);
        let setup = NodeSetup {
            cluster: self.tcp.cluster,
            address: address.into(),
            domains: Domains::new(&config),
            tcp: self.parts.transport.clone(),
            mailbox_capacity: self.mailbox_capacity,
            always_encodes: cfg!(debug_assertions) || runtime.is_simulated(),
            observer: self.observer,
            callback_panics,
            log_limiter,
        };
        let node = Node::new(&config, [&runtime, &own_runtime], links, setup);
        let core = ordu_core::Node::new(config, seed, created_at);
        if let Some(layer) = self.layer {
            layer.attach(&node);
        }
        let record_saver = self.voter_store.map(|store| RecordSaver::new(store, node.clone()));
        let kinds = self.kinds;
        let effects = Effects::new(node.clone(), kinds, record_saver, watchdog);
        let machine = Machine::new(node.clone(), core, effects);
        node.engine().start(Box::new(machine));
        self.parts.start(&node);
        node.layer().start(&node);
        answer_surveys(&node);
        Search::start_all(&node, &transport, seeds, self.discoveries);
        let own = node.clone();
        own_runtime.spawn(Box::pin(async move { own.until_stopped(own.scheduler().run()).await }));
        own_runtime.spawn(Box::pin(forward_events(node.clone())));
        // Only the default transport has a thread from which the runtime can be watched.
        if is_tcp {
            let own = node.clone();
            Arc::clone(&own_runtime).spawn(Box::pin(async move {
                own.until_stopped(runtime_watch::watch(&own, &*own_runtime, failure_timeout)).await;
            }));
        }
        Ok(node)
    }

    async fn prepare_layer(&mut self) -> Result<(), StartNodeError> {
        let runtime = match &self.runtime {
            Some(runtime) => Arc::clone(runtime),
            None => tcp::runtime()?,
        };
        let Some(layer) = &mut self.layer else { return Ok(()) };
        let prepared = layer.prepare(&self.tcp.cluster, &self.config.id, &runtime).await;
        prepared.map_err(|source| StartNodeError::Store { source })
    }

    /// Validates the settings and completes the configuration, before any socket is opened.
    fn check(&mut self) -> Result<(), StartNodeError> {
        if let Some(error) = self.error.take() {
            return Err(error);
        }
        if self.mailbox_capacity == 0 {
            let source = ConfigError::Zero { what: "mailbox_capacity" };
            return Err(StartNodeError::Config { source });
        }
        self.config.kinds = self.kinds.keys().cloned().collect();
        self.check_config()?;
        let config = &self.config;
        let may_create_cluster = config.may_create_cluster && config.role.counts();
        if !may_create_cluster && config.seeds.is_empty() && !config.tuning.awaits_seeds {
            return Err(StartNodeError::NoSeeds);
        }
        Ok(())
    }

    /// Declares a registry, for [`Node::registry_named`].
    pub fn registry(self, name: &str) -> Self {
        self.declare(Namespace::Registry, name)
    }

    /// Declares a supervisor, for [`Node::supervisor_named`]. Pass a name for a supervisor that
    /// runs all children on each side of a network partition, or a [`SupervisorConfig`] for another
    /// mode. The name `"default"` configures [`Node::supervisor`]. A later configuration of the
    /// same supervisor replaces the earlier one.
    pub fn supervisor(mut self, supervisor: impl Into<SupervisorConfig>) -> Self {
        let SupervisorConfig { name, mode, on_lease_expiry } = supervisor.into();
        let scope = Scope::named(&name);
        self = self.declare(Namespace::Supervisor, &name);
        self.config.modes.insert(scope, mode);
        if on_lease_expiry == OnLeaseExpiry::Stop {
            self.watched.remove(&scope);
        } else if mode.is_exclusive() {
            self.watched.insert(scope);
        } else {
            self.error.get_or_insert(StartNodeError::NotExclusive { supervisor: name });
        }
        self
    }

    /// Sets the voters, the nodes that grant leases. [Exclusive](SupervisorConfig::exclusive)
    /// supervisors need leases. Use 3 or 5 members that are unlikely to fail together. Nodes with
    /// different voters reject each other, and report the mismatch in an [`Event`](crate::Event).
    ///
    /// By default, a lease lasts 5 s, and is safe if clocks run up to 1 % too fast or too slow.
    /// Pass [`Voters`] instead of names to change these values.
    /// [`SupervisorConfig::exclusive`] has an example.
    pub fn voters(mut self, voters: impl TryInto<Voters, Error: Into<VotersError>>) -> Self {
        let voters = voters.try_into().map_err(Into::<VotersError>::into);
        self.config.voters = self.valid("voters", voters);
        self
    }

    /// Sets the store for the decisions that this node makes as a voter. A voter needs a store to
    /// take part in changes of the voters ([`Admin::add_voter`](crate::admin::Admin::add_voter)),
    /// so configure a store on every node that is a voter or can become one. If the store contains
    /// a later voter set than the configuration, the node uses the stored set.
    ///
    /// A voter without a store can still grant leases.
    pub fn voter_storage(mut self, store: impl VoterStorage) -> Self {
        self.voter_store = Some(Arc::new(store));
        self
    }

    /// Checks the settings of the state machine, which knows a supervisor only by a hash.
    fn check_config(&self) -> Result<(), StartNodeError> {
        let Err(source) = self.config.check() else { return Ok(()) };
        let mut declared = self.config.namespaces.iter().map(|(_, name)| name);
        if let ConfigError::NoVoters { supervisor } = &source
            && let Some(name) = declared.find(|name| Scope::named(name) == *supervisor)
        {
            return Err(StartNodeError::NoVoters { supervisor: name.to_owned() });
        }
        Err(StartNodeError::Config { source })
    }
}

/// Lets a simulation watch the node.
pub fn with_observer(builder: NodeBuilder, observer: Option<Arc<dyn Observer>>) -> NodeBuilder {
    NodeBuilder { observer, ..builder }
}

impl fmt::Debug for NodeBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeBuilder").field("config", &self.config).finish_non_exhaustive()
    }
}
