//! The sessions of a node, as its embedded store uses them.

use std::time::Duration;

use async_trait::async_trait;
use ordu_core::NodeId;
use ordu_core::internal::services::STORE_NUMBER;
use ordu_core::messages::Payload;

use crate::entity::store::Peers;
use crate::node::Node;

pub(crate) struct NodePeers(pub(crate) Node);

#[async_trait]
impl Peers for NodePeers {
    fn members(&self) -> Option<Vec<NodeId>> {
        let members = || self.0.members().into_iter().map(|member| member.node).collect();
        self.0.is_ready().then(members)
    }

    async fn call(&self, to: &NodeId, request: &[u8], timeout: Duration) -> Option<Payload> {
        let node = &self.0;
        let link = self.0.links().get(to)?;
        let deadline = node.runtime().now() + timeout;
        let send = || link.call_node(STORE_NUMBER, request, timeout);
        let mut call = node.links().with_capacity(deadline, timeout, send).await.ok()?;
        node.scheduler().limit(deadline, &mut call.result).await?.ok()?.ok()
    }
}
