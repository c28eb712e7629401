//! Handles the events that a relay receives from its transport and its tunnels.

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::api::transport::TransportEvent;
use crate::relay::packet::{Body, Packet};
use crate::relay::{Relay, RelayCommand, RelayEvent, Search, Tunnel};
use crate::types::{Blob, NodeId, Time};
use crate::wire::{Plane, plane_of};

impl Relay {
    /// Handles an event from the transport.
    pub fn handle_event(&mut self, now: Time, event: TransportEvent) {
        match &event {
            TransportEvent::Connected { peer } => {
                if !self.accept_session(now, peer) {
                    return;
                }
            }
            TransportEvent::Disconnected { peer } if self.refused.remove(peer) => return,
            TransportEvent::Frame { peer, .. } if self.refused.contains(peer) => return,
            TransportEvent::Disconnected { peer } => return self.handle_disconnected(now, peer),
            TransportEvent::Frame { peer, frame } if Packet::is_in(frame) => {
                return self.handle_packet(now, peer, frame);
            }
            TransportEvent::Frame { peer, frame } if plane_of(frame) == Plane::Control => {
                self.contact_mut(peer).hear(now);
            }
            TransportEvent::Frame { .. }
            | TransportEvent::Refused { .. }
            | TransportEvent::Rejected { .. }
            | TransportEvent::OwnAddress { .. } => (),
        }
        self.report(event);
    }

    /// Lets a direct session replace the tunnels to `peer`, or else closes it and returns `false`.
    fn accept_session(&mut self, now: Time, peer: &NodeId) -> bool {
        let has_tunnel = self.tunnels.values().any(|tunnel| tunnel.peer == *peer);
        let contact = self.contacts.get_or_default(peer.clone());
        if has_tunnel && contact.hold.is_active(now) {
            contact.is_dialled = false;
            contact.owes_dial = true;
            self.refused.insert(peer.clone());
            self.commands.push_back(RelayCommand::Disconnect(peer.clone()));
            return false;
        }
        if has_tunnel {
            contact.hold.handle_return(now, self.failure_timeout);
        }
        self.remove_tunnels(now, |tunnel| tunnel.peer == *peer);
        let contact = self.contact_mut(peer);
        contact.is_neighbour = true;
        contact.owes_dial = false;
        contact.is_dialled = false;
        contact.hear(now);
        true
    }

    pub(super) fn handle_tunnel_event(&mut self, now: Time, event: TransportEvent) {
        self.report(event.clone());
        if let TransportEvent::Connected { peer } = event {
            assert!(!self.is_neighbour(&peer), "a peer has one session at a time");
            self.contact_mut(&peer).owes_dial = false;
            self.events.push_back(RelayEvent::Relayed { peer });
        } else if let TransportEvent::Disconnected { peer } = event {
            let contact = self.contacts.get_or_default(peer.clone());
            // Hang up to reset the dial backoff. The node's next dial then shows at once whether
            // the peer has died.
            contact.is_dialled = false;
            self.commands.extend(contact.address.clone().map(RelayCommand::HangUp));
            contact.search = contact.status.map(|_| Search::new(now, &mut self.random));
            self.is_searching = true;
            self.ending.insert(peer);
        }
    }

    fn handle_disconnected(&mut self, now: Time, neighbour: &NodeId) {
        let contact = self.contact_mut(neighbour);
        contact.is_neighbour = false;
        for other_end in mem::take(&mut contact.carried) {
            self.contact_mut(&other_end).carried.remove(neighbour);
            self.send_unreachable(&other_end, neighbour);
        }
        self.remove_tunnels(now, |tunnel| tunnel.carrier == *neighbour);
        self.backlog.remove(neighbour);
        self.report(TransportEvent::Disconnected { peer: neighbour.clone() });

        let waiting = self.tunnels.iter_mut().filter(|(_, tunnel)| tunnel.peer == *neighbour);
        for (id, bytes) in
            Vec::from_iter(waiting.map(|(id, tunnel)| (*id, mem::take(&mut tunnel.early))))
        {
            self.handle_data(now, neighbour, id, &bytes);
        }
    }

    fn handle_packet(&mut self, now: Time, from: &NodeId, frame: &Blob) {
        match Packet::decode(frame) {
            Some(packet) if packet.target == self.me => {
                self.handle_body(now, from, &packet.origin, packet.body);
            }
            Some(packet) if packet.origin == *from => self.forward(&packet, frame),
            Some(_) | None => self.commands.push_back(RelayCommand::Disconnect(from.clone())),
        }
    }

    fn forward(&mut self, packet: &Packet, frame: &Blob) {
        let Packet { origin, target, body } = packet;
        if !self.is_neighbour(target) {
            if matches!(body, Body::Data(..)) {
                self.send_unreachable(origin, target);
            }
            return;
        }
        if let Body::Open(..) = body {
            self.contact_mut(target).carried.insert(origin.clone());
            self.contact_mut(origin).carried.insert(target.clone());
        }
        self.enqueue(target, frame.clone());
    }

    fn send_unreachable(&mut self, to: &NodeId, missing: &NodeId) {
        let packet =
            Packet { origin: missing.clone(), target: to.clone(), body: Body::Unreachable };
        self.enqueue(to, packet.encode());
    }

    fn handle_body(&mut self, now: Time, carrier: &NodeId, peer: &NodeId, body: Body) {
        let is_on_route = |tunnel: &Tunnel| tunnel.peer == *peer && tunnel.carrier == *carrier;
        let is_known = |id| self.tunnels.get(&id).is_some_and(is_on_route);
        match body {
            Body::Probe(sent) if self.is_up(peer) => {
                self.send_packet(carrier, peer, Body::Echo(sent))
            }
            Body::Echo(sent) if sent <= now => self.handle_echo(now, carrier, peer, sent),
            Body::Open(id, hold) if peer != carrier && self.accepts_tunnel(now, peer, id, hold) => {
                // If both ends open a tunnel at once, both take the longer hold.
                let is_opening = self.tunnels.values().any(|it| it.peer == *peer && it.is_dialer);
                let own =
                    if is_opening { self.contacts[peer].hold.length() } else { Duration::ZERO };
                let tunnel = Tunnel {
                    peer: peer.clone(),
                    carrier: carrier.clone(),
                    is_dialer: false,
                    early: Vec::new(),
                };
                self.open(now, id, tunnel, hold.max(own));
            }
            Body::Data(id, bytes) if is_known(id) => self.handle_data(now, peer, id, &bytes),
            Body::Data(id, _) => self.send_packet(carrier, peer, Body::Close(id)),
            Body::Close(id) if is_known(id) => self.remove_tunnel(now, id),
            Body::Unreachable => self.remove_tunnels(now, is_on_route),
            Body::Probe(_) | Body::Echo(_) | Body::Open(..) | Body::Close(_) => (),
        }
    }

    fn handle_echo(&mut self, now: Time, carrier: &NodeId, peer: &NodeId, sent: Time) {
        self.echoed = self.echoed.max(sent);
        let session = self.connections.session_of(peer);
        let is_opening =
            self.tunnels.iter().any(|(id, tunnel)| tunnel.peer == *peer && session != Some(*id));
        if peer == carrier || !self.is_up(peer) || is_opening {
            return;
        }
        let contact = self.contacts.get_mut(peer).expect("the peer is a member");
        let Some(search) = contact.search.as_mut().filter(|search| search.since <= sent) else {
            return;
        };
        // A single echo could come from a peer that has just resumed after a pause. Blame the link
        // only if the peer also answers a probe sent a heartbeat interval after the first echo, and
        // the session has been silent for two thirds of the failure timeout.
        let is_broken = self.heartbeat_interval
            <= sent.since(*search.first_echo.get_or_insert(now))
            && self.failure_timeout.saturating_mul(2) / 3 <= now.since(contact.heard);
        if !is_broken && self.has_session(peer) {
            return;
        }
        // The peer would refuse a new session while this node still holds the old one.
        self.remove_tunnels(now, |tunnel| tunnel.peer == *peer);
        let id = self.random.draw();
        if !self.tunnels.contains_key(&id) {
            let hold = self.contacts[peer].hold.next_length(now, self.failure_timeout);
            self.send_packet(carrier, peer, Body::Open(id, hold));
            let tunnel = Tunnel {
                peer: peer.clone(),
                carrier: carrier.clone(),
                is_dialer: true,
                early: Vec::new(),
            };
            self.open(now, id, tunnel, hold);
        }
    }

    fn handle_data(&mut self, now: Time, peer: &NodeId, id: u64, bytes: &[u8]) {
        if self.is_neighbour(peer) {
            // The transport has not reported the end of the old session yet. The peer sends nothing
            // more until its handshake message is answered, so buffering one message is enough.
            self.tunnels.get_mut(&id).expect("the tunnel is known").early = bytes.into();
            return;
        }
        self.connections.receive(now, id, bytes);
        while self.connections.read(now, id) {}
        self.settle(now);
        if self.connections.session_of(peer) == Some(id) {
            self.contact_mut(peer).hear(now);
        }
    }

    /// Returns whether `peer` may open the tunnel `id`. The peer must be a member that is up, and a
    /// tunnel never replaces a working session. With a `hold`, the peer refuses any direct one.
    fn accepts_tunnel(&self, now: Time, peer: &NodeId, id: u64, hold: Duration) -> bool {
        self.is_up(peer)
            && !self.tunnels.contains_key(&id)
            && (!self.has_session(peer)
                || !hold.is_zero() && self.is_neighbour(peer)
                || self.contacts[peer].is_missed(now, self.heartbeat_interval))
    }

    fn is_up(&self, peer: &NodeId) -> bool {
        self.contacts.get(peer).is_some_and(|contact| contact.status.is_some())
    }

    fn has_session(&self, peer: &NodeId) -> bool {
        self.is_neighbour(peer) || self.connections.session_of(peer).is_some()
    }
}
