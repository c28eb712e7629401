//! Passes the names and groups of a moving child from its last process to its next one.
//!
//! ```text
//!   source                                            target
//!     │ the process ends, but its entries stay          │
//!     │──── journal: a marker for each, no claim ──────▶│ claims the child
//!     │                                                 │ copies the entries for the new process
//!     │◀─── journal: the new entries, the child runs ───│
//!     │ deletes its entries and markers                 │
//! ```
//!
//! The old entries are kept until the new ones exist, so no other process can take a name during
//! the move. The target reads them from its copy of the source's journal, so they need neither a
//! separate transfer nor a separate size limit. If the new process fails to start, its node keeps
//! the entries for the retry in the same way, and the source is free to leave.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::effect::Effect;
use crate::processes::Registry;
use crate::replication::Replication;
use crate::types::{Blob, ChildKey, Generation, MemberId};
use crate::wire::entry::{DeletionReason, Entry as _, KeptNameEntry, Key, NameEntry};

impl Registry {
    /// Keeps the names and groups of the ended process `number` for the next process of `child`.
    /// Returns the writes that announce them. `entry` is called only if there are any.
    pub(crate) fn keep(
        &mut self,
        child: ChildKey,
        number: u64,
        entry: impl FnOnce() -> KeptNameEntry,
    ) -> Vec<Effect> {
        let Some(local) = self.processes.get_mut(&number) else { return Vec::new() };
        // Do not keep names registered only by a failed start: no running child ever held them.
        let is_owner = local.has_started || local.inherited.is_some();
        if !is_owner || local.keys().next().is_none() {
            return Vec::new();
        }
        let entry = entry();
        local.is_kept = true;
        let earlier = self.kept.insert(child, (number, entry));
        assert!(earlier.is_none(), "each start releases the names that were kept for its child");
        local.keys().map(|key| Effect::put(&marker(child, &key), &entry)).collect()
    }

    /// Records that `member_id` keeps its entry `key` for `child`. `entry` is `None` if the member
    /// has withdrawn the offer or is down.
    pub(crate) fn handle_offer(
        &mut self,
        child: ChildKey,
        (member_id, key): (&MemberId, Blob),
        entry: Option<KeptNameEntry>,
    ) {
        let offers = self.offers.get_or_default(child);
        offers.set((member_id.clone(), key), entry);
        if offers.is_empty() {
            self.offers.remove(&child);
        }
    }

    /// Gives the starting process `number` the names and groups of the latest process of `child`.
    /// `is_active` tells whether a generation of the child has not ended.
    pub(crate) fn inherit(
        &mut self,
        (me, number): (&MemberId, u64),
        child: ChildKey,
        is_active: impl Fn(Generation) -> bool,
        journals: &Replication,
        effects: &mut VecDeque<Effect>,
    ) {
        let offers = self.offers.get(&child).into_iter().flatten();
        let offers = Vec::from_iter(offers.filter(|(_, entry)| is_active(entry.generation)));
        let latest = offers.iter().map(|(_, entry)| entry.stamp).max();
        let previous = self.kept.get(&child).map(|(number, _)| *number);
        for ((source, key), _) in
            offers.into_iter().filter(|(_, entry)| Some(entry.stamp) == latest)
        {
            let Some(value) = journals.value(source, key) else { continue };
            let decoded = Key::decode(key);
            if let Some(Key::Name(scope, name)) = decoded {
                let Some(entry) = NameEntry::decode(value) else { continue };
                let scoped = (scope, name.clone());
                // If the child returns to this node, the new entry overwrites the kept one. If
                // another local process holds the name, it registered it during a partition, and
                // keeps it.
                let kept = previous.and_then(|previous| self.processes.get_mut(&previous));
                if kept.is_some_and(|kept| kept.names.remove(&scoped)) {
                    let marker = Key::KeptName(child.0, child.1, key.clone());
                    effects.push_back(Effect::delete(&marker, DeletionReason::Moved));
                } else if journals.value(me, key).is_some() {
                    continue;
                }
                let local = self.processes.get_mut(&number).expect("the process is starting");
                local.inherited.get_or_insert_default().insert(scoped.clone());
                local.names.insert(scoped);
                effects.push_back(local.put_name(scope, name, entry.value));
            } else if let Some(Key::Group(scope, group, _)) = decoded {
                let Some(metadata) = Blob::decode(value) else { continue };
                let local = self.processes.get_mut(&number).expect("the process is starting");
                local.inherited.get_or_insert_default();
                local.groups.insert((scope, group.clone()));
                effects.push_back(Effect::put(&Key::Group(scope, group, number), &metadata));
            }
        }
        self.release(child, DeletionReason::Moved, effects);
    }

    /// Returns the ended process whose names this node keeps for `child`, and its generation.
    pub(crate) fn kept_for(&self, child: &ChildKey) -> Option<(u64, Generation)> {
        self.kept.get(child).map(|(number, entry)| (*number, entry.generation))
    }

    /// Iterates over the children for which this node keeps names or groups.
    pub(crate) fn moving_children(&self) -> impl Iterator<Item = &ChildKey> {
        self.kept.keys()
    }

    /// Returns whether a member keeps the names of a later process of `child` than this node does.
    pub(crate) fn has_later_offer(&self, child: &ChildKey) -> bool {
        let Some((_, own)) = self.kept.get(child) else { return false };
        self.offers.get(child).into_iter().flatten().any(|(_, offer)| own.stamp < offer.stamp)
    }

    /// Deletes the names and groups that this node keeps for `child`, if any.
    pub(crate) fn release(
        &mut self,
        child: ChildKey,
        reason: DeletionReason,
        effects: &mut VecDeque<Effect>,
    ) {
        let Some((number, _)) = self.kept.remove(&child) else { return };
        let local = self.processes.remove(&number).expect("a kept process stays until its release");
        for key in local.keys() {
            effects.push_back(Effect::delete(&marker(child, &key), reason));
            effects.push_back(Effect::delete(&key, reason));
        }
    }
}

fn marker((scope, child): ChildKey, key: &Key) -> Key {
    Key::KeptName(scope, child, key.encode())
}
