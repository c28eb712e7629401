//! Runs many seeds, in sequence and in parallel.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::marks::Marks;
use crate::plan::{Plan, ProfileChoice};
use crate::run::{Tally, run};
use crate::verdict::{Verdict, Violation};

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
    let shared = Mutex::new((0, SoakSummary::default()));
    let lock = || shared.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let work = || {
        loop {
            let place = {
                let mut shared = lock();
                shared.0 += 1;
                shared.0 - 1
            };
            let Some(plan) = plans.get(place) else { return };
            let report = run(plan);
            let (_, summary) = &mut *lock();
            summary.tally.add(&report.tally);
            summary.marks.add(&report.marks);
            if let Verdict::Failed(violation) = report.verdict {
                let place = u64::try_from(place).expect("the index fits into 64 bits");
                summary.failures.insert(place, violation);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(work);
        }
    });
    let mut summary = lock().1.clone();
    summary.wall_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    summary
}

/// The state that the jobs of a soak share.
struct Shared {
    next: u64,
    /// Finished seeds at or above `summary.next_seed`.
    done: BTreeMap<u64, ()>,
    summary: SoakSummary,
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
    let summary = SoakSummary { next_seed: first, ..before };
    let shared = Mutex::new(Shared { next: first, done: BTreeMap::new(), summary });
    let shared = &shared;
    let lock = || shared.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let take = || {
        let mut shared = lock();
        let is_late = options.time_limit.is_some_and(|time_limit| time_limit <= began.elapsed());
        let is_over = is_late || options.failures_max <= shared.summary.failures.len();
        let seed = shared.next;
        (seed < options.seeds.end && !is_over).then(|| {
            shared.next += 1;
            seed
        })
    };
    let work = || {
        while let Some(seed) = take() {
            let report = run(&Plan::draw(seed, options.choice.profile(seed)));
            let mut shared = lock();
            let Shared { done, summary, .. } = &mut *shared;
            summary.tally.add(&report.tally);
            summary.marks.add(&report.marks);
            if let Verdict::Failed(violation) = report.verdict {
                summary.failures.insert(seed, violation);
            }
            done.insert(seed, ());
            while done.remove(&summary.next_seed).is_some() {
                summary.next_seed += 1;
            }
            let elapsed = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
            summary.wall_ms = wall_ms_before + elapsed;
            progress(summary);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..options.jobs.max(1) {
            scope.spawn(work);
        }
    });
    lock().summary.clone()
}
