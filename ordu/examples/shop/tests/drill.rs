//! Runs the shop as a user does, with real processes, signals and files.

#![cfg(unix)]

use std::process::Command;

/// Runs the shop, and returns its output. `offset` keeps the ports of two tests apart.
fn run_shop(offset: u32, arguments: &str) -> String {
    // Use ports below those that the system assigns, because a restarted process needs its port.
    let port = (10_000 + std::process::id() % 100 * 200 + offset).to_string();
    let mut shop = Command::new(env!("CARGO_BIN_EXE_shop"));
    shop.args(arguments.split(' ')).args(["--port", &port]);
    let output = shop.output().expect("cargo has built the shop");
    let [out, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{out}\n{errors}");
    out.into_owned()
}

#[test]
fn carts_survive_restarts_an_upgrade_and_kills() {
    let out = run_shop(0, "--carts 30 --rate 20");
    let acts: Vec<&str> = out.lines().skip(2).filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(acts, ["Restart", "Upgrade", "Rollback", "Kill", "KillAll"], "{out}");
}

#[test]
fn refused_requests_have_no_effect_in_fifty_restarts() {
    let out = run_shop(100, "--carts 300 --rate 500 --no-store --restarts 50");
    assert!(out.ends_with("none of them in a cart\n"), "{out}");
}
