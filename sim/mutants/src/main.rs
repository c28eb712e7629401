//! Measures Ordu's tests with bugs that nobody has chosen. Run it as `sim/mutants/run`.
//!
//! A run has three steps:
//!
//! 1. [`draw`] selects bugs among the [`sites`] of the core and the shard machine.
//! 2. [`plant`] puts all of them into one [`tree`], each behind a switch, so that the test
//!    [`programs`] are built only once.
//! 3. The layers [`random`] and [`gate`] run their tests with many bugs on at once, and [`search`]
//!    for the culprits of each failure. The [`journal`] keeps the results for the [`report`].
//!
//! The few [`written`] bugs share that build. `docs/contributing/tests.md` explains how to use the
//! results.

mod bug;
mod draw;
mod gate;
mod hunt;
mod job;
mod journal;
mod options;
mod plant;
mod programs;
mod random;
mod report;
mod search;
mod sites;
#[cfg(test)]
#[allow(dead_code, reason = "only planted code calls it; here it is formatted and linted")]
mod switch;
mod tree;
mod written;

use std::collections::BTreeSet;
use std::env;
use std::process::ExitCode;
use std::sync::Mutex;

use anyhow::{Context, Result, ensure};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::bug::Bugs;
use crate::hunt::Hunt;
use crate::journal::Journal;
use crate::options::{HELP, Options, Step};
use crate::programs::{Program, Selection};
use crate::tree::Tree;

fn main() -> ExitCode {
    if env::args().any(|word| word == "--help") {
        println!("{HELP}");
        return ExitCode::SUCCESS;
    }
    Options::parse(env::args().skip(1)).and_then(|options| run(&options)).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::from(2)
    })
}

fn run(options: &Options) -> Result<ExitCode> {
    let folder = env::var_os("ORDU_MUTANTS_FOLDER").context("start this as sim/mutants/run")?;
    let tree = Tree::open(env::current_dir()?, folder.into())?;
    let mut drawn = draw::select(&tree, options)?;
    // All bugs are planted even with `--only`, because another selection would need another build.
    let mut planted = drawn.clone();
    if options.has_written {
        planted.extend(written::bugs(tree.root())?);
    }
    for number in &options.only {
        ensure!(drawn.contains_key(number), "there is no bug {number}, or its code has changed");
    }
    drawn.retain(|number, _| options.only.is_empty() || options.only.contains(number));
    if options.last_step == Step::Draw {
        planted.iter().for_each(|(number, bug)| println!("{number:4} {bug}"));
        return Ok(ExitCode::SUCCESS);
    }

    let version = tree.plant(&planted)?;
    let programs = programs::build(&tree, &selection(options, &drawn), !options.is_unoptimized)?;
    if options.last_step == Step::Build {
        return Ok(ExitCode::SUCCESS);
    }

    if !drawn.is_empty() {
        test_drawn(&tree, version, &drawn, &programs, options)?;
    }
    let passes = !options.has_written || written::run(&programs, &tree.scratch(), options.jobs)?;
    Ok(if passes { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the programs that the run needs.
fn selection<'a>(options: &'a Options, drawn: &Bugs) -> Selection<'a> {
    let mut names = BTreeSet::new();
    if !drawn.is_empty() && !options.skips_gate {
        if options.programs.is_empty() {
            return Selection::All;
        }
        names.extend(options.programs.iter().map(String::as_str));
    }
    if !drawn.is_empty() && 0 < options.random_seconds {
        names.extend(random::program_names());
    }
    if options.has_written {
        names.extend(written::program_names());
    }
    Selection::Named(names)
}

/// Runs the layers against `bugs`, and prints the report. `version` is a hash of the planted code.
fn test_drawn(
    tree: &Tree,
    version: u64,
    bugs: &Bugs,
    programs: &[Program],
    options: &Options,
) -> Result<()> {
    // A finished job says nothing about other bugs, and the gate must not have run ahead of a
    // larger budget. So these get journals of their own.
    let subject = format!("{:?} {}", bugs.keys(), options.random_seconds);
    let name = xxh3_64_with_seed(subject.as_bytes(), version);
    let path = tree.results().join(format!("{name:016x}.journal"));
    println!("the results are saved in {}", path.display());
    let hunt = Hunt { bugs, scratch: tree.scratch(), journal: Mutex::new(Journal::open(&path)?) };
    if 0 < options.random_seconds {
        random::run(&hunt, programs, options.random_seconds.into(), options.jobs)?;
    }
    if !options.skips_gate {
        gate::run(&hunt, programs, options)?;
    }
    report::print(bugs, &hunt.journal());
    Ok(())
}
