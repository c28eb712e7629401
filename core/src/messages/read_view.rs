//! What a node knows about the cluster, for callers that look up processes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::api::{ChildView, Holder, MemberView, Target, ViewChange};
use crate::messages::routing::{PeerStatus, group_by_node, group_on};
use crate::types::{Blob, ChildId, MemberId, MemberKey, Name, NodeId, ProcessId, Scope};
use crate::wire::entry::DeletionReason;

/// The members, names, children and groups that one node sees. The view is built by applying all
/// [view changes](crate::Output::View) of the node.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ReadView {
    /// The members.
    pub members: BTreeMap<NodeId, MemberView>,
    /// The process that holds each registered name.
    pub names: BTreeMap<(Scope, Name), Holder>,
    /// For each name, why the previous holder lost the name. The view of a driver keeps none.
    pub losses: BTreeMap<(Scope, Name), DeletionReason>,
    /// The children that have not ended.
    pub children: BTreeMap<(Scope, ChildId), ChildView>,
    /// The processes in each group, each with its metadata for that group. No group is empty.
    pub groups: BTreeMap<(Scope, Name), BTreeMap<ProcessId, Blob>>,
    /// The metadata of registries.
    pub metadata: BTreeMap<(Scope, Name), Blob>,
    /// The nodes that are allowed to be members, or `None` if all are allowed.
    pub member_list: Option<BTreeSet<NodeId>>,
}

impl ReadView {
    /// Applies a change. Takes O(log n) time for n entries.
    // `inline` defers code generation to the calling crate. Programs that do not use `ReadView`
    // therefore do not compile the code for its B-trees.
    #[inline]
    pub fn handle(&mut self, change: ViewChange) {
        match change {
            ViewChange::Member { node, view } => set(&mut self.members, node, view),
            ViewChange::Name { scope, name, holder, loss } => {
                if let Some(loss) = loss {
                    self.losses.insert((scope, name.clone()), loss);
                }
                set(&mut self.names, (scope, name), holder);
            }
            ViewChange::Child { scope, child, view } => {
                set(&mut self.children, (scope, child), view);
            }
            ViewChange::Group { scope, group, process, metadata } => {
                let group = (scope, group);
                let members = self.groups.entry(group.clone()).or_default();
                set(members, process, metadata);
                if members.is_empty() {
                    self.groups.remove(&group);
                }
            }
            ViewChange::Meta { scope, key, value } => set(&mut self.metadata, (scope, key), value),
            ViewChange::MemberList { listed } => self.member_list = listed,
        }
    }

    /// Returns the process that `target` refers to. Returns `None` for an unregistered name, and
    /// for a child that is not running. For a [`Target::Process`], the method does not check that
    /// the process exists.
    pub fn process(&self, target: &Target) -> Option<ProcessId> {
        match target {
            Target::Process(process) => Some(process.clone()),
            Target::Name(scope, name) => {
                let holder = self.names.get(&(*scope, name.clone()))?;
                Some(holder.process.clone())
            }
            Target::Child(scope, child) => self.children.get(&(*scope, *child))?.process.clone(),
        }
    }

    /// Returns the current incarnation of `node`, or `None` if the node is down or not a member.
    pub fn up(&self, node: &NodeId) -> Option<MemberKey> {
        self.peer_status(node).up_key(node)
    }

    pub(crate) fn peer_status(&self, node: &NodeId) -> PeerStatus {
        PeerStatus::of(self.members.get(node))
    }

    /// Returns how many processes of `group` run on each incarnation.
    #[inline]
    pub fn nodes_of_group(&self, group: &(Scope, Name)) -> BTreeMap<MemberId, usize> {
        let nodes = group_by_node(self.groups.get(group)).into_iter();
        nodes.map(|(member_id, numbers)| (member_id, numbers.len())).collect()
    }

    /// Returns the local ids of the processes in `group` that run on `member_id`.
    pub fn group_members(&self, group: &(Scope, Name), member_id: &MemberId) -> Vec<u64> {
        group_on(self.groups.get(group), member_id)
    }
}

/// Sets the value of `key`, or removes it if `value` is `None`.
fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => drop(map.insert(key, value)),
        None => drop(map.remove(&key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::MemberStatus;
    use crate::types::Incarnation;

    fn process(node: &str, number: u64) -> ProcessId {
        let incarnation = Incarnation { counter: 2, nonce: 1 };
        ProcessId { member_id: MemberId::new(NodeId::new(node).unwrap(), incarnation), number }
    }

    #[test]
    fn groups_exist_while_they_have_members() {
        let mut view = ReadView::default();
        let scope = Scope::named("rooms");
        let group = Name::new("lobby").unwrap();
        let set = |view: &mut ReadView, process, metadata: Option<&str>| {
            let group = group.clone();
            let metadata = metadata.map(Blob::from);
            view.handle(ViewChange::Group { scope, group, process, metadata });
        };
        for (node, number) in [("a", 1), ("b", 7), ("a", 2)] {
            set(&mut view, process(node, number), Some(""));
        }
        let key = (scope, group.clone());
        let [a, b] = ["a", "b"].map(|node| process(node, 1).member_id);
        assert_eq!(view.nodes_of_group(&key), BTreeMap::from([(a.clone(), 2), (b.clone(), 1)]));
        assert_eq!(view.group_members(&key, &a), [1_u64, 2]);
        assert_eq!(view.group_members(&key, &b), [7_u64]);
        for (node, number) in [("a", 1), ("b", 7), ("b", 7), ("a", 2)] {
            set(&mut view, process(node, number), None);
        }
        assert_eq!(view, ReadView::default());
    }

    #[test]
    fn child_without_a_process_is_no_target() {
        let mut view = ReadView::default();
        let scope = Scope::named("shop");
        let child = ChildId::from_bytes([7; 16]);
        assert_eq!(view.process(&Target::Child(scope, child)), None);
        for process in [Some(process("a", 1)), None] {
            let seen = Some(ChildView::new(child, "cart".into(), process.clone()));
            view.handle(ViewChange::Child { scope, child, view: seen });
            assert_eq!(view.process(&Target::Child(scope, child)), process);
        }
    }

    #[test]
    fn only_the_current_incarnation_is_up() {
        let mut view = ReadView::default();
        let member_id = process("a", 1).member_id;
        let node = member_id.node().clone();
        let is_refused =
            |view: &ReadView| view.peer_status(&node).admit(&process("a", 1), true).is_err();
        assert_eq!((view.up(&node), is_refused(&view)), (None, false));
        for (counter, status, is_up, is_superseded) in [
            (2, MemberStatus::Suspect, true, false),
            (2, MemberStatus::Down, false, false),
            (3, MemberStatus::Alive, false, true),
        ] {
            let incarnation = Incarnation { counter, nonce: 1 };
            let member = Some(MemberView::new(node.clone(), incarnation, status));
            view.handle(ViewChange::Member { node: node.clone(), view: member });
            assert_eq!(view.up(&node) == Some(member_id.key()), is_up);
            assert_eq!(is_refused(&view), is_superseded);
        }
    }
}
