//! Queries and checks of a world: its processes, the views of its nodes, and convergence.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu_core::messages::ReadView;
use ordu_core::placement::Rebalance;
use ordu_core::{
    ChildId, ChildView, Config, Holder, MemberStatus, MemberView, Node, NodeId, ProcessId, Target,
};

use crate::World;
use crate::host::Host;
use crate::invariants::BrokenPromise;
use crate::invariants::convergence::{self, Core};
use crate::network::Network;
use crate::oracle::NameStats;
use crate::processes::Run;
use crate::requests::{name, scope};

/// Interval between two checks while a world converges.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl World {
    /// Returns the holder of the name `text`, as readers on `host` see it.
    pub fn lookup(&self, host: Host, text: &str) -> Option<&Holder> {
        self.view(host).names.get(&(scope(), name(text)))
    }

    /// Returns the child with the name `text` if `host` shows one, and else the registered name.
    pub fn target(&self, host: Host, text: &str) -> Target {
        let child = ChildId::of_name(&name(text));
        if self.view(host).children.contains_key(&(scope(), child)) {
            Target::Child(scope(), child)
        } else {
            Target::Name(scope(), name(text))
        }
    }

    /// Returns the process of [`World::target`], as readers on `host` see it.
    pub fn find(&self, host: Host, text: &str) -> Option<ProcessId> {
        self.view(host).process(&self.target(host, text))
    }

    /// Returns the children, as readers on `host` see them.
    pub fn children(&self, host: Host) -> BTreeMap<ChildId, &ChildView> {
        let children = self.view(host).children.iter();
        children.map(|((_, child), view)| (*child, view)).collect()
    }

    /// Returns the members, as readers on `host` see them.
    pub fn members(&self, host: Host) -> &BTreeMap<NodeId, MemberView> {
        &self.view(host).members
    }

    /// Returns the status of `of`, as readers on `host` see it; `None` if it is no member.
    pub fn status(&self, host: Host, of: Host) -> Option<MemberStatus> {
        self.members(host).get(&of.id()).map(|member| member.status)
    }

    /// Returns the view of readers on `host`.
    pub fn view(&self, host: Host) -> &ReadView {
        self.running(host).router.view()
    }

    /// Returns every run of every process so far, in the order of their starts.
    pub fn runs(&self) -> &[Run] {
        self.processes.runs()
    }

    /// Returns every run of `child` so far.
    pub fn runs_of(&self, child: ChildId) -> Vec<&Run> {
        self.runs().iter().filter(|run| run.child == Some(child)).collect()
    }

    /// Returns the machines that run `child` now, once for each process.
    pub fn running_child(&self, child: ChildId) -> Vec<Host> {
        let mut runs: Vec<_> = self.processes.running_child(child).collect();
        runs.sort_by_key(|run| (run.host, run.number));
        runs.into_iter().map(|run| run.host).collect()
    }

    /// Returns the machines that run a child started with the name `text`, once for each process.
    pub fn running_name(&self, text: &str) -> Vec<Host> {
        self.running_child(ChildId::of_name(&name(text)))
    }

    /// Returns a process that runs `child` now and was not told to stop.
    pub(crate) fn process_of(&self, child: ChildId) -> Option<ProcessId> {
        let runs = self.processes.running_child(child).filter(|run| run.stop.is_none());
        let run = runs.min_by_key(|run| (run.host, run.number))?;
        let member_id = self.running(run.host).machine.node()?.member_id()?.clone();
        Some(ProcessId { member_id, number: run.number })
    }

    /// Returns whether the link from `from` to `to` carries frames.
    pub(crate) fn reaches(&self, from: Host, to: Host) -> bool {
        !self.links.is_cut(from, to)
    }

    /// Returns whether `process` runs now.
    pub fn runs_process(&self, process: &ProcessId) -> bool {
        let host = Host::of(process.node());
        let is = |run: &Run| Some(run.host) == host && run.number == process.number;
        self.processes.running().any(is)
    }

    /// Returns the number of processes that `host` runs now.
    pub fn load(&self, host: Host) -> usize {
        self.processes.running().filter(|run| run.host == host).count()
    }

    /// Returns the sum that the counter `process` holds.
    pub fn total(&self, process: &ProcessId) -> Option<u64> {
        self.processes.total(Host::of(process.node())?, process.number)
    }

    /// Returns whether every running node sees all others alive, with their kinds, roles and
    /// labels.
    pub fn all_know_each_other(&self) -> bool {
        let up = self.up();
        let knows = |&host: &Host, other: &Host| {
            let member = self.members(host).get(&other.id());
            let config = &self.state(*other).config;
            let kinds: &[String] = if config.role.runs_children() { &config.kinds } else { &[] };
            member.is_some_and(|member| {
                member.kinds == kinds
                    && member.role == config.role
                    && member.labels == config.labels
            })
        };
        let know = |host: &Host| up.iter().all(|other| other == host || knows(host, other));
        convergence::check_members(self, &Core::of(up.clone())) && up.iter().all(know)
    }

    /// Runs the world until it has converged; see [`World::check_converged`].
    ///
    /// # Panics
    ///
    /// Panics with the broken promise if the world has not converged after `within`.
    #[track_caller]
    pub fn run_until_converged(&mut self, within: Duration) {
        let end = self.now() + within;
        while let Err(broken) = convergence::check(self, &Core::of(self.up())) {
            if end <= self.now() {
                self.assert_kept(Err(broken));
            }
            self.run_for(CHECK_INTERVAL);
        }
    }

    /// Checks that the cluster has converged; see [`World::check_converged`].
    ///
    /// # Panics
    ///
    /// Panics with the broken promise if it has not.
    #[track_caller]
    pub fn assert_converged(&self) {
        self.assert_kept(convergence::check(self, &Core::of(self.up())));
    }

    /// Checks that the cluster has converged.
    ///
    /// All running nodes know each other and have equal views. The views contain exactly the
    /// processes that run. No child and no name has two processes, and every child with an accepted
    /// start runs.
    ///
    /// # Errors
    ///
    /// Returns the broken promise and the reason.
    pub fn check_converged(&self) -> Result<(), String> {
        let converged = convergence::check(self, &Core::of(self.up()));
        converged.map_err(|BrokenPromise { promise, reason }| format!("{}: {reason}", promise.id))
    }

    /// Starts to count the messages of an idle cluster, which must have converged and get no
    /// requests.
    pub fn start_idle_check(&mut self) {
        self.watch.start_idle_check(self.now);
    }

    /// Ends the count, and checks that no entry was sent again and that nodes sent few messages.
    ///
    /// # Panics
    ///
    /// Panics, with `L12`, if more was sent.
    #[track_caller]
    pub fn end_idle_check(&mut self) {
        let finding = self.watch.end_idle_check(self.now);
        self.assert_kept(finding);
    }

    /// Returns the node of `host`; `None` if it does not run or is another state machine.
    pub fn node(&self, host: Host) -> Option<&Node> {
        self.nodes().find(|(other, ..)| *other == host).map(|(.., node)| node)
    }

    /// Returns statistics about registered names, as clients saw them.
    pub fn name_stats(&self) -> NameStats {
        self.oracle.names.name_stats(&self.up())
    }

    /// Returns the number of changes to the cluster: faults, repairs, and starts of absent nodes.
    pub fn faults(&self) -> u64 {
        self.trace.control_count()
    }

    /// Returns whether the cluster had no changes and all its links are those of a LAN.
    pub fn is_faultless(&self) -> bool {
        self.faults() == 0 && self.is_lan()
    }

    pub(crate) fn is_lan(&self) -> bool {
        let hosts = || self.hosts.keys().copied();
        let lan = Network::lan();
        hosts().all(|a| hosts().all(|b| *self.links.network(a, b) == lan))
    }

    /// Returns whether children move to their preferred nodes when members join.
    pub(crate) fn moves_actively(&self) -> bool {
        let is_active = |config: &Config| config.rebalance != Rebalance::Passive;
        self.hosts.values().all(|state| is_active(&state.config))
    }

    /// Returns whether processes of `kind` start on request and run until they are stopped.
    pub(crate) fn is_steady(&self, kind: &str) -> bool {
        self.behaviours.get(kind).is_none_or(|behaviour| behaviour.is_steady())
    }
}
