//! What `ensure` has found out about running children, so that it need not ask again.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use ordu_core::internal::NodeInternals as _;
use ordu_core::{ChildId, ChildSpec, Name, Scope, StartedChild, ViewChange};
use papaya::HashMap;

use crate::engine::mail::Mail;
use crate::engine::view::{NameKey, View};
use crate::instance::Instance;
use crate::node::Node;

/// A running child, and the state machine's reply to a start that asks for it.
pub(crate) struct Found {
    pub(crate) spec: Arc<ChildSpec>,
    pub(crate) started: Arc<StartedChild>,
    /// The process, if it is on this node.
    pub(crate) local: Option<Weak<Instance>>,
    member_changes: u64,
}

/// Holds at most one entry for each named child. Lookups take no lock.
///
/// Only the thread that runs the state machine may write, so that no entry outlives a change.
#[derive(Default)]
pub(crate) struct FoundChildren {
    by_name: HashMap<NameKey<Name>, Found>,
    /// A change of a member outdates all entries, because the reply also tells that a second member
    /// has the specification.
    member_changes: AtomicU64,
}

impl FoundChildren {
    pub(crate) fn read<T>(
        &self,
        scope: Scope,
        name: &Name,
        read: impl FnOnce(&Found) -> Option<T>,
    ) -> Option<T> {
        let member_changes = self.member_changes.load(Ordering::Acquire);
        let entries = self.by_name.pin();
        let found = entries.get(&NameKey { scope, name: name.as_bytes() });
        read(found.filter(|found| found.member_changes == member_changes)?)
    }

    /// Outdates what `change` concerns. Call this before `view` has the change.
    pub(crate) fn handle_change(&self, view: &View, change: &ViewChange) {
        if let ViewChange::Member { .. } = change {
            self.member_changes.fetch_add(1, Ordering::Release);
        } else if let ViewChange::Child { scope, child, .. } = *change
            && !self.by_name.is_empty()
            && let Some(name) = view.read().scope(scope).children.name(child)
        {
            self.by_name.pin().remove(&NameKey { scope, name: name.as_bytes() });
        }
    }

    pub(crate) fn clear(&self) {
        self.by_name.pin().clear();
    }
}

impl Node {
    /// Lets later calls of `ensure` find `child` without the state machine, if it still runs.
    pub(crate) fn remember_child(&self, scope: Scope, child: ChildId) {
        let node = self.clone();
        self.engine().submit(Mail::Inspect(Box::new(move |machine| {
            let Some((spec, started)) = machine.found(scope, child) else { return };
            let Some(name) = spec.name.clone() else { return };
            let is_local = Some(&started.process.member_id) == machine.member_id();
            let instance = || node.processes().get(started.process.number);
            let found = Found {
                local: is_local.then(|| instance().as_ref().map_or_else(Weak::new, Arc::downgrade)),
                spec: Arc::new(spec),
                started: Arc::new(started),
                member_changes: node.found().member_changes.load(Ordering::Acquire),
            };
            node.found().by_name.pin().insert(NameKey { scope, name }, found);
        })));
    }
}
