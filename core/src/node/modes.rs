//! Keeps the modes of supervisors consistent while only some members declare them, as during a
//! rolling deploy.

use alloc::format;
use alloc::string::String;

use crate::node::Node;
use crate::node::cluster::Cluster;
use crate::quorum::{Mode, SharedSettings};
use crate::types::{Namespace, NodeId, Scope};
use crate::wire::entry::MemberEntry;

/// Returns the mode for a new child of the supervisor `scope`. A node that does not declare the
/// supervisor follows the members that do, so that it cannot create an exclusive child without a
/// lease, for example.
pub(super) fn mode_of_new_child(cluster: &Cluster<'_>, scope: Scope) -> Mode {
    let own = cluster.config.declared_mode(scope);
    // Members that are down count too: a node that is cut off sees all others so.
    let mut entries = cluster.membership.table().entries();
    let declared = |entry: &MemberEntry| entry.settings.declared_mode(scope);
    let of_others = || mode_of_others(cluster, scope).or_else(|| entries.find_map(declared));
    own.or_else(of_others).unwrap_or_default()
}

impl Node {
    /// Returns whether `scope` may be a typo for a supervisor with a stricter mode. The supervisor
    /// `default` needs no declaration, and neither does any other in a cluster without such modes.
    pub(crate) fn is_unknown_supervisor(&self, scope: Scope) -> bool {
        if self.config.modes.contains_key(&scope) || scope == Scope::named("default") {
            return false;
        }
        // They include the entry of this node, once it is ready.
        let entries = || self.membership.table().entries();
        let declares = |entry: &MemberEntry| {
            let mut supervisors =
                entry.namespaces.iter().filter(|it| it.0 == Namespace::Supervisor);
            entry.settings.declared_mode(scope).is_some()
                || supervisors.any(|(_, name)| Scope::named(name) == scope)
        };
        self.is_ready()
            && entries().any(|entry| !entry.settings.modes.is_empty())
            && !entries().any(declares)
    }
}

/// Returns why this node must not become active in the cluster whose state it has just copied.
///
/// The handshake cannot catch every mismatch. A seed that does not declare a supervisor admits
/// nodes that disagree about its mode, and children can exist under a supervisor that no member
/// declares. If a rolling deploy continued despite such a mismatch, it would end with no node able
/// to run these children.
pub(super) fn disagreement(cluster: &Cluster<'_>) -> Option<String> {
    let config = cluster.config;
    let own = config.shared_settings();
    let epoch = |settings: &SharedSettings| settings.voter_set.as_ref().map(|set| set.epoch);
    for (node, theirs) in settings_of_others(cluster) {
        if let Some((scope, mode)) = own.other_mode(theirs) {
            let declaration = config.describe_mode(scope);
            return Some(format!("node {node} has the mode {mode:?} where {declaration}"));
        }
        // Compare only within one epoch, because member entries are not updated when voters change.
        if epoch(&own) == epoch(theirs) && !own.agree_on_voters(theirs) {
            return Some(format!("node {node} has other voters or leases than this node"));
        }
    }
    let mut added = own.modes.iter().filter(|(scope, _)| mode_of_others(cluster, *scope).is_none());
    added.find_map(|&(scope, declared)| {
        let children = cluster.children.active().filter(|(key, _)| key.0 == scope);
        let mut modes = children.filter_map(|(_, child)| Some(child.generations.current()?.mode()));
        let mode = modes.find(|mode| *mode != declared)?;
        Some(format!(
            "{}, but it has children in the mode {mode:?}; terminate them first, or give the \
             supervisor a new name",
            config.describe_mode(scope)
        ))
    })
}

fn mode_of_others(cluster: &Cluster<'_>, scope: Scope) -> Option<Mode> {
    settings_of_others(cluster).find_map(|(_, settings)| settings.declared_mode(scope))
}

fn settings_of_others<'a>(
    cluster: &Cluster<'a>,
) -> impl Iterator<Item = (&'a NodeId, &'a SharedSettings)> {
    let others = cluster.membership.live().filter(|(node, _)| **node != cluster.config.id);
    others.map(|(node, entry)| (node, &entry.settings))
}
