//! Soak testing: runs a range of seeds on several threads, and sums up the results.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ordu_sim::Violation;
use ordu_sim::internal::locked;

use crate::base::verdict::Verdict;
use crate::plan::{Plan, ProfileChoice};
use crate::run::coverage::{Check, Coverage};
use crate::run::{Report, Tally, replay, run};

/// One seed in this many runs twice, to check that its run is deterministic (`S31`).
const REPEAT_ONE_IN: u64 = 20;
/// The number of failures after which no further run starts.
const FAILURES_MAX: usize = 20;
/// The number of runs from which each check must have applied.
const COVERING_RUNS: u64 = 300;
/// Such a soak continues up to so many runs while a check has not applied. The rarest check applies
/// in about one run in four hundred, so it misses all of them less than once in a million soaks.
const COVERING_RUNS_MAX: u64 = 6_000;

/// The options of a soak.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SoakOptions {
    /// The seeds to run.
    pub seeds: Range<u64>,
    /// The profiles of the runs.
    pub choice: ProfileChoice,
    /// The number of parallel runs.
    pub jobs: usize,
}

/// The results of a soak so far.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct SoakSummary {
    /// Counts of what happened.
    pub tally: Tally,
    /// How often each check has applied.
    pub coverage: Coverage,
    /// The failed seeds, and their violations.
    pub failures: BTreeMap<u64, Violation>,
    /// The wall-clock time of the soak.
    pub elapsed: Duration,
}

impl SoakSummary {
    fn add(&mut self, seed: u64, report: Report) {
        self.tally.add(&report.tally);
        self.coverage.add(&report.coverage);
        if let Verdict::Failed(violation) = report.verdict {
            self.failures.insert(seed, violation);
        }
    }

    /// Returns the checks that have never applied, although a soak of `choice` with so many runs
    /// must reach each. A short soak, or one of a single profile, need not.
    pub fn dead_checks(&self, choice: ProfileChoice) -> Vec<Check> {
        let is_mixed = matches!(choice, ProfileChoice::Any | ProfileChoice::Small);
        let must_cover = is_mixed && COVERING_RUNS <= self.tally.runs;
        self.coverage.dead().filter(|_| must_cover).collect()
    }

    /// Returns the number of runs per wall-clock second.
    pub fn seeds_per_second(&self) -> f64 {
        self.tally.runs as f64 / self.elapsed.as_secs_f64().max(0.001)
    }

    /// Returns the virtual time of all runs, in hours.
    pub fn simulated_hours(&self) -> f64 {
        self.tally.virtual_ms as f64 / 3_600_000.0
    }
}

/// Runs the seeds of `options`, and calls `progress` after each run.
///
/// The soak continues after a failure, until it has twenty of them. It takes further seeds while it
/// has [dead checks](SoakSummary::dead_checks), so that none of these is a matter of chance.
pub fn soak(options: &SoakOptions, progress: impl Fn(&SoakSummary) + Sync) -> SoakSummary {
    let began = Instant::now();
    let summary = Mutex::new(SoakSummary::default());
    let seeds = Mutex::new(options.seeds.start..u64::MAX);
    let next_seed = || {
        let seed = locked(&seeds).next()?;
        let summary = locked(&summary);
        let is_searching = || {
            seed - options.seeds.start < COVERING_RUNS_MAX
                && !summary.dead_checks(options.choice).is_empty()
        };
        let is_due = seed < options.seeds.end || is_searching();
        (is_due && summary.failures.len() < FAILURES_MAX).then_some(seed)
    };
    let work = || {
        while let Some(seed) = next_seed() {
            let plan = Plan::draw(seed, options.choice);
            let report =
                if seed.is_multiple_of(REPEAT_ONE_IN) { replay(&plan) } else { run(&plan) };
            let mut summary = locked(&summary);
            summary.add(seed, report);
            summary.elapsed = began.elapsed();
            progress(&summary);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..options.jobs.max(1) {
            scope.spawn(work);
        }
    });
    locked(&summary).clone()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Profile;

    #[test]
    fn only_a_large_and_mixed_soak_must_apply_each_check() {
        let dead = |runs, choice| {
            let tally = Tally { runs, ..Tally::default() };
            SoakSummary { tally, ..SoakSummary::default() }.dead_checks(choice).len()
        };
        assert_eq!(dead(COVERING_RUNS, ProfileChoice::Any), Check::all().count());
        assert_eq!(dead(COVERING_RUNS - 1, ProfileChoice::Any), 0);
        assert_eq!(dead(COVERING_RUNS, ProfileChoice::One(Profile::NoFaults)), 0);
    }
}
