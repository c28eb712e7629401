//! Runs your own shell of a [`Driver`](ordu_core::driver::Driver) under madsim.
//!
//! A [`ShellSimulation`] calls your function once for each start of a node, on a simulated
//! [`Machine`]. `Instant`, `SystemTime` and `RandomState` follow the simulation there. Threads and
//! real sockets do not work: use the connections of the machine, or the tasks and sockets of
//! madsim. The page "Testing a shell" of the guide has an example.
//!
//! An [`EmbeddedNode`] runs your shell in a cluster of ordinary nodes instead.

mod checker;
mod machine;
mod machines;
mod mixed;
mod run;

use std::sync::Arc;

use ordu_conformance::{ContractViolation, TestApp};
use ordu_core::{Config, Time};

use crate::base::seeds::seeds;
use crate::base::verdict::{Class, Violation};
use crate::embedding::machines::{Machines, ShellFn};
use crate::kit::Counterexample;
use crate::plan::Plan;
use crate::plan::shrink::{FailedRun, shrink_with};
use crate::shell::simulation::{Log, first_difference, simulate, simulate_quietly};

pub use crate::embedding::machine::Machine;
pub use crate::embedding::mixed::EmbeddedNode;

const SHRINK_RUNS: usize = 30;

/// Tests a shell on virtual time.
pub struct ShellSimulation {
    shell: Arc<ShellFn>,
}

impl ShellSimulation {
    /// Takes the function that runs one node until it stops.
    pub fn new<F: Future<Output = ()> + 'static>(
        shell: impl Fn(Config, TestApp, Machine) -> F + Send + Sync + 'static,
    ) -> Self {
        Self { shell: Arc::new(move |config, app, machine| Box::pin(shell(config, app, machine))) }
    }

    /// Runs the suite of [`ordu_conformance`].
    ///
    /// # Errors
    ///
    /// Returns the first obligation that the shell violates.
    ///
    /// # Panics
    ///
    /// Panics if the shell does.
    pub fn check_contract(&self) -> Result<(), ContractViolation> {
        simulate(seeds(1).start, async |_| {
            ordu_conformance::check(&mut Machines::new(Arc::clone(&self.shell))).await
        })
    }

    /// Runs one cluster with random faults for each of [`seeds(count)`](seeds).
    ///
    /// Three nodes run six children, half of them under leases, and call them 20 times a second.
    /// For a minute, the network splits, and nodes freeze, crash and leave. Node `n1` never stops,
    /// so that the cluster keeps its children. Then all faults end. Each run checks these
    /// promises, by what processes and callers observe:
    ///
    /// | promise | what must hold |
    /// |---|---|
    /// | S17 | No node runs two processes of one child. |
    /// | S18, S19 | An exclusive child runs only under its lease, and never twice. |
    /// | S45 | No message is handled twice, and a node's one-way messages stay in order. |
    /// | S46 | Each call ends by its deadline, unless its node freezes or stops. |
    /// | S48 | A final state reaches a process, unless its node reports the loss, or crashes. |
    /// | S53 | No process handles a call that has failed as safe to retry. |
    /// | L6, L10 | In the end, each child runs once and answers, and all nodes converge. |
    /// | S29, S31 | Nothing panics, and the first run and a failed one repeat from their seeds. |
    /// | obligation | No driver reports an unmet obligation. |
    ///
    /// A report names the broken promise by the label in the first column. If several copies of a
    /// child hand over their states at once, a reported loss of one state can hide the loss of the
    /// others.
    ///
    /// # Errors
    ///
    /// Returns the first failure, with its seed and with as few faults as could be found.
    pub fn random_faults(&self, count: u64) -> Result<(), Box<Counterexample>> {
        for seed in seeds(count) {
            let plan = run::draw(seed);
            let mut trial = self.trial(&plan);
            if trial.violation.is_some() || seed == seeds(count).start {
                trial = self.repeat(&plan, trial);
            }
            let Some(mut failure) = trial.into_failure(plan.clone()) else { continue };
            if failure.violation.class != Class::NonDeterminism {
                let attempt = |plan| self.trial(&plan).into_failure(plan);
                failure = shrink_with(failure, SHRINK_RUNS, &attempt);
            }
            return Err(Box::new(Counterexample::of_log(&plan, failure)));
        }
        Ok(())
    }

    /// Runs `plan` again and returns `first`, marked as nondeterministic if the logs differ.
    fn repeat(&self, plan: &Plan, mut first: ShellTrial) -> ShellTrial {
        if let Some((a, b)) = first_difference(&first.log, &self.trial(plan).log) {
            let reason = format!("two runs of one seed differ:\n{a}\n{b}");
            let violation = Violation::new(Class::NonDeterminism, "S31", reason, Time::ZERO);
            first.violation = Some(violation);
        }
        first
    }

    fn trial(&self, plan: &Plan) -> ShellTrial {
        let log = Log::default();
        let body = async || run::run(plan, Machines::new(Arc::clone(&self.shell)), &log).await;
        let result = simulate_quietly(plan.seed, &log, body).unwrap_or_else(|panic| {
            Err(Violation::new(Class::Panic, "S29", panic, Time::from_millis(plan.ends_ms)))
        });
        ShellTrial { violation: result.err(), log: log.written() }
    }
}

/// The outcome of one run.
struct ShellTrial {
    violation: Option<Violation>,
    log: Vec<String>,
}

impl ShellTrial {
    fn into_failure(self, plan: Plan) -> Option<FailedRun<Vec<String>>> {
        Some(FailedRun { plan, violation: self.violation?, record: self.log })
    }
}
