//! Terminates the shards of entity kinds that no member supports any more.
//!
//! This is not a part of the entity layer, because it matters most when that layer is gone: after
//! a release that removes the last entity, its shards would otherwise stay stranded forever.

use std::time::Duration;

use futures_util::future::join_all;
use ordu_core::internal::{Map, Set};
use ordu_core::{MemberStatus, Scope, Time};

use crate::node::Node;
use crate::node::shard_kind::{SHARDS, ShardKind};
use crate::process::supervisor::Supervisor;

/// How often a node looks for shards whose kind no member has.
const RETIRE_PERIOD: Duration = Duration::from_secs(10);

/// How long a kind must be missing from all members before its shards are terminated. The delay
/// lets the shards survive a restart of the only node with that kind.
const RETIRE_AFTER: Duration = Duration::from_secs(60);

/// Starts the task that retires shards, unless it already runs. A node calls this when it learns
/// that its cluster has shards, so a cluster without entities never runs the task.
pub(crate) fn start_retirement(node: &Node) {
    node.retirement().call_once(|| {
        let own = node.clone();
        node.runtime().spawn(Box::pin(async move { own.until_stopped(retire_shards(&own)).await }));
    });
}

/// Terminates the shards of each kind that no member has had for [`RETIRE_AFTER`]. Never completes.
///
/// A mistake loses nothing: the records stay in the store, and a node with the kind creates the
/// shards again within a few seconds.
async fn retire_shards(node: &Node) {
    let runtime = node.runtime();
    let mut abandoned_since = Map::<String, Time>::new();
    loop {
        runtime.sleep_until(runtime.now() + RETIRE_PERIOD).await;
        let now = runtime.now();
        let abandoned = abandoned_kinds(node);
        abandoned_since.retain(|kind, _| abandoned.contains(kind));
        for kind in abandoned {
            let since = *abandoned_since.get_or_insert_with(kind.clone(), || now);
            if since + RETIRE_AFTER <= now && is_first_member(node) {
                terminate_shards(node, &kind).await;
            }
        }
    }
}

/// Returns the kinds of shards that no member has. A member that is down keeps its kinds, because
/// it may run behind a network partition.
fn abandoned_kinds(node: &Node) -> Set<String> {
    let tables = node.view().read();
    let mut waiting = Set::new();
    for (kind, counts) in tables.scope(Scope::named(SHARDS)).children.by_kind() {
        if 0 < counts.waiting && ShardKind::decode(kind).is_some() {
            waiting.insert(kind);
        }
    }
    let is_known =
        |kind: &String| tables.members.values().any(|member| member.kinds.contains(kind));
    waiting.into_iter().filter(|kind| !is_known(kind)).cloned().collect()
}

/// One member is enough to terminate the shards.
fn is_first_member(node: &Node) -> bool {
    let tables = node.view().read();
    let first = tables.members.values().find(|member| member.status == MemberStatus::Alive);
    first.is_some_and(|first| first.node == *node.id())
}

async fn terminate_shards(node: &Node, kind: &str) {
    let supervisor = Supervisor::new(node, Scope::named(SHARDS));
    let mut shards = supervisor.children();
    shards.retain(|shard| shard.kind == kind && shard.process.is_none());
    let ends = shards.iter().map(|shard| supervisor.child(shard.id).terminate().into_future());
    match join_all(ends).await.into_iter().find_map(Result::err) {
        Some(error) => tracing::warn!(
            kind,
            error = error.to_string(),
            "cannot terminate a shard of a former kind"
        ),
        None => tracing::info!(kind, "terminated the shards of a kind that no member has"),
    }
}
