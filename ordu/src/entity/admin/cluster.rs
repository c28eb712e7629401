//! The methods of [`Admin`] that concern entities.

use ordu_core::CallError;

use crate::api::admin::Admin;
use crate::entity::admin::EntityAdmin;
use crate::entity::cluster::lost_writes;
use crate::node::operation::{Operation, TIMEOUT};
use crate::telemetry::entity_reports::FailedMessage;

impl Admin {
    /// Returns the operations that show and repair the entities of `kind`, without their type.
    pub fn entities(&self, kind: &str) -> EntityAdmin {
        EntityAdmin::new(&self.node, kind)
    }

    /// Returns the failed messages to the entities of this node, the oldest first: up to 64 for
    /// each shard. It also has the first message to each kind that no member runs, if an entity of
    /// this node has sent to that kind.
    pub fn failed_messages(&self) -> Vec<FailedMessage> {
        self.node.entity_store().failed_messages(self.node.cluster_time())
    }

    /// Lets all shards of the cluster serve again that have halted because the store has
    /// [lost writes](crate::inspect::Problem::WritesLost). Returns their names.
    /// Default timeout: 5 s.
    ///
    /// **Their entities continue from what the store has, and answered calls stay undone.** Timers,
    /// messages and jobs whose ends were lost run again.
    ///
    /// The operation makes one call to each shard, and fails if one of them does. Some shards may
    /// serve again by then, so repeat it. After a failover, the result can lack names.
    pub fn accept_lost_writes(&self) -> Operation<Result<Vec<String>, CallError>> {
        let node = self.node.clone();
        Operation::new((), TIMEOUT, |(), timeout| async move {
            let own = node.clone();
            let accept = async move { lost_writes::accept(&own, timeout).await };
            node.scheduler().on_machine(accept).await
        })
    }
}
