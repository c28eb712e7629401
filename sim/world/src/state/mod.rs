//! The state of a world, and the queries that tests and invariants run against it.
//!
//! The state is split into parts that each own their data. The parts do not depend on `World`,
//! which passes events between them.
//!
//! The parts are `Timeline`, `HostState`, `Sessions`, `Processes`, `Requests` and `Oracle`.
//! `WorldState` holds them all, and provides the queries.

pub(crate) mod event;
mod event_queue;
pub(crate) mod hosts;
pub(crate) mod messages;
pub(crate) mod oracle;
pub(crate) mod processes;
pub(crate) mod requests;
mod sessions;
pub(crate) mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use ordu_core::messages::ReadView;
use ordu_core::placement::{Move, Rebalance};
use ordu_core::{
    ChildError, ChildId, ChildView, Config, Event as NodeEvent, ExitReason, Explanation, Holder,
    LinkView, MemberStatus, MemberView, Node, NodeId, ProcessId, Quarantined, QuorumView, Reply,
    Target, Time, VoterStore,
};
use ordu_sim::internal::{Breach, Links};
use ordu_sim::{Host, Network};

use crate::base::shorthands::{name, scope};
use crate::state::event_queue::EventQueue;
use crate::state::hosts::{HostState, Hosts, RunningNode};
use crate::state::messages::{FIRST_ID, MessageResult, Messages};
use crate::state::oracle::Oracle;
use crate::state::processes::{Processes, Run};
use crate::state::requests::{RequestHandle, Requests};
use crate::state::sessions::{Sessions, Transport};
use crate::state::timeline::Timeline;

/// The read-only interface of a [`World`](crate::World): its time, the views of its nodes, and its
/// processes. `World` dereferences to this type.
pub struct WorldState {
    pub(crate) timeline: Timeline,
    pub(crate) hosts: Hosts,
    pub(crate) links: Links,
    pub(crate) sessions: Sessions,
    pub(crate) processes: Processes,
    pub(crate) requests: Requests,
    pub(crate) messages: Messages,
    pub(crate) oracle: Oracle,
    event_queue: EventQueue,
    events: Vec<(Time, Host, NodeEvent)>,
    deaths: Vec<(Host, Time)>,
    /// The numbers of faults and of deaths at the last moment at which the cluster was healthy.
    when_healthy: (u64, usize),
    was_healthy: bool,
    /// The machines that have sent a Byzantine message.
    liars: BTreeSet<Host>,
}

/// Queries for tests.
impl WorldState {
    /// Returns the seed.
    pub fn seed(&self) -> u64 {
        self.timeline.seed()
    }

    /// Returns the true time since the start.
    pub fn now(&self) -> Time {
        self.timeline.now()
    }

    /// Returns a hash of all inputs, outputs and faults. Equal seeds have equal hashes.
    pub fn trace_hash(&self) -> u64 {
        self.timeline.trace().hash()
    }

    /// Returns the machines with a running node, except paused ones.
    pub fn up(&self) -> Vec<Host> {
        self.hosts.iter().filter(|(_, state)| state.is_up()).map(|(&host, _)| host).collect()
    }

    /// Returns all events that the nodes reported, with their true times.
    pub fn events(&self) -> &[(Time, Host, NodeEvent)] {
        &self.events
    }

    /// Returns the last events of the trace as text.
    pub fn tail(&self) -> String {
        self.timeline.trace().to_string()
    }

    /// Fails the test.
    ///
    /// # Panics
    ///
    /// Always panics, with `reason` and the seed.
    #[track_caller]
    pub fn fail(&self, reason: impl Display) -> ! {
        self.violate("test", reason)
    }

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

    /// Returns the process of [`Self::target`], as readers on `host` see it.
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

    /// Returns the status of `of`, as readers on `host` see it; `None` if it is not a member.
    pub fn status(&self, host: Host, of: Host) -> Option<MemberStatus> {
        self.members(host).get(&of.id()).map(|member| member.status)
    }

    /// Returns the view of readers on `host`.
    pub fn view(&self, host: Host) -> &ReadView {
        self.running(host).router().view()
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

    /// Returns the node of `host`; `None` if it does not run or is another state machine.
    pub fn node(&self, host: Host) -> Option<&Node> {
        self.nodes().find(|(other, ..)| *other == host).map(|(.., node)| node)
    }

    /// Returns the number of changes to the cluster: faults, repairs, and starts of absent nodes.
    pub fn faults(&self) -> u64 {
        self.timeline.control_count
    }

    /// Returns the reason if the node of `host` has stopped by itself.
    pub fn exited(&self, host: Host) -> Option<&ExitReason> {
        self.host(host).node()?.exit()
    }

    /// Returns the voter decisions that the disk of `host` holds.
    pub fn voter_store(&self, host: Host) -> &VoterStore {
        &self.host(host).config().voter_store
    }

    /// Returns the answer to a request, if it has arrived.
    pub fn reply(&self, request_id: RequestHandle) -> Option<&Reply> {
        self.requests.reply(request_id)
    }

    /// Returns the quarantined children, as `host` sees them.
    pub fn quarantined(&self, host: Host) -> Vec<Quarantined> {
        self.core_node(host).quarantined(scope())
    }

    /// Returns the moves that would bring children to their preferred nodes, as `host` sees them.
    /// With `without`, the plan assumes that this node has left.
    pub fn plan_moves(&self, host: Host, without: Option<Host>) -> Vec<Move> {
        self.core_node(host).moves(scope(), without.map(Host::id).as_ref()).moves
    }

    /// Returns why a child runs on its node, as `host` sees it.
    pub fn explain(&self, host: Host, child: ChildId) -> Result<Explanation, ChildError> {
        self.core_node(host).explain(scope(), child)
    }

    /// Returns whether `host` has a quorum for its children.
    pub fn quorum(&self, host: Host) -> QuorumView {
        self.core_node(host).quorum_of(scope())
    }

    /// Returns the links between members, as `host` sees them.
    pub fn links(&self, host: Host) -> Vec<LinkView> {
        self.core_node(host).links()
    }

    /// Returns the bytes of all frames that the nodes have sent, without messages to processes.
    pub fn sent_bytes(&self) -> u64 {
        self.sessions.sent_bytes()
    }

    /// Returns the result of a call or monitor, if there is one.
    pub fn result(&self, message: RequestHandle) -> Option<&MessageResult> {
        self.messages.reply(message)
    }
}

/// Queries for the simulator itself.
impl WorldState {
    pub(crate) fn new(
        timeline: Timeline,
        hosts: Hosts,
        links: Links,
        processes: Processes,
    ) -> Self {
        Self {
            timeline,
            hosts,
            links,
            sessions: Sessions::default(),
            processes,
            requests: Requests::new(1),
            messages: Requests::new(FIRST_ID),
            oracle: Oracle::default(),
            event_queue: EventQueue::default(),
            events: Vec::new(),
            deaths: Vec::new(),
            when_healthy: (0, 0),
            was_healthy: false,
            liars: BTreeSet::new(),
        }
    }

    #[track_caller]
    pub(crate) fn violate(&self, promise: &str, reason: impl Display) -> ! {
        self.timeline.violate(promise, reason)
    }

    /// Ends the run if `finding` is a broken promise.
    #[track_caller]
    pub(crate) fn require(&self, finding: Result<(), Breach>) {
        if let Err((promise, reason)) = finding {
            self.violate(promise, reason);
        }
    }

    pub(crate) fn host(&self, host: Host) -> &HostState {
        self.hosts.get(&host).unwrap_or_else(|| self.fail(format!("there is no machine {host}")))
    }

    pub(crate) fn running(&self, host: Host) -> &RunningNode {
        self.host(host).node().unwrap_or_else(|| self.fail(format!("{host} runs no node")))
    }

    /// Iterates over the running nodes, paused or not, with their machines and incarnations.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (Host, u64, &Node)> {
        self.hosts.iter().filter(|(_, state)| state.has_node()).filter_map(|(&host, state)| {
            Some((host, self.timeline.incarnation(host), state.node()?.machine().node()?))
        })
    }

    /// Returns the machine and the true time of every kill, crash or exit of a node so far.
    pub(crate) fn deaths(&self) -> &[(Host, Time)] {
        &self.deaths
    }

    /// Returns the number of faults and repairs since the cluster was last healthy.
    pub(crate) fn recent_faults(&self) -> u64 {
        self.faults() - self.when_healthy.0
    }

    /// Returns the deaths since the cluster was last healthy.
    pub(crate) fn recent_deaths(&self) -> &[(Host, Time)] {
        &self.deaths[self.when_healthy.1..]
    }

    /// Returns whether all links behave like a LAN, and there has been no fault since the cluster
    /// was last healthy. Nodes may have left.
    pub(crate) fn is_faultless(&self) -> bool {
        self.recent_faults() == 0 && self.is_lan()
    }

    /// Returns whether the cluster has been declared healthy, and has had neither a fault nor a
    /// change of its members since.
    pub(crate) fn is_undisturbed(&self) -> bool {
        self.was_healthy && self.recent_deaths().is_empty() && self.is_faultless()
    }

    pub(crate) fn has_lied(&self, host: Host) -> bool {
        self.liars.contains(&host)
    }

    /// Returns the node of `host`, even if it has exited.
    pub(crate) fn core_node(&self, host: Host) -> &Node {
        let node = self.running(host).machine().node();
        node.unwrap_or_else(|| self.fail(format!("{host} runs no core node")))
    }

    /// Returns a process that runs `child` now and was not told to stop.
    pub(crate) fn process_of(&self, child: ChildId) -> Option<ProcessId> {
        let runs = self.processes.running_child(child).filter(|run| run.stop.is_none());
        let run = runs.min_by_key(|run| (run.host, run.number))?;
        let member_id = self.running(run.host).machine().node()?.member_id()?.clone();
        Some(ProcessId { member_id, number: run.number })
    }

    pub(crate) fn is_lan(&self) -> bool {
        let hosts = || self.hosts.keys().copied();
        let lan = Network::lan();
        hosts().all(|a| hosts().all(|b| *self.links.network(a, b) == lan))
    }

    /// Returns whether children move to their preferred nodes when members join.
    pub(crate) fn moves_actively(&self) -> bool {
        let is_active = |config: &Config| config.rebalance != Rebalance::Passive;
        self.hosts.values().all(|state| is_active(state.config()))
    }

    /// Returns whether `process` is running. Also compares the incarnation, because a restarted
    /// node reuses process numbers.
    pub(crate) fn runs_in_current_incarnation(&self, process: &ProcessId) -> bool {
        let own = |host| Some(self.members(host).get(process.node())?.incarnation);
        self.processes.is_running(process)
            && Host::of(process.node())
                .and_then(own)
                .is_none_or(|current| current == process.member_id.incarnation())
    }
}

/// Changes that concern several parts.
impl WorldState {
    pub(crate) fn host_mut(&mut self, host: Host) -> &mut HostState {
        self.host_and_timeline(host).0
    }

    pub(crate) fn host_and_timeline(&mut self, host: Host) -> (&mut HostState, &mut Timeline) {
        let Some(state) = self.hosts.get_mut(&host) else {
            self.timeline.violate("test", format!("there is no machine {host}"))
        };
        self.event_queue.touch(host);
        (state, &mut self.timeline)
    }

    pub(crate) fn event_queue(&mut self) -> &EventQueue {
        self.event_queue.refresh(&self.hosts)
    }

    pub(crate) fn transport(&mut self) -> Transport<'_> {
        let Self { sessions, timeline, hosts, links, .. } = self;
        Transport { sessions, timeline, hosts, links }
    }

    /// Records that the whole cluster has recovered from all faults so far.
    pub(crate) fn set_healthy(&mut self) {
        self.when_healthy = (self.faults(), self.deaths.len());
        self.was_healthy = true;
    }

    pub(crate) fn record_lie(&mut self, host: Host) {
        self.liars.insert(host);
    }

    pub(crate) fn record_event(&mut self, host: Host, event: NodeEvent) {
        // A client that joins again drops its copy of the cluster's state, like one that has died.
        if matches!(event, NodeEvent::Joined { .. }) && !self.host(host).config().role.counts() {
            let known = self.children_known_to(|other| other != host);
            self.oracle.children.forget_unknown(&known);
        }
        self.events.push((self.now(), host, event));
    }

    /// Ends the processes, requests and sessions of the node on `host`. If `silent`, its peers are
    /// not notified.
    pub(crate) fn end_node(&mut self, host: Host, silent: bool) {
        self.deaths.push((host, self.now()));
        let known =
            self.children_known_to(|other| other != host && !self.oracle.is_isolated(other));
        self.oracle.handle_death(host, self.processes.running(), &known);
        self.processes.end_all(host, self.now());
        self.oracle.children.handle_abandoned(&self.requests.abandon(host));
        self.messages.abandon(host);
        self.transport().end_sessions(host, silent);
    }

    /// Tells the oracle that the machines outside `core` will never reconnect, so that it stops
    /// expecting the children that no machine in `core` knows about.
    pub(crate) fn handle_isolation(&mut self, core: &[Host]) {
        let known = self.children_known_to(|host| core.contains(&host));
        for host in self.up().into_iter().filter(|host| !core.contains(host)) {
            self.oracle.handle_isolation(host, self.processes.running(), &known);
        }
    }

    fn children_known_to(&self, is_asked: impl Fn(Host) -> bool) -> BTreeSet<ChildId> {
        // A client is no replica. It gives up a journal that no member has.
        let is_replica = |host: Host| self.host(host).config().role.counts();
        let asked = self.up().into_iter().filter(|&host| is_asked(host) && is_replica(host));
        asked.flat_map(|host| self.children(host).into_keys()).collect()
    }
}
