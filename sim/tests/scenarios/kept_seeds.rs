//! Repeats the tests that once failed, with the seeds of that failure.
//!
//! `.ci/long` writes a file for each such test. Copied to `sim/tests/regressions/*.seed`, it has
//! one line with the test program, the test, and the variables that select the seeds:
//!
//! ```text
//! scenarios joins::some_test ORDU_SEED=17
//! ```

use std::process::Command;
use std::{env, fs};

use ordu_sim::SEED_VARIABLE;

/// Two packages compile this file.
const REGRESSIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sim/tests/regressions");

#[test]
fn seeds_that_failed_pass_now() {
    let mut failures = Vec::new();
    for entry in fs::read_dir(REGRESSIONS).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "seed")
            && let Err(output) = repeat(&fs::read_to_string(&path).unwrap())
        {
            failures.push(format!("{}: {output}", path.display()));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Without this, a new name for a test would silently drop its seeds.
#[test]
fn seed_of_an_unknown_test_is_an_error() {
    for program in [env!("CARGO_CRATE_NAME"), "unknown"] {
        assert!(repeat(&format!("{program} no::such_test ORDU_SEED=1")).is_err(), "{program}");
    }
}

/// Runs the test that `line` names, if it is in this program. Returns the output of a failure.
fn repeat(line: &str) -> Result<(), String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [program @ ("scenarios" | "shell"), test, ref variables @ ..] = words[..] else {
        return Err(format!("expected `scenarios` or `shell`, a test and its seeds: {line}"));
    };
    if program != env!("CARGO_CRATE_NAME") {
        return Ok(());
    }
    let variables = variables.iter().map(|word| word.split_once('=').expect("NAME=VALUE"));
    let mut command = Command::new(env::current_exe().expect("the program has a path"));
    command.args(["--exact", test]).env_remove(SEED_VARIABLE).envs(variables);
    let output = command.output().expect("the program starts");
    let printed = String::from_utf8_lossy(&output.stdout);
    if printed.contains("test result: ok. 1 passed") { Ok(()) } else { Err(printed.into_owned()) }
}
