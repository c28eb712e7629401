//! Finds messages to a kind that no member has. No shard runs for them, so their senders look.

use std::time::Duration;

use ordu_core::entity::FailedMessage;

use crate::entity::placement::shard_kind;
use crate::entity::store_calls;
use crate::node::Node;
use crate::store::{Read, Selection, Shard, Store, StoreError};

const PERIOD: Duration = Duration::from_secs(5);

/// Keeps the first such message of each kind in the health of `node`. Never completes.
pub(super) async fn watch(node: &Node, store: &dyn Store) {
    let runtime = node.runtime();
    loop {
        runtime.sleep_until(runtime.now() + PERIOD).await;
        let mut stranded = Vec::new();
        for kind in node.entity_store().receivers() {
            let shards = shard_kind(&kind);
            if node.view().read().members.values().any(|member| member.kinds.contains(&shards)) {
                continue;
            }
            let first = first_message(node, store, &kind);
            let found = store_calls::limited(node, runtime.now() + PERIOD, first).await;
            stranded.extend(found.ok().flatten());
        }
        node.entity_store().gauges().set_stranded(stranded);
    }
}

async fn first_message(
    node: &Node,
    store: &dyn Store,
    kind: &str,
) -> Result<Option<FailedMessage>, StoreError> {
    let count = node.entity_store().shards();
    let shards = Vec::from_iter((0..count).map(|number| Shard::new(kind, number, count)));
    let pages = store.due(&Vec::from_iter(shards.iter().map(FailedMessage::query_first))).await?;
    let first =
        shards.into_iter().zip(pages).find_map(|(shard, mut page)| Some((shard, page.pop()?)));
    let Some((shard, first)) = first else { return Ok(None) };
    let id = shard.row_id(first.key.clone(), first.row.clone());
    let read = Read { shard, key: first.key, rows: Selection::One(first.row) };
    let bytes = store.read(&[read]).await?.pop().and_then(|page| page.into_bytes());
    let cause = "no member has this kind; start a node with it".to_owned();
    Ok(bytes.map(|bytes| FailedMessage::from_row(id, &bytes, node.runtime().wall(), cause)))
}
