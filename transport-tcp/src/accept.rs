//! Accepts connections from peers, and limits those that have not authenticated yet.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::first;
use crate::greet::{self, GreetError};
use crate::handshake::{Handshake, HandshakeError, Step, Verdict};
use crate::net::{Net, within};
use crate::places::{Place, Places};
use crate::second;
use crate::session::Session;
use crate::shared::Shared;
use crate::table::Outcome;

/// Pause after a failed accept. Some errors, such as a lack of file descriptors, disappear with
/// time.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// How long a failed TLS handshake occupies its place, from its answer. TLS signs for any stranger,
/// so this limits the rate of signatures.
const FAILED_TLS_HOLD: Duration = Duration::from_millis(250);

/// Accepts connections forever. Dropping the future stops listening.
pub(crate) async fn accept_all<N: Net>(shared: &Arc<Shared<N>>, listener: N::Listener) {
    let places = Places::new(shared.limits.unauthenticated);
    let net = &*shared.net;
    loop {
        let accepted = net.accept(&listener).await;
        shared.state().accept_error = accepted.as_ref().err().map(ToString::to_string);
        match accepted {
            Ok((stream, from)) => {
                let place = places.enter(net, from.ip()).await;
                let shared = Arc::clone(shared);
                net.spawn(Box::pin(async move {
                    shared.closing.cancels(accept_peer(&shared, stream, from, place)).await;
                }));
            }
            Err(error) => {
                tracing::debug!(%error, "cannot accept a connection");
                places.displace_overdue(net.now());
                net.sleep_until(net.now() + ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn accept_peer<N: Net>(
    shared: &Arc<Shared<N>>,
    stream: N::Stream,
    from: SocketAddr,
    mut place: Place,
) {
    let is_tls = shared.identity.keyring().has_certificate();
    let displaced = place.displaced();
    let greeting = displaced.cancels(greet(shared, stream, &mut place));
    let greeted = within(&*shared.net, shared.limits.handshake, greeting).await.flatten();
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
        | GreetError::Crowded
        | GreetError::Closing => {
            tracing::debug!(%from, %error, "an incoming connection failed")
        }
    }
    // Honest peers that dial each other at the same time supersede a connection.
    if let Some(at) = place.answered_at()
        && is_tls
        && !matches!(error, GreetError::Superseded { .. })
    {
        shared.net.sleep_until(at + FAILED_TLS_HOLD).await;
    }
}

/// Performs the handshake on `stream`, and starts a session unless the table refuses the
/// connection.
async fn greet<N: Net>(
    shared: &Arc<Shared<N>>,
    mut stream: N::Stream,
    place: &mut Place,
) -> Result<(), GreetError> {
    let mut handshake = Handshake::acceptor(Arc::clone(&shared.identity), shared.entropy());
    let check = |handshake: &Handshake| place.advance(shared.net.now(), handshake.has_answered());
    let step = greet::advance(&mut stream, &mut handshake, check).await?;
    let Step::Decide(peer, statement) = step else {
        unreachable!("an acceptor's first step is to decide");
    };
    if let Some(id) = statement.second_of {
        let session = shared.state().table.held(&peer.node).filter(|held| held.id == id).cloned();
        handshake.decide(&Verdict { admitted: true, sequence: 0, address: None });
        return second::start(shared, session.ok_or(GreetError::NoSession)?, stream, handshake);
    }
    let session = Session::new(&peer, handshake.channel().proof());
    let (verdict, running) = {
        let mut state = shared.lock_for(&handshake)?;
        let max = shared.limits.sessions;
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
    first::start(session, shared, (stream, handshake), Vec::new(), running);
    Ok(())
}
