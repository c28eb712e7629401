//! Why a drain, which empties a node before maintenance, does not complete.

use std::collections::BTreeSet;
use std::vec;

use ordu_core::internal::{NodeInternals as _, PartialPlan};
use ordu_core::{ChildId, ChildView, Scope, WriteError};

use crate::node::Node;
use crate::telemetry::problem::Problem;

/// The maximum number of children that a problem names.
const NAMES_MAX: usize = 5;

/// Why a [drain](crate::api::admin::Admin::drain) did not complete.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum DrainError {
    /// The drain continues. A child stays if no other member can run it, or if its state is too
    /// large. The [health](crate::Node::health) of the drained member names such children. Call
    /// `drain` again to keep waiting.
    #[error(
        "{remaining} children have not moved yet; check the health of the node, and whether \
         another member can run them"
    )]
    TimedOut {
        /// The number of children that are still on the member.
        remaining: usize,
    },
    /// The member is empty, but has [lost](crate::Event::StateLost) the states of some children.
    /// Each further drain returns this error, until the drain is cancelled or the member restarts.
    #[error("the node is empty, but {children} children lost their state; its log has the reasons")]
    StateLost {
        /// The number of children that lost their state.
        children: usize,
    },
    /// The member went down, left or restarted during the drain. The cordon stays.
    #[error("the node stopped during the drain, so its children may have lost their states")]
    MemberStopped,
    /// An operator has removed the cordon, or has replaced the drain by a cordon.
    #[error("the drain was cancelled")]
    Cancelled,
    /// The node is not a member, or this node is not ready.
    #[error(transparent)]
    Write(#[from] WriteError),
}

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
