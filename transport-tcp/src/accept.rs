//! Accepts connections from peers, and limits those that have not authenticated yet.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::greet::{self, GreetError};
use crate::handshake::{Handshake, HandshakeError, Step, Verdict};
use crate::net::{Net, within};
use crate::second;
use crate::session::Session;
use crate::shared::Shared;
use crate::table::Outcome;

/// Pause after a failed accept. Some errors, such as a lack of file descriptors, disappear with
/// time.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Maximum number of unauthenticated connections from one IP address, except for loopback.
const UNAUTHENTICATED_PER_IP_MAX: usize = 8;

/// How long a failed TLS handshake occupies its permit, from its start. TLS signs for any stranger,
/// so this limits that work to four signatures a second for each permit.
const FAILED_TLS_HOLD: Duration = Duration::from_millis(250);

/// Accepts connections forever. Dropping the future stops listening.
pub(crate) async fn accept_all<N: Net>(shared: &Arc<Shared<N>>, listener: N::Listener) {
    let mut limiter = HandshakeLimiter { permits: Vec::new(), max: shared.limits.unauthenticated };
    loop {
        match shared.net.accept(&listener).await {
            Ok((stream, from)) => {
                let Some(permit) = limiter.acquire(from.ip()) else {
                    tracing::debug!(%from, "refused a connection: too many unauthenticated peers");
                    continue;
                };
                let (net, shared) = (&shared.net, Arc::clone(shared));
                net.spawn(Box::pin(async move {
                    shared.closing.cancels(accept_peer(&shared, stream, from)).await;
                    drop(permit);
                }));
            }
            Err(error) => {
                tracing::debug!(%error, "cannot accept a connection");
                shared.net.sleep_until(shared.net.now() + ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn accept_peer<N: Net>(shared: &Arc<Shared<N>>, stream: N::Stream, from: SocketAddr) {
    let is_tls = shared.identity.keyring().has_certificate();
    let held_until = is_tls.then(|| shared.net.now() + FAILED_TLS_HOLD);
    let greeted = within(&*shared.net, shared.limits.handshake, greet(shared, stream)).await;
    let Err(error) = greeted.unwrap_or(Err(GreetError::TimedOut)) else { return };
    match &error {
        // The node has dialled itself. The dialling side reports this.
        GreetError::Handshake(HandshakeError::OwnAddress) => return,
        GreetError::Handshake(_) | GreetError::TimedOut | GreetError::TooManySessions { .. } => {
            shared.report_rejection(from.ip(), &error);
        }
        GreetError::Io(_)
        | GreetError::Superseded { .. }
        | GreetError::NoSession
        | GreetError::Closing => {
            tracing::debug!(%from, %error, "an incoming connection failed")
        }
    }
    // Honest peers that dial each other at the same time supersede a connection.
    if let Some(at) = held_until.filter(|_| !matches!(error, GreetError::Superseded { .. })) {
        shared.net.sleep_until(at).await;
    }
}

/// Performs the handshake on `stream`, and starts a session unless the table refuses the
/// connection.
async fn greet<N: Net>(shared: &Arc<Shared<N>>, mut stream: N::Stream) -> Result<(), GreetError> {
    let mut handshake = Handshake::acceptor(Arc::clone(&shared.identity), shared.entropy());
    let Step::Decide(peer, statement) = greet::advance(&mut stream, &mut handshake).await? else {
        unreachable!("an acceptor's first step is to decide");
    };
    if let Some(id) = statement.second_of {
        let session = shared.state().table.held(&peer.node).filter(|held| held.id == id).cloned();
        handshake.decide(&Verdict { admitted: true, sequence: 0, address: None });
        return second::start(shared, session.ok_or(GreetError::NoSession)?, stream, handshake);
    }
    let session = Session::new(&peer, handshake.channel().proof());
    let (verdict, running) = {
        let (mut state, max) = (shared.lock_for(&handshake)?, shared.limits.sessions);
        if state.table.is_full_for(&peer.node, max) {
            return Err(GreetError::TooManySessions { peer: peer.node, max });
        }
        let (verdict, outcome) = state.table.decide(&peer, &statement, Arc::clone(&session));
        if let Outcome::Admitted { replaced: Some(replaced) } = outcome {
            replaced.end.raise();
        }
        (Verdict { address: Some(state.address.clone()), ..verdict }, shared.run())
    };
    handshake.decide(&verdict);
    if !verdict.admitted {
        greet::send(&mut stream, &handshake.take_output()).await?;
        return Err(GreetError::Superseded { peer: peer.node });
    }
    session.start(shared, (stream, handshake), Vec::new(), running);
    Ok(())
}

/// Limits the connections that have not authenticated yet, in total and for each IP address.
struct HandshakeLimiter {
    /// A permit is in use while its connection holds a clone.
    permits: Vec<Arc<IpAddr>>,
    max: usize,
}

impl HandshakeLimiter {
    fn acquire(&mut self, ip: IpAddr) -> Option<Arc<IpAddr>> {
        self.permits.retain(|permit| 1 < Arc::strong_count(permit));
        let of_ip = self.permits.iter().filter(|permit| ***permit == ip).count();
        let is_crowded = UNAUTHENTICATED_PER_IP_MAX <= of_ip && !ip.is_loopback();
        if self.max <= self.permits.len() || is_crowded {
            return None;
        }
        self.permits.push(Arc::new(ip));
        self.permits.last().cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table of attacks has the limits for other addresses.
    #[test]
    fn loopback_has_only_the_total_limit() {
        let mut limiter = HandshakeLimiter { permits: Vec::new(), max: 64 };
        let mut acquire = || limiter.acquire(IpAddr::from([127, 0, 0, 1]));
        let mut permits = Vec::from_iter((0..100).map_while(|_| acquire()));
        assert_eq!(permits.len(), 64);
        permits.pop();
        assert!(acquire().is_some());
    }
}
