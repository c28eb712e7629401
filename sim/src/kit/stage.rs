//! The machines of one run, on which plans and scripts cause faults and start clients.

use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use ordu::config::Runtime as _;
use ordu::internal::{idle_node, with_observer};
use ordu::{Node, NodeBuilder};
use ordu_core::Time;
use ordu_core::internal::Random;

use crate::base::host::{Host, N1};
use crate::base::locks::locked;
use crate::base::network::Network;
use crate::base::panics::{self, Panic};
use crate::base::verdict::{Class, Violation};
use crate::kit::client::{Client, ClientMachine, SharedValues, Testbed};
use crate::kit::fake::Gateway;
use crate::kit::moment::{Moment, MomentCheck};
use crate::kit::outage::{self, Sort};
use crate::kit::outsiders::OutsideRun;
use crate::kit::program::Program;
use crate::kit::recovery::{ClientFailure, ClientRecord};
use crate::kit::release::Release;
use crate::kit::silence::Audience;
use crate::kit::store::{Committed, RunStore, is_failed_call, with_tiny_shard_bounds};
use crate::kit::witness::Witness;
use crate::plan::interpreter::{Status, Tier};
use crate::plan::setup::zone_label;
use crate::plan::{ClientRequest, Fault, Impatience, Plan, ServiceCondition, StoreCondition};
use crate::shell::lab::ip;
use crate::shell::system::System;
use crate::shell::{BareCluster, Log, MadsimRuntime};

/// How often the invariants are checked.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long the nodes may take to find each other, and the clients to end after the repair.
pub(super) const PATIENCE: Duration = Duration::from_secs(120);

/// The results of each client on each machine, and under `None` on all machines.
type ClientRecords = BTreeMap<(usize, Option<Host>), ClientRecord>;

/// State shared between the runner and the simulated machines.
#[derive(Clone, Default)]
pub(super) struct Fixtures {
    pub(super) witness: Witness,
    pub(super) store: Committed,
    pub(super) values: SharedValues,
    pub(super) clients: Arc<Mutex<ClientRecords>>,
    /// The audiences that are served at the end of the run.
    pub(super) served: Arc<Mutex<BTreeSet<Audience>>>,
    /// While the plan lasts, the fakes that it was drawn for. Another fake ends the run.
    pub(super) planned_fakes: Arc<Mutex<Option<BTreeSet<String>>>>,
    conditions: Arc<Mutex<Conditions>>,
}

#[derive(Default)]
struct Conditions {
    /// The release that each machine starts next, if it is not the first one.
    releases: BTreeMap<Host, usize>,
    /// The release that each machine has started last.
    running: BTreeMap<Host, usize>,
    /// The machines whose start code has not begun since their last boot.
    booted: BTreeSet<Host>,
    /// How many nodes each machine has started.
    boots: BTreeMap<Host, usize>,
}

/// A handle to the machines of a run. The plan and the script each hold one, and take turns on one
/// thread, so no method keeps the state borrowed while it waits.
#[derive(Clone)]
pub(super) struct Stage {
    state: Rc<RefCell<State>>,
    pub(super) program: Rc<Program>,
    pub(super) fixtures: Fixtures,
    runtime: MadsimRuntime,
}

struct State {
    cluster: BareCluster,
    reader: Node,
    invariants: Vec<(String, MomentCheck)>,
    /// The machines that start again as soon as their node has stopped.
    returning: BTreeSet<Host>,
    /// The largest offset that a wall clock has had.
    wall_offset_ms: i64,
    machines: BTreeMap<Host, Arc<ClientMachine>>,
    /// The machines that are cut off for good.
    isolated: Vec<Host>,
    /// The machines that are cut off from a server, a user or a fake, with its name.
    outside_cuts: BTreeSet<(Host, String)>,
    start_seeds: Random,
}

impl Stage {
    /// Boots the machines of `plan`, and waits until their nodes have formed a cluster.
    pub(super) async fn boot(
        program: &Program,
        plan: &Plan,
        log: &Log,
        fixtures: &Fixtures,
    ) -> Self {
        let Fixtures { witness, values, .. } = fixtures;
        let writer = witness.clone();
        let observer =
            move |traffic| writer.write(|history, now| history.traffic.add(now, traffic));
        System::current().with_sockets(|sockets| sockets.observer = Box::new(observer));
        let outside = OutsideRun {
            seed: plan.seed,
            tick: program.tokio_tick,
            witness,
            values,
            repeated_sessions: &program.repeated_sessions,
        };
        program.outsiders.start_servers(&outside);

        let store = fixtures.store.open(program.make_store.as_ref());
        let storage = store.storage();
        let shared = fixtures.clone();
        let releases = program.releases.clone();
        let tuning = program.has_stress.then_some(plan.setup.tuning);
        let tiny_bounds = plan.setup.tuning.tiny_bounds;
        let describe = move |host, mut builder: NodeBuilder| {
            if let Some(tuning) = tuning {
                let (key, zone) = zone_label(host);
                builder = builder.label(key, zone).configure(|config| tuning.configure(config));
            }
            if let Some(seed) = tiny_bounds {
                builder = with_tiny_bounds(builder, seed);
            }
            shared.install(&releases, &store, host, builder)
        };
        let (hosts, tick) = (plan.setup.hosts, Some(program.tokio_tick));
        let mut cluster =
            BareCluster::boot_with_tokio(log, program.medium, hosts, tick, storage, describe);
        cluster.inject(&Fault::SetNetwork(Network::lan()));
        let reader = idle_node(&N1.id(), None);
        cluster.wait_converged(PATIENCE).await;
        fixtures.witness.set_zero(cluster.now());
        program.outsiders.start_users(&outside);
        if tiny_bounds.is_some() {
            fixtures.witness.note("all nodes have tiny internal bounds".to_owned());
        }
        let invariants = program.expectations.iter().filter_map(|expectation| {
            Some((expectation.label().to_owned(), expectation.invariant()?))
        });
        let state = State {
            cluster,
            reader,
            invariants: invariants.collect(),
            returning: BTreeSet::new(),
            wall_offset_ms: 0,
            machines: plan.hosts().map(|host| (host, Arc::default())).collect(),
            isolated: Vec::new(),
            outside_cuts: BTreeSet::new(),
            // The final check draws the ids of its clients from the plain seed.
            start_seeds: Random::new(!plan.seed),
        };
        Self {
            state: Rc::new(RefCell::new(state)),
            program: Rc::new(program.clone()),
            fixtures: fixtures.clone(),
            runtime: MadsimRuntime::current(),
        }
    }

    pub(super) fn cluster(&self) -> Ref<'_, BareCluster> {
        Ref::map(self.state.borrow(), |state| &state.cluster)
    }

    pub(super) fn change_cluster<T>(&self, change: impl FnOnce(&mut BareCluster) -> T) -> T {
        let result = change(&mut self.state.borrow_mut().cluster);
        self.record_machines();
        result
    }

    pub(super) fn with_moment<T>(&self, read: impl FnOnce(&Moment<'_>) -> T) -> T {
        let State { cluster, reader, isolated, .. } = &*self.state.borrow();
        let Fixtures { witness, store, values, .. } = &self.fixtures;
        read(&Moment { cluster, isolated, witness, store, values, reader })
    }

    /// Runs `check` on this moment. A panic counts as an error.
    pub(super) fn evaluate(&self, check: &mut MomentCheck) -> Result<(), String> {
        self.with_moment(|moment| panics::catch(|| check(moment)))?
    }

    /// Waits without checking anything.
    pub(super) async fn sleep(&self, duration: Duration) {
        self.runtime.sleep_until(self.now() + duration).await;
    }

    /// Starts `hosts` again whenever their nodes stop.
    pub(super) fn keep_running(&self, hosts: &[Host]) {
        self.state.borrow_mut().returning.extend(hosts);
    }

    /// Returns whether a client or a graceful shutdown is running on `host`.
    pub(super) fn is_busy(&self, host: Host) -> bool {
        self.machine(host).is_busy()
    }

    /// Returns how many nodes `host` has started.
    pub(super) fn boots(&self, host: Host) -> usize {
        locked(&self.fixtures.conditions).boots.get(&host).copied().unwrap_or(0)
    }

    fn machine(&self, host: Host) -> Arc<ClientMachine> {
        Arc::clone(self.state.borrow_mut().machines.entry(host).or_default())
    }

    /// Fails if some code has panicked since the last call, or has done what is not supported.
    pub(super) fn check_panics(&self) -> Result<(), Violation> {
        let is_allowed = |panic: &Panic| {
            let mut allowed = self.program.allowed_panics.iter();
            !panic.is_refusal && allowed.any(|text| panic.text.contains(text))
        };
        let first = panics::take().into_iter().find(|panic| !is_allowed(panic));
        first.map_or(Ok(()), |panic| Err(panicked(&panic.text, self.fixtures.witness.now())))
    }

    /// Changes which machines are cut off from a server, a user or a fake.
    pub(super) fn change_outside_cuts(&self, change: impl FnOnce(&mut BTreeSet<(Host, String)>)) {
        change(&mut self.state.borrow_mut().outside_cuts);
        let cuts = self.state.borrow().outside_cuts.clone();
        for host in self.cluster().hosts() {
            let own = cuts.iter().filter(|(other, _)| *other == host);
            let names = Vec::from_iter(own.map(|(_, name)| name.as_str())).join(", ");
            let label = (!names.is_empty()).then(|| format!("{host} is cut off from {names}"));
            self.fixtures.witness.note_outage(Some(host), Sort::Outside, label);
        }
        let of_sockets = cuts.iter().map(|(host, name)| (ip(*host), name.clone())).collect();
        System::current().with_sockets(|sockets| sockets.routes.outside_cuts = of_sockets);
        self.fixtures.values.get::<Gateway>().set_cuts(cuts);
    }

    fn set_services(&self, condition: ServiceCondition) {
        self.fixtures.values.get::<Gateway>().set_condition(condition);
        System::current().with_sockets(|sockets| sockets.routes.services = condition);
    }

    /// Probes the nodes, as a load balancer does.
    fn probe_nodes(&self) {
        let cluster = self.cluster();
        let is_in_service = |host: &Host| {
            cluster.status(*host) == Status::Up
                && cluster.started(*host).is_some_and(|node| node.is_in_service())
        };
        let in_service = cluster.up().into_iter().filter(is_in_service).map(ip).collect();
        System::current().with_sockets(|sockets| sockets.routes.in_service = in_service);
    }

    /// Fails if the program has a fake that the plan does not know. The search then draws another.
    pub(super) fn check_fakes(&self) -> Result<(), Violation> {
        if !self.fixtures.has_unplanned_fake() {
            return Ok(());
        }
        let now = self.fixtures.witness.now();
        Err(Violation::new(Class::Safety, "\"the plan fits\"", "a fake has appeared", now))
    }

    fn check(&self) -> Result<(), Violation> {
        let now = self.fixtures.witness.now();
        self.check_fakes()?;
        self.check_panics()?;
        if let Some((label, reason)) = self.fixtures.witness.mistake() {
            return Err(Violation::new(Class::Safety, label, reason, now));
        }
        let mut invariants = std::mem::take(&mut self.state.borrow_mut().invariants);
        let result = invariants.iter_mut().try_for_each(|(label, check)| {
            self.evaluate(check).map_err(|why| Violation::new(Class::Safety, label, why, now))
        });
        self.state.borrow_mut().invariants = invariants;
        result
    }

    fn leave(&self, host: Host) {
        let Some(node) = self.cluster().started(host) else { return };
        let witness = self.fixtures.witness.clone();
        let running = self.machine(host).begin_work();
        self.cluster().spawn_on(host, async move || {
            let _running = running;
            if let Err(error) = node.leave().await {
                witness.note(format!("{host} fails to leave the cluster: {error}"));
            }
        });
    }

    pub(super) fn client(&self, host: Host, seed: u64) -> Option<Client> {
        let node = self.cluster().started(host)?;
        Some(Client::new(host, node, self.machine(host), seed, self.fixtures.values.clone()))
    }

    fn run_start_code(&self) {
        let booted = locked(&self.fixtures.conditions).booted.clone();
        for host in booted {
            if self.status(host) != Status::Up || self.cluster().started(host).is_none() {
                continue;
            }
            locked(&self.fixtures.conditions).booted.remove(&host);
            let release = locked(&self.fixtures.conditions).running[&host];
            for (_, code) in self.program.start_code.iter().filter(|(since, _)| *since <= release) {
                let seed = self.state.borrow_mut().start_seeds.draw();
                let client = self.client(host, seed).expect("the node has started");
                let code = Arc::clone(code);
                let witness = self.fixtures.witness.clone();
                self.cluster().spawn_on(host, async move || {
                    if let (_, Err(error)) = witness.follow(code(client)).await {
                        let text = format!("on_start() on {host} returns an error: {error}");
                        witness.note_client_error(text);
                    }
                });
            }
        }
    }

    /// Starts the client `number` on `host`. Returns `false` if the machine's release lacks it.
    pub(super) fn run_client(
        &self,
        (number, host): (usize, Host),
        seed: u64,
        impatience: Option<Impatience>,
    ) -> bool {
        let (since, code) = self.program.clients[number - 1].clone();
        let release = locked(&self.fixtures.conditions).running.get(&host).copied();
        let has_client = release.is_some_and(|release| since <= release);
        let Some(client) = self.client(host, seed).filter(|_| has_client) else { return false };
        let Fixtures { witness, clients, .. } = self.fixtures.clone();
        let running = self.machine(host).begin_work();
        self.cluster().spawn_on(host, async move || {
            let run = with_impatience(code(client), impatience, &witness);
            let (caller, result) = witness.follow(run).await;
            let (name, error) = (format!("client {number} on {host}"), result.err());
            // The story already shows each error of a call.
            if let Some(error) = error.as_deref().filter(|error| !is_failed_call(*error)) {
                witness.note_client_error(format!("{name} returns an error: {error}"));
            }
            let failure = witness
                .read(|history| ClientFailure::of(history, (caller, &name), error.as_deref()));
            for place in [Some(host), None] {
                locked(&clients).entry((number, place)).or_default().add(failure.clone());
            }
            drop(running);
        });
        true
    }

    /// Records which machines are down, frozen or cut off.
    fn record_machines(&self) {
        let (witness, cluster) = (&self.fixtures.witness, self.cluster());
        let hosts = cluster.hosts();
        let cuts = outage::cut_off(&hosts, |from, to| cluster.is_cut(from, to));
        for (host, cut) in hosts.into_iter().zip(cuts) {
            let label = |status, text: &str| (cluster.status(host) == status).then(|| text.into());
            witness.note_outage(Some(host), Sort::CutOff, cut);
            witness.note_outage(Some(host), Sort::Frozen, label(Status::Frozen, "frozen"));
            witness.note_outage(Some(host), Sort::Down, label(Status::Dead, "down"));
        }
    }

    /// Records the faults that leave the machines running and connected.
    #[allow(clippy::wildcard_enum_match_arm, reason = "`record_machines` sees the other faults")]
    fn record_fault(&self, fault: &Fault) {
        let (host, sort, has_ended) = match fault {
            Fault::Services(how) => (None, Sort::Services, *how == ServiceCondition::Fine),
            Fault::SetNetwork(network) => (None, Sort::Network, *network == Network::lan()),
            Fault::Store(host, how) => (*host, Sort::Store, *how == StoreCondition::Fine),
            Fault::WallOffset(host, ms) => (Some(*host), Sort::Clock, *ms == 0),
            Fault::BulkLag(from, _, ms) => (Some(*from), Sort::Lag, *ms == 0),
            _ => return,
        };
        let witness = &self.fixtures.witness;
        if (host, sort) == (None, Sort::Store) {
            let hosts = self.cluster().hosts();
            hosts.into_iter().for_each(|host| witness.note_outage(Some(host), sort, None));
        }
        witness.note_outage(host, sort, (!has_ended).then(|| fault.to_string()));
    }
}

async fn with_impatience(
    client: LocalBoxFuture<'static, Result<(), Box<dyn Error>>>,
    impatience: Option<Impatience>,
    witness: &Witness,
) -> Result<(), Box<dyn Error>> {
    match impatience {
        None => client.await,
        Some(Impatience::TimesOut { earlier_calls, after_ms }) => {
            witness.shorten_timeout(earlier_calls, Duration::from_millis(after_ms));
            client.await
        }
        Some(Impatience::Cancels { after_ms }) => {
            let limited = madsim::time::timeout(Duration::from_millis(after_ms), client).await;
            limited
                .map_err(|_| format!("the simulation cancelled the client after {after_ms} ms"))?
        }
    }
}

pub(super) fn panicked(text: &str, at: Time) -> Violation {
    Violation::new(Class::Panic, "\"no panic\"", text, at)
}

/// Shrinks the bounds on which no correct program depends. `starts_at_once` is not among them,
/// because a start hook may wait for another child to start.
fn with_tiny_bounds(builder: NodeBuilder, seed: u64) -> NodeBuilder {
    let mut random = Random::new(seed);
    with_tiny_shard_bounds(builder, random.draw()).configure(|config| {
        let tuning = &mut config.tuning;
        for bound in
            [&mut tuning.delta_entries_max, &mut tuning.heartbeat_rows, &mut tuning.batch_max]
        {
            if let tiny @ 1..=3 = random.below(6) {
                *bound = tiny as usize;
            }
        }
    })
}

#[allow(clippy::wildcard_enum_match_arm, reason = "the cluster knows the other steps")]
impl Tier for Stage {
    type Request = ClientRequest;

    fn now(&self) -> Time {
        self.runtime.now()
    }

    fn status(&self, host: Host) -> Status {
        self.cluster().status(host)
    }

    async fn pass_until(&mut self, at: Time) -> Result<(), Violation> {
        loop {
            self.run_start_code();
            if self.program.outsiders.has_balancer() {
                self.probe_nodes();
            }
            self.sleep(at.since(self.now()).min(CHECK_INTERVAL)).await;
            let stopped = self.state.borrow_mut().cluster.take_stopped();
            if !stopped.is_empty() {
                self.record_machines();
            }
            let returning = self.state.borrow().returning.clone();
            for host in returning {
                if self.status(host) == Status::Dead {
                    self.inject(&Fault::Boot(host));
                }
            }
            self.check()?;
            if at <= self.now() {
                return Ok(());
            }
        }
    }

    fn inject(&mut self, fault: &Fault) {
        let witness = &self.fixtures.witness;
        if *fault != Fault::SetNetwork(Network::lan()) {
            witness.note(fault.to_string());
        }
        match *fault {
            Fault::Deploy(host, release) => {
                locked(&self.fixtures.conditions).releases.insert(host, release);
                self.keep_running(&[host]);
                if self.status(host) != Status::Dead {
                    self.leave(host);
                }
            }
            Fault::Services(condition) => self.set_services(condition),
            Fault::CutOutside(host, ref name) => {
                self.change_outside_cuts(|cuts| _ = cuts.insert((host, name.clone())));
            }
            Fault::HealOutside(host, ref name) => {
                self.change_outside_cuts(|cuts| _ = cuts.remove(&(host, name.clone())));
            }
            Fault::Kill(host) | Fault::CrashSilently(host) => witness.note_death(host),
            Fault::Pause(host) => self.machine(host).count_freeze(),
            Fault::Boot(host) => drop(self.state.borrow_mut().returning.remove(&host)),
            Fault::WallOffset(_, ms) => {
                let largest = &mut self.state.borrow_mut().wall_offset_ms;
                *largest = ms.max(*largest);
            }
            _ => {}
        }
        self.record_fault(fault);
        self.change_cluster(|cluster| cluster.inject(fault));
    }

    fn request(&mut self, host: Host, request: &ClientRequest) {
        if let ClientRequest::Client { client, seed, impatience } = *request {
            self.run_client((client, host), seed, impatience);
        } else {
            self.fixtures.witness.note(format!("{host} leaves"));
            self.leave(host);
        }
    }

    fn repair_links(&mut self) {
        self.fixtures.witness.note("all faults are repaired".to_owned());
        self.set_services(ServiceCondition::Fine);
        self.change_outside_cuts(BTreeSet::clear);
        self.record_fault(&Fault::Services(ServiceCondition::Fine));
        self.record_fault(&Fault::Store(None, StoreCondition::Fine));
        self.change_cluster(BareCluster::repair_links);
    }

    /// Moves the wall clock forward to the largest offset so far. Setting a fast clock back instead
    /// would leave the timers that it scheduled up to an hour in the future.
    fn repair_host(&mut self, host: Host) {
        let offset = Fault::WallOffset(host, self.state.borrow().wall_offset_ms);
        self.record_fault(&Fault::WallOffset(host, 0));
        self.change_cluster(|cluster| cluster.inject(&offset));
    }

    fn isolate(&mut self, core: &[Host], others: &[Host]) {
        self.fixtures.witness.note(format!("{others:?} stay cut off"));
        self.state.borrow_mut().isolated = others.to_vec();
        self.change_cluster(|cluster| cluster.partition(core, others));
    }
}

impl Fixtures {
    pub(super) fn has_unplanned_fake(&self) -> bool {
        let is_unplanned = |planned| !self.values.get::<Gateway>().fakes().is_subset(planned);
        locked(&self.planned_fakes).as_ref().is_some_and(is_unplanned)
    }

    /// Completes the builder of an incarnation.
    fn install(
        &self,
        releases: &[Release],
        store: &RunStore,
        host: Host,
        mut builder: NodeBuilder,
    ) -> NodeBuilder {
        let number = locked(&self.conditions).releases.get(&host).copied().unwrap_or(1);
        locked(&self.conditions).running.insert(host, number);
        locked(&self.conditions).booted.insert(host);
        *locked(&self.conditions).boots.entry(host).or_default() += 1;
        let release = &releases[number - 1];
        let observer = self.witness.of_node(host, number);
        if release.has_entities {
            builder = store.install(host, builder);
        }
        release.install(
            with_observer(builder, Some(observer)),
            &Testbed::new(host, self.values.clone()),
        )
    }
}
