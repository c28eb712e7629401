//! A node without its network. The examples `udp` and `smol` carry its packets.
//!
//! Each node starts a child with the name of the node. The cluster decides where the child runs.
//! Once a second, each node calls all children, and prints their replies.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::mem;
use std::time::{Duration, SystemTime};

use ordu_core::messages::{CallInfo, RouterInput, RouterOutput};
use ordu_core::wire::{decode, encode};
use ordu_core::{
    Address, Blob, ChildSpec, Command, Config, Driver, DriverOutput, Event, Input, Name, NodeId,
    Output, ProcessEvent, Scope, Target, Time, WallTime,
};
use serde::{Deserialize, Serialize};

/// The time between two rounds of calls, and between two attempts to open a session.
const ROUND: Duration = Duration::from_secs(1);

/// What nodes send to each other. Packets can be lost.
#[derive(Serialize, Deserialize)]
struct Packet {
    from: NodeId,
    /// The address of the sender.
    address: Address,
    /// The id of the session: the time at which it was dialled, in milliseconds since 1970.
    session: u64,
    /// `None` opens the session, or confirms that it is open.
    frame: Option<Blob>,
}

/// A node, its processes and its sessions.
pub(crate) struct Member {
    id: NodeId,
    address: Address,
    now: Time,
    /// The state machines of the node. The tag of a call is the called name.
    driver: Driver<Name>,
    /// The session with each peer, and the address of the peer.
    sessions: BTreeMap<NodeId, (u64, Address)>,
    /// The addresses at which the node wants a session, and the last session offered to each.
    dialled: BTreeMap<Address, u64>,
    next_round: Time,
    /// The packets to send, each with the address of the receiver and the session.
    packets: Vec<(Address, u64, Vec<u8>)>,
}

impl Member {
    pub(crate) fn new(mut config: Config) -> Self {
        config.kinds = vec!["greeter".into()];
        Self {
            id: config.id.clone(),
            address: config.address.clone(),
            now: Time::ZERO,
            driver: Driver::new(config, RandomState::new().hash_one(()), Time::ZERO),
            sessions: BTreeMap::new(),
            dialled: BTreeMap::new(),
            next_round: Time::ZERO,
            packets: Vec::new(),
        }
    }

    /// Returns the time at which to call [`Member::handle`] if no packet arrives earlier.
    pub(crate) fn next_timer(&self) -> Time {
        self.driver.poll_timeout().map_or(self.next_round, |at| at.min(self.next_round))
    }

    /// Handles a packet, and the timers that have expired. `packet` is empty if none has arrived.
    /// Returns the packets to send, each with the address of the receiver and the session.
    pub(crate) fn handle(&mut self, now: Time, packet: &[u8]) -> Vec<(Address, u64, Vec<u8>)> {
        self.now = now;
        // The driver handles expired timers on every input.
        self.driver.handle(now, Input::WallTime(wall_time()));
        if let Ok(packet) = decode(packet) {
            self.receive(packet);
        }
        if self.next_round <= now {
            self.next_round = now + ROUND;
            self.dialled.clone().into_keys().for_each(|address| self.dial(address));
            self.call_all();
        }
        while let Some(output) = self.driver.poll_output() {
            self.carry_out(output);
        }
        mem::take(&mut self.packets)
    }

    fn receive(&mut self, packet: Packet) {
        let Packet { from: peer, address, session, frame } = packet;
        let current = self.sessions.get(&peer).map(|(session, _)| *session);
        match frame {
            Some(frame) if current == Some(session) => {
                self.driver.handle_frame(self.now, peer, frame);
            }
            // If two nodes dial each other, both keep the later session.
            None if current < Some(session) && peer != self.id => {
                self.disconnect(&peer);
                self.dialled.retain(|to, offered| *to != address && *offered != session);
                self.send(address.clone(), session, None);
                self.sessions.insert(peer.clone(), (session, address));
                self.driver.handle(self.now, Input::Connected { peer });
            }
            // The packet is late or repeated.
            _ => (),
        }
    }

    fn carry_out(&mut self, output: DriverOutput<Name>) {
        match output {
            DriverOutput::Send { to, frame, .. } => {
                if let Some((session, address)) = self.sessions.get(&to).cloned() {
                    self.send(address, session, Some(frame));
                }
            }
            DriverOutput::Node(Output::Dial { address }) => self.dial(address),
            DriverOutput::Node(Output::HangUp { address }) => {
                self.dialled.remove(&address);
            }
            DriverOutput::Node(Output::Disconnect { peer }) => self.disconnect(&peer),
            DriverOutput::Node(Output::Event(Event::Ready { .. })) => {
                let (scope, name) = (Scope::named("default"), Name::new(self.id.as_str()));
                let name = Some(name.expect("an id of a node is a valid name"));
                let spec = ChildSpec { name, ..ChildSpec::new("greeter", "") };
                let (timeout, command) = (Duration::from_secs(10), Command::Start { scope, spec });
                let request_id = self.now.as_micros();
                self.driver.handle(self.now, Input::Request { request_id, timeout, command });
            }
            // A real application starts a task here. A greeter only replies, so it needs no task.
            DriverOutput::Node(Output::Start(start)) => {
                let (number, event) = (start.number, ProcessEvent::Started);
                self.driver.handle(self.now, Input::Process { number, event });
            }
            DriverOutput::Node(Output::Stop { number, .. }) => {
                let event = ProcessEvent::Stopped { state: None, is_state_lost: false };
                self.driver.handle(self.now, Input::Process { number, event });
            }
            DriverOutput::Node(Output::Exit(reason)) => panic!("the node has stopped: {reason}"),
            DriverOutput::Router(RouterOutput::Deliver { call: Some(call), .. }) => {
                let result = Ok(Blob::from(format!("hello from {}", self.id)));
                self.driver.route(self.now, RouterInput::Answer { call, result });
            }
            DriverOutput::Router(RouterOutput::Reply { tag, result }) => match result {
                Ok(reply) => println!("{tag}: {}", Blob::from(&*reply)),
                Err(error) => println!("{tag}: {error}"),
            },
            // The processes have no state and no leases, and the nodes send only calls.
            DriverOutput::Node(_) | DriverOutput::Router(_) => (),
        }
    }

    /// Calls each child that has a name, on any node.
    fn call_all(&mut self) {
        for ((scope, child), view) in self.driver.router().view().children.clone() {
            let (Some(tag), Some(_)) = (view.name, view.process) else { continue };
            let (to, payload) = (Target::Child(scope, child), Blob::default());
            // The call times out before the next round reuses its tag.
            let info = CallInfo { remaining: ROUND / 2, ..CallInfo::default() };
            self.driver.route(self.now, RouterInput::Call { tag, to, info, payload });
        }
    }

    fn dial(&mut self, address: Address) {
        let session = wall_time().as_millis();
        self.send(address.clone(), session, None);
        self.dialled.insert(address, session);
    }

    fn disconnect(&mut self, peer: &NodeId) {
        if self.sessions.remove(peer).is_some() {
            self.driver.handle(self.now, Input::Disconnected { peer: peer.clone() });
        }
    }

    fn send(&mut self, to: Address, session: u64, frame: Option<Blob>) {
        let (from, address) = (self.id.clone(), self.address.clone());
        self.packets.push((to, session, encode(&Packet { from, address, session, frame })));
    }
}

fn wall_time() -> WallTime {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    WallTime::from_millis(since.as_millis().try_into().unwrap_or(u64::MAX))
}
