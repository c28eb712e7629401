//! The `Simulation` builder, which generates and runs one plan per seed.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use ordu::{Child, NodeBuilder};
use ordu_core::internal::{Random, Sort as _};

use crate::base::host::Host;
use crate::base::seeds::selected_seed;
use crate::base::verdict::Violation;
use crate::kit::client::{Client, Testbed};
use crate::kit::code::{ClientCode, boxed};
use crate::kit::counterexample::Counterexample;
use crate::kit::departure::Departure;
use crate::kit::expectation::{
    Expectation, at_most_one_per_side, calls_recover, children_recover, deterministic,
    effects_once, exactly_once, jobs_end, linearizable, lossless_merges, messages_arrive,
    retries_back_off, streams_recover,
};
use crate::kit::outsiders::{Outsider, Part};
use crate::kit::program::Program;
use crate::kit::random_fault::{self, Inventory, RandomFault};
use crate::kit::release::Release;
use crate::kit::runner::Runner;
use crate::kit::script::Cluster;
use crate::kit::search::{Passed, Search};
use crate::kit::summary::Summary;
use crate::plan::{ClientRequest, Fault, Plan, Step, stress};
use crate::shell::Medium;

/// The maximum number of times that one client may run in a plan.
const RUNS_MAX: u64 = 10_000;

/// A simulation of your own processes on a cluster with faults.
///
/// Each run forms a cluster. Then it runs your [script](Self::script), or [clients](Self::client)
/// and [users](Self::users) under random [faults](Self::faults) for one minute of virtual time, or
/// both. Afterwards it repairs all faults, restarts dead nodes, and gives pending work a few
/// minutes to finish. The run ends once the cluster has stayed healthy for another 10 s. Entities
/// use 6 shards and, by default, an in-memory [store](Self::store) with 4 ms of latency.
///
/// The closures run on other threads. They must depend only on their arguments.
#[derive(Clone)]
#[must_use = "nothing runs before `run` or `check`"]
pub struct Simulation {
    pub(super) program: Program,
    script: Option<ClientCode<Cluster>>,
    machines: u16,
    seeds: u64,
    duration: Duration,
    /// The average time between two runs of each client.
    intervals: Vec<Duration>,
    /// `None` for the default, which depends on whether there is a script.
    random_faults: Option<Vec<RandomFault>>,
    fault_interval: Duration,
    may_roll_back: bool,
    shrinks: bool,
    timeline: Option<PathBuf>,
}

impl Simulation {
    /// Returns a simulation of the given number of `machines`, each with one node. It runs 20
    /// seeds, with the [standard expectations](crate#what-every-simulation-checks).
    pub fn new(machines: u16) -> Self {
        let expectations = vec![
            linearizable(),
            exactly_once(),
            effects_once(),
            messages_arrive(),
            jobs_end(),
            deterministic(),
            lossless_merges(),
            at_most_one_per_side(),
            children_recover(),
            calls_recover(),
            streams_recover(),
            retries_back_off(),
        ];
        Self {
            program: Program {
                releases: vec![Release::default()],
                expectations,
                tokio_tick: Duration::from_millis(10),
                ..Program::default()
            },
            script: None,
            machines,
            seeds: 20,
            duration: Duration::from_secs(60),
            intervals: Vec::new(),
            random_faults: None,
            fault_interval: Duration::from_secs(6),
            may_roll_back: true,
            shrinks: true,
            timeline: None,
        }
    }

    /// Adds a kind of child, like [`NodeBuilder::child`]. Clients start its children. `env` creates
    /// the environment, at each start of a node.
    pub fn child<P: Child>(
        mut self,
        env: impl Fn(&Testbed) -> P::Env + Send + Sync + 'static,
    ) -> Self {
        self.release().add_process::<P>(Box::new(env));
        self
    }

    /// Changes the settings of each node, such as its conflict rule or its supervisors. The
    /// simulation sets the transport, the runtime, the seeds and the store.
    pub fn configure(
        self,
        setting: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Self {
        self.configure_each(move |_, node| setting(node))
    }

    /// Like [`configure`](Self::configure), for settings that differ between the machines, such as
    /// a role or a label.
    pub fn configure_each(
        mut self,
        setting: impl Fn(Host, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Self {
        self.release().add_setting(setting);
        self
    }

    /// Runs `script` once the cluster has formed, on each seed. It calls the nodes and causes the
    /// faults in the order in which you write them, and can use tokio's timers and tasks. An error
    /// or a panic fails the simulation, and so does a script that goes on for more than a virtual
    /// hour. Calling this method again replaces the script.
    ///
    /// With a script, there are no random faults unless you ask for [some](Self::faults). Those and
    /// the [clients](Self::client) then run beside it, for the [duration](Self::duration). When
    /// random faults end, all faults are repaired, including the script's own.
    ///
    /// [The front page](crate) has an example.
    pub fn script(
        mut self,
        script: impl AsyncFn(Cluster) -> Result<(), Box<dyn Error>> + Send + Sync + 'static,
    ) -> Self {
        self.script = Some(boxed(script));
        self
    }

    /// Runs `client` on a random machine, on average once per `interval`. Its runs can overlap.
    ///
    /// Calls fail under faults, so an error only ends this run of the client. A panic fails the
    /// simulation, and so do [errors that go on](crate::calls_recover) after the repair. A client
    /// must not loop forever, because the run waits for it.
    pub fn client(
        mut self,
        interval: Duration,
        client: impl AsyncFn(Client) -> Result<(), Box<dyn Error>> + Send + Sync + 'static,
    ) -> Self {
        let since = self.program.releases.len();
        self.intervals.push(interval);
        self.program.clients.push((since, boxed(client)));
        self
    }

    /// Runs `code` each time a node starts, as your `main` would, for example to ensure a child or
    /// to serve HTTP. On the initial nodes, it starts at the same time as the clients and faults.
    ///
    /// The code may keep running until its machine dies. An error just ends the code, whereas a
    /// panic fails the simulation. Code added after [`next_release`](Self::next_release) runs only
    /// on upgraded nodes.
    pub fn on_start(
        mut self,
        code: impl AsyncFn(Client) -> Result<(), Box<dyn Error>> + Send + Sync + 'static,
    ) -> Self {
        let since = self.program.releases.len();
        self.program.start_code.push((since, boxed(code)));
        self
    }

    /// Runs `server` on a machine outside the cluster, which all others reach under the host
    /// `name`. It starts before the nodes, and is usually a mock of an API that binds a
    /// `tokio::net::TcpListener`. An error fails the simulation. Needs Linux.
    ///
    /// The machine survives all faults, but its links get [those of outside
    /// services](RandomFault::ServiceFaults). To check a mock with [`effects_once`], let it change
    /// its state with [`Fake::apply`](crate::Fake::apply).
    ///
    /// # Panics
    ///
    /// Panics if `name` is no host name, or if another machine has it.
    #[track_caller]
    pub fn server(
        mut self,
        name: &str,
        server: impl AsyncFn(Outsider) -> Result<(), Box<dyn Error>> + Send + Sync + 'static,
    ) -> Self {
        self.program.outsiders.add(name, Part::Server(boxed(server)));
        self
    }

    /// Adds `count` users, each on a machine outside the cluster. They reach the nodes as `n1`,
    /// `n2` and so on, or through a [load balancer](Self::load_balancer). Needs Linux.
    ///
    /// `session` may last for the whole run. Once it has returned, it begins again within a second,
    /// as a browser reconnects. So an error only ends this session, unless
    /// [errors go on](calls_recover) after the repair. A panic fails the simulation. At the end
    /// of a run, [`children_recover`] can drop all sessions.
    pub fn users(
        mut self,
        count: usize,
        session: impl AsyncFn(Outsider) -> Result<(), Box<dyn Error>> + Send + Sync + 'static,
    ) -> Self {
        let session = boxed(session);
        let first = self.program.outsiders.users().count() + 1;
        for number in first..first + count {
            self.program.outsiders.add(&format!("u{number}"), Part::User(first, session.clone()));
        }
        self
    }

    /// Adds the host `name`. Each connection to it goes to a random node that is [in
    /// service](ordu::Node::is_in_service) and listens on its port. Without one, it is refused.
    ///
    /// # Panics
    ///
    /// Panics like [`server`](Self::server).
    #[track_caller]
    pub fn load_balancer(mut self, name: &str) -> Self {
        self.program.outsiders.add(name, Part::Balancer);
        self
    }

    /// Runs `check` once the cluster has recovered and all clients have finished. The check
    /// receives one client per running node. Calling this method again replaces the check.
    ///
    /// An error fails the simulation, and so does a check that takes more than ten minutes. The
    /// time limits of [`eventually`](crate::eventually) begin after it.
    pub fn finally(
        mut self,
        check: impl AsyncFn(Vec<Client>) -> Result<(), Box<dyn Error>> + Send + Sync + 'static,
    ) -> Self {
        self.program.final_check = Some(boxed(check));
        self
    }

    /// Selects the transport. Default: [`Medium::Mem`]. On [`Medium::Tcp`], loss only delays data,
    /// and [`Fault::BreakSession`] has no effect.
    pub fn medium(mut self, medium: Medium) -> Self {
        self.program.medium = medium;
        self
    }

    /// Sets how often each machine fires tokio's timers. A timer can be late by one tick plus a
    /// millisecond. A longer tick makes the runs faster. Default: 10 ms. Minimum: 1 ms.
    pub fn tokio_tick(mut self, tick: Duration) -> Self {
        self.program.tokio_tick = tick;
        self
    }

    /// Replaces the random [faults](Self::faults) by those with which Ordu tests itself.
    ///
    /// Each run randomizes the network, the timeouts, limits such as the number of children per
    /// node, and how many machines beyond the first three it uses. Each node has a `zone` label of
    /// `0` or `1`. Nodes also crash simultaneously, repeatedly and during a graceful shutdown, and
    /// some stay dead or partitioned after the repair. Clocks, fakes and the store do not fail. The
    /// first 20 seeds run twice.
    pub fn stress(mut self) -> Self {
        self.program.has_stress = true;
        self.faults([])
    }

    /// Starts defining the next release of your application, to test a rolling upgrade.
    ///
    /// The release inherits all kinds, settings and clients added so far. A kind added after this
    /// call replaces the kind of the same name. A client added after this call runs only on nodes
    /// with this release or a newer one.
    ///
    /// Each run upgrades its nodes one by one, during the faults. Half of the runs then roll back.
    /// A [script](Self::script) upgrades them itself, with [`Cluster::deploy`].
    pub fn next_release(mut self) -> Self {
        let next = self.release().clone();
        self.program.releases.push(next);
        self
    }

    /// Disables rollbacks. Use this for a release that cannot be rolled back.
    pub fn without_rollback(self) -> Self {
        Self { may_roll_back: false, ..self }
    }

    /// Selects the kinds of random faults. Each run uses a random subset of them. Default: all, but
    /// none for a [script](Self::script). No fault is drawn for something that the program lacks,
    /// such as a store.
    pub fn faults(self, kinds: impl IntoIterator<Item = RandomFault>) -> Self {
        Self { random_faults: Some(kinds.into_iter().collect()), ..self }
    }

    /// Sets the average time between two random faults. Default: 6 s.
    pub fn fault_interval(self, fault_interval: Duration) -> Self {
        Self { fault_interval, ..self }
    }

    /// Adds an expectation, in place of one with the same label.
    pub fn expect(self, expectation: Expectation) -> Self {
        let mut simulation = self.without(expectation.clone());
        simulation.program.expectations.push(expectation);
        simulation
    }

    /// Removes one of the standard expectations.
    pub fn without(mut self, expectation: Expectation) -> Self {
        self.program.expectations.retain(|other| other.label() != expectation.label());
        self
    }

    /// Accepts the panics of children, entities and spawned tasks whose message contains `text`.
    /// Ordu and tokio then handle them as in production.
    pub fn allow_panic(mut self, text: impl Into<String>) -> Self {
        self.program.allowed_panics.push(text.into());
        self
    }

    /// Sets the number of seeds. `ORDU_SEED` and related variables select the seeds; see
    /// [`seeds`](crate::seeds).
    pub fn seeds(self, count: u64) -> Self {
        Self { seeds: count, ..self }
    }

    /// Sets for how long clients call and random faults occur. Default: one minute.
    pub fn duration(self, duration: Duration) -> Self {
        Self { duration, ..self }
    }

    /// Reports a failure at once, with its whole schedule. By default, up to 300 further runs
    /// search for a shorter one.
    pub fn without_shrinking(self) -> Self {
        Self { shrinks: false, ..self }
    }

    /// Lets [`run`](Self::run) write a picture of one run to the SVG file `path`: of the failure if
    /// there is one, and else of the first seed.
    ///
    /// Each machine is a row, and each process a bar. Of many children and entities, it shows the
    /// four that matter most. The file needs nothing else, so it also works as an image in a
    /// README.
    pub fn timeline(self, path: impl Into<PathBuf>) -> Self {
        Self { timeline: Some(path.into()), ..self }
    }

    /// Runs all seeds, and prints the summary to standard error.
    ///
    /// After a failure, and when `ORDU_SEED` selects a seed, it writes the
    /// [timeline](Self::timeline) of the run. By default, the file is beside the test program.
    ///
    /// # Panics
    ///
    /// Panics with the counterexample and the address of its timeline if a run fails, and like
    /// [`check`](Self::check). Also panics if it cannot write a timeline.
    #[track_caller]
    pub fn run(self) -> Summary {
        let announce = |seed, violation: &Violation| {
            let Violation { promise, reason, .. } = violation;
            let claim = reason.lines().next().unwrap_or_default().trim_end_matches(':');
            let wait = "Searching for a shorter schedule, which can take minutes. \
                        Add `.without_shrinking()` to skip this.";
            _ = writeln!(io::stderr(), "Seed {seed} breaks `{promise}`: {claim}\n{wait}");
        };
        let draws_first = self.timeline.is_some() || selected_seed().is_some();
        let counterexample = match self.search(&announce, draws_first) {
            Ok(Passed { summary, first_timeline }) => {
                // Write to stderr directly, because the test harness would capture `eprintln!`.
                _ = writeln!(io::stderr(), "{summary}");
                if let Some((seed, picture)) = first_timeline {
                    let address = self.write_timeline(seed, &picture);
                    _ = writeln!(
                        io::stderr(),
                        "{}",
                        address.unwrap_or_else(|error| panic!("{error}"))
                    );
                }
                return summary;
            }
            Err(counterexample) => counterexample,
        };
        let picture = counterexample.timeline().unwrap_or_default();
        let (Ok(last_line) | Err(last_line)) = self.write_timeline(counterexample.seed(), picture);
        panic!("{counterexample}\n{last_line}")
    }

    /// Runs all seeds, and the first one twice.
    ///
    /// # Errors
    ///
    /// Returns the first run that fails, after up to 300 further runs have shrunk it.
    ///
    /// # Panics
    ///
    /// Panics if the simulation has fewer than two machines, no seed, or neither a script, a client
    /// nor a user, or if a client would start more than 10,000 times in a run. Also panics if it
    /// has no script and no call was answered in any run.
    #[track_caller]
    pub fn check(&self) -> Result<Summary, Box<Counterexample>> {
        self.search(&|_, _| (), false).map(|passed| passed.summary)
    }

    #[track_caller]
    fn search(
        &self,
        before_shrinking: &dyn Fn(u64, &Violation),
        draws_first: bool,
    ) -> Result<Passed, Box<Counterexample>> {
        assert!(0 < self.seeds, "a simulation needs at least one seed");
        let has_users = self.program.outsiders.users().next().is_some();
        assert!(2 <= self.machines, "a simulation needs at least 2 machines");
        assert!(
            self.script.is_some() || !self.intervals.is_empty() || has_users,
            "a simulation needs a script or a client; add `.script(..)`, `.client(..)` or `.users(..)`"
        );
        let has_outages = self.fault_kinds().contains(&RandomFault::ServiceFaults);
        let mut program = self.program.clone();
        if has_users && has_outages && self.script.is_none() {
            program.departure = Departure::DuringOutage;
        }
        let search = Search {
            runner: Runner { program: &program, script: self.script.as_ref() },
            duration_ms: ms(self.duration),
            shrinks: self.shrinks,
            draws_first,
            draw: &|seed, fakes| self.plan(seed, fakes),
            has_faults_for_fakes: self.fault_kinds().iter().any(|kind| kind.hits_fakes()),
            before_shrinking,
        };
        search.run(self.seeds)
    }

    /// Returns a line with the address of the file, or with the reason why there is none.
    fn write_timeline(&self, seed: u64, picture: &str) -> Result<String, String> {
        let write = || {
            let test = std::thread::current().name().unwrap_or("simulation").replace("::", "-");
            let path = match &self.timeline {
                Some(path) => std::path::absolute(path)?,
                None => std::env::current_exe()?.with_file_name(format!("{test}-{seed}.svg")),
            };
            path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            std::fs::write(&path, picture)?;
            Ok(format!("timeline: file://{}", path.display()))
        };
        write().map_err(|error: io::Error| format!("cannot write the timeline: {error}"))
    }

    pub(super) fn release(&mut self) -> &mut Release {
        self.program.releases.last_mut().expect("a simulation has a first release")
    }

    fn fault_kinds(&self) -> Vec<RandomFault> {
        let usual = || RandomFault::all().filter(|_| self.script.is_none()).collect();
        self.random_faults.clone().unwrap_or_else(usual)
    }

    fn inventory<'a>(&'a self, fakes: &'a BTreeSet<String>) -> Inventory<'a> {
        let Program { releases, outsiders, .. } = &self.program;
        Inventory {
            has_store: releases.iter().any(|release| release.has_entities),
            services: fakes.iter().map(String::as_str).chain(outsiders.servers()).collect(),
            users: outsiders.users().collect(),
        }
    }

    fn plan(&self, seed: u64, fakes: &BTreeSet<String>) -> Plan {
        let mut random = Random::new(seed ^ 0x0072_6163_6b65);
        let mut plan = self.plan_without_clients(seed);
        for (client, interval) in (1..).zip(&self.intervals) {
            let runs = plan.ends_ms / ms(*interval).max(1);
            assert!(
                runs <= RUNS_MAX,
                "client {client} would run {runs} times; the limit is {RUNS_MAX}"
            );
            let gap = |random: &mut Random| 1 + random.below(2 * ms(*interval).max(1));
            let mut at_ms = gap(&mut random);
            while at_ms < plan.ends_ms {
                let host = Host::new(1 + random.below(plan.setup.hosts.into()) as u16);
                let client_request =
                    ClientRequest::Client { client, seed: random.draw(), impatience: None };
                plan.steps.push(Step::request(at_ms, host, client_request));
                at_ms += gap(&mut random);
            }
        }
        plan.steps.order_by_key(|step| step.at_ms);
        let every_ms = ms(self.fault_interval).max(1);
        let inventory = self.inventory(fakes);
        let mut kinds = self.fault_kinds();
        kinds.retain(|kind| inventory.can_suffer(*kind));
        plan.steps.extend(random_fault::draw(&kinds, every_ms, &plan, &mut random));
        if self.script.is_none() {
            plan.steps.extend(self.draw_deploys(&plan, &mut random));
        }
        plan = random_fault::add_scheduled((&kinds, &inventory), every_ms, plan, &mut random);
        plan.steps.retain(|step| step.at_ms < plan.ends_ms);
        plan.steps.order_by_key(|step| step.at_ms);
        plan.check().unwrap_or_else(|wrong| panic!("invalid simulation: {wrong}"));
        plan
    }

    fn plan_without_clients(&self, seed: u64) -> Plan {
        let ends_ms = ms(self.duration);
        if !self.program.has_stress {
            return Plan { ends_ms, ..Plan::new(seed, self.machines) };
        }
        // The two transports get different plans from one seed.
        let variant = seed.wrapping_mul(2) + u64::from(self.program.medium == Medium::Tcp);
        Plan { seed, ..stress::draw(variant, self.machines, ends_ms) }
    }

    /// Draws the upgrade to each later release, and perhaps the rollback of the last one.
    fn draw_deploys(&self, plan: &Plan, random: &mut Random) -> Vec<Step> {
        let last = self.program.releases.len();
        let back = (1 < last && self.may_roll_back && random.below(2) == 0).then(|| last - 1);
        let waves = Vec::from_iter((2..=last).chain(back));
        let deploys =
            waves.iter().flat_map(|release| plan.hosts().map(|host| Fault::Deploy(host, *release)));
        let slot_ms = plan.ends_ms / (waves.len() as u64 * u64::from(self.machines) + 2);
        let step = |(slot, fault): (u64, Fault)| {
            Step::fault(slot * slot_ms + random.below(slot_ms.max(1)), fault)
        };
        (1..).zip(deploys).map(step).collect()
    }
}

impl fmt::Debug for Simulation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulation").field("machines", &self.machines).finish_non_exhaustive()
    }
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX / 4)
}
