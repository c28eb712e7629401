//! Reads the [model](crate::model) from the state machine of a node.
//!
//! The functions here leave out what a state machine does not know, such as the time and the
//! events.

mod children;
mod cluster;
mod detail;
mod plan;
mod scopes;
pub(crate) mod text;

use ordu_core::{Node, NodeId, Scope, WriteError};

use crate::model::{Action, ApiError, ErrorCode};

pub(crate) use self::children::SeenChildren;
pub(crate) use self::cluster::Facts;
pub(crate) use self::detail::{Reported, child};
pub(crate) use self::plan::Planning;
pub(crate) use self::scopes::ScopeNames;
pub(crate) use self::text::{child_id, node_id};

/// Checks that `action` has something to undo, if it is a release or an uncordon. The state machine
/// accepts both in any case.
///
/// # Errors
///
/// Fails if the action would change nothing, or if its child or node is unknown.
pub(crate) fn check_action(
    machine: &Node,
    supervisors: &[Scope],
    action: &Action,
) -> Result<(), ApiError> {
    let refused = |text: String| Err(ApiError::new(ErrorCode::Refused, text));
    if let Action::Release { child: id } = action {
        let detail = child(
            machine,
            &ScopeNames::default(),
            supervisors,
            child_id(id)?,
            &Reported::default(),
        )?;
        // Before a quarantine, a release lets the nodes that have given up the child run it again.
        if detail.explanation["quarantined"] == false && detail.explanation["given_up"][0].is_null()
        {
            let name = detail.child.name.unwrap_or_else(|| format!("child {id}"));
            return refused(format!("{name} is not in quarantine, so there is nothing to release"));
        }
    } else if let Action::Uncordon { node } = action {
        let node = node_id(node)?;
        // A node that has left can still have a cordon.
        if machine.cordons().iter().all(|cordon| cordon.node != node) {
            if !is_member(machine, &node) {
                return Err(WriteError::UnknownNode { node }.into());
            }
            return refused(format!("{node} has no cordon, so there is nothing to remove"));
        }
    }
    Ok(())
}

fn is_member(machine: &Node, node: &NodeId) -> bool {
    machine.members().any(|(id, _)| id == node)
}
