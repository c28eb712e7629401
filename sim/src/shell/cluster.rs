//! Real nodes on simulated machines, with faults and a log of what users observe.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use madsim::net::NetSim;
use madsim::rand::{Rng, thread_rng};
use ordu::config::{Runtime, Transport};
use ordu::inspect::MemberStatus;
use ordu::registry::{Holder, NameEvent};
use ordu::{Event, Name, Node, NodeBuilder, Secret, Time};
use ordu_core::Address;
use ordu_transport_mem::{Config as MemConfig, Hub, Mem};
use ordu_transport_tcp::{Config as TcpConfig, Tcp};

use crate::base::host::{Host, pairs};
use crate::base::locks::locked;
use crate::base::network::{Links, Network};
use crate::base::verdict::Violation;
use crate::plan::interpreter::{Interpreter, Status, Tier};
use crate::plan::{ClientRequest, Fault, Plan, StoreCondition};
use crate::shell::lab::{Lab, ip};
use crate::shell::outside::spawn;
use crate::shell::runtime::MadsimRuntime;
use crate::shell::simulation::Log;
use crate::shell::sockets::routes::Role;
use crate::shell::storage::Storage;
use crate::shell::system::System;
use crate::shell::tokio_bridge::{TokioBridge, keep_ticking};

/// The transport between the nodes of a simulation.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Medium {
    /// The TCP transport with a secret, on the simulated network. A cut link delays data.
    Tcp,
    /// The in-memory transport. A cut link loses data.
    #[default]
    Mem,
}

impl Medium {
    /// All transports.
    pub const ALL: [Self; 2] = [Self::Tcp, Self::Mem];
}

/// Real nodes named `n1`, `n2` and so on, each on its own machine, with the others as seeds.
///
/// A `Simulation` builds on it. Ordu's own tests use it directly only for what that cannot do, such
/// as a machine whose program chooses the node's name and seeds.
///
/// The log records every fault, every event of every node, every change of each node's view of the
/// registry `default`, and how nodes stop. If a user could observe a difference between two runs,
/// their logs differ.
pub struct BareCluster {
    lab: Lab,
    runtime: MadsimRuntime,
    site: Arc<Site>,
    up: BTreeSet<Host>,
    frozen: BTreeSet<Host>,
    /// The machines with a user's shell, and whether it runs. They are never in `up`.
    embedded: BTreeMap<Host, bool>,
    /// Used only to track which links are cut or lagging.
    links: Links,
    /// For each direction, the arrival time of the last frame delayed by an earlier lag.
    drained_at: BTreeMap<(Host, Host), Time>,
    delay: Duration,
    /// If set, each link draws its own delay up to this one, in place of `delay`.
    random_delay_max: Option<Duration>,
    loss_per_mille: u16,
}

/// What the machines share with the cluster.
struct Site {
    hub: Option<Hub>,
    main: Box<Main>,
    storage: Option<Arc<dyn Storage>>,
    machines: Mutex<Machines>,
    log: Log,
    has_tokio: bool,
}

#[derive(Default)]
struct Machines {
    /// The handle of each node's current incarnation.
    nodes: BTreeMap<Host, Node>,
    /// The nodes that have stopped by themselves, until the cluster notices that.
    stopped: BTreeSet<Host>,
    /// The events that nobody has taken yet.
    events: Vec<(Host, Event)>,
    /// The names that follow from the events of each node since its start.
    names: BTreeMap<Host, BTreeMap<Name, Holder>>,
    wall_offsets_ms: BTreeMap<Host, Arc<AtomicI64>>,
    bridges: BTreeMap<Host, TokioBridge>,
    /// The machines whose current node has been asked to leave by a plan.
    leaving: BTreeSet<Host>,
    store_conditions: BTreeMap<Host, StoreCondition>,
    /// The machines for which the store works regardless of its condition, until they have started.
    starting: BTreeSet<Host>,
}

/// One boot of a machine, as the program in [`BareCluster::boot_programs`] sees it.
pub struct Machine {
    site: Arc<Site>,
    host: Host,
    /// The name of the node. It differs from `host` only on a copied machine.
    name: Host,
    seeds: Vec<String>,
    tokio: Option<TokioBridge>,
    runtime: Arc<MadsimRuntime>,
}

/// The program that a machine runs at each boot.
type Main = dyn Fn(Machine) -> LocalBoxFuture<'static, ()> + Send + Sync;

/// Completes the configuration of a node, such as its kinds and timeouts.
type Describe = dyn Fn(Host, NodeBuilder) -> NodeBuilder + Send + Sync;

impl BareCluster {
    pub(crate) const NAME: &'static str = "simulated";
    /// How often a condition is checked while waiting for it.
    const POLL_INTERVAL: Duration = Duration::from_millis(50);

    /// Boots the machines `n1` to `n{hosts}` within a simulation. `describe` configures each
    /// incarnation of a node.
    ///
    /// # Panics
    ///
    /// Panics outside a simulation, and within it if a configuration is invalid.
    pub fn boot(
        log: &Log,
        medium: Medium,
        hosts: u16,
        describe: impl Fn(Host, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Self {
        Self::boot_with_tokio(log, medium, hosts, None, None, describe)
    }

    /// Boots the machines `n1` to `n{hosts}` on [`Medium::Mem`], and runs `main` at each boot of a
    /// machine. Faults of the store and of disks go to `storage`.
    ///
    /// Like a real `main`, the program starts its node itself. So it can retry a start that a fault
    /// has failed, and run callers that die with their machine. The log records only the faults.
    ///
    /// # Panics
    ///
    /// Panics outside a simulation.
    pub fn boot_programs<F: Future<Output = ()> + 'static>(
        log: &Log,
        hosts: u16,
        storage: Arc<dyn Storage>,
        main: impl Fn(Machine) -> F + Send + Sync + 'static,
    ) -> Self {
        let main: Box<Main> = Box::new(move |machine| Box::pin(main(machine)));
        Self::new(log, Medium::Mem, hosts, None, Some(storage), main)
    }

    /// Like [`boot`](Self::boot). With a `tokio_tick`, each incarnation has a [`TokioBridge`].
    pub(crate) fn boot_with_tokio(
        log: &Log,
        medium: Medium,
        hosts: u16,
        tokio_tick: Option<Duration>,
        storage: Option<Arc<dyn Storage>>,
        describe: impl Fn(Host, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Self {
        let describe: Arc<Describe> = Arc::new(describe);
        let main: Box<Main> = Box::new(move |machine| Box::pin(machine.run_node(describe.clone())));
        Self::new(log, medium, hosts, tokio_tick, storage, main)
    }

    fn new(
        log: &Log,
        medium: Medium,
        hosts: u16,
        tokio_tick: Option<Duration>,
        storage: Option<Arc<dyn Storage>>,
        main: Box<Main>,
    ) -> Self {
        let runtime = MadsimRuntime::current();
        let hub = match medium {
            Medium::Tcp => None,
            Medium::Mem => {
                let mut seed = [0; 8];
                runtime.fill_random(&mut seed);
                Some(Hub::new(u64::from_le_bytes(seed)))
            }
        };
        let site = Arc::new(Site {
            hub,
            main,
            storage,
            machines: Mutex::default(),
            log: log.clone(),
            has_tokio: tokio_tick.is_some(),
        });
        if let Some(period) = tokio_tick {
            let site = Arc::clone(&site);
            // A tick runs no code of a machine, so nothing in it takes this lock again.
            keep_ticking(period, move || {
                locked(&site.machines).bridges.values().for_each(TokioBridge::tick)
            });
        }
        let mut cluster = Self {
            lab: Lab::default(),
            runtime,
            site,
            up: (1..=hosts).map(Host::new).collect(),
            frozen: BTreeSet::new(),
            embedded: BTreeMap::new(),
            links: Links::new(Network::lan()),
            drained_at: BTreeMap::new(),
            delay: Duration::ZERO,
            random_delay_max: None,
            loss_per_mille: 0,
        };
        cluster.up().into_iter().for_each(|host| cluster.add_machine(host, host));
        cluster
    }

    pub(crate) fn secret() -> Secret {
        Secret::from_bytes("known to everyone who reads this").expect("the secret is valid")
    }

    #[cfg(feature = "embedding")]
    pub(crate) fn add_embedded<F: Future<Output = ()> + 'static>(
        &mut self,
        host: Host,
        main: impl Fn() -> F + Send + Sync + 'static,
    ) {
        assert!(self.site.hub.is_none(), "an embedded node needs `Medium::Tcp`");
        self.embedded.insert(host, true);
        self.lab.boot(host, main);
    }

    /// Boots `host` with a node called `name`. All other running machines are its seeds.
    fn add_machine(&mut self, host: Host, name: Host) {
        let others = self.up.iter().filter(|&&other| other != host && other != name);
        let seeds = Vec::from_iter(others.map(|&other| Lab::address(other).to_string()));
        let site = Arc::clone(&self.site);
        System::current().with_sockets(|it| it.routes.add(ip(host), &host.to_string(), Role::Node));
        self.lab.boot(host, move || Arc::clone(&site).run_main(host, name, seeds.clone()));
    }

    /// Returns the handle of the current or last incarnation of the node on `host`.
    ///
    /// The handle works from anywhere in the simulation. While the machine is frozen, calls do not
    /// return.
    ///
    /// # Panics
    ///
    /// Panics if the node has not started yet. Every node has started once the cluster has
    /// converged.
    pub fn node(&self, host: Host) -> Node {
        self.started(host).unwrap_or_else(|| panic!("{host} has not started"))
    }

    /// Returns the handle of the current or last incarnation of the node on `host`, if it has
    /// started.
    pub fn started(&self, host: Host) -> Option<Node> {
        locked(&self.site.machines).nodes.get(&host).cloned()
    }

    /// Returns the events of all nodes since the last call, in order. Unlike a subscription, this
    /// includes the first events of a node that has restarted.
    pub fn take_events(&self) -> Vec<(Host, Event)> {
        std::mem::take(&mut locked(&self.site.machines).events)
    }

    /// Returns the registry `default`, as a subscriber on `host` has followed it from the start.
    pub(crate) fn subscribed_names(&self, host: Host) -> BTreeMap<Name, Holder> {
        locked(&self.site.machines).names.get(&host).cloned().unwrap_or_default()
    }

    /// Runs `task` on `host`, until that machine dies. Its node must have started with tokio.
    pub(crate) fn spawn_on(&self, host: Host, task: impl AsyncFnOnce() + Send + 'static) {
        let tokio = locked(&self.site.machines).bridges[&host].clone();
        self.lab.spawn(host, async move {
            madsim::task::spawn_local(tokio.wrap(Box::pin(task())));
        });
    }

    pub(crate) fn status(&self, host: Host) -> Status {
        let runs = self.up.contains(&host) || self.embedded.get(&host) == Some(&true);
        match (runs, self.frozen.contains(&host)) {
            (true, false) => Status::Up,
            (true, true) => Status::Frozen,
            (false, _) => Status::Dead,
        }
    }

    /// Returns the nodes that have stopped by themselves since the last call. They now count as
    /// dead.
    pub(crate) fn take_stopped(&mut self) -> Vec<Host> {
        let stopped = std::mem::take(&mut locked(&self.site.machines).stopped);
        stopped.into_iter().filter(|host| self.up.remove(host)).collect()
    }

    /// Returns whether frames pass between two machines in both directions, without loss or lag.
    pub(crate) fn is_linked(&self, a: Host, b: Host) -> bool {
        let is_prompt = |from, to| {
            self.links.bulk_lag(from, to).is_zero()
                && self.drained_at.get(&(from, to)).is_none_or(|at| *at <= self.now())
        };
        self.loss_per_mille == 0
            && self.links.can_connect(a, b)
            && is_prompt(a, b)
            && is_prompt(b, a)
    }

    pub(crate) fn is_cut(&self, from: Host, to: Host) -> bool {
        self.links.is_cut(from, to)
    }

    /// Returns all machines, including those that are down.
    pub fn hosts(&self) -> Vec<Host> {
        self.lab.hosts()
    }

    /// Returns the machines with a running node, including frozen ones.
    pub fn up(&self) -> Vec<Host> {
        self.up.iter().copied().collect()
    }

    /// Returns the time, which is the same on all machines.
    pub fn now(&self) -> Time {
        self.runtime.now()
    }

    /// Adds an observation of a user to the log.
    ///
    /// # Panics
    ///
    /// Panics outside a simulation.
    pub fn note(&self, what: impl fmt::Display) {
        self.site.log.note(what);
    }

    /// Waits for `duration`.
    pub async fn pass(&self, duration: Duration) {
        self.runtime.sleep_until(self.runtime.now() + duration).await;
    }

    /// Waits until `is_so` returns true. `what` describes the condition.
    ///
    /// # Panics
    ///
    /// Panics if the wait takes longer than `within`.
    pub async fn until(&self, what: &str, within: Duration, mut is_so: impl AsyncFnMut() -> bool) {
        let deadline = self.runtime.now() + within;
        while !is_so().await {
            assert!(self.runtime.now() < deadline, "waited longer than {within:?} for {what}");
            self.pass(Self::POLL_INTERVAL).await;
        }
        self.note(format_args!("after a wait: {what}"));
    }

    /// Waits until all running nodes know each other and the cluster has converged, and logs the
    /// members that each node sees.
    ///
    /// # Panics
    ///
    /// Panics if the wait takes longer than `within`.
    pub async fn wait_converged(&self, within: Duration) {
        let first = *self.up.first().expect("at least one node runs");
        self.until("the cluster to converge", within, async || {
            self.know_each_other(&self.up())
                && match self.node(first).wait_converged().timeout(within).await {
                    Ok(()) => true,
                    Err(error) => {
                        self.note(format_args!("{first} has not converged: {error}"));
                        false
                    }
                }
        })
        .await;
        for &host in &self.up {
            self.note(format_args!("{host} sees {:?}", self.members(host)));
        }
    }

    /// Returns the members that `host` knows, with their status.
    pub fn members(&self, host: Host) -> BTreeMap<String, MemberStatus> {
        let members = self.node(host).members().into_iter();
        members.map(|member| (member.node.to_string(), member.status)).collect()
    }

    /// Returns whether each of `hosts` sees all of them as alive.
    pub(crate) fn know_each_other(&self, hosts: &[Host]) -> bool {
        let started = |host: &Host| self.started(*host).is_some();
        let knows_all = |&host: &Host| {
            let members = self.members(host);
            let alive = |peer: &Host| members.get(&peer.to_string()) == Some(&MemberStatus::Alive);
            hosts.iter().all(alive)
        };
        hosts.iter().all(started) && hosts.iter().all(knows_all)
    }

    /// Kills `host` and everything that runs on it.
    pub fn kill(&mut self, host: Host) {
        self.note(format_args!("{host} is killed"));
        self.end(host);
        self.set_running(host, false);
    }

    fn set_running(&mut self, host: Host, runs: bool) {
        match self.embedded.get_mut(&host) {
            Some(shell_runs) => *shell_runs = runs,
            None if runs => drop(self.up.insert(host)),
            None => drop(self.up.remove(&host)),
        }
    }

    /// Kills `host` if it is running, and starts the next incarnation of its node.
    pub fn restart(&mut self, host: Host) {
        self.note(format_args!("{host} is restarted"));
        self.end(host);
        locked(&self.site.machines).nodes.remove(&host);
        self.lab.restart(host);
        self.set_running(host, true);
    }

    fn end(&mut self, host: Host) {
        self.frozen.remove(&host);
        locked(&self.site.machines).stopped.remove(&host);
        if let Some(storage) = &self.site.storage {
            storage.crash(host);
        }
        System::current().with_sockets(|sockets| {
            sockets.routes.silent.remove(&ip(host));
            sockets.exit(|boot| boot.ip == ip(host));
        });
        self.lab.kill(host);
        if let Some(hub) = &self.site.hub {
            hub.kill(&host.id());
        }
    }

    /// Makes the node on `host` leave the cluster, and logs the result.
    ///
    /// # Panics
    ///
    /// Panics if the leave fails.
    pub async fn leave(&mut self, host: Host) {
        self.note(format_args!("{host} starts to leave"));
        let left = self.node(host).leave().await;
        self.note(format_args!("{host} has left: {left:?}"));
        assert_eq!(left, Ok(()), "{host} failed to leave");
        self.up.remove(&host);
    }

    /// Boots a machine `copy` with the setup of `original`.
    ///
    /// The new node has the same name and secret as the original, but its own address. Its handle
    /// is stored under `copy`.
    ///
    /// # Panics
    ///
    /// Panics if the machine `copy` exists already.
    pub fn clone_machine(&mut self, original: Host, copy: Host) {
        self.note(format_args!("{original} is copied to {copy}"));
        self.add_machine(copy, original);
    }

    /// Freezes `host`. Its connections stay open and silent.
    pub fn pause(&self, host: Host) {
        self.note(format_args!("{host} is frozen"));
        self.lab.pause(host);
        System::current().with_sockets(|sockets| sockets.routes.silent.insert(ip(host)));
    }

    /// Resumes a frozen machine.
    pub fn thaw(&self, host: Host) {
        self.note(format_args!("{host} is resumed"));
        self.lab.thaw(host);
        System::current().with_sockets(|sockets| sockets.routes.silent.remove(&ip(host)));
    }

    /// Lets the wall clock of `host` be ahead by `offset_ms`, or behind if that is negative.
    pub fn set_wall_offset_ms(&self, host: Host, offset_ms: i64) {
        let offsets = &mut locked(&self.site.machines).wall_offsets_ms;
        offsets.entry(host).or_default().store(offset_ms, Ordering::Relaxed);
    }

    /// Cuts every link between the two sides, in both directions.
    pub fn partition(&mut self, left: &[Host], right: &[Host]) {
        self.note(format_args!("{left:?} and {right:?} are partitioned"));
        for (a, b) in pairs(left, right) {
            self.links.cut(a, b);
            self.links.cut(b, a);
        }
        self.apply_links();
    }

    /// Cuts one link in one direction.
    pub fn cut_one_way(&mut self, from: Host, to: Host) {
        self.note(format_args!("the link from {from} to {to} is cut"));
        self.links.cut(from, to);
        self.apply_links();
    }

    /// Repairs every link. On [`Medium::Tcp`] connections resume within ten seconds.
    pub fn heal(&mut self) {
        self.note("all links are repaired");
        self.links.remove_all_cuts();
        self.apply_links();
    }

    /// Gives each direction of each link a random delay up to `max`, which is drawn again after
    /// each fault. Only [`Medium::Mem`] supports this.
    pub fn randomize_delays(&mut self, max: Duration) {
        self.random_delay_max = Some(max);
        self.apply_links();
    }

    /// Executes the faults and the leaves of `plan`, and then its ending. Wall clocks stay wrong.
    ///
    /// # Panics
    ///
    /// Panics if the plan is invalid, or has a request other than a leave.
    pub async fn run_plan(&mut self, plan: &Plan) {
        plan.check().unwrap_or_else(|error| panic!("invalid plan: {error}"));
        Interpreter::run(plan, self).await.expect("a cluster checks no promises itself");
    }

    /// Returns whether a plan has asked the last node that started on `host` to leave.
    pub fn is_leaving(&self, host: Host) -> bool {
        locked(&self.site.machines).leaving.contains(&host)
    }

    /// Injects a machine, link or store fault. A fault that madsim or the medium does not support
    /// is only logged. `Restart`, `Disconnect` and `ResetNetwork` work only in a plan.
    ///
    /// Of a network, only the delay, the jitter and the loss apply. On [`Medium::Tcp`] loss only
    /// adds delay. On [`Medium::Mem`] every frame has the longest delay, and loss removes frames.
    #[allow(clippy::wildcard_enum_match_arm, reason = "madsim lacks the other faults")]
    pub fn inject(&mut self, fault: &Fault) {
        self.note(fault);
        let hosts = self.lab.hosts().last().map_or(0, |host| host.number());
        match fault {
            Fault::Kill(host) => self.kill(*host),
            Fault::Boot(host) => self.restart(*host),
            Fault::Pause(host) => {
                self.pause(*host);
                self.frozen.insert(*host);
            }
            Fault::Thaw(host) => {
                self.thaw(*host);
                self.frozen.remove(host);
            }
            // Connection attempts to a machine that stays frozen get no answer.
            Fault::CrashSilently(host) => {
                self.pause(*host);
                self.set_running(*host, false);
                System::current().with_sockets(|sockets| sockets.lose_power(ip(*host)));
            }
            Fault::WallOffset(host, ms) => self.set_wall_offset_ms(*host, *ms),
            Fault::Cut(shape) => {
                for (from, to) in shape.cuts(hosts) {
                    self.links.cut(from, to);
                }
            }
            Fault::Restore(shape) => {
                for (from, to) in shape.cuts(hosts) {
                    self.links.remove_cut(from, to);
                }
            }
            Fault::Heal(a, b) => self.links.remove_cuts(*a, *b),
            Fault::SetNetwork(network) => {
                self.loss_per_mille = u16::try_from(network.loss_per_mille).unwrap_or(u16::MAX);
                self.delay = network.delay + network.jitter;
                System::current().with_sockets(|sockets| sockets.routes.network = network.clone());
                if self.site.hub.is_none() {
                    NetSim::current().update_config(|config| {
                        config.send_latency = network.delay..self.delay + Duration::from_micros(1);
                        config.packet_loss_rate = f64::from(self.loss_per_mille) / 1_000.0;
                    });
                }
            }
            Fault::BulkLag(from, to, ms) if self.site.hub.is_some() => {
                let last_arrival = self.now() + self.links.bulk_lag(*from, *to);
                let drained_at = self.drained_at.entry((*from, *to)).or_default();
                *drained_at = last_arrival.max(*drained_at);
                self.links.set_bulk_lag(*from, *to, Duration::from_millis(*ms));
            }
            Fault::BreakSession(a, b) => {
                let Some(hub) = &self.site.hub else { return };
                hub.sever(&a.id(), &b.id());
            }
            Fault::Store(host, condition) => return self.set_store_condition(*host, *condition),
            Fault::EraseDisk(host) => {
                let Some(storage) = &self.site.storage else { return };
                storage.erase_disk(*host);
            }
            _ => return,
        }
        self.apply_links();
    }

    fn set_store_condition(&self, host: Option<Host>, condition: StoreCondition) {
        for host in host.map_or(self.hosts(), |host| vec![host]) {
            locked(&self.site.machines).store_conditions.insert(host, condition);
            self.site.apply_store_condition(host);
        }
    }

    fn apply_links(&mut self) {
        let hosts = self.lab.hosts();
        let net = NetSim::current();
        let cuts = pairs(&hosts, &hosts).filter(|(from, to)| self.links.is_cut(*from, *to));
        let cuts = cuts.map(|(from, to)| (ip(from), ip(to))).collect();
        System::current().with_sockets(|sockets| sockets.routes.cuts = cuts);
        // A heal of the hub also resets the delays and losses.
        self.site.hub.iter().for_each(Hub::heal);
        for (from, to) in pairs(&hosts, &hosts) {
            match (&self.site.hub, self.links.is_cut(from, to)) {
                _ if from == to => {}
                (None, true) => net.clog_link(self.lab.id(from), self.lab.id(to)),
                (None, false) => net.unclog_link(self.lab.id(from), self.lab.id(to)),
                (Some(hub), is_cut) => {
                    let draw = |max| thread_rng().gen_range(Duration::ZERO..=max);
                    hub.delay(&from.id(), &to.id(), self.random_delay_max.map_or(self.delay, draw));
                    hub.delay_bulk(&from.id(), &to.id(), self.links.bulk_lag(from, to));
                    hub.lose(&from.id(), &to.id(), self.loss_per_mille);
                    if is_cut {
                        hub.cut_one_way(&from.id(), &to.id());
                    }
                }
            }
        }
    }
}

impl Tier for BareCluster {
    type Request = ClientRequest;

    fn now(&self) -> Time {
        Self::now(self)
    }

    fn status(&self, host: Host) -> Status {
        Self::status(self, host)
    }

    async fn pass_until(&mut self, at: Time) -> Result<(), Violation> {
        self.runtime.sleep_until(at).await;
        self.take_stopped();
        Ok(())
    }

    fn inject(&mut self, fault: &Fault) {
        Self::inject(self, fault);
    }

    fn request(&mut self, host: Host, request: &ClientRequest) {
        assert_eq!(*request, ClientRequest::Leave, "a cluster has no clients of its own");
        let Some(node) = self.started(host) else { return };
        self.note(format_args!("{host} starts to leave"));
        locked(&self.site.machines).leaving.insert(host);
        spawn(node.leave().into_future());
    }

    fn repair_links(&mut self) {
        self.set_store_condition(None, StoreCondition::Fine);
        self.heal();
    }

    fn repair_host(&mut self, _: Host) {}

    fn isolate(&mut self, core: &[Host], others: &[Host]) {
        self.partition(core, others);
    }
}

impl Drop for BareCluster {
    /// Drops the nodes now: madsim keeps `Site` alive after the simulation, and the nodes must not
    /// outlive their clock.
    fn drop(&mut self) {
        locked(&self.site.machines).nodes.clear();
        locked(&self.site.machines).bridges.clear();
    }
}

impl Machine {
    /// Returns which machine this is.
    pub fn host(&self) -> Host {
        self.host
    }

    /// Returns the runtime of this boot. Its wall clock follows [`Fault::WallOffset`].
    pub fn runtime(&self) -> Arc<dyn Runtime> {
        self.runtime.clone()
    }

    /// Returns a builder with the name, the runtime and the transport of the machine's next node.
    /// It has no seeds. An earlier node of this machine is disconnected.
    pub async fn builder(&self) -> NodeBuilder {
        if let Some(hub) = &self.site.hub {
            hub.kill(&self.name.id());
        }
        let transport = self.site.transport(self.host, self.name, &self.runtime).await;
        Node::builder(self.name.to_string()).transport(transport).runtime(self.runtime())
    }

    /// Tells the cluster that `node` has started, so that plans and [`BareCluster::node`] find it.
    pub fn set_node(&self, node: &Node) {
        let mut machines = locked(&self.site.machines);
        machines.nodes.insert(self.host, node.clone());
        machines.leaving.remove(&self.host);
    }

    /// The usual program of a machine: runs one node until it stops, and logs its events.
    async fn run_node(self, describe: Arc<Describe>) {
        let Self { host, name, .. } = self;
        let transport = self.site.transport(host, name, &self.runtime).await;
        let builder = Node::builder(name.to_string()).seeds(&self.seeds);
        let builder = {
            let _entered = self.tokio.as_ref().map(TokioBridge::enter);
            describe(name, builder).transport(transport)
        };
        // Suspend store faults during startup. They would fail the start, which is no different
        // from starting the node later.
        locked(&self.site.machines).starting.insert(host);
        self.site.apply_store_condition(host);
        let node = builder.runtime(self.runtime()).start().await;
        let node = node.unwrap_or_else(|error| panic!("{host} failed to start: {error:?}"));
        locked(&self.site.machines).starting.remove(&host);
        self.site.apply_store_condition(host);

        // There was no `await` since the start, so no event was missed.
        let mut events = node.events();
        let mut names = node.registry().subscribe();
        self.set_node(&node);
        let site = Arc::clone(&self.site);
        self.runtime.spawn(Box::pin(async move {
            while let Some(change) = names.next().await {
                site.log.note(format_args!("{host} names: {change:?}"));
                apply(change, locked(&site.machines).names.entry(host).or_default());
            }
        }));
        while let Some(event) = events.next().await {
            let event = event.expect("a listener that only logs is never too slow");
            self.site.log.note(format_args!("{host} {event:?}"));
            locked(&self.site.machines).events.push((host, event));
        }
        self.site.log.note(format_args!("{host} has stopped: {:?}", node.wait_stopped().await));
        locked(&self.site.machines).stopped.insert(host);
    }
}

impl Site {
    async fn run_main(self: Arc<Self>, host: Host, name: Host, seeds: Vec<String>) {
        let offset = Arc::clone(locked(&self.machines).wall_offsets_ms.entry(host).or_default());
        let tokio = self.has_tokio.then(|| TokioBridge::start(ip(host)));
        locked(&self.machines).bridges.extend(tokio.clone().map(|tokio| (host, tokio)));
        let runtime = MadsimRuntime::current().with_wall_offset(offset);
        let runtime = Arc::new(runtime.with_tokio(tokio.clone()));

        (self.main)(Machine { site: Arc::clone(&self), host, name, seeds, tokio, runtime }).await;
    }

    fn apply_store_condition(&self, host: Host) {
        let Some(storage) = &self.storage else { return };
        let machines = locked(&self.machines);
        let condition = match machines.store_conditions.get(&host) {
            Some(condition) if !machines.starting.contains(&host) => *condition,
            Some(_) | None => StoreCondition::Fine,
        };
        storage.set_condition(host, condition);
    }

    async fn transport(
        &self,
        host: Host,
        name: Host,
        on: &Arc<MadsimRuntime>,
    ) -> Arc<dyn Transport> {
        let node = name.id();
        let listen = Lab::address(host);
        let runtime = Arc::clone(on);
        let Some(hub) = &self.hub else {
            let mut config = TcpConfig::new(BareCluster::NAME, node, listen);
            config.secret = Some(BareCluster::secret());
            let tcp = Tcp::bind(runtime, config).await;
            return Arc::new(tcp.expect("the previous incarnation's socket is closed"));
        };
        let address = Address::new(listen.to_string()).expect("valid address");
        let config = MemConfig { cluster: BareCluster::NAME.to_owned(), node, address };
        Arc::new(
            Mem::bind(hub, runtime, config).expect("the previous incarnation has left the hub"),
        )
    }
}

fn apply(event: NameEvent, known: &mut BTreeMap<Name, Holder>) {
    match event {
        NameEvent::Snapshot { names, .. } => *known = names.into_iter().collect(),
        NameEvent::Registered { name, holder }
        | NameEvent::Moved { name, holder, .. }
        | NameEvent::Updated { name, holder } => drop(known.insert(name, holder)),
        NameEvent::Freed { name, .. } => drop(known.remove(&name)),
        other => unreachable!("unknown event {other:?}"),
    }
}
