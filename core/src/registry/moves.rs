//! Passes the names and groups of a moving child from its last process to its next one.
//!
//! ```text
//!   source                                            target
//!     │ the process ends, but its entries stay          │
//!     │──── journal: a marker for each, no claim ──────▶│ claims the child
//!     │                                                 │ copies the entries for the new process
//!     │◀─── journal: the new entries, the child runs ───│
//!     │ deletes its markers                             │
//!     │ deletes its entries, once all peers have the new│
//! ```
//!
//! The old entries are kept until every peer has the new ones, so no node sees a name as free
//! during the move, however slow its link to the target is. The loser of a conflict leaves its
//! entries in place for the same reason. The target reads the entries from its copy of the source's
//! journal, so they need neither a separate transfer nor a separate size limit. If the new process
//! fails to start, its node keeps the entries for the retry in the same way, and the source is free
//! to leave.
//!
//! If the source was cut off, the child may already run elsewhere. That process then takes the
//! entries while it runs, just as it merges the state.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::crdt::Version;
use crate::effect::{Effect, Keep};
use crate::registry::{LocalProcess, Registry};
use crate::replication::Replication;
use crate::types::{Blob, ChildKey, Generation, Map, MemberId, Name, Scope, Set, Stamp};
use crate::wire::entry::{DeletionReason, Entry as _, KeptNameEntry, Key, NameEntry};

/// An ended process whose names and groups have passed to a process on another member.
#[derive(Clone, Copy, Debug)]
pub(super) struct PassedNames {
    number: u64,
    /// The version of that member's journal that has the new entries.
    version: Version,
    reason: DeletionReason,
}

impl Registry {
    /// Keeps the names and groups of the ended process `number` for the next process of `child`,
    /// and deletes those that `keep` does not cover. Returns the writes. `stamp` is called only if
    /// anything is kept.
    pub(crate) fn keep(
        &mut self,
        (child, keep): (ChildKey, Keep),
        (number, generation): (u64, Generation),
        stamp: impl FnOnce() -> Stamp,
        (me, journals): (&MemberId, &Replication),
    ) -> Vec<Effect> {
        let mut writes = Vec::new();
        let has_any = |local: &LocalProcess| !local.names.is_empty() || !local.groups.is_empty();
        let local = self.processes.get_mut(&number);
        let Some(local) = local.filter(|local| !local.is_kept && has_any(local)) else {
            return writes;
        };
        // Do not keep names registered only by a failed start: no running child ever held them.
        let keeps_taken = keep.taken && (local.has_started || local.inherited.is_some());
        for key in Vec::from_iter(local.keys()) {
            if !local.given(&key).map_or(keeps_taken, |_| keep.given) {
                local.remove(&key);
                writes.push(Effect::delete(&key, DeletionReason::Ended));
            }
        }
        if local.keys().next().is_none() {
            return writes;
        }
        // The next process takes the latest offer.
        let offers = self.offers.get(&child).into_iter().flat_map(Map::values);
        let stamp = stamp().after(offers.map(|offer| offer.stamp));
        let count = local.keys().count().saturating_sub(local.given.len()) as u64;
        let entry = KeptNameEntry { generation, stamp, count, is_given: false };
        local.is_kept = true;
        local.is_sealed = true;
        let earlier = self.kept.insert(child, (number, entry));
        assert!(earlier.is_none(), "each start releases the names that were kept for its child");
        for key in local.keys() {
            if let Key::Name(..) = key
                && let Some(name) =
                    journals.value(me, &key.encode()).and_then(|it| NameEntry::decode(it))
            {
                writes.push(Effect::put(&key, &NameEntry { is_kept: true, ..name }));
            }
            let is_given = local.given(&key).is_some();
            writes.push(Effect::put(&marker(child, &key), &KeptNameEntry { is_given, ..entry }));
        }
        writes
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

    pub(crate) fn has_offers(&self, child: &ChildKey) -> bool {
        self.offers.contains_key(child)
    }

    /// Gives the starting process `number` the names and groups of the latest process of `child`.
    /// `is_active` tells whether a generation of the child has not ended.
    ///
    /// Returns the stamps of all offers. The earlier ones are outdated, and so dealt with too. Also
    /// returns the previous process if it has run here, which the caller must
    /// [`remove`](Self::remove).
    pub(crate) fn inherit(
        &mut self,
        (me, number): (&MemberId, u64),
        child: ChildKey,
        is_active: impl Fn(Generation) -> bool,
        journals: &Replication,
        effects: &mut VecDeque<Effect>,
    ) -> (Vec<Stamp>, Option<u64>) {
        let offers = self.offers.get(&child).into_iter().flat_map(Map::values);
        let active = offers.filter(|entry| is_active(entry.generation));
        let stamps = Vec::from_iter(Set::from_iter(active.map(|entry| entry.stamp)));
        let entries = stamps.last().map(|latest| self.offered(child, *latest, journals));
        // If the child returns to this node, the new entries overwrite the kept ones.
        let previous = self.withdraw_offer(child, DeletionReason::Moved, effects);
        if let Some(entries) = entries.filter(|entries| !entries.is_empty()) {
            let names = self.take_names((me, number), &entries, journals, effects);
            let local = self.processes.get_mut(&number).expect("the process is starting");
            local.inherited.get_or_insert_default().extend(names);
        }
        (stamps, previous)
    }

    /// Gives the running process `number` the names and groups of each complete offer for `child`
    /// that is not among the `known` ones. If there is any, returns the stamps of all offers that
    /// the process has now dealt with.
    pub(crate) fn inherit_late(
        &mut self,
        (me, number): (&MemberId, u64),
        (child, known): (ChildKey, &[Stamp]),
        is_active: impl Fn(Generation) -> bool,
        journals: &Replication,
        effects: &mut VecDeque<Effect>,
    ) -> Option<Vec<Stamp>> {
        let offers = self.offers.get(&child)?;
        // This is called for each marker that arrives, so avoid the search while some are missing.
        let first = offers.values().next()?;
        if (offers.len() as u64) < first.count {
            return None;
        }
        let mut arrived: Map<Stamp, u64> = Map::new();
        let mut new = Vec::new();
        for entry in offers.values().filter(|entry| is_active(entry.generation)) {
            let count = arrived.get_or_default(entry.stamp);
            *count = count.saturating_add(u64::from(!entry.is_given));
            if *count == entry.count && !known.contains(&entry.stamp) && !new.contains(&entry.stamp)
            {
                new.push(entry.stamp);
            }
        }
        for stamp in &new {
            let entries = self.offered(child, *stamp, journals);
            self.take_names((me, number), &entries, journals, effects);
        }
        let still_offered = known.iter().filter(|stamp| arrived.contains_key(stamp));
        (!new.is_empty()).then(|| still_offered.chain(&new).copied().collect())
    }

    /// Returns the keys and values of the entries that the offer `stamp` keeps for `child`.
    fn offered(&self, child: ChildKey, stamp: Stamp, journals: &Replication) -> Vec<(Blob, Blob)> {
        let markers = self.offers.get(&child).into_iter().flatten();
        let entries = markers
            .filter(|(_, entry)| entry.stamp == stamp && !entry.is_given)
            .filter_map(|(marker, _)| {
                let (source, key) = marker;
                Some((key.clone(), journals.value(source, key)?.clone()))
            });
        entries.collect()
    }

    /// Gives the process `number` the names and groups in `entries`, which are from the journal of
    /// another process. Returns the names that it has got.
    pub(crate) fn take_names(
        &mut self,
        (me, number): (&MemberId, u64),
        entries: &[(Blob, Blob)],
        journals: &Replication,
        effects: &mut VecDeque<Effect>,
    ) -> Vec<(Scope, Name)> {
        let mut names = Vec::new();
        if self.processes.get(&number).is_none_or(|local| local.is_kept) {
            return names;
        }
        for (key, value) in entries {
            let decoded = Key::decode(key);
            if let Some(Key::Name(scope, name)) = decoded {
                let Some(entry) = NameEntry::decode(value) else { continue };
                let scoped = (scope, name.clone());
                if !self.free_entry(me, &Key::Name(scope, name.clone()), journals) {
                    continue;
                }
                let local = self.processes.get_mut(&number).expect("the heir was just found");
                local.names.insert(scoped.clone());
                effects.push_back(local.put_name(scope, name, entry.value));
                names.push(scoped);
            } else if let Some(Key::Group(scope, group, _)) = decoded {
                let Some(metadata) = Blob::decode(value) else { continue };
                let local = self.processes.get_mut(&number).expect("the heir was just found");
                if local.groups.insert((scope, group.clone())) {
                    effects.push_back(Effect::put(&Key::Group(scope, group, number), &metadata));
                }
            }
        }
        names
    }

    /// Returns whether a process may write `key` into the journal of `me`.
    ///
    /// A local process that has registered the name during a partition keeps it. One that has ended
    /// only holds the place, and gives it up here, unless it offers the name to its successor.
    pub(super) fn free_entry(&mut self, me: &MemberId, key: &Key, journals: &Replication) -> bool {
        let own = journals.value(me, &key.encode()).filter(|_| matches!(key, Key::Name(..)));
        own.and_then(|own| NameEntry::decode(own)).is_none_or(|own| {
            let holder = self.processes.get_mut(&own.rank_inputs.number);
            holder.filter(|it| it.is_kept && !it.is_sealed).is_some_and(|ended| ended.remove(key))
        })
    }

    /// Returns the ended process whose names this node keeps for `child`, and its offer.
    pub(crate) fn kept_for(&self, child: &ChildKey) -> Option<(u64, KeptNameEntry)> {
        self.kept.get(child).copied()
    }

    /// Iterates over the children for which this node keeps names or groups.
    pub(crate) fn moving_children(&self) -> impl Iterator<Item = &ChildKey> {
        self.kept.keys()
    }

    /// Returns a member that keeps the names of a later process of `child` than this node does.
    pub(crate) fn later_offerer(&self, child: &ChildKey) -> Option<&MemberId> {
        let (_, own) = self.kept.get(child)?;
        let later = self.offers.get(child)?.iter().find(|(_, offer)| own.stamp < offer.stamp);
        later.map(|((member_id, _), _)| member_id)
    }

    /// Deletes the names and groups that this node keeps for `child`, if any.
    pub(crate) fn release(
        &mut self,
        child: ChildKey,
        reason: DeletionReason,
        effects: &mut VecDeque<Effect>,
    ) {
        if let Some(number) = self.withdraw_offer(child, reason, effects) {
            self.remove(number, reason, effects);
        }
    }

    /// Deletes the markers of the names and groups that this node keeps for `child`. Returns the
    /// ended process that still holds these entries.
    pub(crate) fn withdraw_offer(
        &mut self,
        child: ChildKey,
        reason: DeletionReason,
        effects: &mut VecDeque<Effect>,
    ) -> Option<u64> {
        let (number, _) = self.kept.remove(&child)?;
        let local =
            self.processes.get_mut(&number).expect("a kept process stays until its release");
        local.is_sealed = false;
        effects.extend(local.keys().map(|key| Effect::delete(&marker(child, &key), reason)));
        Some(number)
    }

    /// Iterates over the journal keys of the entries that this node keeps, and of their markers.
    pub(crate) fn kept_keys(&self) -> impl Iterator<Item = Key> {
        self.kept.iter().flat_map(|(child, (number, _))| {
            self.keys_of(*number).flat_map(|key| [marker(*child, &key), key])
        })
    }

    /// Leaves the entries of the ended process `number` in place until [`Self::release_passed`]
    /// finds that all peers have the journal of `heir` up to `version`.
    pub(crate) fn pass_on(
        &mut self,
        number: u64,
        (heir, version): (&MemberId, Version),
        reason: DeletionReason,
    ) {
        let Some(local) = self.processes.get_mut(&number) else { return };
        // A process that loses both its child and a name is released once for each.
        if local.keys().next().is_some() && !local.is_passed {
            local.is_passed = true;
            local.is_kept = true;
            local.is_sealed = false;
            let passed = PassedNames { number, version, reason };
            self.passed.get_or_default(heir.clone()).push_back(passed);
        }
    }

    /// Iterates over the members that have taken over entries which are still in place here, each
    /// with the latest version of its journal that the peers need.
    pub(crate) fn heirs(&self) -> impl Iterator<Item = (&MemberId, Version)> {
        self.passed.iter().filter_map(|(heir, queue)| Some((heir, queue.back()?.version)))
    }

    /// Deletes the entries that have passed to a journal and a version for which `has_spread`.
    pub(crate) fn release_passed(
        &mut self,
        has_spread: impl Fn(&MemberId, Version) -> bool,
        effects: &mut VecDeque<Effect>,
    ) {
        let mut released = Vec::new();
        self.passed.retain(|heir, queue| {
            while queue.front().is_some_and(|first| has_spread(heir, first.version)) {
                released.extend(queue.pop_front());
            }
            !queue.is_empty()
        });
        for PassedNames { number, reason, .. } in released {
            self.remove(number, reason, effects);
        }
    }

    /// Deletes the entries that the ended process `number` still holds.
    pub(crate) fn remove(
        &mut self,
        number: u64,
        reason: DeletionReason,
        effects: &mut VecDeque<Effect>,
    ) {
        let local = self.processes.remove(&number).expect("a kept process stays until its release");
        effects.extend(local.keys().map(|key| Effect::delete(&key, reason)));
    }
}

fn marker((scope, child): ChildKey, key: &Key) -> Key {
    Key::KeptName(scope, child, key.encode())
}
