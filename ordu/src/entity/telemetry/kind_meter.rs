//! Measures the recent calls and turns of one kind of entity on a node.

use std::mem;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ordu_core::internal::Map;
use ordu_core::transport::Runtime;
use ordu_core::{Blob, Time};
use ordu_shards::{CallRole, KindReport, Now, Response};

use crate::entity::store::Key;
use crate::entity::telemetry::gauges::EntityGauges;
use crate::entity::telemetry::stuck_call;
use crate::telemetry::entity_reports::{KindStats, LISTED_MAX};
use crate::util::locks::lock;

/// The numbers cover the current window, and the one before it.
const WINDOW: Duration = Duration::from_secs(10);

/// The number of counters for finding hot keys. An entity with more than 1/64 of a window's turns
/// is always found.
const COUNTERS: usize = 64;

/// The length of a reason in [`KindStats`].
const REASON_CHARS_MAX: usize = 300;

/// How many stuck calls a node lists, and how many paused entities. Its kinds share this number,
/// because the report must fit into one message even if every kind is in trouble.
const CALLS_LISTED_MAX: usize = 400;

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
    stored_calls: u32,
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
    pub(crate) fn count_turn(&self, now: Time, key: &Key, is_stored: bool) {
        let Window { turns, stored_calls, .. } = &mut self.windows(now).current;
        *stored_calls += u32::from(is_stored);
        if let Some((_, count)) = turns.iter_mut().find(|(counted, _)| counted == key) {
            *count += 1;
        } else if turns.len() < COUNTERS {
            turns.push((key.clone(), 1));
        } else {
            turns.iter_mut().for_each(|(_, count)| *count -= 1);
            turns.retain(|(_, count)| 0 < *count);
        }
    }

    pub(crate) fn count_rollback(&self, now: Time, key: &Blob, cause: &dyn ToString) {
        let discards = &mut self.windows(now).current.discards;
        if discards.len() < COUNTERS {
            discards.insert(key.clone(), cause.to_string());
        }
    }

    /// `kinds` is the number of kinds on this node.
    pub(crate) fn stats(
        &self,
        now: Now,
        report: KindReport,
        kinds: usize,
        gauges: &EntityGauges,
    ) -> KindStats {
        let listed_max = CALLS_LISTED_MAX.div_ceil(kinds);
        let long_jobs = report.long_jobs.iter().map(|(_, job)| job);
        let listed = report.stuck.iter().chain(long_jobs).take(listed_max).map(|call| {
            let mut stuck = stuck_call::describe(call, now.wall(), gauges);
            stuck.cause = stuck.cause.chars().take(REASON_CHARS_MAX).collect();
            (call.entity.key.bytes().clone(), stuck)
        });
        let stuck_count = report.stuck.len() + report.long_jobs.len();
        let failing = report.stuck.iter().filter(|call| call.last_error.is_some());
        let messages = failing.filter(|call| call.role == CallRole::Message);
        let held_up: usize = messages.map(|message| 1 + gauges.backlog_of(message)).sum();
        let mut stats = KindStats {
            shards: report.shards,
            awake: report.awake,
            waiting: report.waiting + held_up,
            message_delay: report.message_delay,
            largest: report.largest,
            stuck: listed.collect(),
            stuck_count,
            has_unlisted_calls: report.has_unlisted_calls || listed_max < stuck_count,
            paused_count: report.paused.len(),
            paused: report.paused.into_iter().take(listed_max).collect(),
            paused_shards: report.paused_shards,
            ..KindStats::default()
        };
        let now = now.time();
        let mut reasons = Map::new();
        let Windows { current, previous } = &*self.windows(now);
        let seconds = now.since(previous.as_ref().unwrap_or(current).began).as_secs_f64().max(1.0);
        let rate = |count: u32| f64::from(count) / seconds;
        for window in previous.iter().chain([current]) {
            let busiest =
                window.turns.iter().map(|(key, count)| (key.bytes().clone(), rate(*count)));
            stats.merge(KindStats {
                calls_per_second: rate(window.calls),
                stored_calls_per_second: rate(window.stored_calls),
                failures_per_second: rate(window.failures),
                mean_latency: window.total_latency / window.calls.max(1),
                max_latency: window.max_latency,
                busiest: busiest.collect(),
                ..KindStats::default()
            });
            reasons.extend(window.discards.clone());
        }
        for call in &report.stuck {
            reasons.insert(call.entity.key.bytes().clone(), format!("{call}: {}", call.reason()));
        }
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
            let ended = mem::replace(&mut windows.current, next);
            windows.previous = follows.then_some(ended);
        }
        windows
    }
}

impl MeteredCall {
    /// Returns how long the call has been on this node.
    pub(crate) fn end(self, response: &Response) -> Duration {
        let now = self.runtime.now();
        let latency = now.since(self.arrived);
        let is_redirected = matches!(
            response,
            Response::NotOwner
                | Response::BelowWatermark(_)
                | Response::WrongShard(_)
                | Response::WrongStore(_)
        );
        if is_redirected {
            return latency;
        }
        let window = &mut self.meter.windows(now).current;
        window.calls += 1;
        window.failures += u32::from(!matches!(response, Response::Reply(_)));
        window.total_latency += latency;
        window.max_latency = window.max_latency.max(latency);
        latency
    }
}
