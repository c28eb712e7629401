//! Traits for the runtime and the transport of a node, independent of any async runtime.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::future::Future;
use core::net::IpAddr;
use core::pin::Pin;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::types::{Address, Blob, NodeId, Time, WallTime};
use crate::wire::GreetingError;

pub use crate::wire::message::Lane;

/// A boxed future that can be sent to another thread.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Provides a node with a clock, task spawning and random numbers.
///
/// Implement this trait to run Ordu on a runtime other than tokio, or in a simulation.
pub trait Runtime: Send + Sync + 'static {
    /// Runs `task` concurrently until it completes.
    fn spawn(&self, task: BoxFuture<()>);

    /// Returns the monotonic time. The clock should also advance while the machine is suspended.
    fn now(&self) -> Time;

    /// Returns the wall time.
    fn wall(&self) -> WallTime;

    /// Waits until the given time. Completes immediately if that time has passed.
    fn sleep_until(&self, at: Time) -> BoxFuture<()>;

    /// Fills `bytes` with random data. The data must be cryptographically secure, except in a
    /// simulation.
    fn fill_random(&self, bytes: &mut [u8]);

    /// Returns whether this runtime belongs to a test. Default: `false`. With `true`, the node
    /// encodes the arguments and replies of local calls too, and a TCP transport without
    /// credentials authenticates nobody.
    fn is_simulated(&self) -> bool {
        false
    }

    /// Returns whether the caller runs on the same machine as this runtime. Default: `true`. Only a
    /// simulation of several machines returns `false`.
    ///
    /// With `true`, the node handles a request in the caller's task. With `false`, the node uses
    /// its own task, so that pausing the node's simulated machine also pauses the request.
    fn is_same_machine(&self) -> bool {
        true
    }
}

/// An event that a transport reports to its node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum TransportEvent {
    /// A session with `peer` has started. Both sides have proven that they belong to the cluster.
    Connected {
        /// The name of the node at the other end.
        peer: NodeId,
    },
    /// The session with `peer` has ended. Frames that were sent but not delivered are lost.
    Disconnected {
        /// The name of the node at the other end.
        peer: NodeId,
    },
    /// The connection to `address` was refused, because no process listens there. A timeout is not
    /// reported as a refusal.
    Refused {
        /// The address exactly as the node has dialled it.
        address: Address,
    },
    /// The handshake with a peer failed, for example because the peer belongs to another cluster.
    Rejected {
        /// The dialled address, or `None` if the peer connected to this node.
        address: Option<Address>,
        /// The IP address from which the peer connected to this node, if the transport knows one.
        from: Option<IpAddr>,
        /// The machine-readable kind of failure.
        kind: RejectionKind,
        /// Why the handshake failed, and how to solve the problem.
        reason: String,
    },
    /// The node has dialled itself at `address`. The transport has stopped dialling this address.
    OwnAddress {
        /// The address exactly as the node has dialled it.
        address: Address,
    },
    /// A frame from `peer` has arrived.
    Frame {
        /// The name of the node at the other end.
        peer: NodeId,
        /// The frame, exactly as it was sent.
        frame: Blob,
    },
}

/// Why a handshake failed; see [`TransportEvent::Rejected`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RejectionKind {
    /// The two nodes have different cluster secrets, or only one of them has a secret.
    WrongSecret,
    /// One node has refused the certificate of the other, or only one of them has a certificate.
    WrongCertificate,
    /// The peer belongs to a cluster with another name.
    OtherCluster,
    /// The peer has the same node name as this node.
    DuplicateName,
    /// The nodes have no version of the handshake or of the protocol in common. In a
    /// [`JoinFailure`](crate::JoinFailure), their conflict rules, voters or modes can also differ.
    Incompatible,
    /// The handshake did not finish in time.
    TimedOut,
    /// Any other failure, for example a peer that does not follow Ordu's protocol.
    Other,
}

impl From<&GreetingError> for RejectionKind {
    fn from(error: &GreetingError) -> Self {
        match error {
            GreetingError::ClusterMismatch { .. } => Self::OtherCluster,
            GreetingError::DuplicateNodeName { .. } => Self::DuplicateName,
            GreetingError::NoCommonVersion { .. } => Self::Incompatible,
        }
    }
}

/// Carries frames between nodes, in one session for each peer.
///
/// Within a session, the frames of one [`Lane`] (send queue) arrive in order, unaltered and at most
/// once. A frame never arrives in a later session. For each session, `next` returns `Connected`,
/// then any number of `Frame` events, then `Disconnected`. A node drops a message that arrives
/// twice in a session or after a later one, and reports [`Event::Refused`](crate::Event::Refused).
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Returns the address at which peers reach this transport.
    fn local_address(&self) -> Address;

    /// Returns whether an earlier run of this node may have had the same address, such as a fixed
    /// port. Default: `false`.
    ///
    /// The members of its cluster would then still dial it. So a node without seeds waits for them
    /// for one failure timeout, before it creates a cluster.
    fn has_stable_address(&self) -> bool {
        false
    }

    /// Returns the addresses of the nodes that the seed `address` stands for, or none if no such
    /// host exists. By default, and for the name of a single host, that is `address` itself.
    ///
    /// # Errors
    ///
    /// Fails if the answer is unknown, for example because no name server responds.
    async fn resolve(&self, address: &Address) -> Result<Vec<Address>, ResolveError> {
        Ok(Vec::from([address.clone()]))
    }

    /// Dials `address` repeatedly, until a session opens or [`Transport::hang_up`] is called. The
    /// first attempt starts at once. Failed attempts are repeated after a backoff with jitter. Does
    /// nothing if the transport is already dialling `address`.
    fn dial(&self, address: &Address);

    /// Stops dialling `address`. An existing session continues.
    fn hang_up(&self, address: &Address);

    /// Ends any open session with `peer`. [`Transport::next`] then reports the end as
    /// `Disconnected`.
    fn disconnect(&self, peer: &NodeId);

    /// Queues `frame` for `peer`.
    ///
    /// # Errors
    ///
    /// Fails if there is no session, the lane's queue is full, or the frame exceeds
    /// [`crate::types::limits::FRAME_BYTES_MAX`]. The transport then drops the frame.
    fn send(&self, peer: &NodeId, lane: Lane, frame: Blob) -> Result<(), SendError>;

    /// Waits for the next event. Returns `None` when the transport is closed. Must not be called
    /// concurrently.
    async fn next(&self) -> Option<TransportEvent>;

    /// Stops listening, sends queued frames for up to a second, and ends all sessions.
    async fn close(&self);
}

/// Why [`Transport::resolve`] has no answer.
pub type ResolveError = Box<dyn core::error::Error + Send + Sync>;

/// Why a frame was dropped before it was sent.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// There is no session with the peer. The node reconnects, and sends missing journal entries
    /// again.
    #[error("no session with node {peer}")]
    NoSession {
        /// The node for which the frame was meant.
        peer: NodeId,
    },
    /// The peer reads more slowly than this node sends. If the peer misses journal entries as a
    /// result, this node sends them again later.
    #[error("the queue to node {peer} is full")]
    QueueFull {
        /// The node for which the frame was meant.
        peer: NodeId,
    },
    /// The frame is longer than the limit, and must be split.
    #[error("a frame of {bytes} bytes exceeds the limit of {max}")]
    TooLong {
        /// The length of the frame.
        bytes: usize,
        /// The greatest valid length, in bytes.
        max: usize,
    },
}
