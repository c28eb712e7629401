//! Tells the names and groups that were given to a child from those that its process has taken for
//! itself. `node/given.rs` explains how the former pass from one process to the next.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;

use crate::effect::Effect;
use crate::registry::{LocalProcess, Registry};
use crate::replication::Replication;
use crate::types::{Blob, MemberId, Name, Scope};
use crate::wire::entry::Key;

/// How a process holds a name or a group of its child.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Given {
    /// See [`NameEntry::is_inherited`](crate::wire::entry::NameEntry::is_inherited).
    pub(crate) is_inherited: bool,
    /// Whether the process got it without a request, so that one request for it still succeeds. A
    /// program may register the name again after each restart.
    pub(crate) is_unrequested: bool,
}

impl LocalProcess {
    pub(super) fn given(&self, key: &Key) -> Option<Given> {
        // Most processes have nothing given, and are spared the encoding.
        if self.given.is_empty() { None } else { self.given.get(&key.listing()).copied() }
    }

    /// Returns whether the process has `name` from its child, and was not asked to register it yet.
    pub(super) fn may_register_given(&mut self, (scope, name): &(Scope, Name)) -> bool {
        !self.given.is_empty()
            && self
                .given
                .get_mut(&Key::Name(*scope, name.clone()).listing())
                .is_some_and(|given| mem::take(&mut given.is_unrequested))
    }
}

impl Registry {
    /// Returns how the process `number` holds `key`, if that belongs to its child.
    pub(crate) fn given(&self, number: u64, key: &Key) -> Option<Given> {
        self.processes.get(&number)?.given(key)
    }

    /// Returns the listings of all that the process `number` holds for its child.
    pub(crate) fn given_listings(&self, number: u64) -> Vec<Blob> {
        self.processes.get(&number).into_iter().flat_map(|it| it.given.keys().cloned()).collect()
    }

    /// Returns whether the names and groups of the process `number` can still change.
    pub(crate) fn can_change_names(&self, number: u64) -> bool {
        self.processes.get(&number).is_some_and(|local| !local.is_frozen && !local.is_kept)
    }

    /// Records that `key`, which the process `number` has got on request, belongs to its child.
    pub(crate) fn mark_given(&mut self, number: u64, key: &Key) {
        if let Some(local) = self.processes.get_mut(&number) {
            local.given.insert(key.listing(), Given::default());
        }
    }

    /// Lets the process `number` hold `key` for its child, or updates the entry.
    pub(crate) fn give(
        &mut self,
        (me, number): (&MemberId, u64),
        (key, value): (Key, Blob),
        is_inherited: bool,
        journals: &Replication,
        effects: &mut VecDeque<Effect>,
    ) {
        let Some(local) = self.processes.get(&number) else { return };
        let is_held =
            matches!(&key, Key::Name(scope, name) if local.names.contains(&(*scope, name.clone())));
        if !is_held && !self.free_entry(me, &key, journals) {
            return;
        }
        let local = self.processes.get_mut(&number).expect("the process was just found");
        let is_unrequested = local.given(&key).map_or(!is_held, |given| given.is_unrequested);
        local.given.insert(key.listing(), Given { is_inherited, is_unrequested });
        if let Key::Name(scope, name) = key {
            local.names.insert((scope, name.clone()));
            effects.push_back(local.put_name(scope, name, value));
        } else if let Key::Group(scope, group, _) = &key {
            local.groups.insert((*scope, group.clone()));
            effects.push_back(Effect::put(&key, &value));
        }
    }
}
