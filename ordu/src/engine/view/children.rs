//! The children of one supervisor. Each node lists all of them, so an entry must stay small.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ordu_core::{ChildId, ChildView, Name, ProcessId};

/// A kind and a parent, which many children share.
type Family = Arc<(String, Option<ChildId>)>;

#[derive(Debug, Default)]
pub(crate) struct Children {
    by_id: BTreeMap<ChildId, StoredChild>,
    /// The families that have a child, each with the number of its children.
    families: BTreeMap<Family, usize>,
    /// Each nested child, after its parent.
    nested: BTreeSet<(ChildId, ChildId)>,
    /// The kinds that have a child.
    by_kind: BTreeMap<String, ChildCounts>,
}

/// The children of one kind.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct ChildCounts {
    /// The children with a running process.
    pub running: usize,
    /// The children that start, move, wait for a restart, are stranded, or are in quarantine.
    pub waiting: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct StoredChild {
    family: Family,
    name: Option<Name>,
    process: Option<ProcessId>,
}

impl StoredChild {
    pub(crate) fn into_view(self, id: ChildId) -> ChildView {
        let mut view = ChildView::new(id, self.family.0.clone(), self.process);
        view.name = self.name;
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
        Some(self.by_id.get(&id)?.clone().into_view(id))
    }

    pub(crate) fn process(&self, id: ChildId) -> Option<ProcessId> {
        self.by_id.get(&id)?.process.clone()
    }

    pub(crate) fn name(&self, id: ChildId) -> Option<&Name> {
        self.by_id.get(&id)?.name.as_ref()
    }

    /// Returns the children, ordered by id. Unlike their views, these need no allocation each.
    pub(crate) fn copy(&self) -> Vec<(ChildId, StoredChild)> {
        self.by_id.iter().map(|(id, child)| (*id, child.clone())).collect()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = ChildId> {
        self.by_id.keys().copied()
    }

    /// Iterates over the nested children of `parent`, ordered by id.
    pub(crate) fn nested_in(&self, parent: ChildId) -> impl Iterator<Item = ChildView> {
        let bound = |byte| (parent, ChildId::from_bytes([byte; 16]));
        self.nested.range(bound(0)..=bound(u8::MAX)).filter_map(|(_, id)| self.get(*id))
    }

    pub(crate) fn by_kind(&self) -> &BTreeMap<String, ChildCounts> {
        &self.by_kind
    }

    pub(super) fn set(&mut self, id: ChildId, view: Option<ChildView>) {
        let Some(ChildView { kind, name, process, parent, .. }) = view else {
            return self.remove(id);
        };
        let family = (kind, parent);
        // Most changes are of the process alone.
        if let Some(child) = self.by_id.get_mut(&id).filter(|child| *child.family == family) {
            let counts = self.by_kind.get_mut(&family.0).expect("each family has counts");
            *counts.of(child) -= 1;
            (child.name, child.process) = (name, process);
            *counts.of(child) += 1;
            return;
        }
        self.remove(id);
        let known = self.families.get_key_value(&family).map(|(known, _)| Arc::clone(known));
        let family = known.unwrap_or_else(|| {
            self.by_kind.entry(family.0.clone()).or_default();
            Arc::new(family)
        });
        *self.families.entry(Arc::clone(&family)).or_default() += 1;
        let child = StoredChild { family, name, process };
        *self.by_kind.get_mut(&child.family.0).expect("each family has counts").of(&child) += 1;
        self.nested.extend(parent.map(|parent| (parent, id)));
        self.by_id.insert(id, child);
    }

    fn remove(&mut self, id: ChildId) {
        let Some(child) = self.by_id.remove(&id) else { return };
        let (kind, parent) = &*child.family;
        let counts = self.by_kind.get_mut(kind).expect("each family has counts");
        *counts.of(&child) -= 1;
        if *counts == ChildCounts::default() {
            self.by_kind.remove(kind);
        }
        if let Some(parent) = parent {
            self.nested.remove(&(*parent, id));
        }
        match self.families.get_mut(&child.family) {
            Some(count @ 2..) => *count -= 1,
            Some(_) | None => drop(self.families.remove(&child.family)),
        }
    }
}

impl ChildCounts {
    fn of(&mut self, child: &StoredChild) -> &mut usize {
        if child.process.is_some() { &mut self.running } else { &mut self.waiting }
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
            assert_eq!(children.nested_in(parent).count(), families);
            let waiting = children.by_kind().values().map(|counts| counts.waiting);
            assert_eq!(Vec::from_iter(waiting), vec![1; families]);
        }
    }
}
