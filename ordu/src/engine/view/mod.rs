//! The node's local view of the cluster, which all threads can read.

mod children;
mod scope;
mod watch;

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex, RwLock, RwLockReadGuard, Weak};

use ordu_core::internal::Map;
use ordu_core::internal::routing::group_on;
use ordu_core::placement::Fitness;
use ordu_core::{
    Blob, ChildId, ChildView, DeletionReason, Holder, MemberId, MemberStatus, MemberView, Name,
    NodeId, ProcessId, Scope, ViewChange,
};
use papaya::{Equivalent, HashMap};
use tokio::sync::broadcast;

use crate::engine::view::scope::{ScopeView, set};
use crate::telemetry::events::Broadcast;
use crate::util::locks::{lock, read, write};

pub use crate::engine::view::children::ChildCounts;
pub(crate) use crate::engine::view::scope::RegistryPart;
pub(crate) use crate::engine::view::watch::ChangedChildren;

/// A presence that falls this many changes behind compares all members of its group instead.
const GROUP_CHANGES_MAX: usize = 64;

/// The names, children and members that users can read. Only the node's effects write to the view.
/// Lookups of names take no lock. All other reads share a lock with the writer.
///
/// The writer first applies a change to the maps, and then broadcasts the change. A reader
/// therefore misses no change if it first subscribes, then reads the version, and then reads the
/// names.
#[derive(Default)]
pub(crate) struct View {
    /// The default hasher has a random seed, which protects against names that are chosen to
    /// collide. The order of this map is never visible to users.
    names: HashMap<NameKey<Name>, StoredHolder>,
    /// The writer also holds this lock while it changes `names`. A query over many names therefore
    /// sees a consistent state, which is not older than the result of an earlier lookup.
    tables: RwLock<Tables>,
    pub(crate) name_changes: Broadcast<NameChange>,
    /// For each group with a presence on this node, announces the members that change.
    group_changes: Mutex<Map<(Scope, Name), broadcast::Sender<ProcessId>>>,
    /// The number of completed changes of any kind.
    changes: AtomicU64,
}

/// The part of the view that is read under a lock: all data except for the holders of names.
#[derive(Debug, Default)]
pub(crate) struct Tables {
    /// The number of changes of names so far.
    pub(crate) version: u64,
    scopes: Map<Scope, ScopeView>,
    pub(crate) members: Map<NodeId, MemberView>,
    /// The nodes that may be members; `None` allows all.
    pub(crate) member_list: Option<BTreeSet<NodeId>>,
    watches: Vec<Weak<ChangedChildren>>,
}

impl Tables {
    /// Returns the view of a scope, which is empty if the scope is unknown.
    pub(crate) fn scope(&self, scope: Scope) -> &ScopeView {
        static EMPTY: LazyLock<ScopeView> = LazyLock::new(ScopeView::default);
        self.scopes.get(&scope).unwrap_or(&EMPTY)
    }

    pub(crate) fn scopes(&self) -> impl Iterator<Item = &ScopeView> {
        self.scopes.values()
    }

    /// Changes the view of a scope. Empty scopes are removed.
    fn change(&mut self, scope: Scope, change: impl FnOnce(&mut ScopeView)) {
        let view = self.scopes.get_or_default(scope);
        change(view);
        if view.is_empty() {
            self.scopes.remove(&scope);
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct NameChange {
    /// The version of the tables after this change.
    pub(crate) version: u64,
    pub(crate) scope: Scope,
    pub(crate) name: Name,
    pub(crate) before: Option<Holder>,
    pub(crate) after: Option<Holder>,
    pub(crate) loss: Option<DeletionReason>,
}

/// A name in a registry. A lookup needs no allocation, because it borrows the name.
#[derive(Eq, PartialEq)]
pub(crate) struct NameKey<N> {
    pub(crate) scope: Scope,
    pub(crate) name: N,
}

impl Hash for NameKey<&[u8]> {
    /// Omits the length, which the last field does not need.
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.scope.hash(state);
        state.write(self.name);
    }
}

impl Hash for NameKey<Name> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        NameKey { scope: self.scope, name: self.name.as_bytes() }.hash(state);
    }
}

impl Equivalent<NameKey<Name>> for NameKey<&[u8]> {
    fn equivalent(&self, key: &NameKey<Name>) -> bool {
        self.name == key.name.as_bytes() && self.scope == key.scope
    }
}

/// The holder of a name, in 16 bytes unless it has a value.
enum StoredHolder {
    Plain(ProcessId),
    Any(Box<Holder>),
}

impl From<Holder> for StoredHolder {
    fn from(holder: Holder) -> Self {
        if holder == Holder::new(holder.process.clone(), Blob::default()) {
            Self::Plain(holder.process)
        } else {
            Self::Any(Box::new(holder))
        }
    }
}

impl StoredHolder {
    fn holder(&self) -> Holder {
        match self {
            Self::Plain(process) => Holder::new(process.clone(), Blob::default()),
            Self::Any(holder) => Holder::clone(holder),
        }
    }
}

/// Returns whether `member` has announced that no task runs on its runtime.
pub(crate) fn is_blocked(member: &MemberView) -> bool {
    member.fitness.iter().any(|(_, fitness)| fitness.is_blocked())
}

/// Returns whether `member` has been blocked for so long that it gives up its children of `kind`.
pub(crate) fn is_hung(member: &MemberView, kind: &str) -> bool {
    member.fitness_for(kind) == Some(Fitness::Hung)
}

impl View {
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Locks the tables for reading. The state machine is blocked at the next change until the
    /// guard is dropped.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Tables> {
        read(&self.tables)
    }

    /// Applies a change. Only the effects may call this, because they do so in order.
    pub(crate) fn apply(&self, change: ViewChange) {
        let mut tables = write(&self.tables);
        match change {
            ViewChange::Member { node, view } => drop(tables.members.set(node, view)),
            ViewChange::Name { scope, name, holder: after, loss } => {
                let names = self.names.pin();
                let key = NameKey { scope, name: name.clone() };
                let before = match after.clone() {
                    Some(holder) => names.insert(key, holder.into()),
                    None => names.remove(&key),
                };
                let before = before.map(StoredHolder::holder);
                let old = before.as_ref();
                let new = after.as_ref();
                tables.change(scope, |scope| scope.set_holder(&name, old, new));
                tables.version += 1;
                let version = tables.version;
                // The broadcast wakes the subscribers, which may read the view at once.
                drop(tables);
                let change = || NameChange { version, scope, name, before, after, loss };
                self.name_changes.send(change);
            }
            ViewChange::Child { scope, child, view, .. } => {
                tables.change(scope, |scope| scope.children.set(child, view));
                for watch in tables.watches.iter().filter_map(Weak::upgrade) {
                    lock(&watch).insert((scope, child));
                }
            }
            ViewChange::Group { scope, group, process, metadata } => {
                let name = group.clone();
                let member = process.clone();
                tables.change(scope, |scope| scope.set_membership(name, member, metadata));
                drop(tables);
                self.announce_member((scope, group), process);
            }
            ViewChange::Meta { scope, key, value } => {
                tables.change(scope, |scope| set(&mut scope.metadata, key, value));
            }
            ViewChange::MemberList { listed } => tables.member_list = listed,
        }
        self.changes.fetch_add(1, Ordering::Release);
    }

    /// Returns a receiver of the members of `group` that join, leave or get new metadata. Drop it
    /// before its own membership ends, because that change then removes an unused sender.
    pub(crate) fn watch_group(&self, group: &(Scope, Name)) -> broadcast::Receiver<ProcessId> {
        let new = || broadcast::Sender::new(GROUP_CHANGES_MAX);
        lock(&self.group_changes).get_or_insert_with(group.clone(), new).subscribe()
    }

    fn announce_member(&self, group: (Scope, Name), member: ProcessId) {
        let mut senders = lock(&self.group_changes);
        if senders.get(&group).is_some_and(|sender| sender.send(member).is_err()) {
            senders.remove(&group);
        }
    }

    pub(crate) fn holder(&self, scope: Scope, name: &[u8]) -> Option<Holder> {
        self.names.pin().get(&NameKey { scope, name }).map(StoredHolder::holder)
    }

    /// Returns the first `limit` names of a part of a registry with their holders, sorted by name.
    /// The result is a consistent snapshot.
    pub(crate) fn names(
        &self,
        scope: Scope,
        part: &RegistryPart,
        limit: usize,
    ) -> Vec<(Name, Holder)> {
        let tables = self.read();
        let names = self.names.pin();
        let entry = |name: &Name| {
            let holder = names.get(&NameKey { scope, name: name.as_bytes() });
            (name.clone(), holder.expect("names in the tables have holders").holder())
        };
        tables.scope(scope).part(part).take(limit).map(entry).collect()
    }

    pub(crate) fn child(&self, scope: Scope, child: ChildId) -> Option<ChildView> {
        self.read().scope(scope).children.get(child)
    }

    /// Returns a child of any supervisor.
    pub(crate) fn any_child(&self, child: ChildId) -> Option<ChildView> {
        self.read().scopes().find_map(|scope| scope.children.get(child))
    }

    pub(crate) fn process(&self, (scope, child): (Scope, ChildId)) -> Option<ProcessId> {
        self.read().scope(scope).children.process(child)
    }

    /// Returns the processes in `group` that run on the current incarnation of `node`.
    pub(crate) fn members_on(&self, node: &NodeId, scope: Scope, group: &Name) -> Vec<u64> {
        let tables = self.read();
        let Some(member) = tables.members.get(node) else { return Vec::new() };
        let member_id = MemberId::new(node.clone(), member.incarnation);
        group_on(tables.scope(scope).groups.get(group), &member_id)
    }

    /// Clears the view and ends all subscriptions, because the node has stopped. The version stays,
    /// so that slow subscribers skip the changes that are still buffered.
    pub(crate) fn close(&self) {
        self.name_changes.close();
        *lock(&self.group_changes) = Map::new();
        let mut tables = write(&self.tables);
        *tables = Tables { version: tables.version, ..Tables::default() };
        self.names.pin().clear();
        self.changes.fetch_add(1, Ordering::Release);
    }

    /// Returns whether `node` is a member, and has not begun to leave.
    pub(crate) fn is_staying(&self, node: &NodeId) -> bool {
        self.read().members.get(node).is_some_and(|member| member.status != MemberStatus::Leaving)
    }

    pub(crate) fn supervisors(&self) -> Vec<Scope> {
        let scopes = &self.read().scopes;
        scopes
            .iter()
            .filter(|(_, view)| !view.children.is_empty())
            .map(|(scope, _)| *scope)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::hint::spin_loop;

    use super::*;
    use crate::node::testing::{holder, process};

    fn shop() -> Scope {
        Scope::named("shop")
    }

    fn set(view: &View, text: &str, held_by: Option<u64>) {
        let name = Name::new(text).unwrap();
        let holder = held_by.map(|number| holder(number, "v"));
        view.apply(ViewChange::Name { scope: shop(), name, holder, loss: None });
    }

    fn names_of(view: &View, number: u64) -> Vec<String> {
        let tables = view.read();
        tables.scope(shop()).names_by_process.of(&process(number)).map(Name::to_string).collect()
    }

    #[test]
    fn holders_are_the_same_after_storing() {
        for holder in [holder(1, ""), holder(1, "v")] {
            assert_eq!(StoredHolder::from(holder.clone()).holder(), holder);
        }
        assert_eq!(size_of::<StoredHolder>(), 16);
    }

    #[test]
    fn moved_name_belongs_only_to_its_new_holder() {
        let view = View::default();
        for held_by in [Some(1), Some(2), Some(1), None, None] {
            set(&view, "x", held_by);
            for number in [1, 2] {
                assert_eq!(names_of(&view, number).len(), usize::from(held_by == Some(number)));
            }
            assert_eq!(view.read().scope(shop()).names.len(), usize::from(held_by.is_some()));
        }
        view.close();
        assert_eq!(view.read().version, 5, "buffered changes are not newer than the closed view");
    }

    #[test]
    fn stopped_child_stays_until_it_ends() {
        let view = View::default();
        let child = ChildId::from_bytes([7; 16]);
        let at = |process| Some(ChildView::new(child, "cart".into(), process));
        for shown in [at(Some(process(1))), at(None), None, None] {
            view.apply(ViewChange::Child { scope: shop(), child, view: shown.clone() });
            assert_eq!(view.read().scopes.is_empty(), shown.is_none());
            assert_eq!(view.child(shop(), child), shown);
        }
    }

    #[test]
    fn moving_name_always_has_a_holder() {
        let view = View::default();
        set(&view, "x", Some(0));
        std::thread::scope(|threads| {
            let writer =
                threads.spawn(|| (0..20_000).for_each(|number| set(&view, "x", Some(number % 3))));
            while !writer.is_finished() {
                assert!(view.holder(shop(), b"x").is_some());
                assert_eq!(view.read().scope(shop()).names.len(), 1);
            }
        });
    }

    #[test]
    fn queries_include_what_a_lookup_returned() {
        let view = View::default();
        let names = (0..50_000).map(|number| (number, format!("n/{number:06}")));
        std::thread::scope(|threads| {
            threads
                .spawn(|| names.clone().for_each(|(number, name)| set(&view, &name, Some(number))));
            for (number, name) in names.clone() {
                while view.holder(shop(), name.as_bytes()).is_none() {
                    spin_loop();
                }
                assert!(number < view.read().scope(shop()).names.len() as u64);
                assert_eq!(names_of(&view, number), [name]);
            }
        });
    }
}
