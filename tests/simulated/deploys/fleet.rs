//! Machines that come and go, as under an orchestrator. Unlike those of a
//! [`Cluster`](ordu_sim::internal::Cluster), they can have a single seed, and new names and
//! addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use madsim::net::NetSim;
use madsim::time::sleep;
use ordu::config::{Quorum, Transport};
use ordu::inspect::MemberStatus;
use ordu::placement::Rebalance;
use ordu::{Event, Node, NodeBuilder, Secret, SupervisorConfig};
use ordu_core::{Address, Mode, StateLoss};
use ordu_sim::Medium;
use ordu_sim::internal::{Lab, Log, MadsimRuntime};
use ordu_sim::{Host, N1, N2, N3};
use ordu_transport_mem::{Config as MemConfig, Hub, Mem};
use ordu_transport_tcp::{Config as TcpConfig, Tcp};

use super::late::{LateDiscovery, draw_delay};
use super::office::{self, SUPERVISOR};
use super::record::with_record;
use crate::harness::{CONVERGENCE_TIMEOUT, below, now, one_of, up_to};

const CLUSTER: &str = "office";
const VOTERS: [Host; 3] = [N1, N2, N3];
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How a node finds the others.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Seeding {
    /// Its seeds are all nodes that run when it starts.
    All,
    /// `n1` is the only seed, even its own.
    First,
    /// `n1` has no seeds, and is the only seed of the others.
    SeedlessFirst,
    Discovery,
}

impl Seeding {
    fn has_one_seed(self) -> bool {
        matches!(self, Self::First | Self::SeedlessFirst)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) medium: Medium,
    pub(super) mode: Mode,
    pub(super) rebalance: Rebalance,
    pub(super) seeding: Seeding,
    /// Whether a replaced node gets a new name and address, unless it is the seed or a voter.
    pub(super) has_new_names: bool,
    /// The longest delay of a link. On TCP, the network then also loses packets.
    pub(super) delay_ms_max: u64,
    pub(super) forget_after: Option<Duration>,
}

impl Settings {
    pub(super) fn draw() -> Self {
        let quorums = [Quorum::Uniform, Quorum::Voters].map(Mode::Quorum);
        Self {
            // TCP takes several times as long to simulate.
            medium: one_of(&[Medium::Mem, Medium::Mem, Medium::Mem, Medium::Tcp]),
            mode: one_of(&[Mode::Eventual, quorums[0], quorums[1], Mode::Exclusive]),
            rebalance: one_of(&[Rebalance::ACTIVE, Rebalance::ACTIVE, Rebalance::Passive]),
            seeding: one_of(&[
                Seeding::All,
                Seeding::First,
                Seeding::SeedlessFirst,
                Seeding::Discovery,
            ]),
            has_new_names: below(2) == 0,
            delay_ms_max: one_of(&[1, 10, 60]),
            forget_after: one_of(&[None, Some(Duration::from_secs(30))]),
        }
    }

    fn has_voters(self) -> bool {
        matches!(self.mode, Mode::Exclusive | Mode::Quorum(Quorum::Voters))
    }

    fn describe(self, mut builder: NodeBuilder) -> NodeBuilder {
        if self.has_voters() {
            builder = builder.voters(["n1", "n2", "n3"]);
        }
        if let Some(forget_after) = self.forget_after {
            builder = builder.configure(|config| config.forget_after = forget_after);
        }
        let supervisor = match self.mode.quorum() {
            Some(quorum) => SupervisorConfig::with_quorum(SUPERVISOR, quorum),
            None if self.mode.is_exclusive() => SupervisorConfig::exclusive(SUPERVISOR),
            None => SUPERVISOR.into(),
        };
        office::add_kinds(builder.supervisor(supervisor).rebalance(self.rebalance))
    }
}

/// What the machines share with the fleet.
struct Site {
    settings: Settings,
    hub: Option<Hub>,
    log: Log,
    /// The machines that run, each with its node once that has started.
    machines: Mutex<BTreeMap<Host, Option<Node>>>,
    /// Whether the discovery of each machine has answered.
    discoveries: Mutex<BTreeMap<Host, Arc<AtomicBool>>>,
    /// The machines whose network is not up yet, with its delay.
    offline: Mutex<BTreeMap<Host, Duration>>,
}

pub(super) struct Fleet {
    lab: Lab,
    site: Arc<Site>,
    /// All machines that have ever run.
    booted: BTreeSet<Host>,
}

impl Fleet {
    /// Starts three nodes at once, and opens the office on them.
    pub(super) async fn start(log: &Log, settings: Settings) -> Self {
        log.note(format_args!("{settings:?}"));
        let hub = (settings.medium == Medium::Mem).then(|| Hub::new(below(u64::MAX)));
        NetSim::current().update_config(|config| {
            config.send_latency = Duration::ZERO..Duration::from_millis(settings.delay_ms_max);
            config.packet_loss_rate = if 1 < settings.delay_ms_max { 0.02 } else { 0.0 };
        });
        let machines = Mutex::new(VOTERS.map(|host| (host, None)).into());
        let (discoveries, offline) = Default::default();
        let site =
            Arc::new(Site { settings, hub, log: log.clone(), machines, discoveries, offline });
        let mut fleet = Self { lab: Lab::default(), site, booted: BTreeSet::new() };
        for host in VOTERS {
            fleet.boot(host);
        }
        join_all(VOTERS.map(|host| fleet.wait_in_service(host))).await;
        fleet.wait_whole().await;
        office::open(&fleet.node(N1)).await;
        fleet.wait_whole().await;
        with_record(|record| record.begin());
        fleet
    }

    pub(super) fn settings(&self) -> Settings {
        self.site.settings
    }

    pub(super) fn hosts(&self) -> Vec<Host> {
        self.site.machines.lock().unwrap().keys().copied().collect()
    }

    pub(super) fn node(&self, host: Host) -> Node {
        self.started(host).expect("the node has started")
    }

    pub(super) fn hub(&self) -> &Hub {
        self.site.hub.as_ref().expect("the transport is in memory")
    }

    fn started(&self, host: Host) -> Option<Node> {
        self.site.machines.lock().unwrap()[&host].clone()
    }

    /// Returns whether the settings of the other nodes name `host`.
    pub(super) fn must_keep_name(&self, host: Host) -> bool {
        let settings = self.settings();
        settings.seeding.has_one_seed() && host == N1
            || settings.has_voters() && VOTERS.contains(&host)
    }

    /// Boots a machine with a new name and address.
    pub(super) fn add(&mut self) -> Host {
        self.boot(Host::new(self.booted.len() as u16 + 1))
    }

    pub(super) fn boot(&mut self, host: Host) -> Host {
        self.site.log.note(format_args!("{host} boots"));
        self.site.machines.lock().unwrap().insert(host, None);
        with_record(|record| record.set_leaving(host, false));
        self.hosts().into_iter().for_each(|other| self.site.draw_delays(host, other));
        // The only seed cannot tell a late network from an empty cluster.
        let is_only_seed = self.settings().seeding.has_one_seed() && host == N1;
        // Madsim's own network refuses a connection over a link that is cut.
        let can_be_silent = self.site.hub.is_some();
        if VOTERS.len() <= self.booted.len() && !is_only_seed && can_be_silent {
            self.site.take_offline(host, draw_delay());
        }
        if self.booted.insert(host) {
            let site = Arc::clone(&self.site);
            self.site.introduce(host);
            self.lab.boot(host, move || Arc::clone(&site).run(host));
        } else {
            self.lab.restart(host);
        }
        host
    }

    /// Lets the nodes on `hosts` leave at the same time, and then stops their machines.
    pub(super) async fn remove(&self, hosts: &[Host]) {
        let remove = async |&host: &Host| {
            self.site.log.note(format_args!("{host} begins to leave"));
            with_record(|record| record.set_leaving(host, true));
            assert_eq!(self.node(host).leave().await, Ok(()), "the leave of {host} fails");
            // The callers on this machine must get their last results.
            sleep(Duration::from_millis(10)).await;
            self.kill(host);
        };
        join_all(hosts.iter().map(remove)).await;
    }

    pub(super) fn kill(&self, host: Host) {
        self.site.log.note(format_args!("{host} stops"));
        self.site.machines.lock().unwrap().remove(&host);
        self.lab.kill(host);
        self.site.hub.iter().for_each(|hub| hub.kill(&host.id()));
    }

    pub(super) async fn wait_in_service(&self, host: Host) {
        let has_discovered = || {
            let discoveries = self.site.discoveries.lock().unwrap();
            discoveries.get(&host).is_none_or(|has_answered| has_answered.load(Ordering::Relaxed))
        };
        let is_in_service =
            || self.started(host).is_some_and(|node| node.is_in_service()) && has_discovered();
        wait_until(&format!("{host} to be in service"), is_in_service).await;
    }

    /// Waits until each node has exactly the running ones as its members, and all agree.
    pub(super) async fn wait_whole(&self) {
        let hosts = self.hosts();
        let expected = BTreeMap::from_iter(hosts.iter().map(|it| (it.id(), MemberStatus::Alive)));
        let knows_all = |host: &Host| {
            let members = self.node(*host).members().into_iter();
            BTreeMap::from_iter(members.map(|member| (member.node, member.status))) == expected
        };
        wait_until("one cluster", || hosts.iter().all(knows_all)).await;
        let converged = self.node(hosts[0]).wait_converged().timeout(CONVERGENCE_TIMEOUT).await;
        converged.expect("the cluster converges");
    }

    /// Pauses the users, and checks all that has happened so far.
    pub(super) async fn check(&self) {
        with_record(|record| record.is_paused = true);
        wait_until("the last calls", || with_record(|record| record.open_calls == 0)).await;
        // The last publications are on their way.
        sleep(Duration::from_secs(1)).await;
        let deadline = now() + CONVERGENCE_TIMEOUT;
        while with_record(|record| record.post.missing()).is_some() && now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        with_record(|record| {
            let missing = record.post.missing();
            record.require(missing.is_none(), || format!("{missing:?} has not arrived"));
            record.check_listeners();
        });
        for host in self.hosts() {
            let node = self.node(host);
            let members = BTreeSet::from_iter(node.members().into_iter().map(|it| it.node));
            assert_eq!(members, self.hosts().into_iter().map(Host::id).collect(), "on {host}");
            let health = node.health().await;
            assert!(health.findings().is_empty(), "{host} reports {:?}", health.findings());
        }
        office::check_accounts(&self.node(one_of(&self.hosts()))).await;
        with_record(|record| record.is_paused = false);
    }
}

impl Drop for Fleet {
    /// Madsim keeps the site alive after the simulation, and the nodes must not outlive their
    /// clock.
    fn drop(&mut self) {
        self.site.machines.lock().unwrap().clear();
    }
}

impl Site {
    /// The program of a machine.
    async fn run(self: Arc<Self>, host: Host) {
        let runtime = Arc::new(MadsimRuntime::current());
        self.bring_online(host);
        let builder = self.settings.describe(self.with_seeds(host));
        let transport = self.transport(host, &runtime).await;
        let node = builder.transport(transport).runtime(runtime).start().await.unwrap();
        let mut events = node.events();
        self.machines.lock().unwrap().insert(host, Some(node.clone()));
        office::start_users(&node, host);
        while let Some(event) = events.next().await {
            let event = event.expect("a listener that only logs is never too slow");
            self.log.note(format_args!("{host} {event:?}"));
            let is_expected = is_routine(&event) || self.is_about_stopped_node(&event);
            with_record(|record| record.require(is_expected, || format!("{host}: {event:?}")));
        }
        pending().await
    }

    fn addresses(&self) -> Vec<Address> {
        self.machines.lock().unwrap().keys().map(|host| address(*host)).collect()
    }

    fn with_seeds(self: &Arc<Self>, host: Host) -> NodeBuilder {
        let builder = Node::builder(host.to_string());
        match self.settings.seeding {
            Seeding::SeedlessFirst if host == N1 => builder,
            Seeding::First | Seeding::SeedlessFirst => builder.seeds([address(N1).to_string()]),
            Seeding::All => builder.seeds(self.addresses().iter().map(Address::to_string)),
            Seeding::Discovery => {
                let (site, has_answered) = (Arc::clone(self), Arc::default());
                self.discoveries.lock().unwrap().insert(host, Arc::clone(&has_answered));
                builder.discover(LateDiscovery::draw(move || site.addresses(), has_answered))
            }
        }
    }

    /// Tells the hub whose address `host` has. A dial of an unknown one is refused across any cut.
    fn introduce(&self, host: Host) {
        let runtime = Arc::new(MadsimRuntime::current());
        drop(self.hub.as_ref().map(|hub| bind_in_memory(hub, host, runtime)));
    }

    /// Cuts a machine off before it boots.
    fn take_offline(&self, host: Host, delay: Duration) {
        self.log.note(format_args!("the network of {host} is {delay:?} late"));
        self.offline.lock().unwrap().insert(host, delay);
        for other in self.machines.lock().unwrap().keys().filter(|other| **other != host) {
            self.hub.iter().for_each(|hub| hub.cut(&host.id(), &other.id()));
        }
    }

    /// Connects the machine that calls this, after its delay.
    fn bring_online(self: &Arc<Self>, host: Host) {
        let Some(delay) = self.offline.lock().unwrap().get(&host).copied() else { return };
        let site = Arc::clone(self);
        madsim::task::spawn(async move {
            sleep(delay).await;
            let mut offline = site.offline.lock().unwrap();
            offline.remove(&host);
            let Some(hub) = &site.hub else { return };
            let machines = site.machines.lock().unwrap();
            for other in machines.keys().filter(|other| !offline.contains_key(other)) {
                hub.heal_between(&host.id(), &other.id());
                site.draw_delays(host, *other);
            }
        });
    }

    fn draw_delays(&self, one: Host, other: Host) {
        let Some(hub) = &self.hub else { return };
        hub.delay(&one.id(), &other.id(), up_to(self.settings.delay_ms_max));
        hub.delay(&other.id(), &one.id(), up_to(self.settings.delay_ms_max));
    }

    /// A new node can hear of a member that has just left before it gets the entry that says so.
    fn is_about_stopped_node(&self, event: &Event) -> bool {
        let (Event::MemberSuspect { member_id } | Event::MemberDown { member_id, .. }) = event
        else {
            return false;
        };
        let host = Host::of(member_id.node()).expect("it is a host");
        !self.machines.lock().unwrap().contains_key(&host)
    }

    async fn transport(&self, host: Host, runtime: &Arc<MadsimRuntime>) -> Arc<dyn Transport> {
        let listen = Lab::address(host);
        let Some(hub) = &self.hub else {
            let mut config = TcpConfig::new(CLUSTER, host.id(), listen);
            config.secret = Some(Secret::from_bytes("known to everyone who reads this").unwrap());
            return Arc::new(Tcp::bind(Arc::clone(runtime), config).await.unwrap());
        };
        Arc::new(bind_in_memory(hub, host, Arc::clone(runtime)))
    }
}

fn bind_in_memory(hub: &Hub, host: Host, runtime: Arc<MadsimRuntime>) -> Mem {
    let config = MemConfig { cluster: CLUSTER.to_owned(), node: host.id(), address: address(host) };
    Mem::bind(hub, runtime, config).unwrap()
}

fn address(host: Host) -> Address {
    Address::new(Lab::address(host).to_string()).unwrap()
}

/// Returns whether `event` belongs to a planned change.
fn is_routine(event: &Event) -> bool {
    matches!(
        event,
        Event::Joined { .. }
            | Event::SeedsSilent { .. }
            | Event::Ready { .. }
            | Event::MemberUp { .. }
            | Event::MemberRetired { .. }
            | Event::StateMoved { .. }
            | Event::Quorum { met: true, .. }
            // A user has terminated a child while it was moving.
            | Event::StateLost { reason: StateLoss::ChildEnded, .. }
            // A publication has missed a moving child, whose gap hook must then run.
            | Event::MessageDropped { .. }
    )
}

pub(super) async fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = now() + CONVERGENCE_TIMEOUT;
    while !is_so() {
        assert!(now() < deadline, "waited too long for {what}");
        sleep(POLL_INTERVAL).await;
    }
}
