//! Finds the stored calls of a kind that no member runs. Such a kind has no shards to report them,
//! so they would otherwise wait unnoticed. Each node checks the kinds that were in the store when
//! it started, and the kinds to which its entities send messages.

use std::time::Duration;

use ordu_core::internal::Set;
use ordu_core::{Blob, Name, Time};
use ordu_shards::{
    Action, CallRole, CallView, Config, EntityCallId, EntityError, EntityName, IncomingRequest,
    Input, KindConfig, Next, Output, Queue, Repair, Request, Retries, ShardId, Shards, Shell,
    UnknownCause,
};

use crate::entity::cluster::placement::has_kind;
use crate::entity::store::{Read, Selection, Shard, Store, StoreError};
use crate::entity::store_calls;
use crate::node::Node;

const PERIOD: Duration = Duration::from_secs(5);

/// Keeps the first such call of each kind in the health of `node`. Never completes.
pub(crate) async fn watch(node: &Node, store: &dyn Store) {
    let runtime = node.runtime();
    let mut stored_kinds: Option<Vec<String>> = None;
    'rounds: loop {
        runtime.sleep_until(runtime.now() + PERIOD).await;
        if stored_kinds.is_none() {
            stored_kinds =
                store_calls::limited(node, runtime.now() + PERIOD, store.kinds()).await.ok();
        }
        let Some(stored_kinds) = &mut stored_kinds else { continue };
        let mut kinds = Set::from_iter(stored_kinds.iter().cloned());
        kinds.extend(node.entity_store().receivers().iter().map(ToString::to_string));
        let mut stranded = Vec::new();
        for kind in kinds {
            if has_kind(node, &kind) {
                continue;
            }
            let first = first_call(node, store, &kind);
            match store_calls::limited(node, runtime.now() + PERIOD, first).await {
                Ok(Some(call)) => stranded.push(call),
                Ok(None) => stored_kinds.retain(|other| *other != kind),
                // Health keeps the last complete result.
                Err(_) => continue 'rounds,
            }
        }
        node.entity_store().gauges().set_stranded(stranded);
    }
}

/// The shell of a machine that runs no user code.
struct WithoutCode;

impl Shell for WithoutCode {
    type Caller = ();
    type Context = ();
    type Value = ();
    type Effect = ();
}

/// Discards such a call, and returns whether it was there.
///
/// A machine owns the shard for this one repair, so all its rules hold: it notices lost commits,
/// and tells the sender of an `ask`. A node that has got the kind meanwhile is fenced for a moment.
pub(crate) async fn discard(
    node: &Node,
    store: &dyn Store,
    shard: Shard,
    key: Name,
    call: Blob,
    deadline: Time,
) -> Result<bool, EntityError> {
    let runtime = node.runtime();
    let now = || node.entity_store().clock().now(&**runtime);
    let mut kind = KindConfig::new(shard.kind(), Blob::default());
    kind.has_code = false;
    let mut retries =
        Retries::new(kind.name.clone().into(), key.clone(), runtime.now(), deadline, 0);
    let mut machine =
        Shards::<WithoutCode>::new(Config::new(vec![kind]), node.identity().key().0, now());
    let request = Request {
        store_id: Some(0),
        key,
        id: EntityCallId { origin: 0, number: 0, oldest: 0 },
        action: Action::Repair(call, Repair::Discard),
        attempt: None,
        seen: node.entity_store().shard_table().seen(&shard),
        max_staleness_ms: 0,
        by: None,
    };
    let id = ShardId(0);
    let attempt = || {
        Input::Request(
            id,
            IncomingRequest {
                request: request.clone(),
                method: 0,
                fingerprint: None,
                at: runtime.now(),
                deadline,
                caller: (),
                context: (),
            },
        )
    };
    machine.handle(now(), Input::Own { id, shard, store_id: 0, is_planned_move: true });
    machine.handle(now(), attempt());
    while runtime.now() < deadline {
        let input = match machine.poll_output() {
            Some(Output::Respond((), response)) => {
                match retries.handle(runtime.now(), Ok(response)) {
                    Next::Exists(existed) => return Ok(existed),
                    Next::Fail(error) => return Err(error),
                    Next::Reply(_) => unreachable!("a repair tells whether its call exists"),
                    Next::Retry { at, .. } => {
                        runtime.sleep_until(at).await;
                        attempt()
                    }
                }
            }
            Some(Output::Store(mut operation)) => {
                operation.deadline = operation.deadline.min(deadline);
                let result = store_calls::run(node, store, &operation).await;
                Input::Stored { attempt: operation.id, result }
            }
            Some(_) => continue,
            None if machine.needs_flush() => Input::Flush,
            None => {
                runtime.sleep_until(machine.poll_timeout().min(deadline)).await;
                Input::Tick
            }
        };
        machine.handle(now(), input);
    }
    let reason = machine.store_error(runtime.now()).unwrap_or_else(|| "it does not answer".into());
    Err(UnknownCause::StoreUnavailable { reason }.into())
}

async fn first_call(
    node: &Node,
    store: &dyn Store,
    kind: &str,
) -> Result<Option<CallView>, StoreError> {
    let count = node.entity_store().shards();
    let shards = Vec::from_iter((0..count).map(|number| Shard::new(kind, number, count)));
    let queues = [Queue::Messages, Queue::Timers, Queue::Jobs, Queue::Watched];
    let queries = Vec::from_iter(
        queues.iter().flat_map(|queue| shards.iter().map(|shard| queue.query(shard, 1))),
    );
    let pages = store.due(&queries).await?;
    let first = queries
        .into_iter()
        .zip(pages)
        .filter_map(|(query, mut page)| Some((query.shard, page.pop()?)))
        // A later release may keep other rows in these queues.
        .find(|(_, due)| CallRole::of(&due.row).is_some());
    let Some((shard, first)) = first else { return Ok(None) };
    let id = shard.row_id(first.key.clone(), first.row.clone());
    let read = Read { shard, key: first.key, rows: Selection::One(first.row) };
    let bytes = store.read(&[read]).await?.pop().and_then(|page| page.into_bytes());
    let Some(bytes) = bytes else { return Ok(None) };
    let mut call = CallView::decode(EntityName { kind: id.kind, key: id.key }, id.row, &bytes);
    call.last_error = Some("no member has this kind; start a node with it".into());
    Ok(Some(call))
}
