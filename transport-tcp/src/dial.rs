//! Dials an address repeatedly until a session with its node starts.

use std::io;
use std::sync::Arc;

use ordu_core::Address;
use ordu_core::transport::TransportEvent;

use crate::first;
use crate::greet::{self, GreetError};
use crate::handshake::{Handshake, HandshakeError, Peer};
use crate::net::{Net, within};
use crate::redial::Redial;
use crate::session::Session;
use crate::shared::{Delivery, Shared};
use crate::signal::Signal;
use crate::table::Outcome;

/// The repeated attempts to dial one address, until `stop` is raised or a session starts.
pub(crate) struct Dial<N: Net> {
    pub(crate) shared: Arc<Shared<N>>,
    pub(crate) address: Address,
    pub(crate) stop: Arc<Signal>,
}

impl<N: Net> Dial<N> {
    pub(crate) async fn run(self) {
        let Self { shared, address, stop } = &self;
        // The caller that stops a dial also removes it.
        if stop.cancels(shared.closing.cancels(self.dial_until_connected())).await.is_none() {
            tracing::debug!(%address, "stopped dialling");
        }
    }

    async fn dial_until_connected(&self) {
        let Self { shared, address, .. } = self;
        let mut redial = Redial::new(shared.random());
        loop {
            let Err(error) = self.attempt().await else { return };
            let address = address.clone();
            let event = match &error {
                GreetError::Handshake(HandshakeError::OwnAddress) => {
                    self.remove_dial();
                    let event = TransportEvent::OwnAddress { address };
                    shared.report(Delivery::Other(event)).await;
                    return;
                }
                GreetError::Handshake(_) | GreetError::TimedOut => {
                    let address = Some(address);
                    let reason = error.to_string();
                    let kind = error.kind();
                    Some(TransportEvent::Rejected { address, from: None, kind, reason })
                }
                GreetError::Io(source) if source.kind() == io::ErrorKind::ConnectionRefused => {
                    Some(TransportEvent::Refused { address })
                }
                GreetError::Io(_)
                | GreetError::Superseded { .. }
                | GreetError::TooManySessions { .. }
                | GreetError::NoSession
                | GreetError::Crowded
                | GreetError::Closing => {
                    tracing::debug!(%address, %error, "cannot connect");
                    None
                }
            };
            if let Some(event) = event
                && !shared.report(Delivery::Other(event)).await
            {
                return;
            }
            redial.wait(&*shared.net).await;
        }
    }

    /// Tries once to connect. Succeeds if a session with the node exists, even if the session uses
    /// another connection.
    async fn attempt(&self) -> Result<(), GreetError> {
        let Self { shared, address, .. } = self;
        let net = &*shared.net;
        let limit = shared.limits.handshake;
        let stream = within(net, limit, net.connect(address.as_str())).await;
        let stream = stream.unwrap_or(Err(io::ErrorKind::TimedOut.into()))?;
        within(net, limit, self.greet(stream)).await.unwrap_or(Err(GreetError::TimedOut))
    }

    /// Performs the handshake on `stream`, and starts a session if the peer admits the connection.
    async fn greet(&self, mut stream: N::Stream) -> Result<(), GreetError> {
        let Self { shared, address, .. } = self;
        let mut handshake = Handshake::dialer(Arc::clone(&shared.identity), shared.entropy());
        let peer = greet::introduce(&mut stream, &mut handshake).await?;
        let statement = shared.state().table.state(&peer);
        let _pending = PendingHandshake { shared, peer: &peer };
        let verdict = greet::state(&mut stream, &mut handshake, &statement).await?;

        let session = Session::new(&peer, handshake.channel().proof());
        let mut state = shared.lock_for(&handshake)?;
        let running = shared.run();
        let outcome = state.table.apply_verdict(&peer, &verdict, Arc::clone(&session));
        if state.table.held(&peer.node).is_none() {
            return Err(GreetError::Superseded { peer: peer.node.clone() });
        }
        state.dials.remove(address);
        if let Outcome::Admitted { replaced } = outcome {
            replaced.inspect(|replaced| replaced.end.raise());
            drop(state);
            let advertised = verdict.address.filter(|advertised| advertised != address);
            let addresses = [address.clone()].into_iter().chain(advertised).collect();
            first::start(session, shared, (stream, handshake), addresses, running);
        }
        Ok(())
    }

    fn remove_dial(&self) {
        let mut state = self.shared.state();
        // Keep a new dial of the same address, which may have started after a hang-up.
        if state.dials.get(&self.address).is_some_and(|stop| Arc::ptr_eq(stop, &self.stop)) {
            state.dials.remove(&self.address);
        }
    }
}

/// A handshake that waits for the peer's verdict. Dropping this value abandons the handshake,
/// unless the table has the verdict. The drop locks the state.
struct PendingHandshake<'a, N: Net> {
    shared: &'a Shared<N>,
    peer: &'a Peer,
}

impl<N: Net> Drop for PendingHandshake<'_, N> {
    fn drop(&mut self) {
        self.shared.state().table.abandon(self.peer);
    }
}
