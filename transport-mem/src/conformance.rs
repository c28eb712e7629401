//! Checks that an implementation of [`Transport`] fulfils the contract of the trait.
//!
//! Pass a [`Factory`] of your transports to [`all`], which panics with a description of the first
//! violation. Each check is also available as a separate function. The checks use the runtime of
//! the factory, so they can also run in a simulation.
//!
//! The checks also expect the following of a transport:
//!
//! * `send` and `disconnect` use the session that `next` has last reported as `Connected`, even if
//!   a newer one exists. Otherwise a frame for one session could enter the next one.
//! * A dial of a connected peer ends without an event. If two nodes dial each other at the same
//!   time, both keep the same connection.
//! * The bulk lane accepts 3 MiB, and the control lane a frame of the maximum size, while the peer
//!   does not call `next`. A closing transport can deliver 40 frames of 32 KiB to such a peer.
//! * A dial of a closed port reports `Refused`. Over UDP, a connected socket receives the ICMP
//!   message that tells this.
//! * A transport tells its own address from that of another node with the same name, for example
//!   by a random number in its handshake.
//!
//! The checks do not test authentication, or a peer that restarts without closing its session.
//! `examples/quic` in the repository is a complete transport with such tests.

mod frames;
mod sessions;
mod test_node;

use std::sync::Arc;

use async_trait::async_trait;
use ordu_core::NodeId;
use ordu_core::transport::{Runtime, Transport};

pub use crate::conformance::frames::{
    control_overtakes_bulk, each_lane_keeps_order, frames_arrive_unchanged,
    frames_never_cross_sessions, oversized_frames_are_refused, queues_are_bounded,
    sending_requires_a_session,
};
pub use crate::conformance::sessions::{
    closing_sends_queued_frames, dialling_itself_is_reported_once, disconnected_peers_reconnect,
    duplicate_node_names_are_rejected, every_refused_attempt_is_reported, hang_up_stops_dialling,
    other_clusters_are_rejected, repeated_dials_are_ignored, simultaneous_dials_make_one_session,
};

/// Starts the transports under test.
#[async_trait]
pub trait Factory: Send + Sync {
    /// Returns the runtime of the transports. The checks use the clock of this runtime.
    fn runtime(&self) -> Arc<dyn Runtime>;

    /// Returns a new transport of `node` in `cluster`, at an address that was never used before.
    async fn start(&self, cluster: &str, node: NodeId) -> Box<dyn Transport>;
}

/// Runs every check.
///
/// # Panics
///
/// Panics if a check fails.
pub async fn all(factory: &dyn Factory) {
    frames_arrive_unchanged(factory).await;
    each_lane_keeps_order(factory).await;
    control_overtakes_bulk(factory).await;
    queues_are_bounded(factory).await;
    oversized_frames_are_refused(factory).await;
    sending_requires_a_session(factory).await;
    frames_never_cross_sessions(factory).await;

    simultaneous_dials_make_one_session(factory).await;
    repeated_dials_are_ignored(factory).await;
    every_refused_attempt_is_reported(factory).await;
    hang_up_stops_dialling(factory).await;
    disconnected_peers_reconnect(factory).await;
    other_clusters_are_rejected(factory).await;
    duplicate_node_names_are_rejected(factory).await;
    dialling_itself_is_reported_once(factory).await;
    closing_sends_queued_frames(factory).await;
}
