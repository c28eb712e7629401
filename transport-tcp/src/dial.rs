//! Dials an address repeatedly until a session with its node starts.

use std::io;
use std::sync::Arc;

use ordu_core::Address;
use ordu_core::internal::connection::{Admission, ConnectError, Handshake, Peer, Redial};

use crate::first;
use crate::greet;
use crate::hosts::{is_one_host, race};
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
    ///
    /// The lookup of a name has no time limit of its own, because the system may first have to give
    /// up on a dead name server.
    async fn attempt(&self) -> Result<(), ConnectError> {
        let net = &*self.shared.net;
        let targets = net.resolve(self.address.as_str()).await?;
        if let [target] = &targets[..] {
            return self.connect(target).await;
        }
        let connect = |index: usize| self.connect(&targets[index]);
        let sleep = |duration| net.sleep_until(net.now() + duration);
        race(targets.len(), connect, sleep).await.map_err(|errors| decisive_error(errors, &targets))
    }

    async fn connect(&self, target: &str) -> Result<(), ConnectError> {
        let net = &*self.shared.net;
        let limit = self.shared.limits.handshake;
        let stream = within(net, limit, net.connect(target)).await;
        let stream = stream.unwrap_or(Err(io::ErrorKind::TimedOut.into()))?;
        within(net, limit, self.greet(stream, target)).await.unwrap_or(Err(ConnectError::TimedOut))
    }

    /// Performs the handshake on `stream`, and starts a session if the peer admits the connection.
    async fn greet(&self, mut stream: N::Stream, target: &str) -> Result<(), ConnectError> {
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
            // The second connection needs no further lookup.
            let reached = Address::new(target).unwrap_or_else(|_| address.clone());
            let advertised = verdict.address.filter(|advertised| *advertised != reached);
            let addresses = [reached].into_iter().chain(advertised).collect();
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

/// Returns the error that tells most about a name with the addresses `targets`.
fn decisive_error(errors: Vec<ConnectError>, targets: &[String]) -> ConnectError {
    let is_refused = |error: &ConnectError| matches!(error, ConnectError::Refused);
    let is_complete = errors.len() == targets.len();
    let found = if is_one_host(targets) {
        // Any answer is that of the host, which may have no route in the other IP version.
        let is_silence = |error: &ConnectError| matches!(error, ConnectError::Broken(_));
        errors.into_iter().max_by_key(|it| (it.ends_dial(), !is_silence(it), !is_refused(it)))
    } else {
        // This node may be one of the hosts. The name is vacant only if all others refuse.
        let other = errors.into_iter().find(|error| !is_refused(error) && !error.ends_dial());
        other.or(is_complete.then_some(ConnectError::Refused))
    };
    found.unwrap_or_else(|| io::Error::from(io::ErrorKind::TimedOut).into())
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
