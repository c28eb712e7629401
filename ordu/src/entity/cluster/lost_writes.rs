//! Tells the owners of shards which commits this node has seen.
//!
//! Only a node that has seen a commit can notice that the store has lost it. So each reply carries
//! the shard's latest commit, which the caller's node remembers in `node_state/shard_table.rs` and
//! sends along with later requests. The shard machine then checks that its history contains that
//! commit.

use std::time::Duration;

use futures_util::future::join_all;
use ordu_core::internal::Map;
use ordu_core::{ProcessId, Scope};

use crate::entity::call::shard::tell_seen;
use crate::entity::store::Shard;
use crate::node::Node;
use crate::node::shard_kind::SHARDS;
use crate::process::supervisor::Supervisor;

/// How often a node looks for new owners.
const PERIOD: Duration = Duration::from_secs(1);

/// Starts the task that tells each new owner of a shard the highest commit that this node has seen.
/// A call does that too, but timers and other nodes would use the shard until then.
pub(crate) fn start_witness(node: &Node) {
    let own = node.clone();
    node.runtime().spawn(Box::pin(async move { own.until_stopped(tell_new_owners(&own)).await }));
}

async fn tell_new_owners(node: &Node) {
    let runtime = node.runtime();
    let mut told = Map::<Shard, ProcessId>::new();
    // The version of the view whose owners have all been told.
    let mut settled = None;
    let store_id = node.entity_store().wait_for_id().await;
    loop {
        runtime.sleep_until(runtime.now() + PERIOD).await;
        let version = node.view().changes();
        if settled.replace(version) == Some(version) {
            continue;
        }
        let supervisor = Supervisor::new(node, Scope::named(SHARDS));
        let new_owner = |shard: Shard| {
            let owner = supervisor.lookup(shard.to_string())?.process?;
            (told.get(&shard) != Some(&owner)).then_some((shard, owner))
        };
        let shards = node.entity_store().shard_table().written_shards();
        let owners = Vec::from_iter(shards.into_iter().filter_map(new_owner));
        let results =
            join_all(owners.iter().map(|(shard, _)| tell_seen(node, shard, store_id))).await;
        for ((shard, owner), has_arrived) in owners.into_iter().zip(results) {
            if has_arrived {
                told.insert(shard, owner);
            } else {
                settled = None;
            }
        }
    }
}
