//! The phases of a run in which the whole cluster is healthy, and the model knows every answer.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::{ChildId, Event, Node};
use ordu_sim::internal::{CheckResult, Tuning};

use crate::base::coverage::Precondition;
use crate::model::{Model, Step};
use crate::plan::Plan;
use crate::run::subject::{WorldSubject, layout_of};
use crate::run::tier::at_once;
use crate::world::World;

/// How long a node may remember an ended child. The cleanup needs two surveys of all members.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);
/// Voters remember the token of an ended child for ten minutes, and all nodes keep the tombstone of
/// an exceeded restart budget that long.
const RETENTION: Duration = Duration::from_secs(11 * 60);
/// Ten idle minutes cost more than the rest of a run, so only one run in this many waits for them.
const PATIENT_ONE_IN: u64 = 16;
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// How long the traffic of an idle cluster is counted.
const IDLE_FOR: Duration = Duration::from_secs(10);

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
    }
}

fn require(world: &World, result: CheckResult) {
    world.require(result.map_err(|reason| ("S58", reason)));
}

/// L19. Some time after its end, a child occurs nowhere in the memory of any node.
fn check_memory(plan: &Plan, world: &mut World) {
    let is_patient = plan.seed.is_multiple_of(PATIENT_ONE_IN);
    if plan.setup.leases.is_some() && !is_patient {
        return;
    }
    let mut children = BTreeSet::from_iter(world.runs().iter().filter_map(|run| run.child));
    // A child that no node could run has no process, but its end must be cleaned up too.
    for (_, _, event) in world.events() {
        if let Event::ChildStranded { child, .. } = event {
            children.insert(*child);
        }
    }
    for (_, _, event) in world.events().iter().filter(|_| !is_patient) {
        if let Event::ChildGivenUp { child, .. } = event {
            children.remove(child);
        }
    }
    world.run_for(if is_patient { RETENTION } else { MEMORY_CHECK_INTERVAL });
    let deadline = world.now() + CLEANUP_TIMEOUT;
    loop {
        let mut traces = world.nodes().map(|(host, _, node)| (host, find_trace(node, &children)));
        let Some((host, Some(trace))) = traces.find(|(_, trace)| trace.is_some()) else { break };
        drop(traces);
        if deadline <= world.now() {
            world.violate("L19", format!("{host} keeps an ended child: {trace}"));
        }
        world.run_for(MEMORY_CHECK_INTERVAL);
    }
    world.timeline.count_if(!children.is_empty(), Precondition::Memory);
}

/// Returns the surroundings of the first of `children` in the state of `node`.
///
/// The debug format covers every table, also one that is added later and that no accessor shows.
fn find_trace(node: &Node, children: &BTreeSet<ChildId>) -> Option<String> {
    // A node shares equal settings between children, through a cache of a fixed size. A parent that
    // only occurs there is no leak, and a nested child that remains is found by its own id.
    let mut memory = format!("{node:?}");
    // The answers to the last lease requests are bounded too, and stay until the next request.
    if let Some(from) = memory.find(" attempts: {")
        && let Some(length) = memory[from..].find(" claims: ")
    {
        memory.replace_range(from..from + length, "");
    }
    let find = |child: &ChildId| {
        let id = format!("{child:?}");
        memory
            .match_indices(&id)
            .map(|(at, _)| at)
            .find(|at| !memory[..*at].ends_with("parent: Some("))
    };
    let at = children.iter().find_map(find)?;
    let around = &memory.as_bytes()[at.saturating_sub(160)..memory.len().min(at + 80)];
    Some(String::from_utf8_lossy(around).into_owned())
}

/// L12. The limit on the traffic holds for the default intervals, and for longer ones.
fn check_idle(plan: &Plan, world: &mut World) {
    let tuning = plan.setup.tuning;
    let usual = Tuning::usual();
    let is_usual = usual.heartbeat_interval_ms <= tuning.heartbeat_interval_ms
        && usual.digest_interval_ms <= tuning.digest_interval_ms
        // Otherwise, the record of an eviction can expire during the check.
        && usual.forget_after_ms <= tuning.forget_after_ms;
    if is_usual && plan.setup.leases.is_none() {
        world.start_idle_check();
        world.run_for(IDLE_FOR);
        world.end_idle_check();
    }
}
