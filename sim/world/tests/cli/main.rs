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
fn soak_prints_summary_and_resumes() {
    let scratch = scratch("soak");
    let summary = scratch.join("summary.json");
    let junit = scratch.join("junit.xml");
    let soak = |seeds: &str| {
        let options = ["--base-seed", "40", "--profile", "crossing-names", "--seeds", seeds];
        let files = ["--summary", summary.to_str().unwrap(), "--junit", junit.to_str().unwrap()];
        json(&[&["soak"][..], &options, &files].concat())
    };
    assert_eq!(soak("2")["seeds"], 2);
    let all = soak("5");
    assert_eq!(all["seeds"], 5, "the summary does not include both runs");
    assert!(all["failures"].as_object().unwrap().is_empty());
    assert!(all["seeds_per_s"].as_f64().unwrap() > 0.0);
    assert!(all["sim_hours"].as_f64().unwrap() > 0.0);
    assert!(all["marks_missed"].as_array().is_some());
    assert!(fs::read_to_string(&junit).unwrap().contains("5 seeds that passed"));
}

#[test]
fn missed_mark_fails_soak_with_all_marks() {
    let arguments =
        ["soak", "--seeds", "1", "--base-seed", "1", "--profile", "quick-restart", "--all-marks"];
    assert_eq!(ordu_sim(&arguments).status.code(), Some(128));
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
    let cases: [(&[&str], &str); 8] = [
        (&[], "requires a subcommand"),
        (&["soak", "--seeds", "many"], "many"),
        (&["run", "--profile", "ful"], "unknown profile \"ful\", expected one of: full"),
        (&["enumerate", "--protocol", "lent"], "\"lent\", expected one of: start, register"),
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
