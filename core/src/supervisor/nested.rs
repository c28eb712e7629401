//! Nested children, which end with their parent. A nested child that fails too often is quarantined
//! (no longer restarted). Its parent can then fail too.

use alloc::vec::Vec;
use core::time::Duration;

use crate::api::StopReason;
use crate::placement::candidates::CandidateSet;
use crate::supervisor::child::Child;
use crate::supervisor::runs::{AfterStop, RunPhase};
use crate::supervisor::{Context, Supervisor};
use crate::types::{ChildId, ChildKey, Set, Time};
use crate::wire::entry::DeletionReason;

impl Supervisor {
    pub(super) fn ended_parent(&self, key: &ChildKey) -> Option<ChildId> {
        let parent = self.children.child(key)?.active_spec()?.parent?;
        let known = self.children.child(&(key.0, parent))?;
        known.end.is_some().then_some(parent)
    }

    /// Calls `reconcile` for each nested child that must end because `parent` has ended.
    pub(super) fn reconcile_nested(&mut self, context: &mut Context<'_>, parent: ChildKey) {
        let is_active = |key: &ChildKey| self.children.child(key).is_some_and(|c| c.end.is_none());
        let nested: Vec<ChildKey> = self.children.nested(&parent).filter(is_active).collect();
        for key in nested {
            self.reconcile(context, key);
        }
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
        let has_ended = self.children.child(parent).is_some_and(|child| child.end.is_some());
        self.children.nested(parent).any(|key| {
            let is_claimed = || self.children.child(&key).is_some_and(Child::is_claimed);
            if has_ended { is_claimed() } else { self.process_of(&key).is_some() }
        })
    }

    /// Returns the time that the descendants of `parent` may take to stop. This is the sum of the
    /// longest grace period at each nesting level.
    fn grace_of_nested(&self, parent: ChildKey) -> Duration {
        let (mut level, mut seen) = (Vec::from([parent]), Set::from_iter([parent]));
        let mut grace = Duration::ZERO;
        while !level.is_empty() {
            let below = level.iter().flat_map(|key| self.children.nested(key));
            level = below.filter(|key| seen.insert(*key)).collect();
            let specs = level.iter().filter_map(|key| self.children.child(key)?.spec.as_ref());
            grace = grace.saturating_add(specs.map(|of| of.spec.grace).max().unwrap_or_default());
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
            let number = self.process_of(&(key.0, child.parent?))?;
            let is_running = self.instances[&number].phase == RunPhase::Running;
            (is_running && child.escalates(key.1, candidate_set)).then_some(number)
        });
        for number in parents.collect::<Vec<u64>>() {
            self.stop(number, StopReason::Escalated, AfterStop::Failed);
        }
    }
}
