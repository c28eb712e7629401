//! Detects a request that would wait for the end of the very process that waits for the request.
//!
//! A process stops between two methods. If a method awaited its own end, it would hang until it is
//! cut off, and lose its state. Such a request is carried out, and returns at once.

use std::iter::successors;

use ordu_core::{ChildId, MemberId, NodeId, Scope};

use crate::instance::current::{PathEntry, current_path, entry};
use crate::instance::usage::polled_process;
use crate::node::Node;

/// Returns the processes that cannot stop until the current task goes on.
fn waiting_processes(node: &Node) -> Vec<PathEntry> {
    let is_function = |(key, number): &PathEntry| {
        let instance = node.processes().get(*number).filter(|_| *key == node.identity().key());
        instance.is_some_and(|instance| instance.is_function())
    };
    let path = current_path(node.runtime().now());
    path.unwrap_or_else(|| Vec::from_iter(polled_process().filter(is_function)))
}

/// Returns whether the process of `child` waits for the current task.
pub(crate) fn is_waiting(node: &Node, child: (Scope, ChildId)) -> bool {
    let process = node.view().process(child).as_ref().map(entry);
    // The view has no process until the start has ended.
    let is_local = |(key, number): PathEntry| {
        let instance = node.processes().get(number).filter(|_| key == node.identity().key());
        instance.is_some_and(|instance| instance.child() == Some(child))
    };
    waiting_processes(node).into_iter().any(|waiting| Some(waiting) == process || is_local(waiting))
}

/// Like [`is_waiting`], but a nested child on this node counts too, because it stops first.
pub(crate) fn is_waiting_with_nested(node: &Node, (scope, child): (Scope, ChildId)) -> bool {
    let is_below = |(key, number): PathEntry| {
        let instance = node.processes().get(number).filter(|_| key == node.identity().key());
        let own = instance.and_then(|it| it.child()).filter(|(own, _)| *own == scope);
        let tables = node.view().read();
        let children = &tables.scope(scope).children;
        let ancestors = successors(own.map(|(_, id)| id), |id| children.get(*id)?.parent);
        // Only a faulty member can nest children in a cycle.
        ancestors.take(children.len() + 1).any(|id| id == child)
    };
    is_waiting(node, (scope, child)) || waiting_processes(node).into_iter().any(is_below)
}

/// Returns whether a process on the node `member` waits for the current task.
pub(crate) fn is_waiting_on(node: &Node, member: &NodeId) -> bool {
    let incarnation = node.view().read().members.get(member).map(|view| view.incarnation);
    let key = incarnation.map(|incarnation| MemberId::new(member.clone(), incarnation).key());
    waiting_processes(node).iter().any(|(own, _)| Some(*own) == key)
}
