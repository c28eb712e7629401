//! Reads the [model](crate::model) from the state machine of a node.
//!
//! All sources have state machines: the simulator runs them, and a replay rebuilds them. The
//! functions here leave out what a state machine does not know, such as the time and the events.

mod cluster;
mod detail;
mod scopes;
pub(crate) mod text;

use ordu_core::{Holder, Name, Node, NodeId};

use crate::convert::text::{name_text, to_hex};
use crate::model::{ApiError, ErrorCode, NameEntry, NameQuery, Names, Plan, PlannedMove};

pub use self::cluster::snapshot;
pub(crate) use self::cluster::{ChildTable, Facts, SeenChildren, is_leaving, seen_children};
pub use self::detail::child;
pub use self::scopes::ScopeNames;
pub use self::text::{child_id, node_id};

/// Returns one page of the names in a registry. Takes time proportional to the number of all names.
///
/// # Errors
///
/// Fails if the registry is unknown.
pub fn names(machine: &Node, scopes: &ScopeNames, query: &NameQuery) -> Result<Names, ApiError> {
    let registry = scopes.registry(&query.registry)?;
    let is_wanted = |name: &[u8]| name.starts_with(query.prefix.as_bytes()) && *name > *query.after;
    let entries = machine.names().filter(|entry| entry.0 == registry);
    let entries = entries.filter(|(_, name, _)| is_wanted(name.as_bytes()));
    let mut entries: Vec<_> = entries.map(|(_, name, holder)| (name.clone(), holder)).collect();
    entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    Ok(page(&entries, query.limit))
}

/// Returns the first `limit` of the sorted `entries`. A further entry means that more pages follow.
pub(crate) fn page(entries: &[(Name, Holder)], limit: usize) -> Names {
    let entry = |(name, holder): &(Name, Holder)| NameEntry {
        name: name_text(name),
        node: holder.process.node().to_string(),
        process: holder.process.to_string(),
        child: holder.child.map(|child| child.to_string()),
        value_bytes: holder.value.len(),
    };
    let (shown, rest) = entries.split_at(limit.min(entries.len()));
    let last = shown.last().filter(|_| !rest.is_empty());
    let next = last.map(|(name, _)| to_hex(name.as_bytes()));
    Names { names: shown.iter().map(entry).collect(), next }
}

/// Returns the moves of a rebalance, as if the member `without` had left. Takes time proportional
/// to the number of children.
///
/// # Errors
///
/// Fails if the supervisor is unknown, or if `without` is not a member.
pub fn plan(
    machine: &Node,
    scopes: &ScopeNames,
    supervisor: &str,
    without: Option<&NodeId>,
) -> Result<Plan, ApiError> {
    let scope = scopes.supervisor(machine, supervisor)?;
    if let Some(node) = without.filter(|node| machine.members().all(|(id, _)| id != *node)) {
        return Err(ApiError::new(ErrorCode::NotFound, format!("{node} is not a member")));
    }
    let plan = machine.moves(scope, without);
    let moves = plan.moves.iter().map(|planned| {
        let name = machine.spec(scope, planned.child).and_then(|spec| spec.name.as_ref());
        PlannedMove {
            child: planned.child.to_string(),
            name: name.map(|(_, name)| name_text(name)),
            from: planned.from.to_string(),
            to: planned.to.to_string(),
        }
    });
    Ok(Plan { paused: plan.paused, moves: moves.collect() })
}
