//! What a relay does with the events of its transport.

use alloc::vec::Vec;
use core::mem;

use crate::api::transport::TransportEvent;
use crate::relay::packet::{Packet, Route, Segment, Stage, is_route, reversed};
use crate::relay::tunnel::{Opening, Torn, Tunnel};
use crate::relay::{Direct, Relay, RelayCommand, RelayEvent};
use crate::types::{Blob, NodeId, Time};
use crate::wire::{Plane, plane_of};

/// How many tunnels learn at once that a neighbour has gone. Others do with their next status.
const CARRIED_MAX: usize = 64;

impl Relay {
    /// Takes an event of the transport.
    pub fn handle_event(&mut self, now: Time, event: TransportEvent) {
        let is_for_node = match &event {
            TransportEvent::Connected { peer } => self.handle_connected(now, peer),
            TransportEvent::Disconnected { peer } => self.handle_disconnected(now, peer),
            TransportEvent::Frame { peer, frame } if Packet::is_in(frame) => {
                return self.handle_packet(now, peer, frame);
            }
            TransportEvent::Frame { peer, frame } => self.handle_frame(now, peer, frame),
            TransportEvent::Refused { .. }
            | TransportEvent::Rejected { .. }
            | TransportEvent::OwnAddress { .. } => true,
        };
        if is_for_node {
            self.report(event);
        }
    }

    fn handle_connected(&mut self, now: Time, peer: &NodeId) -> bool {
        // A faulty transport can omit the end of a session.
        if self.direct(peer) != Direct::Absent {
            self.close(now, peer);
        }
        let contact = self.contacts.get_or_default(peer.clone());
        if let Some(tunnel) = self.tunnels.get_mut(peer) {
            contact.direct = Direct::Spare;
            tunnel.restart_return(now);
            return false;
        }
        contact.direct = Direct::Reported;
        if let Some(search) = &mut contact.search {
            search.first_echo = None;
        }
        true
    }

    fn handle_disconnected(&mut self, now: Time, peer: &NodeId) -> bool {
        let contact = self.contacts.get_or_default(peer.clone());
        let was_reported = mem::take(&mut contact.direct) == Direct::Reported;
        let carried = mem::take(&mut contact.carried);
        contact.is_dialled = false;
        match self.tunnels.get_mut(peer) {
            Some(tunnel) if tunnel.stage() < Stage::Draining => tunnel.restart_return(now),
            Some(_) => self.close(now, peer),
            None if was_reported => (),
            None => self.commands.extend(contact.address.clone().map(RelayCommand::Dial)),
        }
        for (id, route) in carried.values() {
            self.turn_back(*id, route);
        }
        let cut = self.tunnels.iter().filter(|(_, tunnel)| tunnel.route()[1] == *peer);
        for target in Vec::from_iter(cut.map(|(target, _)| target.clone())) {
            self.handle_lost_route(now, &target);
        }
        self.queues.clear(peer);
        was_reported
    }

    fn handle_frame(&mut self, now: Time, peer: &NodeId, frame: &[u8]) -> bool {
        let is_admitted = self.admits(peer);
        if is_admitted && plane_of(frame) == Plane::Control {
            self.contact_mut(peer).hear(now);
        } else if !is_admitted && self.direct(peer) == Direct::Spare {
            // The peer knows nothing of the tunnel, and has begun a new session. It will learn of
            // a proposed one, and the link may work in this direction only.
            if self.open_tunnel(peer).is_some() {
                self.close(now, peer);
                self.bar_tunnels(now, peer);
            }
            self.discard_spare(peer);
        }
        is_admitted
    }

    fn handle_packet(&mut self, now: Time, from: &NodeId, frame: &Blob) {
        let decoded = Packet::decode(frame).and_then(|(route, packet)| {
            let hop = route.windows(2).position(|hop| hop[0] == *from && hop[1] == self.me)?;
            Some((route.get(hop.saturating_add(2)).cloned(), route, packet))
        });
        let Some((next, route, packet)) = decoded else {
            return self.commands.push_back(RelayCommand::Disconnect(from.clone()));
        };
        if let Some(next) = next {
            return self.forward(&next, route, &packet, frame);
        }
        let peer = &route[0];
        let back = reversed(&route);
        match packet {
            Packet::Tunnel(id, segment) if peer == from => {
                let is_known = self.tunnels.get(peer).map(Tunnel::id) == Some(id);
                if is_known && self.direct(peer) == Direct::Spare {
                    self.handle_segment(now, peer, segment, true);
                }
            }
            Packet::Tunnel(id, segment) => self.handle_relayed(now, peer, id, back, segment),
            Packet::Probe(sent) if self.accepts_tunnel(now, peer) => {
                self.queues.send(&back, &Packet::Echo(sent));
            }
            Packet::Echo(sent) if peer != from => self.handle_echo(now, peer, sent, back),
            Packet::Probe(_) | Packet::Echo(_) => (),
        }
    }

    fn forward(&mut self, next: &NodeId, mut route: Route, packet: &Packet, frame: &Blob) {
        let is_neighbour = self.is_neighbour(next);
        if is_neighbour {
            self.queues.push(next, packet.lane(), frame.clone());
        }
        match packet {
            Packet::Tunnel(id, Segment::Open | Segment::Status { .. }) if is_neighbour => {
                let carried = &mut self.contact_mut(next).carried;
                carried.insert(route[0].clone(), (*id, route));
                if CARRIED_MAX < carried.len() {
                    carried.pop_first();
                }
            }
            Packet::Tunnel(id, Segment::Open | Segment::Status { .. }) => {
                self.turn_back(*id, &route);
            }
            Packet::Probe(_) if route.last() == Some(next) => {
                let Some(tunnel) = self.tunnels.get(next) else { return };
                let rest = &tunnel.route()[1..];
                route.pop();
                route.extend_from_slice(rest);
                if is_route(&route) {
                    self.queues.push(&rest[0], packet.lane(), packet.encode(&route));
                }
            }
            Packet::Tunnel(_, Segment::Part { .. } | Segment::Close)
            | Packet::Probe(_)
            | Packet::Echo(_) => (),
        }
    }

    /// Tells the origin of `route` that its tunnel leads no further than this node.
    fn turn_back(&mut self, id: u64, route: &[NodeId]) {
        let hop = route.windows(2).find(|hop| hop[1] == self.me).expect("a packet has come here");
        let close = Packet::Tunnel(id, Segment::Close);
        self.queues.push(&hop[0], close.lane(), close.encode(&reversed(route)));
    }

    fn accepts_tunnel(&self, now: Time, peer: &NodeId) -> bool {
        let contact = self.contacts.get(peer);
        contact.is_some_and(|contact| contact.status.is_some() && contact.barred_until <= now)
    }

    fn has_session(&self, peer: &NodeId) -> bool {
        self.is_neighbour(peer) || self.open_tunnel(peer).is_some()
    }

    fn is_proposing(&self, peer: &NodeId) -> bool {
        self.tunnels.get(peer).map(Tunnel::opening) == Some(Opening::Proposed)
    }

    fn handle_echo(&mut self, now: Time, peer: &NodeId, sent: Time, route: Route) {
        if !self.accepts_tunnel(now, peer) || self.is_proposing(peer) {
            return;
        }
        let contact = self.contacts.get_mut(peer).expect("the peer is a member");
        let search = contact.search.as_mut().filter(|search| (search.since..=now).contains(&sent));
        let Some(search) = search else { return };
        // The peer has run for a heartbeat interval, so its silence is the fault of the link.
        let is_broken = self.heartbeat_interval
            <= sent.since(*search.first_echo.get_or_insert(now))
            && self.failure_timeout.saturating_mul(2) / 3 <= now.since(contact.heard);
        if is_broken || !self.has_session(peer) {
            let id = self.random.draw();
            self.propose(now, peer, id, route);
        }
    }

    fn handle_relayed(&mut self, now: Time, peer: &NodeId, id: u64, back: Route, segment: Segment) {
        if segment == Segment::Open && self.yields_to(now, peer, id) {
            self.propose(now, peer, id, back.clone());
        }
        let tunnel = self.tunnels.get(peer);
        if tunnel.is_some_and(|tunnel| tunnel.id() == id && tunnel.route() == back) {
            self.handle_segment(now, peer, segment, false);
        } else if matches!(segment, Segment::Status { .. }) {
            self.queues.send(&back, &Packet::Tunnel(id, Segment::Close));
        }
    }

    /// Returns whether this node takes the new tunnel `id`. No tunnel displaces a session that
    /// works. Of two proposals, that of the lower name wins.
    fn yields_to(&self, now: Time, peer: &NodeId, id: u64) -> bool {
        if !self.accepts_tunnel(now, peer) || self.contacts[peer].last_tunnel == Some(id) {
            return false;
        }
        if self.is_proposing(peer) {
            return *peer < self.me;
        }
        !self.has_session(peer) || self.contacts[peer].is_missed(now, self.heartbeat_interval)
    }

    fn handle_segment(&mut self, now: Time, peer: &NodeId, segment: Segment, is_direct: bool) {
        if segment != Segment::Close && self.is_proposing(peer) && !self.agree(peer) {
            return;
        }
        if !is_direct {
            self.contact_mut(peer).hear(now);
        }
        let tunnel = self.tunnels.get_mut(peer).expect("the segment has a tunnel");
        match segment {
            Segment::Open => (),
            Segment::Part { lane, offset, is_last, bytes } => {
                match tunnel.handle_part(now, lane, offset, is_last, bytes) {
                    Ok(Some(frame)) => {
                        self.report(TransportEvent::Frame { peer: peer.clone(), frame });
                    }
                    Ok(None) => (),
                    Err(Torn) => self.close(now, peer),
                }
            }
            Segment::Status { handled, stage } => {
                tunnel.handle_status(now, handled, is_direct.then_some(stage));
            }
            Segment::Close => self.handle_lost_route(now, peer),
        }
    }

    /// Starts the session of a proposed tunnel. Returns `false` if the previous one has not ended.
    fn agree(&mut self, peer: &NodeId) -> bool {
        if self.direct(peer) == Direct::Reported {
            return false;
        }
        self.tunnels.get_mut(peer).expect("it is proposed").advance_opening(Opening::Agreed);
        self.report(TransportEvent::Connected { peer: peer.clone() });
        self.events.push_back(RelayEvent::Rerouted { peer: peer.clone(), is_relayed: true });
        true
    }

    /// An end that has returned has lost no frame. If its peer has, the peer ends the session.
    fn handle_lost_route(&mut self, now: Time, peer: &NodeId) {
        if self.tunnels[peer].stage() != Stage::Direct {
            self.close(now, peer);
        }
    }
}
