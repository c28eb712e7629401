//! Tells whether a method has reached all nodes, during a deploy that adds it.
//!
//! Calls are not routed by their method. Otherwise the first node of a new release would attract
//! all children and shards whose new method somebody calls.

use ordu_core::{MemberStatus, MemberView, NodeId};

use crate::node::Node;
use crate::telemetry::observer::{Fact, Watch};

/// Returns whether a member runs children of `kind`, and all such members have `method`.
pub(crate) fn is_deployed(node: &Node, kind: &str, method: &str) -> bool {
    let answers = answers(node, kind, method);
    let is_deployed = !answers.is_empty() && answers.iter().all(|(_, has_method)| *has_method);
    node.observer().map_or(is_deployed, |observer| observer.read_deployment(is_deployed))
}

/// Tells a simulation if the call of `watch` could reach a member without its method. That reveals
/// the mistake in every run, and not only when the receiver happens to be on such a member.
pub(crate) fn check_call(node: &Node, watch: &Watch, kind: &str, method: &str) {
    let lacking = answers(node, kind, method).into_iter().find(|(_, has_method)| !has_method);
    if let Some((member, _)) = lacking {
        watch.note(|| Fact::TooEarly(member));
    }
}

/// Leaves out the members that are down. They run nothing, and a dead one may stay listed for long.
fn answers(node: &Node, kind: &str, method: &str) -> Vec<(NodeId, bool)> {
    let answer =
        |member: &MemberView| Some((member.node.clone(), member.has_method(kind, method)?));
    let members = &node.view().read().members;
    members
        .values()
        .filter(|member| member.status != MemberStatus::Down)
        .filter_map(answer)
        .collect()
}
