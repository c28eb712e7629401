//! Updates the state that a node derives from journal entries.

use alloc::vec::Vec;

use crate::api::{Output, ViewChange};
use crate::claims::Claimant;
use crate::crdt::{Change, Version, Written};
use crate::node::Node;
use crate::supervisor::Child;
use crate::types::limits::SPEC_BYTES_MAX;
use crate::types::{Blob, ChildKey, MemberId, ProcessId};
use crate::wire::entry::{
    AssignedEntry, ClaimEntry, DeletionReason, Entry, HandoverEntry, Key, MemberEntry, NameEntry,
    SharedKey,
};
use crate::wire::message::ClaimKey;

/// The maximum size of an encoded `SpecEntry`: a specification plus its header.
const SPEC_ENTRY_BYTES_MAX: usize = SPEC_BYTES_MAX + 16;

impl Node {
    pub(super) fn handle_change(&mut self, member_id: &MemberId, change: &Change) {
        let after = change.after.value();
        let Some(key) = Key::decode(&change.key) else {
            let adoption = &mut self.retention.adoption;
            if after.is_some_and(|value| Key::is_unknown_shared(&change.key, value))
                && adoption.has_stopped(member_id)
            {
                let unknown = Vec::from([change.key.clone()]);
                adoption.handle_inactive(self.now, member_id, true, unknown);
            }
            return;
        };
        self.mark_for_store(&key, &change.key);
        if self.retention.adoption.has_stopped(member_id) {
            if !Key::is_shared_key(&change.key) {
                // Treat the entry as deleted, because the member that wrote it has stopped.
                // `self.view` may still contain the previous value, which must be removed.
                let entries = (change.before.as_ref(), None);
                return self.handle_owned(member_id, key, entries, DeletionReason::NodeLost);
            }
            let keys = Vec::from([change.key.clone()]);
            self.retention.adoption.handle_inactive(self.now, member_id, true, keys);
        }
        match key {
            Key::Member => {
                if let Some(bytes) = after {
                    let entry = MemberEntry::decode(bytes);
                    self.membership.handle_member(member_id, entry);
                }
            }
            Key::Spec(scope, child) => {
                if after.is_some_and(is_oversized_spec) {
                    self.refuse(member_id, "it wrote a specification that is too large to run");
                }
                let after = after.filter(|entry| !is_oversized_spec(entry));
                self.with_supervisor(|supervisor, context| {
                    supervisor.handle_spec(context, member_id, (scope, child), decode(after));
                });
                self.check_child_requests((scope, child));
            }
            Key::Ended(scope, child) => {
                self.update_child((scope, child), |child| child.set_end(member_id, decode(after)));
            }
            Key::SharedEntry(shared_key, dot) => {
                if self.me.as_ref() != Some(member_id) {
                    self.clock.handle_stamp(dot.stamp);
                }
                self.view.shared_entries.handle_write(member_id, &shared_key, dot, decode(after));
            }
            Key::Name(..)
            | Key::Claim(..)
            | Key::Merged(..)
            | Key::Group(..)
            | Key::Assigned(..)
            | Key::Handover(..) => {
                self.handle_lease_claim(member_id, &key, change);
                let entries = (change.before.as_ref(), after);
                let reason = match change.after {
                    Written::Deleted(reason) => DeletionReason::of(reason),
                    Written::Value(_) => DeletionReason::Ended,
                };
                self.handle_owned(member_id, key, entries, reason);
            }
        }
    }

    /// Applies a change to a journal entry that is valid only while its writer is up, such as a
    /// registered name. `before` is the old value of the entry, and `after` is the new value. If
    /// only the writer's status (up or down) has changed, `before` equals `after`. Applying the
    /// same change twice has no further effect.
    ///
    /// `reason` tells why the entry was deleted, or why it is no longer valid.
    fn handle_owned(
        &mut self,
        member_id: &MemberId,
        key: Key,
        (before, after): (Option<&Blob>, Option<&Blob>),
        reason: DeletionReason,
    ) {
        let is_visible = self.view.visible.contains(member_id);
        let shown = after.filter(|_| is_visible);
        match key {
            Key::Name(..) => {
                let claims = |value: &Blob| claims(member_id, &key, value);
                let (before, shown) = (before.map(claims), shown.map(claims));
                self.update_claims(member_id, before, shown, reason);
            }
            Key::Claim(scope, child) => {
                let key = (scope, child);
                let claims = |entry: &ClaimEntry| claims_of_child(member_id, key, entry);
                let entry: Option<ClaimEntry> = decode(after);
                // Reuse the supervisor's decoded copy of the old entry (`before`). The copy can be
                // missing if this node has just joined.
                let known = self.supervisor.child(&key).and_then(|known| known.claim_of(member_id));
                let before = before.and_then(|bytes| {
                    known.map(claims).or_else(|| ClaimEntry::decode(bytes).as_ref().map(claims))
                });
                let shown = entry.as_ref().filter(|_| is_visible).map(claims);
                self.update_claims(member_id, before, shown, reason);
                self.update_child(key, |child| {
                    child.set_claim(member_id, entry, is_visible, reason);
                });
            }
            Key::Assigned(scope, child) => {
                let entry: Option<AssignedEntry> = decode(after);
                if let Some(entry) = &entry {
                    // Advance the clock, so that this node's next assignment of the child gets a
                    // greater timestamp than `entry`.
                    self.clock.handle_stamp(entry.stamp);
                }
                self.update_child((scope, child), |child| {
                    child.assign(member_id, entry, is_visible);
                });
            }
            Key::Handover(scope, child, number) => {
                let entry: Option<HandoverEntry> = decode(after);
                let known = self.supervisor.child(&(scope, child));
                if !known.is_some_and(|known| known.has_handover(member_id, number)) {
                    if entry.is_none() {
                        return;
                    }
                    let is_full = known.is_some_and(|known| known.is_full_for(member_id));
                    if is_full && self.me.as_ref() != Some(member_id) {
                        return self.refuse(member_id, "it keeps too many states of one child");
                    }
                }
                if let Some(entry) = &entry {
                    // Advance the clock, so that this node's next `HandoverEntry` gets a greater
                    // timestamp than `entry`.
                    self.clock.handle_stamp(entry.stamp);
                }
                self.update_child((scope, child), |child| {
                    child.set_handover((member_id, number), entry, is_visible);
                });
            }
            Key::Merged(loser, number) => {
                let is_ours = self.me.as_ref().is_some_and(|me| me.key() == loser);
                if let Some(entry) = decode(shown).filter(|_| is_ours) {
                    self.conflicts.handle_merged(member_id, number, entry);
                }
            }
            Key::Group(scope, group, number) if before.is_some() || shown.is_some() => {
                let metadata = decode(shown);
                let process = ProcessId { member_id: member_id.clone(), number };
                let change = ViewChange::Group { scope, group, process, metadata };
                self.outputs.push_back(Output::View(change));
            }
            Key::Group(..)
            | Key::Member
            | Key::Spec(..)
            | Key::Ended(..)
            | Key::SharedEntry(..) => (),
        }
    }

    /// Applies `change` to the child `key`, and starts or stops the child if necessary. Has no
    /// effect before this node has joined.
    pub(super) fn update_child(&mut self, key: ChildKey, change: impl FnOnce(&mut Child)) {
        self.with_supervisor(|supervisor, context| {
            supervisor.children.change(key, change);
            supervisor.reconcile(context, key);
        });
        self.check_child_requests(key);
    }

    /// Applies the journal entries that arrived before this node joined the cluster. The supervisor
    /// ignored these entries when they arrived.
    pub(super) fn apply_early_entries(&mut self) {
        let others = self.replication.writers().filter(|&of| self.me.as_ref() != Some(of));
        let changes = others.flat_map(|of| {
            self.replication.entries(of).map(move |(key, _, value)| {
                let (key, after) = (key.clone(), Written::Value(value.clone()));
                (of.clone(), Change { version: 0, key, before: None, after })
            })
        });
        for (member_id, change) in changes.collect::<Vec<_>>() {
            self.handle_change(&member_id, &change);
        }
    }

    /// Returns the version up to which this node has applied the journal of `member_id`, to its
    /// view and to its voter. During a backlog, the copy of the journal is ahead of this version.
    pub(super) fn applied_head(&self, member_id: &MemberId) -> Version {
        let head = self.replication.closed_head(member_id);
        let lags = self.view.backlog.keys(member_id).next().is_some();
        if lags { head.min(self.membership.closed(member_id)) } else { head }
    }

    /// Schedules an update of `self.view`. The update adds the claims, names and groups of
    /// `member_id` if `is_visible` is `true`, and removes them otherwise. Cluster-wide entries,
    /// such as metadata, are unaffected.
    pub(super) fn set_visible(&mut self, member_id: &MemberId, is_visible: bool) {
        self.view.members_changed = true;
        let changes = if is_visible {
            self.view.visible.insert(member_id.clone())
        } else {
            self.view.visible.remove(member_id)
        };
        if !changes {
            return;
        }
        self.view.outdated.insert(member_id.clone(), 0);
    }

    /// Processes the next journal entry of an incarnation in `self.view.outdated`. Adds the entry
    /// to `self.view` if the incarnation has come up. Removes it from the view if the incarnation
    /// is down or has stopped. Returns `false` if the view was already up to date.
    pub(super) fn update_next_entry(&mut self) -> bool {
        let Some((member_id, done)) = self.view.outdated.pop_first() else { return false };
        let journal = self.replication.journal(&member_id);
        let next = journal.and_then(|journal| journal.entries_after(done).next());
        let Some((version, key, written)) = next else { return true };
        let (key, value) = (Key::decode(key), written.value().cloned());
        self.view.outdated.insert(member_id.clone(), version);
        if let Some(Key::SharedEntry(SharedKey::GivenUp(scope, child, node), _)) = key {
            self.update_given_up((scope, child), node);
        } else if let (Some(key), Some(value)) = (key, value) {
            let has_stopped = self.retention.adoption.has_stopped(&member_id);
            let after = Some(&value).filter(|_| !has_stopped);
            self.handle_owned(&member_id, key, (Some(&value), after), DeletionReason::NodeLost);
        }
        true
    }

    /// Releases the children and names that the stopped incarnation `member_id` has claimed. The
    /// cluster-wide entries in its journal, such as child specifications, stay until another member
    /// has copied them.
    pub(super) fn retire(&mut self, member_id: &MemberId) {
        self.set_visible(member_id, false);
        self.requests.forwards_seen.forget(member_id);
        if self.retention.adoption.has_stopped(member_id) {
            return;
        }
        if self.replication.has_no_room_for(member_id) {
            // This node already stores the maximum number of journals, and the journal of
            // `member_id` is not among them. Keep no record of `member_id`, so that a faulty member
            // cannot fill the memory with invented incarnations.
            self.replication.remove(member_id);
        } else {
            let keys = self.shared_keys(member_id);
            self.retention.adoption.handle_inactive(self.now, member_id, true, keys);
        }
        self.view.outdated.insert(member_id.clone(), 0);
        if let Some(mut voter) = self.leasing.voter.take() {
            // The voter still knows a claim while its deletion waits in the backlog.
            let waiting = self.view.backlog.keys(member_id).filter_map(|key| Key::decode(key));
            let keys = self.decoded(member_id).map(|(key, _)| key).chain(waiting);
            let leased = keys.filter_map(|key| self.lease_key(&key));
            let leased: Vec<ChildKey> = leased.collect();
            voter.handle_incarnation_stopped(self.now, member_id, &leased);
            self.leasing.voter = Some(voter);
        }
        self.check_journal_requests(member_id);
    }

    /// Returns the keys of those entries in `member_id`'s journal that must outlive the member.
    /// Skips malformed keys.
    pub(super) fn shared_keys(&self, member_id: &MemberId) -> Vec<Blob> {
        let shared = self.replication.entries(member_id).filter(|(key, _, value)| {
            Key::is_shared_key(key) && Key::decode(key).is_some()
                || Key::is_unknown_shared(key, value)
        });
        shared.map(|(key, ..)| key.clone()).collect()
    }

    /// Iterates over the entries of `member_id`. Skips entries with unknown keys.
    pub(super) fn decoded(&self, member_id: &MemberId) -> impl Iterator<Item = (Key, &Blob)> {
        let entries = self.replication.entries(member_id);
        entries.filter_map(|(key, _, value)| Some((Key::decode(key)?, value)))
    }

    /// Updates the claim index after the claims in a journal entry of `member_id` have changed.
    /// `before` contains the old claims, and `after` contains the new claims. If a process loses a
    /// name, users see `loss` as the reason.
    fn update_claims(
        &mut self,
        member_id: &MemberId,
        before: Option<Vec<(ClaimKey, Claimant)>>,
        after: Option<Vec<(ClaimKey, Claimant)>>,
        loss: DeletionReason,
    ) {
        let mut made = after.unwrap_or_default();
        for (claim_key, claimant) in before.unwrap_or_default() {
            let place = made.iter().position(|(other, _)| *other == claim_key);
            let after = place.map(|place| made.remove(place).1);
            self.update_claim(member_id, claim_key, Some(&claimant.rank.process), after, loss);
        }
        for (claim_key, claimant) in made {
            self.update_claim(member_id, claim_key, None, Some(claimant), loss);
        }
    }

    /// Replaces a claim of `member_id` on `claim_key`. `before` identifies the process that made
    /// the old claim, and `after` is the new claim.
    fn update_claim(
        &mut self,
        member_id: &MemberId,
        claim_key: ClaimKey,
        before: Option<&ProcessId>,
        after: Option<Claimant>,
        loss: DeletionReason,
    ) {
        if self.me.as_ref() != Some(member_id) {
            if self.view.claims.is_full_for(&claim_key, member_id, before) {
                if after.is_some() {
                    self.refuse(member_id, "it has too many claims on one name");
                }
                return;
            }
            if let Some(claimant) = &after {
                self.clock.handle_stamp(claimant.rank.stamp);
            }
        }
        let child = after.as_ref().and_then(|claimant| claimant.child);
        let change = self.view.claims.replace(&self.config, &claim_key, before, after, loss);
        if let (ClaimKey::Name(scope, name), Some((holder, loss))) = (&claim_key, change) {
            let (scope, name) = (*scope, name.clone());
            let change = ViewChange::Name { scope, name, holder, loss };
            self.outputs.push_back(Output::View(change));
        }
        if !self.view.claims.contested.is_empty() || self.conflicts.has_losers() {
            self.with_conflicts(|conflicts, own| conflicts.handle_claims_changed(own, &claim_key));
        }
        if let ClaimKey::Name(scope, name) = claim_key {
            let name = (scope, name);
            for other in self.supervisor.handle_name(&name) {
                if child != Some(other) {
                    // The child `other` needs this name, but a different child may now hold it.
                    // Requests that wait for `other` may then have to look up the name again.
                    self.check_child_requests(other);
                }
            }
        }
    }
}

/// Returns whether a child's specification is so large that no node may start the child. To start a
/// child, a node copies parts of the specification into a `ClaimEntry`. That entry must fit into a
/// network frame.
pub(super) fn is_oversized_spec(entry: &Blob) -> bool {
    SPEC_ENTRY_BYTES_MAX < entry.len()
}

pub(super) fn decode<E: Entry>(entry: Option<&Blob>) -> Option<E> {
    entry.and_then(|bytes| E::decode(bytes))
}

/// Returns the claims in one entry of `member_id`'s journal. Each claim is a child or name, paired
/// with the process that claims it.
pub(super) fn claims(member_id: &MemberId, key: &Key, value: &Blob) -> Vec<(ClaimKey, Claimant)> {
    if let Key::Name(scope, name) = key {
        let claimant = NameEntry::decode(value).map(|entry| name_claimant(member_id, entry));
        let claim = claimant.map(|claimant| (ClaimKey::Name(*scope, name.clone()), claimant));
        return claim.into_iter().collect();
    }
    let Key::Claim(scope, child) = *key else { return Vec::new() };
    let entry = ClaimEntry::decode(value);
    entry.map_or_else(Vec::new, |entry| claims_of_child(member_id, (scope, child), &entry))
}

/// Converts `entry` into a claim on the child and, if the child has a name, a claim on that name.
fn claims_of_child(
    member_id: &MemberId,
    (scope, child): ChildKey,
    entry: &ClaimEntry,
) -> Vec<(ClaimKey, Claimant)> {
    let claimant = |value| Claimant {
        rank: entry.rank_inputs.rank(member_id),
        child: Some((scope, child)),
        running: entry.running,
        has_run: entry.has_run(),
        value,
    };
    let on_child = (ClaimKey::Child(scope, child), claimant(Blob::default()));
    let name = entry.name.clone().map(|(scope, name)| ClaimKey::Name(scope, name));
    let on_name = name.map(|claim_key| (claim_key, claimant(entry.value.clone())));
    core::iter::once(on_child).chain(on_name).collect()
}

/// Returns the `Claimant` for the process in `entry`.
fn name_claimant(member_id: &MemberId, entry: NameEntry) -> Claimant {
    let rank = entry.rank_inputs.rank(member_id);
    Claimant { rank, child: None, running: true, has_run: true, value: entry.value }
}
