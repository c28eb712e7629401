//! Shared entries, which any member can write. Each member stores its writes in its own journal.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::{format, vec};

use crate::crdt::{Dot, HeldWrite, SharedEntry, Version, Write};
use crate::effect::Effect;
use crate::types::{Blob, ChildKey, Map, MemberId, Scope, Set, Stamp};
use crate::wire::entry::{DeletionReason, Entry as _, Key, SharedKey};

/// The shared entries in all journals on this node.
///
/// Two invariants hold. Each entry contains at least one write. If this node's journal may contain
/// an obsolete write of a key, then the key is in `cleanup_candidates` or in `changed`.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedEntries {
    entries: Map<SharedKey, SharedEntry>,
    cleanup_candidates: Set<SharedKey>,
    /// The value of each key, as last returned by `poll_change`.
    reported: Map<SharedKey, Blob>,
    /// The keys that were written since `poll_change` last examined them. The set lets
    /// `poll_change` examine a key only once, even if a delta contains thousands of writes of that
    /// key.
    changed: Set<SharedKey>,
}

/// Functions that [`SharedEntries`] uses to read the journals.
pub(crate) struct JournalView<'a> {
    pub(crate) version: &'a dyn Fn(&MemberId, &Blob) -> Option<Version>,
    /// Returns `true` if every member has copied the given journal up to the given version, or if
    /// this node has removed the journal.
    pub(crate) is_everywhere: &'a dyn Fn(&MemberId, Version) -> bool,
}

impl SharedEntries {
    /// Takes the next unreported change of a shared entry, and returns the key and the new value.
    /// The method may also queue effects that delete obsolete writes from this node's journal. `me`
    /// identifies this node.
    pub(crate) fn poll_change(
        &mut self,
        me: Option<&MemberId>,
        effects: &mut VecDeque<Effect>,
    ) -> Option<(SharedKey, Option<Blob>)> {
        while let Some(key) = self.changed.pop_first() {
            self.find_obsolete(me, &key, effects);
            let value = self.entries.get(&key).and_then(SharedEntry::value).cloned();
            if self.reported.set(key.clone(), value.clone()) != value {
                return Some((key, value));
            }
        }
        None
    }

    /// Adds `key` to `cleanup_candidates` if this node's journal has writes of `key` that may need
    /// a cleanup, such as superseded writes.
    fn find_obsolete(
        &mut self,
        me: Option<&MemberId>,
        key: &SharedKey,
        effects: &mut VecDeque<Effect>,
    ) {
        self.cleanup_candidates.remove(key);
        let Some(me) = me else { return };
        let Some(entry) = self.entries.get(key) else { return };
        let is_final = |held: &&HeldWrite| held.holder == *me && !held.write.needs_cleanup();
        let own = entry.of(me).count();
        if 0 < own && entry.latest().filter(is_final).count() < own {
            self.cleanup_candidates.insert(key.clone());
            // If a delete supersedes values in this node's journal, remove these values
            // immediately. Otherwise they could reappear, because a peer may drop the delete once
            // this node has acknowledged it.
            let deleted = entry.outdated(me, |_| false);
            effects.extend(deleted.map(|dot| delete(key, dot)));
        }
    }

    pub(crate) fn value(&self, key: &SharedKey) -> Option<&Blob> {
        if self.changed.contains(key) {
            return self.entries.get(key)?.value();
        }
        self.reported.get(key)
    }

    /// Iterates over the values, except for what was given to children, which can be a lot.
    pub(crate) fn values(&self) -> impl Iterator<Item = (&SharedKey, &Blob)> {
        self.settings().filter_map(|key| Some((key, self.value(key)?)))
    }

    fn settings(&self) -> impl Iterator<Item = &SharedKey> {
        self.entries.keys().take_while(|key| !matches!(key, SharedKey::Given(..)))
    }

    /// Returns whether anything was given to any child. Such keys sort last.
    pub(crate) fn has_given(&self) -> bool {
        matches!(self.entries.last_key(), Some(SharedKey::Given(..)))
    }

    /// Iterates over the listings of the names and groups that were ever given to a child.
    pub(crate) fn given_to(&self, child: ChildKey) -> impl Iterator<Item = &Blob> {
        let later = self.entries.range(SharedKey::Given(child.0, child.1, Blob::default())..);
        later.map_while(move |(key, _)| {
            let SharedKey::Given(scope, id, listing) = key else { return None };
            ((*scope, *id) == child).then_some(listing)
        })
    }

    /// Removes the values of `key` for which `is_void` holds from this node's journal.
    pub(crate) fn discard(
        &self,
        me: &MemberId,
        key: &SharedKey,
        is_void: impl Fn(&Blob) -> bool,
        effects: &mut VecDeque<Effect>,
    ) {
        let own = self.entries.get(key).into_iter().flat_map(|entry| entry.of(me));
        let void = own.filter(|held| held.write.value.as_ref().is_some_and(&is_void));
        effects.extend(void.map(|held| delete(key, held.dot)));
    }

    /// Returns whether any journal on this node contains a write of `key`. A delete is a write too.
    pub(crate) fn is_known(&self, key: &SharedKey) -> bool {
        self.entries.contains_key(key)
    }

    /// Returns the stamp of the newest write of `key`.
    pub(crate) fn last_written(&self, key: &SharedKey) -> Option<Stamp> {
        self.entries.get(key)?.writes().map(|held| held.dot.stamp).max()
    }

    pub(crate) fn has_value(&self, key: &SharedKey) -> bool {
        self.value(key).is_some()
    }

    pub(crate) fn is_held_by(&self, me: &MemberId, key: &SharedKey) -> bool {
        self.entries.get(key).is_some_and(|entry| entry.of(me).next().is_some())
    }

    /// Returns the number of metadata keys in the registry `scope`, including deleted keys.
    pub(crate) fn count(&self, scope: Scope) -> usize {
        let is_of_it = |key: &&SharedKey| matches!(key, SharedKey::Meta(of, _) if *of == scope);
        self.settings().filter(is_of_it).count()
    }

    pub(crate) fn writes(&self) -> usize {
        self.entries.values().map(|entry| entry.writes().count()).sum()
    }

    /// Records that the journal of `holder` contains `write`, which has the id `dot`. If `write` is
    /// `None`, records that the journal no longer contains the write with that id.
    pub(crate) fn handle_write(
        &mut self,
        holder: &MemberId,
        key: &SharedKey,
        dot: Dot,
        write: Option<Write>,
    ) {
        let entry = self.entries.get_or_default(key.clone());
        match write {
            Some(write) => entry.merge(HeldWrite { holder: holder.clone(), dot, write }),
            None => entry.remove(holder, dot),
        }
        if entry.writes().next().is_none() {
            self.entries.remove(key);
            self.cleanup_candidates.remove(key);
        }
        self.changed.insert(key.clone());
    }

    /// Writes `value` to this node's journal. The new write supersedes all known writes of `key`.
    /// If `value` is `None`, the new write is a delete.
    pub(crate) fn write(
        &mut self,
        me: &MemberId,
        stamp: Stamp,
        key: &SharedKey,
        value: Option<Blob>,
        effects: &mut VecDeque<Effect>,
    ) {
        let none = SharedEntry::default();
        let entry = self.entries.get(key).unwrap_or(&none);
        let HeldWrite { dot, write, .. } = entry.prepare(me, stamp, value);
        let value = write.encode();
        effects.push_back(Effect::Put { key: encode(key, dot), value });
        effects.extend(entry.of(me).map(|replaced| delete(key, replaced.dot)));
    }

    /// Returns the current (not superseded) writes of `key` that are in no live member's journal. A
    /// member must copy these writes into its own journal to preserve them. `is_living` tells
    /// whether a member is live.
    pub(crate) fn orphans(
        &self,
        key: &SharedKey,
        is_living: impl Fn(&MemberId) -> bool,
    ) -> Set<Dot> {
        let Some(entry) = self.entries.get(key) else { return Set::new() };
        let mut orphans: Set<Dot> = entry.latest().map(|held| held.dot).collect();
        for held in entry.writes().filter(|held| is_living(&held.holder)) {
            orphans.remove(&held.dot);
        }
        orphans
    }

    /// Removes the writes from this node's journal whose successors have reached every member.
    pub(crate) fn remove_superseded(
        &self,
        me: &MemberId,
        journals: &JournalView<'_>,
        effects: &mut VecDeque<Effect>,
    ) {
        for key in &self.cleanup_candidates {
            let is_everywhere = |held: &HeldWrite| {
                let version = (journals.version)(&held.holder, &encode(key, held.dot));
                version.is_some_and(|version| (journals.is_everywhere)(&held.holder, version))
            };
            let outdated = self.entries[key].outdated(me, is_everywhere);
            effects.extend(outdated.map(|dot| delete(key, dot)));
        }
    }

    /// Iterates over the deletes and overwrites in this node's journal for which no superseded
    /// write remains in any journal on this node. Once the superseded writes are gone from the
    /// whole cluster, the node calls [`clean_up`](Self::clean_up).
    pub(crate) fn unused_tombstones<'a>(&'a self, me: &'a MemberId) -> impl Iterator<Item = Key> {
        self.cleanup_candidates.iter().flat_map(move |key| {
            let unused = self.entries[key].outlived(me).filter(|held| held.write.needs_cleanup());
            unused.map(move |held| Key::SharedEntry(key.clone(), held.dot))
        })
    }

    /// Cleans up the write with the id `dot` in this node's journal. Removes the write if it is a
    /// delete. Any other write keeps its value, but loses `seen`, the list of the writes that it
    /// replaced.
    pub(crate) fn clean_up(
        &self,
        me: &MemberId,
        key: &SharedKey,
        dot: Dot,
        effects: &mut VecDeque<Effect>,
    ) {
        let value = self.entries[key].get(me, dot).and_then(|write| write.value.clone());
        effects.push_back(if value.is_some() {
            Effect::Put { key: encode(key, dot), value: Write { value, seen: vec![] }.encode() }
        } else {
            delete(key, dot)
        });
    }

    /// Checks that the entries match those in `journals`, and that `poll_change` has reported the
    /// current value of each key.
    pub(crate) fn audit(&self, journals: &Map<SharedKey, SharedEntry>) -> Result<(), String> {
        if self.entries != *journals {
            return Err(format!(
                "shared entries {:?} differ from the journals {journals:?}",
                self.entries
            ));
        }
        let is_current = |key: &SharedKey| {
            self.reported.get(key) == self.entries.get(key).and_then(SharedEntry::value)
        };
        (self.changed.is_empty() && self.entries.keys().chain(self.reported.keys()).all(is_current))
            .then_some(())
            .ok_or_else(|| "readers have an outdated value of a shared entry".into())
    }
}

fn delete(key: &SharedKey, dot: Dot) -> Effect {
    Effect::Delete { key: encode(key, dot), reason: DeletionReason::Ended }
}

fn encode(key: &SharedKey, dot: Dot) -> Blob {
    Key::SharedEntry(key.clone(), dot).encode()
}

#[cfg(test)]
mod tests;
