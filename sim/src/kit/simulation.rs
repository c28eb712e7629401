//! The definition of a simulation, and its runs on many seeds.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use ordu_core::wire::{decode, encode};
use ordu_core::{Precedence, Random, Rule};

use crate::behaviour::Behaviour;
use crate::builder::WorldBuilder;
use crate::failure::Failure;
use crate::host::Host;
use crate::kit::counterexample::Counterexample;
use crate::kit::expectation::Expectation;
use crate::kit::random_fault::RandomFault;
use crate::kit::runner::run_simulation;
use crate::marks::Marks;
use crate::model::Model;
use crate::network::Network;
use crate::plan::{Action, ClientRequest, Ending, Fate, Fault, Plan, Profile, Setup, Step, Tuning};
use crate::run::{Report, Tally};
use crate::seeds::seeds;
use crate::shrink::shrink_with;
use crate::verdict::{Class, Violation};

const SEEDS: u64 = 20;
const DURATION: Duration = Duration::from_secs(60);
const SHRINK_RUNS: usize = 400;

/// A simulation of your own processes on a cluster with faults.
///
/// Each run forms the cluster and starts the children. Clients call and faults occur for the
/// [configured time](Simulation::duration). Then all faults are repaired and dead nodes restart.
/// The eventual expectations must then come to hold, and still hold twenty seconds later.
pub struct Simulation {
    machines: u16,
    seeds: u64,
    duration: Duration,
    network: Network,
    profile: Option<Profile>,
    random_faults: Vec<(RandomFault, Duration)>,
    scheduled_faults: Vec<(Duration, Fault)>,
    clients: Vec<Client>,
    configure: Vec<ConfigureWorld>,
    formatters: MessageFormatters,
    pub(super) children: Vec<Child>,
    pub(super) expectations: Vec<Expectation>,
    shrink_runs: usize,
}

/// A child that starts before the first fault.
pub(super) struct Child {
    pub(super) name: String,
    pub(super) kind: String,
    pub(super) args: Vec<u8>,
    pub(super) precedence: Precedence,
}

/// A client that calls a name at random intervals, from random machines.
struct Client {
    name: String,
    every: Duration,
    draw: Box<DrawMessage>,
}

/// Draws an encoded message.
type DrawMessage = dyn Fn(&mut Random) -> Vec<u8>;

/// Configures a world, for instance with the kinds of processes.
type ConfigureWorld = Box<dyn Fn(WorldBuilder) -> WorldBuilder>;

/// The functions that print the messages to each name.
pub(super) type MessageFormatters = BTreeMap<String, fn(&[u8]) -> String>;

/// Statistics of the successful runs of a simulation.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The number of runs that reached each state. If no process ever lost a conflict, the
    /// simulation did not test merging.
    pub marks: Marks,
    /// The totals over all runs.
    pub tally: Tally,
}

impl Simulation {
    /// Returns a simulation of `machines` nodes on a LAN, without faults.
    ///
    /// It runs on twenty seeds, for one minute of virtual time each, plus the final checks.
    pub fn new(machines: u16) -> Self {
        Self {
            machines,
            seeds: SEEDS,
            duration: DURATION,
            network: Network::lan(),
            profile: None,
            random_faults: Vec::new(),
            scheduled_faults: Vec::new(),
            clients: Vec::new(),
            configure: Vec::new(),
            formatters: BTreeMap::new(),
            children: Vec::new(),
            expectations: Vec::new(),
            shrink_runs: SHRINK_RUNS,
        }
    }

    /// Sets the number of seeds. `ORDU_SEED` and related variables select the seeds; see [`seeds`].
    #[must_use]
    pub fn seeds(self, count: u64) -> Self {
        Self { seeds: count, ..self }
    }

    /// Sets for how long clients call and faults occur. Default: one minute.
    #[must_use]
    pub fn duration(self, duration: Duration) -> Self {
        Self { duration, ..self }
    }

    /// Sets the behaviour of all links while no fault affects them.
    #[must_use]
    pub fn network(self, network: Network) -> Self {
        Self { network, ..self }
    }

    /// Sets how the processes of a kind start and stop; see [`Behaviour`].
    #[must_use]
    pub fn kind(mut self, kind: &str, behaviour: Behaviour) -> Self {
        let kind = kind.to_owned();
        self.configure.push(Box::new(move |builder| builder.kind(&kind, behaviour.clone())));
        self
    }

    /// Starts an `M` named `name` before the first fault, as a permanent child.
    #[must_use]
    pub fn child<M: Model>(self, name: &str, args: &M::Args) -> Self {
        self.child_with_precedence::<M>(name, args, Precedence::default())
    }

    /// Starts an `M` as [`Simulation::child`] does, with a precedence for the conflict rule.
    #[must_use]
    pub fn child_with_precedence<M: Model>(
        mut self,
        name: &str,
        args: &M::Args,
        precedence: Precedence,
    ) -> Self {
        // Model defaults come first, so that `kind` can override them.
        self.configure.insert(0, Box::new(WorldBuilder::model::<M>));
        let (kind, args) = (M::KIND.to_owned(), encode(args));
        self.children.push(Child { name: name.to_owned(), kind, args, precedence });
        self
    }

    /// Lets clients on random machines call `name`, on average once per `every`.
    ///
    /// `draw` creates the messages. They must depend on its random source alone, or two runs of one
    /// seed differ.
    #[must_use]
    pub fn calls<M: Model>(
        mut self,
        name: &str,
        every: Duration,
        draw: impl Fn(&mut Random) -> M::Message + 'static,
    ) -> Self
    where
        M::Message: fmt::Debug,
    {
        let say = |payload: &[u8]| match decode::<M::Message>(payload) {
            Ok(message) => format!("{message:?}"),
            Err(_) => "a message of another type".to_owned(),
        };
        self.formatters.insert(name.to_owned(), say);
        let draw = Box::new(move |random: &mut Random| encode(&draw(random)));
        self.clients.push(Client { name: name.to_owned(), every, draw });
        self
    }

    /// Adds faults of one kind at random machines and links, on average once per `every`.
    #[must_use]
    pub fn random_fault(mut self, random_fault: RandomFault, every: Duration) -> Self {
        self.random_faults.push((random_fault, every));
        self
    }

    /// Adds the faults of `profile`, drawn anew for each seed.
    ///
    /// [`Profile::Full`] draws random faults. Other profiles run a schedule that targets one
    /// promise. The profile sets the number of machines and the network, and adds its own users and
    /// children.
    #[must_use]
    pub fn profile(self, profile: Profile) -> Self {
        Self { profile: Some(profile), ..self }
    }

    /// Injects `fault` at the time `after`, in each run.
    #[must_use]
    pub fn at(mut self, after: Duration, fault: Fault) -> Self {
        self.scheduled_faults.push((after, fault));
        self
    }

    /// Sets the rule that selects the winner of a conflict: your own, or one of Ordu's. By default
    /// the oldest process wins.
    #[must_use]
    pub fn conflict_rule(mut self, rule: impl Into<Rule>) -> Self {
        let rule = rule.into();
        self.configure.push(Box::new(move |builder| builder.conflict_rule(rule.clone())));
        self
    }

    /// Adds an expectation that every run must meet.
    #[must_use]
    pub fn expect(mut self, expectation: Expectation) -> Self {
        self.expectations.push(expectation);
        self
    }

    /// Sets the maximum number of runs that shrink a failure. Default: 400.
    #[must_use]
    pub fn shrink_runs(self, shrink_runs: usize) -> Self {
        Self { shrink_runs, ..self }
    }

    /// Runs the simulation on every seed, and on the first seed twice to check determinism.
    ///
    /// # Panics
    ///
    /// Panics if an expectation fails, with the counterexample that [`Simulation::check`] returns.
    #[track_caller]
    pub fn run(self) -> Summary {
        match self.check() {
            Ok(summary) => summary,
            Err(counterexample) => panic!("{counterexample}"),
        }
    }

    /// Runs the simulation as [`Simulation::run`] does, and returns the failure.
    ///
    /// # Errors
    ///
    /// Returns the first counterexample, after shrinking it.
    ///
    /// # Panics
    ///
    /// Panics if the simulation is invalid, for instance if a fault names a machine that does not
    /// exist.
    pub fn check(&self) -> Result<Summary, Box<Counterexample>> {
        let mut summary = Summary::default();
        for (count, seed) in seeds(self.seeds).enumerate() {
            let plan = self.plan(seed);
            plan.check().unwrap_or_else(|wrong| panic!("invalid simulation: {wrong}"));
            let report = run_simulation(self, &plan);
            if let Some(failure) = Failure::of(&plan, &report, "") {
                return Err(Box::new(self.counterexample(seed, failure)));
            }
            if count == 0 {
                self.repeat(&plan, &report)?;
            }
            summary.marks.add(&report.marks);
            summary.tally.add(&report.tally);
        }
        Ok(summary)
    }

    /// Runs `plan` again and checks that the trace is the same.
    fn repeat(&self, plan: &Plan, report: &Report) -> Result<(), Box<Counterexample>> {
        let again = run_simulation(self, plan);
        if again.trace_hash == report.trace_hash {
            return Ok(());
        }
        let violation = Violation {
            class: Class::NonDeterminism,
            promise: "runs of one seed are equal".to_owned(),
            reason: "the second run differs: a model or a client depends on more than its inputs"
                .to_owned(),
            at_us: 0,
        };
        let tail = again.tail.lines().map(str::to_owned).collect();
        let found = (plan.seed, violation.clone());
        Err(Box::new(Counterexample::new(found, plan, (violation, plan, tail), &self.formatters)))
    }

    fn counterexample(&self, seed: u64, failure: Failure) -> Counterexample {
        let small = shrink_with(&failure, self.shrink_runs, &|plan| run_simulation(self, plan));
        let found = (seed, failure.violation);
        let Failure { violation, plan, tail, .. } = small;
        Counterexample::new(found, &failure.plan, (violation, &plan, tail), &self.formatters)
    }

    /// Applies the user's configuration to a world.
    pub(super) fn configure(&self, builder: WorldBuilder) -> WorldBuilder {
        self.configure.iter().fold(builder, |builder, configure| configure(builder))
    }

    /// Returns the plan for `seed`.
    fn plan(&self, seed: u64) -> Plan {
        let mut random = Random::new(seed ^ 0x0072_6163_6b65);
        let end_ms = ms(self.duration).max(1);
        let mut plan = match self.profile {
            Some(profile) => {
                let mut plan = Plan::draw(seed, Some(profile));
                plan.steps.retain(|step| step.at_ms < end_ms);
                plan
            }
            None => Plan {
                seed,
                profile: Profile::Full,
                tampers: Vec::new(),
                tampers_ms: 0,
                setup: Setup {
                    hosts: self.machines,
                    network: self.network.clone(),
                    gains_ppm: vec![0; usize::from(self.machines)],
                    tuning: Tuning::usual(),
                    unsupported: Vec::new(),
                },
                steps: Vec::new(),
                ends_ms: end_ms,
                ending: Ending { core: Vec::new(), others: Fate::Heal },
            },
        };
        let hosts = plan.setup.hosts;
        plan.ends_ms = end_ms;
        plan.ending = Ending { core: (1..=hosts).map(Host::new).collect(), others: Fate::Heal };
        for (random_fault, every) in &self.random_faults {
            plan.steps.extend(random_fault.draw(hosts, ms(*every).max(1), end_ms, &mut random));
        }
        for (after, fault) in &self.scheduled_faults {
            assert!(
                ms(*after) < end_ms,
                "{fault:?} at {after:?} is after the end of the simulation"
            );
            let action = Action::Fault(fault.clone());
            plan.steps.push(Step { at_ms: ms(*after), action });
        }
        for client in &self.clients {
            plan.steps.extend(client.draw(hosts, end_ms, &mut random));
        }
        plan.steps.sort_by_key(|step| step.at_ms);
        plan
    }
}

impl Client {
    fn draw(&self, hosts: u16, end_ms: u64, random: &mut Random) -> Vec<Step> {
        let every_ms = ms(self.every).max(1);
        let mut steps = Vec::new();
        let mut at_ms = random.below(2 * every_ms);
        while at_ms < end_ms {
            let host = u16::try_from(1 + random.below(u64::from(hosts)))
                .expect("machine numbers fit into u16");
            let client_request =
                ClientRequest::Message { name: self.name.clone(), payload: (self.draw)(random) };
            steps.push(Step {
                at_ms,
                action: Action::ClientRequest { host: Host::new(host), client_request },
            });
            at_ms += 1 + random.below(2 * every_ms);
        }
        steps
    }
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).expect("durations fit into u64 milliseconds")
}
