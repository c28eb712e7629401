//! The members that readers of each node see.

use std::collections::BTreeMap;

use ordu_core::{Incarnation, NodeId, Output, ViewChange};

use crate::invariants::{NodeContext, PerIncarnation};

/// For each node, the incarnation of every member in its current view.
#[derive(Default)]
pub(super) struct VisibleIncarnations(PerIncarnation<BTreeMap<NodeId, Incarnation>>);

impl VisibleIncarnations {
    pub(super) fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) {
        let Output::View(ViewChange::Member { node, view }) = output else { return };
        let members = self.0.of(context);
        match view {
            Some(view) => members.insert(node.clone(), view.incarnation),
            None => members.remove(node),
        };
    }

    pub(super) fn incarnation(&mut self, observer: &NodeId, node: &NodeId) -> Option<Incarnation> {
        self.0.last(observer)?.get(node).copied()
    }
}
