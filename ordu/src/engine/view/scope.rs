//! The part of the view that belongs to one scope.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ordu_core::internal::Map;
use ordu_core::{Blob, Holder, MemberId, Name, ProcessId};

use crate::engine::view::children::Children;

/// The registry, the supervisor and the namespace of groups that belong to one scope.
#[derive(Debug, Default)]
pub(crate) struct ScopeView {
    pub(crate) names: BTreeSet<Name>,
    pub(crate) names_by_process: NamesByProcess,
    pub(crate) metadata: BTreeMap<Name, Blob>,
    pub(crate) children: Children,
    /// The members of each group, with their metadata. No group is empty.
    pub(crate) groups: BTreeMap<Name, BTreeMap<ProcessId, Blob>>,
    pub(crate) groups_by_process: NamesByProcess,
}

/// An index of names by their holder, or of groups by their members. Each entry contains the number
/// of a process and a name. `None` sorts before all names, and only marks the start of a range.
///
/// A separate set for each member takes less memory, and comparisons only read numbers and names.
#[derive(Debug, Default)]
pub(crate) struct NamesByProcess(Map<MemberId, BTreeSet<(u64, Option<Name>)>>);

/// A part of a registry: the names that start with `prefix` and come after `after`.
#[derive(Clone, Debug, Default)]
pub(crate) struct RegistryPart {
    pub(crate) prefix: Vec<u8>,
    pub(crate) after: Option<Vec<u8>>,
}

impl ScopeView {
    pub(crate) fn is_empty(&self) -> bool {
        let Self { names, metadata, children, groups, .. } = self;
        names.is_empty() && metadata.is_empty() && children.is_empty() && groups.is_empty()
    }

    /// Changes the holder of a name from `before` to `after`. Takes O(log n) time for n names.
    pub(crate) fn set_holder(
        &mut self,
        name: &Name,
        before: Option<&Holder>,
        after: Option<&Holder>,
    ) {
        if let Some(holder) = before {
            self.names_by_process.remove(&holder.process, name);
        }
        match after {
            Some(holder) => {
                self.names_by_process.insert(&holder.process, name);
                self.names.insert(name.clone());
            }
            None => drop(self.names.remove(name)),
        }
    }

    /// Adds `process` to a group, or replaces its metadata. Removes the process from the group if
    /// `metadata` is `None`.
    pub(crate) fn set_membership(
        &mut self,
        group: Name,
        process: ProcessId,
        metadata: Option<Blob>,
    ) {
        if metadata.is_some() {
            self.groups_by_process.insert(&process, &group);
        } else {
            self.groups_by_process.remove(&process, &group);
        }
        let members = self.groups.entry(group.clone()).or_default();
        set(members, process, metadata);
        if members.is_empty() {
            self.groups.remove(&group);
        }
    }

    /// Iterates over the names in a part of the registry, in order. Takes O(log n) time for n
    /// names, and O(1) for each returned name.
    pub(crate) fn part(&self, part: &RegistryPart) -> impl Iterator<Item = &Name> {
        let prefix = part.prefix.as_slice();
        let from = match part.after.as_deref() {
            Some(after) if prefix <= after => Bound::Excluded(after),
            Some(_) | None => Bound::Included(prefix),
        };
        let names = self.names.range::<[u8], _>((from, Bound::Unbounded));
        names.take_while(move |name| name.as_bytes().starts_with(prefix))
    }
}

impl NamesByProcess {
    fn insert(&mut self, process: &ProcessId, name: &Name) {
        let names = self.0.get_or_default(process.member_id.clone());
        names.insert((process.number, Some(name.clone())));
    }

    fn remove(&mut self, process: &ProcessId, name: &Name) {
        let Some(names) = self.0.get_mut(&process.member_id) else { return };
        names.remove(&(process.number, Some(name.clone())));
        if names.is_empty() {
            self.0.remove(&process.member_id);
        }
    }

    /// Iterates in order. Takes O(log n) time for n names, and O(1) for each returned name.
    pub(crate) fn of(&self, process: &ProcessId) -> impl Iterator<Item = &Name> {
        let number = process.number;
        let names = self.0.get(&process.member_id).into_iter();
        let names = names.flat_map(move |names| names.range((number, None)..));
        names.take_while(move |(holder, _)| *holder == number).filter_map(|(_, name)| name.as_ref())
    }
}

pub(crate) fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => drop(map.insert(key, value)),
        None => drop(map.remove(&key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::{holder, process};

    #[test]
    fn part_contains_exactly_the_matching_names() {
        let texts = ["a", "b", "b/", "b/1", "b/10", "b/2", "b0", "ba", "c", "\u{fffd}"];
        let mut view = ScopeView::default();
        for text in texts {
            view.set_holder(&Name::new(text).unwrap(), None, Some(&holder(1, "")));
        }
        let ends = ["", "a", "b", "b/", "b/1", "b/10", "b/3", "bb", "z", "\u{fffd}"];
        for prefix in ends {
            for after in ends.map(Some).into_iter().chain([None]) {
                let part = RegistryPart { prefix: prefix.into(), after: after.map(Vec::from) };
                let fits = |text: &&str| text.starts_with(prefix) && after < Some(*text);
                let found = view.part(&part).map(Name::to_string);
                assert!(found.eq(texts.into_iter().filter(fits)), "{prefix:?} {after:?}");
            }
        }
    }

    #[test]
    fn ended_memberships_leave_nothing_behind() {
        let mut view = ScopeView::default();
        let mut set = |group: &str, number, metadata| {
            view.set_membership(Name::new(group).unwrap(), process(number), metadata);
        };
        for (group, number) in [("b", 2), ("b", 1), ("a", 1), ("b", 2)] {
            set(group, number, Some(Blob::default()));
        }
        // Removing a membership that does not exist has no effect.
        for (group, number) in [("b", 2), ("b", 1), ("a", 1), ("a", 1), ("x", 9)] {
            set(group, number, None);
        }
        assert!(view.groups.is_empty() && view.groups_by_process.0.is_empty());
    }
}
