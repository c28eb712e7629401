//! Measures the recent calls and turns of one kind of entity on a node.

use std::cmp::Reverse;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ordu_core::internal::{Map, Sort as _};
use ordu_core::transport::Runtime;
use ordu_core::{Blob, Time};
use ordu_shards::{KindReport, Response};
use serde::{Deserialize, Serialize};

use crate::store::Key;
use crate::util::locks::lock;

/// The numbers cover the current window, and the one before it.
const WINDOW: Duration = Duration::from_secs(10);

/// A window finds each entity that has more than one of so many turns.
const COUNTERS: usize = 64;

/// The length of each list in [`KindStats`], and of a reason in it.
const LISTED_MAX: usize = 20;
const REASON_CHARS_MAX: usize = 300;

/// The entities of one kind, on one node or [on several](Self::merge). The rates and the latencies
/// cover the last 10 to 20 s. Each list has up to 20 entities.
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
    /// The calls among them without a reply of their method.
    pub failures_per_second: f64,
    /// The mean time from the arrival of a call at its owner to its answer, with the commit.
    pub mean_latency: Duration,
    /// The longest such time.
    pub max_latency: Duration,
    /// The calls and the timers that wait for their turns.
    pub waiting: usize,
    /// The age of the oldest message that is next for its entity, without the failed ones.
    pub message_delay: Duration,
    /// The keys with the most turns a second. A rate can be too low by 2 % of all turns of a node.
    pub busiest: Vec<(Blob, f64)>,
    /// The keys with the most bytes of state, timers and jobs, of those that their present owner
    /// has used. The entries of maps and logs do not count.
    pub largest: Vec<(Blob, usize)>,
    /// The keys with a failing timer, job or message, or with a recent discarded turn, and why.
    pub failing: Vec<(Blob, String)>,
    /// The number of such entities. A shard counts some hundreds.
    pub failing_count: usize,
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
        self.failures_per_second += other.failures_per_second;
        self.shards = self.shards.saturating_add(other.shards);
        self.awake = self.awake.saturating_add(other.awake);
        self.waiting = self.waiting.saturating_add(other.waiting);
        self.message_delay = self.message_delay.max(other.message_delay);
        self.failing_count = self.failing_count.saturating_add(other.failing_count);
        self.busiest.extend(other.busiest);
        self.largest.extend(other.largest);
        self.failing.extend(other.failing);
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

#[derive(Default)]
pub(crate) struct KindMeter(Mutex<Windows>);

#[derive(Default)]
struct Windows {
    current: Window,
    previous: Option<Window>,
}

#[derive(Default)]
struct Window {
    began: Time,
    calls: u32,
    failures: u32,
    total_latency: Duration,
    max_latency: Duration,
    turns: Vec<(Key, u32)>,
    discards: Map<Blob, String>,
}

/// A call that has reached the owner of its entity.
pub(crate) struct MeteredCall {
    meter: Arc<KindMeter>,
    runtime: Arc<dyn Runtime>,
    arrived: Time,
}

impl KindMeter {
    pub(crate) fn begin_call(
        self: &Arc<Self>,
        runtime: &Arc<dyn Runtime>,
        arrived: Time,
    ) -> MeteredCall {
        MeteredCall { meter: Arc::clone(self), runtime: Arc::clone(runtime), arrived }
    }

    /// Source: Misra and Gries, "Finding Repeated Elements", 1982.
    pub(crate) fn count_turn(&self, now: Time, key: &Key) {
        let turns = &mut self.windows(now).current.turns;
        if let Some((_, count)) = turns.iter_mut().find(|(counted, _)| counted == key) {
            *count += 1;
        } else if turns.len() < COUNTERS {
            turns.push((key.clone(), 1));
        } else {
            turns.iter_mut().for_each(|(_, count)| *count -= 1);
            turns.retain(|(_, count)| 0 < *count);
        }
    }

    pub(crate) fn count_discard(&self, now: Time, key: &Blob, cause: &dyn ToString) {
        let discards = &mut self.windows(now).current.discards;
        if discards.len() < COUNTERS {
            discards.insert(key.clone(), cause.to_string());
        }
    }

    pub(crate) fn stats(&self, now: Time, report: KindReport) -> KindStats {
        let KindReport { shards, awake, waiting, message_delay, largest, failing, .. } = report;
        let mut stats =
            KindStats { shards, awake, waiting, message_delay, largest, ..KindStats::default() };
        let mut reasons = Map::new();
        let Windows { current, previous } = &*self.windows(now);
        let seconds = now.since(previous.as_ref().unwrap_or(current).began).as_secs_f64().max(1.0);
        let rate = |count: u32| f64::from(count) / seconds;
        for window in previous.iter().chain([current]) {
            let busiest =
                window.turns.iter().map(|(key, count)| (key.bytes().clone(), rate(*count)));
            stats.merge(KindStats {
                calls_per_second: rate(window.calls),
                failures_per_second: rate(window.failures),
                mean_latency: window.total_latency / window.calls.max(1),
                max_latency: window.max_latency,
                busiest: busiest.collect(),
                ..KindStats::default()
            });
            reasons.extend(window.discards.clone());
        }
        reasons.extend(failing);
        stats.failing_count = reasons.len();
        for (key, reason) in reasons.into_iter().take(LISTED_MAX) {
            stats.failing.push((key, reason.chars().take(REASON_CHARS_MAX).collect()));
        }
        stats
    }

    fn windows(&self, now: Time) -> MutexGuard<'_, Windows> {
        let mut windows = lock(&self.0);
        let end = windows.current.began + WINDOW;
        if end <= now {
            let follows = now < end + WINDOW;
            let next = Window { began: if follows { end } else { now }, ..Window::default() };
            windows.previous = Some(mem::replace(&mut windows.current, next)).filter(|_| follows);
        }
        windows
    }
}

impl MeteredCall {
    pub(crate) fn end(self, response: &Response) {
        let is_redirected = matches!(
            response,
            Response::NotOwner
                | Response::BelowWatermark(_)
                | Response::WrongShard(_)
                | Response::WrongStore(_)
        );
        if is_redirected {
            return;
        }
        let now = self.runtime.now();
        let latency = now.since(self.arrived);
        let window = &mut self.meter.windows(now).current;
        window.calls += 1;
        window.failures += u32::from(!matches!(response, Response::Reply(_)));
        window.total_latency += latency;
        window.max_latency = window.max_latency.max(latency);
    }
}
