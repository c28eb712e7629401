//! Soak testing: runs a range of seeds on several threads, and sums up the results.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ordu_sim::Violation;
use ordu_sim::internal::locked;
use serde::{Deserialize, Serialize};

use crate::base::verdict::Verdict;
use crate::invariants::marks::Marks;
use crate::plan::{Plan, ProfileChoice};
use crate::run::{Report, Tally, replay, run};

/// One seed in this many runs twice, to check that its run is deterministic (`S31`).
const REPEAT_ONE_IN: u64 = 7;

/// The options of a soak.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SoakOptions {
    /// The seeds to run.
    pub seeds: Range<u64>,
    /// The profiles of the runs.
    pub choice: ProfileChoice,
    /// The number of parallel runs.
    pub jobs: usize,
    /// The wall-clock time after which no run starts.
    pub time_limit: Option<Duration>,
    /// The number of failures after which no run starts.
    pub failures_max: usize,
}

/// The results of a soak so far. A saved summary lets a soak resume.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct SoakSummary {
    /// Counts of what happened.
    pub tally: Tally,
    /// How many runs reached each sometimes-assertion.
    pub marks: Marks,
    /// The failed seeds, and their violations.
    pub failures: BTreeMap<u64, Violation>,
    /// The lowest seed that has not finished.
    pub next_seed: u64,
    /// The wall-clock time of the soak, in milliseconds.
    pub wall_ms: u64,
}

impl SoakSummary {
    fn add(&mut self, key: u64, report: Report) {
        self.tally.add(&report.tally);
        self.marks.add(&report.marks);
        if let Verdict::Failed(violation) = report.verdict {
            self.failures.insert(key, violation);
        }
    }

    /// Returns the number of runs per wall-clock second.
    pub fn seeds_per_second(&self) -> f64 {
        self.tally.runs as f64 * 1_000.0 / self.wall_ms.max(1) as f64
    }

    /// Returns the virtual time of all runs, in hours.
    pub fn simulated_hours(&self) -> f64 {
        self.tally.virtual_ms as f64 / 3_600_000.0
    }
}

/// Runs `plans`, `jobs` of them in parallel. The keys of the failures are indices of `plans`.
pub fn run_all(plans: &[Plan], jobs: usize) -> SoakSummary {
    let began = Instant::now();
    let summary = Mutex::new(SoakSummary::default());
    in_parallel((0..).zip(plans), jobs, |(place, plan)| {
        let report = run(plan);
        locked(&summary).add(place, report);
    });
    SoakSummary { wall_ms: elapsed_ms(began), ..locked(&summary).clone() }
}

/// Calls `work` for each of `items`, in their order, on up to `jobs` threads.
fn in_parallel<T>(items: impl Iterator<Item = T> + Send, jobs: usize, work: impl Fn(T) + Sync) {
    let items = Mutex::new(items);
    let next = || locked(&items).next();
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| std::iter::from_fn(next).for_each(&work));
        }
    });
}

fn elapsed_ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Runs the seeds of `options`, and resumes from `before` if there is one. Calls `progress` after
/// each run.
///
/// The soak continues after a failure, up to the limit in `options`. The summary contains all
/// failures.
pub fn soak(
    options: &SoakOptions,
    before: Option<SoakSummary>,
    progress: impl Fn(&SoakSummary) + Sync,
) -> SoakSummary {
    let began = Instant::now();
    let before = before.unwrap_or_default();
    let wall_ms_before = before.wall_ms;
    let first = before.next_seed.max(options.seeds.start);
    // The set contains the finished seeds above `next_seed`.
    let shared = Mutex::new((SoakSummary { next_seed: first, ..before }, BTreeSet::new()));
    let seeds = (first..options.seeds.end).take_while(|_| {
        options.time_limit.is_none_or(|time_limit| began.elapsed() < time_limit)
            && locked(&shared).0.failures.len() < options.failures_max
    });
    in_parallel(seeds, options.jobs, |seed| {
        let plan = Plan::draw(seed, options.choice.profile(seed));
        let report = if seed.is_multiple_of(REPEAT_ONE_IN) { replay(&plan) } else { run(&plan) };
        let (summary, done) = &mut *locked(&shared);
        summary.add(seed, report);
        done.insert(seed);
        while done.remove(&summary.next_seed) {
            summary.next_seed += 1;
        }
        summary.wall_ms = wall_ms_before + elapsed_ms(began);
        progress(summary);
    });
    locked(&shared).0.clone()
}
