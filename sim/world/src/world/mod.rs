//! A simulated cluster in one thread. Its event loop passes inputs and outputs between the nodes,
//! the simulated network and processes, and the invariant checker.

pub(crate) mod builder;
mod faults;
mod requests;

use std::ops::Deref;
use std::time::Duration;

use ordu_core::messages::{RouterInput, RouterOutput};
use ordu_core::wire::{self, Plane};
use ordu_core::{
    Blob, Command, Event as NodeEvent, Input, Node, Output, ProcessEvent, Reply, Start, Time,
    VoterStore,
};
use ordu_sim::Host;

use crate::base::coverage::Precondition;
use crate::base::machine::MachineMaker;
use crate::base::trace::TraceEvent;
use crate::invariants::checker::Checker;
use crate::invariants::convergence::{self, Core};
use crate::state::WorldState;
use crate::state::event::{Event, ScheduledEvent};
use crate::state::messages::{MessageResult, is_result};
use crate::state::requests::is_answer;
use crate::world::builder::WorldBuilder;

const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A simulated cluster with its network, clocks and processes.
///
/// The world runs in one thread on virtual time, and one seed determines every event. Controls
/// (`kill`, `partition` …) take effect at once. Time passes only in [`World::run_for`],
/// [`World::run_until`] and in calls that wait for a reply. [`WorldState`] has the methods that
/// only read.
///
/// The world checks its invariants after every step, and panics with the seed if one is broken. If
/// a panic drops the world, it prints the seed, the command for a replay, and the last events.
pub struct World {
    state: WorldState,
    checker: Checker,
    maker: MachineMaker,
}

impl Deref for World {
    type Target = WorldState;

    fn deref(&self) -> &WorldState {
        &self.state
    }
}

/// Time and checks.
impl World {
    /// Creates a cluster of `hosts` nodes on a LAN, and waits until they have joined.
    ///
    /// # Panics
    ///
    /// Panics if a node has not joined within ten seconds.
    pub fn new(seed: u64, hosts: u16) -> Self {
        Self::builder(seed, hosts).joined()
    }

    /// Returns a builder for a cluster of `hosts` nodes.
    pub fn builder(seed: u64, hosts: u16) -> WorldBuilder {
        WorldBuilder::new(seed, hosts)
    }

    /// Runs the cluster for `duration`.
    pub fn run_for(&mut self, duration: Duration) {
        let end = self.now() + duration;
        while self.step(end) {}
        assert!(self.now() == end, "the clock must reach the end");
    }

    /// Runs the cluster until `condition` holds, for at most `within`. Returns whether it holds.
    pub fn run_until(
        &mut self,
        within: Duration,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> bool {
        let end = self.now() + within;
        while !condition(self) {
            if !self.step(end) {
                return condition(self);
            }
        }
        true
    }

    /// Returns whether every running node sees all others alive, with their kinds, roles and
    /// labels.
    pub fn all_know_each_other(&self) -> bool {
        let up = self.up();
        let knows = |&host: &Host, other: &Host| {
            let member = self.members(host).get(&other.id());
            let config = self.host(*other).config();
            let kinds: &[String] = if config.role.runs_children() { &config.kinds } else { &[] };
            member.is_some_and(|member| {
                member.kinds == kinds
                    && member.role == config.role
                    && member.labels == config.labels
            })
        };
        let know = |host: &Host| up.iter().all(|other| other == host || knows(host, other));
        convergence::members_are_live_nodes(self, &Core::of(up.clone())).is_ok()
            && up.iter().all(know)
    }

    pub(crate) fn form_cluster(&mut self, within: Duration) {
        if !self.run_until(within, Self::all_know_each_other) {
            self.violate("L9", "the nodes have not found each other");
        }
    }

    /// Runs the world until it has converged; see [`World::assert_converged`].
    ///
    /// # Panics
    ///
    /// Panics with the broken promise if the world has not converged after `within`.
    #[track_caller]
    pub fn run_until_converged(&mut self, within: Duration) {
        let end = self.now() + within;
        while let Err((promise, reason)) = convergence::check(self, &Core::of(self.up())) {
            if end <= self.now() {
                self.violate(promise, reason);
            }
            self.run_for(CHECK_INTERVAL);
        }
    }

    /// Checks that the cluster has converged.
    ///
    /// All running nodes know each other and have equal views. The views contain exactly the
    /// processes that run. No child and no name has two processes, and every child with an accepted
    /// start runs.
    ///
    /// # Panics
    ///
    /// Panics with the broken promise if it has not converged.
    #[track_caller]
    pub fn assert_converged(&self) {
        self.require(convergence::check(self, &Core::of(self.up())));
    }

    /// Starts to count the messages of an idle cluster, which must have converged and get no
    /// requests.
    pub fn start_idle_check(&mut self) {
        self.checker.start_idle_check(self.now());
    }

    /// Stops counting messages, and checks that the idle nodes resent no entry and sent few
    /// messages.
    ///
    /// # Panics
    ///
    /// Panics, with `L12`, if more was sent.
    #[track_caller]
    pub fn end_idle_check(&mut self) {
        self.checker.end_idle_check(&self.state);
    }

    /// Returns the number of processes started under leases, and the number dropped because their
    /// lease expired.
    pub fn leases(&self) -> (u64, u64) {
        self.checker.leases.counts()
    }

    pub(crate) fn audit(&mut self) {
        self.checker.audit(&self.state);
    }
}

/// The event loop.
impl World {
    /// Runs the next events if they are due by `end`; otherwise moves to `end` and returns false.
    fn step(&mut self, end: Time) -> bool {
        if self.flush() {
            return true;
        }
        let wake = self.state.event_queue().first();
        let events = self.state.timeline.advance(wake, end);
        let has_events = events.is_some();
        if let Some(events) = events {
            events.into_iter().for_each(|due| self.dispatch_event(due));
            self.run_timeouts();
        }
        self.checker.handle_time(&mut self.state);
        has_events
    }

    /// Flushes every node that has received an input, and asks for it. Like a shell, the world
    /// omits all other flushes, so a node that forgets to ask is late. Returns whether there was
    /// one.
    fn flush(&mut self) -> bool {
        let hosts = self.state.event_queue().unflushed();
        for &host in &hosts {
            if self.running(host).machine().node().is_none_or(Node::wants_flush) {
                self.deliver_input(host, Input::Flush);
            }
            self.state.host_mut(host).set_flushed();
        }
        !hosts.is_empty()
    }

    /// Runs the due timeouts of all nodes, and the next waiting event of each slow machine.
    fn run_timeouts(&mut self) {
        let now = self.now();
        for host in self.state.event_queue().due(now) {
            let (state, timeline) = self.state.host_and_timeline(host);
            if let Some(due) = state.dequeue(now) {
                self.execute_event(due);
                continue;
            }
            let (is_router_due, is_node_due) = state.begin_timeout(timeline);
            if is_router_due {
                self.route(host, RouterInput::Tick);
            }
            if is_node_due {
                self.deliver_input(host, Input::Tick);
            }
        }
    }

    /// Runs an event, or defers it while its machine is paused or busy.
    ///
    /// Drops the event if the node has ended or restarted since it was planned.
    fn dispatch_event(&mut self, due: ScheduledEvent) {
        let host = due.host;
        let now = self.now();
        let is_old = due.incarnation.is_some_and(|of| of != self.timeline.incarnation(host));
        if is_old || self.host(host).node().is_none() {
            return;
        }
        if let Event::Resume = due.event {
            self.execute_event(due);
        } else if let Some(due) = self.state.host_mut(host).admit(now, due) {
            self.execute_event(due);
        }
    }

    fn execute_event(&mut self, ScheduledEvent { host, event, .. }: ScheduledEvent) {
        match event {
            Event::Attempt { address } => {
                if let Some(address) = self.state.transport().attempt(host, address) {
                    self.deliver_input(host, Input::Refused { address });
                }
            }
            Event::Refused { address } => self.deliver_input(host, Input::Refused { address }),
            Event::AttemptArrived { address, target, incarnation } => {
                self.state.transport().handle_attempt_arrived(host, address, target, incarnation);
            }
            Event::Opened { session, peer } => {
                if self.state.sessions.report_opened(host, session, peer) {
                    self.report_closed(host, peer);
                }
                self.route(host, RouterInput::Connected { peer: peer.id() });
                self.deliver_input(host, Input::Connected { peer: peer.id() });
            }
            Event::Closed { session, peer } => {
                if self.state.sessions.report_closed(host, session, peer) {
                    self.report_closed(host, peer);
                }
            }
            Event::Frame { session, from, frame, .. } => {
                if self.sessions.reported(host, from) == Some(session) {
                    self.receive_frame(host, from, &frame);
                }
            }
            Event::Withheld { from, frame } => self.handle_withheld_frame(host, from, &frame),
            Event::Resume => {
                if self.host(host).has_slept_enough(self.now()) {
                    self.thaw(host);
                }
            }
            Event::Stored { number, record } => {
                self.state.host_mut(host).config_mut().voter_store = VoterStore::Holds(*record);
                self.deliver_input(host, Input::Persisted { number, is_stored: true });
            }
            Event::Process { number, round, event } => {
                self.step_process(host, number, round, event)
            }
            Event::Note { number, note } => self.deliver_input(host, Input::Note { number, note }),
            Event::Merge { number } => self.merge(host, number),
            Event::Answer { call, result } => {
                self.route(host, RouterInput::Answer { call, result })
            }
        }
    }

    fn report_closed(&mut self, host: Host, peer: Host) {
        self.route(host, RouterInput::Disconnected { peer: peer.id() });
        self.deliver_input(host, Input::Disconnected { peer: peer.id() });
    }

    /// Delivers a withheld frame, if the node has a session with the sender and knows the sending
    /// incarnation or a later one. A node that has forgotten both cannot tell an old incarnation
    /// from a new one.
    fn handle_withheld_frame(&mut self, host: Host, from: Host, frame: &[u8]) {
        if self.sessions.reported(host, from).is_none() {
            return;
        }
        let known = self.members(host).get(&from.id()).map(|member| member.incarnation);
        let sender = wire::decode_frame(frame).ok().flatten().map(|envelope| envelope.incarnation);
        let is_toy = self.running(host).machine().node().is_none();
        if sender <= known || is_toy {
            self.receive_frame(host, from, frame);
        }
    }

    fn receive_frame(&mut self, host: Host, from: Host, frame: &[u8]) {
        if self.links.is_cut(from, host) {
            return;
        }
        if wire::plane_of(frame) == Plane::Data {
            let from = from.id();
            let frame = Blob::from(frame);
            return self.route(host, RouterInput::Frame { from, frame });
        }
        self.timeline.count(Precondition::Frame);
        match wire::decode_frame(frame) {
            Ok(Some(envelope)) => {
                let from = self.host(from).config().id.clone();
                self.deliver_input(host, Input::Message { from, envelope });
            }
            Ok(None) => {}
            Err(wrong) => {
                let reason = format!("{host} got an invalid frame from {from}: {wrong}");
                self.violate("S7", reason);
            }
        }
    }

    /// Lets a process merge the state that waits for it, if it has one.
    fn merge(&mut self, host: Host, number: u64) {
        if let Some(is_merged) = self.state.processes.merge((host, number)) {
            self.checker.handle_merge(self, host, number);
            self.deliver_input(host, Input::Merged { number, is_merged });
        }
    }

    fn step_process(&mut self, host: Host, number: u64, round: u64, step: ProcessEvent) {
        let child = self.processes.child_of(host, number);
        let is_lease_expired = self.checker.leases.is_lease_expired(&self.state, host, number);
        let WorldState { processes, timeline, oracle, .. } = &mut self.state;
        let done = if is_lease_expired {
            processes.drop_expired((host, number), &step, timeline)
        } else {
            processes.handle((host, number), round, step, timeline)
        };
        let Some(event) = done else { return };
        oracle.handle_process((host, number), child, &event);
        if event != ProcessEvent::Started {
            self.checker.leases.end(host, number);
        }
        if let Some(reason) = event.end_reason() {
            self.route(host, RouterInput::Ended { number, reason });
        }
        self.deliver_input(host, Input::Process { number, event });
    }

    /// Passes an input to a node. If the node's readings of its lag and wall clock are stale, it
    /// gets fresh ones first.
    fn deliver_input(&mut self, host: Host, input: Input) {
        let now = self.now();
        let wall = self.state.host_mut(host).renew_wall_time(now);
        let lag = wall.and_then(|_| self.state.host_mut(host).renew_lag(now));
        let readings = lag.map(Input::Lag).into_iter().chain(wall.map(Input::WallTime));
        for input in readings.chain([input]) {
            if !self.host(host).has_node() {
                return;
            }
            self.checker.handle_input(&self.state, host, &input);
            let children = self.oracle.children.total_children();
            let (state, timeline) = self.state.host_and_timeline(host);
            for output in state.handle(&input, children, timeline) {
                self.checker.handle_output(&self.state, host, &output);
                self.execute_output(host, output);
            }
            self.checker.handle_step(&self.state, host, &input);
        }
    }

    fn execute_output(&mut self, host: Host, output: Output) {
        match output {
            Output::Send { to, envelope } => {
                self.state.transport().send_envelope(host, &to, &envelope)
            }
            Output::Dial { address } => self.state.transport().dial(host, address),
            Output::HangUp { address } => self.state.sessions.hang_up(host, &address),
            Output::Disconnect { peer } => self.state.transport().disconnect(host, &peer),
            Output::Start(start) => self.start_process(host, start),
            Output::Stop { number, reason, grace } => {
                let child = self.processes.child_of(host, number);
                if reason.rejects_messages() {
                    self.route(host, RouterInput::Stopping { number });
                }
                let has_lease = self.processes.has_lease(host, number);
                self.state.oracle.handle_stop((host, number), child, &reason, has_lease);
                self.state.processes.stop((host, number), reason, grace, &mut self.state.timeline);
            }
            Output::Merge { number, state } => {
                // The conflict precedes its merge. Over a name, two different children can meet.
                if let Some((_, _, NodeEvent::Conflict(conflict))) = self.events().last()
                    && conflict.winner.origin.id != conflict.loser.origin.id
                {
                    self.state.processes.record_delivery((host, number), &state);
                }
                let WorldState { processes, timeline, .. } = &mut self.state;
                processes.offer_merge((host, number), state, timeline);
            }
            Output::Persist { number, record } => {
                let (state, timeline) = self.state.host_and_timeline(host);
                let at = state.store_record(timeline.now());
                timeline.plan_at(at, host, Event::Stored { number, record: Box::new(record) });
            }
            Output::Reply { request_id, reply } => self.handle_node_reply(host, request_id, reply),
            Output::View(change) => {
                self.state.oracle.children.handle_view(&change);
                self.route(host, RouterInput::View(change));
            }
            Output::Event(event) => {
                if let NodeEvent::Joined { member_id } = &event {
                    self.route(host, RouterInput::Joined(member_id.clone()));
                }
                self.state.record_event(host, event);
            }
            Output::Exit(reason) => {
                self.state.host_mut(host).exit(reason);
                self.end_node(host, false);
            }
            Output::Renew { .. } | Output::Keep { .. } | Output::Revise { .. } => {}
        }
    }

    fn handle_node_reply(&mut self, host: Host, request_id: u64, reply: Reply) {
        if let Reply::Spawn(Ok(process)) = &reply {
            self.state.processes.run_unsupervised(host, process.number, self.state.timeline.now());
            self.route(host, RouterInput::Started { number: process.number });
        }
        match self.state.requests.handle_reply(host, request_id, reply, is_answer) {
            Ok(answered) => {
                self.timeline.count(Precondition::Reply);
                self.timeline.count_if(answered.is_refusal(), Precondition::Refusal);
                let runs = matches!(&answered.command,
                    Command::Register { process, .. } | Command::GiveName { process, .. }
                    if self.runs_in_current_incarnation(process));
                self.state.oracle.handle_answer(host, &answered, runs);
            }
            Err(wrong) => self.violate("S26", format!("{host}: {wrong}")),
        }
    }

    fn start_process(&mut self, host: Host, start: Start) {
        if !self.host(host).config().kinds.contains(&start.kind) {
            self.fail(format!("{host} starts kind {:?}, which it cannot run", start.kind));
        }
        self.state.processes.start(host, start.clone(), &mut self.state.timeline);
        self.route(host, RouterInput::Started { number: start.number });
        self.checker.handle_start(&self.state, host, &start);
    }

    fn end_node(&mut self, host: Host, silent: bool) {
        self.state.end_node(host, silent);
        self.checker.leases.end_all(host);
    }

    /// Passes an input to the router of `host`, and carries out the outputs.
    fn route(&mut self, host: Host, input: RouterInput<u64>) {
        if !self.host(host).has_node() {
            return;
        }
        // View changes are outputs of the state machine, and already part of the trace.
        if !matches!(input, RouterInput::View(_)) {
            self.state.timeline.record(host, TraceEvent::Message(format!("<= {input:?}").into()));
        }
        self.checker.handle_router_input(&self.state, host, &input);
        let now = self.now();
        for output in self.state.host_mut(host).route(now, input) {
            self.state.timeline.record(host, TraceEvent::Message(format!("=> {output:?}").into()));
            self.checker.handle_router_output(&self.state, host, &output);
            self.execute_router_output(host, output);
        }
    }

    fn execute_router_output(&mut self, host: Host, output: RouterOutput<u64>) {
        match output {
            RouterOutput::Send { to, frame } => self.state.transport().send_data(host, &to, &frame),
            RouterOutput::Disconnect { peer } => {
                self.violate("S7", format!("{host} got an invalid frame of {peer}"));
            }
            RouterOutput::Deliver { number, payload, call, .. } => {
                let WorldState { processes, timeline, .. } = &mut self.state;
                processes.deliver((host, number), Blob::from(&*payload), call, timeline);
                self.note_use(host, number);
            }
            RouterOutput::Reply { tag, result } => {
                let result = result.map(|reply| Blob::from(&*reply));
                self.handle_result(host, tag, MessageResult::Reply(result));
            }
            RouterOutput::Sent { tag, result } => {
                self.handle_result(host, tag, MessageResult::Sent(result));
            }
            RouterOutput::Ended { tag, reason } => {
                self.handle_result(host, tag, MessageResult::Ended(reason));
            }
            // The simulated network duplicates and reorders frames on purpose.
            RouterOutput::Gap | RouterOutput::OutOfOrder { .. } => (),
            RouterOutput::Dropped { number, failure } => {
                self.state.record_event(host, NodeEvent::MessageDropped { number, failure });
            }
        }
    }

    /// Lets a process that has got a message tell its node of that, in an event of its own.
    fn note_use(&mut self, host: Host, number: u64) {
        let apart_since = self.running(host).machine().node().and_then(Node::apart_since);
        for note in self.state.processes.notes((host, number), apart_since) {
            self.state.timeline.plan(Duration::ZERO, host, Event::Note { number, note });
        }
    }

    fn handle_result(&mut self, host: Host, tag: u64, result: MessageResult) {
        let answered = self.state.messages.handle_reply(host, tag, result, is_result);
        let answered = answered.unwrap_or_else(|wrong| {
            self.violate("S46", format!("{host}: {wrong}"));
        });
        self.checker.handle_result(&self.state, host, &answered.command, &answered.reply);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ordu_sim::N1;

    use crate::World;

    /// Otherwise the checks would expect the name of a dead process whose registration is answered
    /// late.
    #[test]
    fn process_of_an_earlier_incarnation_does_not_run() {
        let mut world = World::new(1, 2);
        let earlier = world.spawn(N1);
        world.restart(N1);
        world.run_for(Duration::from_secs(10));
        let later = world.spawn(N1);
        assert_eq!(earlier.number, later.number);
        assert!(world.runs_in_current_incarnation(&later));
        assert!(!world.runs_in_current_incarnation(&earlier));
    }
}
