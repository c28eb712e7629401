//! The second layer of tests: those of `.ci/run`, for the bugs that the random runs have missed.

use anyhow::Result;

use crate::hunt::{Hunt, in_parallel};
use crate::job::{Job, Limits};
use crate::options::Options;
use crate::programs::{Program, WORLD};

pub(crate) const LAYER: &str = "gate";

/// The limits for the first tests, which are short, and meet most of the endless loops.
const SHORT: Limits = Limits { processor_seconds: 15.0, wall_seconds: 90.0 };

/// The limits for later tests. By then, a long run is more likely to be honest.
const LONG: Limits = Limits { processor_seconds: 120.0, wall_seconds: 400.0 };

/// The programs that kill the most bugs for their time, in the order in which they run.
const FIRST: [(&str, Limits); 9] = [
    ("ordu_core", SHORT),
    ("ordu_shards", SHORT),
    ("core_machines", SHORT),
    ("scenarios", LONG),
    ("partitions", LONG),
    ("in_memory", LONG),
    ("entities_in_memory", LONG),
    ("simulated", LONG),
    ("entities_simulated", LONG),
];

/// Runs each test once, until all bugs are dead.
pub(crate) fn run(hunt: &Hunt, programs: &[Program], options: &Options) -> Result<()> {
    let is_chosen = |program: &&Program| {
        program.name != WORLD
            && (options.programs.is_empty() || options.programs.contains(&program.name))
    };
    let mut rest = Vec::from_iter(programs.iter().filter(is_chosen));
    rest.sort_by_key(|program| &program.name);
    let mut first = Vec::new();
    for (name, limits) in FIRST {
        for program in rest.extract_if(.., |program| program.name == name) {
            first.push((program, limits));
        }
    }
    run_programs(hunt, &first, &options.test_filter, options.jobs)?;
    // Many of the other tests wait for real time, which would leave cores idle.
    let rest = Vec::from_iter(rest.into_iter().map(|program| (program, LONG)));
    run_programs(hunt, &rest, &options.test_filter, 2 * options.jobs)
}

fn run_programs(
    hunt: &Hunt,
    programs: &[(&Program, Limits)],
    filter: &str,
    threads: usize,
) -> Result<()> {
    let mut jobs = Vec::new();
    for (program, limits) in programs {
        let tests = program.tests()?.into_iter();
        let chosen = tests.filter(|test| test.contains(filter) && runs_code(program, test));
        jobs.extend(chosen.map(|test| (Job::test(program, &test), *limits)));
    }
    let mut current = "";
    let needed = jobs.iter().filter(|(job, _)| hunt.needs(job)).inspect(|(job, _)| {
        if current != job.program.name {
            current = &job.program.name;
            println!("{current} begins, with {} bugs", hunt.living(job.program).len());
        }
    });
    in_parallel(threads, needed, |(job, limits)| {
        hunt.examine(LAYER, job, *limits)?;
        // This layer has no budget.
        hunt.journal().finish(&job.name, 0.0)
    })
}

/// Returns false for tests that read or compile the sources, which say nothing about a planted bug.
fn runs_code(program: &Program, test: &str) -> bool {
    match program.name.as_str() {
        "repository" => test.starts_with("fuzz::"),
        "ordu_macros" | "wrong_uses" => false,
        _ => true,
    }
}
