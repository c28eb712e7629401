//! The entity-related methods of [`Admin`].

use crate::api::admin::Admin;
use crate::call::options::CallOptions;
use crate::entity::admin::EntityAdmin;
use crate::entity::call::shard;
use crate::entity::cluster::placement::all_shards;
use crate::node::Node;
use crate::node::operation::{Operation, TIMEOUT};
use crate::telemetry::entity_reports::StuckCall;
use futures_util::future::join_all;
use ordu_core::RequestError;
use ordu_shards::{Control, EntityError, NotRunCause};

impl Admin {
    /// Returns the operations that show and repair the entities of `kind`, without their type.
    pub fn entities(&self, kind: &str) -> EntityAdmin {
        EntityAdmin::new(&self.node, kind)
    }

    /// Returns the stored calls on this node that need attention, up to 64 for each shard: first
    /// the paused ones, then those that fail, and then those that are late. It also has the first
    /// message to each kind that no member runs, if an entity of this node has sent to that kind.
    pub fn stuck_calls(&self) -> Vec<StuckCall> {
        self.node.entity_store().stuck_calls(self.node.cluster_time())
    }

    /// Resumes every shard in the cluster that has halted because the store lost
    /// writes, and returns their names. Default timeout: 5 s.
    ///
    /// **Entities continue from whatever the store has, so the effects of some acknowledged calls
    /// are gone for good.** Timers, messages and jobs whose completion was lost will run again.
    ///
    /// Only running nodes can detect such a loss. It goes unnoticed if all nodes that saw the
    /// writes have stopped, or if 16 successive owners write to the shard before one of those nodes
    /// contacts it. A new owner can serve stale data for about a second before it halts, and
    /// listing keys never checks for a loss.
    ///
    /// This calls each shard, and fails if any of those calls fails. Some shards may already have
    /// resumed by then, and it is safe to retry. After a failover, the returned list can be
    /// incomplete.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, only some of the shards may have resumed. Run it again.
    pub fn accept_lost_writes(&self) -> Operation<Result<Vec<String>, EntityError>> {
        control_shards(&self.node, None, Control::AcceptLoss)
    }

    /// Pauses the timers, messages and jobs of all kinds that the cluster has now, until they are
    /// [resumed](Self::resume_calls). The pause is stored, so it survives restarts. Attempts that
    /// are running finish, and entities still answer calls and store new work.
    ///
    /// Returns the names of the shards that were not paused yet. It fails like
    /// [`accept_lost_writes`](Self::accept_lost_writes). Default timeout: 5 s.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, only some of the shards may have paused. Run it again.
    pub fn pause_calls(&self) -> Operation<Result<Vec<String>, EntityError>> {
        control_shards(&self.node, None, Control::SetPaused(true))
    }

    /// Resumes the stored calls of all kinds, and returns the names of the shards that were paused.
    /// Entities that were [paused individually](EntityAdmin::pause) stay paused. Default timeout:
    /// 5 s.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, only some of the shards may have resumed. Run it again.
    pub fn resume_calls(&self) -> Operation<Result<Vec<String>, EntityError>> {
        control_shards(&self.node, None, Control::SetPaused(false))
    }
}

/// Sends `control` to the shards of one kind or of all, and returns those that it has changed.
pub(super) fn control_shards(
    node: &Node,
    kind: Option<String>,
    control: Control,
) -> Operation<Result<Vec<String>, EntityError>> {
    let node = node.clone();
    Operation::new((), TIMEOUT, move |(), timeout| async move {
        node.clone()
            .scheduler()
            .on_machine(async move {
                let options = CallOptions::new(node.runtime().now(), timeout);
                node.lifecycle().ready_by(options.deadline).await.ok_or(RequestError::NotReady)?;
                // Right after the start of a cluster, the list of shards is still incomplete.
                node.layer().warm_up(&node, options.deadline).await;
                let mut shards = all_shards(&node);
                if let Some(kind) = kind {
                    shards.retain(|shard| shard.kind() == kind);
                    if shards.is_empty() {
                        return Err(NotRunCause::NoShard { kind }.into());
                    }
                }
                let requests =
                    shards.iter().map(|shard| shard::control(&node, shard, control, &options));
                let mut changed = Vec::new();
                for (shard, has_changed) in shards.iter().zip(join_all(requests).await) {
                    if has_changed? {
                        changed.push(shard.to_string());
                    }
                }
                Ok(changed)
            })
            .await
    })
}
