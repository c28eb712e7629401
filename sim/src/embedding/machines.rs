//! Starts a shell on simulated machines, and cuts the links between them.

use std::collections::BTreeMap;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use madsim::net::NetSim;
use madsim::runtime::Handle;
use ordu_conformance::{Harness, RunningNode, TestApp};
use ordu_core::driver::{Input, Request, Response};
use ordu_core::{Address, Config};
use tokio::sync::mpsc::UnboundedSender;

use crate::base::host::{Host, pairs};
use crate::base::locks::locked;
use crate::embedding::machine::{Arrival, Machine, post};
use crate::shell::Lab;

pub(super) type ShellFn =
    dyn Fn(Config, TestApp, Machine) -> LocalBoxFuture<'static, ()> + Send + Sync;

/// The arguments of the shell for the next start of each machine.
type Starts = BTreeMap<Host, (Config, TestApp, Machine)>;

pub(super) fn address(host: Host) -> Address {
    Address::new(Lab::address(host).to_string()).expect("the address is valid")
}

pub(super) struct Machines {
    shell: Arc<ShellFn>,
    lab: Lab,
    starts: Arc<Mutex<Starts>>,
    /// Whether the conformance suite has cut all links.
    is_cut: bool,
}

/// One start of a shell.
pub(super) struct SimulatedNode {
    machine: madsim::task::NodeId,
    inbox: UnboundedSender<Arrival>,
}

impl Machines {
    pub(super) fn new(shell: Arc<ShellFn>) -> Self {
        Self { shell, lab: Lab::default(), starts: Arc::default(), is_cut: false }
    }

    pub(super) const fn lab(&self) -> &Lab {
        &self.lab
    }

    /// Starts the shell on `host`, and ends all that has run there before.
    pub(super) fn boot(&mut self, host: Host, config: Config, app: TestApp) -> SimulatedNode {
        let machine = Machine::new(Lab::address(host));
        let inbox = machine.inbox();
        locked(&self.starts).insert(host, (config, app, machine));
        if self.lab.hosts().contains(&host) {
            self.lab.restart(host);
        } else {
            let shell = Arc::clone(&self.shell);
            let starts = Arc::clone(&self.starts);
            self.lab.boot(host, move || {
                let shell = Arc::clone(&shell);
                let start = locked(&starts).remove(&host);
                let (config, app, machine) = start.expect("each start has its arguments");
                async move { shell(config, app, machine).await }
            });
        }
        SimulatedNode { machine: self.lab.id(host), inbox }
    }

    pub(super) fn set_links(&self, is_cut: impl Fn(Host, Host) -> bool) {
        let hosts = self.lab.hosts();
        let net = NetSim::current();
        for (from, to) in pairs(&hosts, &hosts).filter(|(from, to)| from != to) {
            if is_cut(from, to) {
                net.clog_link(self.lab.id(from), self.lab.id(to));
            } else {
                net.unclog_link(self.lab.id(from), self.lab.id(to));
            }
        }
    }
}

impl Harness for Machines {
    type Node = SimulatedNode;

    fn start(&mut self, mut config: Config, app: TestApp) -> (SimulatedNode, Address) {
        let host = Host::new(self.lab.hosts().last().map_or(1, |last| last.number() + 1));
        config.address = address(host);
        let node = self.boot(host, config, app);
        self.set_links(|_, _| self.is_cut);
        (node, address(host))
    }

    fn unused_address(&self) -> Address {
        address(Host::new(999))
    }

    fn cut(&mut self) {
        self.is_cut = true;
        self.set_links(|_, _| true);
    }

    fn heal(&mut self) {
        self.is_cut = false;
        self.set_links(|_, _| false);
    }

    async fn sleep(&mut self, duration: Duration) {
        madsim::time::sleep(duration).await;
    }

    fn block(duration: Duration) {
        madsim::time::advance(duration);
    }
}

impl SimulatedNode {
    pub(super) fn has_stopped(&self) -> bool {
        self.inbox.is_closed()
    }
}

impl RunningNode for SimulatedNode {
    fn request(&self, request: Request, caller: Sender<Response>) {
        post(&self.inbox, Input::Request { tag: caller, request });
    }

    fn kill(self) {
        Handle::current().kill(self.machine);
    }
}
