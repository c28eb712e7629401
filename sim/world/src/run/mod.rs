//! Runs a plan, from the start of the cluster to the verdict.
//!
//! Every run has the same phases, and every safety promise is checked at every step of each:
//!
//! 1. The cluster forms on a healthy network, and the [model](crate::model) checks its answers.
//! 2. The plan's faults and requests are applied.
//! 3. A subset of the machines, called the core, is repaired, while the others keep the plan's
//!    final fault. The core must converge in time, and stay converged.
//! 4. All machines are repaired, and the model checks the answers again.
//! 5. All children end, after which the nodes must forget them and become idle.
//! 6. The nodes leave one after the other.

pub(crate) mod coverage;
mod digests;
mod ending;
mod healthy;
mod memory;
mod restrictions;
mod subject;
mod tally;
pub(crate) mod tier;

use std::io::{self, Write};
use std::sync::mpsc;

use ordu_core::Time;
use ordu_sim::internal::catch_silently;
use ordu_sim::{Class, Violation};

use crate::base::coverage::Precondition;
use crate::base::trace::Listener;
use crate::base::verdict::Verdict;
use crate::plan::Plan;
use crate::run::coverage::{Check, Coverage};
use crate::run::ending::Finale;
use crate::run::healthy::HealthyPhases;
pub use crate::run::tally::Tally;
use crate::run::tier::{PlanRun, at_once};
use crate::world::World;

/// How many trace lines a run may be ahead of their consumer.
const TRACE_LINES_MAX: usize = 1_024;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// Whether every promise held.
    pub verdict: Verdict,
    /// A hash of the trace. The same plan and the same code give the same hash.
    pub trace_hash: u64,
    /// How often each check has applied.
    pub coverage: Coverage,
    /// Counts of what happened.
    pub tally: Tally,
    /// The last lines of the trace.
    pub tail: String,
}

/// Runs `plan` with real nodes.
pub fn run(plan: &Plan) -> Report {
    run_watched(plan, None).0
}

/// Runs `plan` twice, and returns the report of the first run. If the runs differ, the verdict is a
/// failure of the class [`NonDeterminism`](Class::NonDeterminism).
pub fn replay(plan: &Plan) -> Report {
    let mut first = run(plan);
    first.coverage.record(Check::Invariant(Precondition::Repetition), 1);
    let second = run(plan);
    let a = first.trace_hash;
    let b = second.trace_hash;
    if a == b {
        return first;
    }
    let reason = format!("two runs of one plan have different trace hashes: {a:016x} and {b:016x}");
    let violation = Violation::new(Class::NonDeterminism, "S31", reason, Time::ZERO);
    Report { verdict: Verdict::Failed(violation), ..first }
}

/// Runs `plan` with real nodes, and writes its trace to `file`.
///
/// # Errors
///
/// Fails if `file` cannot be written.
pub fn run_traced(plan: &Plan, mut file: impl Write) -> io::Result<Report> {
    let (send, lines) = mpsc::sync_channel(TRACE_LINES_MAX);
    std::thread::scope(|scope| {
        let running = scope.spawn(move || {
            // The receiver closes early only after an error.
            let listener: Listener = Box::new(move |line| drop(send.send(line.to_string())));
            run_watched(plan, Some(listener)).0
        });
        lines.into_iter().try_for_each(|line| writeln!(file, "{line}"))?;
        file.flush().map(|()| running.join().expect("a run catches its panics"))
    })
}

/// Runs `plan`, and passes its trace to `listener`. Also returns the final world.
pub(crate) fn run_watched(plan: &Plan, listener: Option<Listener>) -> (Report, World) {
    let mut run = PlanRun::new(plan, listener);
    let mut converged_after = None;
    let mut healthy = HealthyPhases::new(plan, &run.world);
    let outcome = catch_silently(|| {
        run.form_cluster(plan);
        healthy.before_faults(plan, &mut run.world);
        let core = at_once(run.execute(plan)).expect("a world reports a violation by a panic");
        let mut finale = Finale { plan, world: &mut run.world };
        finale.check(core, &mut converged_after);
        if healthy.has_model() {
            finale.repair_all();
            healthy.after_faults(plan, &mut run.world);
        }
    });
    let world = run.world;
    let violation = outcome.err().map(|panic| {
        let broken = world.timeline.take_violation();
        broken.unwrap_or_else(|| Violation::new(Class::Panic, "S29", panic, world.now()))
    });
    let report = Report {
        verdict: violation.map_or(Verdict::Passed, Verdict::Failed),
        trace_hash: world.trace_hash(),
        coverage: Coverage::of_run(&world, healthy.steps()),
        tally: Tally::of(&world, converged_after),
        tail: world.tail(),
    };
    (report, world)
}
