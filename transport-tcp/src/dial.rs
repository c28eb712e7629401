//! Dials an address repeatedly until a session with its node starts.

use std::io;
use std::sync::Arc;

use ordu_core::Address;
use ordu_core::internal::connection::{Admission, ConnectError, Handshake, Peer, Redial};

use crate::first;
use crate::greet;
use crate::net::{Net, within};
use crate::session::Session;
use crate::shared::{Delivery, Shared};
use crate::signal::Signal;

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
            tracing::debug!(%address, error = error.to_string(), "cannot connect");
            if error.ends_dial() {
                self.remove_dial();
            }
            if let Some(event) = error.dial_event(address.clone())
                && !shared.report(Delivery::Other(event)).await
            {
                return;
            }
            if error.ends_dial() {
                return;
            }
            shared.net.sleep_until(redial.retry_at(shared.net.now())).await;
        }
    }

    /// Tries once to connect. Succeeds if a session with the node exists, even if the session uses
    /// another connection.
    async fn attempt(&self) -> Result<(), ConnectError> {
        let Self { shared, address, .. } = self;
        let net = &*shared.net;
        let limit = shared.limits.handshake;
        let stream = within(net, limit, net.connect(address.as_str())).await;
        let stream = stream.unwrap_or(Err(io::ErrorKind::TimedOut.into()))?;
        within(net, limit, self.greet(stream)).await.unwrap_or(Err(ConnectError::TimedOut))
    }

    /// Performs the handshake on `stream`, and starts a session if the peer admits the connection.
    async fn greet(&self, mut stream: N::Stream) -> Result<(), ConnectError> {
        let Self { shared, address, .. } = self;
        let mut handshake = Handshake::dialer(shared.identity(), shared.entropy());
        let peer = greet::introduce(&mut stream, &mut handshake).await?;
        let statement = shared.state().endpoint.state(&peer);
        let _pending = PendingHandshake { shared, peer: &peer };
        let verdict = greet::state(&mut stream, &mut handshake, &statement).await?;

        let session = Session::new(&peer, &handshake);
        let mut state = shared.open_state()?;
        let running = shared.run();
        let admission =
            state.endpoint.apply_verdict(&handshake, &peer, &verdict, Arc::clone(&session))?;
        state.dials.remove(address);
        if let Admission::New { replaced } = admission {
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

/// A guard for a handshake that is waiting for the peer's verdict. Dropping it locks the
/// transport's state, and abandons the handshake unless the verdict has been applied.
struct PendingHandshake<'a, N: Net> {
    shared: &'a Shared<N>,
    peer: &'a Peer,
}

impl<N: Net> Drop for PendingHandshake<'_, N> {
    fn drop(&mut self) {
        self.shared.state().endpoint.abandon(self.peer);
    }
}
