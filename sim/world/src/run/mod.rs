//! Runs a plan, from the start of the cluster to the verdict.
//!
//! Every run has the same phases. First the cluster forms on a healthy network. Then the plan's
//! faults and requests are applied, and every safety promise is checked at every step. At the end,
//! a subset of the machines, called the core, is repaired, while the others keep the plan's final
//! fault. The core must converge in time, and stay converged.

mod digests;
mod ending;
mod tally;
pub(crate) mod tier;

use std::io::{self, Write};
use std::pin::pin;
use std::sync::mpsc;
use std::task::{Context, Poll, Waker};

use ordu_core::Time;
use ordu_sim::internal::catch_silently;
use ordu_sim::{Class, Violation};

use crate::base::trace::Listener;
use crate::base::verdict::Verdict;
use crate::invariants::marks::Marks;
use crate::plan::Plan;
use crate::run::ending::Finale;
pub use crate::run::tally::Tally;
use crate::run::tier::PlanRun;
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
    /// The sometimes-assertions that the run reached.
    pub marks: Marks,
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
    let first = run(plan);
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
    let outcome = catch_silently(|| {
        run.form_cluster(plan);
        let core = at_once(run.execute(plan));
        Finale { plan, world: &mut run.world }.check(core, &mut converged_after);
    });
    let world = run.world;
    let violation = outcome.err().map(|panic| {
        let broken = world.timeline.take_violation();
        broken.unwrap_or_else(|| Violation::new(Class::Panic, "S29", panic, world.now()))
    });
    let report = Report {
        verdict: violation.map_or(Verdict::Passed, Verdict::Failed),
        trace_hash: world.trace_hash(),
        marks: world.marks(),
        tally: Tally::of(&world, converged_after),
        tail: world.tail(),
    };
    (report, world)
}

/// Runs an interpreter's future to completion with a single poll. That is enough because a world
/// never returns `Pending`, and reports failures by panicking.
pub(crate) fn at_once<T>(work: impl Future<Output = Result<T, Violation>>) -> T {
    let Poll::Ready(Ok(output)) = pin!(work).poll(&mut Context::from_waker(Waker::noop())) else {
        unreachable!("a world neither waits nor returns an error")
    };
    output
}
