//! Detects and breaks deadlocks between turns that await reads from each other.
//!
//! Each call carries the chain of turns that are waiting for it, which reveals a cycle within that
//! chain. But two turns can also start independently, as when Alice reads Bob while Bob reads
//! Alice. So a turn that has waited for a while asks the called entity what that one waits for, and
//! so on. If the search comes back to its start, the entity that sorts first in the cycle fails its
//! read. This is edge chasing (Chandy, Misra and Haas, "Distributed Deadlock Detection", 1983).

use std::time::Duration;

use ordu_core::internal::{Random, Set};
use ordu_core::{Backoff, Name};
use ordu_shards::Response;

use crate::call::options::CallOptions;
use crate::encoding::decode_own;
use crate::entity::call::shard;
use crate::entity::node_state::awaited_reads::Target;
use crate::entity::protocol::ShardRequest;
use crate::entity::store::Key;
use crate::instance::current::{PathEntry, entity_entry};
use crate::node::Node;

/// The backoff between searches.
const BACKOFF: Backoff = Backoff { min: Duration::from_millis(50), max: Duration::from_secs(1) };

/// The most entities that one search visits.
pub(crate) const VISITS_MAX: usize = 256;

/// Completes when the turn of `reader` must give up its read of `target`.
pub(super) async fn found(node: &Node, reader: PathEntry, target: (&str, &Name)) {
    let runtime = node.runtime();
    runtime.sleep_until(runtime.now() + BACKOFF.min).await;
    let target = (target.0.to_owned(), target.1.clone());
    let _entry = node.entity_store().awaited_reads().insert(reader, target.clone());
    let mut seed = [0; 8];
    runtime.fill_random(&mut seed);
    let mut random = Random::new(u64::from_le_bytes(seed));
    for search in 1.. {
        runtime.sleep_until(runtime.now() + BACKOFF.delay(search, &mut random)).await;
        if leads_back(node, reader, target.clone()).await {
            return;
        }
    }
}

/// Returns whether `first` waits for `reader`, through entities that sort after it.
async fn leads_back(node: &Node, reader: PathEntry, first: Target) -> bool {
    let mut visited = Set::new();
    let mut next = vec![first];
    while let Some((kind, key)) = next.pop() {
        let entry = entity_entry(&kind, &key);
        if entry == reader {
            return true;
        }
        if reader < entry && visited.len() < VISITS_MAX && visited.insert(entry) {
            next.extend(awaited_by(node, &kind, key).await);
        }
    }
    false
}

/// Returns nothing if the shard does not answer. The next search asks again.
async fn awaited_by(node: &Node, kind: &str, key: Name) -> Vec<Target> {
    let shard = shard::of(node, kind, &Key::new(key.as_bytes()));
    let options = CallOptions::new(node.runtime().now(), BACKOFF.max);
    match shard::attempt(node, shard.shard(), ShardRequest::AwaitedReads(key), &options).await {
        Ok(Response::Reply(reply)) => decode_own(&reply).unwrap_or_default(),
        Ok(_) | Err(_) => Vec::new(),
    }
}
