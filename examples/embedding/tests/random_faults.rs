//! The shell under random faults, as it is and with planted mistakes.

#![cfg(unix)]

#[allow(dead_code, reason = "only `obligations.rs` plants all mistakes")]
mod planted;
mod simulated;

use embedding::shell::Shell;
use ordu_sim::embedding::{Machine, ShellSimulation};

use crate::planted::mistakes::Mistake;
use crate::planted::suite_app::{SuiteApp, access};
use crate::simulated::{Simulated, with};

#[test]
fn shell_is_right() -> Result<(), Box<dyn std::error::Error>> {
    let simulation = ShellSimulation::new(async |config, app, machine: Machine| {
        let mut shell = Shell::new(config, access(), machine.seed(), SuiteApp(app))
            .expect("the configuration is valid");
        machine.listen();
        let mut network = Simulated(machine);
        while let Ok(timeout) = shell.run(&mut network) {
            shell.handle(network.0.next_input(timeout).await);
        }
    });
    simulation.check_contract()?;
    simulation.random_faults(40)?;
    Ok(())
}

#[test]
fn random_faults_find_mistakes() {
    for (mistake, promise) in [
        (Mistake::DeliversTwice, "S45"),
        (Mistake::IgnoresLease, "S18"),
        (Mistake::MergesNothing, "S48"),
        (Mistake::IgnoresResponse, "L6"),
    ] {
        let found = with(mistake).random_faults(80).expect_err(&format!("{mistake:?} must fail"));
        assert_eq!(found.violation().promise, promise, "{found}");
    }
}

#[test]
fn failure_repeats_from_its_seed() {
    let find = || with(Mistake::IgnoresDisconnect).random_faults(80).unwrap_err().to_string();
    let report = find();
    assert!(report.starts_with("obligation fails") && report.contains("replay with: ORDU_SEED="));
    assert_eq!(find(), report);
}
