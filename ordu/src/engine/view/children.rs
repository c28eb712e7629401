//! The children of one supervisor. Each node lists all of them, so an entry must stay small.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ordu_core::{ChildId, ChildView, Name, ProcessId};

/// A kind and a parent, which many children share.
type Family = Arc<(String, Option<ChildId>)>;

#[derive(Debug, Default)]
pub(crate) struct Children {
    by_id: BTreeMap<ChildId, StoredChild>,
    /// The families that have a child.
    families: BTreeSet<Family>,
}

#[derive(Debug)]
struct StoredChild {
    family: Family,
    name: Option<Name>,
    process: Option<ProcessId>,
}

impl StoredChild {
    fn view(&self, id: ChildId) -> ChildView {
        let mut view = ChildView::new(id, self.family.0.clone(), self.process.clone());
        view.name = self.name.clone();
        view.parent = self.family.1;
        view
    }
}

impl Children {
    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(crate) fn get(&self, id: ChildId) -> Option<ChildView> {
        Some(self.by_id.get(&id)?.view(id))
    }

    pub(crate) fn process(&self, id: ChildId) -> Option<ProcessId> {
        self.by_id.get(&id)?.process.clone()
    }

    /// Iterates over the children, ordered by id.
    pub(crate) fn views(&self) -> impl Iterator<Item = ChildView> {
        self.by_id.iter().map(|(id, child)| child.view(*id))
    }

    /// Iterates over the kind of each child, and whether the child runs.
    pub(crate) fn kinds(&self) -> impl Iterator<Item = (&str, bool)> {
        self.by_id.values().map(|child| (child.family.0.as_str(), child.process.is_some()))
    }

    pub(super) fn set(&mut self, id: ChildId, view: Option<ChildView>) {
        let before = match view {
            Some(ChildView { kind, name, process, parent, .. }) => {
                let family = (kind, parent);
                let family = self.families.get(&family).cloned().unwrap_or_else(|| {
                    let family = Arc::new(family);
                    self.families.insert(Arc::clone(&family));
                    family
                });
                self.by_id.insert(id, StoredChild { family, name, process })
            }
            None => self.by_id.remove(&id),
        };
        // The set has the other reference.
        if let Some(last) = before.filter(|before| Arc::strong_count(&before.family) == 2) {
            self.families.remove(&last.family);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn family_ends_with_its_last_child() {
        let mut children = Children::default();
        let [first, second, parent] = [1, 2, 3].map(|byte| ChildId::from_bytes([byte; 16]));
        for id in [first, first, second] {
            let mut view = ChildView::new(id, "cart".into(), None);
            view.name = Name::new("cart/7").ok();
            view.parent = Some(parent);
            children.set(id, Some(view.clone()));
            assert_eq!((children.get(id), children.families.len()), (Some(view), 1));
        }
        for (id, families) in [(first, 1), (second, 0)] {
            children.set(id, None);
            assert_eq!(children.families.len(), families);
        }
    }
}
