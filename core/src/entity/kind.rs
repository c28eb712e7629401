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
    /// How many entities handle a timer.
    firing: usize,
    /// How many run their stop hook.
    stopping: usize,
    /// The shards with a due timer. They take turns, so that no backlog starves another shard.
    due_shards: VecDeque<ShardId>,
}

impl KindState {
    pub(super) fn new(config: KindConfig) -> Self {
        Self {
            config,
            idle: IdleEntities::default(),
            service_times: ServiceTimes::default(),
            firing: 0,
            stopping: 0,
            due_shards: VecDeque::new(),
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

    pub(super) fn push_due_shard(&mut self, shard: ShardId) {
        self.due_shards.push_back(shard);
    }

    /// Returns the shard that may fire one timer now.
    pub(super) fn pop_due_shard(&mut self) -> Option<ShardId> {
        if self.firing < self.config.max_concurrent_timers {
            self.due_shards.pop_front()
        } else {
            None
        }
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

    pub(super) fn begin_timer(&mut self) {
        self.firing += 1;
    }

    pub(super) fn end_timers(&mut self, count: usize) {
        self.firing -= count;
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
