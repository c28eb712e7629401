//! Keeps a child for each shard of each kind of entity.

use std::time::Duration;

use futures_util::future::join_all;
use ordu_core::placement::Placement;

use crate::call::entity::SHARDS;
use crate::node::Node;
use crate::process::supervisor::Supervisor;
use crate::store::Shard;

/// How often a node creates the shards that are missing.
const ENSURE_PERIOD: Duration = Duration::from_secs(2);

/// A shard sets the deadlines of its stop itself, so its supervisor must not cut it off.
const GRACE: Duration = Duration::from_secs(24 * 3_600);

/// Returns the kind of the children that run the entities of `kind`.
pub(crate) fn shard_kind(kind: &str) -> String {
    format!("{kind}/shard")
}

/// Keeps `count` shards of each of `kinds` running, because a shard without callers must still fire
/// its timers. The arguments of a shard are its number and `store_id`. Never completes.
pub(super) async fn ensure_shards(node: &Node, kinds: &[&str], count: u32, store_id: u64) {
    let supervisor = Supervisor::new(node, SHARDS);
    let runtime = node.runtime();
    loop {
        while node.lifecycle().ready_by(runtime.now() + ENSURE_PERIOD).await.is_none() {
            runtime.sleep_until(runtime.now() + Duration::from_millis(1)).await;
        }
        let mut starts = Vec::new();
        for kind in kinds {
            for number in 0..count {
                let name = Shard::new(kind, number, count).to_string();
                if supervisor.lookup(name.as_str()).is_none() {
                    let start = supervisor.ensure_fn(name, &shard_kind(kind), (number, store_id));
                    let start = start.placement(Placement::Even { number, count }).grace(GRACE);
                    starts.push(start.into_future());
                }
            }
        }
        if let Some(error) = join_all(starts).await.into_iter().find_map(Result::err) {
            tracing::warn!(%error, "a shard has not started");
        }
        runtime.sleep_until(runtime.now() + ENSURE_PERIOD).await;
    }
}
