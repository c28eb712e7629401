//! A store that runs inside the nodes, and talks over their sessions.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ordu_core::messages::Payload;
use ordu_core::transport::{BoxFuture, Runtime};
use ordu_core::{NodeId, limits};

use crate::entity::store::{Manifest, StoreError};

/// The part of a [`Store`](crate::store::Store) that runs inside each node.
///
/// An embedded store needs other nodes to work, so [`start`](crate::NodeBuilder::start) does not
/// wait for it. Instead, the node is not [ready](crate::Node::wait_ready) until the store is.
#[async_trait]
pub trait Embedded: Send + Sync + 'static {
    /// Opens the files of `node`, before it starts. An error stops the start.
    async fn mount(
        &self,
        node: &NodeId,
        proposed: &Manifest,
        runtime: &Arc<dyn Runtime>,
    ) -> Result<(), StoreError>;

    /// Returns the work of the store, as the node starts. The node drops it when it stops.
    fn run(self: Arc<Self>, peers: Arc<dyn Peers>) -> BoxFuture<()>;

    /// Handles a [`Peers::call`] from another node, and returns a response of up to
    /// [`PEER_BYTES_MAX`] bytes. The node drops this future at the deadline of the call.
    async fn handle_request(&self, from: &NodeId, request: &[u8]) -> Vec<u8>;

    /// Returns why the node is not ready yet. After `None`, it stays `None`.
    fn not_ready_reason(&self) -> Option<String>;

    /// Describes each problem that an operator should fix, even if calls still succeed.
    fn problems(&self) -> Vec<String>;

    /// Returns whether the store's latest response said that it is full. The node asks after each
    /// operation, and rolls back the turns that would add data while this is `true`.
    fn is_full(&self) -> bool;

    /// Hands over the work of a leaving node, after its shards have moved.
    async fn transfer_leadership(&self);
}

/// Lets an [`Embedded`] store talk to its counterparts on other nodes.
#[async_trait]
pub trait Peers: Send + Sync + 'static {
    /// Returns all members, or `None` while the node is still joining.
    fn members(&self) -> Option<Vec<NodeId>>;

    /// Sends `request` to another node, and returns its [response](Embedded::handle_request).
    /// Returns `None` at once if there is no session or no store. After any other failure, the
    /// request may have taken effect.
    async fn call(&self, to: &NodeId, request: &[u8], timeout: Duration) -> Option<Payload>;
}

/// The maximum size of a request to an [`Embedded`] store, and of its response.
pub const PEER_BYTES_MAX: usize = limits::PAYLOAD_BYTES_MAX;
