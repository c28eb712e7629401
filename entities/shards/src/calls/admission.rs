//! Admission control: limits how many calls a node has open, and lets the others wait or fail where
//! they begin.
//!
//! Without a limit, excess calls pile up in the connections and in front of the store. Consensus
//! waits in the same queues, and the nodes spend their time on calls whose callers have given up.

use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::Time;
use ordu_core::messages::shedding::CallWindow;

use crate::calls::fair_queue::{FairQueue, QueuePosition};
use crate::store::Key;

/// How much queueing delay the limit allows, on top of twice the latency of an idle cluster. A call
/// normally waits for the batch before its own, so twice that latency is no sign of overload.
///
/// Stored messages and the refusals of a flood cause some delay at any limit. A lower target could
/// then shrink the limit until the store's batches are too small to be efficient.
const TARGET_DELAY: Duration = Duration::from_millis(200);

/// The length of a measurement round in which no call finishes.
const TICK: Duration = Duration::from_millis(100);

/// The highest latency that counts as the baseline of an idle cluster. Without this cap, two
/// overloaded nodes could each mistake the other's queue for the baseline, and raise it without
/// end.
const BASE_DELAY_MAX: Duration = Duration::from_millis(250);

/// The lowest possible limit, and the higher floor that applies while no call is waiting.
const LIMIT_MIN: usize = 16;
const IDLE_LIMIT: usize = 512;

/// Large calls weigh more against the limit: one extra unit per this many bytes, up to
/// [`LIMIT_MIN`] units. Otherwise the first 512 calls of 50 kB would build up seconds of backlog
/// before any delay could be measured.
const BYTES_PER_WEIGHT: usize = 4 << 10;

/// How many waiting calls each round admits beyond the limit. The open calls may be waiting for one
/// of them, and without fresh measurements a limit that is too low would never rise.
const PROBES: usize = 2;

/// A queue that has not been empty for this long indicates overload rather than a burst.
const BURST: Duration = Duration::from_secs(1);

/// How many delays one round keeps for its median.
const SAMPLES_MAX: usize = 1_024;

/// Decides which calls of one node may begin. `T` wakes a caller that has had to wait.
///
/// The limit follows the queueing delay that calls measure, by the window rule of FAST TCP (Wei,
/// Jin, Low and Hegde, "FAST TCP: Motivation, Architecture, Algorithms, Performance", 2006). After
/// each round trip, it moves halfway to the value at which the delay would meet its target, and at
/// most doubles. The delay must exclude the time that a call spends at its own entity. So calls to
/// a slow entity raise the limit, instead of locking out the others.
///
/// Calls beyond the limit wait, and their kinds and entities take turns. Once the queue has lasted
/// for a second, a call is refused at once if it would wait for more than half of its timeout.
///
/// After [`finish`](Self::finish) and [`tick`](Self::tick), take all callers from
/// [`poll_admitted`](Self::poll_admitted). Each method takes amortized logarithmic time in the
/// number of waiting calls.
#[derive(Debug)]
pub struct Admission<T> {
    /// The concurrency limit. Like `open`, it is measured in units of weight rather than in calls.
    limit: usize,
    open: usize,
    /// The delay of a call in an idle cluster.
    base_delay: Duration,
    round: Round,
    waiting: FairQueue<T>,
    waiting_since: Time,
}

/// The measurements between two updates of the limit.
#[derive(Debug, Default)]
struct Round {
    ends_at: Time,
    most_open: usize,
    most_open_before: usize,
    has_waiters: bool,
    probes_left: usize,
    delays: Vec<Duration>,
}

impl<T> Default for Admission<T> {
    fn default() -> Self {
        Self {
            limit: IDLE_LIMIT,
            open: 0,
            base_delay: BASE_DELAY_MAX,
            round: Round::default(),
            waiting: FairQueue::new(),
            waiting_since: Time::ZERO,
        }
    }
}

impl<T> Admission<T> {
    /// Admits a call with a message of size `bytes`, unless it would have to wait. Every admitted
    /// call must later be passed to [finish](Self::finish) with the same size.
    pub fn try_admit(&mut self, bytes: usize) -> bool {
        let has_capacity = self.open < self.limit && self.waiting.is_empty();
        if has_capacity {
            self.open_call(weight_of(bytes));
        }
        has_capacity
    }

    /// Queues a call to the entity `key` of `kind`. Returns its position, and the time at which it
    /// must [give up](Self::cancel). Returns `None` if the call is refused as overloaded.
    pub fn enqueue(
        &mut self,
        now: Time,
        kind: &str,
        key: &Key,
        bytes: usize,
        deadline: Time,
        caller: T,
    ) -> Option<(QueuePosition, Time)> {
        if self.waiting.is_empty() {
            self.waiting_since = now;
        }
        // By Little's law, `limit` calls end within each target delay.
        let weight = weight_of(bytes);
        let rounds = self.waiting.weight_ahead(kind, key, weight) as f64 / self.limit as f64;
        let wait = self.target().mul_f64(rounds);
        if !self.is_burst(now) && deadline.since(now) / 2 < wait {
            return None;
        }
        self.round.has_waiters = true;
        // An admitted call meets the target delay, and must not run out of time on the way.
        // Ending the wait at about half of the timeout would leave fewer outcomes unknown, but
        // much of the excess would then be refused late instead of at once.
        let for_call = self.target().saturating_mul(2).min(deadline.since(now) / 2);
        let until = CallWindow { arrival: now, deadline }.latest_start(for_call);
        Some((self.waiting.push(kind, key, caller, weight), until))
    }

    /// Removes a waiting call. Returns `None` if the call has already been admitted.
    pub fn cancel(&mut self, position: QueuePosition) -> Option<T> {
        self.waiting.remove(position).map(|(caller, _)| caller)
    }

    /// Ends an open call. `delay` is the time that its last attempt has spent in queues which all
    /// entities share, and on the network; `None` if that attempt got no response.
    ///
    /// # Panics
    ///
    /// Panics if no call is open.
    pub fn finish(&mut self, now: Time, bytes: usize, delay: Option<Duration>) {
        self.open = self.open.checked_sub(weight_of(bytes)).expect("only an open call finishes");
        if self.round.delays.len() < SAMPLES_MAX {
            self.round.delays.extend(delay);
        }
        if self.round.ends_at <= now && !self.round.delays.is_empty() {
            self.follow_delay(now);
        }
    }

    /// Opens the next waiting call, if there is capacity for it.
    pub fn poll_admitted(&mut self) -> Option<T> {
        if self.limit <= self.open && !self.waiting.is_empty() {
            self.round.probes_left = self.round.probes_left.checked_sub(1)?;
        }
        let (caller, weight) = self.waiting.pop()?;
        self.open_call(weight);
        Some(caller)
    }

    /// Returns when [`tick`](Self::tick) is due; `None` while no call waits.
    pub fn poll_timeout(&self) -> Option<Time> {
        (!self.waiting.is_empty()).then(|| self.round.ends_at.max(self.waiting_since + TICK))
    }

    /// Updates the limit even if no call ends. `local_delay` is the
    /// [delay](crate::Shards::store_delay) of this node's own shards, or zero if it has none.
    pub fn tick(&mut self, now: Time, local_delay: Duration) {
        if self.poll_timeout().is_none_or(|timeout| now < timeout) {
            return;
        }
        if !self.round.delays.is_empty() {
            return self.follow_delay(now);
        }
        // If the store answers promptly, the open calls are waiting for their own entities. A burst
        // of slow calls must then start soon, or the last ones have too little time left. A silent
        // owner looks the same from here, so once the queue lasts, the limit rises in small steps.
        if local_delay < TICK {
            let step =
                if self.is_burst(now) { self.open } else { (self.open / 4).min(IDLE_LIMIT / 2) };
            self.limit = LIMIT_MIN.max(self.open + step);
        }
        self.begin_round(now + TICK);
    }

    fn is_burst(&self, now: Time) -> bool {
        now.since(self.waiting_since) < BURST
    }

    fn follow_delay(&mut self, now: Time) {
        let middle = self.round.delays.len() / 2;
        let delay = *self.round.delays.select_nth_unstable(middle).1;
        // This few calls cannot cause a queue, so their latency shows whether the cluster itself
        // has become slower.
        if self.round.most_open.min(self.limit) <= LIMIT_MIN {
            self.base_delay = BASE_DELAY_MAX;
        }
        self.base_delay = self.base_delay.min(delay);

        let Round { most_open, most_open_before, has_waiters, .. } = self.round;
        let gradient = self.target().div_duration_f64(delay);
        let (used, ideal) = if 1.0 < gradient {
            // The measured calls began a round ago, so their delay does not reflect the last
            // increase of the limit yet. To avoid overshooting, the multiplicative increase aims
            // below the target delay, and only the small additive increase goes further.
            let cautious = self.target().saturating_sub(TARGET_DELAY / 2).div_duration_f64(delay);
            let proven = most_open.min(most_open_before) as f64 * cautious;
            // The additive term lets competing nodes converge to equal shares.
            (most_open as f64, proven.max(most_open as f64) + self.limit.isqrt() as f64)
        } else {
            // Keep lowering the limit until the queue is gone, or the delay turns out to be the
            // baseline.
            let used = most_open.min(self.limit) as f64;
            (used, used * gradient)
        };
        let limit = used.midpoint(ideal).min(2.0 * used) as usize;
        self.limit = limit.max(if has_waiters { LIMIT_MIN } else { IDLE_LIMIT });
        self.begin_round(now + delay.clamp(TICK / 4, BURST));
    }

    fn begin_round(&mut self, ends_at: Time) {
        self.round.ends_at = ends_at;
        self.round.probes_left = PROBES;
        self.round.most_open_before = self.round.most_open;
        self.round.most_open = self.open;
        self.round.has_waiters = !self.waiting.is_empty();
        self.round.delays.clear();
    }

    fn open_call(&mut self, weight: usize) {
        self.open += weight;
        self.round.most_open = self.round.most_open.max(self.open);
    }

    fn target(&self) -> Duration {
        TARGET_DELAY.saturating_add(self.base_delay.saturating_mul(2))
    }
}

fn weight_of(bytes: usize) -> usize {
    LIMIT_MIN.min(1 + bytes / BYTES_PER_WEIGHT)
}
