//! The state of all children, collected from all journals that this node holds.

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use crate::spec::{Outcome, Rule};
use crate::supervisor::child::Child;
use crate::supervisor::loads::{ChildLocation, Loads};
use crate::types::{ChildId, ChildKey, Name, ProcessId, Scope, Set, Table, TableSecret};
use crate::wire::entry::SpecEntry;

/// The maximum number of merges that `merged_into` follows. Merges form a chain if child A was
/// merged into B, and B later into C. The chain can be a cycle, because the two sides of a network
/// split can merge two children in opposite directions.
const MERGES_MAX: usize = 16;

/// All children in the journals that this node holds.
///
/// Invariants:
///
/// * `unclaimed` contains the children that have a specification, have not ended, and have no claim
///   from a member that is up.
/// * `reserved` contains the names of the children that have a specification and have not ended.
/// * `ended` contains the children that have ended.
/// * `given_up` contains the children that have exceeded their restart budget on at least one node.
/// * `nested` contains a (parent, child) pair for each child that has a parent. The pair is removed
///   once the child has ended and its process has stopped.
/// * `loads` counts the children on each node, according to [`Child::location`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Children {
    /// The children are boxed, so that the table is small and cheap to resize.
    table: Table<ChildKey, Box<Child>>,
    pub(super) unclaimed: Set<ChildKey>,
    reserved: Table<(Scope, Name), Set<ChildKey>>,
    ended: Set<ChildKey>,
    given_up: Set<ChildKey>,
    nested: Set<(ChildKey, ChildKey)>,
    pub(crate) loads: Loads,
}

impl Children {
    pub(crate) fn new(secret: TableSecret) -> Self {
        Self {
            table: Table::new(secret),
            unclaimed: Set::new(),
            reserved: Table::new(secret),
            ended: Set::new(),
            given_up: Set::new(),
            nested: Set::new(),
            loads: Loads::default(),
        }
    }

    pub(crate) fn child(&self, key: &ChildKey) -> Option<&Child> {
        self.table.get(key).map(Box::as_ref)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ChildKey, &Child)> {
        self.table.iter().map(|(key, child)| (key, &**child))
    }

    /// Iterates over the children that have a specification and have not ended.
    pub(crate) fn active(&self) -> impl Iterator<Item = (&ChildKey, &Child)> {
        self.iter().filter(|(_, child)| child.active_spec().is_some())
    }

    pub(crate) fn audit(&self, rule: &Rule) -> Result<(), &'static str> {
        let mut again = Self::new(TableSecret::NONE);
        for (&key, child) in self.iter() {
            if child.shown != child.shown_process(rule) {
                return Err("the visible state of a child is outdated");
            }
            again.change(key, |known| *known = child.clone());
        }
        (again == *self).then_some(()).ok_or("an index of the children is wrong")
    }

    /// If the given child lost a name conflict and was merged into the winning child, returns the
    /// winner. If the winner was later merged too, returns the last winner in the chain.
    pub(crate) fn merged_into(&self, (scope, child): ChildKey) -> Option<ChildId> {
        let winner = |loser: &ChildId| {
            let end = self.child(&(scope, *loser))?.end.as_ref()?;
            let Outcome::MergedInto { winner } = end.outcome else { return None };
            Some(winner)
        };
        core::iter::successors(winner(&child), winner).take(MERGES_MAX).last()
    }

    pub(super) fn unclaimed_child(&self, key: &ChildKey) -> (&Child, &SpecEntry) {
        let child = self.child(key).expect("unclaimed children are known");
        (child, child.spec.as_ref().expect("unclaimed children have a specification"))
    }

    pub(crate) fn ended(&self) -> impl ExactSizeIterator<Item = (&ChildKey, &Child)> {
        self.indexed(&self.ended)
    }

    pub(crate) fn given_up(&self) -> impl ExactSizeIterator<Item = (&ChildKey, &Child)> {
        self.indexed(&self.given_up)
    }

    fn indexed<'a>(
        &'a self,
        index: &'a Set<ChildKey>,
    ) -> impl ExactSizeIterator<Item = (&'a ChildKey, &'a Child)> {
        let entry = |key| (key, self.child(key).expect("indexes contain only known children"));
        index.iter().map(entry)
    }

    /// Iterates over the children of `parent`. Skips ended children that no longer have a process.
    pub(crate) fn nested(&self, parent: &ChildKey) -> impl Iterator<Item = ChildKey> {
        let id = |byte| (parent.0, ChildId::from_bytes([byte; 16]));
        let nested = self.nested.range((*parent, id(0))..=(*parent, id(u8::MAX)));
        nested.map(|(_, key)| *key)
    }

    /// Iterates over the children that have `name` in their specification and have not ended. The
    /// result includes the children of all supervisors, whether they are running or not.
    pub(crate) fn reservers(&self, name: &(Scope, Name)) -> impl Iterator<Item = &ChildKey> {
        self.reserved.get(name).into_iter().flatten()
    }

    /// Sets the result that a lookup of the child `key` returns.
    pub(super) fn set_shown(&mut self, key: ChildKey, shown: Option<Option<ProcessId>>) {
        if shown.is_some() {
            // No index depends on `shown`, so bypass `Self::change`, which updates the indexes.
            self.table.get_or_default(&key).shown = shown;
        } else {
            // `Self::change` also removes the child if no journal has an entry for it.
            self.change(key, |child| child.shown = None);
        }
    }

    /// Changes the state of the child `key`, and updates the indexes.
    pub(crate) fn change<R>(&mut self, key: ChildKey, change: impl FnOnce(&mut Child) -> R) -> R {
        let child: &mut Child = self.table.get_or_default(&key);
        let before = Indexed::of(key, child);
        let result = change(child);
        child.parent = child.spec.as_ref().map_or(child.parent, |entry| entry.spec.parent);
        child.drop_ended_state();
        let has_no_entries = child.has_no_entries() && child.shown.is_none();
        let after = if has_no_entries { Indexed::default() } else { Indexed::of(key, child) };

        update(before.ended, after.ended, |key, is_in| self.ended.set(key, is_in));
        update(before.given_up, after.given_up, |key, is_in| self.given_up.set(key, is_in));
        update(before.unclaimed, after.unclaimed, |key, is_in| {
            self.unclaimed.set(key, is_in);
        });
        update(before.parent, after.parent, |parent, is_in| {
            self.nested.set((parent, key), is_in);
        });
        update(before.location, after.location, |place, is_in| self.loads.count(place, is_in));
        update(before.reserved, after.reserved, |name, is_in| {
            let children = self.reserved.get_or_default(&name);
            children.set(key, is_in);
            if children.is_empty() {
                self.reserved.remove(&name);
            }
        });
        if has_no_entries {
            self.table.remove(&key);
        }
        result
    }
}

#[derive(Default)]
struct Indexed {
    ended: Option<ChildKey>,
    given_up: Option<ChildKey>,
    unclaimed: Option<ChildKey>,
    reserved: Option<(Scope, Name)>,
    location: Option<ChildLocation>,
    parent: Option<ChildKey>,
}

impl Indexed {
    fn of(key: ChildKey, child: &Child) -> Self {
        let (is_active, is_claimed) = (child.active_spec().is_some(), child.is_claimed());
        let parent = child.parent.filter(|_| is_active || is_claimed);
        Self {
            ended: child.end.is_some().then_some(key),
            given_up: (!child.given_up.is_empty()).then_some(key),
            unclaimed: (is_active && !is_claimed).then_some(key),
            reserved: child.active_spec().and_then(|spec| spec.name.clone()),
            location: child.location(key.0),
            parent: parent.map(|parent| (key.0, parent)),
        }
    }
}

/// Replaces the index entry `before` with `after`, if they differ. `set(entry, true)` inserts an
/// entry, and `set(entry, false)` removes it.
fn update<T: PartialEq>(before: Option<T>, after: Option<T>, mut set: impl FnMut(T, bool)) {
    if before != after {
        before.into_iter().for_each(|entry| set(entry, false));
        after.into_iter().for_each(|entry| set(entry, true));
    }
}
