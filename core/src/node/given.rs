//! Keeps a name or a group with the child that it was given to.
//!
//! The entries of a process end with it, or with its node. So the node also writes a shared entry
//! for each name and group that is given to a child, and each process of that child holds what the
//! shared entries say. A removal is a later write of the same entry. It therefore reaches all
//! copies of the child after a partition, and no copy can undo it.
//!
//! A replacement cannot know what has become of a name on the other side of a partition. Its claim
//! is marked as *inherited*, and gives way to any other.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::claims::Claimant;
use crate::effect::Effect;
use crate::node::Node;
use crate::node::view::decode;
use crate::supervisor::End;
use crate::types::{Blob, ChildKey, Name, Scope, Set};
use crate::wire::entry::{DeletionReason, Entry as _, GivenEntry, Key, SharedKey};
use crate::wire::message::{ClaimKey, Mutation, Refusal};
use crate::wire::ranges::Ending;

/// When a process gets the names of its child.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Occasion {
    /// A name that another process holds at this moment is no longer the child's.
    Start,
    /// Another copy of the child may be about to contest such a name.
    Running,
}

/// What a [`Mutation`] means for a name or a group of a child.
pub(super) struct Gift {
    number: u64,
    key: Key,
    /// The new value; `None` for a removal.
    value: Option<Blob>,
    /// Whether the request gives it, instead of changing what was given before.
    is_new: bool,
}

impl Node {
    /// Returns what `mutation` changes for the child of its process, if anything. Refuses to give
    /// anything to a child that has ended, because its stopping process would lose it at once.
    pub(super) fn gift_in(&self, mutation: &Mutation) -> Result<Option<Gift>, Refusal> {
        let gift = self.find_gift(mutation);
        let instances = self.supervisor.runs().instances();
        let has_ended =
            |gift: &Gift| !instances[gift.number].runs_active_generation(&self.children);
        if gift.as_ref().is_some_and(|gift| gift.is_new && has_ended(gift)) {
            return Err(Refusal::NoProcess);
        }
        Ok(gift)
    }

    fn find_gift(&self, mutation: &Mutation) -> Option<Gift> {
        let (Mutation::Register { number, .. }
        | Mutation::Update { number, .. }
        | Mutation::Unregister { number, .. }
        | Mutation::JoinGroup { number, .. }
        | Mutation::LeaveGroup { number, .. }) = *mutation
        else {
            return None;
        };
        let is_new = matches!(
            mutation,
            Mutation::Register { is_given: true, .. } | Mutation::JoinGroup { is_given: true, .. }
        );
        if !is_new && !self.shared_entries.has_given() {
            return None;
        }
        self.supervisor.runs().instances().get(number)?;
        let (key, value) = match mutation.clone() {
            Mutation::Register { scope, name, value, .. }
            | Mutation::Update { scope, name, value, .. } => (Key::Name(scope, name), Some(value)),
            Mutation::Unregister { scope, name, .. } => (Key::Name(scope, name), None),
            Mutation::JoinGroup { scope, group, metadata, .. } => {
                (Key::Group(scope, group, number), Some(metadata))
            }
            Mutation::LeaveGroup { scope, group, .. } => (Key::Group(scope, group, number), None),
            Mutation::RestartChild { .. } | Mutation::Nothing => return None,
        };
        let is_given = is_new || self.registry.given(number, &key).is_some();
        is_given.then_some(Gift { number, key, value, is_new })
    }

    /// Writes the shared entry for a change that the registry has accepted.
    pub(super) fn record_gift(&mut self, Gift { number, key, value, is_new }: Gift) {
        let instance = &self.supervisor.runs().instances()[number];
        let shared = SharedKey::Given(instance.key.0, instance.key.1, key.listing());
        let known = decode::<GivenEntry>(self.shared_entries.value(&shared));
        // A start hook that registers the name again must not undo a removal on another side.
        if !is_new && known.map(|known| known.value) == value {
            return;
        }
        let generation = instance.claim.generation();
        let takeovers = instance.claim.rank_inputs.takeovers;
        let entry = value.map(|value| GivenEntry { generation, takeovers, value }.encode());
        if is_new {
            self.registry.mark_given(number, &key);
        }
        self.write_shared_entry(&shared, entry);
    }

    /// Lets the local process `number` hold exactly the names and groups of its child.
    pub(super) fn apply_all_given(&mut self, number: u64, occasion: Occasion) {
        let Some(key) = self.supervisor.runs().instances().child_of(number) else { return };
        let mut listings = Set::from_iter(self.shared_entries.given_to(key).cloned());
        listings.extend(self.registry.given_listings(number));
        listings.iter().for_each(|listing| self.apply_given(key, listing, occasion));
    }

    /// Lets the local process of the child `child` hold `listing` as its shared entry says.
    pub(super) fn apply_given(&mut self, child: ChildKey, listing: &Blob, occasion: Occasion) {
        let instances = self.supervisor.runs().instances();
        let Some(number) =
            instances.process_of(&child).filter(|it| self.registry.can_change_names(*it))
        else {
            return;
        };
        let Some((key, me)) = Key::of_listing(listing, number).zip(self.me.as_ref()) else {
            return;
        };
        let shared = SharedKey::Given(child.0, child.1, listing.clone());
        let held = self.registry.given(number, &key);
        let Some(entry) = self.valid_gift(child, &shared) else {
            return held
                .into_iter()
                .for_each(|_| self.take_away(number, &key, DeletionReason::Unregistered));
        };
        let claimants = if let Key::Name(scope, name) = &key {
            self.view.claims().claimants(&ClaimKey::Name(*scope, name.clone()))
        } else {
            Vec::new().into()
        };
        let is_of_child = |claimant: &Claimant| claimant.rank.origin.id == child.1;
        // Another copy of the child holds the name in its own right.
        let is_backed = claimants.iter().any(|it| is_of_child(it) && !it.is_inherited);
        let rival = claimants.iter().position(|it| !is_of_child(it) && !it.is_inherited);
        // The view can still show the claim of the previous process, which has just lost the name.
        // If that counted, each new process would claim the name, lose it and restart, without end.
        let still_contends = |(place, it): (usize, &Claimant)| {
            let has_lost_here = it.rank.process.member_id == *me && rival < Some(place);
            is_of_child(it) && !it.is_inherited && !has_lost_here
        };
        if held.is_none() && rival.is_some() && !claimants.iter().enumerate().any(still_contends) {
            if occasion == Occasion::Start {
                self.write_shared_entry(&shared, None);
            }
            return;
        }
        // A failover lies between the gift and this process, and nothing has confirmed it since.
        let is_inherited = entry.takeovers != instances[number].claim.rank_inputs.takeovers
            && held.is_none_or(|held| held.is_inherited)
            && !is_backed;
        let mut writes = VecDeque::new();
        let journals = &self.replication;
        self.registry.give((me, number), (key, entry.value), is_inherited, journals, &mut writes);
        self.carry_out_all(writes);
    }

    fn valid_gift(&self, child: ChildKey, shared: &SharedKey) -> Option<GivenEntry> {
        let entry: GivenEntry = decode(self.shared_entries.value(shared))?;
        self.children.is_active(&child, entry.generation).then_some(entry)
    }

    /// Gives up a name that a local process has merely inherited, if something else claims it.
    pub(super) fn yield_inherited(&mut self, scope: Scope, name: &Name) {
        let claim_key = ClaimKey::Name(scope, name.clone());
        let claimants = self.view.claims().claimants(&claim_key);
        let is_own = |it: &Claimant| self.me.as_ref() == Some(&it.rank.process.member_id);
        let Some(place) = claimants.iter().position(is_own) else { return };
        let own = &claimants[place];
        let beats_it = |(at, other): (usize, &Claimant)| {
            other.rank.origin.id != own.rank.origin.id && (other.contends() || at < place)
        };
        if own.is_inherited && !own.is_kept && claimants.iter().enumerate().any(beats_it) {
            let number = own.rank.process.number;
            self.effects.push_back(Effect::LoseName { number, scope, name: name.clone() });
        }
    }

    /// Deletes this node's shared entries of what was given to ended generations of `child`.
    pub(super) fn discard_given(&mut self, child: ChildKey) {
        for listing in Vec::from_iter(self.shared_entries.given_to(child).cloned()) {
            self.discard_gift(child, listing);
        }
    }

    /// Deletes this node's shared entry for `listing` if its generation has ended. That needs no
    /// tombstone, because a copy that returns is invalid too.
    ///
    /// The entry stays as long as the record of a finish, so that a duplicate which outlives the
    /// finish keeps its names.
    pub(super) fn discard_gift(&mut self, child: ChildKey, listing: Blob) {
        let Some(me) = &self.me else { return };
        let ending_of = |value: &Blob| {
            let generation = GivenEntry::decode(value)?.generation;
            let ending = self.children.ending_of(&child, generation)?;
            let known = self.children.child(&child);
            let mut ends =
                known.into_iter().flat_map(|it| it.generations.recorded_ends(generation));
            (ending == Ending::Final || ends.all(End::is_recalled)).then_some(ending)
        };
        let key = SharedKey::Given(child.0, child.1, listing);
        self.shared_entries.discard(me, &key, ending_of, &mut self.effects);
    }
}
