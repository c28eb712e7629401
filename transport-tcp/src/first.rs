//! The first connection of a session, which reports the start and the end of the session.

use std::sync::Arc;

use ordu_core::Address;
use ordu_core::internal::connection::Handshake;
use ordu_core::transport::BoxFuture;
use tokio::sync::OwnedSemaphorePermit;

use crate::net::Net;
use crate::session::Session;
use crate::shared::{Delivery, Shared};
use crate::{connection, second};

/// Starts the tasks of the session, which must be in the table. `addresses` lead to the peer if
/// this node has dialled it. The permit `running` is released when the session has ended.
pub(crate) fn start<N: Net>(
    session: Arc<Session>,
    shared: &Arc<Shared<N>>,
    (stream, handshake): (N::Stream, Handshake),
    addresses: Vec<Address>,
    running: OwnedSemaphorePermit,
) {
    let read = connection::carry(&session, shared, stream, handshake, false);
    let net = &shared.net;
    let shared = Arc::clone(shared);
    net.spawn(Box::pin(second::open(Arc::clone(&shared), Arc::clone(&session), addresses)));
    net.spawn(Box::pin(async move {
        report(&session, &shared, read).await;
        drop(running);
    }));
}

/// Reports the start, the frames and the end of the session. Waits until all earlier sessions
/// with the peer have reported their end.
async fn report<N: Net>(session: &Arc<Session>, shared: &Shared<N>, read: BoxFuture<()>) {
    let report_lock = shared.report_lock(&session.peer);
    let order = session.end.cancels(report_lock.lock()).await;
    let connected = shared.report(Delivery::Connected(Arc::clone(session)));
    let is_connected = session.end.cancels(connected).await == Some(true);
    if is_connected {
        read.await;
    }

    // Remove the session from the table before its end is reported, because the caller can dial
    // again immediately after the report.
    shared.end(session);
    session.writer_queue.close();
    session.second.close().await;
    if is_connected {
        shared.closed.cancels(shared.report(Delivery::Disconnected(Arc::clone(session)))).await;
    }
    drop(order);
}
