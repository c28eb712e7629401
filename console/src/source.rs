//! The interface between the console and the cluster that it shows.
//!
//! One model has two sources: a running node, and a replay of real or simulated nodes.

use async_trait::async_trait;
use ordu_core::{ChildId, NodeId};

use crate::model::{
    Action, ApiError, ChildDetail, Control, Health, NameQuery, Names, Outcome, Plan, Snapshot,
};

/// A cluster that a [`Console`](crate::Console) shows: a running node, a simulation or a replay.
///
/// The module [`convert`](crate::convert) reads the model from a state machine, and a
/// [`Timeline`](crate::Timeline) keeps the events. A source lists what it can do in
/// [`Snapshot::can`], and refuses all else with [`ApiError::unsupported`].
///
/// The methods run on the runtime of the console, so they must not block. The console drops a
/// future if its client disconnects.
#[async_trait]
pub trait Source: Send + Sync + 'static {
    /// Returns a number that changes whenever the snapshot may have changed. While a page is open,
    /// the console calls this four times a second, and takes a snapshot after each change.
    fn version(&self) -> u64;

    /// Returns the cluster at this moment. An error ends all open streams.
    async fn snapshot(&self) -> Result<Snapshot, ApiError>;

    /// Returns all that the source knows about `child`.
    async fn child(&self, child: ChildId) -> Result<ChildDetail, ApiError>;

    /// Returns one page of the names in a registry.
    async fn names(&self, query: NameQuery) -> Result<Names, ApiError>;

    /// Returns the moves of a rebalance of `supervisor`, or else of all supervisors, as if the
    /// member `without` had left.
    async fn plan(
        &self,
        supervisor: Option<String>,
        without: Option<NodeId>,
    ) -> Result<Plan, ApiError>;

    /// Carries out an operation on the cluster. By default, refuses it.
    async fn act(&self, _action: Action) -> Result<Outcome, ApiError> {
        Err(ApiError::unsupported("change the cluster"))
    }

    /// Changes the time or the observer. By default, refuses that.
    async fn control(&self, _control: Control) -> Result<Outcome, ApiError> {
        Err(ApiError::unsupported("change its time or observer"))
    }

    /// Returns the health of the cluster. By default, takes a snapshot.
    async fn health(&self) -> Result<Health, ApiError> {
        Ok(self.snapshot().await?.health)
    }

    /// Answers `/healthz`, which needs no token. By default, succeeds.
    async fn liveness(&self) -> Result<(), ApiError> {
        Ok(())
    }

    /// Answers `/readyz`, which needs no token. By default, succeeds.
    async fn readiness(&self) -> Result<(), ApiError> {
        Ok(())
    }

    /// Returns the metrics in the text format of Prometheus. By default, there are none.
    async fn metrics(&self) -> Result<String, ApiError> {
        Err(ApiError::unsupported("report metrics"))
    }
}
