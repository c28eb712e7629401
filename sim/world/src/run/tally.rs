//! Counts of what happened in a run.

use std::time::Duration;

use ordu_core::{Event, StopReason};
use serde::{Deserialize, Serialize};

use crate::state::processes::Run;
use crate::world::World;

/// Counts of what happened in one or more runs.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct Tally {
    /// The number of runs.
    pub runs: u64,
    /// The virtual time that passed, in milliseconds.
    pub virtual_ms: u64,
    /// The number of processes that ran.
    pub processes: u64,
    /// The number of incarnations of all nodes.
    pub incarnations: u64,
    /// How often a node considered a member down.
    pub downs: u64,
    /// The number of processes that stopped because they lost a conflict.
    pub conflicts: u64,
    /// The number of answered requests and messages, and of monitors that have ended.
    pub answers: u64,
    /// The longest time that a core took to converge, in milliseconds.
    pub convergence_ms_max: u64,
}

impl Tally {
    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &Self) {
        self.runs += other.runs;
        self.virtual_ms += other.virtual_ms;
        self.processes += other.processes;
        self.incarnations += other.incarnations;
        self.downs += other.downs;
        self.conflicts += other.conflicts;
        self.answers += other.answers;
        self.convergence_ms_max = self.convergence_ms_max.max(other.convergence_ms_max);
    }

    pub(super) fn of(world: &World, converged_after: Option<Duration>) -> Self {
        let count = |count: usize| u64::try_from(count).expect("the count fits into 64 bits");
        let lost = |run: &&Run| matches!(run.stop, Some(StopReason::Conflict(_)));
        let down = |event: &&(_, _, Event)| matches!(event.2, Event::MemberDown { .. });
        let convergence_ms = converged_after.map_or(0, |time| time.as_millis());
        Self {
            runs: 1,
            virtual_ms: world.now().as_micros() / 1_000,
            processes: count(world.runs().len()),
            incarnations: world.hosts.keys().map(|&host| world.timeline.incarnation(host)).sum(),
            downs: count(world.events().iter().filter(down).count()),
            conflicts: count(world.runs().iter().filter(lost).count()),
            answers: count(world.requests.answered() + world.messages.answered()),
            convergence_ms_max: u64::try_from(convergence_ms)
                .expect("the duration fits into 64 bits"),
        }
    }
}
