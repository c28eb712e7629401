//! How often each check has applied, in one run or in many.

use std::collections::BTreeMap;
use std::fmt;

use crate::base::coverage::Precondition;
use crate::model::Step;
use crate::world::World;

/// A check that can apply in a run.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Check {
    /// An invariant, or a check of convergence.
    Invariant(Precondition),
    /// A step of the sequential model.
    Model(Step),
}

impl Check {
    /// Iterates over all checks.
    pub fn all() -> impl Iterator<Item = Self> {
        Precondition::ALL.map(Self::Invariant).into_iter().chain(Step::ALL.map(Self::Model))
    }
}

/// Formats the id of the promise, and when the check applies.
impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invariant(precondition) => {
                write!(f, "{:4} {}", precondition.name(), precondition.about())
            }
            Self::Model(step) => write!(f, "S58  {step}: {}", step.about()),
        }
    }
}

/// How often one check has applied.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Applications {
    /// The number of runs in which it has applied.
    pub runs: u64,
    /// How often it has applied, in all these runs.
    pub times: u64,
}

/// How often each check has applied.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Coverage(BTreeMap<Check, Applications>);

impl Coverage {
    /// Returns the coverage of the run of `world`, in which the model has taken `steps`.
    pub(super) fn of_run(world: &World, steps: &[Step]) -> Self {
        let mut coverage = Self::default();
        for check in Check::all() {
            let times = match check {
                Check::Invariant(precondition) => world.timeline.counts().of(precondition),
                Check::Model(step) => steps.iter().filter(|taken| **taken == step).count() as u64,
            };
            coverage.record(check, times);
        }
        coverage
    }

    /// Records that `check` has applied so many `times` in one more run.
    pub(super) fn record(&mut self, check: Check, times: u64) {
        let applications = self.0.entry(check).or_default();
        applications.runs += u64::from(0 < times);
        applications.times += times;
    }

    /// Adds the counts of other runs.
    pub fn add(&mut self, other: &Self) {
        for (check, more) in &other.0 {
            let applications = self.0.entry(*check).or_default();
            applications.runs += more.runs;
            applications.times += more.times;
        }
    }

    /// Returns how often `check` has applied.
    pub fn of(&self, check: Check) -> Applications {
        self.0.get(&check).copied().unwrap_or_default()
    }

    /// Iterates over the checks that have never applied.
    pub fn dead(&self) -> impl Iterator<Item = Check> {
        Check::all().filter(|check| self.of(*check).times == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::promises::promises;

    #[test]
    fn each_promise_has_a_check_that_is_counted() {
        let ids = Vec::from_iter(Check::all().map(|check| check.to_string()));
        let ids = Vec::from_iter(ids.iter().filter_map(|text| text.split(' ').next()));
        for promise in promises() {
            assert!(ids.contains(&promise.id), "{} has no precondition", promise.id);
        }
        for id in ids {
            assert!(promises().iter().any(|promise| promise.id == id), "{id} is no promise");
        }
    }
}
