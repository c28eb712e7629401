//! Watches a world, and ends its run at the first broken promise.

use std::time::Duration;

use ordu_core::messages::{RouterInput, RouterOutput};
use ordu_core::{Command, Event, Input, Node, Output, ProcessId, Start, Time, TimerKind};
use ordu_sim::Host;

use crate::base::clock::Clock;
use crate::base::coverage::Precondition;
use crate::invariants::leases::ProcessLeases;
use crate::invariants::traffic::l12_converged_clusters_are_idle::IdleTraffic;
use crate::invariants::traffic::s45_messages_arrive_once_in_order::MessagesArriveOnceInOrder;
use crate::invariants::traffic::s53_safe_retries_have_no_effect::SafeRetriesHaveNoEffect;
use crate::invariants::voter_sets::VoterSets;
use crate::invariants::{CheckResult, Invariant, NodeContext, Watch, all_invariants};
use crate::state::WorldState;
use crate::state::messages::MessageResult;

const AUDIT_EVERY: Duration = Duration::from_secs(10);

/// All checks of one world. Each method panics if it finds a broken promise.
#[derive(Default)]
pub(crate) struct Checker {
    invariants: Vec<Watch>,
    next_audit: Time,
    /// Counts the traffic while the cluster is converged.
    idle_traffic: Option<IdleTraffic>,
    pub(crate) leases: ProcessLeases,
    voter_sets: VoterSets,
    messages: MessagesArriveOnceInOrder,
    retries: SafeRetriesHaveNoEffect,
    /// Whether a node has ever considered a running member down. A child can then run twice.
    has_split: bool,
}

impl Checker {
    pub(crate) fn new() -> Self {
        let next_audit = Time::ZERO + AUDIT_EVERY;
        Self { invariants: all_invariants(), next_audit, ..Self::default() }
    }

    pub(crate) fn handle_input(&mut self, world: &WorldState, host: Host, input: &Input) {
        self.check_node(world, host, |invariant, context| invariant.handle_input(context, input));
    }

    pub(crate) fn handle_output(&mut self, world: &WorldState, host: Host, output: &Output) {
        if let Some(idle_traffic) = &mut self.idle_traffic {
            idle_traffic.handle_output(host, output);
        }
        self.check_node(world, host, |invariant, context| invariant.handle_output(context, output));
        if let Output::Renew { until, except } = output {
            self.leases.renew(world, host, *until, except);
        }
        if let Output::Event(Event::VotersChanged { voter_set }) = output {
            let added = self.voter_sets.add(world, host, voter_set);
            world.require(added.map_err(|reason| ("S44", reason)));
        }
        if let Output::Event(Event::MemberDown { member_id, .. }) = output {
            self.has_split |= world.nodes().any(|(.., node)| node.member_id() == Some(member_id));
        }
    }

    /// Checks a node after all outputs of `input` are carried out.
    pub(crate) fn handle_step(&mut self, world: &WorldState, host: Host, input: &Input) {
        self.check_node(world, host, |invariant, context| invariant.handle_step(context, input));
        if let Some(node) = world.running(host).machine().node() {
            self.leases.check_releases(world, host, node);
        }
        self.leases.check_stops(world, host);
    }

    pub(crate) fn handle_router_input(
        &mut self,
        world: &WorldState,
        host: Host,
        input: &RouterInput<u64>,
    ) {
        self.messages.record(host, world.view(host), input);
        self.retries.handle_input(input);
    }

    pub(crate) fn handle_router_output(
        &mut self,
        world: &WorldState,
        host: Host,
        output: &RouterOutput<u64>,
    ) {
        if let Some(member_id) = world.running(host).machine().node().and_then(Node::member_id) {
            let is_delivery = matches!(output, RouterOutput::Deliver { .. });
            let is_remote = self.messages.sender().is_some_and(|sender| sender != host);
            world.timeline.count_if(is_delivery && is_remote, Precondition::RemoteMessage);
            world.require(self.messages.check(member_id, output).map_err(|reason| ("S45", reason)));
        }
    }

    /// Checks and records the lease of a process that starts on `host`.
    pub(crate) fn handle_start(&mut self, world: &WorldState, host: Host, start: &Start) {
        let mode = world.host(host).config().modes.get(&start.scope);
        if mode.is_some_and(|mode| mode.is_exclusive()) {
            let may_forget = self.may_forget(world, host);
            self.leases.begin(world, host, start, may_forget);
        } else if start.lease.is_some() {
            world.violate("S18", format!("{host} uses a lease where none is needed"));
        }
    }

    /// Checks S50 after a merge: a counter has not counted more than it was sent.
    ///
    /// The check applies only until a node considers a running member down. After such a split, two
    /// processes can have started from the same state, and merging them counts that state twice.
    pub(crate) fn handle_merge(&self, world: &WorldState, host: Host, number: u64) {
        let Some(child) = world.processes.child_of(host, number) else { return };
        world.timeline.count_if(!self.has_split, Precondition::MergeWithoutSplit);
        if !self.has_split && world.processes.has_excess(host, number) {
            world.violate("S50", format!("{host} applies a state of {child} twice"));
        }
    }

    /// Checks the `result` of a message or monitor that `host` has begun at `since`.
    pub(crate) fn handle_result(
        &mut self,
        world: &WorldState,
        host: Host,
        (since, input): &(Time, RouterInput<u64>),
        result: &MessageResult,
    ) {
        let has_failed = matches!(result, MessageResult::Reply(Err(_)));
        world.timeline.count_if(has_failed, Precondition::FailedCall);
        self.retries.handle_result(world, input, result);
        if let RouterInput::Monitor { process, .. } = input {
            Self::check_reported_end(world, host, process, *since);
        }
    }

    /// Checks S47 when a monitor on `host`, which began at `since`, reports the end of `process`.
    fn check_reported_end(world: &WorldState, host: Host, process: &ProcessId, since: Time) {
        let Some(place) = Host::of(process.node()) else { return };
        let is_up = world.view(host).up(process.node()) == Some(process.member_id.key());
        let member_id = world.node(place).and_then(|node| node.member_id());
        let mut running = world.processes.running().filter(|run| run.started <= since);
        world.timeline.count_if(is_up, Precondition::MonitoredEnd);
        if is_up
            && member_id == Some(&process.member_id)
            && running.any(|run| run.host == place && run.number == process.number)
        {
            let reason = format!("{host} reports the end of {process}, which runs since {since}");
            world.violate("S47", reason);
        }
    }

    /// Checks the deadlines of requests and calls, and the whole world if an audit is due.
    pub(crate) fn handle_time(&mut self, world: &mut WorldState) {
        let WorldState { requests, messages, hosts, timeline, .. } = world;
        // The timeout of a leave is reset whenever the leave makes progress.
        let extended = |host, command: &Command| {
            let running = hosts[&host].node().filter(|_| matches!(command, Command::Leave))?;
            running.machine().node()?.leave_deadline()
        };
        if let Some((host, command)) = requests.find_late(hosts, timeline, extended) {
            let reason = format!("{host} did not answer in time: {command:?}");
            timeline.violate("L11", reason);
        }
        if let Some((host, call)) = messages.find_late(hosts, timeline, |_, _| None) {
            timeline.violate("S46", format!("{host} did not end in time: {call:?}"));
        }
        if self.next_audit <= world.now() {
            self.next_audit = world.now() + AUDIT_EVERY;
            self.audit(world);
        }
    }

    /// Checks the whole world. Does nothing while a node has a backlog, because its view can then
    /// differ from its journals.
    pub(crate) fn audit(&mut self, world: &WorldState) {
        let is_backlog = |timer| matches!(timer, Some((_, TimerKind::Backlog)));
        if !world.nodes().any(|(.., node)| is_backlog(node.poll_timeout())) {
            world.timeline.count(Precondition::Audit);
            self.check_each(world, |invariant| invariant.audit(world));
        }
        world.require(self.retries.audit(world).map_err(|reason| ("S53", reason)));
    }

    pub(crate) fn start_idle_check(&mut self, now: Time) {
        self.idle_traffic = Some(IdleTraffic::new(now));
    }

    #[track_caller]
    pub(crate) fn end_idle_check(&mut self, world: &WorldState) {
        world.timeline.count_if(self.idle_traffic.is_some(), Precondition::Idle);
        if let Some(Err(reason)) = self.idle_traffic.take().map(|of| of.check(world)) {
            world.violate("L12", reason);
        }
    }

    /// Returns a function that tells whether voters may have forgotten a lease granted at a given
    /// time.
    ///
    /// A voter forgets its promises when it restarts, and a voter that is down may restart. A new
    /// voter does not know the promises made before it joined. In these cases, fencing tokens
    /// depend on the wall clocks, so a token may decrease, but only if the clocks have differed by
    /// at least one lease duration.
    fn may_forget(&self, world: &WorldState, host: Host) -> impl Fn(Time) -> bool + use<> {
        let voters = world.host(host).config().voters.as_ref();
        let is_voter = |host: &Host| {
            let is_first = voters.is_some_and(|voters| voters.nodes.contains(&host.id()));
            is_first || self.voter_sets.was_voter(&host.id())
        };
        let deaths = world.deaths().iter().filter(|(host, _)| is_voter(host)).map(|&(_, at)| at);
        let last_loss = deaths.chain(self.voter_sets.changed_at()).max();
        // A lease can be granted one lease duration before the process starts, on a clock that is
        // 10% slow.
        let lease = voters.map_or(Duration::ZERO, |voters| voters.lease);
        let spread = Clock::wall_spread(world.hosts.values().map(|state| state.clock()));
        let last_loss = last_loss.filter(|_| lease <= spread);
        move |given| last_loss.is_some_and(|at| given <= at + lease + lease / 10)
    }

    /// Runs `check` with each invariant. Does nothing if the state machine on `host` is not a node.
    fn check_node(
        &mut self,
        world: &WorldState,
        host: Host,
        check: impl Fn(&mut dyn Invariant, &NodeContext<'_>) -> CheckResult,
    ) {
        let running = world.running(host);
        let Some(node) = running.machine().node() else { return };
        let incarnation = world.timeline.incarnation(host);
        let now = world.now();
        let config = world.host(host).config();
        let view = running.router().view();
        let context = NodeContext { world, host, incarnation, now, config, node, view };
        self.check_each(world, |invariant| check(invariant, &context));
    }

    fn check_each(
        &mut self,
        world: &WorldState,
        check: impl Fn(&mut dyn Invariant) -> CheckResult,
    ) {
        for (promise, invariant) in &mut self.invariants {
            if let Err(reason) = check(invariant.as_mut()) {
                world.violate(promise, reason);
            }
        }
    }
}
