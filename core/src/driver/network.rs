//! Passes frames between the node, its relay, its connections and the shell.

#[cfg(feature = "secret")]
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::ToString as _;
use core::time::Duration;

use crate::api::transport::{RejectionKind, SendError, TransportEvent};
use crate::api::{Event, ExitReason, Input as NodeInput, Obligation};
use crate::connection::connections::{self, ConnectionOutput};
#[cfg(feature = "secret")]
use crate::connection::crypto::credentials::Credentials;
#[cfg(feature = "secret")]
use crate::connection::crypto::error::CredentialsError;
use crate::connection::endpoint::ConnectError;
use crate::driver::unanswered::Awaited;
use crate::driver::{Direction, Driver, Output, QUEUED_BYTES_MAX};
use crate::relay::{RelayCommand, RelayEvent};
use crate::types::{Address, Blob, NodeId};
use crate::wire::message::Lane;

#[cfg(feature = "secret")]
impl<T> Driver<T> {
    /// Replaces the credentials for new connections. Open sessions continue, so no call fails.
    ///
    /// A rotation has three steps, and all nodes must finish each step before the next one: accept
    /// the new credentials too, then use them, then remove the old ones.
    ///
    /// # Errors
    ///
    /// Fails if a certificate does not contain the name of the node. The old credentials then stay.
    pub fn set_credentials(&mut self, credentials: &Credentials) -> Result<(), CredentialsError> {
        self.connections.endpoint_mut().set_credentials(credentials)
    }

    /// Ends each session that the current credentials would not admit, and returns their peers.
    /// Those with valid credentials connect again at once, but calls in flight can fail.
    pub fn end_outdated_sessions(&mut self) -> BTreeSet<NodeId> {
        let peers = BTreeSet::from_iter(self.connections.outdated_peers().cloned());
        for peer in &peers {
            self.connections.disconnect(self.now, peer);
        }
        self.flush();
        peers
    }
}

impl<T> Driver<T> {
    pub(super) fn handle_connected(&mut self, connection: u64, origin: Direction) {
        if self.connections.contains(connection) {
            let detail = format!("a new connection has the number {connection} of an open one");
            self.report(Event::ContractViolated { obligation: Obligation::Disconnect, detail });
            self.connections.handle_disconnected(self.now, connection);
        }
        let origin = match origin {
            Direction::Accepted(ip) => connections::Origin::Accepted(ip),
            Direction::Dialled(address) => {
                self.unanswered.handle_answer(&Awaited::Dial(address.clone()));
                connections::Origin::Dialled(address)
            }
        };
        self.connections.handle_connected(self.now, connection, origin);
    }

    pub(super) fn handle_dial_failed(&mut self, address: Address, is_refused: bool) {
        self.unanswered.handle_answer(&Awaited::Dial(address.clone()));
        let error = if is_refused {
            ConnectError::Refused
        } else {
            ConnectError::Broken("no answer".into())
        };
        self.connections.handle_dial_failed(self.now, address, &error);
    }

    pub(super) fn send(&mut self, peer: NodeId, lane: Lane, frame: Blob) {
        let mut transmit = |to: &NodeId, lane, frame| self.connections.send(to, lane, frame);
        let sent = self.relay.send(&peer, lane, frame, &mut transmit);
        // The node resends lost control frames, but messages must not go missing within a session.
        // So a full bulk queue ends the session.
        if lane == Lane::Bulk && matches!(sent, Err(SendError::QueueFull { .. })) {
            self.relay.disconnect(self.now, &peer);
            self.connections.disconnect(self.now, &peer);
            let reason = format!("it reads so slowly that {QUEUED_BYTES_MAX} bytes wait for it");
            self.report(Event::Refused { peer, reason });
        }
    }

    pub(super) fn flush_network(&mut self) {
        self.relay.flush(self.now, &mut |to, lane, frame| self.connections.send(to, lane, frame));
        self.connections.flush();
    }

    /// Carries out one output of the relay or of the connections. Returns `false` if there is none.
    pub(super) fn advance_network(&mut self) -> bool {
        if let Some(command) = self.relay.poll_command() {
            match command {
                RelayCommand::Dial(address) => self.connections.dial(self.now, address),
                RelayCommand::HangUp(address) => self.connections.hang_up(&address),
                RelayCommand::Disconnect(peer) => self.connections.disconnect(self.now, &peer),
            }
        } else if let Some(event) = self.relay.poll_event() {
            match event {
                RelayEvent::Transport(event) => self.handle_transport_event(event),
                RelayEvent::Relayed { peer } => self.tell_node(NodeInput::Relayed { peer }),
            }
        } else if let Some(output) = self.connections.poll_output() {
            self.carry_out_connection(output);
        } else {
            return false;
        }
        true
    }

    fn handle_transport_event(&mut self, event: TransportEvent) {
        match event {
            TransportEvent::Connected { peer } => {
                if self.subscribers.handle_connected(&peer) {
                    self.report_gaps();
                }
                self.tell_node(NodeInput::Connected { peer });
            }
            TransportEvent::Disconnected { peer } => {
                if self.subscribers.handle_disconnected(&peer) {
                    self.report_gaps();
                }
                self.tell_node(NodeInput::Disconnected { peer });
            }
            TransportEvent::Frame { peer, frame } => {
                self.planes.handle_frame(self.now, peer, frame)
            }
            TransportEvent::Refused { address } => self.tell_node(NodeInput::Refused { address }),
            TransportEvent::OwnAddress { address } => {
                self.tell_node(NodeInput::OwnAddress { address });
            }
            TransportEvent::Rejected { address, from, kind, reason } => {
                let peer = match (&address, from) {
                    (Some(address), _) => address.to_string(),
                    (None, Some(ip)) => format!("a connection from {ip}"),
                    (None, None) => "an incoming connection".into(),
                };
                self.report(Event::HandshakeFailed { peer, kind, reason: reason.clone() });
                // A timeout does not mean that the peer rejected this node, and reporting it as a
                // rejection would stop a joining node.
                if let Some(address) = address.filter(|_| kind != RejectionKind::TimedOut) {
                    self.tell_node(NodeInput::Rejected { address, kind, reason });
                }
            }
        }
    }

    fn carry_out_connection(&mut self, output: ConnectionOutput) {
        match output {
            ConnectionOutput::Dial(address) => {
                let timeout = self.failure_timeout;
                self.expect(Awaited::Dial(address.clone()), timeout);
                self.network_outputs.push_back(Output::Dial { address, timeout });
            }
            ConnectionOutput::Write(connection, bytes) => {
                self.network_outputs.push_back(Output::Send { connection, bytes });
            }
            ConnectionOutput::Close(connection) => {
                self.expect(Awaited::Disconnect(connection), Duration::ZERO);
                self.network_outputs.push_back(Output::Disconnect { connection });
            }
            ConnectionOutput::Event(event) => self.relay.handle_event(self.now, event),
            ConnectionOutput::Damaged { connection, peer } => {
                let detail = format!(
                    "the bytes of connection {connection} are not those that {peer} has sent: \
                     some are missing, repeated, reordered or altered"
                );
                self.report(Event::ContractViolated { obligation: Obligation::Send, detail });
            }
            ConnectionOutput::RepeatedRun { reason } => {
                self.planes.stop(ExitReason::Refused { reason })
            }
        }
    }
}
