//! The second connection of a session, which carries the [messages](crate::Tcp::separate_messages).
//!
//! The connection opens when either node queues its first message, and lasts as long as the
//! session. It is always dialled by the node that dialled the session; the other node requests it
//! with a [`Notice`]. That way two dials never race, and a node that cannot accept connections
//! still receives messages.
//!
//! If the second connection is slow to open, messages fall back to the first. The later switch
//! preserves their order:
//!
//! 1. After the handshake, the dialer sends [`Notice::Switched`] on the first connection, following
//!    its last message there.
//! 2. The acceptor answers with the same notice, following its own last message.
//! 3. Each side uses the second connection once its caller has handled all earlier frames.
//!
//! If the connection [stalls](crate::progress), the session ends, and the next one keeps its
//! messages on the first connection for a while. So if the fault is still there, it stops the
//! heartbeats too, and the node treats it like any broken link.

use std::sync::Arc;
use std::time::Duration;

use ordu_core::Address;
use ordu_core::internal::connection::{ConnectError, Handshake, Notice, Redial, Statement};

use crate::connection;
use crate::greet;
use crate::net::{Net, within};
use crate::session::Session;
use crate::shared::Shared;

/// How long messages wait for the second connection, before the first one carries them.
const TIMEOUT: Duration = Duration::from_millis(250);

/// Opens the second connection once it is needed. Without `addresses`, asks the peer to dial.
///
/// Failed attempts are retried for as long as the session lasts. They do not end the session,
/// because heartbeats and leases must not depend on this connection. The exception is when the two
/// nodes disagree on whether an attempt succeeded.
pub(crate) async fn open<N: Net>(
    shared: Arc<Shared<N>>,
    session: Arc<Session>,
    addresses: Vec<Address>,
) {
    let net = &*shared.net;
    let second = &session.second;
    let fall_back = async {
        net.sleep_until(net.now() + TIMEOUT).await;
        session.fall_back();
    };
    let connect = async {
        if addresses.is_empty() {
            net.sleep_until(net.now() + shared.limits.handshake).await;
            second.set_failure("the connection of the peer has not arrived".into());
        } else {
            dial(&shared, &session, &addresses).await;
            session.switch();
        }
    };
    let opened = async {
        if let Some(until) = shared.second_suspended_until(&session.peer) {
            second.set_failure("the previous one stalled, and was replaced".into());
            session.fall_back();
            net.sleep_until(until).await;
        }
        second.needed().await;
        session.writer_queue.post(Notice::NeedsSecond);
        tokio::join!(fall_back, connect);
    };
    session.end.cancels(second.is_open.cancels(opened)).await;
}

async fn dial<N: Net>(shared: &Arc<Shared<N>>, session: &Arc<Session>, addresses: &[Address]) {
    let mut redial = Redial::new(shared.random());
    loop {
        for address in addresses {
            let attempt = attempt(shared, session, address);
            let attempt = within(&*shared.net, shared.limits.handshake, attempt).await;
            let Err(error) = attempt.unwrap_or(Err(ConnectError::TimedOut)) else { return };
            tracing::debug!(%address, error = error.to_string(), "cannot open a second connection");
            session.second.set_failure(format!("{address}: {error}"));
        }
        shared.net.sleep_until(redial.retry_at(shared.net.now())).await;
    }
}

async fn attempt<N: Net>(
    shared: &Arc<Shared<N>>,
    session: &Arc<Session>,
    address: &Address,
) -> Result<(), ConnectError> {
    let mut stream = shared.net.connect(address.as_str()).await?;
    let mut handshake = Handshake::dialer(shared.identity(), shared.entropy());
    // The address may belong to a load balancer, so check that it led to the right node.
    if greet::introduce(&mut stream, &mut handshake).await?.node != session.peer {
        return Err(ConnectError::NoSession);
    }
    let statement = Statement { second_of: Some(session.id), ..Statement::default() };
    greet::state(&mut stream, &mut handshake, &statement).await?;
    start(shared, Arc::clone(session), stream, handshake)
}

/// Makes `stream` the second connection of `session`, after its `handshake`.
pub(crate) fn start<N: Net>(
    shared: &Arc<Shared<N>>,
    session: Arc<Session>,
    mut stream: N::Stream,
    mut handshake: Handshake,
) -> Result<(), ConnectError> {
    if shared.second_suspended_until(&session.peer).is_some() {
        return Err(ConnectError::Closing);
    }
    let state = shared.open_state()?;
    state.endpoint.check_credentials(&handshake)?;
    // This node has already admitted a second connection, but the dialer gave up on it and is
    // retrying. The two nodes disagree, so end the session.
    if session.second.proof.initialized() && !session.second.is_open.is_raised() {
        session.end.raise();
    }
    if shared.has_backlog(&state) || session.second.proof.set(handshake.channel().proof()).is_err()
    {
        return Err(ConnectError::Closing);
    }
    let net = &shared.net;
    let running = shared.run();
    let shared = Arc::clone(shared);
    drop(state);
    net.spawn(Box::pin(async move {
        let adopted = async {
            // Send the verdict before moving to the other runtime, which processes can block.
            greet::send(&mut stream, &handshake.take_output()).await?;
            session.second.has_switched.raised().await;
            session.second.is_expected.raised().await;
            shared.second_net().adopt(stream)
        };
        let Some(Ok(stream)) = session.end.cancels(adopted).await else {
            return session.end.raise();
        };
        let read = connection::carry(&session, &shared, stream, handshake, true);
        shared.second_net().spawn(Box::pin(async move {
            read.await;
            drop(running);
        }));
    }));
    Ok(())
}
