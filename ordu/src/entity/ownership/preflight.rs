//! The preflight check, which decodes a sample of the stored entities before the node becomes
//! ready. If a release cannot read existing data, for example because a new field has no default,
//! its rollout then stops at the first node. The check writes nothing and runs no hooks.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ordu_core::Blob;
use ordu_core::internal::Map;
use ordu_core::wire::PackedState;
use ordu_shards::EntityRecord;

use crate::entity::collections::listing::Listing;
use crate::entity::collections::place::Place;
use crate::entity::execution::decoded::Decoded;
use crate::entity::execution::kind::EntityKind;
use crate::entity::store::{Key, Read, Selection, Shard, Store, StoreError};
use crate::entity::store_calls;
use crate::node::Node;
use crate::process::state::UNFINISHED_IMPORT;
use crate::telemetry::problem::Problem;

/// Keys are ordered by their hashes, so the first ones are an unbiased sample.
const SAMPLE_SIZE: usize = 32;

/// The sample includes the last entry of up to this many maps and logs per entity.
const COLLECTIONS_MAX: usize = 4;

/// The kinds that a node samples at once. Each can read [`SAMPLE_SIZE`] large records.
const KINDS_AT_ONCE: usize = 4;

/// One corrupt entity must not block a deploy. So a kind counts as unreadable only if a quarter of
/// a full sample fails, or if at least this many entities fail and they are most of the sample.
const FAILURES_MIN: usize = 2;

/// The timeout for one kind doubles up to its maximum, so that a slow store gets through.
const TIMEOUT_MIN: Duration = Duration::from_secs(3);
const TIMEOUT_MAX: Duration = Duration::from_secs(96);
const FAILURE_BACKOFF: Duration = Duration::from_millis(500);

/// How often a node checks whether an operator has repaired an unreadable kind.
const PERIOD: Duration = Duration::from_secs(5);

/// Completes once the node can decode all `kinds`.
pub(crate) async fn run(node: &Node, store: &dyn Store, kinds: &[Arc<EntityKind>]) {
    let runtime = node.runtime();
    let mut doubtful = kinds.to_vec();
    let mut is_first_round = true;
    loop {
        let mut unreadable = Map::new();
        for kinds in doubtful.chunks(KINDS_AT_ONCE) {
            let problems = join_all(kinds.iter().map(|kind| judge(node, store, kind))).await;
            for (kind, problem) in kinds.iter().zip(problems) {
                if let Some(problem) = problem.as_ref().filter(|_| is_first_round) {
                    tracing::error!(problem = problem.to_string(), "this node cannot become ready");
                }
                unreadable.set(kind.name(), problem);
            }
        }
        doubtful.retain(|kind| unreadable.contains_key(&kind.name()));
        node.entity_store().service_status().set_unreadable(unreadable);
        if doubtful.is_empty() {
            return;
        }
        is_first_round = false;
        runtime.sleep_until(runtime.now() + PERIOD).await;
    }
}

async fn judge(node: &Node, store: &dyn Store, kind: &EntityKind) -> Option<Problem> {
    let runtime = node.runtime();
    let mut timeout = TIMEOUT_MIN;
    loop {
        let sample = decode_sample(node, store, kind);
        let result = store_calls::limited(node, runtime.now() + timeout, sample).await;
        let failure = result.as_ref().err().map(ToString::to_string);
        node.entity_store().service_status().set_preflight_failure(failure);
        if let Ok(problem) = result {
            return problem;
        }
        // The sample may be on an unhealthy server, which must not keep this node from serving the
        // others.
        if store.partitioned().is_some_and(|store| store.problem().is_some()) {
            node.entity_store().service_status().set_preflight_failure(None);
            return None;
        }
        timeout = TIMEOUT_MAX.min(2 * timeout);
        runtime.sleep_until(runtime.now() + FAILURE_BACKOFF).await;
    }
}

async fn decode_sample(
    node: &Node,
    store: &dyn Store,
    kind: &EntityKind,
) -> Result<Option<Problem>, StoreError> {
    let keys = store.scan(kind.name(), None, SAMPLE_SIZE).await?;
    if keys.len() < FAILURES_MIN {
        return Ok(None);
    }
    let count = node.entity_store().shards();
    let shard_of = |key: &Key| Shard::new(kind.name(), key.shard(count), count);
    let records = Vec::from_iter(keys.iter().map(|key| Read::record(shard_of(key), key.clone())));

    let mut failures = Map::<&Key, String>::new();
    let mut entries = Vec::new();
    let mut decoders = Vec::new();
    for (key, page) in keys.iter().zip(store.read(&records).await?) {
        let Some(bytes) = page.into_bytes() else { continue };
        match decode_record(node, kind, &bytes) {
            Ok(decoded) => {
                let decoded = Arc::new(decoded);
                for Listing { rows, codec } in decoded.listings().iter().take(COLLECTIONS_MAX) {
                    let rows =
                        Selection::Range { range: rows.clone(), is_reversed: true, limit: 1 };
                    entries.push(Read { shard: shard_of(key), key: key.clone(), rows });
                    decoders.push((key, Arc::clone(&decoded), codec.clone()));
                }
            }
            Err(reason) => drop(failures.insert(key, reason)),
        }
    }
    let pages = if entries.is_empty() { Vec::new() } else { store.read(&entries).await? };
    for ((key, decoded, codec), page) in decoders.into_iter().zip(pages) {
        if let Some(bytes) = page.into_bytes()
            && let Err(reason) = decoded.run(|| {
                (codec.read)(&bytes).map_err(|error| Place::any_entry().undecodable(&error))
            })
        {
            failures.insert(key, reason);
        }
    }

    let failed = failures.len();
    let is_unreadable =
        FAILURES_MIN <= failed && (keys.len() < 2 * failed || SAMPLE_SIZE <= 4 * failed);
    Ok(failures.pop_first().filter(|_| is_unreadable).map(|(key, reason)| {
        let kind = kind.name().to_owned();
        let key = key.bytes().to_string();
        Problem::KindUnreadable { kind, failed, sampled: keys.len(), key, reason }
    }))
}

fn decode_record(node: &Node, kind: &EntityKind, bytes: &Blob) -> Result<Decoded, String> {
    let record = EntityRecord::decode(bytes)?;
    // A cut import says nothing about this release.
    let is_whole =
        |state: &&Blob| !PackedState::decode(state).is_ok_and(|it| it.kind() == UNFINISHED_IMPORT);
    Decoded::new(node, kind, record.generation(), record.state().filter(is_whole))
}
