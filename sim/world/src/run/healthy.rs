//! The phases of a run in which the whole cluster is healthy, and the model knows every answer.

use std::time::Duration;

use ordu_core::Time;
use ordu_sim::internal::{CheckResult, Tuning};

use crate::model::{Model, Step};
use crate::plan::Plan;
use crate::run::memory::{check_memory, is_patient};
use crate::run::subject::{WorldSubject, layout_of};
use crate::run::tier::at_once;
use crate::world::World;

/// How long the traffic of an idle cluster is counted.
const IDLE_FOR: Duration = Duration::from_secs(10);
const TOMBSTONE_LIFETIME_MS: u64 = 600_000;

/// The model of a run, if the run has one.
pub(super) struct HealthyPhases(Option<Model>);

impl HealthyPhases {
    pub(super) fn new(plan: &Plan, world: &World) -> Self {
        let layout = layout_of(world);
        let has_model = layout.is_redundant() && 0 < plan.model.before + plan.model.after;
        Self(has_model.then(|| Model::new(plan.seed, layout)))
    }

    pub(super) fn has_model(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn steps(&self) -> &[Step] {
        self.0.as_ref().map_or(&[], Model::taken)
    }

    /// Checks the answers of the new cluster.
    pub(super) fn before_faults(&mut self, plan: &Plan, world: &mut World) {
        let Some(model) = self.0.as_mut().filter(|_| 0 < plan.model.before) else { return };
        let result = at_once(model.check(&mut WorldSubject::new(world), plan.model.before));
        require(world, result);
    }

    /// Checks the answers of the repaired cluster. Then removes all its content, after which
    /// nothing of that content may remain.
    pub(super) fn after_faults(&mut self, plan: &Plan, world: &mut World) {
        let Some(model) = &mut self.0 else { return };
        let subject = &mut WorldSubject::new(world);
        let result = at_once(async {
            model.resume(subject).await?;
            model.check(subject, plan.model.after).await?;
            model.clear(subject).await
        });
        require(world, result);
        check_memory(plan, world);
        check_idle(plan, world);
        let result = at_once(model.shut_down(&mut WorldSubject::new(world)));
        require(world, result);
    }
}

fn require(world: &World, result: CheckResult) {
    world.require(result.map_err(|reason| ("S58", reason)));
}

/// L12. An idle cluster sends only what its timers demand.
fn check_idle(plan: &Plan, world: &mut World) {
    // Otherwise, the record of an eviction or a tombstone can expire during the check.
    let keeps_evictions = Tuning::usual().forget_after_ms <= plan.setup.tuning.forget_after_ms;
    let keeps_tombstones = world.now() + IDLE_FOR < Time::from_millis(TOMBSTONE_LIFETIME_MS);
    if keeps_evictions && (keeps_tombstones || is_patient(plan)) {
        world.start_idle_check();
        world.run_for(IDLE_FOR);
        world.end_idle_check();
    }
}
