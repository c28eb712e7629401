//! Waits for the end of processes on any node.

use std::time::Duration;

use ordu_core::messages::EndReason;
use ordu_core::{CallError, ProcessId, Time};
use tokio::sync::oneshot;

use crate::lifecycle::Phase;
use crate::node::Node;
use crate::node::instance::watchers::Watcher;

/// The end of a process, from [`Node::monitor`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct ProcessEnd {
    /// The process.
    pub process: ProcessId,
    /// Why the process has ended.
    pub reason: EndReason,
}

impl Node {
    /// Waits until `process` has ended, on any node. There is no timeout.
    ///
    /// The reason is [`EndReason::NodeDown`] if this node considers the node of the process down.
    /// After a network split, the process can still run. The reason is also `NodeDown` if this node
    /// has stopped, because it then learns nothing of other nodes. If the process had ended before
    /// the call, the reason is [`EndReason::Unknown`].
    ///
    /// ```no_run
    /// # async fn example(node: ordu::Node, worker: ordu::ProcessId) {
    /// use ordu::EndReason;
    ///
    /// let end = node.monitor(&worker).await;
    /// if end.reason == EndReason::NodeDown {
    ///     println!("{} must be replaced", end.process);
    /// }
    /// # }
    /// ```
    pub async fn monitor(&self, process: &ProcessId) -> ProcessEnd {
        let (node, monitored) = (self.clone(), process.clone());
        let reason = self.on_machine(async move { node.end_of(&monitored).await }).await;
        ProcessEnd { process: process.clone(), reason: reason.unwrap_or(EndReason::NodeDown) }
    }

    /// Returns why `process` has ended. An error means that its node is not up.
    async fn end_of(&self, process: &ProcessId) -> Result<EndReason, CallError> {
        let phase = self.shared.lifecycle.wait_for(|phase| *phase != Phase::Joining).await;
        if matches!(phase, Phase::Stopped(_)) {
            return Ok(EndReason::NodeDown);
        }
        let ended = if self.is_local(process)? {
            let (owner, ended) = oneshot::channel();
            match self.shared.processes.get(process.number) {
                Some(instance) => instance.watch(Watcher::Local(owner)),
                None => return Ok(EndReason::Unknown),
            }
            ended.await
        } else {
            let link = self.link(process)?;
            let never = Time::from_micros(u64::MAX);
            let monitor = || link.monitor(process);
            let mut monitor = self.with_room(never, Duration::MAX, monitor).await?;
            (&mut monitor.result).await
        };
        // The node has stopped if there is no result.
        Ok(ended.unwrap_or(EndReason::NodeDown))
    }
}
