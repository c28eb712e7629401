//! The shell under madsim, as it is and with planted mistakes.

#![cfg(unix)]

mod planted;

use std::time::Duration;

use embedding::Network;
use embedding::shell::Shell;
use ordu_core::Address;
use ordu_sim::embedding::{Machine, ShellSimulation};

use crate::planted::mistakes::{MISTAKES, Mistake};
use crate::planted::suite_app::SuiteApp;

struct Simulated(Machine);

impl Network for Simulated {
    fn dial(&mut self, address: Address, timeout: Duration) {
        self.0.dial(address, timeout);
    }

    fn send(&mut self, connection: u64, bytes: Vec<u8>) {
        self.0.send(connection, bytes);
    }

    fn disconnect(&mut self, connection: u64) {
        self.0.disconnect(connection);
    }
}

#[test]
fn shell_is_right() -> Result<(), Box<dyn std::error::Error>> {
    let simulation = ShellSimulation::new(async |config, app, machine: Machine| {
        let mut shell = Shell::new(config, SuiteApp(app)).expect("the configuration is valid");
        machine.listen();
        let mut network = Simulated(machine);
        while let Ok(timeout) = shell.run(&mut network) {
            shell.handle(network.0.next_input(timeout).await);
        }
    });
    simulation.check_duties()?;
    simulation.random_faults(40)?;
    Ok(())
}

fn with(mistake: Mistake) -> ShellSimulation {
    ShellSimulation::new(move |config, app, machine: Machine| async move {
        let shell = planted::shell::Shell::new(mistake.plant(config), SuiteApp(app));
        let mut shell = shell.expect("the configuration is valid");
        machine.listen();
        let mut network = Simulated(machine);
        while let Ok(timeout) = shell.run(&mut network) {
            shell.handle(network.0.next_input(timeout).await);
        }
    })
}

#[test]
fn each_mistake_fails_with_its_duty() {
    for (mistake, duty) in MISTAKES {
        let missed = with(mistake).check_duties().expect_err(&format!("{mistake:?} must fail"));
        assert_eq!(missed.duty(), duty, "{mistake:?}: {missed}");
    }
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
    assert!(report.starts_with("duty fails") && report.contains("replay with: ORDU_SEED="));
    assert_eq!(find(), report);
}
