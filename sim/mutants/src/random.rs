//! The first layer of tests: random runs alone, within a budget of processor time.
//!
//! Its score says how much the simulation finds that nobody has thought of. The tests of whole
//! nodes and drivers get their share of the budget first, and seeds of the world simulator get the
//! rest.

use std::ops::Range;
use std::sync::Mutex;

use anyhow::{Result, ensure};

use crate::hunt::{Cost, Hunt, in_parallel, lock};
use crate::job::{Job, Limits, Outcome};
use crate::programs::{self, Program, WORLD};

pub(crate) const LAYER: &str = "random";

/// The random runs of whole nodes: a test program, and how the names of its tests begin.
const WHOLE_NODES: [(&str, &str); 6] = [
    ("simulated", "model::"),
    ("simulated", "stress::clusters"),
    ("simulated", "stress::views"),
    ("simulated", "mixed::mixed_cluster"),
    ("random_faults", "shell_is_right"),
    ("random_faults", "failure_repeats"),
];

/// The tests of whole nodes repeat with further seeds, within this share of the budget. A world has
/// neither a driver nor a shell, and its later seeds kill hardly any bug.
const WHOLE_NODES_SHARE: f64 = 0.4;

/// The distance between the first seeds of two repetitions.
const SEED_STRIDE: u64 = 1_000;

/// These seeds run before the tests of whole nodes. Dozens of bugs break almost any run, and to
/// tell them apart takes hundreds of runs, which had better be short ones.
const EARLY_SEEDS: u64 = 50;

/// One in so many seeds also runs without bugs, to measure how much the bugs distort the time.
const CALIBRATION_INTERVAL: u64 = 10;

/// More seeds that fail without a bug mean that the simulator itself is broken.
const FAILED_SEEDS_MAX: usize = 20;

const SEED_LIMITS: Limits = Limits { processor_seconds: 5.0, wall_seconds: 60.0 };

/// Returns the names of the programs that this layer runs.
pub(crate) fn program_names<'a>() -> impl Iterator<Item = &'a str> {
    WHOLE_NODES.into_iter().map(|(program, _)| program).chain([WORLD])
}

/// Runs as many jobs as would take `seconds` of processor time without bugs.
pub(crate) fn run(hunt: &Hunt, programs: &[Program], seconds: f64, threads: usize) -> Result<()> {
    let mut tests = measure_whole_nodes(hunt, programs, threads)?;
    let mut unreserved = seconds - spent(hunt);
    tests.retain(|(job, baseline)| {
        unreserved -= baseline.processor_seconds;
        if unreserved < 0.0 {
            println!("the budget is too small for {}", job.name);
        }
        0.0 <= unreserved
    });
    let round: f64 = tests.iter().map(|(_, baseline)| baseline.processor_seconds).sum();
    let repetitions = ((WHOLE_NODES_SHARE * seconds / round.max(1.0)) as u64).saturating_sub(1);
    let reserved = round * (1 + repetitions) as f64;

    let world = programs::find(programs, WORLD)?;
    let seeds = Seeds { hunt, world, threads, samples: Mutex::default() };
    seeds.run(0..EARLY_SEEDS, seconds - reserved)?;
    in_parallel(threads, tests.iter(), |(job, baseline)| {
        hunt.find_culprits(LAYER, job, baseline)?;
        hunt.journal().finish(&job.name, baseline.processor_seconds)
    })?;
    let repeated = (1..=repetitions).flat_map(|repetition| {
        let base = repetition * SEED_STRIDE;
        tests.iter().map(move |(job, baseline)| (job.with_seeds_from(base), baseline))
    });
    in_parallel(threads, repeated.filter(|(job, _)| hunt.needs(job)), |(job, first)| {
        hunt.examine(LAYER, &job, job.limits_after(first))?;
        hunt.journal().finish(&job.name, first.processor_seconds)
    })?;
    seeds.run(EARLY_SEEDS..u64::MAX, seconds)?;

    let count = hunt.journal().finished.keys().filter(|job| job.starts_with(WORLD)).count();
    println!("the random runs take {:.0} s without bugs, with {count} seeds", spent(hunt));
    Ok(())
}

/// Runs the unfinished tests of whole nodes without bugs. Returns them with the cheapest first.
fn measure_whole_nodes<'a>(
    hunt: &Hunt,
    programs: &'a [Program],
    threads: usize,
) -> Result<Vec<(Job<'a>, Outcome)>> {
    let mut jobs = Vec::new();
    for (name, prefix) in WHOLE_NODES {
        let program = programs::find(programs, name)?;
        let mut tests = program.tests()?;
        tests.retain(|test| test.starts_with(prefix));
        if tests.is_empty() {
            println!("warning: no test of {name} begins with {prefix}");
        }
        jobs.extend(tests.iter().map(|test| Job::test(program, test)));
    }
    let measured = Mutex::new(Vec::new());
    in_parallel(threads, jobs.into_iter().filter(|job| hunt.needs(job)), |job| {
        let baseline = hunt.baseline(&job)?;
        lock(&measured).push((job, baseline));
        Ok(())
    })?;
    let mut measured = std::mem::take(&mut *lock(&measured));
    measured.sort_by(|(_, a), (_, b)| a.processor_seconds.total_cmp(&b.processor_seconds));
    Ok(measured)
}

fn spent(hunt: &Hunt) -> f64 {
    hunt.journal().finished.values().sum()
}

/// Runs seeds of the world simulator.
struct Seeds<'a> {
    hunt: &'a Hunt<'a>,
    world: &'a Program,
    threads: usize,
    samples: Mutex<Samples>,
}

/// The total processor seconds of the seeds that have run both ways.
#[derive(Default)]
struct Samples {
    with_bugs: f64,
    without_bugs: f64,
}

impl Seeds<'_> {
    /// Runs `seeds` until the layer has spent `seconds`, or has killed all bugs in the core.
    fn run(&self, seeds: Range<u64>, seconds: f64) -> Result<()> {
        let goes_on =
            |_: &u64| spent(self.hunt) < seconds && !self.hunt.living(self.world).is_empty();
        in_parallel(self.threads, seeds.take_while(goes_on), |seed| {
            let job = Job::world(self.world, &format!("run --seed {seed}"), &self.hunt.scratch);
            if !self.hunt.needs(&job) {
                return Ok(());
            }
            let seconds = match self.hunt.examine(LAYER, &job, SEED_LIMITS)? {
                Cost::WithoutBugs(seconds) => seconds,
                Cost::WithBugs(seconds) => self.seconds_without_bugs(&job, seed, seconds)?,
            };
            let mut journal = self.hunt.journal();
            let failed = journal.ignored.keys().filter(|job| job.starts_with(WORLD)).count();
            ensure!(failed <= FAILED_SEEDS_MAX, "seeds fail without a bug: {:?}", journal.ignored);
            journal.finish(&job.name, seconds)
        })
    }

    /// Measures or estimates how long a seed takes without bugs. Measuring all would double the
    /// time of the layer.
    fn seconds_without_bugs(&self, job: &Job, seed: u64, with_bugs: f64) -> Result<f64> {
        let is_first = lock(&self.samples).with_bugs == 0.0;
        if is_first || seed.is_multiple_of(CALIBRATION_INTERVAL) {
            let without_bugs = self.hunt.baseline(job)?.processor_seconds;
            let mut samples = lock(&self.samples);
            samples.with_bugs += with_bugs;
            samples.without_bugs += without_bugs;
            return Ok(without_bugs);
        }
        let samples = lock(&self.samples);
        Ok(with_bugs * samples.without_bugs / samples.with_bugs)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::{env, fs, process};

    use super::*;
    use crate::bug::Bugs;
    use crate::journal::Journal;
    use crate::sites;

    /// Stands in for all programs. Its test kills bug 1, its seed 3 kills bug 2, and its seed 4
    /// fails without any bug.
    const FAKE: &str = r#"#!/bin/sh
        printf 'acted %s\n' 1 2 3 >>"${ORDU_MUTANTS_LOG:-/dev/null}"
        case "$* ,$ORDU_MUTANTS," in
            --list\ ,*) echo 'model::answers: test' ;;
            *model::answers*,1,* | *'--seed 3 '*,2,* | *'--seed 4 '*) exit 1 ;;
        esac
    "#;

    #[test]
    fn tests_and_seeds_kill_until_the_budget_is_spent() {
        let scratch = env::temp_dir().join(format!("ordu-mutants-random-{}", process::id()));
        let executable = scratch.join("fake");
        fs::create_dir_all(&scratch).unwrap();
        // A process that another test starts would inherit a file that this one has open, and
        // Linux does not execute a file that is open for writing. So `cp` writes it.
        fs::write(scratch.join("script"), FAKE).unwrap();
        process::Command::new("cp").arg(scratch.join("script")).arg(&executable).status().unwrap();
        fs::set_permissions(&executable, fs::Permissions::from_mode(0o755)).unwrap();
        let program = |name: &str| Program {
            name: name.to_owned(),
            executable: executable.clone(),
            folder: scratch.clone(),
        };
        let programs = Vec::from_iter(program_names().map(program));
        let sites = sites::find("core/src/f.rs", "fn f() { a(); b(); c(); }").unwrap();
        let bugs: Bugs = (1..).zip(sites.concat()).collect();
        let journal = Mutex::new(Journal::open(&scratch.join("journal")).unwrap());
        let hunt = Hunt { bugs: &bugs, scratch: scratch.clone(), journal };

        run(&hunt, &programs, 0.3, 2).unwrap();

        fs::remove_dir_all(&scratch).unwrap();
        assert!(0.3 <= spent(&hunt));
        let journal = hunt.journal();
        let causes = Vec::from_iter(journal.kills.values().map(|kill| &kill.cause));
        let test = "simulated model::answers (exit code 1)";
        assert_eq!(causes, [test, "ordu-world run --seed 3 (exit code 1)"]);
        assert_eq!(Vec::from_iter(journal.ignored.keys()), ["ordu-world run --seed 4"]);
    }
}
