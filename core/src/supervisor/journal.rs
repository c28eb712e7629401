//! Updates the state of children when the journals of members change.

use alloc::vec::Vec;

use crate::api::{ChildMove, GivenUp, Output, StopReason, ViewChange};
use crate::effect::Effect;
use crate::spec::Outcome;
use crate::supervisor::child::{Assigned, Child, ChildClaim, DeletedClaim, Handover};
use crate::supervisor::runs::AfterStop;
use crate::supervisor::{Context, Supervisor};
use crate::types::limits::HANDOVERS_MAX;
use crate::types::{ChildKey, MemberId, Name, NodeId, Scope};
use crate::wire::entry::{
    AssignedEntry, ClaimEntry, DeletionReason, EndedEntry, Entry, GivenUpEntry, HandoverEntry, Key,
    SpecEntry,
};

/// The maximum number of moves in the history of a child.
const MOVES_MAX: usize = 8;

impl Supervisor {
    /// Handles a change of the specification of the child `key` in the journal of `member_id`.
    /// `entry` is `None` if the specification was deleted.
    pub(crate) fn handle_spec(
        &mut self,
        context: &mut Context<'_>,
        member_id: &MemberId,
        key: ChildKey,
        entry: Option<SpecEntry>,
    ) {
        let correction = self.children.change(key, |child| {
            set_journal(&mut child.spec_journals, member_id, entry.is_some());
            let Some(entry) = entry else {
                if child.spec_journals.is_empty() && child.end.is_none() {
                    child.spec = None;
                }
                return None;
            };
            let known = child.spec.as_ref();
            let is_disputed = known.is_some_and(|known| *known != entry);
            if known.is_none_or(|known| is_before(&entry, known)) {
                if known.is_some_and(|known| known.spec != entry.spec) {
                    // Clear `shown`, so that `reconcile` publishes the new specification to
                    // lookups.
                    child.shown = None;
                }
                child.spec = Some(entry);
            }
            let is_ours = child.end.is_none() && child.spec_journals.contains(context.me);
            if is_disputed && is_ours { child.spec.clone() } else { None }
        });
        if let Some(entry) = correction {
            // Two journals have different specifications for the child. The older specification
            // wins, so write it to this node's journal. Otherwise, the older specification would be
            // lost when its writer stops.
            self.effects.push_back(Effect::put(&Key::Spec(key.0, key.1), &entry));
        }
        self.stop_outdated_process(key);
        self.reconcile(context, key);
    }

    /// Stops the process of the child `key` on this node, if the process runs an outdated
    /// specification. Two members can add the same child concurrently, with different
    /// specifications. One specification wins, and the other becomes outdated.
    fn stop_outdated_process(&mut self, key: ChildKey) {
        let Some(number) = self.process_of(&key) else { return };
        let spec = self.children.child(&key).and_then(|child| child.spec.as_ref());
        let runs = &self.instances[&number].spec;
        if spec.is_some_and(|entry| entry.spec != *runs) {
            self.stop(number, StopReason::Restarting, AfterStop::Removed(DeletionReason::Ended));
        }
    }

    /// Handles a change of a claim on `name`. Returns the unclaimed children that have `name` in
    /// their specification. Schedules a check of whether this node must claim them.
    pub(crate) fn handle_name(&mut self, name: &(Scope, Name)) -> Vec<ChildKey> {
        let unclaimed = &self.children.unclaimed;
        if unclaimed.is_empty() {
            return Vec::new();
        }
        let waiting = self.children.reservers(name).filter(|key| unclaimed.contains(*key));
        let waiting: Vec<ChildKey> = waiting.copied().collect();
        self.due.extend(waiting.iter().copied());
        waiting
    }

    /// Handles a change of the child `key`. Updates this node's journal, and the result of looking
    /// up the child. Starts or stops the child if necessary.
    pub(crate) fn reconcile(&mut self, context: &mut Context<'_>, key: ChildKey) {
        let is_unclaimed = self.children.unclaimed.contains(&key);
        if !is_unclaimed {
            self.stranded.remove(&key);
            self.blocked_by_name.remove(&key);
        }
        let parent = self.children.child(&key).and_then(|child| child.parent);
        if let Some(number) = parent.and_then(|parent| self.process_of(&(key.0, parent))) {
            self.check_deferred_stop(context.now, number);
            self.recheck_parent(number);
        }
        self.reconcile_handovers(context, key);
        self.check_move(context, key);
        let Some(child) = self.children.child(&key) else { return self.lease_retries.forget(&key) };
        let shown = child.shown_process(&context.config.rule);
        let end = child.end.clone();
        let is_specified_here = child.spec_journals.contains(context.me);

        if !is_unclaimed && child.assigned.iter().any(|choice| choice.member_id == *context.me) {
            // This node's journal has an entry that assigns the child to a member. The entry is
            // obsolete, because the child is claimed or has ended.
            let choice = Key::Assigned(key.0, key.1);
            self.effects.push_back(Effect::delete(&choice, DeletionReason::Ended));
        }
        if shown != child.shown {
            let view = shown.clone().and_then(|process| child.view(key.1, process));
            let merged_into = self.children.merged_into(key);
            self.children.set_shown(key, shown);
            if self.children.child(&key).is_none() {
                self.lease_retries.forget(&key);
                self.postponed.remove(&key);
            }
            let change = ViewChange::Child { scope: key.0, child: key.1, view, merged_into };
            self.effects.push_back(Effect::Emit(Output::View(change)));
        }
        if let Some(end) = end {
            self.lease_retries.forget(&key);
            self.copies.remove(key, &mut self.effects);
            if is_specified_here {
                // Each member that deletes the specification must also record in its own journal
                // that the child has ended. If the only such record were lost, a process of the
                // child would keep running.
                self.effects.push_back(Effect::put(&Key::Ended(key.0, key.1), &end));
                let spec = Key::Spec(key.0, key.1);
                self.effects.push_back(Effect::delete(&spec, DeletionReason::Ended));
            }
            self.reconcile_nested(context, key);
            if let Some(number) = self.process_of(&key) {
                if end.outcome.is_name_conflict() {
                    self.handle_name_end(context, number);
                } else {
                    self.stop_nested_first(context.now, number, StopReason::Terminated);
                }
            }
        } else if let Some(parent) = self.ended_parent(&key)
            && (is_specified_here || self.process_of(&key).is_some())
        {
            self.end(context, key, Outcome::ParentEnded { parent });
        } else if is_unclaimed {
            self.due.insert(key);
        } else {
            self.withdraw_if_outranked(context, key);
        }
    }
}

/// Adds `member_id` to a list of journals, or removes it if `is_present` is `false`.
fn set_journal(journals: &mut Vec<MemberId>, member_id: &MemberId, is_present: bool) {
    if !is_present {
        journals.retain(|journal| journal != member_id);
    } else if !journals.contains(member_id) {
        journals.push(member_id.clone());
    }
}

/// Returns whether the specification `a` takes precedence over the specification `b` of the same
/// child.
fn is_before(a: &SpecEntry, b: &SpecEntry) -> bool {
    let by_bytes = || a.encode().cmp(&b.encode());
    a.stamp.cmp(&b.stamp).then_with(by_bytes).is_lt()
}

impl Child {
    /// Handles a change of the "child has ended" entry in the journal of `member_id`. `entry` is
    /// `None` if the entry was deleted.
    pub(crate) fn set_end(&mut self, member_id: &MemberId, entry: Option<EndedEntry>) {
        // Deleting the "child has ended" entry does not revive the child. The child stays ended
        // until this node forgets the child.
        set_journal(&mut self.end_journals, member_id, entry.is_some());
        // Several journals can record the end of the child. Keep the entry with the earliest
        // timestamp, so that all nodes report the same outcome.
        let ends = self.end.take().into_iter().chain(entry);
        self.end = ends.min_by(|a, b| (a.stamp, &a.outcome).cmp(&(b.stamp, &b.outcome)));
    }

    /// Handles a change of the claim that `member_id` has on the child. If the claim was deleted,
    /// `entry` is `None` and the argument `why` gives the reason.
    pub(crate) fn set_claim(
        &mut self,
        member_id: &MemberId,
        entry: Option<ClaimEntry>,
        visible: bool,
        why: DeletionReason,
    ) {
        let place = self.claims.iter().position(|claim| claim.member_id == *member_id);
        let before = place.map(|place| self.claims.remove(place));
        if let Some(entry) = entry {
            self.ballot = self.ballot.max(entry.rank_inputs.ballot.unwrap_or(0));
            if before.is_none() {
                self.record_move(member_id, &entry);
            }
            // Reserve no spare capacity, because most children have only one claim.
            self.claims.reserve_exact(1);
            let claim = ChildClaim { member_id: member_id.clone(), entry, visible };
            self.claims.insert(place.unwrap_or(self.claims.len()), claim);
        } else if let Some(deleted) = before.map(|claim| claim.deleted(why))
            && why != DeletionReason::Ungranted
            && self.deleted_claim.as_ref().is_none_or(|last| last.epoch <= deleted.epoch)
        {
            // Skip a claim that never got its lease (`Ungranted`), because no process ran under
            // that claim.
            self.deleted_claim = Some(deleted);
        }
    }

    /// Records that the member `by` has assigned the child to the member named in `entry`. `entry`
    /// is `None` if the assignment was deleted.
    pub(crate) fn assign(&mut self, by: &MemberId, entry: Option<AssignedEntry>, visible: bool) {
        self.assigned.retain(|assigned| assigned.member_id != *by);
        self.assigned.extend(entry.map(|entry| Assigned { member_id: by.clone(), entry, visible }));
    }

    /// Handles a change to the journal entry in which `member_id` announces that it holds this
    /// child's final state. The state comes from process `number` on that member. `entry` is `None`
    /// if the entry was deleted.
    pub(crate) fn set_handover(
        &mut self,
        (member_id, number): (&MemberId, u64),
        entry: Option<HandoverEntry>,
        visible: bool,
    ) {
        self.handovers.retain(|known| (&known.member_id, known.number) != (member_id, number));
        let member_id = member_id.clone();
        self.handovers.extend(entry.map(|entry| Handover { member_id, number, entry, visible }));
        self.handovers.shrink_to_fit();
    }

    pub(crate) fn has_handover(&self, member_id: &MemberId, number: u64) -> bool {
        self.handovers.iter().any(|known| (&known.member_id, known.number) == (member_id, number))
    }

    /// Returns whether `member_id` must not add another handover (a state saved for a move) to this
    /// child. [`HANDOVERS_MAX`] does not apply to a member's first handover.
    pub(crate) fn is_full_for(&self, member_id: &MemberId) -> bool {
        HANDOVERS_MAX <= self.handovers.len()
            && self.handovers.iter().any(|known| known.member_id == *member_id)
    }

    /// Records that the child has exceeded its restart budget on `node`. If `entry` is `None`,
    /// removes that record instead, so that `node` may run the child again.
    pub(crate) fn set_given_up(&mut self, node: &NodeId, entry: Option<GivenUpEntry>) {
        let found = self.given_up.binary_search_by(|given_up| given_up.node.cmp(node));
        let place = found.unwrap_or_else(|place| place);
        if found.is_ok() {
            self.given_up.remove(place);
        }
        if let Some(GivenUpEntry { failures, reason, .. }) = entry {
            self.given_up.insert(place, GivenUp { node: node.clone(), failures, reason });
        }
    }

    /// Records a move in the child's history if the child was last claimed on a different node.
    /// `entry` is the new claim, written by `member_id`.
    fn record_move(&mut self, member_id: &MemberId, entry: &ClaimEntry) {
        if self.is_claimed() {
            // The child already has a claim. A second claim is a conflict, and does not mean that
            // the child has moved.
            return;
        }
        let last = self.last_claim().filter(|last| last.node != *member_id.node());
        let Some(DeletedClaim { node: from, released: cause, .. }) = last else { return };
        let (at, to) = (entry.rank_inputs.stamp.wall(), member_id.node().clone());
        let passage = ChildMove { at, from, to, cause };
        if self.history.len() == MOVES_MAX {
            self.history.remove(0);
        }
        self.history.push(passage);
    }
}
