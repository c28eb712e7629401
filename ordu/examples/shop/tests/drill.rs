//! Runs the shop as a user does, with real processes, signals and files.

#![cfg(unix)]

use std::process::Command;

#[test]
fn carts_survive_restarts_an_upgrade_and_kills() {
    // Use ports below those that the system assigns, because a restarted process needs its port.
    let port = (10_000 + std::process::id() % 200 * 100).to_string();
    let arguments = ["--carts", "30", "--rate", "20", "--port", &port];
    let output = Command::new(env!("CARGO_BIN_EXE_shop")).args(arguments).output().unwrap();
    let [out, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{out}\n{errors}");
    let acts: Vec<&str> = out.lines().skip(2).filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(acts, ["Restart", "Upgrade", "Kill", "KillAll"], "{out}");
}
