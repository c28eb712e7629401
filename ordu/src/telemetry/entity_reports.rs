//! What the entity layer reports to health, metrics and surveys.
//!
//! These types are plain data, and exist without the feature `entities`, because any node can
//! survey members that have entities.

use std::cmp::Reverse;
use std::fmt;
use std::time::Duration;

use ordu_core::Blob;
use ordu_core::internal::{Map, Sort as _};
use serde::{Deserialize, Serialize};

use crate::telemetry::counters::Histogram;

/// The length of the rankings in [`KindStats`].
pub(crate) const LISTED_MAX: usize = 20;

/// The entities on one node.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct EntityStats {
    /// The shards that this node owns.
    pub shards: usize,
    /// The entities in memory.
    pub awake: usize,
    /// The estimated memory of those that wait for a message.
    pub awake_bytes: usize,
    /// The messages that the shards of this node have stored, with replies and outcomes of jobs.
    pub sent_messages: u64,
    /// The messages that these shards have handled. Summed over the cluster, the difference between
    /// sent and handled messages is the growth of the backlog.
    pub handled_messages: u64,
    /// The age of the oldest message that is next for its entity, without the failed ones.
    pub message_delay: Duration,
    /// The length of [`Admin::stuck_calls`](crate::admin::Admin::stuck_calls).
    pub stuck_calls: usize,
    /// The attempts of jobs that run on this node.
    pub running_jobs: usize,
    /// The duration of each batch with writes, including retries.
    pub commit_latency: Histogram,
    /// The records in these batches.
    pub committed_records: u64,
    /// How often another node has taken a shard that this node still ran.
    pub fences: u64,
}

/// The entities of one kind, on one node or [on several](Self::merge). The rates and the latencies
/// cover the last 10 to 20 s. `busiest`, `largest` and `failing` have up to 20 entities.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct KindStats {
    /// The shards that run.
    pub shards: usize,
    /// The entities in memory.
    pub awake: usize,
    /// The calls that have got an answer. Each attempt of a repeated call counts.
    pub calls_per_second: f64,
    /// The turns that stored messages and timers have started.
    pub stored_calls_per_second: f64,
    /// The calls in `calls_per_second` without a reply of their method.
    pub failures_per_second: f64,
    /// The mean time from the arrival of a call at its owner to its answer, with the commit.
    pub mean_latency: Duration,
    /// The longest such time.
    pub max_latency: Duration,
    /// The calls, timers and messages that wait for their turns. Of a long backlog in the store,
    /// only the next page counts, or what waits behind a [failing message](StuckCall::backlog).
    pub waiting: usize,
    /// The age of the oldest message that is next for its entity, without the failed ones.
    pub message_delay: Duration,
    /// The keys with the most turns a second. A rate can be too low by 2 % of all turns of a node.
    pub busiest: Vec<(Blob, f64)>,
    /// The keys with the most bytes of state, of those that their present owner
    /// has used. The entries of maps and logs do not count.
    pub largest: Vec<(Blob, usize)>,
    /// The keys with a [stuck call](StuckCall), or with a turn that has failed recently, and why.
    pub failing: Vec<(Blob, String)>,
    /// The number of such entities. A shard counts up to 64.
    pub failing_count: usize,
    /// The [stuck calls](StuckCall), followed by the jobs whose attempts have made no progress for
    /// more than 10 s, each with the key of its entity. A node lists up to 400 for all kinds
    /// together.
    pub stuck: Vec<(Blob, StuckCall)>,
    /// The number of such calls. A shard counts up to 64 stuck ones.
    pub stuck_count: usize,
    /// Whether there may be more such calls than the list has.
    pub has_unlisted_calls: bool,
    /// The keys of the entities that an operator has paused one by one, with the same limit.
    pub paused: Vec<Blob>,
    /// The number of such entities.
    pub paused_count: usize,
    /// The shards that are paused because the whole kind is.
    pub paused_shards: usize,
}

impl KindStats {
    /// Adds the entities of another node.
    pub fn merge(&mut self, other: Self) {
        let busy = |stats: &Self| stats.mean_latency.as_secs_f64() * stats.calls_per_second;
        let calls = self.calls_per_second + other.calls_per_second;
        let mean = (busy(self) + busy(&other)) / calls;
        self.mean_latency = Duration::try_from_secs_f64(mean).unwrap_or_default();
        self.max_latency = self.max_latency.max(other.max_latency);
        self.calls_per_second = calls;
        self.stored_calls_per_second += other.stored_calls_per_second;
        self.failures_per_second += other.failures_per_second;
        self.shards = self.shards.saturating_add(other.shards);
        self.awake = self.awake.saturating_add(other.awake);
        self.waiting = self.waiting.saturating_add(other.waiting);
        self.message_delay = self.message_delay.max(other.message_delay);
        self.failing_count = self.failing_count.saturating_add(other.failing_count);
        self.busiest.extend(other.busiest);
        self.largest.extend(other.largest);
        self.failing.extend(other.failing);
        self.stuck.extend(other.stuck);
        self.has_unlisted_calls |= other.has_unlisted_calls;
        self.stuck_count = self.stuck_count.saturating_add(other.stuck_count);
        self.paused.extend(other.paused);
        self.paused_count = self.paused_count.saturating_add(other.paused_count);
        self.paused_shards = self.paused_shards.saturating_add(other.paused_shards);
        self.shorten();
    }

    fn shorten(&mut self) {
        let mut rates = Map::<Blob, f64>::new();
        for (key, rate) in self.busiest.drain(..) {
            *rates.get_or_default(key) += rate;
        }
        self.busiest.extend(rates);
        self.busiest.order_by(|(_, a), (_, b)| b.total_cmp(a));
        self.busiest.truncate(LISTED_MAX);
        self.largest.order_by_key(|(_, bytes)| Reverse(*bytes));
        self.largest.truncate(LISTED_MAX);
        self.failing.truncate(LISTED_MAX);
    }
}

/// A timer, a message, a job or an `ask` that has failed, is paused, or has been due for more than
/// 10 s, from [`Admin::stuck_calls`](crate::admin::Admin::stuck_calls). A job counts from its third
/// failure without a new step. The later messages of a sender wait behind a stuck one.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StuckCall {
    /// The kind of its entity.
    pub kind: String,
    /// The key of its entity.
    pub key: String,
    /// The id by which an operator repairs it, in hexadecimal digits.
    pub id: String,
    /// `message`, `timer`, `job` or `ask`.
    pub role: String,
    /// Names it for people, as in `timer "renewal"`.
    pub what: String,
    /// The kind and the key of the sender of a message, or of the receiver of an `ask`.
    pub peer: Option<(String, Blob)>,
    /// `waiting`, `running`, `backing off` or `paused`.
    pub state: String,
    /// The time since it first fell due.
    pub age: Duration,
    /// How many attempts have begun.
    pub attempts: u32,
    /// How many later messages of its sender wait behind a message that has failed. A node counts
    /// them every 5 s, and up to 1,000 in each of 64 queues.
    pub backlog: usize,
    /// Whether it has an error. Otherwise it is only late.
    pub has_failed: bool,
    /// Its last error, or what it waits for.
    pub cause: String,
}

impl fmt::Display for StuckCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, key, what, state, age, cause, .. } = self;
        write!(
            f,
            "{kind} {key:?}: {what} is {state}, {} s after it fell due: {cause}",
            age.as_secs()
        )
    }
}
