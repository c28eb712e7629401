//! Runs three nodes. The input controls their network, clocks, users and processes.

mod member;
mod users;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use ordu_core::internal::hash64;
use ordu_core::limits::FRAME_BYTES_MAX;
use ordu_core::wire::{decode_frame, encode_frame};
use ordu_core::{Address, Event, Input, NodeId, Output, Time, TimerKind, WallTime};

use self::member::{Member, ProcessStatus};
use crate::fuzz::bytes::Bytes;
use crate::state::requests::is_answer;

/// The outcome of one run; equal for equal bytes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct NodeRun {
    /// A hash of the states of all nodes and of the frames in flight.
    pub hash: u64,
    /// How often a node joined the cluster.
    pub joined: u64,
    /// The number of processes that were started.
    pub started: u64,
    /// The number of requests that were answered.
    pub answered: u64,
}

/// Runs three nodes. `bytes` control their network, clocks, users and processes.
///
/// Frames are delivered in any order, dropped, repeated, corrupted and invented. Sessions break,
/// nodes restart and discover addresses, and wall clocks jump. The guarantees of the shell to the
/// core hold: time never goes back, and every process ends once.
///
/// # Panics
///
/// Panics if a node panics, requests a timeout in the past, produces outputs without end, sends a
/// frame above the size limit, answers a request twice, with the wrong type of reply or after its
/// deadline. Also panics if a second run with the same bytes has another outcome.
pub fn node(bytes: &[u8]) -> NodeRun {
    let run = run(bytes);
    if hash64(bytes).is_multiple_of(REPEAT_ONE_IN) {
        assert_eq!(self::run(bytes), run, "a second run has another outcome");
    }
    run
}

fn run(bytes: &[u8]) -> NodeRun {
    let mut cluster = FuzzCluster::new();
    cluster.form_cluster();

    Bytes::new(bytes).for_each_step(STEPS_MAX, |step, bytes| cluster.step(step, bytes));
    cluster.check_deadlines();
    NodeRun { hash: cluster.hash(), ..cluster.run }
}

const STEPS_MAX: usize = 400;
/// Most outputs of one input. No node here knows more than a few hundred names, so more outputs
/// mean an endless loop.
const OUTPUTS_MAX: usize = 20_000;
const REPEAT_ONE_IN: u64 = 8;
/// Most frames in flight; the oldest are dropped.
const IN_FLIGHT_MAX: usize = 1_000;
const TIMEOUT: Duration = Duration::from_secs(5);
const NODES: usize = 3;

#[derive(Clone)]
struct FrameInFlight {
    from: usize,
    to: usize,
    frame: Vec<u8>,
}

#[derive(Default)]
struct FuzzCluster {
    now: Time,
    members: Vec<Member>,
    in_flight: Vec<FrameInFlight>,
    /// Inputs that wait, so that no node gets an input while its outputs are handled.
    inputs: VecDeque<(usize, Input)>,
    /// The nodes that dial, each with the node that it dials.
    dials: BTreeSet<(usize, usize)>,
    request_ids: u64,
    next_seed: u64,
    run: NodeRun,
}

impl FuzzCluster {
    /// Creates nodes that know the addresses of each other and nothing else.
    fn new() -> Self {
        let now = Time::from_millis(1_000);
        let members = (0..NODES).map(|index| Member::new(index, index as u64, now)).collect();
        Self { now, members, next_seed: NODES as u64, ..Self::default() }
    }

    /// Runs a network without faults until the nodes have found each other.
    fn form_cluster(&mut self) {
        for index in 0..NODES {
            self.feed_wall(index);
        }
        for _ in 0..20 {
            self.advance(Duration::from_millis(100));
            self.deliver_all();
        }
    }

    fn step(&mut self, step: u8, bytes: &mut Bytes<'_>) {
        match step % 16 {
            0 => self.pass_time(bytes.byte()),
            1..=4 => self.take_in_flight(step % 16, bytes),
            5 => {
                let from = bytes.below(NODES);
                let to = bytes.below(NODES);
                let length = usize::from(bytes.byte());
                let frame = bytes.take(length).to_vec();
                self.deliver(&FrameInFlight { from, to, frame });
            }
            6 => self.disconnect(bytes.below(NODES), bytes.below(NODES)),
            7 => self.connect(bytes.below(NODES), bytes.below(NODES)),
            8 | 9 => self.request(bytes),
            10 | 11 => self.process_event(bytes),
            12 => {
                let index = bytes.below(NODES);
                self.members[index].wall_offset_ms = u64::from(bytes.byte()).pow(3);
                self.feed_wall(index);
            }
            13 => {
                let index = bytes.below(NODES);
                self.feed(index, Input::Lag(Duration::from_secs(u64::from(step / 64).pow(4))));
                self.feed(index, Input::Flush);
            }
            14 if step < 128 => self.deliver_all(),
            14 => self.discover(bytes.below(NODES), bytes.byte()),
            _ => self.restart(bytes.below(NODES)),
        }
        self.run_all();
    }

    /// Removes a frame in flight. The kinds 1 to 4 deliver, lose, repeat and corrupt it.
    fn take_in_flight(&mut self, kind: u8, bytes: &mut Bytes<'_>) {
        if self.in_flight.is_empty() {
            return;
        }
        let mut flight = self.in_flight.remove(bytes.below(self.in_flight.len()));
        if kind == 4 {
            let place = bytes.below(flight.frame.len());
            flight.frame[place] ^= bytes.byte();
        }
        for _ in 0..[1, 0, 2, 1][usize::from(kind) - 1] {
            self.deliver(&flight);
        }
    }

    /// Delivers a frame as a shell does: an invalid frame ends the session.
    fn deliver(&mut self, flight: &FrameInFlight) {
        let FrameInFlight { from, to, frame } = flight;
        if !self.members[*to].sessions.contains(from) {
            return;
        }
        let from_id = self.members[*from].id.clone();
        match decode_frame(frame) {
            Ok(Some(envelope)) => self.feed(*to, Input::Message { from: from_id, envelope }),
            Ok(None) => {}
            Err(_) => self.disconnect(*from, *to),
        }
    }

    /// Delivers the frames in flight and those that result from them, for a few rounds.
    fn deliver_all(&mut self) {
        for _ in 0..4 {
            for flight in std::mem::take(&mut self.in_flight) {
                self.deliver(&flight);
            }
            for index in 0..NODES {
                self.feed(index, Input::Flush);
            }
        }
    }

    fn connect(&mut self, left: usize, right: usize) {
        let alive = !self.members[left].has_stopped && !self.members[right].has_stopped;
        if left == right || !alive || !self.members[left].sessions.insert(right) {
            return;
        }
        self.members[right].sessions.insert(left);
        for (index, peer) in [(left, right), (right, left)] {
            let peer = self.members[peer].id.clone();
            self.inputs.push_back((index, Input::Connected { peer }));
        }
    }

    /// Makes a node discover the addresses that the bits of `found` select; one of them has no
    /// node.
    fn discover(&mut self, index: usize, found: u8) {
        let others = (0..=NODES).filter(|other| found >> other & 1 == 1);
        self.feed(index, Input::Seeds(others.map(address).collect()));
    }

    fn disconnect(&mut self, left: usize, right: usize) {
        if !self.members[left].sessions.remove(&right) {
            return;
        }
        self.members[right].sessions.remove(&left);
        self.in_flight.retain(|f| ![(left, right), (right, left)].contains(&(f.from, f.to)));
        for (index, peer) in [(left, right), (right, left)] {
            let peer = self.members[peer].id.clone();
            self.inputs.push_back((index, Input::Disconnected { peer }));
        }
    }

    /// Kills a node, and starts it with the same id and an empty memory.
    fn restart(&mut self, index: usize) {
        for peer in 0..NODES {
            self.disconnect(index, peer);
        }
        self.run_all();
        self.dials.retain(|&(from, _)| from != index);
        self.members[index] = Member::new(index, self.next_seed, self.now);
        self.next_seed += 1;
        self.feed_wall(index);
    }

    /// Advances the time: by a moment, to the next timeout of a node, or by more than
    /// `forget_after`.
    fn pass_time(&mut self, time: u8) {
        match time {
            0..=239 => self.advance(Duration::from_millis(10 * u64::from(time))),
            240..=243 => self.advance(Duration::from_micros(1)),
            244..=250 => {
                let alive = self.members.iter().filter(|member| !member.has_stopped);
                let timeouts = alive.filter_map(|member| member.node.poll_timeout());
                if let Some(at) = timeouts.map(|(at, _)| at).min() {
                    self.advance(at.since(self.now));
                }
            }
            251..=253 => self.advance(Duration::from_secs(60)),
            254..=255 => self.advance(Duration::from_secs(25 * 60 * 60)),
        }
    }

    fn advance(&mut self, duration: Duration) {
        self.now = self.now + duration;
        for (from, to) in self.dials.clone() {
            self.connect(from, to);
        }
        for index in 0..NODES {
            self.feed_wall(index);
            self.feed(index, Input::Tick);
            self.feed(index, Input::Flush);
        }
    }

    fn feed_wall(&mut self, index: usize) {
        let ms =
            1_700_000_000_000 + self.now.as_micros() / 1_000 + self.members[index].wall_offset_ms;
        self.feed(index, Input::WallTime(WallTime::from_millis(ms)));
    }

    /// Handles one input, and all inputs that result from it at once.
    fn feed(&mut self, index: usize, input: Input) {
        self.inputs.push_back((index, input));
        self.run_all();
    }

    fn run_all(&mut self) {
        while let Some((index, input)) = self.inputs.pop_front() {
            self.handle(index, input);
        }
    }

    /// Passes an input to a node, carries out its outputs, and checks that its next timeout is
    /// later.
    fn handle(&mut self, index: usize, input: Input) {
        if self.members[index].has_stopped {
            return;
        }
        self.members[index].node.handle(self.now, input);
        self.drain(index);
        let member = &self.members[index];
        let next = member.node.poll_timeout();
        let is_later = next.is_none_or(|(at, kind)| self.now < at || kind == TimerKind::Backlog);
        assert!(is_later, "at {}, {} requests the timeout {next:?}", self.now, member.id);
    }

    fn drain(&mut self, index: usize) {
        for _ in 0..OUTPUTS_MAX {
            let Some(output) = self.members[index].node.poll_output() else { return };
            self.execute(index, output);
        }
        panic!("{} produces outputs without end", self.members[index].id);
    }

    /// Carries out an output as a shell does at once. Later steps do what takes time.
    fn execute(&mut self, index: usize, output: Output) {
        let member = &mut self.members[index];
        match output {
            Output::Send { to, envelope } => {
                let frame = encode_frame(&envelope);
                assert!(frame.len() <= FRAME_BYTES_MAX, "a frame has {} bytes", frame.len());
                let to = (0..NODES).find(|&peer| id(peer) == to);
                if let Some(to) = to.filter(|to| member.sessions.contains(to)) {
                    self.in_flight.push(FrameInFlight { from: index, to, frame });
                    let lost = self.in_flight.len().saturating_sub(IN_FLIGHT_MAX);
                    self.in_flight.drain(..lost);
                }
            }
            Output::Dial { address: at } => {
                self.dials.extend((0..NODES).find(|&p| address(p) == at).map(|p| (index, p)));
            }
            Output::HangUp { address: at } => {
                self.dials.retain(|&(from, to)| (from, address(to)) != (index, at.clone()));
            }
            Output::Disconnect { peer } => {
                if let Some(peer) = (0..NODES).find(|&index| id(index) == peer) {
                    self.disconnect(index, peer);
                }
            }
            Output::Start(start) => {
                let twin = member.processes.insert(start.number, ProcessStatus::Starting);
                assert!(twin.is_none(), "process {} was started twice", start.number);
                self.run.started += 1;
            }
            Output::Stop { number, .. } => {
                if let Some(process) = member.processes.get_mut(&number) {
                    *process = ProcessStatus::Stopping;
                }
            }
            Output::Renew { .. } | Output::Persist { .. } => (),
            Output::Reply { request_id, reply } => {
                let open = member.requests.remove(&request_id);
                let Some(request) = open else { panic!("request {request_id} was answered twice") };
                let is_answer = is_answer(&request.command, &reply);
                assert!(is_answer, "{reply:?} does not match {request:?}");
                member.store_ids(reply);
                self.run.answered += 1;
            }
            Output::Exit(_) => {
                member.has_stopped = true;
                for peer in 0..NODES {
                    self.disconnect(index, peer);
                }
            }
            Output::Event(Event::Joined { .. }) => self.run.joined += 1,
            Output::Merge { .. }
            | Output::Keep { .. }
            | Output::Revise { .. }
            | Output::View(_)
            | Output::Event(_) => {}
        }
    }

    /// Checks that every request is answered by its deadline.
    fn check_deadlines(&mut self) {
        self.advance(TIMEOUT + Duration::from_millis(1));
        for member in self.members.iter().filter(|member| !member.has_stopped) {
            let late = member.requests.iter().find(|(_, request)| request.deadline < self.now);
            assert_eq!(late, None, "at {}, {} has not answered in time", self.now, member.id);
        }
    }

    fn hash(&self) -> u64 {
        let nodes = self.members.iter().map(|member| &member.node);
        let states = nodes.flat_map(|node| format!("{node:?}").into_bytes());
        let frames = self.in_flight.iter().flat_map(|flight| flight.frame.iter().copied());
        hash64(&Vec::from_iter(states.chain(frames)))
    }
}

fn id(index: usize) -> NodeId {
    NodeId::new(format!("n{index}")).expect("the text is valid")
}

fn address(index: usize) -> Address {
    Address::new(format!("n{index}:1")).expect("the text is valid")
}
