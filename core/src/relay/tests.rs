use alloc::collections::BTreeMap;
use alloc::vec;
use core::assert_matches;

use ordu_fixtures::golden::Samples;

use super::*;
use crate::codec::{decode_prefix, encode};
use crate::connection::queue::FRAME_COST_BYTES;
use crate::testing::network::{Action, Machine, Network, Signal, address, id, member};
use crate::types::limits::FRAME_BYTES_MAX;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const LANES: [Lane; 2] = [Lane::Control, Lane::Bulk];

/// A node that numbers its frames, and checks that each session delivers them without gaps.
struct Host {
    relay: Relay,
    sessions: BTreeMap<NodeId, Session>,
    started: u64,
    period: Duration,
    next_frames: Time,
    now: Time,
    /// Whether the bulk lanes of the transport are full.
    is_full: bool,
    /// The peer whose direct sessions open, but deliver nothing, as with a wrong MTU.
    stalled: Option<NodeId>,
    actions: Vec<Action<Self>>,
}

#[derive(Default)]
struct Session {
    number: u64,
    peer_number: Option<u64>,
    sent: [u64; 2],
    received: [u64; 2],
    heard: Time,
}

fn transmitter(
    actions: &mut Vec<Action<Host>>,
    is_full: bool,
) -> impl FnMut(&NodeId, Lane, Blob) -> Result<(), SendError> {
    move |to, lane, frame| {
        assert!(frame.len() <= FRAME_BYTES_MAX);
        if is_full && lane == Lane::Bulk {
            return Err(SendError::QueueFull { peer: to.clone() });
        }
        actions.push(Action::Send(to.clone(), (lane, frame)));
        Ok(())
    }
}

impl Host {
    fn send(&mut self, to: &NodeId, lane: Lane, bytes: usize) -> Result<(), SendError> {
        let session = self.sessions.get_mut(to).unwrap();
        let header = encode(&(lane, session.number, session.sent[lane as usize], bytes));
        let mut frame = vec![7; bytes];
        frame[..header.len()].copy_from_slice(&header);
        let mut transmit = transmitter(&mut self.actions, self.is_full);
        self.relay.send(to, lane, frame.into(), &mut transmit)?;
        session.sent[lane as usize] += 1;
        Ok(())
    }

    fn handle_events(&mut self) {
        loop {
            while let Some(command) = self.relay.poll_command() {
                self.actions.push(match command {
                    RelayCommand::Dial(address) => Action::Dial(address),
                    RelayCommand::HangUp(address) => Action::HangUp(address),
                    RelayCommand::Disconnect(peer) => Action::Disconnect(peer),
                });
            }
            match self.relay.poll_event() {
                Some(RelayEvent::Transport(event)) => self.handle_event(event),
                Some(RelayEvent::Relayed { .. }) => (),
                None => return,
            }
        }
    }

    fn handle_event(&mut self, event: TransportEvent) {
        if let TransportEvent::Connected { peer } = event {
            self.started += 1;
            let session = Session { number: self.started, heard: self.now, ..Session::default() };
            assert!(self.sessions.insert(peer, session).is_none());
        } else if let TransportEvent::Disconnected { peer } = event {
            self.sessions.remove(&peer).unwrap();
            self.actions.push(Action::Dial(Address::new(peer.as_str()).unwrap()));
            self.actions.push(Action::Report(peer));
        } else if let TransportEvent::Frame { peer, frame } = event {
            let (lane, number, index, bytes): (Lane, _, _, _) = decode_prefix(&frame).unwrap();
            let session = self.sessions.get_mut(&peer).unwrap();
            assert_eq!(*session.peer_number.get_or_insert(number), number);
            assert_eq!((session.received[lane as usize], frame.len()), (index, bytes));
            session.received[lane as usize] += 1;
            session.heard = self.now;
        }
    }
}

impl Machine for Host {
    type Frame = (Lane, Blob);
    /// The peer of a session that has ended.
    type Report = NodeId;

    fn handle(&mut self, now: Time, signal: Signal<Self::Frame>) {
        let event = match signal {
            Signal::Connected(peer) => TransportEvent::Connected { peer },
            Signal::Disconnected(peer) => TransportEvent::Disconnected { peer },
            Signal::Frame(peer, _) if self.stalled.as_ref() == Some(&peer) => return,
            Signal::Frame(peer, (_, frame)) => TransportEvent::Frame { peer, frame },
            Signal::Refused(_) | Signal::Tick => return,
        };
        self.relay.handle_event(now, event);
    }

    fn drain(&mut self, now: Time, actions: &mut Vec<Action<Self>>) {
        self.now = now;
        self.handle_events();
        self.relay.handle_tick(now);
        if self.next_frames <= now {
            self.next_frames = now + self.period;
            for peer in Vec::from_iter(self.sessions.keys().cloned()) {
                LANES.into_iter().for_each(|lane| drop(self.send(&peer, lane, 20)));
                if 3 * SECOND <= now.since(self.sessions[&peer].heard) {
                    self.relay.disconnect(now, &peer);
                }
            }
        }
        self.handle_events();
        self.relay.flush(now, &mut transmitter(&mut self.actions, self.is_full));
        actions.append(&mut self.actions);
    }

    fn poll_timeout(&self) -> Option<Time> {
        self.relay.poll_timeout(self.now).into_iter().chain([self.next_frames]).min()
    }
}

fn pairs(size: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..size).flat_map(|high| (0..high).map(move |low| (low, high)))
}

/// Each host sends a frame in each lane once in `period`.
fn cluster(seed: u64, size: usize, period: Duration) -> Network<Host> {
    let mut net = Network::new(seed);
    net.delay = [MS, 20 * MS];
    for number in 0..size {
        let mut relay = Relay::new(&Config::new(id(number), address(number)), net.random.draw());
        for other in 0..size {
            let incarnation = member(other, 1).incarnation();
            let mut view = MemberView::new(id(other), incarnation, MemberStatus::Alive);
            view.address = Some(address(other));
            relay.handle_member(Time::ZERO, &id(other), Some(&view));
        }
        let host = Host {
            relay,
            sessions: BTreeMap::new(),
            started: 0,
            period,
            next_frames: Time::from_millis(net.random.below(100)),
            now: Time::ZERO,
            is_full: false,
            stalled: None,
            actions: Vec::new(),
        };
        net.add(number, id(number), host);
    }
    pairs(size).for_each(|(low, high)| net.connect(low, high));
    net.run_for(SECOND);
    net
}

/// Returns three hosts, where host 2 relays the session between the other two.
fn relayed(seed: u64, period: Duration) -> Network<Host> {
    let mut net = cluster(seed, 3, period);
    net.cut_link(0, 1);
    net.run_for(2_500 * MS);
    assert_eq!(net[0].relay.broken_links(net.now), [(id(1), Some(id(2)))]);
    assert_eq!(net[1].relay.broken_links(net.now), [(id(0), Some(id(2)))]);
    net.log.clear();
    net
}

/// Also asserts that no session ends meanwhile.
fn assert_all_arrives(net: &mut Network<Host>, from: usize, to: usize) {
    let ends = net.log.len();
    let sent = net[from].sessions[&id(to)].sent;
    net.run_for(200 * MS);
    let received = net[to].sessions[&id(from)].received;
    assert!(sent[0] <= received[0] && sent[1] <= received[1], "{received:?} of {sent:?}");
    assert_eq!(net.log.len(), ends);
}

fn assert_idle(net: &mut Network<Host>) {
    let end = net.now + SECOND;
    while net.step(end) {
        assert!(net.machines().all(|(_, host)| host.relay.poll_timeout(net.now).is_none()));
        assert!(!net.in_flight.iter().any(|(.., (_, frame))| Packet::is_in(frame)));
    }
}

/// Lets the host 2 send any packet to the host 0.
fn forge(net: &mut Network<Host>, origin: usize, target: usize, body: Body) {
    let packet = Packet { origin: id(origin), target: id(target), body };
    net.signal(0, Signal::Frame(id(2), (LANE, packet.encode())));
}

#[test]
fn direct_session_replaces_the_tunnel_once_after_a_repair() {
    for seed in 0..8 {
        let mut net = relayed(seed, 5 * MS);
        net.heal();
        net.run_for(2 * SECOND);
        assert_all_arrives(&mut net, 0, 1);
        assert_all_arrives(&mut net, 1, 0);
        assert_idle(&mut net);
        assert_eq!(net.log.len(), 2, "each end reports the end of the tunnel");
    }
}

#[test]
fn link_that_keeps_stalling_does_not_replace_the_tunnel_until_it_is_repaired() {
    for seed in 0..16 {
        let mut net = cluster(seed, 3, SECOND / 2);
        net[0].stalled = Some(id(1));
        net[1].stalled = Some(id(0));
        net.run_for(180 * SECOND);
        let seconds = Set::from_iter(net.log.iter().map(|(at, ..)| at.since(Time::ZERO).as_secs()));
        assert!(seconds.len() <= 12, "sessions have ended in the seconds {seconds:?}");
        net.log.clear();
        net.run_for(240 * SECOND);
        assert_all_arrives(&mut net, 0, 1);
        assert_eq!(net.log, []);

        net[0].stalled = None;
        net[1].stalled = None;
        net.run_for(240 * SECOND);
        assert_idle(&mut net);
        assert_eq!(net.log.len(), 2, "each end reports the end of the tunnel");
    }
}

#[test]
fn link_that_is_cut_again_and_again_returns_at_once_each_time() {
    let mut net = cluster(0, 3, SECOND / 2);
    for _ in 0..4 {
        net.cut_link(0, 1);
        net.run_for(5 * SECOND);
        net.heal();
        net.run_for(3 * SECOND);
        assert_idle(&mut net);
    }
}

/// Only the host 0 remembers the stalls, as if the host 1 had restarted.
#[test]
fn ends_with_different_holds_return_to_a_repaired_link() {
    for seed in 0..16 {
        let mut net = cluster(seed, 3, SECOND / 2);
        net[0].stalled = Some(id(1));
        net[1].stalled = Some(id(0));
        net.run_for(60 * SECOND);
        net[0].stalled = None;
        net[1].stalled = None;
        net[1].relay.contact_mut(&id(0)).hold = Hold::default();
        net.run_for(120 * SECOND);
        assert_idle(&mut net);
    }
}

#[test]
fn held_link_takes_over_if_the_carrier_dies() {
    for seed in 0..16 {
        let mut net = cluster(seed, 3, SECOND / 2);
        net[0].stalled = Some(id(1));
        net[1].stalled = Some(id(0));
        net.run_for(60 * SECOND);
        net[0].stalled = None;
        net[1].stalled = None;
        net.kill(2);
        net.run_for(SECOND);
        assert!(net.has_session(0, 1));
        assert_all_arrives(&mut net, 0, 1);
    }
}

#[test]
fn paused_member_keeps_its_sessions() {
    for seed in 0..16 {
        let mut net = cluster(seed, 3, SECOND / 2);
        assert_idle(&mut net);
        net.freeze(1);
        net.run_for(2_400 * MS);
        net.resume(1);
        net.run_for(SECOND);
        assert_idle(&mut net);
        assert_eq!(net.log, []);
    }
}

/// Only the host 0 connects the two sides.
#[test]
fn many_missed_members_take_turns_and_all_get_a_tunnel() {
    let side = 2 * SEARCHES_MAX;
    let mut net = cluster(0, 2 * side + 1, SECOND / 2);
    for left in 1..=side {
        (1..=side).for_each(|right| net.cut_link(left, side + right));
    }
    let is_own_probe = |frame: &Blob| {
        Packet::is_in(frame)
            && Packet::decode(frame).is_some_and(|packet| {
                packet.origin == id(1) && matches!(packet.body, Body::Probe(_))
            })
    };
    let end = net.now + 2 * SECOND;
    let mut most_probes = 0;
    while net.step(end) {
        let probes = net.in_flight.iter().filter(|(.., (_, frame))| is_own_probe(frame));
        most_probes = most_probes.max(probes.count());
    }
    assert_eq!(most_probes, SEARCHES_MAX * PROBES_MAX);

    net.run_for(5 * SECOND);
    (1..=2 * side).for_each(|host| assert_eq!(net[host].relay.tunnels.len(), side));
    (1..=side).for_each(|right| assert_all_arrives(&mut net, 1, side + right));
}

#[test]
fn death_of_the_peer_or_of_the_carrier_ends_a_tunnel_at_once() {
    for dead in [1, 2] {
        let mut net = relayed(0, SECOND / 2);
        net.kill(dead);
        net.deliver_all();
        assert!(!net[0].sessions.contains_key(&id(1)));
    }
}

#[test]
fn lost_packet_ends_the_session_with_the_next_heartbeat() {
    let mut net = relayed(0, SECOND / 2);
    net.deliver_all();
    net[0].next_frames = net.now + 200 * MS;
    net.with(0, |host, _| host.send(&id(1), Lane::Bulk, 20)).unwrap();
    net.in_flight.clear();
    net.run_for(400 * MS);
    assert_eq!(net.log.len(), 2);
}

#[test]
fn full_session_of_the_carrier_slows_the_sender_and_loses_nothing() {
    let mut net = relayed(0, SECOND / 2);
    let send = |net: &mut Network<Host>, bytes| {
        net.with(0, |host, _| host.send(&id(1), Lane::Bulk, bytes))
    };
    assert_matches!(send(&mut net, FRAME_BYTES_MAX + 1), Err(SendError::TooLong { .. }));
    net[2].is_full = true;
    for _ in 0..=SendQueue::BULK_BYTES / (FRAME_BYTES_MAX + FRAME_COST_BYTES) {
        send(&mut net, FRAME_BYTES_MAX).unwrap();
    }
    net.run_for(SECOND);
    assert_eq!(send(&mut net, FRAME_BYTES_MAX), Err(SendError::QueueFull { peer: id(1) }));

    net[2].is_full = false;
    net.run_for(3 * SECOND);
    assert_all_arrives(&mut net, 0, 1);
    assert_eq!(send(&mut net, FRAME_BYTES_MAX), Ok(()));
    assert_eq!(net.log, []);
}

#[test]
fn backlog_has_a_bound() {
    let frame = Blob::from(vec![0; BACKLOG_MAX / 32 - FRAME_COST_BYTES]);
    let mut relay = Relay::new(&Config::new(id(1), address(1)), 0);
    (0..33).for_each(|_| relay.enqueue(&id(0), frame.clone()));
    let mut actions = Vec::new();
    relay.flush(Time::ZERO, &mut transmitter(&mut actions, false));
    assert_eq!(actions.len(), 32);
}

#[test]
fn session_passes_through_one_member_only() {
    let mut net = cluster(0, 4, SECOND / 2);
    for (low, high) in pairs(4).filter(|(low, high)| low + 1 < *high) {
        net.cut_link(low, high);
    }
    net.run_for(5 * SECOND);
    assert_eq!(net[0].relay.broken_links(net.now), [(id(2), Some(id(1))), (id(3), None)]);
    assert_all_arrives(&mut net, 0, 2);
}

#[test]
fn forger_displaces_no_working_session_and_admits_no_stranger() {
    let mut net = cluster(0, 3, SECOND / 2);
    for body in [Body::Open(1, Duration::ZERO), Body::Echo(net.now)] {
        forge(&mut net, 1, 0, body.clone());
        forge(&mut net, 9, 0, body);
    }
    assert_idle(&mut net);
    assert_eq!(net.log, []);
}

/// Host 1 sends packets under its own name, but impersonates the carrier in its handshake.
#[test]
fn tunnel_cannot_lead_to_another_name() {
    let mut net = cluster(0, 3, SECOND / 2);
    net[1].relay.connections = Relay::new(&Config::new(id(2), address(2)), 0).connections;
    net.cut_link(0, 1);
    net.run_for(5 * SECOND);
    assert_eq!(Vec::from_iter(net[0].sessions.keys()), [&id(2)]);
}

#[test]
fn forged_tunnel_ends_when_the_link_works() {
    let mut net = cluster(0, 3, SECOND / 2);
    net.freeze(2);
    net.disconnect(0, 1);
    for tunnel in 0..1_500 {
        forge(&mut net, 1, 0, Body::Open(tunnel, Duration::ZERO));
        assert!(0 < tunnel || net[0].relay.has_tunnels());
        net.run_for(MS);
    }
    assert!(net[0].relay.is_neighbour(&id(1)));
}

#[test]
fn invalid_route_ends_the_session_of_its_sender() {
    for (origin, target) in [(0, 0), (2, 2), (0, 1), (3, 1)] {
        let mut net = cluster(0, 3, SECOND / 2);
        forge(&mut net, origin, target, Body::Probe(Time::ZERO));
        assert!(!net.has_session(0, 2) && net.has_session(0, 1), "{origin} to {target}");
    }
}

/// Lets a frame overtake those of other lanes and sessions, or loses it if it is a packet.
fn disturb(net: &mut Network<Host>) {
    let index = net.random.below(net.in_flight.len() as u64 + 1) as usize;
    let queues =
        Vec::from_iter(net.in_flight.iter().map(|(_, from, to, (lane, _))| (*from, *to, *lane)));
    let Some(queue) = queues.get(index) else { return };
    let (.., (_, frame)) = &net.in_flight[index];
    if Packet::is_in(frame) && net.random.below(20) == 0 {
        net.in_flight.remove(index);
    } else {
        net.deliver(queues.iter().position(|other| other == queue).unwrap());
    }
}

#[test]
fn sessions_keep_their_contract_under_random_faults() {
    for seed in 0..12 {
        let mut net = cluster(seed, 4, 70 * MS);
        let mut cuts = Vec::new();
        for step in (0..3_000).rev() {
            let (low, high) = pairs(4).nth(net.random.below(6) as usize).unwrap();
            match if step == 0 { 0 } else { net.random.below(300) } {
                0 => {
                    // A direct session that has lost frames does not continue.
                    cuts.drain(..).for_each(|(low, high)| net.disconnect(low, high));
                    net.heal();
                }
                1..=3 => {
                    cuts.push((low, high));
                    net.cut_link(low, high);
                }
                4..=9 => net.disconnect(low, high),
                10 => net.with(low, |host, now| host.relay.disconnect(now, &id(high))),
                11..=20 => net[low].is_full = net.random.below(4) == 0,
                _ => disturb(&mut net),
            }
            net.run_for(10 * MS);
        }
        (0..4).for_each(|number| net[number].is_full = false);
        // A link that has failed again and again can still be held.
        let deadline = net.now + 800 * SECOND;
        net.run_for(5 * SECOND);
        while net.now < deadline && net.machines().any(|(_, host)| host.relay.has_tunnels()) {
            net.run_for(5 * SECOND);
        }
        net.run_for(2 * SECOND);
        assert_idle(&mut net);
        for (low, high) in pairs(4) {
            assert_all_arrives(&mut net, low, high);
            assert_all_arrives(&mut net, high, low);
        }
    }
}

#[test]
fn golden_packets_keep_their_bytes() {
    let mut samples = Samples::default();
    samples.add_variants("packet", |body: &Body| {
        let packet = Packet { origin: id(0), target: id(1), body: body.clone() };
        let frame = packet.encode();
        assert_eq!(Packet::decode(&frame), Some(packet));
        frame.to_vec()
    });
    samples.assert_golden("protocol-4/relay.txt");
}
