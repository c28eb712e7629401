//! Runs operations of the store.

use std::pin::pin;

use ordu_core::Time;
use ordu_shards::store::{Attempt, Failure, Operation, OperationResult};
use ordu_shards::{StoreWatch, UnavailableReason};
use tokio::select;

use crate::entity::store::{Store, StoreError, StoreErrorKind};
use crate::node::Node;
use crate::telemetry::log_limiter::counted;
use crate::util::panics::catch_future;

pub(super) async fn run(
    node: &Node,
    store: &dyn Store,
    attempt: &Attempt,
) -> Result<OperationResult, Failure> {
    let operation = async {
        match &attempt.operation {
            Operation::Open(shards, step) => {
                store.open(shards, *step).await.map(OperationResult::Open)
            }
            Operation::Read(reads) => store.read(reads).await.map(OperationResult::Read),
            Operation::Commit(commits) => store.commit(commits).await.map(OperationResult::Commit),
            Operation::Due(queries) => store.due(queries).await.map(OperationResult::Due),
        }
    };
    let began = node.runtime().now();
    let began_in_outage = node.entity_store().service_status().unavailable_reason()
        == Some(UnavailableReason::OutOfReach);
    let answer = select! {
        biased;
        answer = limited(node, attempt.deadline, operation) => answer?,
        () = outage_has_ended(node), if began_in_outage => return Err(Failure::TimedOut),
    };
    let records = written_records(attempt);
    if 0 < records {
        node.entity_store()
            .service_status()
            .record_commit(attempt.server, node.runtime().now().since(began));
        let latency = node.runtime().now().since(attempt.since);
        node.entity_store().gauges().count_commit(latency, records);
    }
    Ok(answer)
}

/// An attempt from an outage has a long timeout, and probably hangs on a dead connection.
async fn outage_has_ended(node: &Node) {
    node.entity_store().service_status().wait_until_in_reach().await;
    node.runtime().sleep_until(node.runtime().now() + StoreWatch::PERIOD).await;
}

pub(super) fn written_records(attempt: &Attempt) -> usize {
    let Operation::Commit(commits) = &attempt.operation else { return 0 };
    let writes = commits.iter().flat_map(|commit| &commit.writes);
    writes.filter(|(id, _)| id.is_record() && !id.key.bytes().is_empty()).count()
}

/// Turns a panic or an endless wait of the store into a failure, and logs each failure.
pub(super) async fn limited<T>(
    node: &Node,
    deadline: Time,
    operation: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, Failure> {
    let error = match node.scheduler().limit(deadline, pin!(catch_future(operation))).await {
        Some(Ok(Ok(result))) => return Ok(result),
        Some(Ok(Err(error))) => {
            if error.kind() == StoreErrorKind::Full {
                node.entity_store().service_status().with_watch(StoreWatch::handle_full_store);
            }
            Failure::Error(error.to_string())
        }
        Some(Err(text)) => Failure::Error(format!("it panicked: {text}")),
        // The node has stopped.
        None if node.runtime().now() < deadline => return Err(Failure::TimedOut),
        None => Failure::TimedOut,
    };
    let limiter = node.reporter().log_limiter();
    counted!(limiter, warn, "a store operation failed; retrying", error = error.to_string());
    Err(error)
}
