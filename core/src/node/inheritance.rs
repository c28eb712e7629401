//! Connects the registry with the children when names and groups pass from one process to another.
//! `registry/moves.rs` describes the protocol.
//!
//! These writes are carried out at once. Another start or merge may already be queued, and it reads
//! the journal to see which names are taken.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::crdt::Version;
use crate::effect::{Effect, Keep};
use crate::node::Node;
use crate::node::given::Occasion;
use crate::resolution::Standing;
use crate::types::{Blob, ChildKey, Generation, MemberId, Stamp};
use crate::wire::entry::{DeletionReason, Entry as _, Key, NameEntry, RankInputs};

impl Node {
    pub(super) fn keep_names(
        &mut self,
        (key, keep): (ChildKey, Keep),
        number: u64,
        generation: Generation,
    ) {
        // These writes must precede the deletion of the claim, which is already queued.
        let Some(me) = &self.me else { return };
        // A claim names the offers that it has taken by their stamps. If this one had such a stamp
        // too, it would count as taken at once.
        let stamp = || {
            let claims = self.children.child(&key).into_iter().flat_map(|it| it.active_claims());
            self.clock.stamp().after(claims.flat_map(|claim| claim.entry.inherited.iter().copied()))
        };
        let writes =
            self.registry.keep((key, keep), (number, generation), stamp, (me, &self.replication));
        self.carry_out_all(writes);
    }

    /// Gives the starting process `number` the names and groups of its predecessor.
    pub(super) fn inherit_names(&mut self, number: u64) {
        let Some(instance) = self.supervisor.runs().instances().get(number) else { return };
        let key = instance.key;
        // Most starts follow no move, so they have no names to take and no old stamps to clear.
        let has_none = !self.registry.has_offers(&key) && self.registry.kept_for(&key).is_none();
        if has_none && instance.claim.inherited.is_empty() {
            return self.apply_all_given(number, Occasion::Start);
        }
        let stamps = self.take_offered_names(key, number);
        self.with_runs(|runs, context| runs.record_inherited(context, number, stamps));
    }

    /// Keeps the names and groups of the child `key` in place of a member that leaves.
    pub(super) fn hold_names(
        &mut self,
        key: ChildKey,
        rank_inputs: RankInputs,
        generation: Generation,
    ) {
        if !self.registry.has_offers(&key) {
            return;
        }
        let number = rank_inputs.number;
        self.registry.handle_starting(number, rank_inputs);
        self.take_offered_names(key, number);
        self.keep_names((key, Keep::ALL), number, generation);
        self.handle_ended(number);
    }

    /// Gives the new process `number` the names and groups of the child `key`. Returns the stamps
    /// of the offers that it has dealt with.
    fn take_offered_names(&mut self, key: ChildKey, number: u64) -> Vec<Stamp> {
        let Some(me) = &self.me else { return Vec::new() };
        let is_active = |generation| self.children.is_active(&key, generation);
        let mut writes = VecDeque::new();
        let (stamps, previous) =
            self.registry.inherit((me, number), key, is_active, &self.replication, &mut writes);
        self.carry_out_all(writes);
        self.apply_all_given(number, Occasion::Start);
        if let Some(previous) = previous {
            let mut deletions = VecDeque::new();
            self.registry.remove(previous, DeletionReason::Moved, &mut deletions);
            self.carry_out_all(deletions);
        }
        stamps
    }

    /// Gives the running process of the child `key` the names and groups that another member has
    /// kept for that child, for example during a partition.
    pub(super) fn inherit_late_names(&mut self, key: ChildKey) {
        if !self.registry.has_offers(&key) {
            return;
        }
        let instances = self.supervisor.runs().instances();
        let is_running = |it: &u64| instances.is_present(*it) && self.registry.is_running(*it);
        let Some(number) = instances.process_of(&key).filter(is_running) else { return };
        let Some(me) = &self.me else { return };
        let child = (key, &*instances[number].claim.inherited);
        let is_active = |generation| self.children.is_active(&key, generation);
        let mut writes = VecDeque::new();
        let journals = &self.replication;
        let stamps =
            self.registry.inherit_late((me, number), child, is_active, journals, &mut writes);
        self.carry_out_all(writes);
        if let Some(stamps) = stamps {
            self.with_runs(|runs, context| runs.record_inherited(context, number, stamps));
        }
    }

    /// Gives the process `number` the names and groups of the loser that it has beaten.
    pub(super) fn take_names(&mut self, number: u64, entries: &[(Blob, Blob)]) {
        let Some(me) = &self.me else { return };
        let mut writes = VecDeque::new();
        self.registry.take_names((me, number), entries, &self.replication, &mut writes);
        self.carry_out_all(writes);
    }

    /// Gives up the names that this node keeps for the child `key` once nobody needs them: a later
    /// process has them, or the child has ended.
    pub(super) fn release_kept_names(&mut self, key: ChildKey) {
        let Some((_, offer)) = self.registry.kept_for(&key) else { return };
        let child = self.children.child(&key);
        let Some(child) = child.filter(|child| child.generations.is_active(offer.generation))
        else {
            return self.registry.release(key, DeletionReason::Ended, &mut self.effects);
        };
        let successor = child
            .active_claims()
            .find(|claim| claim.entry.running && claim.entry.inherited.contains(&offer.stamp));
        let successor = successor.map(|claim| &claim.member_id);
        let heir = successor.or_else(|| self.registry.later_offerer(&key));
        let Some(heir) = heir.cloned() else { return };
        let reason = DeletionReason::Moved;
        if let Some(number) = self.registry.withdraw_offer(key, reason, &mut self.effects) {
            self.pass_names(number, &heir, reason);
        }
    }

    /// Deletes the entries of the ended process `number` once all peers have what `heir` has
    /// written so far. Otherwise, a peer with a slow link to `heir` would see the names as free.
    pub(super) fn pass_names(&mut self, number: u64, heir: &MemberId, reason: DeletionReason) {
        self.registry.pass_on(number, (heir, self.replication.closed_head(heir)), reason);
    }

    /// Deletes the entries that no peer needs any more, and asks about the others.
    pub(super) fn release_passed_names(&mut self) {
        let visible = self.view.visible();
        let is_peer = |member: &&MemberId| self.membership.is_open(member.node());
        let has_spread = |heir: &MemberId, version: Version| {
            let has_it = |peer| peer == heir || version <= self.replication.acked(heir, peer);
            !visible.contains(heir) || visible.iter().filter(is_peer).all(has_it)
        };
        self.registry.release_passed(has_spread, &mut self.effects);
        let awaited = self.registry.heirs().map(|(heir, version)| (heir.clone(), version));
        for (heir, version) in Vec::from_iter(awaited) {
            self.replication.request_acks(&heir, version.min(self.replication.closed_head(&heir)));
        }
    }

    /// Writes the new `standing` of the process `number` into the entries of its names.
    pub(super) fn set_standing(&mut self, number: u64, standing: Standing) {
        let Some(me) = self.me.as_ref().filter(|_| self.registry.set_standing(number, standing))
        else {
            return;
        };
        let names = self.registry.keys_of(number).filter(|key| matches!(key, Key::Name(..)));
        let writes = names.filter_map(|key| {
            let mut entry = NameEntry::decode(self.replication.value(me, &key.encode())?)?;
            entry.rank_inputs.standing = standing;
            Some(Effect::put(&key, &entry))
        });
        self.carry_out_all(Vec::from_iter(writes));
    }

    pub(super) fn take_away(&mut self, number: u64, key: &Key, reason: DeletionReason) {
        let deletion = self.registry.take_away(number, key, reason);
        self.carry_out_all(deletion);
    }

    pub(super) fn carry_out_all(&mut self, writes: impl IntoIterator<Item = Effect>) {
        writes.into_iter().for_each(|write| self.carry_out(write));
    }
}
