//! What the shards of one kind share on a node.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::entity::event::Routine;
use crate::entity::idle::IdleEntities;
use crate::entity::interface::{KindConfig, ShardId};
use crate::messages::shedding::ServiceTime;

pub(super) struct KindState {
    config: KindConfig,
    idle: IdleEntities,
    service_times: ServiceTimes,
    /// How many entities handle a timer.
    firing: usize,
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

    pub(super) fn begin_timer(&mut self) {
        self.firing += 1;
    }

    pub(super) fn end_timers(&mut self, count: usize) {
        self.firing -= count;
    }
}

/// How long each routine has taken lately.
#[derive(Default)]
pub(super) struct ServiceTimes(Vec<(Routine, ServiceTime)>);

impl ServiceTimes {
    pub(super) fn record(&mut self, routine: Routine, duration: Duration) {
        let index = self.index_of(routine).unwrap_or_else(|| {
            self.0.push((routine, ServiceTime::default()));
            self.0.len() - 1
        });
        self.0[index].1.record(duration);
    }

    pub(super) fn typical(&self, routine: Routine) -> Duration {
        self.index_of(routine).map_or(Duration::ZERO, |index| self.0[index].1.typical())
    }

    fn index_of(&self, routine: Routine) -> Option<usize> {
        self.0.iter().position(|(known, _)| *known == routine)
    }
}
