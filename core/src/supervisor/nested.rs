//! Nested children, which end with their parent. A nested child that fails too often is quarantined
//! (no longer restarted). Its parent can then fail too.

use alloc::vec::Vec;
use core::time::Duration;

use crate::api::StopReason;
use crate::placement::candidates::CandidateSet;
use crate::spec::Outcome;
use crate::supervisor::child::Child;
use crate::supervisor::runs::{AfterStop, RunPhase};
use crate::supervisor::{Context, Creation, Supervisor};
use crate::types::{ChildKey, Scope, Set, Time};
use crate::wire::entry::DeletionReason;

impl Supervisor {
    /// Returns the outcome of a life that must end because the life of its parent has ended.
    pub(super) fn end_by_parent(&self, scope: Scope, creation: &Creation) -> Option<Outcome> {
        let (parent, life) = creation.parent()?;
        self.child(&(scope, parent))?.lives.end_of(life).map(|_| Outcome::ParentEnded { parent })
    }

    /// Ends the lives of the child `key` that have lost their parent. Returns whether there are
    /// any.
    pub(crate) fn end_orphans(&mut self, context: &mut Context<'_>, key: ChildKey) -> bool {
        let active = self.child(&key).into_iter().flat_map(|child| child.lives.active());
        let ends: Vec<_> =
            active.filter_map(|of| Some((of.life(), self.end_by_parent(key.0, of)?))).collect();
        for (life, outcome) in &ends {
            self.end_life(context, key, *life, outcome.clone());
        }
        !ends.is_empty()
    }

    /// Stops the process with the local id `number` permanently, after all its nested children have
    /// stopped.
    ///
    /// The node waits for the nested children only up to a time limit. The limit is the failure
    /// timeout plus one grace period per nesting level, the longest of that level. The failure
    /// timeout gives other nodes time to learn that the nested children must stop.
    pub(super) fn stop_nested_first(&mut self, now: Time, number: u64, reason: StopReason) {
        let Some(instance) = self.instances.get(&number) else { return };
        if instance.deferred_stop.is_none() {
            let at = now + self.detection_time.saturating_add(self.grace_of_nested(instance.key));
            self.change(number, |instance| instance.deferred_stop = Some((at, reason)));
        }
        self.check_deferred_stop(now, number);
    }

    /// Carries out a deferred stop of the process `number` if its nested children have stopped or
    /// the deadline has passed.
    pub(super) fn check_deferred_stop(&mut self, now: Time, number: u64) {
        let Some(instance) = self.instances.get(&number) else { return };
        let Some((at, reason)) = instance.deferred_stop.clone() else { return };
        let runs = matches!(instance.phase, RunPhase::Starting | RunPhase::Running);
        if runs && now < at && self.has_nested_to_stop(&instance.key) {
            return;
        }
        self.change(number, |instance| instance.deferred_stop = None);
        let has_left = reason == StopReason::Leaving;
        let why = if has_left { DeletionReason::Left } else { DeletionReason::Ended };
        self.stop(number, reason, AfterStop::Removed(why));
    }

    /// Returns whether the process of `parent` must wait for a nested child to stop first. If
    /// `parent` is ending permanently, the process waits for its nested children on all nodes. If
    /// the process stops only because this node is leaving, it waits only for the nested children
    /// on this node.
    pub(super) fn has_nested_to_stop(&self, parent: &ChildKey) -> bool {
        if self.process_of(parent).is_none_or(|number| self.runs_active_life(number)) {
            return self.children.nested(parent).any(|key| self.process_of(&key).is_some());
        }
        let has_ended = |life| self.child(parent).is_some_and(|of| of.lives.end_of(life).is_some());
        self.children.nested_in(parent, has_ended).any(Child::is_claimed)
    }

    /// Returns the time that the descendants of `parent` may take to stop. This is the sum of the
    /// longest grace period at each nesting level.
    fn grace_of_nested(&self, parent: ChildKey) -> Duration {
        let (mut level, mut seen) = (Vec::from([parent]), Set::from_iter([parent]));
        let mut grace = Duration::ZERO;
        while !level.is_empty() {
            let below = level.iter().flat_map(|key| self.children.nested(key));
            level = below.filter(|key| seen.insert(*key)).collect();
            let children = level.iter().filter_map(|key| self.children.child(key));
            grace =
                grace.saturating_add(children.map(Child::nested_grace).max().unwrap_or_default());
        }
        grace
    }

    /// Returns the nested children that escalate a failure to their parent, the process `number`.
    /// Each such child has `escalates` set, and has failed so often that no node starts it.
    pub(crate) fn escalating(&self, number: u64, candidate_set: &CandidateSet) -> Vec<ChildKey> {
        let Some(instance) = self.instances.get(&number) else { return Vec::new() };
        let nested = self.children.nested(&instance.key).filter(|key| {
            self.children.child(key).is_some_and(|child| child.escalates(key.1, candidate_set))
        });
        nested.collect()
    }

    /// Makes a local parent process fail if a nested child with `escalates` set is in quarantine. A
    /// child is in quarantine when it has failed so often that no node starts it.
    ///
    /// A quarantine can also begin when the last member that could still run the child is gone. The
    /// node therefore calls this method at every heartbeat.
    pub(crate) fn escalate(&mut self, candidate_set: &CandidateSet) {
        let parents = self.children.given_up().filter_map(|(key, child)| {
            // Check first that the parent runs on this node, because `escalates` is expensive.
            let number = self.process_of(&(key.0, child.settings()?.parent?))?;
            let is_running = self.instances[&number].phase == RunPhase::Running;
            let has_parent = self.end_by_parent(key.0, child.lives.current()?).is_none();
            (is_running && has_parent && child.escalates(key.1, candidate_set)).then_some(number)
        });
        for number in parents.collect::<Vec<u64>>() {
            self.stop(number, StopReason::Escalated, AfterStop::Failed);
        }
    }
}
