//! Plans the moves of a rebalance, in steps that each block the node only briefly.

use std::collections::BTreeSet;
use std::vec;

use ordu_core::internal::{NodeInternals as _, PartialPlan};
use ordu_core::{ChildId, Node, NodeId, Scope};

use crate::convert::children::SeenChildren;
use crate::convert::is_member;
use crate::convert::scopes::ScopeNames;
use crate::convert::text::name_text;
use crate::model::{ApiError, ErrorCode, Plan, PlannedMove};

/// A plan for some supervisors, as if the member `without` had left.
#[derive(Default)]
pub(crate) struct Planning {
    supervisors: BTreeSet<Scope>,
    without: Option<NodeId>,
    unplanned: vec::IntoIter<(Scope, ChildId)>,
    planned: PartialPlan,
    paused: Vec<Scope>,
}

impl Planning {
    /// Begins a plan for `supervisor`, or else for all supervisors.
    ///
    /// # Errors
    ///
    /// Fails if the supervisor is unknown.
    pub(crate) fn new(
        children: &SeenChildren,
        scopes: &ScopeNames,
        supervisor: Option<&str>,
        without: Option<NodeId>,
    ) -> Result<Self, ApiError> {
        let supervisors: BTreeSet<_> = match supervisor {
            Some(name) => [scopes.supervisor(children.supervisors(), name)?].into(),
            None => children.supervisors().chain(scopes.supervisors()).collect(),
        };
        let keys = children.iter().map(|(scope, view)| (scope, view.id));
        let keys = Vec::from_iter(keys.filter(|(scope, _)| supervisors.contains(scope)));
        Ok(Self { supervisors, without, unplanned: keys.into_iter(), ..Self::default() })
    }

    /// Plans the next children. Returns whether all are planned.
    ///
    /// # Errors
    ///
    /// Fails if `without` is not a member.
    pub(crate) fn step(&mut self, machine: &Node) -> Result<bool, ApiError> {
        let without = self.without.as_ref();
        if let Some(node) = without.filter(|node| !is_member(machine, node)) {
            return Err(ApiError::new(ErrorCode::NotFound, format!("{node} is not a member")));
        }
        machine.continue_plan(&mut self.planned, &mut self.unplanned, without);
        let supervisors = self.supervisors.iter().copied();
        self.paused = supervisors.filter(|scope| machine.are_moves_paused(*scope)).collect();
        Ok(self.unplanned.as_slice().is_empty())
    }

    pub(crate) fn finish(self, children: &SeenChildren, scopes: &ScopeNames) -> Plan {
        let moves = self.planned.moves.iter().map(|planned| {
            let view = children.get(planned.scope, planned.child);
            PlannedMove {
                child: planned.child.to_string(),
                name: view.and_then(|view| view.name.as_ref()).map(name_text),
                supervisor: scopes.name(planned.scope),
                from: planned.from.to_string(),
                to: planned.to.to_string(),
            }
        });
        let moving = BTreeSet::from_iter(self.planned.moves.iter().map(|it| (it.scope, it.child)));
        let staying = children.iter().filter(|(scope, view)| {
            view.process.as_ref().is_some_and(|it| Some(it.node()) == self.without.as_ref())
                && self.supervisors.contains(scope)
                && !moving.contains(&(*scope, view.id))
        });
        let mut paused = Vec::from_iter(self.paused.iter().map(|scope| scopes.name(*scope)));
        paused.sort_unstable();
        Plan { paused, moves: moves.collect(), staying: staying.count() }
    }
}
