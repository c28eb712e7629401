//! Batches store requests of one type, and retries them until they succeed.
//!
//! One bad request, such as a commit to a locked row, fails its whole batch. To keep it from
//! blocking the others, a failed batch is split into smaller ones until the bad request is
//! isolated. Retries have their own concurrency limit, so they never delay new requests.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::internal::{Map, Random};
use ordu_core::{Backoff, Time};
use smallvec::SmallVec;

use crate::interface::Config;
use crate::store::Failure;

/// The number of parts into which a failed batch is split.
const PARTS: usize = 8;

/// This many consecutive failed retries suggest that the whole store is down, rather than that one
/// request is bad. The next success then merges the split batches again, so that the node recovers
/// at full speed.
const OUTAGE_FAILURES: u32 = 8;

/// The bounds on the timeout of an attempt. The timeout adapts, so that a slow store still makes
/// progress.
const TIMEOUT_MIN: Duration = Duration::from_secs(3);
const TIMEOUT_MAX: Duration = Duration::from_secs(24);

/// The backoff after a failure, which doubles with each consecutive failure.
const BACKOFF: Backoff = Backoff { min: Duration::from_millis(5), max: Duration::from_millis(500) };

/// An attempt that takes this long is reported as a store error, even though it may still succeed.
const SLOW: Duration = Duration::from_secs(1);

/// The items of one batch. Without load, a batch has one request, and needs no allocation.
pub(crate) type Items<T> = SmallVec<T, 1>;

/// A request that shares an operation with others.
pub(crate) trait Batched {
    /// The weight at which a batch is full.
    const BATCH_WEIGHT: usize;

    fn weight(&self) -> usize {
        1
    }
}

pub(crate) struct RequestQueue<T> {
    new: VecDeque<T>,
    failed: VecDeque<RequestBatch<T>>,
    /// By the id of the attempt.
    sent: Map<u64, Sent<T>>,
    first_attempts: Throttle,
    retries: Throttle,
    /// The timeout of a first attempt.
    timeout: Duration,
    /// The most requests in a batch, whatever their weight.
    requests_max: usize,
}

struct RequestBatch<T> {
    requests: Items<T>,
    /// The start of its first attempt.
    since: Time,
    /// Why its last attempt has failed.
    failure: Option<Failure>,
    timeout: Duration,
}

struct Sent<T> {
    batch: RequestBatch<T>,
    at: Time,
}

/// A batch that is about to be sent.
pub(crate) struct Outgoing<'a, T> {
    pub(crate) requests: &'a mut [T],
    pub(crate) since: Time,
    pub(crate) deadline: Time,
}

/// Limits the number of attempts in flight, and backs off after failures.
struct Throttle {
    in_flight_max: usize,
    in_flight: usize,
    failures_in_a_row: u32,
    paused_until: Time,
    random: Random,
}

impl<T: Batched> RequestQueue<T> {
    pub(crate) fn new(config: &Config, random: &mut Random) -> Self {
        Self {
            new: VecDeque::new(),
            failed: VecDeque::new(),
            sent: Map::new(),
            first_attempts: Throttle::new(config.store_concurrency.get(), random.draw()),
            retries: Throttle::new(config.store_concurrency.get(), random.draw()),
            timeout: TIMEOUT_MIN,
            requests_max: config.bounds.store_requests,
        }
    }

    pub(crate) fn push(&mut self, request: T) {
        self.new.push_back(request);
    }

    /// Drops the queued requests that are no longer needed.
    pub(crate) fn retain(&mut self, is_wanted: impl Fn(&T) -> bool) {
        self.new.retain(&is_wanted);
        self.failed.retain_mut(|batch| {
            batch.requests.retain(|request| is_wanted(request));
            !batch.requests.is_empty()
        });
    }

    /// Returns the earliest time at which a batch can be sent. `has_more` says whether `more` in
    /// [`send`](Self::send) would return a request.
    pub(crate) fn ready_at(&self, has_more: bool) -> Option<Time> {
        let first = self.first_attempts.ready_at().filter(|_| has_more || !self.new.is_empty());
        if self.failed.is_empty() {
            return first;
        }
        first.into_iter().chain(self.retries.ready_at()).min()
    }

    /// Starts the attempt `id`, if a batch is ready. `more` supplies further requests at the last
    /// moment.
    pub(crate) fn send(
        &mut self,
        now: Time,
        id: u64,
        more: impl FnMut() -> Option<T>,
    ) -> Option<Outgoing<'_, T>> {
        let is_retry_due = self.retries.ready_at().is_some_and(|at| at <= now);
        let batch = if is_retry_due && !self.failed.is_empty() {
            self.failed.pop_front()?
        } else {
            self.take_new(now, more)?
        };
        self.throttle_of(&batch).in_flight += 1;
        let batch = &mut self.sent.get_or_insert_with(id, || Sent { batch, at: now }).batch;
        let deadline = now + batch.timeout;
        Some(Outgoing { requests: &mut batch.requests, since: batch.since, deadline })
    }

    fn take_new(
        &mut self,
        now: Time,
        mut more: impl FnMut() -> Option<T>,
    ) -> Option<RequestBatch<T>> {
        self.first_attempts.ready_at().filter(|at| *at <= now)?;
        // Most calls find nothing. They return here, because even an empty batch is large to move.
        let first = self.new.pop_front().or_else(&mut more)?;
        let mut weight = first.weight();
        let mut requests = Items::from([first]);
        while weight < T::BATCH_WEIGHT
            && requests.len() < self.requests_max
            && let Some(request) = self.new.pop_front().or_else(&mut more)
        {
            weight += request.weight();
            requests.push(request);
        }
        Some(RequestBatch { requests, since: now, failure: None, timeout: self.timeout })
    }

    pub(crate) fn has_sent(&self, id: u64) -> bool {
        self.sent.contains_key(&id)
    }

    /// Pairs the requests of the attempt `id` with their results.
    pub(crate) fn handle_answer<R>(
        &mut self,
        now: Time,
        id: u64,
        results: Vec<R>,
    ) -> Items<(T, R)> {
        // The shell may have given the attempt up already.
        let Some(sent) = self.sent.get(&id) else { return Items::new() };
        if sent.batch.requests.len() != results.len() {
            let failure = Failure::Error("it has returned a wrong number of results".into());
            self.handle_failure(now, id, &failure);
            return Items::new();
        }
        let Sent { batch, at } = self.sent.remove(&id).expect("it was there a moment ago");
        self.timeout = now.since(at).saturating_mul(2).clamp(TIMEOUT_MIN, TIMEOUT_MAX);
        if batch.failure.is_some() && OUTAGE_FAILURES <= self.retries.failures_in_a_row {
            self.new.extend(self.failed.drain(..).flat_map(|batch| batch.requests));
        }
        self.throttle_of(&batch).handle_success(now);
        batch.requests.into_iter().zip(results).collect()
    }

    /// Does nothing if the attempt `id` belongs to another queue.
    pub(crate) fn handle_failure(&mut self, now: Time, id: u64, failure: &Failure) {
        let Some(Sent { mut batch, .. }) = self.sent.remove(&id) else { return };
        if *failure == Failure::TimedOut {
            batch.timeout = batch.timeout.saturating_mul(2).min(TIMEOUT_MAX);
        }
        self.throttle_of(&batch).handle_failure(now);
        let RequestBatch { mut requests, since, timeout, .. } = batch;
        let part_length = requests.len().div_ceil(PARTS);
        while !requests.is_empty() {
            let part = requests.drain(..part_length.min(requests.len())).collect();
            self.failed.push_back(RequestBatch {
                requests: part,
                since,
                failure: Some(failure.clone()),
                timeout,
            });
        }
    }

    /// Returns the first request of the queue, of the retries, and of each batch in flight.
    pub(crate) fn heads(&self) -> impl Iterator<Item = &T> {
        // Ignore retries unless first attempts are failing too. A single bad request can be retried
        // for a long time, and says nothing about the delay of the others.
        let is_failing = 0 < self.first_attempts.failures_in_a_row;
        let sent = self.sent.values().map(|sent| &sent.batch);
        let batches = sent
            .chain(self.failed.front())
            .filter(move |batch| is_failing || batch.failure.is_none());
        batches.filter_map(|batch| batch.requests.first()).chain(self.new.front())
    }

    /// Counts the batches that are still unanswered [`SLOW`] after their first attempt. Requests
    /// that have not been sent yet do not count, because they also pile up under plain overload.
    pub(crate) fn overdue(&self, now: Time) -> usize {
        let batches = self.failed.iter().chain(self.sent.values().map(|sent| &sent.batch));
        batches.filter(|batch| SLOW <= now.since(batch.since)).count()
    }

    /// Returns the error of a batch that is being retried, or else describes a slow attempt.
    pub(crate) fn last_error(&self, now: Time) -> Option<String> {
        let mut batches =
            self.failed.iter().rev().chain(self.sent.values().map(|sent| &sent.batch));
        if let Some(failure) = batches.find_map(|batch| batch.failure.as_ref()) {
            return Some(failure.to_string());
        }
        let waited = now.since(self.sent.values().next()?.at);
        (SLOW <= waited).then(|| format!("it has not answered for {} s", waited.as_secs()))
    }

    fn throttle_of(&mut self, batch: &RequestBatch<T>) -> &mut Throttle {
        if batch.failure.is_some() { &mut self.retries } else { &mut self.first_attempts }
    }
}

impl Throttle {
    fn new(in_flight_max: usize, seed: u64) -> Self {
        let random = Random::new(seed);
        Self { in_flight_max, in_flight: 0, failures_in_a_row: 0, paused_until: Time::ZERO, random }
    }

    fn ready_at(&self) -> Option<Time> {
        (self.in_flight < self.in_flight_max).then_some(self.paused_until)
    }

    fn handle_success(&mut self, now: Time) {
        self.in_flight -= 1;
        self.failures_in_a_row = 0;
        self.paused_until = now;
    }

    fn handle_failure(&mut self, now: Time) {
        self.in_flight -= 1;
        self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
        self.paused_until = now + BACKOFF.delay(self.failures_in_a_row, &mut self.random);
    }
}
