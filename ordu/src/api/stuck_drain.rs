//! Finds the children that hold up the drain of this node.

use std::collections::BTreeSet;
use std::vec;

use ordu_core::internal::{NodeInternals as _, PartialPlan};
use ordu_core::{ChildId, ChildView, Scope};

use crate::node::Node;
use crate::telemetry::problem::Problem;

/// The maximum number of children that a problem names.
const NAMES_MAX: usize = 5;

/// Returns the problem of a draining `node`, if no other member can take some of its children.
pub(crate) async fn stuck_children(node: &Node) -> Option<Problem> {
    let processes = node.processes().all();
    let own = BTreeSet::from_iter(processes.iter().filter_map(|instance| instance.child()));
    let mut unplanned = Vec::from_iter(own).into_iter();
    let mut plan = PartialPlan::default();
    let mut staying = Vec::new();
    let here = node.id().clone();
    let step = move |machine: &ordu_core::Node| {
        let runs_here =
            |child: &ChildView| child.process.as_ref().is_some_and(|it| *it.node() == here);
        staying.extend(without_move(machine, &mut plan, &mut unplanned).filter(runs_here));
        unplanned.as_slice().is_empty().then(|| std::mem::take(&mut staying))
    };
    let staying = node.requests().inspect_in_steps(step).await?;
    let label = |child: &ChildView| match &child.name {
        Some(name) => name.to_string(),
        None => child.id.to_string(),
    };
    let names = staying.iter().take(NAMES_MAX).map(label).collect();
    (!staying.is_empty()).then_some(Problem::DrainStuck { count: staying.len(), names })
}

/// Plans the next children, and returns those for which it has found no move.
fn without_move(
    machine: &ordu_core::Node,
    plan: &mut PartialPlan,
    unplanned: &mut vec::IntoIter<(Scope, ChildId)>,
) -> impl Iterator<Item = ChildView> {
    let mut keys = BTreeSet::new();
    let mut next = unplanned.inspect(|key| {
        keys.insert(*key);
    });
    machine.continue_plan(plan, &mut next, None);
    for planned in plan.moves.drain(..) {
        keys.remove(&(planned.scope, planned.child));
    }
    keys.into_iter().filter_map(|(scope, child)| Some(machine.child(scope, child)?.0))
}
