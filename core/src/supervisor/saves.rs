//! Replicates the states that processes save. A *holder* is a member that keeps a copy of a state.
//!
//! This node sends only one saved state of each child at a time. If the child's process saves more
//! states meanwhile, this node later sends only the newest of these states.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::api::{CopyError, Event, RequestError, StateLoss, StopReason};
use crate::effect::Effect;
use crate::supervisor::copies::StateCopy;
use crate::supervisor::runs::{AfterStop, Instance, RunPhase};
use crate::supervisor::{Context, Supervisor};
use crate::types::limits::STATE_BYTES_MAX;
use crate::types::{Blob, ChildKey, Map, MemberId, Set, Time, WallTime};
use crate::wire::entry::DeletionReason;
use crate::wire::message::{CopyHeader, CopyId, CopyVersion, Message};

/// The maximum number of children with a sent but unconfirmed copy of their state. This also
/// limits the bytes in the send queues, because a `CopyOffer` has a limited size. The receiver
/// fetches a large state separately.
const IN_TRANSIT_MAX: usize = 512;

/// The saved states of the children that run on this node.
///
/// Invariant: every key in the other fields is also in `by_child`. No key is in both `due` and
/// `in_transit`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Saves {
    by_child: Map<ChildKey, Save>,
    /// The children with a saved state that this node must send to other members. A child enters
    /// this set when its state is new, or when its copies may belong on different members.
    due: Set<ChildKey>,
    /// The children for which this node has sent a copy of the state and still waits for
    /// confirmation. The value is the time of the last send.
    in_transit: Map<ChildKey, Time>,
    /// The children with a saved state that may not have reached enough members yet. A child is
    /// added at its first save on this node, and whenever members or sessions change.
    incomplete: Set<ChildKey>,
    /// The children for which a member has reported a newer state, saved by another process. Each
    /// value holds the highest reported version, and the time when this node first learned of a
    /// newer state.
    outranked: Map<ChildKey, (CopyVersion, Time)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Save {
    /// The copy of the child's state that this node offers to the members in `holders`.
    current: StateCopy,
    /// A state that was saved after `current`. This node has not yet offered it to the members that
    /// keep copies.
    next: Option<StateCopy>,
    /// The time of the last save.
    updated_at: Time,
    /// The members that must keep a copy, including this node. A member maps to `true` once it has
    /// confirmed that it has `current`.
    holders: Map<MemberId, bool>,
    /// The last copy that all `holders` have confirmed, as a pair: its sequence number, and the
    /// number of holders other than this node.
    confirmed: Option<(u64, usize)>,
}

impl Save {
    fn latest(&self) -> &StateCopy {
        self.next.as_ref().unwrap_or(&self.current)
    }
}

impl Saves {
    pub(super) fn is_due(&self) -> bool {
        !self.due.is_empty() && self.in_transit.len() < IN_TRANSIT_MAX
    }

    pub(super) fn incomplete(&self) -> usize {
        self.incomplete.len()
    }

    /// Returns the saved state of the child `key` that this node currently replicates to other
    /// members.
    pub(super) fn offered(&self, key: &ChildKey) -> Option<&StateCopy> {
        self.by_child.get(key).map(|save| &save.current)
    }

    fn latest_version(&self, key: &ChildKey) -> Option<CopyVersion> {
        self.by_child.get(key).map(|save| save.latest().header.version)
    }

    /// Schedules a new choice of the members that keep copies of each child's state.
    pub(super) fn recheck(&mut self) {
        self.in_transit.clear();
        self.due.extend(self.by_child.keys().copied());
        self.incomplete.extend(self.by_child.keys().copied());
    }

    #[cfg(feature = "flight")]
    pub(super) fn visit_payloads(&mut self, mut visit: impl FnMut(&mut Blob)) {
        for Save { current, next, .. } in self.by_child.values_mut() {
            next.iter_mut().chain([current]).for_each(|copy| visit(&mut copy.state));
        }
    }
}

impl Instance {
    /// Returns whether a process exists and may save its state. A process may not save after its
    /// lease has expired.
    fn may_save(&self) -> bool {
        let then = AfterStop::Removed(DeletionReason::LeaseExpired);
        self.phase.has_process() && self.phase != RunPhase::Stopping { then }
    }
}

impl Supervisor {
    /// Handles a request to save the state of the process `number`. Returns the child's key and the
    /// sequence number of the latest save. Returns `None` if the process has never saved its state.
    pub(crate) fn handle_save(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        state: Option<Blob>,
    ) -> Result<Option<(ChildKey, u64)>, CopyError> {
        let instance = self.instances.get(&number).filter(|instance| instance.may_save());
        let instance = instance.ok_or(CopyError::Ended)?;
        let key = instance.spec.copies.map(|_| instance.key).ok_or(CopyError::NoCopies)?;
        if let Some(state) = state {
            RequestError::check_size("state", state.len(), STATE_BYTES_MAX)?;
            let saved_at = context.clock.stamp().wall();
            self.save(context, number, state, saved_at);
        }
        Ok(self.saves.latest_version(&key).map(|version| (key, version.sequence)))
    }

    /// Returns the result of a request by the process `number` to save its state. `sequence`
    /// identifies the save. Returns `None` until all members that must keep a copy have confirmed
    /// the save.
    pub(crate) fn save_result(
        &self,
        number: u64,
        sequence: u64,
    ) -> Option<Result<usize, CopyError>> {
        let Some(instance) = self.instances.get(&number).filter(|instance| instance.may_save())
        else {
            return Some(Err(CopyError::Ended));
        };
        let (confirmed, members) = self.saves.by_child.get(&instance.key)?.confirmed?;
        (sequence <= confirmed).then_some(Ok(members))
    }

    /// Saves `state` as the newest copy of a child's state. `number` identifies the child's
    /// process. Does nothing if the child is not configured to have copies, or if the state is too
    /// large.
    pub(super) fn save(
        &mut self,
        context: &Context<'_>,
        number: u64,
        state: Blob,
        saved_at: WallTime,
    ) {
        let Instance { key, spec, claim, .. } = &*self.instances[&number];
        if spec.copies.is_none() || STATE_BYTES_MAX < state.len() {
            return;
        }
        let (key, sequence) = (*key, self.copies.next_number());
        // Among copies of a child's state, a higher ballot (the lease's fencing token) always wins.
        // A child that no longer needs a lease may still have old copies with a ballot. Reuse the
        // child's highest known ballot, so that the new copy does not rank below those copies.
        let inherited = || Some(self.child(&key)?.ballot).filter(|ballot| *ballot != 0);
        let ballot = claim.rank_inputs.ballot.or_else(inherited);
        let (epoch, writer) = (claim.epoch, context.me.key());
        let header = CopyHeader {
            version: CopyVersion { ballot, epoch, writer, sequence },
            life: claim.life(),
            saved_at,
            number: sequence,
            bytes: state.len() as u64,
        };
        let copy = StateCopy { header, state };
        if let Some(save) = self.saves.by_child.get_mut(&key) {
            (save.next, save.updated_at) = (Some(copy), context.now);
        } else {
            let (updated_at, holders) = (context.now, Map::new());
            let save = Save { current: copy, next: None, updated_at, holders, confirmed: None };
            self.saves.by_child.insert(key, save);
            self.saves.incomplete.insert(key);
        }
        if !self.saves.in_transit.contains_key(&key) {
            self.saves.due.insert(key);
        }
    }

    /// Saves the final state of the process `number`, if its child is configured to replicate its
    /// state to other members. Returns the version of the state.
    pub(super) fn save_final_state(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        state: Blob,
    ) -> Option<CopyVersion> {
        let instance = &self.instances[&number];
        let key = instance.spec.copies.map(|_| instance.key)?;
        let saved_at = context.clock.stamp().wall();
        self.save(context, number, state, saved_at);
        self.saves.latest_version(&key)
    }

    /// Stops sending copies of the state of the child `key` to other members, because the child's
    /// process has ended. This node keeps the latest state for the child's next process.
    pub(super) fn end_saves(&mut self, key: ChildKey) {
        let Some(save) = self.saves.by_child.remove(&key) else { return };
        self.saves.due.remove(&key);
        self.saves.in_transit.remove(&key);
        self.saves.incomplete.remove(&key);
        self.saves.outranked.remove(&key);
        self.hold(save.updated_at, key, save.next.unwrap_or(save.current));
    }

    /// Offers the saved state of each child in `saves.due` to the members that should keep a copy.
    /// Stops once `IN_TRANSIT_MAX` children have copies that await confirmation.
    pub(super) fn send_due_copies(&mut self, context: &Context<'_>) {
        while self.saves.is_due()
            && let Some(key) = self.saves.due.pop_first()
        {
            let Some(holders) = self.choose_holders(context, key) else { continue };
            let save = self.saves.by_child.get_mut(&key).expect("due children have a save");
            if let Some(next) = save.next.take() {
                (save.current, save.holders) = (next, Map::new());
            }
            let has_copy = |holder: &MemberId| save.holders.get(holder) == Some(&true);
            save.holders = holders.iter().map(|to| (to.clone(), has_copy(to))).collect();
            self.offer(context, key);
            self.check_confirmed(key);
        }
    }

    /// Returns the members that must keep a copy of the child's state. They are this node and up to
    /// `Copies::members` connected workers (members that run children), chosen in hash ring order.
    ///
    /// Returns `None` if too few other workers are connected. `Copies::members` workers are always
    /// enough. Fewer can be enough too:
    ///
    /// * For a child with a lease, this node must then be connected to all workers that are up, and
    ///   a majority of the voters must be up.
    /// * For any other child, one other worker is enough. If no other worker is up, this node alone
    ///   is enough.
    fn choose_holders(&self, context: &Context<'_>, key: ChildKey) -> Option<Vec<MemberId>> {
        let child = self.child(&key)?;
        let count = usize::from(self.instances[&self.process_of(&key)?].spec.copies?.members);
        let workers = context.candidate_set.workers(&child.placement_key(key.1));
        let mut up = 0_usize;
        let others = workers.filter(|node| *node != context.me.node());
        let others = others.inspect(|_| up = up.saturating_add(1));
        let connected = others.filter(|node| context.membership.is_open(node));
        let connected = connected.filter_map(|node| context.membership.current(node)).take(count);
        let holders: Vec<MemberId> = connected.chain([context.me]).cloned().collect();
        let is_enough = if context.config.is_exclusive(key.0) {
            up < holders.len() && context.candidate_set.cluster_health().has_majority
        } else {
            up == 0 || 1 < holders.len()
        };
        (count < holders.len() || is_enough).then_some(holders)
    }

    /// Offers the `current` copy of the child `key` to the members that must keep a copy. Skips
    /// members that have already confirmed their copy.
    fn offer(&mut self, context: &Context<'_>, key: ChildKey) {
        let Save { current, holders, .. } = &self.saves.by_child[&key];
        for (to, _) in holders.iter().filter(|(_, has_copy)| !**has_copy) {
            let (to, message) = (to.clone(), current.offer(key, to == context.me));
            self.effects.push_back(Effect::SendToIncarnation { to, message });
        }
        self.saves.in_transit.insert(key, context.now);
    }

    /// Marks the saved state of the child `key` as replicated, if all required members have
    /// confirmed the current copy.
    fn check_confirmed(&mut self, key: ChildKey) {
        let save = self.saves.by_child.get_mut(&key).expect("the child has a save");
        if save.holders.values().all(|has_copy| *has_copy) {
            let members = save.holders.len().saturating_sub(1);
            save.confirmed = Some((save.current.header.version.sequence, members));
            self.saves.incomplete.remove(&key);
            self.saves.outranked.remove(&key);
            self.effects.push_back(Effect::Copied { key });
            self.end_transit(key);
        }
    }

    fn end_transit(&mut self, key: ChildKey) {
        self.saves.in_transit.remove(&key);
        if self.saves.by_child[&key].next.is_some() {
            self.saves.due.insert(key);
        }
    }

    /// Handles a message in which the member `from` reports that it holds the copy `id` of a
    /// child's saved state.
    pub(crate) fn handle_copy_held(&mut self, now: Time, from: &MemberId, id: CopyId) {
        let key = (id.scope, id.child);
        let Some(save) = self.saves.by_child.get_mut(&key) else {
            return self.copies.handle_repaired(from, id);
        };
        let (current, is_in_transit) =
            (save.current.header.version, self.saves.in_transit.contains_key(&key));
        if current < id.version {
            let (newest, _) = self.saves.outranked.get_or_insert_with(key, || (id.version, now));
            *newest = id.version.max(*newest);
            self.end_transit(key);
        } else if let Some(has_copy) = save.holders.get_mut(from) {
            *has_copy |= id.version == current;
            if is_in_transit {
                self.check_confirmed(key);
            }
        } else if !self.saves.incomplete.contains(&key) {
            let (to, message) = (from.clone(), Message::CopyRelease(id));
            self.effects.push_back(Effect::SendToIncarnation { to, message });
        }
    }

    /// Resends the unconfirmed copies of children's saved states. Runs at every heartbeat. A
    /// receiver may report that it has a newer copy from another process of the same child. Once
    /// that report is as old as the failure timeout, `overrule` resolves the conflict between the
    /// two processes.
    pub(super) fn check_saves(&mut self, context: &Context<'_>) {
        let (now, config) = (context.now, context.config);
        let sent = self.saves.in_transit.iter();
        let late = sent.filter(|(_, at)| config.heartbeat_interval / 2 <= now.since(**at));
        for key in late.map(|(key, _)| *key).collect::<Vec<ChildKey>>() {
            self.offer(context, key);
        }
        let outranked = self.saves.outranked.iter();
        let late = outranked.filter(|(_, (_, since))| config.failure_timeout <= now.since(*since));
        for (key, version) in late.map(|(key, of)| (*key, of.0)).collect::<Vec<_>>() {
            self.saves.outranked.remove(&key);
            self.overrule(context, key, version);
        }
    }

    /// Handles a conflict between the local process of the child `key` and another process of that
    /// child. `newer` is the version of a state that the other process saved. When a member
    /// reported `newer`, it was above the version that this node was replicating.
    ///
    /// The local process stops if its lease has a lower ballot than `newer`. The child then
    /// restarts from the newest copy. Otherwise, a running process raises its run number (`epoch`)
    /// if necessary, so that its state replaces the other process's copy.
    fn overrule(&mut self, context: &Context<'_>, key: ChildKey, newer: CopyVersion) {
        let Some(number) = self.process_of(&key) else { return };
        self.raise_ballot(key, newer);
        let instance = self.instances.get_mut(&number).expect("the process is on this node");
        if instance.claim.rank_inputs.ballot.is_some_and(|own| Some(own) < newer.ballot) {
            let then = AfterStop::Removed(DeletionReason::Ended);
            return self.stop(number, StopReason::Restarting, then);
        }
        let StateCopy { header, state } = self.saves.by_child[&key].latest().clone();
        if newer < header.version {
            return;
        }
        if instance.phase == RunPhase::Running {
            instance.claim.epoch = instance.claim.epoch.max(newer.epoch.saturating_add(1));
            self.write_claim(number);
            self.save(context, number, state, header.saved_at);
            if self.child(&key).is_some_and(|child| child.visible_claims().count() == 1) {
                let (child, reason) = (Some(key.1), StateLoss::Superseded);
                self.effects.push_back(Effect::event(Event::StateLost { child, number, reason }));
            }
        } else {
            // Resend the child's saved state to the nodes that hold copies of it. If a node still
            // answers with a newer copy, `overrule` runs again later.
            self.saves.in_transit.remove(&key);
            self.saves.due.insert(key);
        }
    }

    /// Makes the next lease request for the child `key` use a ballot above `version.ballot`.
    pub(super) fn raise_ballot(&mut self, key: ChildKey, version: CopyVersion) {
        if let Some(ballot) = version.ballot {
            self.children.change(key, |child| child.ballot = child.ballot.max(ballot));
        }
    }
}
