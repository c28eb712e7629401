//! Runs a node in your own event loop.
//!
//! A [`Driver`] is a whole node without I/O. The code around it, the *shell*, provides clocks, byte
//! streams and processes. It passes each [`Input`] to the driver, and carries out each [`Output`].
//! The page "Embedding" of the guide has a complete shell, and the crate `ordu-conformance` tests
//! yours.
//!
//! # Example
//!
//! A node without peers starts a child:
//!
//! ```
//! use std::time::{Duration, Instant, UNIX_EPOCH};
//!
//! use ordu_core::driver::{Access, Driver, Input, Now, Output, Request, Response};
//! use ordu_core::{Address, ChildSpec, Command, Config, NodeId, ProcessEvent, Reply, Scope};
//!
//! let origin = Instant::now();
//! let now = || Now::new(origin.elapsed(), UNIX_EPOCH.elapsed().unwrap_or_default());
//! let mut config = Config::new(NodeId::new("a")?, Address::new("127.0.0.1:4000")?);
//! config.kinds = vec!["cart".into()];
//! let mut seed = [0; 32];
//! getrandom::fill(&mut seed).expect("the system has random numbers");
//! let mut driver = Driver::new(config, Access::unauthenticated("shop"), seed, now())?;
//!
//! let command = Command::Start { scope: Scope::named("shop"), spec: ChildSpec::new("cart", "") };
//! let request = Request::Command { command, timeout: Duration::from_secs(60) };
//! driver.handle(now(), Input::Request { tag: (), request });
//!
//! let mut responses = Vec::new();
//! while let Some(output) = driver.poll_output() {
//!     match output {
//!         Output::Start(start) => {
//!             let event = ProcessEvent::Started;
//!             driver.handle(now(), Input::Process { number: start.number, event });
//!         }
//!         Output::Response { response, .. } => responses.push(response),
//!         other => println!("{other:?}"),
//!     }
//! }
//! assert!(matches!(responses[..], [Response::Command(Reply::Start(Ok(_)))]));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Processes on their own threads
//!
//! Give each process one queue for `Deliver`, `Gap`, `Merge`, `AwaitCapacity` and `Stop`, so that
//! they stay in order. Let `Renew` bypass the queue, or a busy process would lose its lease. Report
//! a panic as `Exited`. You cannot stop a thread by force, so report `Stopped` only when it has
//! really returned.
//!
//! A peer can have at most 768 one-way messages in the queue. Calls, published values and the
//! node's own sends have no such backpressure, so bound the queue yourself. When it is full, reject
//! calls with `CallFailure::Overloaded`, and drop and log other messages. After you drop a
//! published value, tell the process of a gap.
//!
//! # When something goes wrong
//!
//! | mistake or fault | result |
//! |---|---|
//! | An output gets no answer. | `Event::ContractViolated`. An unanswered call just times out. |
//! | A start exceeds its timeout. | `Event::ContractViolated` and a `Stop`. The start has failed. |
//! | Ticks keep arriving a heartbeat interval late. | `Event::ContractViolated`. |
//! | No tick arrives at all. | Detecting a failure can take eleven failure timeouts. |
//! | Bytes are lost, repeated, reordered or altered. | The connection ends, and its calls fail. |
//! | A connection ends. | Messages in flight are lost, and each subscriber gets a `Gap`. |
//! | A process answers `Stop` with `Exited`, or ends before a merge. | `Event::StateLost`. |
//! | 4 MiB are queued for a slow peer. | New messages to it fail with `Overloaded`. |
//! | 32 MiB are queued. | The peer gets errors instead of replies. |
//! | 64 MiB are queued. | The connection ends. |
//! | A leave runs out of time. | Traffic in flight is lost, and the leave returns `TimedOut`. |
//! | A second node joins under the same name. | The first one exits with `Superseded`. |
//! | A peer has another secret, cluster name or version. | `Event::HandshakeFailed`. |
//! | The seeds reject this node. | It exits with `Refused`. |
//!
//! # Beside nodes of the crate `ordu`
//!
//! Keep typed handles, versioned values, `Some(None)` and `Some(())` out of the types that both
//! sorts of nodes decode, because `ordu` encodes them in its own way. A driver runs no timers, so
//! it reports those of a child that moves here as `Event::MessageDropped`. The console shows a
//! driver's children, but cannot inspect them or show the node's health checks.
//!
//! A driver cannot call an entity, so call a process on an ordinary node that forwards the call. To
//! run entities in your own loop, see the crate `ordu-shards`, which the conformance suite does not
//! cover. Run each of its shards as a child, so that nodes do not compete for it: pass the input
//! `Own` when that child starts, and `Release` when it stops.

// The driver takes over each obligation of a shell that needs no I/O. Its parts do not know each
// other, and this file, `messages.rs`, `groups.rs` and `network.rs` route between them:
//
// * `Planes` has the `Node` and the `Router`.
// * `Connections` turns byte streams into sessions, and `Relay` adds those around broken links.
// * `LagMeter` notices an overload of this node, and `Credits` that of a peer's process.
// * `Processes` has the phase, the lease and the open merges of each process.
// * `Retries` has the calls that wait for a child's next process, and `Moves` the one-way messages.
// * `Subscribers` notices lost publications.
// * `Unanswered` has the outputs that wait for an answer.

mod access;
mod credits;
mod groups;
mod holds;
mod interface;
mod lag;
mod messages;
mod moves;
mod network;
pub(crate) mod planes;
mod processes;
mod retries;
mod subscribers;
mod unanswered;

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{
    Config, ConfigError, Event, ExitReason, Input as NodeInput, LeaveError, Output as NodeOutput,
    ProcessEvent, ProcessNote, Reply, RequestError, StopReason, ViewChange,
};
use crate::codec::encode;
use crate::connection::connections::Connections;
use crate::connection::crypto::entropy::EntropySource;
use crate::connection::endpoint::HANDSHAKE_TIMEOUT;
use crate::driver::credits::Credits;
use crate::driver::holds::Holds;
use crate::driver::lag::LagMeter;
use crate::driver::moves::Moves;
use crate::driver::planes::{Planes, PlanesOutput};
use crate::driver::processes::Processes;
use crate::driver::retries::Retries;
use crate::driver::subscribers::Subscribers;
use crate::driver::unanswered::{Awaited, Unanswered};
use crate::messages::publications::Publications;
use crate::messages::services::CLOCK_NUMBER;
use crate::messages::{EndReason, ReadView, RouterInput};
use crate::node::Node;
use crate::relay::Relay;
use crate::types::{Blob, Map, NodeId, Time, WallTime};
use crate::wire::handover_payload::HandoverPayload;

pub use crate::driver::access::Access;
pub use crate::driver::interface::{Direction, Input, Now, Output, Request, Response};

/// Once this many bytes are queued for a peer, new messages to its processes fail as overloaded.
const CONGESTED_BYTES: usize = 4 << 20;
/// Once this many bytes are queued, further replies are replaced by errors.
const REPLY_BYTES_MAX: usize = 32 << 20;
/// Once this many bytes are queued, the session ends. This bounds the frames that, unlike messages
/// and replies, cannot be rejected individually.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// The smallest change of the wall clock that triggers an update of the node, in milliseconds.
const WALL_STEP_MS: u64 = 50;
/// How long a process may take to stop when its node has stopped.
const EXIT_GRACE: Duration = Duration::from_secs(1);

/// A whole node as a state machine. `T` is the [tag](Input::Request) of a request.
///
/// The shell repeats three steps:
///
/// 1. Carry out the outputs of [`poll_output`](Self::poll_output), until there is none.
/// 2. Wait for an input, at most until [`poll_timeout`](Self::poll_timeout).
/// 3. Pass that input, or else [`Input::Tick`], to [`handle`](Self::handle).
///
/// The driver retries dials, authenticates peers, encrypts, applies flow control, and routes around
/// a broken link. Its peers can be other drivers, or nodes of the crate `ordu`. If an output gets
/// no answer, the driver reports [`Event::ContractViolated`].
///
/// The same configuration, seed, times and inputs always give the same outputs. TLS is the
/// exception, because it uses the clock and the random numbers of the system.
#[derive(Debug)]
pub struct Driver<T> {
    planes: Planes<u64>,
    connections: Connections,
    relay: Relay,
    lag: LagMeter,
    credits: Credits,
    publications: Publications,
    subscribers: Subscribers,
    processes: Processes,
    moves: Moves,
    holds: Holds,
    retries: Retries,
    unanswered: Unanswered,
    /// See [`Driver::set_reads`].
    only_reads: fn(&[u8]) -> bool,
    /// The tags of the open requests, by the ids that the node and the router know.
    tags: Map<u64, T>,
    last_request_id: u64,
    now: Time,
    /// The wall time that the node knows.
    wall: WallTime,
    /// How long a dial may take, and by how much the answer to an output may be late.
    failure_timeout: Duration,
    /// Whether an input has come after the last flush.
    is_unflushed: bool,
    phase: Phase,
    /// The members that have not answered the `GoAway` of a leave, by the id of that call.
    go_aways: Map<u64, NodeId>,
    /// The outputs for the network. They take priority, so that heartbeats are still sent while the
    /// shell works through many messages.
    network_outputs: VecDeque<Output<T>>,
    outputs: VecDeque<Output<T>>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Phase {
    Running,
    /// The node has handed over its children, and rejects new messages. Its own calls may need
    /// another attempt, which no peer accepts after a `GoAway`. So they get half of the time first.
    Finishing {
        halfway: Time,
        until: Time,
    },
    /// The node has sent each `GoAway`. It waits, at most until this deadline, for open calls in
    /// both directions to end and for its send queues to empty.
    Draining(Time),
    /// The node announces that it has left.
    Drained,
    Stopped,
}

impl<T> Driver<T> {
    /// Creates a node, which begins to join its cluster.
    ///
    /// Fill `seed` from a secure random source at each start, because the session keys and the
    /// identity of this run are derived from the seed and the wall time. If both repeat, an
    /// eavesdropper can replay and read sessions, and the node stops with [`ExitReason::Refused`]
    /// as soon as it meets a peer that knew the earlier run.
    ///
    /// # Errors
    ///
    /// Returns the first invalid setting of `config` or `access`. With credentials, a seed that is
    /// obviously not random is an error too.
    pub fn new(
        config: Config,
        access: Access,
        seed: [u8; 32],
        now: Now,
    ) -> Result<Self, ConfigError> {
        config.check()?;
        let greeting = access.greeting(config.id.clone())?;
        let keyring = access.keyring(&greeting, seed)?;
        let mut entropy = EntropySource::new(&encode(&(seed, now.wall(), &config.id)));
        let node_seed = entropy.number();
        let mut driver = Self {
            relay: Relay::with_queue_limit(&config, entropy.number(), QUEUED_BYTES_MAX),
            connections: Connections::new(
                greeting,
                keyring,
                entropy,
                HANDSHAKE_TIMEOUT,
                QUEUED_BYTES_MAX,
            ),
            lag: LagMeter::default(),
            credits: Credits::default(),
            publications: Publications::default(),
            subscribers: Subscribers::default(),
            processes: Processes::default(),
            moves: Moves::default(),
            holds: Holds::default(),
            retries: Retries::default(),
            unanswered: Unanswered::new(now.time(), config.heartbeat_interval),
            only_reads: |_| false,
            tags: Map::new(),
            last_request_id: 0,
            now: now.time(),
            wall: now.wall(),
            failure_timeout: config.failure_timeout,
            is_unflushed: true,
            phase: Phase::Running,
            go_aways: Map::new(),
            network_outputs: VecDeque::new(),
            outputs: VecDeque::new(),
            planes: Planes::new(config, node_seed, now.time()),
        };
        driver.tell_node(NodeInput::WallTime(now.wall()));
        driver.tell_node(NodeInput::HoldLeave(true));
        driver.planes.route(now.time(), RouterInput::Started { number: CLOCK_NUMBER });
        driver.settle();
        Ok(driver)
    }

    /// Tells the driver which messages leave the state of a process as it is. By default, each one
    /// counts as a change.
    ///
    /// If a child has run twice, the copy that users have changed on the side of the majority
    /// continues. So without this, a mere read of an empty replacement lets it beat the original.
    pub fn set_reads(&mut self, only_reads: fn(&[u8]) -> bool) {
        self.only_reads = only_reads;
    }

    /// Handles the timers that have expired, and one input. Never blocks, and panics only if a
    /// conflict rule or a placement strategy does.
    ///
    /// Read the clocks just before the call. If the monotonic clock goes backwards, the node stops
    /// with [`ExitReason::BrokenClock`].
    pub fn handle(&mut self, now: Now, input: Input<T>) {
        // The node must know of a lag before its timers expire.
        let is_tick = matches!(input, Input::Tick);
        if let Some(lag) = self.lag.measure(now.time(), is_tick, self.relay.echoed()) {
            self.tell_node(NodeInput::Lag(lag));
            self.settle();
        }
        self.advance(now);
        if self.phase == Phase::Stopped {
            return self.refuse(input);
        }
        self.is_unflushed = true;
        self.retry_calls();
        self.handle_input(input);
        self.settle();
        for number in self.processes.handle_split(self.planes.node().apart_since()) {
            self.tell_node(NodeInput::Note { number, note: ProcessNote::Served });
            self.settle();
        }
        self.drain();
        if self.phase != Phase::Stopped && self.unanswered.next_scan() <= self.now {
            self.scan();
            self.flush();
        }
    }

    /// Returns the next output. Outgoing bytes are batched across all inputs since this method last
    /// returned `None`, so a busy shell can save writes by passing several inputs before it polls.
    pub fn poll_output(&mut self) -> Option<Output<T>> {
        if self.outputs.is_empty() && self.is_unflushed {
            self.flush();
        }
        self.network_outputs.pop_front().or_else(|| self.outputs.pop_front())
    }

    /// Returns the monotonic time by which the driver needs its next input, or `None` once the node
    /// has stopped.
    ///
    /// The time may be in the past. Even then, pass all waiting inputs before [`Input::Tick`].
    pub fn poll_timeout(&self) -> Option<Time> {
        let scan = Some(self.unanswered.next_scan());
        let drain = match self.phase {
            Phase::Finishing { halfway: at, .. } | Phase::Draining(at) => Some(at),
            Phase::Running | Phase::Drained | Phase::Stopped => None,
        };
        let timers = [
            self.planes.poll_timeout(),
            self.connections.poll_timeout(),
            self.relay.poll_timeout(self.now),
            self.lag.poll_timeout(),
            self.retries.poll_timeout(),
            scan,
            drain,
        ];
        timers.into_iter().flatten().min().filter(|_| self.phase != Phase::Stopped)
    }

    /// Drops the open requests for which `is_abandoned` holds. They get no response, but may still
    /// take effect. Takes O(n) time for n open requests.
    pub fn cancel(&mut self, is_abandoned: impl Fn(&T) -> bool) {
        let abandoned = self.tags.iter().filter(|(_, tag)| is_abandoned(tag));
        for id in Vec::from_iter(abandoned.map(|(id, _)| *id)) {
            self.tags.remove(&id);
            self.retries.end(id);
            self.planes.route(self.now, RouterInput::Cancel { tag: id });
        }
        self.is_unflushed = true;
    }

    /// Returns the members, names, children and groups that this node sees.
    pub const fn view(&self) -> &ReadView {
        self.planes.router().view()
    }

    /// Returns the inner state machine, which explains its decisions.
    pub const fn node(&self) -> &Node {
        self.planes.node()
    }
}

/// Inputs.
impl<T> Driver<T> {
    fn advance(&mut self, now: Now) {
        let is_due = self.planes.poll_timeout().is_some_and(|at| at <= now.time());
        let went_back = now.time() < self.now;
        self.now = self.now.max(now.time());
        // An expired lease must stop its process before the next message reaches it.
        if is_due
            || went_back
            || WALL_STEP_MS <= self.wall.as_millis().abs_diff(now.wall().as_millis())
        {
            self.wall = now.wall();
            self.planes.handle(now.time(), NodeInput::WallTime(now.wall()));
            self.settle();
        }
    }

    fn handle_input(&mut self, input: Input<T>) {
        match input {
            Input::Tick => (),
            Input::Connected { connection, origin } => self.handle_connected(connection, origin),
            Input::DialFailed { address, is_refused } => {
                self.handle_dial_failed(address, is_refused)
            }
            Input::Received { connection, bytes } => {
                self.connections.receive(self.now, connection, &bytes);
                self.settle();
                while self.connections.read(self.now, connection) {
                    self.settle();
                }
            }
            Input::Disconnected { connection } => {
                self.unanswered.handle_answer(&Awaited::Disconnect(connection));
                self.connections.handle_disconnected(self.now, connection);
            }
            Input::Process { number, event } => self.handle_process(number, event),
            Input::Answer { call, result } => {
                self.route(RouterInput::Answer { call, result }, REPLY_BYTES_MAX);
            }
            Input::Merged { number, is_merged } => {
                if self.end_merge(number) {
                    self.tell_node(NodeInput::Merged { number, is_merged });
                }
            }
            Input::Persisted { number, is_stored } => {
                self.unanswered.handle_answer(&Awaited::Persist(number));
                self.tell_node(NodeInput::Persisted { number, is_stored });
            }
            Input::Request { tag, request } => self.handle_request(tag, request),
            Input::Seeds(addresses) => self.tell_node(NodeInput::Seeds(addresses)),
            Input::Address(address) => self.tell_node(NodeInput::Address(address)),
        }
    }

    /// Holds back a leaving node's announcement of its departure until no messages are in flight,
    /// or the deadline has passed.
    fn drain(&mut self) {
        if self.phase == Phase::Running
            && let Some(until) = self.planes.node().held_leave()
        {
            self.phase = Phase::Finishing { halfway: self.now + until.since(self.now) / 2, until };
        }
        if let Phase::Finishing { halfway, until } = self.phase
            && (self.retries.is_empty() || halfway <= self.now)
        {
            self.phase = Phase::Draining(until);
            self.send_go_aways(until);
            self.settle();
        }
        let Phase::Draining(until) = self.phase else { return };
        let is_busy = self.planes.router().has_open_calls()
            || self.retries.poll_timeout().is_some()
            || self.connections.has_queued_frames()
            || self.relay.holds_frames();
        if !is_busy || until <= self.now {
            self.phase = Phase::Drained;
            self.tell_node(NodeInput::HoldLeave(false));
            self.settle();
        }
    }

    /// Rejects an input that arrives while the node is draining or has stopped.
    fn refuse(&mut self, input: Input<T>) {
        if let Input::Connected { connection, .. } = input {
            self.network_outputs.push_back(Output::Disconnect { connection });
        } else if let Input::Request { tag, request } = input {
            let error = RequestError::NotReady;
            let response = match request {
                Request::Command { .. } => Response::Command(Reply::Refused(error)),
                Request::Call { .. } => Response::Call(Err(error.into())),
                Request::Send { .. } | Request::Publish { .. } => Response::Sent(Err(error.into())),
                Request::Monitor(_) => Response::Ended(EndReason::NodeDown),
            };
            self.outputs.push_back(Output::Response { tag, response });
        }
    }

    fn handle_process(&mut self, number: u64, event: ProcessEvent) {
        self.unanswered.handle_answer(&Awaited::Start(number));
        if event != ProcessEvent::Started {
            self.unanswered.handle_answer(&Awaited::Stop(number));
            self.end_merge(number);
        }
        if self.holds.contains(number) {
            return;
        }
        let has_stopped = matches!(event, ProcessEvent::Stopped { .. });
        if has_stopped && self.moves.may_wait(number) {
            self.holds.begin(number, event);
        } else {
            self.report_process(number, event);
        }
    }

    fn report_process(&mut self, number: u64, event: ProcessEvent) {
        let is_stateless = event == ProcessEvent::Stopped { state: None, is_state_lost: false };
        if is_stateless && self.processes.has_written(number) {
            self.tell_node(NodeInput::Note { number, note: ProcessNote::WroteThrough });
        }
        let restart = self.processes.restart(number);
        let Some(mut event) = self.processes.handle(number, event) else { return };
        if event == ProcessEvent::Started {
            self.tell_node(NodeInput::Process { number, event });
            self.deliver_moved_messages(number);
            if self.processes.is_successor(number) {
                self.await_publishers(number);
            }
        } else {
            self.subscribers.handle_ended(number);
            let lost = self.moves.pack(number, restart, &mut event);
            self.report_unread(number, lost);
            self.tell_node(NodeInput::Process { number, event });
        }
    }

    /// Ends the merge of a process, and returns whether it had one.
    fn end_merge(&mut self, number: u64) -> bool {
        self.unanswered.handle_answer(&Awaited::Merge(number));
        self.processes.end_merge(number)
    }

    fn scan(&mut self) {
        if !self.lag.current().is_zero() {
            self.relay.ping(self.now);
        }
        self.planes.report_gaps();
        for process in self.credits.unasked() {
            self.ask_for_capacity(process);
        }
        for overdue in self.unanswered.scan(self.now) {
            self.report(overdue.report());
            match overdue {
                Awaited::Dial(address) => self.handle_dial_failed(address, false),
                Awaited::Start(number) => {
                    self.processes.time_out(number);
                    self.stop_process(number, StopReason::Restarting, Some(Duration::ZERO));
                }
                // The work may still be in progress, so no guess of its result is safe.
                Awaited::Disconnect(_)
                | Awaited::Merge(_)
                | Awaited::Stop(_)
                | Awaited::Persist(_)
                | Awaited::Tick => (),
            }
        }
    }

    fn tell_node(&mut self, input: NodeInput) {
        self.planes.handle(self.now, input);
    }
}

/// Outputs of the parts.
impl<T> Driver<T> {
    /// Carries out the outputs of the parts, until none remains.
    ///
    /// The node's outputs come before network events, so that a frame meant for an old session is
    /// never sent on the next one.
    fn settle(&mut self) {
        loop {
            match self.planes.poll_output() {
                Some(PlanesOutput::Send { to, lane, frame }) => self.send(to, lane, frame),
                Some(PlanesOutput::Node(output)) => self.carry_out_node(output),
                Some(PlanesOutput::Router(output)) => self.carry_out_router(output),
                None => {
                    if !self.advance_network() {
                        return;
                    }
                }
            }
        }
    }

    fn flush(&mut self) {
        self.is_unflushed = false;
        self.send_holds();
        self.settle();
        self.planes.flush();
        self.settle();
        if self.phase != Phase::Stopped {
            self.connections.handle_tick(self.now);
            self.relay.handle_tick(self.now);
            self.settle();
            self.flush_network();
            self.settle();
        }
    }

    fn carry_out_node(&mut self, output: NodeOutput) {
        match output {
            NodeOutput::Send { .. } => unreachable!("the planes encode each envelope"),
            NodeOutput::Dial { address } => self.connections.dial(self.now, address),
            NodeOutput::HangUp { address } => self.connections.hang_up(&address),
            NodeOutput::Disconnect { peer } => self.relay.disconnect(self.now, &peer),
            NodeOutput::Start(mut start) => {
                let timers = self.moves.unpack(&mut start);
                self.report_unread(start.number, timers);
                self.processes.start(&start);
                self.unanswered.expect(Awaited::Start(start.number), start.timeout);
                self.outputs.push_back(Output::Start(start));
            }
            NodeOutput::Stop { number, reason, grace } => self.stop_process(number, reason, grace),
            NodeOutput::Renew { until, except } => {
                for number in self.processes.renew(self.now, until, except) {
                    self.outputs.push_back(Output::Renew { number, until });
                }
            }
            NodeOutput::Persist { number, record } => {
                self.expect(Awaited::Persist(number), Duration::ZERO);
                self.outputs.push_back(Output::Persist { number, record });
            }
            NodeOutput::Merge { number, state } => self.merge(number, state),
            NodeOutput::Reply { request_id, mut reply } => {
                if matches!(reply, Reply::Leave(Ok(()))) && !self.go_aways.is_empty() {
                    // Messages to and from these members may have been lost.
                    let unaware = self.go_aways.values().cloned().collect();
                    let loss = LeaveError::TimedOut { remaining: 0, unaware, unshared: Vec::new() };
                    reply = Reply::Leave(Err(loss));
                }
                if let Reply::Spawn(Ok(process)) = &reply {
                    self.processes.spawn(process.number);
                }
                if let Some(number) = self.subscribers.take_successor(request_id) {
                    self.handle_publishers(number, &reply);
                }
                self.respond(request_id, Response::Command(reply));
            }
            NodeOutput::View(change) => {
                if let ViewChange::Member { node, view } = &change {
                    self.relay.handle_member(self.now, node, view.as_ref());
                }
                self.track_groups(&change);
                self.outputs.push_back(Output::View(change));
            }
            NodeOutput::Event(event) => self.report(event),
            NodeOutput::Exit(reason) => self.exit(reason),
            NodeOutput::Revise { number, restart, .. } => self.processes.revise(number, restart),
            NodeOutput::Keep { .. } => (),
        }
    }

    /// Passes on the state of a loser, or a state that has arrived after the start of its child.
    fn merge(&mut self, number: u64, payload: Blob) {
        let HandoverPayload { state, messages, .. } = HandoverPayload::decode(payload);
        // These messages would be out of order.
        self.report_unread(number, messages.len());
        let Some(state) = state else {
            return self.tell_node(NodeInput::Merged { number, is_merged: true });
        };
        // A process that is stopping gets no state. Its end tells the node so.
        if self.processes.begin_merge(number) {
            self.expect(Awaited::Merge(number), Duration::ZERO);
            self.outputs.push_back(Output::Merge { number, state });
        }
    }

    fn stop_process(&mut self, number: u64, reason: StopReason, grace: Option<Duration>) {
        if self.processes.stop(number) {
            self.moves.handle_stop(number, reason.is_planned_move(), grace.is_some());
            if reason.is_planned_move() {
                self.planes.route(self.now, RouterInput::Moving { number });
            }
            // The shell has already reported the end of such a process.
            if self.holds.contains(number) {
                return grace.into_iter().for_each(|_| self.end_hold(number));
            }
            self.unanswered.handle_answer(&Awaited::Start(number));
            if let Some(grace) = grace {
                self.expect(Awaited::Stop(number), grace);
            }
            self.outputs.push_back(Output::Stop { number, reason, grace });
        }
    }

    fn exit(&mut self, reason: ExitReason) {
        self.phase = Phase::Stopped;
        for number in self.processes.numbers() {
            self.end_merge(number);
            self.stop_process(number, StopReason::NodeDown, Some(EXIT_GRACE));
        }
        self.flush_network();
        self.connections.close_all(self.now);
        self.settle();
        // The router has answered all its requests. Commands remain, and calls that await a retry.
        while let Some((id, tag)) = self.tags.pop_first() {
            let response = match self.retries.end(id) {
                Some(_) => Response::Call(Err(RequestError::Interrupted.into())),
                None => Response::Command(Reply::Refused(RequestError::Interrupted)),
            };
            self.outputs.push_back(Output::Response { tag, response });
        }
        self.outputs.push_back(Output::Exit(reason));
    }

    /// Expects the answer to an output that may take `duration`.
    fn expect(&mut self, output: Awaited, duration: Duration) {
        self.unanswered.expect(output, duration.saturating_add(self.failure_timeout));
    }

    fn respond(&mut self, request_id: u64, response: Response) {
        if let Some(tag) = self.tags.remove(&request_id) {
            self.outputs.push_back(Output::Response { tag, response });
        }
    }

    fn report(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }
}

#[cfg(test)]
mod tests;
