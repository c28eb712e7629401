//! Accepts connections from peers, and limits those that have not authenticated yet.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::internal::connection::{Admission, ConnectError, Handshake, Step};

use crate::first;
use crate::greet;
use crate::net::{Net, within};
use crate::permits::{Permit, Permits};
use crate::second;
use crate::session::Session;
use crate::shared::Shared;

/// Pause after a failed accept. Some errors, such as a lack of file descriptors, disappear with
/// time.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(10);

/// Accepts connections forever. Dropping the future stops listening.
pub(crate) async fn accept_all<N: Net>(shared: &Arc<Shared<N>>, listener: N::Listener) {
    let permits = Permits::new(shared.limits.unauthenticated);
    let net = &*shared.net;
    loop {
        let accepted = net.accept(&listener).await;
        shared.state().accept_error = accepted.as_ref().err().map(ToString::to_string);
        match accepted {
            Ok((stream, from)) => {
                let permit = permits.enter(net, from.ip()).await;
                let shared = Arc::clone(shared);
                net.spawn(Box::pin(async move {
                    shared.closing.cancels(accept_peer(&shared, stream, from, permit)).await;
                }));
            }
            Err(error) => {
                tracing::debug!(error = error.to_string(), "cannot accept a connection");
                permits.displace_overdue(net.now());
                net.sleep_until(net.now() + ACCEPT_BACKOFF).await;
            }
        }
    }
}

async fn accept_peer<N: Net>(
    shared: &Arc<Shared<N>>,
    stream: N::Stream,
    from: SocketAddr,
    permit: Permit,
) {
    let displaced = permit.displaced();
    let greeting = displaced.cancels(greet(shared, stream, &permit));
    let greeted = within(&*shared.net, shared.limits.handshake, greeting).await.flatten();
    let Err(error) = greeted.unwrap_or(Err(ConnectError::TimedOut)) else { return };
    permit.record_failure(&shared.identity(), &error);
    shared.report_rejection(from.ip(), &error);
}

/// Performs the handshake on `stream`, and starts a session unless the table refuses the
/// connection.
async fn greet<N: Net>(
    shared: &Arc<Shared<N>>,
    mut stream: N::Stream,
    permit: &Permit,
) -> Result<(), ConnectError> {
    let mut handshake = Handshake::acceptor(shared.identity(), shared.entropy());
    let check = |handshake: &Handshake| permit.advance(shared.net.now(), handshake.has_answered());
    let step = greet::advance(&mut stream, &mut handshake, check).await?;
    let Step::Decide(peer, statement) = step else {
        unreachable!("an acceptor's first step is to decide");
    };
    let session = Session::new(&peer, &handshake);
    let (admission, running) = {
        let mut state = shared.open_state()?;
        let address = Some(state.address.clone());
        let session = Arc::clone(&session);
        (state.endpoint.decide(&mut handshake, &peer, &statement, address, session), shared.run())
    };
    match admission {
        Ok(Admission::New { replaced }) => {
            replaced.inspect(|replaced| replaced.end.raise());
            first::start(session, shared, (stream, handshake), Vec::new(), running);
            Ok(())
        }
        Ok(Admission::Existing(first)) => {
            drop(running);
            second::start(shared, first, stream, handshake)
        }
        Err(error) => {
            greet::send(&mut stream, &handshake.take_output()).await?;
            Err(error)
        }
    }
}
