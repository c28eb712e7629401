//! Shrinks failures to fewer steps, machines and kinds of faults.
//!
//! A smaller candidate plan is accepted if it breaks the same promise, no matter when. Removing a
//! step changes the random choices in the rest of the run, which can hide the failure by chance, so
//! each candidate is tried with several seeds. Source of the step reduction: Zeller and
//! Hildebrandt, "Simplifying and Isolating Failure-Inducing Input", TSE 2002.

use std::ops::Range;

use crate::base::host::Host;
use crate::base::network::Network;
use crate::base::verdict::{Class, Violation};
use crate::plan::Plan;
use crate::plan::setup::Ending;
use crate::plan::tuning::Tuning;

/// The number of seeds for each candidate.
const SEEDS: u64 = 3;
/// How long a plan continues after the violation, in milliseconds. Later steps cannot have caused
/// it.
const AFTER_MS: u64 = 1_000;

/// A plan that the shrinker can edit.
pub trait Shrinkable: Clone + PartialEq {
    /// Returns whether the plan can be run.
    fn is_valid(&self) -> bool;

    /// Returns the seed of the run.
    fn seed_mut(&mut self) -> &mut u64;

    /// Returns the number of steps.
    fn step_count(&self) -> usize;

    /// Returns the times of the steps, and the time at which the faults end, in milliseconds.
    fn times_mut(&mut self) -> (Vec<&mut u64>, &mut u64);

    /// Removes the steps at `places`.
    fn remove_steps(&mut self, places: Range<usize>);

    /// Returns changes that each remove a machine or reset a setting. The shrinker tries them in
    /// order, and any of them may be rejected.
    fn simplifications(&self) -> Vec<Simplification<Self>>;
}

/// A change that makes a plan simpler.
pub type Simplification<P> = Box<dyn FnOnce(&mut P)>;

impl Shrinkable for Plan {
    fn is_valid(&self) -> bool {
        self.check().is_ok()
    }

    fn seed_mut(&mut self) -> &mut u64 {
        &mut self.seed
    }

    fn step_count(&self) -> usize {
        self.steps.len()
    }

    fn times_mut(&mut self) -> (Vec<&mut u64>, &mut u64) {
        (self.steps.iter_mut().map(|step| &mut step.at_ms).collect(), &mut self.ends_ms)
    }

    fn remove_steps(&mut self, places: Range<usize>) {
        self.steps.drain(places);
    }

    fn simplifications(&self) -> Vec<Simplification<Self>> {
        let mut changes: Vec<Simplification<Self>> = Vec::new();
        for host in (1..=self.setup.hosts).rev().map(Host::new) {
            changes.push(Box::new(move |plan| plan.remove_host(host)));
        }
        changes.push(Box::new(|plan| plan.setup.network = Network::lan()));
        changes.push(Box::new(|plan| plan.setup.tuning = Tuning::usual()));
        changes.push(Box::new(|plan| plan.ending = Ending::heal_all(plan.setup.hosts)));
        changes
    }
}

/// A plan that breaks a promise.
pub struct FailedRun<T, P = Plan> {
    /// The plan of the run.
    pub plan: P,
    /// The broken promise.
    pub violation: Violation,
    /// What the tier has recorded of the run.
    pub record: T,
}

/// Returns the smallest failure found in at most `runs_max` calls of `run`.
pub fn shrink_with<T, P: Shrinkable>(
    failure: FailedRun<T, P>,
    runs_max: usize,
    run: &dyn Fn(P) -> Option<FailedRun<T, P>>,
) -> FailedRun<T, P> {
    let mut shrinking = Shrinking { run, best: failure, runs_left: runs_max };
    shrinking.drop_later_steps();
    loop {
        let before = shrinking.best.plan.clone();
        shrinking.drop_steps();
        for change in shrinking.best.plan.simplifications() {
            shrinking.try_change(change);
        }
        shrinking.shorten_gaps();
        if shrinking.best.plan == before || shrinking.runs_left == 0 {
            return shrinking.best;
        }
    }
}

struct Shrinking<'r, T, P> {
    run: &'r dyn Fn(P) -> Option<FailedRun<T, P>>,
    best: FailedRun<T, P>,
    runs_left: usize,
}

impl<T, P: Shrinkable> Shrinking<'_, T, P> {
    /// Applies `change` to the best plan so far, and keeps the result if it still breaks the same
    /// promise. Returns whether the change was kept.
    fn try_change(&mut self, change: impl FnOnce(&mut P)) -> bool {
        let mut candidate = self.best.plan.clone();
        change(&mut candidate);
        if candidate == self.best.plan {
            return true;
        }
        if !candidate.is_valid() {
            return false;
        }
        for more in 0..SEEDS {
            if self.runs_left == 0 {
                return false;
            }
            self.runs_left -= 1;
            let mut plan = candidate.clone();
            let seed = plan.seed_mut();
            *seed = seed.wrapping_add(more);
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
        // Liveness is only checked at the end of a run, so those plans cannot be truncated.
        if self.best.violation.class == Class::Liveness {
            return;
        }
        let last_ms = self.best.violation.at_us / 1_000 + AFTER_MS;
        self.try_change(|plan| {
            let (times_ms, ends_ms) = plan.times_mut();
            if last_ms < *ends_ms {
                *ends_ms = last_ms;
                let kept = times_ms.partition_point(|at_ms| **at_ms <= last_ms);
                plan.remove_steps(kept..plan.step_count());
            }
        });
    }

    /// Drops sequences of steps, long ones first.
    fn drop_steps(&mut self) {
        let mut length = self.best.plan.step_count().div_ceil(2);
        while length > 0 && 0 < self.runs_left {
            let mut from = 0;
            while from < self.best.plan.step_count() {
                let to = (from + length).min(self.best.plan.step_count());
                if !self.try_change(|plan| plan.remove_steps(from..to)) {
                    from = to;
                }
            }
            length /= 2;
        }
    }

    fn shorten_gaps(&mut self) {
        for most_ms in [15_000, 5_000, 1_000] {
            let shorten = |plan: &mut P| {
                let (times_ms, ends_ms) = plan.times_mut();
                let mut taken_ms = 0;
                let mut last_ms = 0;
                for at_ms in times_ms {
                    taken_ms += (*at_ms - last_ms).saturating_sub(most_ms);
                    last_ms = *at_ms;
                    *at_ms -= taken_ms;
                }
                *ends_ms -= taken_ms + ends_ms.saturating_sub(last_ms + most_ms);
            };
            if !self.try_change(shorten) {
                return;
            }
        }
    }
}
