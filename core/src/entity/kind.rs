//! What the shards of one kind share on a node.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::entity::event::Routine;
use crate::entity::idle::IdleEntities;
use crate::entity::interface::{KindConfig, ShardId};
use crate::messages::shedding::ServiceTime;
use crate::types::Time;

/// After this time without a run, a slow method gets another chance.
const SERVICE_TIME_EXPIRY: Duration = Duration::from_secs(30);

pub(super) struct KindState {
    config: KindConfig,
    idle: IdleEntities,
    service_times: ServiceTimes,
    /// The entities that handle a timer.
    timers: Places,
    /// The attempts of jobs, and the entities that are about to begin one.
    jobs: Places,
    /// How many run their stop hook.
    stopping: usize,
}

impl KindState {
    pub(super) fn new(config: KindConfig) -> Self {
        Self {
            idle: IdleEntities::default(),
            service_times: ServiceTimes::default(),
            timers: Places::new(config.max_concurrent_timers),
            jobs: Places::new(config.max_concurrent_jobs),
            stopping: 0,
            config,
        }
    }

    pub(super) fn config(&self) -> &KindConfig {
        &self.config
    }

    pub(super) fn method_name(&self, routine: Routine) -> Option<Arc<str>> {
        let Routine::Method(number) = routine else { return None };
        self.config.methods.get(usize::from(number)).cloned()
    }

    pub(super) fn idle(&self) -> &IdleEntities {
        &self.idle
    }

    pub(super) fn idle_mut(&mut self) -> &mut IdleEntities {
        &mut self.idle
    }

    /// Returns the times of all entities of the kind together.
    pub(super) fn service_times(&mut self) -> &mut ServiceTimes {
        &mut self.service_times
    }

    pub(super) fn timers(&mut self) -> &mut Places {
        &mut self.timers
    }

    pub(super) fn jobs(&mut self) -> &mut Places {
        &mut self.jobs
    }

    pub(super) fn begin_stop_hook(&mut self) {
        self.stopping += 1;
    }

    /// Records that a turn does not run any more.
    pub(super) fn end_turn(&mut self, routine: Routine) {
        self.stopping -= usize::from(routine == Routine::Stop);
    }

    pub(super) fn stopping(&self) -> usize {
        self.stopping
    }
}

/// Limits how much of some work runs at once.
pub(super) struct Places {
    free: usize,
    /// The shards with such work. They take turns, so that no backlog starves another shard.
    waiting: VecDeque<ShardId>,
}

impl Places {
    fn new(free: usize) -> Self {
        Self { free, waiting: VecDeque::new() }
    }

    pub(super) fn push_shard(&mut self, shard: ShardId) {
        self.waiting.push_back(shard);
    }

    /// Returns the shard that may take one place now.
    pub(super) fn pop_shard(&mut self) -> Option<ShardId> {
        if self.has_room() { self.waiting.pop_front() } else { None }
    }

    pub(super) fn has_room(&self) -> bool {
        0 < self.free
    }

    pub(super) fn take(&mut self) {
        self.free -= 1;
    }

    pub(super) fn give_back(&mut self, count: usize) {
        self.free += count;
    }
}

/// How long each routine has taken lately.
#[derive(Default)]
pub(super) struct ServiceTimes(Vec<Runs>);

struct Runs {
    routine: Routine,
    time: ServiceTime,
    last_end: Time,
}

impl ServiceTimes {
    pub(super) fn record(&mut self, routine: Routine, began: Time, now: Time) {
        let index = self.0.iter().position(|runs| runs.routine == routine).unwrap_or_else(|| {
            self.0.push(Runs { routine, time: ServiceTime::default(), last_end: now });
            self.0.len() - 1
        });
        self.0[index].time.record(now.since(began));
        self.0[index].last_end = now;
    }

    pub(super) fn typical(&self, routine: Routine) -> Duration {
        self.runs_of(routine).map_or(Duration::ZERO, |runs| runs.time.typical())
    }

    /// Like [`typical`](Self::typical), but zero if the routine has not run for long.
    pub(super) fn recent(&self, now: Time, routine: Routine) -> Duration {
        let runs = self.runs_of(routine).filter(|runs| now <= runs.last_end + SERVICE_TIME_EXPIRY);
        runs.map_or(Duration::ZERO, |runs| runs.time.typical())
    }

    fn runs_of(&self, routine: Routine) -> Option<&Runs> {
        self.0.iter().find(|runs| runs.routine == routine)
    }
}
