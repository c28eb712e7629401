//! The shell under madsim.

use std::time::Duration;

use embedding::Network;
use ordu_core::Address;
use ordu_sim::embedding::{Machine, ShellSimulation};

use crate::planted::mistakes::Mistake;
use crate::planted::shell::Shell;
use crate::planted::suite_app::{SuiteApp, access};

pub(crate) struct Simulated(pub(crate) Machine);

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

pub(crate) fn with(mistake: Mistake) -> ShellSimulation {
    ShellSimulation::new(move |config, app, machine: Machine| async move {
        let shell = Shell::new(mistake.plant(config), access(), machine.seed(), SuiteApp(app));
        let mut shell = shell.expect("the configuration is valid");
        machine.listen();
        let mut network = Simulated(machine);
        while let Ok(timeout) = shell.run(&mut network) {
            shell.handle(network.0.next_input(timeout).await);
        }
    })
}
