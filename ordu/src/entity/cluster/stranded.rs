//! Finds messages to a kind that no member has. No shard runs for them, so their senders look.

use std::time::Duration;

use ordu_core::{Blob, CallError, Time};
use ordu_shards::{FailedMessage, Pending};

use crate::entity::cluster::placement::has_kind;
use crate::entity::store::{Commit, Key, Read, Selection, Shard, Store, StoreError};
use crate::entity::store_calls;
use crate::node::Node;

const PERIOD: Duration = Duration::from_secs(5);

/// Keeps the first such message of each kind in the health of `node`. Never completes.
pub(crate) async fn watch(node: &Node, store: &dyn Store) {
    let runtime = node.runtime();
    'rounds: loop {
        runtime.sleep_until(runtime.now() + PERIOD).await;
        let mut stranded = Vec::new();
        for kind in node.entity_store().receivers() {
            if has_kind(node, &kind) {
                continue;
            }
            let first = first_message(node, store, &kind);
            match store_calls::limited(node, runtime.now() + PERIOD, first).await {
                Ok(found) => stranded.extend(found),
                // Health keeps the last complete result.
                Err(_) => continue 'rounds,
            }
        }
        node.entity_store().gauges().set_stranded(stranded);
    }
}

/// Removes such a message, as an owner of its shard. A node that has got the kind meanwhile is
/// fenced for a moment. Returns whether the message was there.
pub(crate) async fn discard(
    node: &Node,
    store: &dyn Store,
    (kind, key, id): (&str, Key, Blob),
    deadline: Time,
) -> Result<bool, CallError> {
    let count = node.entity_store().shards();
    let shard = Shard::new(kind, key.shard(count), count);
    let read = Read { shard: shard.clone(), key: key.clone(), rows: Selection::One(id.clone()) };
    let removal = async {
        let pages = store.read(&[read]).await?;
        if !FailedMessage::is_id(&id) || pages.iter().all(|page| page.rows.is_empty()) {
            return Ok(false);
        }
        let epoch = store.open(std::slice::from_ref(&shard), 1).await?.pop().unwrap_or_default();
        let writes = vec![(shard.row_id(key, id), None)];
        match store.commit(&[Commit { shard, epoch, sequence: 1, writes }]).await?[..] {
            [true] => Ok(true),
            _ => Err(StoreError::new("another node has opened the shard; try again")),
        }
    };
    let result = store_calls::limited(node, deadline, removal).await;
    result.map_err(|failure| CallError::StoreUnavailable { reason: failure.to_string() })
}

async fn first_message(
    node: &Node,
    store: &dyn Store,
    kind: &str,
) -> Result<Option<FailedMessage>, StoreError> {
    let count = node.entity_store().shards();
    let shards = Vec::from_iter((0..count).map(|number| Shard::new(kind, number, count)));
    let queries = Vec::from_iter(shards.iter().map(|shard| Pending::Messages.query(shard, 1)));
    let pages = store.due(&queries).await?;
    let first =
        shards.into_iter().zip(pages).find_map(|(shard, mut page)| Some((shard, page.pop()?)));
    let Some((shard, first)) = first else { return Ok(None) };
    let id = shard.row_id(first.key.clone(), first.row.clone());
    let read = Read { shard, key: first.key, rows: Selection::One(first.row) };
    let bytes = store.read(&[read]).await?.pop().and_then(|page| page.into_bytes());
    let cause = "no member has this kind; start a node with it".to_owned();
    Ok(bytes.map(|bytes| FailedMessage::from_row(id, &bytes, node.cluster_time(), cause)))
}
