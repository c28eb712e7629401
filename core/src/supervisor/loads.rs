//! Counts the children on each node, for placement strategies.

use crate::types::{Blob, Map, NodeId, Scope};

/// Identifies the children that have the same supervisor and `ChildSpec::placement_key`. A
/// placement strategy can spread them over the members.
pub(crate) type PlacementGroup = (Scope, Blob);

/// The node and the `PlacementGroup` under which [`Loads`] counts a child.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct ChildLocation {
    /// The node that claims the child. For an unclaimed child, this is the node that the placement
    /// strategy has chosen.
    pub(crate) node: NodeId,
    pub(crate) group: Option<PlacementGroup>,
}

/// The number of children on each node, in total and for each `PlacementGroup`.
///
/// Invariant: no count is 0.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Loads(Map<(Option<PlacementGroup>, NodeId), usize>);

impl Loads {
    /// Returns the number of children on `node`. If `group` is given, counts only that group.
    pub(crate) fn on(&self, node: &NodeId, group: Option<&PlacementGroup>) -> usize {
        self.0.get(&(group.cloned(), node.clone())).copied().unwrap_or(0)
    }

    /// Adds `child` to the counts, or removes it if `is_in` is `false`.
    pub(crate) fn count(&mut self, child: ChildLocation, is_in: bool) {
        let ChildLocation { node, group } = child;
        for group in [None].into_iter().chain(group.map(Some)) {
            let key = (group, node.clone());
            let count = self.0.get_or_default(key.clone());
            let fewer = || count.checked_sub(1).expect("removed children were counted before");
            *count = if is_in { *count + 1 } else { fewer() };
            if *count == 0 {
                self.0.remove(&key);
            }
        }
    }
}
