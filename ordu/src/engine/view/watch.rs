//! Lets a tool follow the children at a cost that depends only on how many of them change.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use ordu_core::{ChildId, ChildView, Scope};

use crate::engine::view::View;
use crate::util::locks::{lock, write};

/// The children that have changed since a reader last looked.
pub(crate) type ChangedChildren = Mutex<BTreeSet<(Scope, ChildId)>>;

/// How many children a reader copies before it lets the state machine write again.
const PAGE: usize = 512;

impl View {
    /// Returns a set to which each child is added when it changes. It begins with all children.
    pub(crate) fn watch_children(&self) -> Arc<ChangedChildren> {
        let changed = Arc::default();
        let mut tables = write(&self.tables);
        tables.watches.retain(|watch| 0 < watch.strong_count());
        tables.watches.push(Arc::downgrade(&changed));
        let scopes = tables.scopes.iter();
        let all = scopes.flat_map(|(scope, view)| view.children.ids().map(|id| (*scope, id)));
        let all = Vec::from_iter(all);
        drop(tables);
        let mut all = BTreeSet::from_iter(all);
        lock(&changed).append(&mut all);
        changed
    }

    /// Empties `changed`, and returns its children as they are now. An ended one has no view.
    pub(crate) fn take_changed(
        &self,
        changed: &ChangedChildren,
    ) -> Vec<(Scope, ChildId, Option<ChildView>)> {
        let keys = std::mem::take(&mut *lock(changed));
        let mut children = Vec::with_capacity(keys.len());
        for page in Vec::from_iter(keys).chunks(PAGE) {
            let tables = self.read();
            let current = |&(scope, id)| (scope, id, tables.scope(scope).children.get(id));
            children.extend(page.iter().map(current));
        }
        children
    }
}
