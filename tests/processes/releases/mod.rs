//! A release goes out to three real processes under load, with a `SIGKILL` in the middle, and is
//! rolled back. Nodes and calls have the default timeouts, and no call is repeated.

mod node;

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use ordu_launcher::{NodeProcess, this_test, wait_for};

use crate::harness::{NAMES, TIMEOUT};
use crate::releases::node::{CARTS, Release, Report};

/// Each run of a node has a range of items.
const ITEMS_PER_RUN: u64 = 1_000_000;

#[derive(Default)]
struct Calls {
    open: BTreeSet<u64>,
    /// Whether each confirmed item has the new field.
    added: BTreeMap<u64, bool>,
    /// The node of each cart at its last answer.
    hosts: BTreeMap<u64, String>,
    /// The node that was killed, until it runs again.
    killed: Option<String>,
    /// How many calls have failed because their process was killed.
    interrupted: usize,
    /// Why the other calls have failed.
    errors: Vec<String>,
}

impl Calls {
    fn record(&mut self, report: Report) {
        match report {
            Report::Adding(item) => _ = self.open.insert(item),
            Report::Added(item, has_code, host) => {
                self.hosts.extend(host.map(|host| (item % CARTS, host)));
                self.open.remove(&item);
                self.added.insert(item, has_code);
            }
            Report::Failed { item, host, .. } if host.is_some() && host == self.killed => {
                self.open.remove(&item);
                self.interrupted += 1;
            }
            Report::Failed { item, error, .. } => self.errors.push(format!("item {item}: {error}")),
        }
    }
}

#[derive(Default)]
struct Fleet {
    nodes: BTreeMap<&'static str, NodeProcess>,
    runs: u64,
    calls: Arc<Mutex<Calls>>,
}

impl Fleet {
    /// Panics if a call has failed without a kill.
    fn calls(&self) -> MutexGuard<'_, Calls> {
        let calls = self.calls.lock().unwrap();
        assert_eq!(calls.errors, [""; 0]);
        calls
    }

    fn serve(&self) {
        let goal = self.calls().added.len() + 200;
        wait_for("answered calls", TIMEOUT, || (goal <= self.calls().added.len()).then_some(()));
    }

    fn wait_for_carts(&self, name: &str, has_some: bool) {
        let has_carts = || self.calls().hosts.values().any(|host| host == name);
        wait_for("the carts to move", TIMEOUT, || (has_carts() == has_some).then_some(()));
    }

    fn start(&mut self, name: &'static str, release: Release) {
        self.runs += 1;
        let seeds = Vec::from_iter(self.nodes.values().map(|node| &node.address));
        let setup = (name, release, self.runs * ITEMS_PER_RUN, seeds);
        let test = this_test("releases::node::run_node");
        let previous = env::var_os("ORDU_PREVIOUS").filter(|_| release == Release::Previous);
        let program = previous.map(|folder| Path::new(&folder).join("processes"));
        let mut command = Command::new(program.unwrap_or(test.get_program().into()));
        let calls = Arc::clone(&self.calls);
        let record = move |report| calls.lock().unwrap().record(report);
        let node = NodeProcess::with_reports(command.args(test.get_args()), &setup, record);
        self.nodes.insert(name, node.unwrap());
        self.calls().killed = None;
        self.serve();
    }

    fn replace(&mut self, names: &[&'static str], release: Release) {
        for name in names {
            let status = self.nodes.remove(name).unwrap().process.finish(TIMEOUT);
            assert!(status.success(), "{name} must leave");
            self.start(name, release);
        }
    }

    /// Checks that the carts have each confirmed item once. All nodes run `release`.
    fn check(&self, release: Release) {
        let added = self.calls().added.clone();
        let all: Vec<(u64, Option<u64>)> = self.nodes["a"].ask(&()).wait(TIMEOUT);
        let items = BTreeMap::from_iter(all.iter().copied());
        assert_eq!(items.len(), all.len(), "a call was handled twice");
        for (item, has_code) in added {
            let code = (has_code && release == Release::Extended).then_some(item);
            assert_eq!(items.get(&item), Some(&code), "item {item} in {release:?}");
        }
    }
}

fn deploy_and_roll_back(old: Release, release: Release) {
    let mut fleet = Fleet::default();
    NAMES.into_iter().for_each(|name| fleet.start(name, old));
    fleet.replace(&["a"], release);
    let killed_run = fleet.runs;
    fleet.wait_for_carts("a", true);
    fleet.serve();
    fleet.replace(&["b"], release);

    // The carts of `a` fail over to new code on `b`, and to old code on `c`.
    fleet.calls().killed = Some("a".into());
    let before = fleet.calls().hosts.clone();
    fleet.nodes.remove("a");
    let begin = Instant::now();
    fleet.wait_for_carts("a", false);
    let failover = begin.elapsed();
    let is_on_old_code = |(cart, host)| host == "a" && fleet.calls().hosts[&cart] == "c";
    assert!(before.into_iter().any(is_on_old_code));
    fleet.serve();
    // Children start from their arguments after a crash, so only later items must stay.
    fleet.calls().added.clear();
    fleet.start("a", release);
    fleet.replace(&["c"], release);
    fleet.check(release);

    // Only the new release can show that its field has survived the rollback.
    for next in [old, release] {
        fleet.replace(&NAMES, next);
        fleet.check(next);
    }
    let Calls { open, added, interrupted, .. } = &*fleet.calls();
    let with_field = added.values().filter(|has_code| **has_code).count();
    assert_eq!(0 < with_field, release == Release::Extended);
    let entered = open.iter().filter(|item| *item / ITEMS_PER_RUN == killed_run).count();
    let line = format!(
        "{release:?}: {} calls answered, {with_field} with the new field; failover {failover:.1?}; \
         unknown outcome: {interrupted} calls to the killed node, {entered} from it\n",
        added.len()
    );
    // The harness would hide the output of `eprintln`.
    io::stderr().write_all(line.as_bytes()).unwrap();
}

#[test]
fn new_field_variant_and_method_roll_out_and_back() {
    deploy_and_roll_back(Release::First, Release::Extended);
}

#[test]
fn breaking_change_rolls_out_and_back() {
    deploy_and_roll_back(Release::First, Release::Breaking);
}

/// `.ci/long upgrade` builds the earlier program. Without it, this one stands in.
#[test]
fn children_survive_upgrade_from_previous_release() {
    deploy_and_roll_back(Release::Previous, Release::First);
}
