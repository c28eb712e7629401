//! Runs the example `tour` as a user does, with real processes and signals, and checks its exit
//! status.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::fs;
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};

use serde_json::Value;
use tempfile::NamedTempFile;

fn run(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_tour")).args(arguments).stdin(Stdio::null()).output().unwrap()
}

#[test]
fn tour_loses_and_duplicates_nothing() {
    // With this many children, a slow step of a node can keep a partition from healing.
    const CHILDREN: usize = 3_000;
    let names: Vec<String> = (0..CHILDREN).map(|number| format!("child/{number}")).collect();
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, names.join("\n")).unwrap();
    let output = run(&["--json", file.path().to_str().unwrap()]);

    let out = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}\n{out}\n{errors}", output.status);
    assert!(errors.contains("watch the cluster at http://127.0.0.1:"), "{errors}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["children"], CHILDREN);
    assert_eq!(report["lost"], 0);
    assert_eq!(report["double"], 0);
    let acts = report["acts"].as_array().unwrap();
    let played: Vec<&str> = acts.iter().map(|act| act["name"].as_str().unwrap()).collect();
    if cfg!(unix) {
        assert_eq!(played, ["kill", "restart", "freeze", "cut", "leave", "blackout"]);
        assert_eq!(acts[2]["resolved"], acts[2]["affected"], "the frozen node ran its children");
    } else {
        assert_eq!(played, ["kill", "restart", "cut", "leave", "blackout"]);
        assert!(errors.contains("skipping the act `freeze`"), "{errors}");
    }

    // Each fault affected some children, and both sides of the partition ran all of them.
    for act in acts.iter().filter(|act| act["name"] != "restart") {
        assert!(act["affected"].as_u64().unwrap() > 0, "{act}");
        assert!(act["recover_ms"].as_u64().unwrap() > 0, "{act}");
    }
    assert!(acts.iter().all(|act| act["sum"] == act["calls"] && act["sum"] != 0), "{report}");
    for act in acts {
        if cfg!(feature = "bank") {
            assert!(act["arrived"] == act["transfers"] && act["arrived"] != 0, "{act}");
            assert_eq!(act["total"], 100_000, "{act}");
        } else {
            assert_eq!(act["total"], Value::Null, "{act}");
        }
    }
    let cut = acts.iter().find(|act| act["name"] == "cut").unwrap();
    assert_eq!(cut["resolved"], CHILDREN, "both sides of the partition ran all children");
}

#[test]
fn tour_rejects_invalid_name_files() {
    let file = NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    let output = run(&[path]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{errors}");
    assert!(errors.contains("the file is empty") && errors.contains(path), "{errors}");
    assert!(output.stdout.is_empty());

    let missing = run(&["/nowhere/to/be/found"]);
    assert_eq!(missing.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&missing.stderr).starts_with("/nowhere/to/be/found: "));
}

#[test]
fn tour_rejects_port_in_use() {
    let taken = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let output = run(&["--port", &port]);
    let errors = String::from_utf8_lossy(&output.stderr);
    // The tour needs five consecutive ports, so it rejects the last four as its first one.
    let is_named = errors.contains(&format!("port {port} cannot be used"));
    let too_high = port.parse::<u16>().unwrap() > u16::MAX - 4;
    assert!(is_named || too_high, "{errors}");
    assert_eq!(output.status.code(), Some(2));
    assert_eq!(run(&["--port", "65532"]).status.code(), Some(2));
}

#[test]
fn tour_rejects_invalid_arguments() {
    for (arguments, named) in [
        (&["--jsno"][..], "--jsno"),
        (&["--port"], "--port"),
        (&["a", "second"], "second"),
        (&["--port", "0"], "65531"),
        (&["--port", "x"], "--port"),
    ] {
        let output = run(arguments);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{errors}");
        assert!(errors.contains(named), "{errors}");
    }
}
