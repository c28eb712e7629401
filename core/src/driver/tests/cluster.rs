//! A cluster on virtual time, with two correct nodes and a scripted attacker.

use alloc::collections::BTreeMap;
use std::string::ToString as _;

use serde::Serialize;

use super::*;
use crate::api::{Output, Target, ViewChange};
use crate::codec::{encode, encode_onto};
use crate::crdt::{DeltaLimits, Journal};
use crate::driver::planes::PlanesOutput;
use crate::messages::{CallInfo, RouterInput, RouterOutput};
use crate::node::Node;
use crate::testing::hosts::PlanesHost;
use crate::testing::network::{Network, Signal};
use crate::types::Role;
use crate::wire::{Plane, decode_frame, plane_of};

/// The value of `max_journal_bytes` on the correct nodes `a` and `b`.
pub(super) const LIMIT: usize = 1 << 20;

const NODES: [&str; 2] = ["a", "b"];

pub(super) fn id(node: &str) -> NodeId {
    NodeId::new(node).expect("the id is valid")
}

pub(super) fn member(node: &str, counter: u64) -> MemberId {
    MemberId::new(id(node), Incarnation { counter, nonce: 1 })
}

pub(super) fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

pub(super) fn scope() -> Scope {
    Scope::named("default")
}

/// The number of the attacker on the network.
const X: usize = 2;

fn number(node: &str) -> usize {
    NODES.iter().position(|other| *other == node).expect("the node is correct")
}

/// What has happened since the last [`Cluster::mark`]. Most fields describe only the attacked node
/// `a`.
#[derive(Default)]
pub(super) struct Seen {
    /// The reason of each `Event::Refused`.
    pub(super) refusals: Vec<String>,
    /// Why node `a` closed its sessions with the attacker `x`, one entry per session.
    pub(super) closes: Vec<String>,
    /// The errors of requests and calls, on any node.
    pub(super) errors: Vec<String>,
    /// The control messages and the data frames that the attacker `x` has received from node
    /// `a`.
    pub(super) messages: Vec<Message>,
    pub(super) frames: Vec<Blob>,
    pub(super) events: Vec<Event>,
    pub(super) dials: Vec<Address>,
    pub(super) exit: Option<ExitReason>,
    pub(super) deliveries: usize,
    pub(super) metadata_changes: usize,
    /// The counts of started processes and of answered calls, summed over all nodes.
    pub(super) starts: usize,
    pub(super) answers: usize,
}

/// A test cluster of three nodes: the attacker `x`, the attacked node `a`, and the correct node
/// `b`. Frames arrive without delay.
///
/// The attacker answers `Hello` messages, sends heartbeats, and connects again when a session ends.
pub(super) struct Cluster {
    network: Network<PlanesHost>,
    replies: BTreeMap<u64, Reply>,
    /// A counter that generates both request ids and sequence numbers of frames.
    serial: u64,
    /// The reason to record in `seen.closes` if node `a` closes its session with the attacker.
    reason: Option<String>,
    marked: Vec<u8>,
    heartbeat: u64,
    next_heartbeat: Time,
    is_silent: bool,
    /// The last version of `journal` that the attacker `x` has sent.
    pushed: u64,
    pub(super) journal: Journal,
    pub(super) a: MemberId,
    pub(super) b: MemberId,
    pub(super) x: MemberId,
    /// The attacker's answer to the last `Hello` from node `a`.
    pub(super) hello: Option<Hello>,
    /// A process that runs on the attacked node `a` and holds the name `cart`.
    pub(super) cart: ProcessId,
    pub(super) seen: Seen,
}

impl Cluster {
    pub(super) fn new(configure: impl Fn(&mut Config)) -> Self {
        let mut network = Network::new(0);
        network.refuses = false;
        network.add_sink(X, id("x"));
        for (number, node) in NODES.into_iter().enumerate() {
            let mut config = Config::new(id(node), Address::new(node).expect("it is valid"));
            config.seeds.extend(Address::new("a").ok().filter(|_| node != "a"));
            config.kinds = ["cart".into(), "crash".into()].into();
            config.voters = Some(Voters { epoch: 2, ..Voters::new(NODES.map(id)) });
            config.max_journal_bytes = LIMIT;
            config.max_all_journals_bytes = 7 * LIMIT;
            configure(&mut config);
            network.add(number, id(node), PlanesHost::new(config, number as u64 + 1));
        }
        let x = member("x", 5);
        let mut cluster = Self {
            network,
            replies: BTreeMap::new(),
            serial: 0,
            reason: None,
            marked: Vec::new(),
            heartbeat: 0,
            next_heartbeat: Time::ZERO,
            is_silent: true,
            pushed: 0,
            journal: Journal::new(),
            a: x.clone(),
            b: x.clone(),
            hello: None,
            cart: ProcessId { member_id: x.clone(), number: 0 },
            x,
            seen: Seen::default(),
        };
        cluster.run_for(SECOND);
        [cluster.a, cluster.b] =
            NODES.map(|node| cluster.node(node).member_id().expect("it has joined").clone());
        cluster.cart = cluster.spawn("a");
        cluster.request("a", cluster.register("cart", Blob::default()));
        cluster.connect();
        cluster.write_member("x", MemberPhase::Active);
        cluster.run_for(SECOND);
        assert_eq!(cluster.status("x"), Some(MemberStatus::Alive));
        assert!(cluster.seen.errors.is_empty(), "{:?}", cluster.seen.errors);
        cluster.mark();
        cluster
    }

    pub(super) fn node(&self, node: &str) -> &Node {
        self.network[number(node)].planes.node()
    }

    /// Returns the status of `node` as seen by the attacked node `a`.
    pub(super) fn status(&self, node: &str) -> Option<MemberStatus> {
        let mut members = self.node("a").members();
        members.find(|(other, _)| other.as_str() == node).map(|(_, view)| view.status)
    }

    /// Returns the process that holds the name `text`, as node `a` sees it.
    pub(super) fn holder(&self, text: &str) -> Option<ProcessId> {
        let mut names = self.node("a").names();
        names.find(|(_, other, _)| **other == name(text)).map(|(.., holder)| holder.process)
    }

    /// Returns the copy of the journal of `of` on node `a`.
    pub(super) fn copy(&self, of: &MemberId) -> &Journal {
        self.node("a").journal(of).expect("the victim has the journal")
    }

    pub(super) fn received(&self, counts: impl Fn(&Message) -> bool) -> usize {
        self.seen.messages.iter().filter(|message| counts(message)).count()
    }

    /// Returns how often a timer of node `a` has fired since the last [`Self::mark`].
    pub(super) fn ticks(&self) -> usize {
        self.network[0].ticks
    }

    /// Records the state of node `a`, and clears `seen`. A test calls this method before it sends
    /// bad input to `a`.
    pub(super) fn mark(&mut self) {
        self.marked = self.state();
        self.seen = Seen::default();
        self.network[0].ticks = 0;
    }

    pub(super) fn is_unchanged(&self) -> bool {
        self.marked == self.state()
    }

    fn state(&self) -> Vec<u8> {
        let node = self.node("a");
        let mut state = encode(&node.voter_set());
        for (of, journal) in node.journals() {
            encode_onto(&(of, journal.head(), journal.iter().collect::<Vec<_>>()), &mut state);
        }
        node.members().for_each(|member| encode_onto(&member, &mut state));
        node.names().for_each(|name| encode_onto(&name, &mut state));
        state
    }

    /// Disconnects the attacker. Checks that the correct nodes then replicate a write, answer a
    /// call and converge.
    pub(super) fn assert_recovery(&mut self) {
        assert_eq!(self.seen.exit, None);
        self.disconnect();
        self.run_for(4 * SECOND);
        self.mark();
        let key = name("last");
        let value = Some(Blob::from("1"));
        let replicas = Replicas::Two;
        self.request("b", Command::WriteMeta { scope: scope(), key, value, replicas });
        let process = self.spawn("a");
        self.call("b", &process, Blob::from("ping"), SECOND);
        for node in NODES {
            self.request(node, Command::Converged);
            assert_eq!(self.node(node).audit(), Ok(()));
        }
        assert_eq!((self.seen.answers, &self.seen.errors), (1, &Vec::new()));
    }

    /// Opens new sessions between the attacker `x` and each of the two correct nodes.
    pub(super) fn connect(&mut self) {
        self.disconnect();
        self.is_silent = false;
        (0..X).for_each(|node| self.network.connect(node, X));
        self.settle();
    }

    pub(super) fn disconnect(&mut self) {
        self.fall_silent();
        self.network.isolate(X);
        self.settle();
    }

    /// Makes the attacker `x` stop sending heartbeats and `Hello` messages.
    pub(super) fn fall_silent(&mut self) {
        self.is_silent = true;
    }

    /// Gives the attacker `x` a higher incarnation, with an empty journal.
    pub(super) fn reincarnate(&mut self) {
        self.x = member("x", self.x.incarnation().counter + 1);
        self.journal = Journal::new();
        self.pushed = 0;
        self.write_member("x", MemberPhase::Active);
    }

    pub(super) fn envelope(&self, message: Message) -> Envelope {
        Envelope { incarnation: self.x.incarnation(), heartbeat: self.heartbeat, to: None, message }
    }

    pub(super) fn send(&mut self, message: Message) {
        self.send_as(self.x.incarnation(), message);
    }

    /// Like [`Self::send`], but from another incarnation of the attacker.
    pub(super) fn send_as(&mut self, incarnation: Incarnation, message: Message) {
        self.send_frame(encode_frame(&Envelope { incarnation, ..self.envelope(message) }));
    }

    pub(super) fn send_frame(&mut self, frame: Vec<u8>) {
        self.reason = decode_frame(&frame).err().map(|error| error.to_string());
        self.send_frame_as("x", frame);
    }

    pub(super) fn send_frame_as(&mut self, from: &str, frame: Vec<u8>) {
        self.network.signal(0, Signal::Frame(id(from), frame.into()));
        self.settle();
    }

    /// Sends a frame of the data plane from the attacker `x` to node `a`.
    pub(super) fn send_data(&mut self, kind: u8, fields: &impl Serialize, payload: &[u8]) {
        self.serial += 1;
        let mut frame = encode(&(kind, 0_u8, self.serial, fields));
        frame.extend_from_slice(payload);
        self.reason = Some("invalid data frame".into());
        self.send_frame_as("x", frame);
    }

    /// Sends a control message of the type `kind` with an arbitrary `body`, and asserts that the
    /// receiver ends the session.
    pub(super) fn send_invalid(&mut self, kind: u8, body: &impl Serialize) {
        let mut frame = encode_frame(&self.envelope(Message::Join));
        let closes = self.seen.closes.len();
        frame[0] = kind;
        encode_onto(body, &mut frame);
        self.send_frame(frame);
        assert_eq!(self.seen.closes.len(), closes + 1, "the session ends");
    }

    /// Writes an entry to the attacker's journal, and sends the new entries to both correct nodes.
    pub(super) fn write(&mut self, key: &Key, value: Blob) {
        self.journal.put(key.encode(), value);
        self.push();
    }

    pub(super) fn push(&mut self) {
        while let Some(delta) = self.journal.delta(&self.x, self.pushed, DeltaLimits::default()) {
            self.pushed = delta.to;
            self.broadcast(Message::Delta(Delta { until: delta.to, ..delta }));
        }
    }

    pub(super) fn write_member(&mut self, address: &str, presence: MemberPhase) {
        self.write(&Key::Member, Self::member_entry(address, presence));
    }

    pub(super) fn member_entry(address: &str, presence: MemberPhase) -> Blob {
        let worker = MemberEntry::of_worker(Address::new(address).unwrap());
        MemberEntry { presence, role: Role::Client, ..worker }.encode()
    }

    /// Passes `input` to node `a`. No flush and no timer follow.
    pub(super) fn input(&mut self, input: Input) {
        let now = self.network.now;
        self.network[0].planes.handle(now, input);
    }

    pub(super) fn set_lag(&mut self, node: &str, lag: Duration) {
        self.network.with(number(node), |host, now| host.planes.handle(now, Input::Lag(lag)));
    }

    /// Passes a request to a node, and returns its id. No frame arrives meanwhile.
    pub(super) fn submit(&mut self, node: &str, command: Command) -> u64 {
        self.serial += 1;
        let input = Input::Request { request_id: self.serial, timeout: 3 * SECOND, command };
        self.network.with(number(node), |host, now| host.planes.handle(now, input));
        self.serial
    }

    pub(super) fn reply(&mut self, request_id: u64) -> Reply {
        for _ in 0..40 {
            self.settle();
            if let Some(reply) = self.replies.remove(&request_id) {
                return reply;
            }
            self.run_for(SECOND / 10);
        }
        panic!("the request was not answered by its deadline");
    }

    pub(super) fn request(&mut self, node: &str, command: Command) -> Reply {
        let request_id = self.submit(node, command);
        self.reply(request_id)
    }

    pub(super) fn spawn(&mut self, node: &str) -> ProcessId {
        let reply = self.request(node, Command::Spawn { precedence: Precedence::default() });
        let Reply::Spawn(Ok(process)) = reply else { panic!("{reply:?}") };
        process
    }

    pub(super) fn call(&mut self, node: &str, to: &ProcessId, payload: Blob, timeout: Duration) {
        self.serial += 1;
        let info = CallInfo { remaining: timeout, ..CallInfo::default() };
        let tag = self.serial;
        let to = Target::Process(to.clone());
        let input = RouterInput::Call { tag, to, info, payload };
        self.network.with(number(node), |host, now| host.planes.route(now, input));
        self.settle();
    }

    pub(super) fn run_for(&mut self, duration: Duration) {
        let end = self.network.now + duration;
        while self.next_heartbeat <= end {
            self.run_until(self.next_heartbeat);
            self.beat();
        }
        self.run_until(end);
    }

    fn beat(&mut self) {
        self.next_heartbeat = self.network.now + SECOND / 2;
        if !self.is_silent {
            self.heartbeat += 1;
            let member_id = self.x.key();
            let counter = self.heartbeat;
            let head = self.pushed;
            let link = LinkStatus::Open;
            let row = HeartbeatRow { member_id, counter, age_ms: 0, head, link, silent_ms: 0 };
            self.broadcast(Message::Heartbeat(Heartbeat { rows: [row].into(), is_table: true }));
        }
    }

    fn broadcast(&mut self, message: Message) {
        let frame = Blob::from(encode_frame(&self.envelope(message)));
        (0..X).for_each(|node| self.network.signal(node, Signal::Frame(id("x"), frame.clone())));
        self.settle();
    }

    /// Handles all that is due, without advancing the time.
    pub(super) fn settle(&mut self) {
        self.run_until(self.network.now);
    }

    fn run_until(&mut self, end: Time) {
        loop {
            while let Some((from, frame)) = self.network.sunk.pop_front() {
                self.receive(from, frame);
            }
            for (_, node, output) in core::mem::take(&mut self.network.log) {
                match output {
                    PlanesOutput::Send { .. } => unreachable!("a host reports no frames"),
                    PlanesOutput::Router(output) => self.see_routed(node, output),
                    PlanesOutput::Node(output) => self.see(node, output),
                }
            }
            let is_read = self.network.sunk.is_empty() && self.network.log.is_empty();
            if is_read && !self.network.step(end) {
                return;
            }
        }
    }

    /// Handles a frame that the attacker has received.
    fn receive(&mut self, from: NodeId, frame: Blob) {
        if plane_of(&frame) == Plane::Data {
            return self.seen.frames.push(frame);
        }
        let Ok(Some(Envelope { message, .. })) = decode_frame(&frame) else {
            panic!("{from} sends an invalid frame")
        };
        let node = number(from.as_str());
        if let Message::Hello(hello @ Hello { echo: None, .. }) = &message
            && !self.is_silent
        {
            let answer = Hello { echo: Some(hello.sent), superseded: None, ..hello.clone() };
            let frame = encode_frame(&self.envelope(Message::Hello(answer.clone())));
            self.network.signal(node, Signal::Frame(id("x"), frame.into()));
            self.hello = self.hello.take().filter(|_| node != 0).or(Some(answer));
        }
        self.seen.messages.extend((node == 0).then_some(message));
    }

    fn see_routed(&mut self, node: usize, output: RouterOutput<u64>) {
        if let RouterOutput::Deliver { .. } = output {
            self.seen.deliveries += usize::from(node == 0);
        } else if let RouterOutput::Reply { result, .. } = output {
            self.seen.answers += usize::from(result.is_ok());
            self.seen.errors.extend(result.err().map(|error| format!("{error:?}")));
        }
    }

    fn see(&mut self, node: usize, output: Output) {
        let is_victim = node == 0;
        if let Output::Start(_) = output {
            self.seen.starts += 1;
        } else if let Output::View(ViewChange::Meta { .. }) = output {
            self.seen.metadata_changes += usize::from(is_victim);
        } else if let Output::Reply { request_id, reply } = output {
            let text = format!("{reply:?}");
            self.seen.errors.extend(text.contains("(Err(").then_some(text));
            self.replies.insert(request_id, reply);
        } else if let Output::Dial { address } = output {
            self.seen.dials.extend(is_victim.then_some(address));
        } else if let Output::Disconnect { peer } = output {
            if is_victim {
                self.seen.closes.push(self.reason.take().unwrap_or_else(|| "silence".into()));
            }
            if !self.is_silent && peer == id("x") {
                self.network.connect(node, X);
            }
        } else if let Output::Exit(reason) = output {
            self.seen.exit = Some(reason);
        } else if let (Output::Event(event), true) = (output, is_victim) {
            if let Event::Refused { reason, .. } = &event {
                self.seen.refusals.push(reason.clone());
            } else if let Event::Incompatible { reason, .. } = &event {
                self.reason = Some(reason.clone());
            }
            self.seen.events.push(event);
        }
    }
}
