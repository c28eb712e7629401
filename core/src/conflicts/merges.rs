//! The winner's part of a merge: passes a state to a local process, and records what it has done.
//!
//! The loser is released only after the process has answered. If the process ends first, the loser
//! still has its state, and continues. The answer also lets both nodes report the same outcome.

use alloc::vec::Vec;

use crate::api::{Conflict, Event, Output, StateLoss};
use crate::codec;
use crate::conflicts::{Conflicts, FrozenLoser, LocalState, MergedLoser, conflict_on};
use crate::effect::Effect;
use crate::types::{Blob, MemberId};
use crate::wire::entry::{ConflictOutcome, Key, MergedEntry};
use crate::wire::message::{ClaimKey, LoserState};

/// The journal entries of a process's names and groups: their encoded keys and values.
type NameEntries = Vec<(Blob, Blob)>;

/// What a loser leaves for its winner: the encoded [`NameEntries`], if any, and then its state.
#[derive(Clone, Debug, Default)]
pub(super) struct Legacy {
    bytes: Blob,
    names_bytes: usize,
    has_state: bool,
    pub(super) has_written_through: bool,
}

impl Legacy {
    /// Collects what the local process `number` leaves. It has stopped with `state`.
    pub(super) fn of(
        own: &LocalState<'_>,
        number: u64,
        loser: &FrozenLoser,
        state: Option<Blob>,
    ) -> Self {
        let has_state = state.is_some();
        let state = state.unwrap_or_default();
        let is_same_child = own.is_same_child(number, &loser.winner);
        let has_written_through =
            is_same_child && own.instances.get(number).is_some_and(|it| it.has_written_through);
        let contested = key_of(&loser.claim_key);
        // Another copy of the child gets the given names from their shared entries.
        let passes = |key: &Key| match own.registry.given(number, key) {
            Some(given) => has_state && !is_same_child && !given.is_inherited,
            None => has_state || is_same_child,
        };
        let keys = own.registry.keys_of(number).filter(|key| passes(key) && *key != contested);
        let entries = keys.map(|key| key.encode()).filter_map(|key| {
            let value = own.journals.value(own.me, &key)?.clone();
            Some((key, value))
        });
        let entries: NameEntries = entries.collect();
        if entries.is_empty() {
            return Self { bytes: state, names_bytes: 0, has_state, has_written_through };
        }
        let names = codec::encode(&entries);
        let bytes = Blob::from([&names[..], &state[..]].concat());
        Self { bytes, names_bytes: names.len(), has_state, has_written_through }
    }

    /// Returns how many bytes to fetch for `offer`. Returns `None` if no correct member can make
    /// that offer, because its state or its journal would be too large.
    pub(super) fn length(offer: &LoserState, own: &LocalState<'_>) -> Option<usize> {
        let state = usize::try_from(offer.bytes.unwrap_or(0)).ok()?;
        let names = usize::try_from(offer.names_bytes).ok()?;
        let is_possible = state <= own.state_bytes_max && names <= own.journal_bytes_max;
        names.checked_add(state).filter(|_| is_possible)
    }

    /// Returns the length of the names, and that of the state if there is one.
    pub(super) fn lengths(&self) -> (u64, Option<u64>) {
        let state = self.has_state.then(|| self.bytes.len().saturating_sub(self.names_bytes));
        (self.names_bytes as u64, state.map(|bytes| bytes as u64))
    }

    pub(super) fn bytes(&self) -> &Blob {
        &self.bytes
    }

    pub(super) fn has_state(&self) -> bool {
        self.has_state
    }
}

/// A state that a local process has yet to merge.
#[derive(Clone, Debug)]
pub(super) struct PendingMerge {
    state: Blob,
    /// `None` for the state of an earlier process of the same child, which has arrived late.
    loser: Option<Loser>,
}

#[derive(Clone, Debug)]
struct Loser {
    offer: LoserState,
    conflict: Conflict,
    names: NameEntries,
}

impl Conflicts {
    /// Returns whether the winner of `offer` may merge that state now, and has not got it yet.
    pub(super) fn may_merge(
        &self,
        own: &LocalState<'_>,
        from: &MemberId,
        offer: &LoserState,
    ) -> bool {
        !self.is_merging(from, offer) && self.rivals(own, from, offer).is_some()
    }

    fn is_merging(&self, from: &MemberId, offer: &LoserState) -> bool {
        let pending = self.merging.get(&offer.winner).into_iter().flatten();
        pending.filter_map(|merge| merge.loser.as_ref()).any(|loser| {
            loser.conflict.loser.process.member_id == *from && loser.offer.loser == offer.loser
        })
    }

    /// Passes the `legacy` of a loser on `from` to its winner on this node.
    pub(super) fn merge(
        &mut self,
        own: &mut LocalState<'_>,
        from: &MemberId,
        offer: LoserState,
        legacy: &Blob,
    ) {
        let rivals = self.rivals(own, from, &offer).filter(|_| !self.is_merging(from, &offer));
        let Some((winner, loser)) = rivals else { return };
        let (names, state) = legacy.split_at(offer.names_bytes as usize);
        let state = if names.is_empty() { legacy.clone() } else { Blob::from(state) };
        let names = codec::decode(names).unwrap_or_default();
        let conflict = conflict_on(own.rule, &offer.claim_key, &winner, &loser);
        let number = offer.winner;
        let loser = Loser { offer, conflict, names };
        if loser.offer.bytes.is_some() {
            self.enqueue(own, number, PendingMerge { state, loser: Some(loser) });
        } else {
            own.effects.push_back(Effect::event(Event::Conflict(loser.conflict.clone())));
            self.resolve(own, loser, ConflictOutcome::NoState);
        }
    }

    /// Passes the state of an earlier process of its child to the running process `number`.
    pub(crate) fn merge_late_state(&mut self, own: &mut LocalState<'_>, number: u64, state: Blob) {
        self.enqueue(own, number, PendingMerge { state, loser: None });
    }

    fn enqueue(&mut self, own: &mut LocalState<'_>, number: u64, merge: PendingMerge) {
        let queue = self.merging.get_or_default(number);
        queue.push_back(merge);
        if queue.len() == 1 {
            self.pass_next(own, number);
        }
    }

    /// Gives the process `number` its next state. Skips the losers that it may no longer merge,
    /// which offer their states again if they are still needed.
    fn pass_next(&mut self, own: &mut LocalState<'_>, number: u64) {
        while let Some(next) = self.merging.get(&number).and_then(|queue| queue.front()) {
            let is_due = next.loser.as_ref().is_none_or(|Loser { offer, conflict, .. }| {
                self.rivals(own, &conflict.loser.process.member_id, offer).is_some()
            });
            if is_due {
                let conflict = next.loser.as_ref().map(|loser| loser.conflict.clone());
                own.effects.extend(conflict.map(Event::Conflict).map(Effect::event));
                let state = next.state.clone();
                return own.effects.push_back(Effect::Emit(Output::Merge { number, state }));
            }
            self.merging.get_or_default(number).pop_front();
        }
        self.merging.remove(&number);
    }

    /// Handles the answer of the process `number` to an [`Output::Merge`].
    pub(crate) fn handle_answer(&mut self, own: &mut LocalState<'_>, number: u64, is_merged: bool) {
        let Some(merge) = self.merging.get_mut(&number).and_then(|queue| queue.pop_front()) else {
            return;
        };
        match merge.loser {
            None => own.effects.push_back(Effect::LateStateMerged { number, is_merged }),
            Some(loser) if is_merged => self.resolve(own, loser, ConflictOutcome::Merged),
            Some(loser) => {
                report_unmerged(own, number);
                self.resolve(own, loser, ConflictOutcome::Discarded);
            }
        }
        self.pass_next(own, number);
    }

    /// Drops the states that the process `number` has not merged before its end. Their sources
    /// still have them.
    pub(crate) fn handle_exit(&mut self, number: u64) {
        self.merging.remove(&number);
    }

    /// Ends a conflict that a local process has won. The loser's node then removes the loser.
    fn resolve(&mut self, own: &mut LocalState<'_>, loser: Loser, outcome: ConflictOutcome) {
        let Loser { offer, conflict, names } = loser;
        let number = offer.winner;
        let is_same_child = conflict.winner.origin.id == conflict.loser.origin.id;
        // The names must precede the record, on which the loser's node deletes its own entries.
        if !names.is_empty() && (is_same_child || outcome == ConflictOutcome::Merged) {
            own.effects.push_back(Effect::TakeNames { number, entries: names });
        }
        let key = (conflict.loser.process.member_id.key(), offer.loser);
        let claim = key_of(&offer.claim_key).encode();
        self.merged.insert(key, MergedLoser { round: offer.round, winner: number, claim });
        let entry = MergedEntry { winner: number, round: offer.round, outcome };
        own.effects.push_back(Effect::put(&Key::Merged(key.0, key.1), &entry));
        own.effects.push_back(Effect::Merged { number });
        own.effects.extend(offer.has_written_through.then_some(Effect::Reload { number }));
        own.effects.push_back(Effect::event(Event::ConflictResolved {
            claim_key: offer.claim_key,
            winner: conflict.winner.process,
            loser: conflict.loser.process,
            outcome,
            has_won: true,
        }));
    }
}

fn report_unmerged(own: &mut LocalState<'_>, number: u64) {
    let child = own.instances.child_of(number).map(|(_, child)| child);
    let event = Event::StateLost { child, number, reason: StateLoss::NotMerged };
    own.effects.push_back(Effect::event(event));
}

/// Returns the key of the journal entry with which a process claims a child or a name.
fn key_of(claim_key: &ClaimKey) -> Key {
    match claim_key {
        ClaimKey::Child(scope, child) => Key::Claim(*scope, *child),
        ClaimKey::Name(scope, name) => Key::Name(*scope, name.clone()),
    }
}
