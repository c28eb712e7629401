//! Promises about the placement, the restarts and the states of children.

pub(crate) mod s33_ring_decides_placement;
pub(crate) mod s34_replicated_children_are_on_two_nodes;
pub(crate) mod s35_restarts_follow_the_policy;
pub(crate) mod s36_winners_merge_loser_state;
pub(crate) mod s39_restart_budgets_are_kept;
pub(crate) mod s40_max_children_is_respected;
pub(crate) mod s48_moved_states_arrive;
pub(crate) mod s51_generations_stay_apart;
pub(crate) mod s54_planned_moves_are_invisible;
pub(crate) mod s55_ended_children_never_return;
pub(crate) mod s57_reported_losses_are_real;
pub(super) mod s59_fresh_starts_are_first;
pub(crate) mod s61_confirmed_changes_survive;
pub(crate) mod s63_states_are_not_given_up;
pub(crate) mod s64_copy_in_use_continues;

use ordu_core::internal::NodeInternals as _;
use ordu_core::{ChildId, Event, Output};

use crate::invariants::NodeContext;

/// Returns the children that, as `output` shows, outlive the finish of a duplicate. A node that
/// takes a new incarnation decides that in advance, for the children that it has run.
fn continued_children(context: &NodeContext<'_>, output: &Output) -> Vec<ChildId> {
    if let Output::Event(Event::ChildContinued { child, .. }) = output {
        vec![*child]
    } else if let Output::Event(Event::Joined { .. }) = output {
        context.node.renewed_children().collect()
    } else {
        Vec::new()
    }
}
