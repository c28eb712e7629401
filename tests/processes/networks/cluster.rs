//! Three node processes on a [`Network`], and the checks that all scenarios share.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use ordu_launcher::NodeProcess;
use serde::de::DeserializeOwned;

use crate::harness::{LedgerWrite, NAMES, TIMEOUT, assert_exclusive, now};
use crate::networks::HOSTS;
use crate::networks::node::{Request, Status};
use ordu_tests::harness::namespaces::Network;
use ordu_tests::harness::namespaces::PORT;

const PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Cluster {
    nodes: [Option<NodeProcess>; HOSTS],
    pub(super) network: Network,
    writes: Arc<Mutex<Vec<LedgerWrite>>>,
    /// The items that the cart has confirmed, and must therefore contain in the end.
    pub(super) confirmed: BTreeSet<u32>,
    next_item: u32,
    is_patient: bool,
}

impl Cluster {
    /// Starts the nodes and their children. Returns `None` unless `tests/check-networks` runs the
    /// test.
    pub(super) fn start() -> Option<Self> {
        Self::start_with(false)
    }

    /// Like [`Cluster::start`], but with timeouts that a stall of the machine does not reach.
    pub(super) fn start_patient() -> Option<Self> {
        Self::start_with(true)
    }

    fn start_with(is_patient: bool) -> Option<Self> {
        let network = Network::new(&Network::prefix()?, HOSTS);
        let (nodes, writes, confirmed) = Default::default();
        let mut cluster = Self { nodes, network, writes, confirmed, next_item: 0, is_patient };
        cluster.start_node(0, &[]);
        cluster.start_node(1, &[0]);
        cluster.start_node(2, &[0]);
        cluster.wait_all_alive();
        cluster.wait("the children to start", |cluster| cluster.ask::<()>(0, &Request::Start));
        cluster.wait_recovered();
        Some(cluster)
    }

    pub(super) fn address(&self, host: usize) -> String {
        format!("{}:{PORT}", self.network.ips[host])
    }

    pub(super) fn start_node(&mut self, host: usize, seeds: &[usize]) {
        let seeds: Vec<String> = seeds.iter().map(|seed| self.address(*seed)).collect();
        let setup = (NAMES[host], &self.network.ips[host], seeds, self.is_patient);
        let mut command = self.network.test_on(host, "networks::node::run_node");
        let writes = Arc::clone(&self.writes);
        let on_write = move |write| writes.lock().unwrap().push(write);
        self.nodes[host] = Some(NodeProcess::with_reports(&mut command, &setup, on_write).unwrap());
    }

    /// Lets the node of `host` tell its peers its current address, and waits until they know it.
    pub(super) fn advertise(&mut self, host: usize) {
        self.ask::<()>(host, &Request::Advertise(self.address(host))).unwrap();
        self.wait_address(host);
    }

    pub(super) fn wait_address(&mut self, host: usize) {
        let address = Some(self.address(host));
        self.wait_until("the new address", |all| {
            all.iter().all(|one| one.alive.get(NAMES[host]) == Some(&address))
        });
    }

    pub(super) fn kill_node(&mut self, host: usize) {
        self.nodes[host] = None;
    }

    fn ask<T: DeserializeOwned>(&self, host: usize, request: &Request) -> Result<T, String> {
        self.nodes[host].as_ref().unwrap().ask(request).wait(TIMEOUT)
    }

    pub(super) fn statuses(&self) -> [Status; HOSTS] {
        [0, 1, 2].map(|host| self.ask(host, &Request::Status).unwrap())
    }

    /// Calls the cart from `host` with a new item, and returns all its items.
    pub(super) fn try_add(&mut self, host: usize) -> Result<BTreeSet<u32>, String> {
        self.next_item += 1;
        let items = self.ask(host, &Request::Add(self.next_item))?;
        self.confirmed.insert(self.next_item);
        Ok(items)
    }

    /// Like [`Cluster::try_add`], but repeats the call until it succeeds.
    pub(super) fn add(&mut self, host: usize) -> BTreeSet<u32> {
        self.wait(&format!("a call from host {host}"), |cluster| cluster.try_add(host))
    }

    /// Repeats `attempt` until it succeeds. A timeout prints its last error.
    pub(super) fn wait<T>(
        &mut self,
        what: &str,
        mut attempt: impl FnMut(&mut Self) -> Result<T, String>,
    ) -> T {
        let begin = Instant::now();
        loop {
            match attempt(self) {
                Ok(value) => return value,
                Err(state) => assert!(begin.elapsed() < TIMEOUT, "waited for {what}: {state}"),
            }
            sleep(PAUSE);
        }
    }

    /// Waits until the statuses of the nodes fulfil `condition`.
    pub(super) fn wait_until(&mut self, what: &str, condition: impl Fn(&[Status; HOSTS]) -> bool) {
        self.wait(what, |cluster| require(cluster.statuses(), &condition));
    }

    fn wait_all_alive(&mut self) {
        self.wait_until("all members", |all| all.iter().all(|one| one.alive.len() == HOSTS));
    }

    /// Waits for a write to the ledger that happens after this call and fulfils `condition`.
    pub(super) fn wait_write(&mut self, condition: impl Fn(&LedgerWrite) -> bool) -> LedgerWrite {
        let begin = now();
        let write = self.wait("a write to the ledger", |cluster| {
            let last = cluster.writes.lock().unwrap().last().copied();
            require(last, |last| last.is_some_and(|last| begin < last.at && condition(&last)))
        });
        write.unwrap()
    }

    /// Waits for the state that the guide promises after all faults, and returns a new write to the
    /// ledger. Checks that the ledger has never run twice.
    pub(super) fn wait_recovered(&mut self) -> LedgerWrite {
        self.wait_all_alive();
        self.wait_until("one cart that all nodes find", |all| {
            let is_agreed = all.iter().all(|one| one.cart.is_some() && one.cart == all[0].cart);
            is_agreed && all.iter().map(|one| one.carts_running).sum::<usize>() == 1
        });
        for host in 0..HOSTS {
            self.wait("all confirmed items in the cart", |cluster| {
                let items = cluster.try_add(host)?;
                require(&cluster.confirmed - &items, BTreeSet::is_empty)
            });
        }
        let latest = self.wait_write(|_| true);
        assert_exclusive(self.writes.lock().unwrap().clone());
        latest
    }
}

/// Returns `value` if it fulfils `condition`, and else its description.
pub(super) fn require<T: Debug>(value: T, condition: impl Fn(&T) -> bool) -> Result<T, String> {
    if condition(&value) { Ok(value) } else { Err(format!("{value:?}")) }
}
