//! Tests of the command line, a short soak, and replays of all recorded failures.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod soak;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use ordu_world::plan::Plan;
use ordu_world::{Verdict, replay};
use serde_json::Value;

/// Failure files of fixed bugs.
const REGRESSIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/regressions");

fn ordu_sim(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_ordu-world")).args(arguments).output().unwrap()
}

/// Runs a command that must succeed, and returns its output as JSON.
fn json(arguments: &[&str]) -> Value {
    let output = ordu_sim(&[arguments, &["--json"]].concat());
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Runs an invalid command, and returns its error message.
fn refusal(arguments: &[&str]) -> String {
    let output = ordu_sim(arguments);
    assert_eq!(output.status.code(), Some(2), "{arguments:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Creates an empty directory for one test.
fn scratch(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = fs::remove_dir_all(&path);
    fs::create_dir_all(&path).unwrap();
    path
}

#[test]
fn recorded_failures_pass_now() {
    let mut count = 0;
    for entry in fs::read_dir(REGRESSIONS).unwrap() {
        let path = entry.unwrap().path();
        // The module `kept_seeds` of the scenarios replays these files.
        if path.extension().is_some_and(|extension| extension == "seed") {
            continue;
        }
        let report = replay(&Plan::read(&path).unwrap());
        assert_eq!(report.verdict, Verdict::Passed, "{}", path.display());
        count += 1;
    }
    assert!(count > 0, "there is no file to replay");
}

#[test]
fn same_seed_prints_same_hash() {
    let run = |seed| json(&["run", "--seed", seed, "--profile", "quick-restart"]);
    let first = run("7");
    assert_eq!(first, run("7"));
    assert_eq!(first["verdict"], "passed");
    assert_ne!(first["trace_hash"], run("8")["trace_hash"]);
}

#[test]
fn soak_counts_how_often_each_check_applies() {
    let soak = json(&["soak", "--base-seed", "40", "--profile", "crossing-names", "--seeds", "2"]);
    assert_eq!(soak["seeds"], 2);
    assert!(soak["failures"].as_object().unwrap().is_empty());
    assert!(soak["seeds_per_s"].as_f64().unwrap() > 0.0);
    assert!(soak["sim_hours"].as_f64().unwrap() > 0.0);
    let counts = Vec::from_iter(soak["checks"].as_object().unwrap().values());
    assert!(counts.iter().any(|count| **count == 0) && counts.iter().any(|count| **count != 0));
    assert!(soak["dead_checks"].as_array().unwrap().is_empty(), "two runs cannot apply each check");
}

#[test]
fn failure_file_is_replayed_and_explained() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/regressions/55-s15.json");
    assert_eq!(json(&["replay", file])["trace_hash"], json(&["replay", file])["trace_hash"]);

    let explanation = ordu_sim(&["explain", file, "--name", "own-1"]);
    let explanation = String::from_utf8(explanation.stdout).unwrap();
    assert!(explanation.contains("Start { scope"), "{explanation}");
    assert!(explanation.contains(" n1 n2 n3"), "{explanation}");
}

#[test]
fn invalid_command_reports_reason() {
    let missing = scratch("missing").join("none.json");
    let cases: [(&[&str], &str); 7] = [
        (&[], "requires a subcommand"),
        (&["soak", "--seeds", "many"], "many"),
        (&["run", "--profile", "ful"], "unknown profile \"ful\", expected one of: full"),
        (&["sleep"], "unrecognized subcommand 'sleep'"),
        (&["replay"], "<file>"),
        (&["replay", missing.to_str().unwrap()], "none.json"),
        (&["explain", "--seed", "1"], "--name <name>|--child <child>"),
    ];
    for (arguments, reason) in cases {
        let said = refusal(arguments);
        assert!(said.contains(reason), "{arguments:?}: {said}");
    }
}
