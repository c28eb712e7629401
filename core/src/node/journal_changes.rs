//! Passes each change of a journal, local or remote, to the parts that derive state from it.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use crate::api::{ChildMove, Output, ViewChange};
use crate::crdt::{Change, Version, Written};
use crate::node::Node;
use crate::node::cleanup::OwnEnd;
use crate::node::cluster::cluster;
use crate::node::given::Occasion;
use crate::node::view::{child_claimant, decode, is_oversized_spec, name_claimant};
use crate::spec::ChildOutcome;
use crate::supervisor::{Child, Supervisor};
use crate::types::limits::MEMBERS_MAX;
use crate::types::{Blob, ChildKey, Generation, MemberId, Name, NodeId, ProcessId, Scope, Set};
use crate::wire::entry::{
    AssignedEntry, ClaimEntry, DeletionReason, EndedEntry, Entry as _, GivenUpEntry, HandoverEntry,
    KeptNameEntry, Key, MemberEntry, SharedKey,
};
use crate::wire::message::ClaimKey;

impl Node {
    pub(super) fn handle_change(&mut self, member_id: &MemberId, change: &Change) {
        let after = change.after.value();
        let Some(key) = Key::decode(&change.key) else {
            // A later release may have written this entry. This node cannot interpret it, but a
            // shared entry must outlive its writer, so it is still adopted.
            if after.is_some_and(|value| Key::is_unknown_shared(&change.key, value))
                && self.view.has_stopped(member_id)
            {
                let unknown = Vec::from([change.key.clone()]);
                self.adoption.handle_inactive(self.now, member_id, unknown);
            }
            return;
        };
        // Ranges count from any journal, and every node copies them into its own.
        if self.view.has_stopped(member_id) && !matches!(key, Key::Ranges(_)) {
            if !Key::is_shared_key(&change.key) {
                // The view may still contain the previous value, which must be removed.
                let entries =
                    (change.before.as_ref(), after.filter(|_| key.succeeded_child().is_some()));
                if entries.1.is_some() {
                    self.adoption.handle_last_runs(self.now, member_id, key.succeeded_child());
                }
                return self.handle_owned(member_id, key, entries, DeletionReason::NodeLost);
            }
            // A shared entry stays valid without its writer, and is applied below. It may have
            // arrived after `retire` listed the entries to adopt, so add it to that list.
            let keys = Vec::from([change.key.clone()]);
            self.adoption.handle_inactive(self.now, member_id, keys);
        }
        match key {
            Key::Member => {
                if let Some(bytes) = after {
                    self.membership.handle_member(member_id, MemberEntry::decode(bytes));
                }
            }
            // This bounds the memory that a faulty member can fill. Deletions are always applied,
            // because they add nothing.
            Key::Spec(scope, child, generation) | Key::Ended(scope, child, generation)
                if after.is_some()
                    && self.has_too_many_generations(member_id, (scope, child), generation) =>
            {
                self.refuse(member_id, "it has too many generations of one child");
            }
            Key::Spec(scope, child, generation) => {
                if after.is_some_and(is_oversized_spec) {
                    self.refuse(member_id, "it wrote a specification that is too large to run");
                }
                let after = after.filter(|entry| !is_oversized_spec(entry));
                // A node that has not joined catches up later, in `apply_early_entries`.
                if let Some(me) = &self.me {
                    let generation = ((scope, child), generation);
                    self.children.set_spec(&self.config.rule, me, member_id, generation, after);
                    self.reconcile((scope, child));
                }
                self.check_child_requests((scope, child));
            }
            Key::Ended(scope, child, generation) => {
                let entry = (decode(after), change.version);
                self.handle_end(member_id, ((scope, child), generation), entry);
                self.check_child_requests((scope, child));
            }
            Key::Ranges(_) => {
                let of_peer = after.filter(|_| self.me.as_ref() != Some(member_id));
                decode(of_peer).iter().for_each(|entry| self.merge_ranges(entry));
            }
            // Nothing is derived from this counter. `Cluster::lost_states` reads the journal.
            Key::LostStates => (),
            Key::SharedEntry(shared_key, dot) => {
                // Advance the clock, so that this node's next write of the key supersedes this one.
                if self.me.as_ref() != Some(member_id) {
                    self.clock.handle_stamp(dot.stamp);
                }
                self.shared_entries.handle_write(member_id, &shared_key, dot, decode(after));
            }
            Key::Name(..)
            | Key::Claim(..)
            | Key::Merged(..)
            | Key::Group(..)
            | Key::Assigned(..)
            | Key::KeptName(..)
            | Key::Handover(..) => {
                // `handle_owned` hides the entries of members that are down. A voter needs their
                // claims too, because a promise holds until it expires or its claim is deleted.
                self.leasing.handle_claim(&cluster!(self), member_id, &key, change);
                let entries = (change.before.as_ref(), after);
                let reason = match change.after {
                    Written::Deleted(reason) => DeletionReason::of(reason),
                    Written::Value(_) => DeletionReason::Ended,
                };
                self.handle_owned(member_id, key, entries, reason);
            }
        }
    }

    fn has_too_many_generations(
        &self,
        writer: &MemberId,
        key: ChildKey,
        generation: Generation,
    ) -> bool {
        self.me.as_ref() != Some(writer)
            && self
                .children
                .child(&key)
                .is_some_and(|child| child.generations.is_full_for(generation))
    }

    /// Handles a change of the end of a generation in the journal of `member_id`. `entry` is `None`
    /// if the record was deleted.
    fn handle_end(
        &mut self,
        member_id: &MemberId,
        (key, generation): (ChildKey, Generation),
        (entry, version): (Option<EndedEntry>, Version),
    ) {
        let Some(me) = &self.me else { return };
        let is_written = entry.is_some();
        let is_own = me == member_id;
        if let Some(entry) = &entry {
            // Advance the clock, so that the child's next generation gets a later timestamp.
            self.clock.handle_stamp(entry.stamp.max(generation.stamp()));
            if is_own {
                let (previous, is_final) = (entry.previous, entry.outcome.is_final());
                self.cleanup.add(OwnEnd { key, generation, previous, is_final, version });
            }
        }
        self.children.set_end(&self.config.rule, me, member_id, (key, generation), entry);
        if is_written && !is_own {
            self.repeat_end(key, generation);
        }
        self.reconcile(key);
        if !is_written {
            self.discard_given(key);
        }
    }

    /// Applies new ranges to the next child that they concern. Returns `false` if there is none.
    pub(super) fn recall_next_child(&mut self) -> bool {
        let Some((key, me)) = self.children.pop_affected().zip(self.me.as_ref()) else {
            return false;
        };
        self.children.change_generations(&self.config.rule, me, key, |_| ());
        // The claim must not go before the end, for the reason that `repeat_end` gives.
        if self.supervisor.runs().instances().process_of(&key).is_some() {
            self.write_ranges();
        }
        self.reconcile(key);
        self.check_child_requests(key);
        true
    }

    /// Copies an end of the child `key` that another member has written into this node's journal:
    ///
    /// * If the child runs here. The copy precedes the deletion of the claim. Without it, a member
    ///   that hears from this node sooner than from the one that ended the child would see an
    ///   unclaimed child, and start it again.
    /// * If a `terminate` has ended several generations, and this node copies the end of one. A
    ///   member that learned of only that end would start one of the other generations.
    /// * If this node has a weaker record of `generation`, which would otherwise count as a copy.
    fn repeat_end(&mut self, key: ChildKey, generation: Generation) {
        let instances = self.supervisor.runs().instances();
        let instance = instances.process_of(&key).and_then(|number| instances.get(number));
        let running = instance.map(|instance| instance.claim.generation());
        self.with_supervisor(|_, context| {
            let Some(Child { generations, .. }) = context.children.child(&key) else { return };
            let me = context.me;
            let mut ends = generations.recorded_ends(generation);
            let own =
                ends.find(|end| end.generation() == generation && end.journals().contains(me));
            let of_process = running.and_then(|running| generations.end_of(running));
            let is_involved = running.is_some()
                || generations.creations().iter().any(|spec| spec.journal() == Some(me))
                || generations.ends().iter().any(|end| end.journals().contains(me));
            let terminated = generations
                .end_of(generation)
                .filter(|end| is_involved && end.entry().outcome == ChildOutcome::Terminated);
            for end in terminated.into_iter().chain(of_process).chain(own) {
                context.repeat_end(key, end);
            }
        });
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
        let is_visible = self.view.visible().contains(member_id);
        let shown = after.filter(|_| is_visible);
        match key {
            Key::Name(scope, name) => {
                self.update_name(member_id, (scope, name), (before, shown), reason);
            }
            Key::Claim(scope, child) => {
                // A failover hides thousands of claims at once, and need not decode them again.
                let known = || self.children.child(&(scope, child))?.claim_of(member_id).cloned();
                let unchanged = (after.is_some() && before == after).then(known).flatten();
                self.update_claim(member_id, (scope, child), unchanged.or_else(|| decode(after)));
            }
            Key::Assigned(scope, child) => {
                let entry: Option<AssignedEntry> = decode(after);
                if let Some(entry) = &entry {
                    // Advance the clock, so that this node's next assignment of the child gets a
                    // greater timestamp than `entry`.
                    self.clock.handle_stamp(entry.stamp);
                }
                self.update_child((scope, child), |child| {
                    child.assign(member_id, entry, is_visible)
                });
            }
            Key::Handover(scope, child, number) => {
                let entry: Option<HandoverEntry> = decode(after);
                let known = self.children.child(&(scope, child));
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
            Key::KeptName(scope, child, name) => {
                self.update_kept_name((scope, child), (member_id, name), decode(shown))
            }
            Key::Merged(loser, number) => {
                let me = self.me.clone().filter(|me| me.key() == loser);
                if let Some((entry, me)) = decode(shown).zip(me) {
                    let loser = ProcessId { member_id: me, number };
                    // Release the loser now. If the same delta also ends the child, the node would
                    // otherwise report the merged state as lost.
                    let mut effects = VecDeque::new();
                    self.conflicts.handle_merged(member_id, loser, entry, &mut effects);
                    effects.into_iter().for_each(|effect| self.carry_out(effect));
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
            | Key::LostStates
            | Key::Ranges(_)
            | Key::Spec(..)
            | Key::Ended(..)
            | Key::SharedEntry(..) => (),
        }
    }

    fn update_kept_name(
        &mut self,
        key: ChildKey,
        name: (&MemberId, Blob),
        entry: Option<KeptNameEntry>,
    ) {
        let is_own = self.me.as_ref() == Some(name.0);
        self.registry.handle_offer(key, name, entry);
        if let Some(entry) = entry.filter(|_| !is_own) {
            // Advance the clock, so that this node's offer wins if the child later moves on from
            // here.
            self.clock.handle_stamp(entry.stamp);
            self.release_kept_names(key);
            self.inherit_late_names(key);
        }
    }

    /// Applies `change` to the child `key`, and starts or stops the child if necessary. Has no
    /// effect before this node has joined.
    pub(super) fn update_child(&mut self, key: ChildKey, change: impl FnOnce(&mut Child)) {
        if self.me.is_some() {
            self.children.change(key, change);
            self.reconcile(key);
        }
        self.check_child_requests(key);
    }

    /// Acts on a change of the child `key`, and then on what that means for its nested children.
    fn reconcile(&mut self, key: ChildKey) {
        if !self.children.has_nested() {
            return self.reconcile_child(key);
        }
        let mut due = Vec::from([key]);
        let mut done = Set::new();
        while let Some(key) = due.pop() {
            self.reconcile_child(key);
            // A claim can suspend the end of a parent, so any change can bring that end into force.
            if self.children.take_change_of_ends(key) && done.insert(key) {
                due.extend(self.children.nested(&key));
            }
        }
    }

    fn reconcile_child(&mut self, key: ChildKey) {
        let has_choice = self.children.has_choice(&key);
        if let Some(me) = self.me.as_ref().filter(|_| has_choice) {
            // The claims or the parent may have changed, and with them the ends that are suspended
            // and the specifications that are kept.
            self.children.change_generations(&self.config.rule, me, key, |_| ());
        }
        self.release_kept_names(key);
        if has_choice {
            self.discard_given(key);
        }
        // The specification of the generation that an offer belongs to can arrive after the offer.
        self.inherit_late_names(key);
        let parents = self.children.take_changed_parents();
        let shown = self.with_supervisor(|own, context| own.reconcile(context, key, parents));
        if let Some(shown) = shown {
            self.children.set_shown(key, shown);
        }
    }

    /// Replaces the claim of `member_id` on the child `key`.
    fn update_claim(&mut self, member_id: &MemberId, key: ChildKey, entry: Option<ClaimEntry>) {
        let Some(me) = &self.me else { return };
        let is_visible = self.view.visible().contains(member_id);
        if let Some(entry) = entry.as_ref().filter(|_| is_visible && me != member_id) {
            self.clock.handle_stamp(entry.rank_inputs.stamp);
        }
        let passage = entry.as_ref().and_then(|entry| self.move_of(member_id, entry));
        let claimants = self.children.change(key, |child| {
            child.set_claim(member_id, entry, is_visible);
            passage.into_iter().for_each(|passage| child.record_move(passage));
            child
                .visible_claims()
                .map(|claim| child_claimant(&claim.member_id, &claim.entry))
                .collect()
        });
        let claim_key = ClaimKey::Child(key.0, key.1);
        self.view.claims_mut().set_child(&self.config, me, &claim_key, claimants);
        self.check_conflict(&claim_key);
        self.reconcile(key);
        self.check_child_requests(key);
    }

    /// Returns the move that has brought a child to `member_id`, once a process has started there.
    fn move_of(&self, member_id: &MemberId, claim: &ClaimEntry) -> Option<ChildMove> {
        if !claim.has_started {
            return None;
        }
        let (from, cause) = self.earlier_node(member_id, claim)?;
        let at = claim.rank_inputs.stamp.wall();
        Some(ChildMove { at, from: from.clone(), to: member_id.node().clone(), cause })
    }

    /// Returns the other node that ran a child before `member_id` claimed it, and why it stopped.
    pub(super) fn earlier_node(
        &self,
        member_id: &MemberId,
        claim: &ClaimEntry,
    ) -> Option<(&NodeId, DeletionReason)> {
        let (runner, cause) = claim.predecessor?;
        let known = self.membership.table().by_key(runner);
        let from = known.or_else(|| self.replication.writer(runner))?.node();
        (from != member_id.node()).then_some((from, cause))
    }

    /// Replaces the claim of `member_id` on a name, from the entry `before` to the entry `after`.
    /// If a process loses the name, users see `loss` as the reason.
    fn update_name(
        &mut self,
        member_id: &MemberId,
        (scope, name): (Scope, Name),
        (before, after): (Option<&Blob>, Option<&Blob>),
        loss: DeletionReason,
    ) {
        let claimant = |value| Some(name_claimant(member_id, decode(value)?));
        let before = claimant(before).map(|claimant| claimant.rank.process);
        let after = claimant(after);
        if let Some(claimant) = after.as_ref().filter(|_| self.me.as_ref() != Some(member_id)) {
            self.clock.handle_stamp(claimant.rank.stamp);
        }
        let claims = self.view.claims_mut();
        let claim_key = ClaimKey::Name(scope, name.clone());
        let change = claims.replace(&self.config, &claim_key, before.as_ref(), after, loss);
        if claims.is_challenged(&claim_key) {
            self.yield_inherited(scope, &name);
        }
        if let Some((holder, loss)) = change {
            self.outputs.push_back(Output::View(ViewChange::Name { scope, name, holder, loss }));
        }
        self.check_conflict(&claim_key);
    }

    fn check_conflict(&mut self, claim_key: &ClaimKey) {
        if !self.view.claims().contested().is_empty() || self.conflicts.has_losers() {
            self.with_conflicts(|conflicts, own| conflicts.handle_claims_changed(own, claim_key));
        }
    }

    /// Applies the record that `node` has given up the child `key`. Like a claim, the record is
    /// valid only while the incarnation that wrote it is up, because the next incarnation may run
    /// different code.
    fn update_given_up(&mut self, key: ChildKey, node: NodeId) {
        let value = self.shared_entries.value(&SharedKey::GivenUp(key.0, key.1, node.clone()));
        let entry = value.and_then(|value| GivenUpEntry::decode(value)).filter(|entry| {
            self.view.visible().contains(&MemberId::new(node.clone(), entry.incarnation))
        });
        if entry.is_none() {
            if !self.children.child(&key).is_some_and(|child| child.was_given_up_by(&node)) {
                return;
            }
            self.supervisor.handle_release(self.now, &key);
        }
        self.update_child(key, |child| child.set_given_up(&node, entry));
    }

    /// Applies the next change of a cluster-wide value, such as metadata. Returns `false` if no
    /// work is pending.
    pub(super) fn handle_shared_change(&mut self) -> bool {
        let shared_entries = &mut self.shared_entries;
        let Some((key, value)) = shared_entries.poll_change(self.me.as_ref(), &mut self.effects)
        else {
            return !self.effects.is_empty();
        };
        match key {
            SharedKey::Meta(scope, key) => {
                self.outputs.push_back(Output::View(ViewChange::Meta { scope, key, value }));
            }
            SharedKey::Members => {
                // If this node cannot decode the member list, it accepts all nodes as members.
                let listed = value.as_ref().and_then(decode_members);
                self.membership.handle_member_list(listed.clone());
                self.placement_view.mark_changed();
                self.outputs.push_back(Output::View(ViewChange::MemberList { listed }));
            }
            SharedKey::Evicted(node) => {
                self.membership.handle_evicted(&node, decode(value.as_ref()));
            }
            SharedKey::GivenUp(scope, child, node) => self.update_given_up((scope, child), node),
            SharedKey::Cordon(node) => {
                self.placement_view.set_cordon(
                    self.now,
                    &self.config,
                    node,
                    decode(value.as_ref()),
                );
                if !self.cluster().is_emptying() && self.me.is_some() {
                    let key = Key::LostStates.encode();
                    self.replication.delete(&key, DeletionReason::Ended.byte());
                }
                self.with_supervisor(Supervisor::handle_restrictions);
            }
            SharedKey::Rollout(kind) => {
                self.placement_view.set_rollout(&kind, decode(value.as_ref()));
                self.with_supervisor(Supervisor::handle_restrictions);
            }
            SharedKey::Given(scope, child, listing) => {
                self.apply_given((scope, child), &listing, Occasion::Running);
                self.discard_gift((scope, child), listing);
            }
            SharedKey::MovesPaused(_) => {
                if value.is_none() {
                    self.with_supervisor(|own, context| own.recheck_placement(context));
                }
            }
        }
        true
    }

    /// Adds the next entry of an incarnation that has come up to the view, or removes the next one
    /// of an incarnation that is down or has stopped. Returns `false` if the view is up to date.
    pub(super) fn update_next_entry(&mut self) -> bool {
        let Some((member_id, entry)) = self.view.next_outdated(&self.replication) else {
            return false;
        };
        if let Some((Key::SharedEntry(SharedKey::GivenUp(scope, child, node), _), _)) = entry {
            self.update_given_up((scope, child), node);
        } else if let Some((key, Some(value))) = entry {
            let is_void = self.view.has_stopped(&member_id) && key.succeeded_child().is_none();
            if self.view.has_stopped(&member_id) && !is_void {
                self.adoption.handle_last_runs(self.now, &member_id, key.succeeded_child());
            }
            let after = (!is_void).then_some(&value);
            self.handle_owned(&member_id, key, (Some(&value), after), DeletionReason::NodeLost);
        }
        if !self.view.is_outdated(&member_id) {
            self.check_journal_requests(&member_id);
        }
        true
    }

    /// Applies the journal entries that arrived before this node joined the cluster. The supervisor
    /// ignored these entries when they arrived.
    pub(super) fn apply_early_entries(&mut self) {
        let others = self.replication.writers().filter(|&writer| self.me.as_ref() != Some(writer));
        let changes = others.flat_map(|writer| {
            self.replication.entries(writer).map(move |(key, _, value)| {
                let key = key.clone();
                let after = Written::Value(value.clone());
                (writer.clone(), Change { version: 0, key, before: None, after })
            })
        });
        for (member_id, change) in changes.collect::<Vec<_>>() {
            self.handle_change(&member_id, &change);
        }
    }
}

/// Decodes the member list. Returns `None` if the list is malformed or too long.
fn decode_members(value: &Blob) -> Option<BTreeSet<NodeId>> {
    BTreeSet::decode(value).filter(|listed| listed.len() <= MEMBERS_MAX)
}
