//! Shared entries, which any member can write. Each member stores its writes in its own journal.
//!
//! A write *ends* when another one supersedes it, and the superseding writer adds it to the
//! [`EndedRanges`]. It therefore stays superseded after the tombstone is gone, whichever journal
//! brings it back.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::mem;

use crate::crdt::{Dot, HeldWrite, SharedEntry, Version, Write};
use crate::effect::Effect;
use crate::replication::ended_ranges::{EndedRanges, Span};
use crate::types::{Blob, ChildKey, Map, MemberId, MemberKey, Scope, Set, Stamp};
use crate::wire::entry::{DeletionReason, Entry as _, Key, SharedKey, WriteEntry};
use crate::wire::ranges::{Ending, RangeList};

/// The shared entries in all journals on this node.
///
/// Two invariants hold. Each entry contains at least one write. If this node's journal may contain
/// an obsolete write of a key, then the key is in `cleanup_candidates` or in `changed`.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedEntries {
    entries: Map<SharedKey, SharedEntry>,
    cleanup_candidates: Set<SharedKey>,
    /// The value of each key, as last returned by `poll_change`, with the id of its write.
    reported: Map<SharedKey, (Dot, Blob)>,
    /// The keys that were written since `poll_change` last examined them. The set lets
    /// `poll_change` examine a key only once, even if a delta contains thousands of writes of that
    /// key.
    changed: Set<SharedKey>,
    /// The key of each write in `entries`, and its [`WriteEntry::previous`].
    dots: Map<(MemberKey, Stamp), (SharedKey, Option<Stamp>)>,
    ended: EndedRanges,
    /// The keys that have a value, although their latest writes have all ended. The successor may
    /// be on its way in another journal, so the value stays until [`Self::drop_ended`]. Otherwise
    /// readers would briefly see none.
    stale: Set<SharedKey>,
    /// The stamp of this node's last write.
    last_stamp: Option<Stamp>,
    /// How many values this node has written from its configuration.
    configured: u64,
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
            self.drop_returned(me, &key, effects);
            self.find_obsolete(me, &key);
            let current = self.current(&key).map(|(dot, value)| (dot, value.clone()));
            let value = current.as_ref().map(|(_, value)| value.clone());
            if self.reported.set(key.clone(), current).map(|(_, value)| value) != value {
                return Some((key, value));
            }
        }
        None
    }

    /// Drops the ended writes of `key` if one of them would count, except for a
    /// [bridge](Self::bridged).
    fn drop_returned(
        &mut self,
        me: Option<&MemberId>,
        key: &SharedKey,
        effects: &mut VecDeque<Effect>,
    ) {
        if self.counts_ended(key) {
            let bridged = self.bridged(key);
            self.stale.extend(bridged.map(|_| key.clone()));
            self.remove_ended(me, key, bridged, effects);
        }
    }

    /// Returns whether an ended write of `key` is among those that no other write supersedes.
    fn counts_ended(&self, key: &SharedKey) -> bool {
        let has_ended = |held: &HeldWrite| self.has_ended(held.dot);
        let entry = self.entries.get(key);
        entry.is_some_and(|entry| entry.writes().any(has_ended) && entry.latest().any(has_ended))
    }

    /// Returns the write of the reported value, if all latest writes of `key` have ended. That
    /// write and those that supersede it bridge the time until their successor arrives.
    fn bridged(&self, key: &SharedKey) -> Option<Dot> {
        let (dot, _) = self.reported.get(key)?;
        self.entries.get(key)?.latest().all(|held| self.has_ended(held.dot)).then_some(*dot)
    }

    /// Returns the value of `key`, with the id of its write.
    fn current(&self, key: &SharedKey) -> Option<(Dot, &Blob)> {
        let bridged = self.counts_ended(key).then(|| self.bridged(key)).flatten();
        let counts = |held: &&HeldWrite| {
            !self.has_ended(held.dot) || bridged.is_some_and(|dot| held.continues(dot))
        };
        let latest = self.entries.get(key)?.latest().filter(counts);
        let values = latest.filter_map(|held| Some((held.dot, held.write.value.as_ref()?)));
        values.max_by_key(|(dot, _)| *dot)
    }

    /// Returns the keys that have begun to show an ended value since the last call.
    pub(crate) fn take_stale(&mut self) -> Set<SharedKey> {
        mem::take(&mut self.stale)
    }

    /// Stops showing an ended value of `key`, for which no successor has arrived.
    pub(crate) fn drop_ended(
        &mut self,
        me: &MemberId,
        key: &SharedKey,
        effects: &mut VecDeque<Effect>,
    ) {
        if self.counts_ended(key) {
            self.remove_ended(Some(me), key, None, effects);
            self.changed.insert(key.clone());
        }
    }

    fn remove_ended(
        &mut self,
        me: Option<&MemberId>,
        key: &SharedKey,
        bridged: Option<Dot>,
        effects: &mut VecDeque<Effect>,
    ) {
        let writes = self.entries[key].writes();
        let writes = writes.filter(|held| bridged.is_none_or(|dot| !held.continues(dot)));
        let ended = writes.filter(|held| self.has_ended(held.dot));
        for (holder, dot) in Vec::from_iter(ended.map(|held| (held.holder.clone(), held.dot))) {
            effects.extend((me == Some(&holder)).then(|| delete(key, dot)));
            self.remove(&holder, key, dot);
        }
    }

    pub(crate) fn has_ended(&self, dot: Dot) -> bool {
        self.ended.get(dot.writer, dot.stamp).is_some()
    }

    fn end(&mut self, dot: Dot) {
        let previous = self.dots.get(&(dot.writer, dot.stamp)).and_then(|(_, previous)| *previous);
        self.ended.add(Span { creator: dot.writer, previous, stamp: dot.stamp }, Ending::Final);
    }

    /// Adds the ended writes that a journal lists.
    pub(crate) fn merge_ended(&mut self, list: &RangeList) {
        for (writer, stamps) in self.ended.merge(list) {
            let known = self.dots.range((writer, *stamps.start())..=(writer, *stamps.end()));
            self.changed.extend(known.map(|(_, (key, _))| key.clone()));
        }
    }

    pub(crate) fn ended_mut(&mut self) -> &mut EndedRanges {
        &mut self.ended
    }

    /// Adds `key` to `cleanup_candidates` if this node's journal has writes of `key` that may need
    /// a cleanup, such as superseded writes.
    fn find_obsolete(&mut self, me: Option<&MemberId>, key: &SharedKey) {
        self.cleanup_candidates.remove(key);
        let Some(me) = me else { return };
        let Some(entry) = self.entries.get(key) else { return };
        let is_final = |held: &&HeldWrite| held.holder == *me && !held.write.needs_cleanup();
        let own = entry.of(me).count();
        if 0 < own && entry.latest().filter(is_final).count() < own {
            self.cleanup_candidates.insert(key.clone());
        }
    }

    pub(crate) fn value(&self, key: &SharedKey) -> Option<&Blob> {
        if self.changed.contains(key) {
            return self.current(key).map(|(_, value)| value);
        }
        self.reported.get(key).map(|(_, value)| value)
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

    /// Removes the values of `key` from this node's journal that belong to an ended generation.
    /// `ending_of` tells how the generation of a value has ended. After a final end, the write ends
    /// too.
    pub(crate) fn discard(
        &mut self,
        me: &MemberId,
        key: &SharedKey,
        ending_of: impl Fn(&Blob) -> Option<Ending>,
        effects: &mut VecDeque<Effect>,
    ) {
        let writes = self.entries.get(key).into_iter().flat_map(SharedEntry::writes);
        let void = writes.filter_map(|held| {
            Some((held.dot, held.holder == *me, ending_of(held.write.value.as_ref()?)?))
        });
        for (dot, is_own, ending) in Vec::from_iter(void) {
            effects.extend(is_own.then(|| delete(key, dot)));
            if ending == Ending::Final && !self.has_ended(dot) {
                self.end(dot);
                self.changed.insert(key.clone());
            }
        }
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
        write: Option<WriteEntry>,
    ) {
        if let Some(WriteEntry { previous, write }) = write {
            let entry = self.entries.get_or_default(key.clone());
            entry.merge(HeldWrite { holder: holder.clone(), dot, write });
            self.dots.insert((dot.writer, dot.stamp), (key.clone(), previous));
        } else {
            self.remove(holder, key, dot);
        }
        self.changed.insert(key.clone());
    }

    fn remove(&mut self, holder: &MemberId, key: &SharedKey, dot: Dot) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        entry.remove(holder, dot);
        if !entry.contains(dot) {
            self.dots.remove(&(dot.writer, dot.stamp));
        }
        if entry.writes().next().is_none() {
            self.entries.remove(key);
            self.cleanup_candidates.remove(key);
        }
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
        let previous = self.last_stamp.replace(stamp);
        let none = SharedEntry::default();
        let entry = self.entries.get(key).unwrap_or(&none);
        let HeldWrite { dot, write, .. } = entry.prepare(me, stamp, value);
        effects.push_back(put(key, dot, &WriteEntry { previous, write }));
        effects.extend(entry.of(me).map(|replaced| delete(key, replaced.dot)));
        let superseded = Vec::from_iter(entry.writes().map(|held| held.dot));
        effects.extend((!superseded.is_empty()).then_some(Effect::WriteRanges));
        superseded.into_iter().for_each(|dot| self.end(dot));
    }

    /// Writes a `value` from the configuration, for a key without writes. The stamp is the count of
    /// such values, so that any other write takes precedence. The clock must start above that
    /// count.
    pub(crate) fn write_configured(
        &mut self,
        me: &MemberId,
        key: &SharedKey,
        value: Blob,
        effects: &mut VecDeque<Effect>,
    ) {
        self.configured = self.configured.saturating_add(1);
        let dot = Dot { stamp: Stamp::from_u64(self.configured), writer: me.key() };
        let write = Write { value: Some(value), seen: vec![] };
        effects.push_back(put(key, dot, &WriteEntry { previous: None, write }));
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
    /// write remains in any journal on this node. These can be [cleaned up](Self::clean_up).
    pub(crate) fn unused_tombstones<'a>(
        &'a self,
        me: &'a MemberId,
    ) -> impl Iterator<Item = (SharedKey, Dot)> {
        self.cleanup_candidates.iter().flat_map(move |key| {
            let unused = self.entries[key].outlived(me).filter(|held| held.write.needs_cleanup());
            unused.map(move |held| (key.clone(), held.dot))
        })
    }

    /// Cleans up the write with the id `dot` in this node's journal. Removes the write if it is a
    /// delete. Any other write keeps its value, but loses `seen`, the list of the writes that it
    /// replaced.
    pub(crate) fn clean_up(
        &mut self,
        me: &MemberId,
        key: &SharedKey,
        dot: Dot,
        effects: &mut VecDeque<Effect>,
    ) {
        let value = self.entries[key].get(me, dot).and_then(|write| write.value.clone());
        if value.is_some() {
            let previous = self.dots.get(&(dot.writer, dot.stamp)).and_then(|known| known.1);
            let write = Write { value, seen: vec![] };
            effects.push_back(put(key, dot, &WriteEntry { previous, write }));
        } else {
            self.end(dot);
            effects.push_back(delete(key, dot));
        }
    }

    /// Checks that the entries match those in `journals`, and that `poll_change` has reported the
    /// current value of each key. An ended write may be missing.
    pub(crate) fn audit(&self, journals: &Map<SharedKey, SharedEntry>) -> Result<(), String> {
        let current = |entries: &Map<SharedKey, SharedEntry>| {
            let writes = entries.iter().flat_map(|(key, it)| it.writes().map(move |it| (key, it)));
            let writes = writes.filter(|(_, held)| !self.has_ended(held.dot));
            Vec::from_iter(writes.map(|(key, held)| (key.clone(), held.clone())))
        };
        if current(&self.entries) != current(journals) {
            return Err(format!(
                "shared entries {:?} differ from the journals {journals:?}",
                self.entries
            ));
        }
        let is_current =
            |key: &SharedKey| self.value(key) == self.entries.get(key).and_then(SharedEntry::value);
        (self.changed.is_empty() && self.entries.keys().chain(self.reported.keys()).all(is_current))
            .then_some(())
            .ok_or_else(|| "readers have an outdated value of a shared entry".into())
    }
}

fn put(key: &SharedKey, dot: Dot, entry: &WriteEntry) -> Effect {
    Effect::Put { key: encode(key, dot), value: entry.encode() }
}

fn delete(key: &SharedKey, dot: Dot) -> Effect {
    Effect::Delete { key: encode(key, dot), reason: DeletionReason::Ended }
}

fn encode(key: &SharedKey, dot: Dot) -> Blob {
    Key::SharedEntry(key.clone(), dot).encode()
}

#[cfg(test)]
mod tests;
