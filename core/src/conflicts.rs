//! Resolves conflicts: if two processes claim the same child or name, one of them stops and hands
//! over its state to the other.
//!
//! ```text
//!   winner                                   loser
//!     │ sees a claim that it beats             │
//!     │──── notice, each heartbeat ───────────▶│ sees the winner's claim: stops
//!     │◀─── offer, each heartbeat ─────────────│
//!     │ fetches the state, as in a move        │
//!     │ merges the state, takes the names      │
//!     │──── journal: the record of the merge ─▶│ is removed
//! ```
//!
//! The loser stops only when it receives a notice from the winner. Seeing the winner's claim is not
//! enough, because the winner may not be running. Either claim can disappear before the winner
//! merges the loser's state, for example if the winner stops. The loser then restarts if it is
//! supervised. Otherwise it offers its state to whoever holds the name now. A process that has lost
//! a conflict sends no notices and merges no state, so two processes never stop each other.
//!
//! The loser's other names and its groups travel with its state. The winner gets them if it runs
//! the same child, or has merged the state.
//!
//! One loser hands over nothing: a named child that loses a registered name to anything but itself.
//! Its state belongs to its own name, so it gives up the registered one, and resumes.

mod merges;

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefCell;
use core::time::Duration;

use crate::api::{Conflict, Event, NameConflict, StateLoss};
use crate::claims::{ClaimIndex, Claimant};
use crate::conflicts::merges::{Legacy, PendingMerge};
use crate::effect::Effect;
use crate::registry::Registry;
use crate::replication::Replication;
use crate::resolution::Rule;
use crate::supervisor::{Children, Instances, Transfers, send_chunk};
use crate::types::{Blob, Map, MemberId, MemberKey, ProcessId, Set, Sort as _, Time};
use crate::wire::entry::{DeletionReason, Key, MergedEntry};
use crate::wire::message::{
    ChunkId, ClaimKey, ConflictNotice, LoserState, Message, StateChunk, StateId,
};

/// The maximum size of [`Conflicts::notified`]. After a network partition, a node can win tens of
/// thousands of conflicts. Their notices and the answers would otherwise fill the queues at each
/// heartbeat.
const NOTIFIED_MAX: usize = 1_024;

/// How many notices, and how many offers, a node repeats at one heartbeat. An unanswered message
/// more often waits at a slow peer than it is lost.
const REPEATS_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct Conflicts {
    /// The local processes that have lost a conflict and are stopping or stopped, by process
    /// number.
    frozen: Map<u64, FrozenLoser>,
    /// Buffered messages that tell the loser of a conflict to stop. Each waits for the winner's
    /// claim or specification to arrive. The keys are the loser's process number and the winner's
    /// incarnation.
    notices: Map<u64, Map<MemberId, ConflictNotice>>,
    /// The conflict losers that had their state merged into a winning process on this node. The key
    /// is the loser's incarnation and process number.
    merged: Map<(MemberKey, u64), MergedLoser>,
    /// The offer for each transfer. Both maps have the same kind of key as `merged`.
    offers: Map<(MemberKey, u64), (MemberId, LoserState)>,
    transfers: Transfers<(MemberKey, u64)>,
    /// The states that each local process has yet to merge. The process has only got the first.
    merging: Map<u64, VecDeque<PendingMerge>>,
    rounds: u64,
    /// The conflicts in which this node has the best claim. Only these cost time at each heartbeat.
    /// The node may not report the end of the last conflict, which then stays until its next turn.
    won: Set<ClaimKey>,
    /// The conflicts in `won` for which this node has yet to notify the losers. This set ensures
    /// that each losing process gets only one notice, even if a delta changes many claims on a
    /// name.
    due: Set<ClaimKey>,
    /// The unresolved conflicts for which this node has sent notices and awaits the answers, each
    /// with the value of `heartbeats` at that time.
    notified: Map<ClaimKey, u64>,
    heartbeats: u64,
    /// The number of the process at which resending offers continues.
    next_offer: u64,
}

/// A process on this node that has lost a conflict.
#[derive(Clone, Debug)]
struct FrozenLoser {
    claim_key: ClaimKey,
    winner: ProcessId,
    round: u64,
    /// What the process has left for the winner, once it has stopped.
    legacy: Option<Legacy>,
}

/// Records that a local process has won a conflict and merged the state of the losing process.
#[derive(Clone, Debug)]
pub(crate) struct MergedLoser {
    /// The sequence number of the conflict that led to this merge. The losing process can restart
    /// and lose another conflict, which then has a higher sequence number.
    round: u64,
    pub(crate) winner: u64,
    /// The journal key of the claim of the process that lost the conflict.
    pub(crate) claim: Blob,
}

pub(crate) struct LocalState<'a> {
    pub(crate) now: Time,
    pub(crate) me: &'a MemberId,
    pub(crate) rule: &'a Rule,
    pub(crate) claim_index: &'a ClaimIndex,
    pub(crate) registry: &'a Registry,
    pub(crate) journals: &'a Replication,
    pub(crate) children: &'a Children,
    pub(crate) instances: &'a Instances,
    /// `batch_max` of `Config::tuning`.
    pub(crate) batch_max: usize,
    /// The size limit of a journal, and so of the names and groups of one process.
    pub(crate) journal_bytes_max: usize,
    /// `handover_bytes_max` of `Config::tuning`.
    pub(crate) state_bytes_max: usize,
    /// Whether each process wins all its conflicts. This cache avoids repeated scans of all names
    /// of a process.
    pub(crate) unbeaten: RefCell<Map<u64, bool>>,
    pub(crate) effects: &'a mut VecDeque<Effect>,
}

impl LocalState<'_> {
    /// Returns whether the process `number` on this node wins all its conflicts.
    fn is_unbeaten(&self, number: u64) -> bool {
        *self.unbeaten.borrow_mut().get_or_insert_with(number, || self.beats_all_rivals(number))
    }

    fn beats_all_rivals(&self, number: u64) -> bool {
        let claim_keys =
            self.instances.claim_key(number).into_iter().chain(self.registry.claim_keys(number));
        let mut contested =
            claim_keys.filter(|claim_key| self.claim_index.contested().contains(claim_key));
        contested.all(|claim_key| {
            let claimants = self.claim_index.claimants(&claim_key);
            self.claim(&claim_key, self.me, number)
                .is_none_or(|own| !own.contends() || claimants.first() == Some(&own))
        })
    }

    /// Returns whether the local process `number` runs a named child, and `rival` does not run it.
    fn is_other_named_child(&self, number: u64, rival: &ProcessId) -> bool {
        self.instances.get(number).is_some_and(|instance| instance.spec.name.is_some())
            && !self.is_same_child(number, rival)
    }

    /// Returns whether the local process `number` and `rival` run the same child.
    fn is_same_child(&self, number: u64, rival: &ProcessId) -> bool {
        let claim_key = self.instances.claim_key(number);
        claim_key.is_some_and(|claim_key| self.claim_index.claim(&claim_key, rival).is_some())
    }

    /// Gives up each name for which `winner` beats the local process `number`.
    fn yield_names(&mut self, number: u64, winner: &ProcessId) {
        for claim_key in self.registry.claim_keys(number) {
            if let Some(theirs) = self.claim_index.claim(&claim_key, winner)
                && let Some(own) = self.claim(&claim_key, self.me, number)
                && self.claim_index.beats(&claim_key, &theirs, &own)
                && let ClaimKey::Name(scope, name) = claim_key
            {
                self.effects.push_back(Effect::LoseName { number, scope, name });
            }
        }
    }

    fn claim(&self, claim_key: &ClaimKey, member_id: &MemberId, number: u64) -> Option<Claimant> {
        let process = ProcessId { member_id: member_id.clone(), number };
        self.claim_index.claim(claim_key, &process)
    }
}

impl Conflicts {
    /// Returns whether a process on this node has lost a conflict. A message from the winner is
    /// enough, even if the winner's claim has not arrived yet.
    pub(crate) fn has_losers(&self) -> bool {
        !self.notices.is_empty() || !self.frozen.is_empty()
    }

    /// Returns whether the process `number` has lost a conflict, and waits for the merge.
    pub(crate) fn is_frozen(&self, number: u64) -> bool {
        self.frozen.contains_key(&number)
    }

    /// Forgets the conflict that the process `number` has lost, because the process is gone.
    pub(crate) fn handle_ended(&mut self, number: u64) {
        self.frozen.remove(&number);
    }

    /// Returns whether the process `number` has lost a conflict, and has stopped.
    pub(crate) fn has_stopped(&self, number: u64) -> bool {
        self.frozen.get(&number).is_some_and(|frozen_loser| frozen_loser.legacy.is_some())
    }

    /// Returns whether the process `number` has lost a conflict, and has left a state to merge.
    pub(crate) fn has_unmerged_state(&self, number: u64) -> bool {
        self.frozen.get(&number).and_then(|it| it.legacy.as_ref()).is_some_and(Legacy::has_state)
    }

    pub(crate) fn unmerged_losers(&self) -> usize {
        self.frozen.len()
    }

    pub(crate) fn merged_losers(&self) -> usize {
        self.merged.len()
    }

    pub(crate) fn notices(&self) -> usize {
        self.notices.values().map(Map::len).sum()
    }

    pub(crate) fn audit(&self, me: &MemberId, claims: &ClaimIndex) -> Result<(), String> {
        let mut won = claims.contested().iter().filter(|key| claims.is_won_by(key, me));
        let missed = won.find(|key| !self.won.contains(key));
        missed.map_or(Ok(()), |key| Err(format!("the node does not know that it wins {key:?}")))
    }

    /// Resends the unanswered messages that resolve conflicts between processes. A winning process
    /// again tells each loser that it has lost. A losing process again offers its state to the
    /// winner. `expects_claims` tells whether the claims of a member are about to appear.
    ///
    /// A node with a lag omits this call at some heartbeats.
    pub(crate) fn handle_heartbeat(
        &mut self,
        own: &mut LocalState<'_>,
        interval: Duration,
        expects_claims: bool,
    ) {
        for (key, (from, offer)) in core::mem::take(&mut self.offers) {
            if self.rivals(own, &from, &offer).is_some() {
                self.offers.insert(key, (from, offer));
            } else {
                self.transfers.remove(own.now, &key, own.effects);
            }
        }
        self.transfers.retry(own.now, interval / 2, own.effects);
        // Each buffered notice tells a process that it has lost a conflict. Dropping the notices is
        // safe, because the winner repeats them while it runs.
        if !expects_claims {
            self.notices.clear();
        }
        self.heartbeats = self.heartbeats.wrapping_add(1);
        let mut by_age: Vec<_> = self.notified.iter().map(|(key, at)| (*at, key.clone())).collect();
        by_age.order();
        for (_, claim_key) in by_age.iter().take(REPEATS_MAX.min(own.batch_max)) {
            self.notified.remove(claim_key);
        }
        // Finish a pass over the conflicts before the next begins, so that each has its turn.
        if self.due.is_empty() {
            let silent = self.won.iter().filter(|key| !self.notified.contains_key(key));
            self.due.extend(silent.cloned());
        }
        let numbers = self.frozen.keys().copied();
        let (done, rest): (Vec<u64>, Vec<u64>) = numbers.partition(|at| *at < self.next_offer);
        let mut numbers = rest.into_iter().chain(done);
        for number in numbers.by_ref().take(REPEATS_MAX.min(own.batch_max)) {
            self.offer(own, number);
        }
        self.next_offer = numbers.next().unwrap_or(0);
    }

    /// Handles a session that has just opened. The notices to its peer were lost until now.
    pub(crate) fn handle_session(&mut self) {
        self.notified.clear();
    }

    /// Returns whether [`notify_due`](Self::notify_due) has work to do now.
    pub(crate) fn may_notify(&self, batch_max: usize) -> bool {
        !self.due.is_empty() && self.notified.len() < NOTIFIED_MAX.min(batch_max)
    }

    /// Notifies the losers of at most `limit` due conflicts. Returns how many it has looked at.
    pub(crate) fn notify_due(&mut self, own: &mut LocalState<'_>, limit: usize) -> usize {
        let mut count = 0_usize;
        while count < limit && self.may_notify(own.batch_max) {
            let claim_key = self.due.pop_first().expect("a conflict is due");
            if own.claim_index.is_won_by(&claim_key, own.me) {
                self.notify(own, &claim_key);
            } else {
                self.won.remove(&claim_key);
            }
            count = count.saturating_add(1);
        }
        count
    }

    pub(crate) fn handle_claims_changed(&mut self, own: &mut LocalState<'_>, claim_key: &ClaimKey) {
        if own.claim_index.is_won_by(claim_key, own.me) {
            self.won.insert(claim_key.clone());
            self.due.insert(claim_key.clone());
        } else {
            self.won.remove(claim_key);
            self.due.remove(claim_key);
            self.notified.remove(claim_key);
        }
        if !self.has_losers() {
            return;
        }
        let processes = own.claim_index.processes(claim_key);
        for &ProcessId { number, .. } in processes.filter(|process| process.member_id == *own.me) {
            for (from, notice) in self.notices.remove(&number).into_iter().flatten() {
                self.handle_notice(own, &from, notice);
            }
            self.follow_claims(own, number);
        }
    }

    /// Handles a notice that a process on this node has lost a conflict over a name or child. Stops
    /// that process. `from` is the member that runs the winner.
    pub(crate) fn handle_notice(
        &mut self,
        own: &mut LocalState<'_>,
        from: &MemberId,
        notice: ConflictNotice,
    ) {
        let is_present =
            own.registry.is_running(notice.loser) || own.instances.is_present(notice.loser);
        if self.frozen.contains_key(&notice.loser) || !is_present {
            return;
        }
        let is_complete = |winner: &Claimant| {
            own.instances.may_merge(own.children, notice.loser, &winner.rank.process)
        };
        let winner = own.claim(&notice.claim_key, from, notice.winner).filter(is_complete);
        let loser = own.claim(&notice.claim_key, own.me, notice.loser);
        let Some(loser) = &loser else { return };
        let Some(winner) = &winner else {
            // This node lacks the winner's claim or child specification. Keep `notice` until the
            // missing entry arrives.
            self.notices.get_or_default(notice.loser).insert(from.clone(), notice);
            return;
        };
        // This node is about to publish a higher standing, with which the process may beat another
        // copy of its child. Against any other rival, the standing neither counts nor is published.
        let instance = own.instances.get(notice.loser);
        let is_outdated = winner.rank.origin.id == loser.rank.origin.id
            && instance.is_some_and(|instance| instance.standing != loser.standing);
        if is_outdated || !own.claim_index.beats(&notice.claim_key, winner, loser) {
            return;
        }
        let event = conflict_on(own.rule, &notice.claim_key, winner, loser);
        let winner = winner.rank.process.clone();
        self.rounds = self.rounds.wrapping_add(1);
        let ConflictNotice { claim_key, loser: number, .. } = notice;
        let conflict = NameConflict { claim_key: claim_key.clone(), winner: winner.clone() };
        let round = self.rounds;
        self.frozen.insert(number, FrozenLoser { claim_key, winner, round, legacy: None });
        own.effects.push_back(Effect::Freeze { number, conflict });
        own.effects.push_back(Effect::event(Event::Conflict(event)));
    }

    /// Records that the local process `number` has stopped after losing a conflict. Offers the
    /// process's `state` to the winner of the conflict, unless that is a different child.
    pub(crate) fn handle_frozen(
        &mut self,
        own: &mut LocalState<'_>,
        number: u64,
        mut state: Option<Blob>,
    ) {
        let Some(frozen_loser) = self.frozen.get_mut(&number) else { return };
        if matches!(frozen_loser.claim_key, ClaimKey::Name(..))
            && own.is_other_named_child(number, &frozen_loser.winner)
        {
            own.yield_names(number, &frozen_loser.winner);
            self.frozen.remove(&number);
            own.effects.push_back(Effect::Resume { number });
            return;
        }
        let max = own.state_bytes_max;
        let oversized = state.take_if(|state| max < state.len());
        // The supervisor keeps the state of a child, in case the loser resumes.
        if let Some(state) = oversized.filter(|_| own.registry.is_unsupervised(number)) {
            let reason = StateLoss::TooLarge { bytes: state.len(), max };
            own.effects.push_back(Effect::event(Event::StateLost { child: None, number, reason }));
        }
        frozen_loser.legacy = Some(Legacy::of(own, number, frozen_loser, state));
        own.effects.push_back(Effect::SealNames { number });
        self.offer(own, number);
    }

    /// Handles the offer of a loser on `from` to a winner on this node. Begins to fetch the state.
    pub(crate) fn handle_offer(
        &mut self,
        own: &mut LocalState<'_>,
        from: &MemberId,
        offer: LoserState,
    ) {
        if offer.bytes.is_none() && offer.names_bytes == 0 {
            return self.merge(own, from, offer, &Blob::default());
        }
        let key = (from.key(), offer.loser);
        let is_new = self.offers.get(&key).is_none_or(|(_, known)| known.round < offer.round);
        if let Some(bytes) = Legacy::length(&offer, own)
            && is_new
            && self.may_merge(own, from, &offer)
        {
            let source = (from.clone(), StateId::Lost(offer.loser, offer.round));
            self.transfers.begin(own.now, key, source, bytes, own.batch_max, own.effects);
            self.offers.insert(key, (from.clone(), offer));
        }
    }

    /// Sends a chunk of the state of a local loser, if `to` runs its winner.
    pub(crate) fn send_chunk(
        &mut self,
        to: &MemberId,
        id: ChunkId,
        effects: &mut VecDeque<Effect>,
    ) {
        if let StateId::Lost(loser, round) = id.state
            && let Some(frozen) = self.frozen.get(&loser)
            && let Some(legacy) = &frozen.legacy
            && (&frozen.winner.member_id, frozen.round) == (to, round)
        {
            effects.extend(send_chunk(to, id, legacy.bytes()));
        }
    }

    /// Handles a chunk of the state of a loser on `from`. Merges after the last chunk.
    pub(crate) fn handle_chunk(
        &mut self,
        own: &mut LocalState<'_>,
        from: &MemberId,
        chunk: StateChunk,
    ) {
        let StateId::Lost(loser, _) = chunk.id.state else { return };
        let key = (from.key(), loser);
        if let Some(legacy) = self.transfers.handle_chunk(own.now, (from, key), chunk, own.effects)
            && let Some((_, offer)) = self.offers.remove(&key)
        {
            self.merge(own, from, offer, &legacy);
        }
    }

    /// Returns the claims of the winner and the loser of `offer`, if the winner may merge now.
    fn rivals(
        &self,
        own: &LocalState<'_>,
        from: &MemberId,
        offer: &LoserState,
    ) -> Option<(Claimant, Claimant)> {
        let number = offer.winner;
        let key = (from.key(), offer.loser);
        // A winner that was told to stop may have encoded its final state already.
        let may_merge = own.registry.is_running(number)
            && (own.registry.is_unsupervised(number) || own.instances.is_present(number))
            && !self.frozen.contains_key(&number)
            && self.merged.get(&key).is_none_or(|merged_loser| merged_loser.round < offer.round)
            && own.is_unbeaten(number);
        let winner = own.claim(&offer.claim_key, own.me, number).filter(|_| may_merge)?;
        let loser = own.claim(&offer.claim_key, from, offer.loser)?;
        own.instances
            .may_merge(own.children, number, &loser.rank.process)
            .then_some((winner, loser))
    }

    /// Removes the local process `loser`. `entry` confirms that the winner on `member_id` has dealt
    /// with its state.
    pub(crate) fn handle_merged(
        &mut self,
        member_id: &MemberId,
        loser: ProcessId,
        entry: MergedEntry,
        effects: &mut VecDeque<Effect>,
    ) {
        let Some(frozen_loser) = self.frozen.get(&loser.number) else { return };
        let winner = ProcessId { member_id: member_id.clone(), number: entry.winner };
        let is_ours = frozen_loser.winner == winner
            && frozen_loser.round == entry.round
            && frozen_loser.legacy.is_some();
        if !is_ours {
            return;
        }
        let claim_key = frozen_loser.claim_key.clone();
        self.frozen.remove(&loser.number);
        effects.push_back(Effect::Release { number: loser.number, heir: member_id.clone() });
        let outcome = entry.outcome;
        let event = Event::ConflictResolved { claim_key, winner, loser, outcome, has_won: false };
        effects.push_back(Effect::event(event));
    }

    /// Removes the records in `merged` for which `is_needed` returns `false`. Each record says that
    /// the process that won a conflict has merged the loser's state.
    pub(crate) fn collect(
        &mut self,
        effects: &mut VecDeque<Effect>,
        is_needed: impl Fn(MemberKey, u64, &MergedLoser) -> bool,
    ) {
        self.merged.retain(|&(member_id, number), merged_loser| {
            let stays = is_needed(member_id, number, merged_loser);
            if !stays {
                let key = Key::Merged(member_id, number);
                effects.push_back(Effect::delete(&key, DeletionReason::Ended));
            }
            stays
        });
    }

    /// Notifies all losers of the conflict over `claim_key`, which this node wins. Does nothing
    /// unless the winner runs, and has lost no other conflict.
    fn notify(&mut self, own: &mut LocalState<'_>, claim_key: &ClaimKey) {
        let claimants = own.claim_index.claimants(claim_key);
        let Some(best) = claimants.first() else { return };
        let winner = best.rank.process.number;
        if !best.running
            || !best.contends()
            || self.frozen.contains_key(&winner)
            || !own.registry.is_running(winner)
            || !own.is_unbeaten(winner)
        {
            return;
        }
        self.notified.insert(claim_key.clone(), self.heartbeats);
        for rival in claimants[1..].iter().filter(|rival| rival.contends()) {
            let ProcessId { member_id, number } = &rival.rank.process;
            let notice = ConflictNotice { claim_key: claim_key.clone(), winner, loser: *number };
            let to = member_id.clone();
            let message = Message::ConflictNotice(notice);
            own.effects.push_back(Effect::SendToIncarnation { to, message });
        }
    }

    /// Offers the state of the process `number`, which has lost a conflict, to the winning process.
    /// Sends nothing until the loser has stopped. Both processes must still claim the contested
    /// child or name.
    fn offer(&mut self, own: &mut LocalState<'_>, number: u64) {
        if self.follow_claims(own, number) {
            return;
        }
        if let Some(frozen_loser) = self.frozen.get(&number) {
            own.effects.extend(frozen_loser.offer(number));
        }
    }

    /// Handles the end of the conflict that the stopped process `number` has lost, if the winner or
    /// the loser no longer claims the contested child or name. Returns whether that is the case.
    ///
    /// A supervised loser then restarts with its state. An unsupervised one cannot. Its winner may
    /// have lost to a third process in turn, so it offers its state to that one, if there is any.
    fn follow_claims(&mut self, own: &mut LocalState<'_>, number: u64) -> bool {
        let Some(frozen_loser) = self.frozen.get_mut(&number) else { return false };
        let FrozenLoser { claim_key, winner, legacy: Some(legacy), .. } = &*frozen_loser else {
            return false;
        };
        let has_claim = own.claim(claim_key, own.me, number).is_some();
        if has_claim && own.claim_index.claim(claim_key, winner).is_some() {
            return false;
        }
        if legacy.has_state() && own.registry.is_unsupervised(number) {
            let best = own.claim_index.processes(claim_key).next();
            if let Some(best) = best.filter(|best| has_claim && best.member_id != *own.me) {
                self.rounds = self.rounds.wrapping_add(1);
                frozen_loser.round = self.rounds;
                frozen_loser.winner = best.clone();
                own.effects.extend(frozen_loser.offer(number));
                return true;
            }
            let event = Event::StateLost { child: None, number, reason: StateLoss::NotMerged };
            own.effects.push_back(Effect::event(event));
        }
        self.frozen.remove(&number);
        own.effects.push_back(Effect::Resume { number });
        true
    }
}

impl FrozenLoser {
    /// Returns the message that offers what the process `number` has left, once it has stopped.
    fn offer(&self, number: u64) -> Option<Effect> {
        let legacy = self.legacy.as_ref()?;
        let (names_bytes, bytes) = legacy.lengths();
        let offer = LoserState {
            claim_key: self.claim_key.clone(),
            winner: self.winner.number,
            loser: number,
            round: self.round,
            bytes,
            names_bytes,
            has_written_through: legacy.has_written_through,
        };
        let to = self.winner.member_id.clone();
        Some(Effect::SendToIncarnation { to, message: Message::LoserState(offer) })
    }
}

fn conflict_on(rule: &Rule, claim_key: &ClaimKey, winner: &Claimant, loser: &Claimant) -> Conflict {
    let claim_key = claim_key.clone();
    let rule = rule.name().into();
    Conflict { claim_key, rule, winner: winner.rank.clone(), loser: loser.rank.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::network::member;
    use crate::types::{Name, Scope};
    use crate::wire::entry::ConflictOutcome;

    /// A loser can resume and lose again, while the record of its earlier merge is still in a
    /// journal. A release by that record would discard a state that no winner has merged.
    #[test]
    fn loser_is_released_only_by_the_merge_of_its_current_state() {
        let winner = ProcessId { member_id: member(1, 1), number: 7 };
        let claim_key = ClaimKey::Name(Scope::named("default"), Name::new("cart").unwrap());
        let merge = |winner, round| MergedEntry { winner, round, outcome: ConflictOutcome::Merged };
        for (case, writer, entry, has_stopped, is_released) in [
            ("the awaited merge", member(1, 1), merge(7, 2), true, true),
            ("an earlier round", member(1, 1), merge(7, 1), true, false),
            ("another process", member(1, 1), merge(8, 2), true, false),
            ("another incarnation", member(1, 2), merge(7, 2), true, false),
            ("the loser still runs", member(1, 1), merge(7, 2), false, false),
        ] {
            let loser = FrozenLoser {
                claim_key: claim_key.clone(),
                winner: winner.clone(),
                round: 2,
                legacy: has_stopped.then(Legacy::default),
            };
            let mut conflicts = Conflicts::default();
            conflicts.frozen.insert(1, loser);
            let mut effects = VecDeque::new();
            let process = ProcessId { member_id: member(0, 1), number: 1 };
            conflicts.handle_merged(&writer, process, entry, &mut effects);
            let release = Effect::Release { number: 1, heir: writer };
            assert_eq!(effects.contains(&release), is_released, "{case}");
            assert_eq!(conflicts.is_frozen(1), !is_released, "{case}");
        }
    }
}
