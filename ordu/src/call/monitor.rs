//! Waits for the end of processes on any node.

use futures_util::future::BoxFuture;
use ordu_core::messages::EndReason;
use ordu_core::{CallError, ProcessId};
use tokio::sync::oneshot;

use crate::engine::lifecycle::Phase;
use crate::instance::watchers::Watcher;
use crate::node::Node;

/// The end of a process, from [`Node::monitor`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct ProcessEnd {
    /// The process.
    pub process: ProcessId,
    /// Why the process has ended.
    pub reason: EndReason,
}

impl ProcessEnd {
    pub(crate) fn wait<'a>(node: &'a Node, process: &'a ProcessId) -> BoxFuture<'a, Self> {
        Box::pin(async move {
            let own = node.clone();
            let monitored = process.clone();
            let reason =
                node.scheduler().on_machine(async move { end_of(&own, &monitored).await }).await;
            Self { process: process.clone(), reason: reason.unwrap_or(EndReason::NodeDown) }
        })
    }
}

/// Returns why `process` has ended. An error means that its node is not up.
async fn end_of(node: &Node, process: &ProcessId) -> Result<EndReason, CallError> {
    if let Phase::Stopped(_) = node.lifecycle().joined().await {
        return Ok(EndReason::NodeDown);
    }
    let ended = if node.identity().is_local(process)? {
        let (owner, ended) = oneshot::channel();
        match node.processes().get(process.number) {
            Some(instance) => instance.watch(Watcher::Local(owner)),
            None => return Ok(EndReason::Unknown),
        }
        ended.await
    } else {
        let link = node.links().to(process)?;
        let mut monitor = node.links().when_capacity(|| link.monitor(process)).await?;
        (&mut monitor.result).await
    };
    // The node has stopped if there is no result.
    Ok(ended.unwrap_or(EndReason::NodeDown))
}
