//! Reads the entities of a running node.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use ordu::inspect::{EntityStats, EntityView};
use ordu::{CallError, Name, Node};
use tokio::time::Instant;

use crate::live::recording::now_ms;
use crate::live::state_json;
use crate::model::{ApiError, Entities, Entity, ErrorCode, Timer};

const WINDOW: Duration = Duration::from_secs(60);

/// The readings of the last minute. A mean since the start would hide a store that becomes slow.
#[derive(Default)]
pub(super) struct Readings(VecDeque<(Instant, EntityStats)>);

impl Readings {
    pub(super) fn record(&mut self, node: &Node) {
        self.0.retain(|(at, _)| at.elapsed() < WINDOW);
        self.0.push_back((Instant::now(), node.admin().entity_stats()));
    }

    pub(super) fn summary(&self, node: &Node) -> Entities {
        let new = node.admin().entity_stats();
        let old = self.0.front().map_or(&new, |(_, old)| old);
        let commits = new.commit_latency.count() - old.commit_latency.count();
        let mean = |sum: f64| (0 < commits).then(|| (sum / commits as f64 * 10.0).round() / 10.0);
        let latency = new.commit_latency.sum() - old.commit_latency.sum();
        Entities {
            kinds: Vec::from_iter(kinds(node)),
            shards: new.shards,
            awake: new.awake,
            overdue_timers: new.overdue_timers,
            commit_ms: mean(latency.as_secs_f64() * 1e3),
            batch_size: mean((new.committed_records - old.committed_records) as f64),
        }
    }
}

fn kinds(node: &Node) -> BTreeSet<String> {
    let all = node.members().into_iter().flat_map(|member| member.kinds);
    all.filter_map(|kind| kind.strip_suffix("/shard").map(String::from)).collect()
}

pub(super) async fn accept_lost_writes(node: &Node) -> Result<String, ApiError> {
    match node.admin().accept_lost_writes().await {
        Ok(shards) if shards.is_empty() => Ok("no shard has halted".to_owned()),
        Ok(shards) => Ok(format!("accepted the lost writes of {}", shards.join(", "))),
        Err(error) => Err(ApiError::new(ErrorCode::Unavailable, error)),
    }
}

pub(super) async fn inspect(node: &Node, kind: &str, key: Name) -> Result<Entity, ApiError> {
    let not_found = |text| ApiError::new(ErrorCode::NotFound, text);
    if node.is_ready() && !kinds(node).contains(kind) {
        return Err(not_found(format!("no member runs entities of kind {kind:?}")));
    }
    let absent = not_found(format!("entity {key} of kind {kind:?} has no stored state"));
    let view = match node.admin().inspect_entity(kind, key).await {
        Ok(view) => view.ok_or(absent),
        Err(error @ CallError::TimedOut { .. }) => Err(ApiError::new(ErrorCode::TimedOut, error)),
        Err(error @ CallError::Discarded { .. }) => Err(ApiError::new(ErrorCode::Refused, error)),
        Err(error) => Err(ApiError::new(ErrorCode::Unavailable, error)),
    };
    let EntityView { node, shard, is_awake, bytes, mut timers, state, .. } = view?;
    timers.sort_unstable();
    let signed = |millis| i64::try_from(millis).unwrap_or(i64::MAX);
    let timers = timers
        .into_iter()
        .map(|(due, name)| Timer { name, due_in_ms: signed(due.as_millis()) - signed(now_ms()) });
    Ok(Entity {
        node: node.to_string(),
        shard,
        awake: is_awake,
        bytes,
        timers: timers.collect(),
        state_note: state.as_ref().err().map(ToString::to_string),
        state: state.ok().map(state_json),
    })
}
