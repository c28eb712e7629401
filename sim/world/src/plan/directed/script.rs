//! Collects the setup and the steps of a directed schedule.

use ordu_core::internal::Random;
use ordu_core::{Replicas, Restart};
use ordu_sim::internal::{Fate, Tuning, host_below, log_uniform, one_of};
use ordu_sim::plan::Fault;
use ordu_sim::{Host, Network, Topology};

use crate::plan::leases::Leases;
use crate::plan::{Action, ClientRequest, Plan, ProcessRef, Step};

pub(super) struct Script {
    /// The plan so far. Its `ends_ms` serves as the time of the next step.
    plan: Plan,
    child: u32,
    process: u32,
    random: Random,
}

impl Script {
    pub(super) fn new(seed: u64, mut random: Random) -> Self {
        let hosts = one_of(&[3, 4, 5], &mut random);
        let mut plan = Plan::new(seed, hosts);
        let networks = [Network::lan(), Network::lan(), Network::lossy(), Network::wan()];
        plan.setup.network = one_of(&networks, &mut random);
        plan.setup.gains_ppm = vec![0; usize::from(hosts)];
        Self { plan, child: 0, process: 0, random }
    }

    pub(super) fn hosts(&self) -> u16 {
        self.plan.setup.hosts
    }

    pub(super) fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    pub(super) fn below(&mut self, end: u64) -> u64 {
        self.random.below(end)
    }

    pub(super) fn one_of<T: Clone>(&mut self, items: &[T]) -> T {
        one_of(items, &mut self.random)
    }

    /// Returns the settings of all nodes. A change applies to the whole run.
    pub(super) fn tuning(&mut self) -> &mut Tuning {
        &mut self.plan.setup.tuning
    }

    /// Returns the leases that children need. A change applies to the whole run.
    pub(super) fn leases(&mut self) -> &mut Option<Leases> {
        &mut self.plan.setup.leases
    }

    /// Gives the clock of each machine one of `gains_ppm`, at random.
    pub(super) fn draw_clocks(&mut self, gains_ppm: &[i32]) {
        for gain_ppm in &mut self.plan.setup.gains_ppm {
            *gain_ppm = one_of(gains_ppm, &mut self.random);
        }
    }

    /// Removes kinds from machines, unless an earlier round has done so.
    pub(super) fn remove_kinds<'k>(&mut self, kinds: impl Iterator<Item = (Host, &'k str)>) {
        if self.plan.setup.unsupported.is_empty() {
            self.plan.setup.unsupported.extend(kinds.map(|(host, kind)| (host, kind.to_owned())));
        }
    }

    /// Removes `host` from the machines that are repaired at the end of the run, so that it never
    /// returns.
    pub(super) fn lose(&mut self, host: Host) {
        self.plan.ending.core.retain(|other| *other != host);
        self.plan.ending.others = Fate::Crash;
    }

    pub(super) fn has_lost_a_host(&self) -> bool {
        self.plan.ending.others == Fate::Crash
    }

    pub(super) fn wait(&mut self, ms: u64) {
        self.plan.ends_ms += ms;
    }

    /// Waits for a random time within `range`, in milliseconds.
    pub(super) fn wait_within(&mut self, range: (u64, u64)) {
        let ms = log_uniform(range, &mut self.random);
        self.wait(ms);
    }

    /// Waits until every node has detected the failure of a silent node.
    pub(super) fn wait_until_detected(&mut self) {
        self.wait(4 * self.plan.setup.tuning.failure_timeout_ms);
    }

    pub(super) fn fault(&mut self, fault: impl Into<Action>) {
        self.plan.steps.push(Step::fault(self.plan.ends_ms, fault));
    }

    /// Freezes `host`, and thaws it after a time within `range`.
    pub(super) fn freeze(&mut self, host: Host, range: (u64, u64)) {
        self.fault(Fault::Pause(host));
        self.wait_within(range);
        self.fault(Fault::Thaw(host));
    }

    /// Kills the node of `host`, and starts it after a time within `range`.
    pub(super) fn kill_and_boot(&mut self, host: Host, range: (u64, u64)) {
        self.fault(Fault::Kill(host));
        self.wait_within(range);
        self.fault(Fault::Boot(host));
    }

    /// Kills the node of `host`, or stops its whole machine.
    pub(super) fn crash(&mut self, host: Host) {
        let fault = self.one_of(&[Fault::CrashSilently(host), Fault::Kill(host)]);
        self.fault(fault);
    }

    pub(super) fn request(&mut self, host: Host, request: ClientRequest) {
        self.plan.steps.push(Step::request(self.plan.ends_ms, host, request));
    }

    /// Starts a counter through a random machine.
    pub(super) fn start_anywhere(&mut self, name: Option<&str>) {
        let host = self.any_host();
        self.start(host, name);
    }

    /// Starts a counter through `host`, and returns its number in the plan.
    pub(super) fn start(&mut self, host: Host, name: Option<&str>) -> u32 {
        self.start_kind(host, "counter", Restart::Permanent, name)
    }

    pub(super) fn start_kind(
        &mut self,
        host: Host,
        kind: &str,
        restart: Restart,
        name: Option<&str>,
    ) -> u32 {
        self.child += 1;
        self.request(host, ClientRequest::start(self.child, kind, restart, name));
        self.child
    }

    /// Runs a process on `host` and registers `name` for it. Returns its number in the plan.
    pub(super) fn spawn(&mut self, host: Host, name: &str) -> u32 {
        self.process += 1;
        let process = self.process;
        self.request(host, ClientRequest::Spawn { process });
        self.register(host, process, name);
        process
    }

    pub(super) fn register(&mut self, host: Host, process: u32, name: &str) {
        let name = name.to_owned();
        let holder = ProcessRef::Process(process);
        let replicas = self.one_of(&[Replicas::One, Replicas::Two, Replicas::Majority]);
        self.request(host, ClientRequest::Register { name, holder, replicas });
    }

    pub(super) fn unregister(&mut self, host: Host, name: &str) {
        self.request(host, ClientRequest::Unregister { name: name.to_owned() });
    }

    pub(super) fn any_host(&mut self) -> Host {
        host_below(self.hosts(), &mut self.random)
    }

    pub(super) fn shuffled(&mut self) -> Vec<Host> {
        let mut rest = Vec::from_iter(self.plan.hosts());
        let mut shuffled = Vec::new();
        while !rest.is_empty() {
            shuffled.push(rest.swap_remove(self.below(rest.len() as u64) as usize));
        }
        shuffled
    }

    pub(super) fn finish(mut self) -> Plan {
        self.plan.setup.tuning = self.plan.setup.tuning.with_random_limits(self.plan.seed);
        Plan { ends_ms: self.plan.ends_ms + 1, ..self.plan }
    }
}

/// Returns the network partition that separates the first of `hosts` from the others.
pub(super) fn first_alone(hosts: &[Host]) -> Topology {
    Topology::Split { left: vec![hosts[0]], right: hosts[1..].to_vec() }
}
