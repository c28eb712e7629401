//! The numbers of the entities of a running cluster.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use ordu::admin::CallState;
use ordu::inspect;
use ordu::internal::ShardKind;
use ordu::internal::admin::PublicMethod;
use ordu::internal::inspect::{EntityStats, KindStats};
use ordu::{Blob, Node};
use tokio::time::Instant;

use crate::convert::text::{key_text, millis};
use crate::live::Live;
use crate::live::survey::{self, Reports};
use crate::model::{ApiError, Entities, EntityName, ErrorCode, Kind, Method, StuckCall};

pub(super) const ACTIONS: [&str; 2] = ["accept_lost_writes", "repair"];

const WINDOW: Duration = Duration::from_secs(60);

/// The readings of the last minute. A mean since the start would hide a store that becomes slow.
#[derive(Default)]
pub(super) struct Readings(VecDeque<(Instant, EntityStats)>);

impl Readings {
    pub(super) fn record(&mut self, node: &Node) {
        self.0.retain(|(at, _)| at.elapsed() < WINDOW);
        self.0.push_back((Instant::now(), ordu::internal::entity_stats(&node.admin())));
    }

    pub(super) fn summary(&self, node: &Node, reports: &Reports) -> Entities {
        let new = ordu::internal::entity_stats(&node.admin());
        let old = self.0.front().map_or(&new, |(_, old)| old);
        let commits = new.commit_latency.count() - old.commit_latency.count();
        let mean = |sum: f64| (0 < commits).then(|| rounded(sum / commits as f64));
        let latency = new.commit_latency.sum() - old.commit_latency.sum();
        Entities {
            kinds: kinds(node, reports).into_iter().map(Kind::without_keys).collect(),
            commit_ms: mean(latency.as_secs_f64() * 1e3),
            batch_size: mean((new.committed_records - old.committed_records) as f64),
        }
    }
}

impl Live {
    /// Pages share a survey that can be a few seconds old. A command that acts on the result needs
    /// a fresh one.
    pub(crate) async fn kinds(&self, is_fresh: bool) -> Vec<Kind> {
        if is_fresh {
            return kinds(&self.node, &self.node.admin().survey().timeout(survey::TIMEOUT).await);
        }

        let reports = self.surveys.recent(&self.node, Duration::MAX).await;
        kinds(&self.node, &reports.unwrap_or_default())
    }
}

pub(crate) fn kind_names(node: &Node) -> BTreeSet<String> {
    let all = node.members().into_iter().flat_map(|member| member.kinds);
    all.filter_map(|kind| Some(ShardKind::decode(&kind)?.entity_kind().to_owned())).collect()
}

pub(super) async fn accept_lost_writes(node: &Node) -> Result<String, ApiError> {
    match node.admin().accept_lost_writes().await {
        Ok(shards) if shards.is_empty() => Ok("no shard has halted".to_owned()),
        Ok(shards) => Ok(format!("accepted the lost writes of {}", shards.join(", "))),
        Err(error) => Err(ApiError::new(ErrorCode::Unavailable, error)),
    }
}

/// Returns each kind that a member has, with the numbers in `reports`.
fn kinds(node: &Node, reports: &Reports) -> Vec<Kind> {
    let silent = reports.iter().filter(|(_, report)| report.is_none());
    let kind = |name: String| {
        let mut stats = KindStats::default();
        for own in reports.values().flatten().filter_map(|report| report.kinds.get(&name)) {
            stats.merge(own.clone());
        }
        stats.stuck.sort_by_key(|(_, call)| Reverse(call.age));
        stats.paused.sort();
        let methods = node.admin().entities(&name).methods().unwrap_or_default();
        Kind {
            name,
            methods: methods.iter().map(method).collect(),
            shards: stats.shards,
            awake: stats.awake,
            calls_per_second: rounded(stats.calls_per_second + stats.stored_calls_per_second),
            failures_per_second: rounded(stats.failures_per_second),
            mean_ms: rounded(stats.mean_latency.as_secs_f64() * 1e3),
            max_ms: rounded(stats.max_latency.as_secs_f64() * 1e3),
            waiting: stats.waiting,
            message_delay_ms: millis(stats.message_delay),
            busiest: by_key(stats.busiest.into_iter().map(|(key, rate)| (key, rounded(rate)))),
            largest: by_key(stats.largest),
            failing: by_key(stats.failing),
            failing_count: stats.failing_count,
            stuck: stats.stuck.into_iter().map(|(key, call)| stuck_call(&key, call)).collect(),
            stuck_count: stats.stuck_count,
            has_unlisted_calls: stats.has_unlisted_calls,
            paused: stats.paused.iter().map(|key| key_text(key)).collect(),
            paused_count: stats.paused_count,
            paused_shards: stats.paused_shards,
            unreported: silent.clone().map(|(node, _)| node.to_string()).collect(),
        }
    };
    kind_names(node).into_iter().map(kind).collect()
}

fn stuck_call(key: &[u8], call: inspect::StuckCall) -> StuckCall {
    let trouble = if call.state == CallState::Paused.to_string() {
        "paused"
    } else if call.has_failed {
        "failing"
    } else {
        "old"
    };
    StuckCall {
        entity: EntityName { kind: call.kind, key: key_text(key) },
        id: call.id,
        what: call.what,
        peer: call.peer.as_ref().map(entity_name),
        trouble: trouble.to_owned(),
        age_ms: millis(call.age),
        attempts: call.attempts,
        reason: call.cause,
    }
}

pub(crate) fn entity_name((kind, key): &(String, Blob)) -> EntityName {
    EntityName { kind: kind.clone(), key: key_text(key) }
}

fn method(method: &PublicMethod) -> Method {
    let parameters = method.parameters().iter();
    Method {
        name: method.name().to_owned(),
        parameters: parameters.map(|&(name, ty)| (name.to_owned(), ty.to_owned())).collect(),
        only_reads: method.only_reads(),
        exposed: method.is_exposed(),
        is_log: method.is_log(),
    }
}

fn by_key<T>(list: impl IntoIterator<Item = (Blob, T)>) -> Vec<(String, T)> {
    list.into_iter().map(|(key, value)| (key_text(&key), value)).collect()
}

fn rounded(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}
