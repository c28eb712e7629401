//! Shrinks the failures of worlds to fewer steps, machines and kinds of faults.

use ordu_sim::Class;
use ordu_sim::internal::{FailedRun, shrink_with};

use crate::plan::Plan;
use crate::run::{replay, run};
use crate::search::failure::Failure;

/// Returns the smallest failure found in 1,000 runs that breaks the same promise as `failure`.
///
/// The limit counts runs instead of time, so the result is the same on every machine.
pub fn shrink(failure: &Failure) -> Failure {
    // Only a second run can show that a plan is not deterministic.
    let check = if failure.violation.class == Class::NonDeterminism { replay } else { run };
    let attempt = |plan: Plan| Failure::of(&plan, &check(&plan), &failure.commit).map(failed_run);
    let smallest = shrink_with(failed_run(failure.clone()), 1_000, &attempt).record;
    Failure { seed: failure.seed, steps_before: failure.steps_before, ..smallest }
}

fn failed_run(record: Failure) -> FailedRun<Failure, Plan> {
    FailedRun { plan: record.plan.clone(), violation: record.violation.clone(), record }
}
