//! Counts the messages that wait behind a failing one, for the health report. Their shard never
//! reads them, so to it, one stuck message looks the same as a thousand.

use std::time::Duration;

use ordu_core::internal::Map;

use crate::entity::store::{Read, Selection, Shard, Store};
use crate::entity::store_calls;
use crate::node::Node;

const PERIOD: Duration = Duration::from_secs(5);

/// These bound the reads of one round, so the counts are lower bounds.
const QUEUES_MAX: usize = 64;
const MESSAGES_MAX: usize = 1_000;

/// Keeps the counts in the gauges of `node`. Never completes.
pub(crate) async fn watch(node: &Node, store: &dyn Store) {
    let runtime = node.runtime();
    let entities = node.entity_store();
    loop {
        runtime.sleep_until(runtime.now() + PERIOD).await;
        let stuck = entities.local_shards().map(|shards| shards.report().stuck).unwrap_or_default();
        let failing = stuck.into_iter().filter(|call| call.last_error.is_some());
        let queues = failing.filter_map(|call| Some((call.rows_behind()?, call)));
        let mut counts = Map::new();
        for (range, call) in queues.take(QUEUES_MAX) {
            let key = call.entity.key.clone();
            let shards = entities.shards();
            let shard = Shard::new(&call.entity.kind, key.shard(shards), shards);
            let rows = Selection::Range { range, is_reversed: false, limit: MESSAGES_MAX };
            let reads = [Read { shard, key, rows }];
            let deadline = runtime.now() + PERIOD;
            let Ok(pages) = store_calls::limited(node, deadline, store.read(&reads)).await else {
                break;
            };
            counts.insert((call.entity, call.id), pages.iter().map(|page| page.rows.len()).sum());
        }
        entities.gauges().set_backlogs(counts);
    }
}
