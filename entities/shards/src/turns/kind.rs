//! What the shards of one kind share on a node.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::Time;
use ordu_core::messages::shedding::ServiceTime;

use crate::interface::event::Routine;
use crate::interface::{KindConfig, ShardId};
use crate::turns::idle::IdleEntities;

/// How long the measured duration of a method stays valid. Without an expiry, a method that was
/// slow once could have its calls shed forever, and would never be measured again.
const SERVICE_TIME_EXPIRY: Duration = Duration::from_secs(30);

pub(crate) struct KindState {
    config: KindConfig,
    idle: IdleEntities,
    service_times: ServiceTimes,
    /// One permit for each entity that is handling a timer.
    timers: Permits,
    /// One permit for each job attempt that is running or about to start.
    jobs: Permits,
    /// How many entities are running their stop hook.
    stopping: usize,
}

impl KindState {
    pub(crate) fn new(config: KindConfig) -> Self {
        Self {
            idle: IdleEntities::default(),
            service_times: ServiceTimes::default(),
            timers: Permits::new(config.max_concurrent_timers),
            jobs: Permits::new(config.max_concurrent_jobs),
            stopping: 0,
            config,
        }
    }

    pub(crate) fn config(&self) -> &KindConfig {
        &self.config
    }

    pub(crate) fn keeps_history(&self) -> bool {
        0 < self.config.history_entries
    }

    pub(crate) fn method_name(&self, routine: Routine) -> Option<Arc<str>> {
        let Routine::Method(number) = routine else { return None };
        self.config.methods.get(usize::from(number)).cloned()
    }

    pub(crate) fn idle(&self) -> &IdleEntities {
        &self.idle
    }

    pub(crate) fn idle_mut(&mut self) -> &mut IdleEntities {
        &mut self.idle
    }

    /// Returns the times of all entities of the kind together.
    pub(crate) fn service_times(&mut self) -> &mut ServiceTimes {
        &mut self.service_times
    }

    pub(crate) fn timers(&mut self) -> &mut Permits {
        &mut self.timers
    }

    pub(crate) fn jobs(&mut self) -> &mut Permits {
        &mut self.jobs
    }

    pub(crate) fn begin_stop_hook(&mut self) {
        self.stopping += 1;
    }

    /// Records that a turn does not run any more.
    pub(crate) fn end_turn(&mut self, routine: Routine) {
        self.stopping -= usize::from(routine == Routine::Stop);
    }

    pub(crate) fn stopping(&self) -> usize {
        self.stopping
    }
}

/// A semaphore that limits how many timers or jobs of a kind run at once.
pub(crate) struct Permits {
    free: usize,
    /// The shards that wait for a permit. They are served round-robin, so none can starve another.
    waiting: VecDeque<ShardId>,
}

impl Permits {
    fn new(free: usize) -> Self {
        Self { free, waiting: VecDeque::new() }
    }

    pub(crate) fn push_shard(&mut self, shard: ShardId) {
        self.waiting.push_back(shard);
    }

    /// Returns the shard that may take one permit now.
    pub(crate) fn pop_shard(&mut self) -> Option<ShardId> {
        if self.has_capacity() { self.waiting.pop_front() } else { None }
    }

    pub(crate) fn has_capacity(&self) -> bool {
        0 < self.free
    }

    /// Returns whether a shard that already holds `held` permits may take another.
    ///
    /// A shard whose store server hangs could otherwise tie up every permit. So a shard stops
    /// taking permits once it holds more than remain free. One hung shard then leaves about half of
    /// them to the others, and `k` hung shards leave `1 / (k + 1)` (Choudhury and Hahne, "Dynamic
    /// Queue Length Thresholds for Shared-Memory Packet Switches", 1998).
    pub(crate) fn is_modest(&self, held: usize) -> bool {
        held <= self.free
    }

    pub(crate) fn take(&mut self) {
        self.free -= 1;
    }

    pub(crate) fn give_back(&mut self, count: usize) {
        self.free += count;
    }
}

/// How long each routine has taken lately.
#[derive(Default)]
pub(crate) struct ServiceTimes(Vec<Runs>);

struct Runs {
    routine: Routine,
    time: ServiceTime,
    last_end: Time,
}

impl ServiceTimes {
    pub(crate) fn record(&mut self, routine: Routine, began: Time, now: Time) {
        let index = self.0.iter().position(|runs| runs.routine == routine).unwrap_or_else(|| {
            self.0.push(Runs { routine, time: ServiceTime::default(), last_end: now });
            self.0.len() - 1
        });
        self.0[index].time.record(now.since(began));
        self.0[index].last_end = now;
    }

    pub(crate) fn typical(&self, routine: Routine) -> Duration {
        self.runs_of(routine).map_or(Duration::ZERO, |runs| runs.time.typical())
    }

    /// Like [`typical`](Self::typical), but zero if the routine has not run recently.
    pub(crate) fn recent(&self, now: Time, routine: Routine) -> Duration {
        let runs = self.runs_of(routine).filter(|runs| now <= runs.last_end + SERVICE_TIME_EXPIRY);
        runs.map_or(Duration::ZERO, |runs| runs.time.typical())
    }

    fn runs_of(&self, routine: Routine) -> Option<&Runs> {
        self.0.iter().find(|runs| runs.routine == routine)
    }
}
