//! How long the descendants of a child may take to stop.

use alloc::vec::Vec;
use core::time::Duration;

use crate::supervisor::Children;
use crate::types::{ChildKey, Map};

/// Remembers the result for each descendant too. These are about to stop, and would otherwise each
/// visit all of their own descendants again.
#[derive(Clone, Debug, Default)]
pub(super) struct NestedGraces(Map<ChildKey, Duration>);

impl NestedGraces {
    /// Returns the largest sum of grace periods on a path down from `parent`, without its own.
    pub(super) fn below(&mut self, children: &Children, parent: ChildKey) -> Duration {
        if children.nested(&parent).next().is_none() {
            return Duration::ZERO;
        }
        // A chain can be deeper than the stack of a thread.
        let mut stack = Vec::from([(parent, false)]);
        while let Some((key, has_visited_nested)) = stack.pop() {
            if has_visited_nested {
                let through = |nested: ChildKey| {
                    let below = self.0.get(&nested).copied().unwrap_or_default();
                    Some(children.child(&nested)?.nested_grace().saturating_add(below))
                };
                let longest = children.nested(&key).filter_map(through).max();
                self.0.insert(key, longest.unwrap_or_default());
            } else if !self.0.contains_key(&key) {
                // This entry also ends a cycle, which only a faulty member can make.
                self.0.insert(key, Duration::ZERO);
                stack.push((key, true));
                stack.extend(children.nested(&key).map(|nested| (nested, false)));
            }
        }
        self.0.get(&parent).copied().unwrap_or_default()
    }
}
