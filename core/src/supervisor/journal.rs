//! Updates the state of children when the journals of members change.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::api::{ChildMove, GivenUp, Output, StopReason, ViewChange};
use crate::effect::Effect;
use crate::spec::{Origin, Outcome};
use crate::supervisor::child::{Assigned, Child, ChildClaim, DeletedClaim, Handover};
use crate::supervisor::lives::{Creation, End, Lives};
use crate::supervisor::{Context, Supervisor};
use crate::types::limits::HANDOVERS_MAX;
use crate::types::{Blob, ChildKey, Life, MemberId, NodeId};
use crate::wire::entry::{
    AssignedEntry, ClaimEntry, DeletionReason, EndedEntry, GivenUpEntry, HandoverEntry, Key,
    RankInputs,
};

/// The maximum number of moves in the history of a child.
const MOVES_MAX: usize = 8;

impl Supervisor {
    /// Handles a change of the specification of a life in the journal of `member_id`. `entry` is
    /// `None` if the specification was deleted.
    pub(crate) fn handle_spec(
        &mut self,
        context: &mut Context<'_>,
        member_id: &MemberId,
        (key, life): (ChildKey, Life),
        entry: Option<&Blob>,
    ) {
        let recent = &mut self.recent_settings;
        let creation = entry.and_then(|bytes| Creation::new(life, member_id, bytes, recent));
        self.change_lives(context, key, |lives| lives.set_creation(life, member_id, creation));
    }

    /// Handles a change of the end of a life in the journal of `member_id`. `entry` is `None` if
    /// the record was deleted.
    pub(crate) fn handle_end(
        &mut self,
        context: &mut Context<'_>,
        member_id: &MemberId,
        (key, life): (ChildKey, Life),
        entry: Option<EndedEntry>,
    ) {
        let is_written = entry.is_some();
        if let Some(entry) = &entry {
            // The next life of the child gets a later stamp.
            context.clock.handle_stamp(entry.stamp.max(life.stamp()));
        }
        self.change_lives(context, key, |lives| lives.set_end(life, member_id, entry));
        let Some(child) = self.children.child(&key).filter(|_| is_written) else { return };
        if member_id == context.me {
            // The latest end of a creator covers the earlier ones.
            let is_own = |end: &&End| {
                end.life().creator() == life.creator() && end.journals().contains(member_id)
            };
            for earlier in child.lives.ends().iter().filter(is_own).rev().skip(1) {
                let earlier = Key::Ended(key.0, key.1, earlier.life());
                self.effects.push_back(Effect::delete(&earlier, DeletionReason::Ended));
            }
        }
        for nested in self.children.nested(&key).collect::<Vec<ChildKey>>() {
            self.reconcile(context, nested);
        }
    }

    /// Changes the lives of the child `key`, and lets the conflict rule choose among them.
    fn change_lives(
        &mut self,
        context: &mut Context<'_>,
        key: ChildKey,
        change: impl FnOnce(&mut Lives),
    ) {
        let rank = |of: &Creation| {
            let (stamp, precedence) = (of.life().stamp(), of.settings().precedence.clone());
            let origin = Some(Origin { stamp, id: key.1 });
            RankInputs { origin, ..RankInputs::unsupervised(0, stamp, precedence) }.rank(context.me)
        };
        self.children.change(key, |child| {
            let before = child.lives.current().cloned();
            change(&mut child.lives);
            child.lives.choose(|a, b| context.config.rule.compare(&rank(a), &rank(b)));
            let specs = before.as_ref().zip(child.lives.current());
            if specs.is_some_and(|(before, after)| before.settings() != after.settings()) {
                // `reconcile` then publishes the new specification to lookups.
                child.shown = None;
            }
        });
        self.reconcile(context, key);
    }

    /// Ends the lives of the child `key` that cannot continue, if this node has their specification
    /// in its journal or runs them. Deletes the specifications of ended lives.
    fn reconcile_lives(&mut self, context: &mut Context<'_>, key: ChildKey) {
        let Some(child) = self.children.child(&key) else { return };
        let mut ends = Vec::new();
        for creation in child.lives.creations() {
            let (life, is_own) = (creation.life(), creation.journal() == context.me);
            match child.lives.end_of(life) {
                Some(end) if is_own => {
                    // Each member that deletes a specification also records the end. If the only
                    // record were lost, another copy of the specification would revive the life.
                    self.effects
                        .push_back(Effect::put(&Key::Ended(key.0, key.1, end.life()), end.entry()));
                    let spec = Key::Spec(key.0, key.1, life);
                    self.effects.push_back(Effect::delete(&spec, DeletionReason::Ended));
                }
                None => {
                    let superseded =
                        || is_superseded(&child.lives, creation).then_some(Outcome::Superseded);
                    let outcome = self.end_by_parent(key.0, creation).or_else(superseded);
                    let running = || self.life_of(self.process_of(&key)?);
                    let outcome = outcome.filter(|_| is_own || running() == Some(life));
                    ends.extend(outcome.map(|outcome| (life, outcome)));
                }
                Some(_) => (),
            }
        }
        for (life, outcome) in ends {
            self.end_life(context, key, life, outcome);
        }
    }

    /// Handles a change of the child `key`. Updates this node's journal, and the result of looking
    /// up the child. Starts or stops the child if necessary.
    pub(crate) fn reconcile(&mut self, context: &mut Context<'_>, key: ChildKey) {
        let is_unclaimed = self.children.unclaimed.contains(&key);
        if !is_unclaimed {
            self.stranded.remove(&key);
        }
        for parent in self.children.take_changed_parents() {
            if let Some(number) = self.process_of(&parent) {
                self.check_deferred_stop(context.now, number);
                self.recheck_parent(number);
            }
        }
        self.reconcile_handovers(context, key);
        self.check_move(context, key);
        let Some(child) = self.children.child(&key) else { return self.lease_retries.forget(&key) };
        let shown = child.shown_process(&context.config.rule);

        if !is_unclaimed && child.assigned.iter().any(|choice| choice.member_id == *context.me) {
            // This node's journal has an entry that assigns the child to a member. The entry is
            // obsolete, because the child is claimed or has ended.
            let choice = Key::Assigned(key.0, key.1);
            self.effects.push_back(Effect::delete(&choice, DeletionReason::Ended));
        }
        if shown != child.shown {
            let view = shown.clone().and_then(|process| child.view(key.1, process));
            if view.is_none() {
                self.lease_retries.forget(&key);
                self.postponed.remove(&key);
                self.effects.push_back(Effect::Ended { key });
            }
            self.children.set_shown(key, shown);
            let change = ViewChange::Child { scope: key.0, child: key.1, view };
            self.effects.push_back(Effect::Emit(Output::View(change)));
        }
        self.reconcile_lives(context, key);
        if let Some(number) = self.process_of(&key).filter(|of| !self.runs_active_life(*of)) {
            self.stop_nested_first(context.now, number, StopReason::Terminated);
        } else if is_unclaimed {
            self.due.insert(key);
        } else {
            self.withdraw_if_outranked(context, key);
        }
    }
}

/// Returns whether the current life has another kind than `creation`, so that their states cannot
/// merge.
fn is_superseded(lives: &Lives, creation: &Creation) -> bool {
    lives.current().is_some_and(|current| current.settings().kind != creation.settings().kind)
}

impl Child {
    /// Handles a change of the claim that `member_id` has on the child. If the claim was deleted,
    /// `entry` is `None` and the argument `why` gives the reason.
    pub(crate) fn set_claim(
        &mut self,
        member_id: &MemberId,
        entry: Option<ClaimEntry>,
        visible: bool,
        why: DeletionReason,
    ) {
        let (place, before) = self.claims.take(|claim| claim.member_id == *member_id).unzip();
        if let Some(entry) = entry {
            self.ballot = self.ballot.max(entry.rank_inputs.ballot.unwrap_or(0));
            if before.is_none() {
                self.record_move(member_id, &entry);
            }
            let claim = ChildClaim { member_id: member_id.clone(), entry, visible };
            self.claims.insert(place.unwrap_or(self.claims.len()), claim);
        } else if let Some(deleted) = before.map(|claim| claim.deleted(why))
            && why != DeletionReason::Ungranted
            && self.lives.end_of(deleted.life).is_none()
            && self.deleted_claim.as_ref().is_none_or(|last| {
                last.epoch <= deleted.epoch
                    || last.life != deleted.life && !self.lives.is_active(last.life)
            })
        {
            // Skip a claim that never got its lease (`Ungranted`), because no process ran under
            // that claim.
            self.deleted_claim = Some(Box::new(deleted));
        }
    }

    /// Records that the member `by` has assigned the child to the member named in `entry`. `entry`
    /// is `None` if the assignment was deleted.
    pub(crate) fn assign(&mut self, by: &MemberId, entry: Option<AssignedEntry>, visible: bool) {
        self.assigned.edit(|assigned| {
            assigned.retain(|known| known.member_id != *by);
            assigned.extend(entry.map(|entry| Assigned { member_id: by.clone(), entry, visible }));
        });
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
        self.handovers.edit(|handovers| {
            handovers.retain(|known| (&known.member_id, known.number) != (member_id, number));
            let member_id = member_id.clone();
            handovers.extend(entry.map(|entry| Handover { member_id, number, entry, visible }));
        });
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
        self.spent_budgets.edit(|spent| {
            spent.retain(|(_, given_up)| given_up.node != *node);
            if let Some(GivenUpEntry { life, failures, reason, .. }) = entry {
                let place = spent.partition_point(|(_, given_up)| given_up.node < *node);
                spent.insert(place, (life, GivenUp { node: node.clone(), failures, reason }));
            }
        });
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
        self.history.edit(|history| {
            if history.len() == MOVES_MAX {
                history.remove(0);
            }
            history.push(passage);
        });
    }
}
