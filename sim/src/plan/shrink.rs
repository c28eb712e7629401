//! Shrinks failures to fewer steps, machines and kinds of faults.
//!
//! A smaller candidate plan is accepted if it breaks the same promise, no matter when. Removing a
//! step changes the random choices in the rest of the run, which can hide the failure by chance, so
//! each candidate is tried with several seeds. Source of the step reduction: Zeller and
//! Hildebrandt, "Simplifying and Isolating Failure-Inducing Input", TSE 2002.

use crate::base::host::Host;
use crate::base::network::Network;
use crate::base::verdict::{Class, Violation};
use crate::plan::{Ending, Fate, Plan, Profile, Tuning};

/// The number of seeds for each candidate.
const SEEDS: u64 = 3;
/// How long a plan continues after the violation, in milliseconds. Later steps cannot have caused
/// it.
const AFTER_MS: u64 = 1_000;

/// A plan that breaks a promise, along with a tier-specific record of the run.
pub(crate) struct FailedRun<T> {
    pub(crate) plan: Plan,
    pub(crate) violation: Violation,
    pub(crate) record: T,
}

/// Returns the smallest failure found in at most `runs_max` calls of `run`.
pub(crate) fn shrink_with<T>(
    failure: FailedRun<T>,
    runs_max: usize,
    run: &dyn Fn(Plan) -> Option<FailedRun<T>>,
) -> FailedRun<T> {
    let mut shrinking = Shrinking { run, best: failure, runs_left: runs_max };
    shrinking.drop_later_steps();
    loop {
        let before = shrinking.best.plan.clone();
        shrinking.drop_steps();
        shrinking.drop_tampers();
        shrinking.drop_hosts();
        shrinking.reset_settings();
        shrinking.shorten_gaps();
        if shrinking.best.plan == before || shrinking.runs_left == 0 {
            return shrinking.best;
        }
    }
}

struct Shrinking<'r, T> {
    run: &'r dyn Fn(Plan) -> Option<FailedRun<T>>,
    best: FailedRun<T>,
    runs_left: usize,
}

impl<T> Shrinking<'_, T> {
    /// Applies `change` to the best plan so far, and keeps the result if it still breaks the same
    /// promise. Returns whether the change was kept.
    fn try_change(&mut self, change: impl FnOnce(&mut Plan)) -> bool {
        let mut candidate = self.best.plan.clone();
        change(&mut candidate);
        if candidate == self.best.plan {
            return true;
        }
        if candidate.check().is_err() {
            return false;
        }
        for more in 0..SEEDS {
            if self.runs_left == 0 {
                return false;
            }
            self.runs_left -= 1;
            let plan = Plan { seed: candidate.seed.wrapping_add(more), ..candidate.clone() };
            if let Some(found) = (self.run)(plan)
                && found.violation.breaks_same_promise(&self.best.violation)
            {
                self.best = found;
                return true;
            }
        }
        false
    }

    fn drop_later_steps(&mut self) {
        let at_ms = self.best.violation.at_us / 1_000 + AFTER_MS;
        // Liveness is only checked at the end of a run, so those plans cannot be truncated.
        if self.best.violation.class != Class::Liveness && at_ms < self.best.plan.ends_ms {
            self.try_change(|plan| {
                plan.steps.retain(|step| step.at_ms <= at_ms);
                plan.ends_ms = at_ms;
            });
        }
    }

    /// Drops sequences of steps, long ones first.
    fn drop_steps(&mut self) {
        let mut length = self.best.plan.steps.len().div_ceil(2);
        while length > 0 && 0 < self.runs_left {
            let mut from = 0;
            while from < self.best.plan.steps.len() {
                let to = (from + length).min(self.best.plan.steps.len());
                if !self.try_change(|plan| drop(plan.steps.drain(from..to))) {
                    from = to;
                }
            }
            length /= 2;
        }
    }

    fn drop_tampers(&mut self) {
        for place in (0..self.best.plan.tampers.len()).rev() {
            self.try_change(|plan| _ = plan.tampers.remove(place));
        }
    }

    fn drop_hosts(&mut self) {
        for number in (1..=self.best.plan.setup.hosts).rev() {
            self.try_change(|plan| plan.remove_host(Host::new(number)));
        }
    }

    /// Resets the network, the clocks, the tuning and the ending to their defaults.
    fn reset_settings(&mut self) {
        self.try_change(|plan| plan.setup.network = Network::lan());
        self.try_change(|plan| plan.setup.gains_ppm.clear());
        self.try_change(|plan| plan.setup.tuning = Tuning::usual());
        self.try_change(|plan| {
            plan.ending = Ending { core: plan.hosts().collect(), others: Fate::Heal }
        });
        if self.best.plan.profile == Profile::EdgeTiming {
            self.try_change(|plan| plan.profile = Profile::Full);
        }
    }

    fn shorten_gaps(&mut self) {
        for most_ms in [15_000, 5_000, 1_000] {
            let shorten = |plan: &mut Plan| {
                let mut taken_ms = 0;
                let mut last_ms = 0;
                for step in &mut plan.steps {
                    taken_ms += (step.at_ms - last_ms).saturating_sub(most_ms);
                    last_ms = step.at_ms;
                    step.at_ms -= taken_ms;
                }
                plan.ends_ms -= taken_ms + plan.ends_ms.saturating_sub(last_ms + most_ms);
            };
            if !self.try_change(shorten) {
                return;
            }
        }
    }
}
