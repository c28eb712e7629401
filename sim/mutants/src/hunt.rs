//! Runs jobs against the bugs that are still alive, on several threads.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread;

use anyhow::Result;

use crate::bug::Bugs;
use crate::draw::CORE;
use crate::job::{Job, Limits, Outcome, Verdict};
use crate::journal::Journal;
use crate::programs::Program;
use crate::search::{Trial, search};

/// The bugs under test, and what is known about them.
pub(crate) struct Hunt<'a> {
    pub(crate) bugs: &'a Bugs,
    pub(crate) scratch: PathBuf,
    pub(crate) journal: Mutex<Journal>,
}

/// The processor seconds of a job, and how they were measured.
pub(crate) enum Cost {
    WithBugs(f64),
    WithoutBugs(f64),
}

impl Hunt<'_> {
    pub(crate) fn journal(&self) -> MutexGuard<'_, Journal> {
        lock(&self.journal)
    }

    /// Returns the living bugs that `program` contains.
    pub(crate) fn living(&self, program: &Program) -> Vec<usize> {
        let journal = self.journal();
        let has_shards = !program.has_only_the_core();
        let contained = self.bugs.iter().filter(|(_, bug)| has_shards || bug.sources() == CORE);
        let numbers = contained.map(|(number, _)| *number);
        numbers.filter(|number| !journal.kills.contains_key(number)).collect()
    }

    /// Returns whether `job` has yet to run, and can still kill a bug.
    pub(crate) fn needs(&self, job: &Job) -> bool {
        let is_finished = self.journal().finished.contains_key(&job.name);
        !is_finished && !self.living(job.program).is_empty()
    }

    /// Runs `job` without any bug.
    pub(crate) fn baseline(&self, job: &Job) -> Result<Outcome> {
        job.run(&[], Limits::GENEROUS, &self.scratch)
    }

    /// Runs `job` with all living bugs at once, and looks for the culprits if that fails. `limits`
    /// is a guess: a job that honestly takes longer only needs an additional run.
    pub(crate) fn examine(&self, layer: &str, job: &Job, limits: Limits) -> Result<Cost> {
        let outcome = job.run(&self.living(job.program), limits, &self.scratch)?;
        if outcome.verdict == Verdict::Passed {
            self.journal().observe(&outcome)?;
            return Ok(Cost::WithBugs(outcome.processor_seconds));
        }
        let baseline = self.baseline(job)?;
        self.find_culprits(layer, job, &baseline)?;
        Ok(Cost::WithoutBugs(baseline.processor_seconds))
    }

    /// Kills the bugs with which `job` fails, given its run without any bug.
    pub(crate) fn find_culprits(&self, layer: &str, job: &Job, baseline: &Outcome) -> Result<()> {
        if let Some(reason) = baseline.verdict.failure() {
            return self.journal().ignore(&job.name, reason);
        }
        self.journal().observe(baseline)?;
        // A run with one bug equals the baseline until that bug acts, so no other can fail alone.
        let mut suspects = self.living(job.program);
        suspects.retain(|bug| baseline.acted.contains(bug));
        search(
            &Examination { hunt: self, layer, job, limits: job.limits_after(baseline) },
            suspects,
        )
    }
}

/// The search for the culprits of one job.
struct Examination<'a> {
    hunt: &'a Hunt<'a>,
    layer: &'a str,
    job: &'a Job<'a>,
    limits: Limits,
}

impl Trial for Examination<'_> {
    fn is_alive(&self, bug: usize) -> bool {
        !self.hunt.journal().kills.contains_key(&bug)
    }

    fn run(&self, bugs: &[usize]) -> Result<Outcome> {
        self.job.run(bugs, self.limits, &self.hunt.scratch)
    }

    fn convict(&self, bug: usize, failure: &str) -> Result<()> {
        // A test that uses real time can fail because the machine is busy, so it must fail twice.
        if !self.job.program.is_deterministic() && self.run(&[bug])?.verdict == Verdict::Passed {
            return Ok(());
        }
        let mut journal = self.hunt.journal();
        if !journal.kills.contains_key(&bug) {
            let cause = format!("{} ({failure})", self.job.name);
            println!("{bug:4} is killed by {cause}");
            journal.kill(bug, self.layer, &cause)?;
        }
        Ok(())
    }
}

/// Calls `work` for each item on `threads` threads, and stops at the first error. An item is taken
/// only when a thread is free, so the iterator can depend on the results so far.
pub(crate) fn in_parallel<T>(
    threads: usize,
    items: impl Iterator<Item = T> + Send,
    work: impl Fn(T) -> Result<()> + Sync,
) -> Result<()> {
    let items = Mutex::new(items);
    let has_failed = AtomicBool::new(false);
    let next = || if has_failed.load(Ordering::Relaxed) { None } else { lock(&items).next() };
    let worker = || {
        let result = std::iter::from_fn(next).try_for_each(&work);
        result.inspect_err(|_| has_failed.store(true, Ordering::Relaxed))
    };
    thread::scope(|scope| {
        let workers = Vec::from_iter((0..threads).map(|_| scope.spawn(worker)));
        workers.into_iter().try_for_each(|worker| worker.join().expect("no worker panics"))
    })
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread panics while it holds a lock")
}
