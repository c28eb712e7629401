//! The location of a child, for handles that exist longer than the child's entry in the view.

use std::sync::{Arc, Mutex, OnceLock};

use ordu_core::{ChildId, ProcessId};

use crate::locks::lock;

/// The current process of a child, shared by the view and all handles of the child.
#[derive(Debug, Default)]
pub(crate) struct Location {
    /// The last process of the child that this node has seen.
    process: Mutex<Option<ProcessId>>,
    /// The child into which this child was merged, if any.
    winner: OnceLock<ChildId>,
    /// The location of the winner, once it is known.
    next: OnceLock<Arc<Self>>,
}

impl Location {
    pub(crate) fn set_process(&self, process: ProcessId) {
        *lock(&self.process) = Some(process);
    }

    pub(crate) fn process(&self) -> Option<ProcessId> {
        lock(&self.process).clone()
    }

    /// Records that this child was merged into `winner`. `next` is the location of the winner, if
    /// the view contains the winner. Later, the winner may be merged too, and leave the view.
    pub(crate) fn set_winner(&self, winner: ChildId, next: Option<Arc<Self>>) {
        // Setting the cells cannot fail, because a child leaves the view only once.
        if let Some(next) = next {
            let _ = self.next.set(next);
        }
        let _ = self.winner.set(winner);
    }

    /// Returns the child into which this child was merged, with its location. Calls `find` if the
    /// location is not known yet. Returns `None` if this child was not merged, or if `find` returns
    /// `None`.
    pub(crate) fn next(
        &self,
        find: impl FnOnce(ChildId) -> Option<Arc<Self>>,
    ) -> Option<(ChildId, Arc<Self>)> {
        let winner = *self.winner.get()?;
        let next = self.next.get().cloned().or_else(|| find(winner))?;
        Some((winner, Arc::clone(self.next.get_or_init(|| next))))
    }
}

impl Drop for Location {
    /// Frees a chain of merges in a loop, because recursion would overflow the stack.
    fn drop(&mut self) {
        let mut next = self.next.take();
        while let Some(mut location) = next.and_then(Arc::into_inner) {
            next = location.next.take();
        }
    }
}

#[cfg(test)]
mod tests {
    use ordu_core::{ChildView, Scope, ViewChange};

    use super::*;
    use crate::testing::{process, test_node};

    #[test]
    fn handle_of_merged_child_refers_to_the_winner() {
        let node = test_node(1).node;
        let (scope, [a, b, c]) = (Scope::named("default"), [1, 2, 3].map(|of| [of; 16]));
        let apply = |child, process: Option<ProcessId>, merged_into: Option<[u8; 16]>| {
            let (child, merged_into) =
                (ChildId::from_bytes(child), merged_into.map(ChildId::from_bytes));
            let view = process.map(|of| ChildView::new(child, "cart".into(), Some(of)));
            node.shared.view.apply(ViewChange::Child { scope, child, view, merged_into });
        };
        apply(a, Some(process(1)), None);
        let handle = node.supervisor("default").child(ChildId::from_bytes(a)).unwrap();
        apply(a, Some(process(2)), None);
        assert_eq!(handle.process(), process(2));

        // The end of the loser can become visible before the winner does.
        apply(a, None, Some(b));
        assert_eq!((handle.id(), handle.process()), (ChildId::from_bytes(a), process(2)));
        apply(b, Some(process(3)), None);
        assert_eq!((handle.id(), handle.process()), (ChildId::from_bytes(b), process(3)));
        apply(b, None, Some(c));
        apply(c, Some(process(4)), None);
        apply(c, None, None);
        assert_eq!((handle.id(), handle.process()), (ChildId::from_bytes(b), process(3)));
    }

    #[test]
    fn long_chain_of_merges_is_freed() {
        let mut first = Arc::new(Location::default());
        for _ in 0..200_000 {
            let loser = Arc::new(Location::default());
            loser.set_winner(ChildId::from_bytes([1; 16]), Some(first));
            first = loser;
        }
        drop(first);
    }

    #[test]
    fn unused_handle_follows_all_merges() {
        let node = test_node(1).node;
        let (scope, children) = (Scope::named("default"), [1, 2, 3].map(|of| [of; 16]));
        let children = children.map(ChildId::from_bytes);
        let apply = |child, view, merged_into| {
            node.shared.view.apply(ViewChange::Child { scope, child, view, merged_into });
        };
        for (number, child) in (1..).zip(children) {
            apply(child, Some(ChildView::new(child, "cart".into(), Some(process(number)))), None);
        }
        let handle = node.supervisor("default").child(children[0]).unwrap();
        apply(children[0], None, Some(children[1]));
        apply(children[1], None, Some(children[2]));
        assert_eq!((handle.id(), handle.process()), (children[2], process(3)));
    }
}
