//! The state of a session, and that of its [second connection](crate::second).

use std::sync::Arc;

use ordu_core::NodeId;
use ordu_core::internal::connection::{Handshake, Peer, Proof, SessionId};
use tokio::sync::{Mutex, MutexGuard, SetOnce, watch};

use crate::progress::Progress;
use crate::signal::Signal;
use crate::writer_queue::WriterQueue;

/// The state of a session that its tasks and the transport share.
pub(crate) struct Session {
    pub(crate) peer: NodeId,
    pub(crate) id: SessionId,
    incarnation: u64,
    proof: Proof,
    /// False for an embedded peer, which supports only one connection.
    pub(crate) allows_second: bool,
    pub(crate) writer_queue: WriterQueue,
    pub(crate) second: MessageConnection,
    /// Raising this signal ends the session.
    pub(crate) end: Signal,
}

impl Session {
    pub(crate) fn new(peer: &Peer, handshake: &Handshake) -> Arc<Self> {
        Arc::new(Self {
            peer: peer.node.clone(),
            id: peer.session,
            incarnation: peer.incarnation,
            proof: handshake.channel().proof(),
            allows_second: handshake.terms().allows_second,
            writer_queue: WriterQueue::default(),
            second: MessageConnection::default(),
            end: Signal::default(),
        })
    }

    pub(crate) fn identity_of_peer(&self) -> Peer {
        Peer { node: self.peer.clone(), incarnation: self.incarnation, session: self.id }
    }

    /// Returns the credential that authenticated the peer on each connection.
    pub(crate) fn proofs(&self) -> impl Iterator<Item = &Proof> {
        [&self.proof].into_iter().chain(self.second.proof.get())
    }

    /// Switches this node's messages to the second connection, which must be open at both ends.
    pub(crate) fn switch(&self) {
        self.second.is_open.raise();
        self.writer_queue.wake();
    }

    /// Lets the first connection carry the messages, because the second one is late.
    pub(crate) fn fall_back(&self) {
        self.second.is_late.raise();
        self.writer_queue.wake();
    }
}

/// What the first connection does with the queued messages.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum MessageRole {
    /// Leave them for the second connection.
    Leave,
    /// Send them, because the second connection is late.
    Carry,
    /// Finish any partly sent frames, and then send `Notice::Switched`.
    Switch,
}

#[derive(Default)]
pub(crate) struct MessageConnection {
    /// Accepts frames before the connection opens.
    pub(crate) writer_queue: WriterQueue,
    pub(crate) progress: Progress,
    /// The credential that authenticated the peer. Set when the connection is admitted.
    pub(crate) proof: SetOnce<Proof>,
    /// Raised once the caller has handled all frames before the peer's `Notice::Switched`.
    pub(crate) is_expected: Signal,
    /// Raised once the first connection has sent `Notice::Switched`.
    pub(crate) has_switched: Signal,
    /// Raised once both sides have the connection.
    pub(crate) is_open: Signal,
    /// Raised with the first message of either side.
    is_needed: Signal,
    /// Raised if the connection has not opened soon after `is_needed` was raised.
    is_late: Signal,
    /// Why the connection has not opened so far.
    failure: watch::Sender<Option<String>>,
    /// Locked while a frame is delivered.
    delivery: Mutex<()>,
}

impl MessageConnection {
    /// Requests the second connection. Does nothing if it was already requested.
    pub(crate) fn request(&self) {
        // Check first, because raising the signal takes a lock.
        if !self.is_needed.is_raised() {
            self.is_needed.raise();
        }
    }

    pub(crate) fn role_of_first(&self) -> MessageRole {
        if self.has_switched.is_raised() {
            MessageRole::Leave
        } else if self.is_open.is_raised() {
            MessageRole::Switch
        } else if self.is_late.is_raised() {
            MessageRole::Carry
        } else {
            MessageRole::Leave
        }
    }

    /// Waits for the first message of either side.
    pub(crate) async fn needed(&self) {
        self.is_needed.raised().await;
    }

    pub(crate) fn set_failure(&self, failure: String) {
        self.failure.send_replace(Some(failure));
    }

    /// Returns why the connection does not open; `None` if it is open, or no attempt has failed.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.borrow().clone().filter(|_| !self.is_open.is_raised())
    }

    /// Locks frame delivery. The end of the session is not reported while the guard is held.
    pub(crate) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.delivery.lock().await
    }

    /// Drops the queued frames of an ended session, and waits for a frame that is being delivered.
    pub(crate) async fn close(&self) {
        self.writer_queue.close();
        drop(self.turn().await);
    }
}
