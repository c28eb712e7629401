//! Runs one plan with the code of a user.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use ordu::internal::{idle_node, with_observer};
use ordu::{Node, NodeBuilder};
use ordu_core::Time;
use ordu_core::internal::Random;

use crate::base::host::{Host, N1};
use crate::base::locks::locked;
use crate::base::network::Network;
use crate::base::silent_panics;
use crate::base::verdict::{Class, Violation};
use crate::kit::client::{Client, ClientMachine, SharedValues, Testbed};
use crate::kit::expectation::{Expectation, MomentCheck};
use crate::kit::fake::Gateway;
use crate::kit::history::History;
use crate::kit::moment::Moment;
use crate::kit::oracle::Case;
use crate::kit::release::Release;
use crate::kit::store::{Committed, MakeStore, RunStore, is_failed_call, with_tiny_shard_bounds};
use crate::kit::witness::Witness;
use crate::plan::interpreter::{Interpreter, Status, Tier};
use crate::plan::setup::zone_label;
use crate::plan::shrink::FailedRun;
use crate::plan::{ClientRequest, Fault, Impatience, Plan, ServiceCondition};
use crate::shell::simulation::simulate_quietly;
use crate::shell::{Cluster, Log, Medium};

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const GOAL_INTERVAL: Duration = Duration::from_millis(250);
const GOAL_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// How long the nodes may take to find each other, and the clients to end after the repair.
const PATIENCE: Duration = Duration::from_secs(120);
const FINAL_CHECK_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a repaired cluster must stay as expected.
const STABLE_FOR: Duration = Duration::from_secs(10);

pub(super) type ClientCode<C = Client> =
    Arc<dyn Fn(C) -> LocalBoxFuture<'static, Result<(), Box<dyn Error>>> + Send + Sync>;

/// The user's code and settings, which are the same for every plan.
#[derive(Clone, Default)]
pub(super) struct Program {
    pub(super) releases: Vec<Release>,
    /// Each client with the first release that has it.
    pub(super) clients: Vec<(usize, ClientCode)>,
    /// The code that follows each start of a node, with the first release that has it.
    pub(super) start_code: Vec<(usize, ClientCode)>,
    pub(super) expectations: Vec<Expectation>,
    pub(super) final_check: Option<ClientCode<Vec<Client>>>,
    /// `None` for the store in memory.
    pub(super) make_store: Option<MakeStore>,
    pub(super) medium: Medium,
    pub(super) has_stress: bool,
    pub(super) tokio_tick: Duration,
}

/// The outcome of one run.
pub(super) struct Trial {
    pub(super) violation: Option<Violation>,
    pub(super) history: History,
    pub(super) has_store_failed: bool,
    pub(super) unjudged_merges: usize,
    pub(super) unjudged_entities: usize,
    pub(super) log: Log,
}

impl Trial {
    pub(super) fn into_failure(self, plan: Plan) -> Option<FailedRun<History>> {
        Some(FailedRun { plan, violation: self.violation?, record: self.history })
    }
}

/// State shared between the runner and the simulated machines.
#[derive(Clone, Default)]
struct Fixtures {
    witness: Witness,
    store: Committed,
    values: SharedValues,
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
}

impl Program {
    pub(super) fn run(&self, plan: &Plan) -> Trial {
        let log = Log::default();
        let fixtures = Fixtures::default();
        let witness = &fixtures.witness;
        fixtures.values.get::<Gateway>().connect(witness);
        let ended = simulate_quietly(plan.seed, &log, async || {
            let store = fixtures.store.open(self.make_store.as_ref());
            let mut run = KitRun::new(self, plan, &log, &fixtures, store);
            let ended = run.execute(plan).await;
            (ended, witness.finish(&fixtures.store))
        });
        let (verdict, history) = ended.unwrap_or_else(|panic| {
            (Err(panicked(&panic, witness.now())), witness.finish(&fixtures.store))
        });
        let unjudged_merges = AtomicUsize::new(0);
        let unjudged_entities = AtomicUsize::new(0);
        let case = Case {
            history: &history,
            releases: &self.releases,
            unjudged_merges: &unjudged_merges,
            unjudged_entities: &unjudged_entities,
            excepted: &[],
            seed: plan.seed,
            end: witness.now(),
        };
        Trial {
            violation: verdict.and_then(|()| self.judge(case)).err(),
            history,
            has_store_failed: fixtures.store.has_failed(),
            unjudged_merges: unjudged_merges.into_inner(),
            unjudged_entities: unjudged_entities.into_inner(),
            log,
        }
    }

    fn judge(&self, case: Case<'_>) -> Result<(), Violation> {
        for expectation in &self.expectations {
            let found = expectation.judge(case);
            found.map_err(|finding| {
                Violation::new(finding.class, expectation.label(), finding.reason, finding.at.at)
            })?;
        }
        Ok(())
    }
}

fn panicked(text: &str, at: Time) -> Violation {
    Violation::new(Class::Panic, "\"no panic\"", text, at)
}

struct KitRun<'a> {
    program: &'a Program,
    cluster: Cluster,
    fixtures: &'a Fixtures,
    reader: Node,
    invariants: Vec<(&'a str, MomentCheck)>,
    /// The machines that start again as soon as their node has stopped.
    returning: BTreeSet<Host>,
    /// The largest offset that a wall clock has had.
    wall_offset_ms: i64,
    machines: BTreeMap<Host, Arc<ClientMachine>>,
    /// The machines that are cut off for good.
    isolated: Vec<Host>,
    start_seeds: Random,
}

impl<'a> KitRun<'a> {
    fn new(
        program: &'a Program,
        plan: &Plan,
        log: &Log,
        fixtures: &'a Fixtures,
        store: RunStore,
    ) -> Self {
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
        let tick = Some(program.tokio_tick);
        let mut cluster = Cluster::boot_with_tokio(
            log,
            program.medium,
            plan.setup.hosts,
            tick,
            storage,
            describe,
        );
        cluster.inject(&Fault::SetNetwork(Network::lan()));
        let invariants = program
            .expectations
            .iter()
            .filter_map(|expectation| Some((expectation.label(), expectation.invariant()?)));
        Self {
            program,
            cluster,
            fixtures,
            reader: idle_node(&N1.id(), None),
            invariants: invariants.collect(),
            returning: BTreeSet::new(),
            wall_offset_ms: 0,
            machines: plan.hosts().map(|host| (host, Arc::default())).collect(),
            isolated: Vec::new(),
            // The final check draws the ids of its clients from the plain seed.
            start_seeds: Random::new(!plan.seed),
        }
    }

    async fn execute(&mut self, plan: &Plan) -> Result<(), Violation> {
        self.cluster.wait_converged(PATIENCE).await;
        self.fixtures.witness.set_zero(self.now());
        if plan.setup.tuning.tiny_bounds.is_some() {
            self.fixtures.witness.note("all nodes have tiny internal bounds".to_owned());
        }
        let core = Vec::from_iter(Interpreter::run(plan, self).await?);
        // A node may still be leaving.
        self.returning.extend(&core);
        let program = self.program;
        if let Some(code) = &program.final_check {
            self.settle(&core, &[]).await?;
            self.run_final_check(Arc::clone(code), &core, plan.seed).await?;
        }
        self.settle(&core, &program.expectations).await
    }

    async fn run_final_check(
        &mut self,
        code: ClientCode<Vec<Client>>,
        core: &[Host],
        seed: u64,
    ) -> Result<(), Violation> {
        let Some(&first) = core.first() else { return Ok(()) };
        let mut random = Random::new(seed);
        let clients =
            Vec::from_iter(core.iter().filter_map(|&host| self.client(host, random.draw())));
        let (sender, result) = mpsc::channel();
        let witness = self.fixtures.witness.clone();
        self.cluster.spawn_on(first, async move || {
            let result = witness.follow(first, code(clients)).await;
            _ = sender.send(result.map_err(|error| error.to_string()));
        });
        let deadline = self.now() + FINAL_CHECK_TIMEOUT;
        let reason = loop {
            self.pass_until(self.now() + CHECK_INTERVAL).await?;
            match result.try_recv() {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(reason)) => break reason,
                Err(_) if self.now() < deadline => {}
                Err(_) => break format!("the check did not finish within {FINAL_CHECK_TIMEOUT:?}"),
            }
        };
        Err(Violation::new(Class::Liveness, "finally()", reason, self.fixtures.witness.now()))
    }

    /// Waits until the nodes in `core` see each other, their clients have finished, and all goals
    /// have held for `STABLE_FOR`.
    ///
    /// It also waits for pending messages and jobs to drain, but gives up on that after
    /// [`PATIENCE`], because a correct application may always have some pending.
    async fn settle(
        &mut self,
        core: &[Host],
        expectations: &[Expectation],
    ) -> Result<(), Violation> {
        let repaired = self.now();
        let goals = expectations
            .iter()
            .filter_map(|expectation| Some((expectation.label(), expectation.goal()?)));
        let mut goals = Vec::from_iter(goals);
        let mut since = repaired;
        let mut has_drained = false;
        let mut pause = GOAL_INTERVAL;
        while self.now() < since + STABLE_FOR {
            self.pass_until(self.now() + pause).await?;
            let now = self.now();
            let moment = self.moment();
            let mut failures = Vec::new();
            if !self.cluster.know_each_other(core) {
                failures.push((
                    "\"the cluster heals\"",
                    "some nodes still do not see each other as alive".into(),
                    PATIENCE,
                ));
            }
            if core.iter().any(|host| self.machines[host].is_busy()) {
                failures.push((
                    "\"clients end\"",
                    "a client or a graceful shutdown is still running".into(),
                    PATIENCE,
                ));
            }
            has_drained = failures.is_empty() && (has_drained || !moment.has_open_work());
            if !has_drained && now < repaired + PATIENCE {
                since = now;
            }
            for (label, (check, limit)) in &mut goals {
                failures.extend(evaluate(check, &moment).err().map(|why| (*label, why, *limit)));
            }
            for (label, reason, limit) in failures {
                if repaired + limit <= now {
                    let reason = format!("{reason}, {limit:?} after all faults were repaired");
                    return Err(Violation::new(Class::Liveness, label, reason, moment.now()));
                }
                since = now;
            }
            // Checking a goal can read every entity, so back off as the wait gets longer.
            let waited = if since == now { now.since(repaired) } else { Duration::ZERO };
            pause = (waited / 16).clamp(GOAL_INTERVAL, GOAL_INTERVAL_MAX);
        }
        Ok(())
    }

    fn moment(&self) -> Moment<'_> {
        let Self { cluster, fixtures: Fixtures { witness, store, values, .. }, reader, .. } = self;
        Moment { cluster, isolated: &self.isolated, witness, store, values, reader }
    }

    fn check(&mut self) -> Result<(), Violation> {
        let now = self.fixtures.witness.now();
        if let Some(text) = silent_panics::take_last() {
            return Err(panicked(&text, now));
        }
        if let Some((label, reason)) = self.fixtures.witness.mistake() {
            return Err(Violation::new(Class::Safety, label, reason, now));
        }
        let mut invariants = std::mem::take(&mut self.invariants);
        let result = invariants.iter_mut().try_for_each(|(label, check)| {
            evaluate(check, &self.moment())
                .map_err(|why| Violation::new(Class::Safety, label, why, now))
        });
        self.invariants = invariants;
        result
    }

    fn leave(&self, host: Host) {
        if let Some(node) = self.cluster.started(host) {
            let witness = self.fixtures.witness.clone();
            let running = self.machines[&host].begin_work();
            self.cluster.spawn_on(host, async move || {
                let _running = running;
                if let Err(error) = node.leave().await {
                    witness.note(format!("{host} fails to leave the cluster: {error}"));
                }
            });
        }
    }

    fn client(&self, host: Host, seed: u64) -> Option<Client> {
        let node = self.cluster.started(host)?;
        let machine = Arc::clone(&self.machines[&host]);
        Some(Client::new(host, node, machine, seed, self.fixtures.values.clone()))
    }

    fn run_start_code(&mut self) {
        let booted = locked(&self.fixtures.conditions).booted.clone();
        for host in booted {
            if self.status(host) != Status::Up || self.cluster.started(host).is_none() {
                continue;
            }
            locked(&self.fixtures.conditions).booted.remove(&host);
            let release = locked(&self.fixtures.conditions).running[&host];
            for (_, code) in self.program.start_code.iter().filter(|(since, _)| *since <= release) {
                let seed = self.start_seeds.draw();
                let client = self.client(host, seed).expect("the node has started");
                let code = Arc::clone(code);
                let witness = self.fixtures.witness.clone();
                self.cluster.spawn_on(host, async move || {
                    if let Err(error) = witness.follow(host, code(client)).await {
                        witness.note(format!("on_start() on {host} returns an error: {error}"));
                    }
                });
            }
        }
    }

    fn run_client(&self, host: Host, number: usize, seed: u64, impatience: Option<Impatience>) {
        let (since, code) = self.program.clients[number - 1].clone();
        let has_client = locked(&self.fixtures.conditions)
            .running
            .get(&host)
            .is_some_and(|release| since <= *release);
        let Some(client) = self.client(host, seed).filter(|_| has_client) else { return };
        let witness = self.fixtures.witness.clone();
        let running = self.machines[&host].begin_work();
        self.cluster.spawn_on(host, async move || {
            let run = with_impatience(code(client), impatience, &witness);
            let result = witness.follow(host, run).await;
            // The story already shows each error of a call.
            if let Some(error) = result.err().filter(|error| !is_failed_call(&**error)) {
                witness.note(format!("client {number} on {host} returns an error: {error}"));
            }
            drop(running);
        });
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

fn evaluate(check: &mut MomentCheck, moment: &Moment<'_>) -> Result<(), String> {
    silent_panics::catch(|| check(moment))?
}

#[allow(clippy::wildcard_enum_match_arm, reason = "the cluster knows the other steps")]
impl Tier for KitRun<'_> {
    type Request = ClientRequest;

    fn now(&self) -> Time {
        self.cluster.now()
    }

    fn status(&self, host: Host) -> Status {
        self.cluster.status(host)
    }

    async fn pass_until(&mut self, at: Time) -> Result<(), Violation> {
        loop {
            self.run_start_code();
            self.cluster.pass(at.since(self.now()).min(CHECK_INTERVAL)).await;
            self.cluster.take_stopped();
            for host in self.returning.clone() {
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
        if *fault != Fault::SetNetwork(Network::lan()) {
            self.fixtures.witness.note(fault.to_string());
        }
        match *fault {
            Fault::Deploy(host, release) => {
                locked(&self.fixtures.conditions).releases.insert(host, release);
                self.returning.insert(host);
                if self.status(host) != Status::Dead {
                    self.leave(host);
                }
            }
            Fault::Services(condition) => {
                self.fixtures.values.get::<Gateway>().set_condition(condition)
            }
            Fault::Pause(host) => self.machines[&host].count_freeze(),
            Fault::Boot(host) => drop(self.returning.remove(&host)),
            Fault::WallOffset(_, ms) => self.wall_offset_ms = self.wall_offset_ms.max(ms),
            _ => {}
        }
        self.cluster.inject(fault);
    }

    fn request(&mut self, host: Host, request: &ClientRequest) {
        if let ClientRequest::Client { client, seed, impatience } = *request {
            return self.run_client(host, client, seed, impatience);
        }
        self.fixtures.witness.note(format!("{host} leaves"));
        self.leave(host);
    }

    fn repair_links(&mut self) {
        self.fixtures.witness.note("all faults are repaired".to_owned());
        self.fixtures.values.get::<Gateway>().set_condition(ServiceCondition::Fine);
        self.cluster.repair_links();
    }

    /// Moves the wall clock forward to the largest offset so far. Setting a fast clock back instead
    /// would leave the timers that it scheduled up to an hour in the future.
    fn repair_host(&mut self, host: Host) {
        self.cluster.inject(&Fault::WallOffset(host, self.wall_offset_ms));
    }

    fn isolate(&mut self, core: &[Host], others: &[Host]) {
        self.fixtures.witness.note(format!("{others:?} stay cut off"));
        self.isolated = others.to_vec();
        self.cluster.partition(core, others);
    }
}

impl Fixtures {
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
