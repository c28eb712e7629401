//! Tells a process when it may have missed publications, so that its gap hook runs.

use std::sync::Arc;

use ordu_core::{CausalToken, Command, Replicas, StartReason, WriteError};

use crate::node::local::LocalProcess;
use crate::node::operation::TIMEOUT;

/// Reports the gap since the child's previous process, and then each broken link. No later
/// publication may come that would [reveal](crate::instance::Instance::detect_gaps) these.
pub(super) fn report_gaps(local: &LocalProcess) {
    let mut interruptions = local.node().links().interruptions();
    let process = local.clone();
    let reports = Box::pin(async move {
        let reason = process.instance().start().map(|start| start.reason);
        if reason.is_some_and(|reason| reason != StartReason::Fresh) {
            report_move(&process).await;
        }
        loop {
            interruptions.next().await;
            process.instance().report_gap();
        }
    });
    let instance = Arc::clone(local.instance());
    local.node().runtime().spawn(Box::pin(async move { drop(instance.guarded(reports).await) }));
}

/// The gap of a move lasts until every member publishes to the new process. If the hook ran only
/// before that, the process could read the current state and still miss the next change.
async fn report_move(local: &LocalProcess) {
    loop {
        let command = Command::Replicate { replicas: Replicas::Up };
        let result: Result<CausalToken, WriteError> =
            local.node().requests().send(command, TIMEOUT).await;
        local.instance().report_gap();
        if !matches!(result, Err(WriteError::TimedOut { .. })) {
            return;
        }
    }
}
