//! The `Simulation` builder, which generates and runs one plan per seed.

use std::error::Error;
use std::fmt;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ordu::{Child, NodeBuilder};
use ordu_core::Time;
use ordu_core::internal::{Random, Sort as _};

use crate::base::host::Host;
use crate::base::seeds::seeds;
use crate::base::verdict::{Class, Violation};
use crate::kit::client::{Client, Testbed};
use crate::kit::counterexample::Counterexample;
use crate::kit::expectation::{
    Expectation, at_most_one_per_side, deterministic, effects_once, exactly_once, jobs_end,
    linearizable, lossless_merges, messages_arrive,
};
use crate::kit::history::History;
use crate::kit::random_fault::{self, RandomFault};
use crate::kit::release::Release;
use crate::kit::runner::{ClientCode, Program, Trial};
use crate::kit::story;
use crate::kit::summary::Summary;
use crate::plan::shrink::{FailedRun, shrink_with};
use crate::plan::{Action, ClientRequest, Fault, Plan, Step, stress};
use crate::shell::Medium;
use crate::shell::simulation::first_difference;

const SHRINK_RUNS: usize = 300;
/// The number of seeds that run twice under stress.
const STRESS_REPEATS: usize = 20;
/// The maximum number of times that one client may run in a plan.
const RUNS_MAX: u64 = 10_000;

/// A simulation of your own processes on a cluster with faults.
///
/// Each run forms a cluster, and then runs clients and injects faults for one minute of virtual
/// time. Afterwards it repairs all faults, restarts dead nodes, and gives pending messages and jobs
/// a few minutes to finish. The run ends once the cluster has stayed healthy for another 10 s.
/// Entities use 6 shards and, by default, an in-memory [store](Self::store) with 4 ms of latency.
///
/// The closures run on other threads. They must depend only on their arguments.
#[must_use = "nothing runs before `run` or `check`"]
pub struct Simulation {
    pub(super) program: Program,
    machines: u16,
    seeds: u64,
    duration: Duration,
    /// The average time between two runs of each client.
    intervals: Vec<Duration>,
    random_faults: Vec<RandomFault>,
    fault_interval: Duration,
    scheduled_faults: Vec<Step>,
    may_roll_back: bool,
    shrinks: bool,
}

impl Simulation {
    /// Returns a simulation of the given number of `machines`, each with one node. It runs 20
    /// seeds, with all kinds of [faults](Self::faults) and the standard expectations of [the
    /// kit](crate::kit).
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
        ];
        Self {
            program: Program {
                releases: vec![Release::default()],
                expectations,
                tokio_tick: Duration::from_millis(10),
                ..Program::default()
            },
            machines,
            seeds: 20,
            duration: Duration::from_secs(60),
            intervals: Vec::new(),
            random_faults: RandomFault::all().collect(),
            fault_interval: Duration::from_secs(6),
            scheduled_faults: Vec::new(),
            may_roll_back: true,
            shrinks: true,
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
        mut self,
        setting: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Self {
        self.release().add_setting(setting);
        self
    }

    /// Runs `client` on a random machine, on average once per `interval`. Its runs can overlap.
    ///
    /// Calls fail under faults, so an error only ends this run of the client. A panic fails the
    /// simulation.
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
    /// set a schedule. On the initial nodes, it starts at the same time as the clients and faults.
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

    /// Runs `check` once the cluster has recovered and all clients have finished. The check
    /// receives one client per running node. Calling this method again replaces the check.
    ///
    /// An error fails the simulation, and so does a check that takes more than ten minutes. The
    /// time limits of [`eventually`](crate::kit::eventually) begin after it.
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
    pub fn next_release(mut self) -> Self {
        let next = self.release().clone();
        self.program.releases.push(next);
        self
    }

    /// Disables rollbacks. Use this for a release that cannot be rolled back.
    pub fn without_rollback(self) -> Self {
        Self { may_roll_back: false, ..self }
    }

    /// Selects the kinds of random faults. Each run uses a random subset of them. Default: all.
    pub fn faults(self, kinds: impl IntoIterator<Item = RandomFault>) -> Self {
        Self { random_faults: kinds.into_iter().collect(), ..self }
    }

    /// Sets the average time between two random faults. Default: 6 s.
    pub fn fault_interval(self, fault_interval: Duration) -> Self {
        Self { fault_interval, ..self }
    }

    /// Causes `fault` at `time` in each run, besides the random faults.
    pub fn at(mut self, time: Duration, fault: Fault) -> Self {
        self.scheduled_faults.push(Step::fault(ms(time), fault));
        self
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

    /// Sets the number of seeds. `ORDU_SEED` and related variables select the seeds; see [`seeds`].
    pub fn seeds(self, count: u64) -> Self {
        Self { seeds: count, ..self }
    }

    /// Sets for how long clients call and faults occur. Default: one minute.
    pub fn duration(self, duration: Duration) -> Self {
        Self { duration, ..self }
    }

    /// Reports a failure at once, with its whole schedule. By default, up to 300 further runs
    /// search for a shorter one.
    pub fn without_shrinking(self) -> Self {
        Self { shrinks: false, ..self }
    }

    /// Runs all seeds, and prints the summary to standard error.
    ///
    /// After a failure, it writes the [diagram](Counterexample::diagram) of the failed run to a
    /// file beside the test program.
    ///
    /// # Panics
    ///
    /// Panics with the counterexample and the address of its diagram if a run fails, and like
    /// [`check`](Self::check).
    #[track_caller]
    pub fn run(self) -> Summary {
        let announce = |seed, violation: &Violation| {
            let Violation { promise, reason, .. } = violation;
            let wait = "Searching for a shorter schedule, which can take minutes. \
                        Add `.without_shrinking()` to skip this.";
            _ = writeln!(io::stderr(), "Seed {seed} breaks `{promise}`: {reason}\n{wait}");
        };
        let counterexample = match self.search(&announce) {
            Ok(summary) => {
                // Write to stderr directly, because the test harness would capture `eprintln!`.
                _ = writeln!(io::stderr(), "{summary}");
                return summary;
            }
            Err(counterexample) => counterexample,
        };
        match write_diagram(&counterexample) {
            Ok(path) => panic!("{counterexample}\nsequence diagram: file://{}", path.display()),
            Err(error) => panic!("{counterexample}\ncannot write the sequence diagram: {error}"),
        }
    }

    /// Runs all seeds, and the first one twice.
    ///
    /// # Errors
    ///
    /// Returns the first run that fails, after up to 300 further runs have shrunk it.
    ///
    /// # Panics
    ///
    /// Panics if the simulation is invalid, or if no call was answered in any run.
    #[track_caller]
    pub fn check(&self) -> Result<Summary, Box<Counterexample>> {
        self.search(&|_, _| ())
    }

    /// Calls `before_shrinking` with the seed that fails.
    #[track_caller]
    fn search(
        &self,
        before_shrinking: &dyn Fn(u64, &Violation),
    ) -> Result<Summary, Box<Counterexample>> {
        assert!(0 < self.seeds, "a simulation needs at least one seed");
        let repeats = if self.program.has_stress { STRESS_REPEATS } else { 1 };
        let mut summary = Summary::default();
        for seed in seeds(self.seeds) {
            let plan = self.plan(seed);
            let trial = self.program.run(&plan);
            if trial.violation.is_some() || summary.runs() < repeats {
                self.repeat(&plan, &trial)?;
            }
            if let Some(violation) = trial.violation {
                let mut failure =
                    FailedRun { plan: plan.clone(), violation, record: trial.history };
                if self.shrinks {
                    before_shrinking(seed, &failure.violation);
                    failure = self.shrink(failure);
                }
                return Err(Box::new(Counterexample::of_history(&plan, failure)));
            }
            summary.add(&trial);
            if summary.answered() == 0 && summary.runs() == seeds(self.seeds).count() {
                let lines = Vec::from_iter(story_lines(&trial).into_iter().take(10)).join("\n");
                panic!("no call was answered, so nothing was tested. The last run began:\n{lines}");
            }
        }
        Ok(summary)
    }

    pub(super) fn release(&mut self) -> &mut Release {
        self.program.releases.last_mut().expect("a simulation has a first release")
    }

    fn shrink(&self, mut failure: FailedRun<History>) -> FailedRun<History> {
        let attempt = |plan| self.program.run(&plan).into_failure(plan);
        // A long outage slows down every shrinking run, and few failures depend on one, so first
        // try the plan without it.
        if ms(self.duration) < failure.plan.ends_ms {
            let mut short = Plan { ends_ms: ms(self.duration), ..failure.plan.clone() };
            short.steps.retain(|step| step.at_ms < short.ends_ms);
            let is_same =
                |found: &FailedRun<_>| found.violation.breaks_same_promise(&failure.violation);
            failure = attempt(short).filter(is_same).unwrap_or(failure);
        }
        let slowness = failure.plan.ends_ms / ms(self.duration).max(1);
        shrink_with(failure, SHRINK_RUNS / slowness.clamp(1, 5) as usize, &attempt)
    }

    /// Runs `plan` again, and fails if anything differs.
    fn repeat(&self, plan: &Plan, first: &Trial) -> Result<(), Box<Counterexample>> {
        if !self.program.expectations.iter().any(Expectation::needs_second_run) {
            return Ok(());
        }
        let second = self.program.run(plan);
        let views: [fn(&Trial) -> Vec<String>; 3] =
            [story_lines, |trial| trial.history.writes().collect(), |trial| trial.log.written()];
        let found = views.iter().find_map(|view| first_difference(&view(first), &view(&second)));
        let Some((a, b)) = found else { return Ok(()) };
        let reason = format!(
            "two runs of this seed differ, first at:\n  first run:  {a}\n  second run: {b}\n\
             A process or a client depends on something outside the simulation, such as a static, \
             a file or `rand` before 0.9. Or a `select!` lacks `biased;`: add that, or build \
             the tests with `--cfg tokio_unstable`, which seeds it. To accept runs that a \
             seed cannot reproduce, add `.without(deterministic())`."
        );
        let violation =
            Violation::new(Class::NonDeterminism, deterministic().label(), reason, Time::ZERO);
        let failure = FailedRun { plan: plan.clone(), violation, record: second.history };
        Err(Box::new(Counterexample::of_history(plan, failure)))
    }

    #[track_caller]
    fn plan(&self, seed: u64) -> Plan {
        assert!(2 <= self.machines, "a simulation needs at least 2 machines");
        assert!(!self.intervals.is_empty(), "a simulation needs a client; add `.client(..)`");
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
        let faults = random_fault::draw(&self.random_faults, every_ms, &plan, &mut random);
        let deploys = self.draw_deploys(&plan, &mut random);
        plan.steps.extend(faults.into_iter().chain(deploys));
        plan = random_fault::add_scheduled(&self.random_faults, every_ms, plan, &mut random);
        plan.steps.retain(|step| step.at_ms < plan.ends_ms);
        for step in &self.scheduled_faults {
            assert!(
                step.at_ms < ms(self.duration),
                "\"{}\" is scheduled too late; increase `.duration(..)`",
                step.action
            );
            assert!(
                self.supports(&step.action),
                "this simulation does not support the fault \"{}\"",
                step.action
            );
            plan.steps.push(step.clone());
        }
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

    fn supports(&self, action: &Action) -> bool {
        let Action::Fault(fault) = action else { return true };
        if let Fault::Deploy(_, release) = fault {
            return (1..=self.program.releases.len()).contains(release);
        }
        matches!(
            fault,
            Fault::Kill(_)
                | Fault::CrashSilently(_)
                | Fault::Boot(_)
                | Fault::Restart(_)
                | Fault::Pause(_)
                | Fault::Thaw(_)
                | Fault::Cut(_)
                | Fault::Restore(_)
                | Fault::Disconnect(_)
                | Fault::Heal(..)
                | Fault::SetNetwork(_)
                | Fault::ResetNetwork
                | Fault::BulkLag(..)
                | Fault::BreakSession(..)
                | Fault::WallOffset(..)
                | Fault::Store(..)
                | Fault::EraseDisk(_)
                | Fault::Services(_)
        )
    }

    /// Draws the upgrade to each later release, and perhaps the rollback of the last one.
    fn draw_deploys(&self, plan: &Plan, random: &mut Random) -> Vec<Step> {
        let last = self.program.releases.len();
        let back =
            Some(last - 1).filter(|_| 1 < last && self.may_roll_back && random.below(2) == 0);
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

fn boxed<C: 'static>(
    code: impl AsyncFn(C) -> Result<(), Box<dyn Error>> + Send + Sync + 'static,
) -> ClientCode<C> {
    let code = Arc::new(code);
    Arc::new(move |argument| {
        let code = Arc::clone(&code);
        Box::pin(async move { code(argument).await })
    })
}

fn story_lines(trial: &Trial) -> Vec<String> {
    story::events(&trial.history).iter().map(ToString::to_string).collect()
}

/// Writes the diagram to a file named after the test and the seed, and returns its path.
fn write_diagram(counterexample: &Counterexample) -> io::Result<PathBuf> {
    let test = std::thread::current().name().unwrap_or("simulation").replace("::", "-");
    let name = format!("{test}-{}.html", counterexample.seed());
    let path = std::env::current_exe()?.with_file_name(name);
    std::fs::write(&path, counterexample.diagram().unwrap_or_default())?;
    Ok(path)
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX / 4)
}
