//! Carries the states of this node's children from one incarnation to the next.
//!
//! A running node needs a new incarnation if its peers refuse the current one: they remember a
//! higher one, or have forgotten or removed this one. The id of a process contains the incarnation,
//! so all processes must stop. Nothing has failed, so their states must not get lost:
//!
//! 1. The node stops its children as for a move, and keeps their states, names and groups.
//! 2. It takes the new incarnation once they have stopped, or their grace period has passed.
//! 3. It offers all that it has kept in the new journal. From there, it reaches the next process of
//!    each child as in any move, or is merged into a replacement that already runs.
//!
//! The peers may have run the same children, and these copies may have finished. A process that
//! runs outlives that, but these have stopped. So the node also renews their specifications.
//!
//! An unsupervised process cannot be started again, so its state is reported as lost.

use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{Event, Output, StateLoss, StopReason};
use crate::node::Node;
use crate::supervisor::Supervisor;
use crate::types::{ChildKey, Generation, MemberId};
use crate::wire::entry::{DeletionReason, Entry as _, HandoverEntry, Key};

impl Node {
    /// Begins to stop the children, because the peers refuse this node's incarnation.
    pub(super) fn handle_outdated(&mut self) {
        let grace = self.with_runs(|runs, context| runs.stop_all(context));
        self.incarnation_ends_at = Some(self.now + grace);
    }

    /// Takes the next incarnation, unless a child can still hand over its state.
    pub(super) fn check_incarnation(&mut self) {
        let is_empty = self.supervisor.runs().instances().len() == 0;
        if self.incarnation_ends_at.take_if(|at| is_empty || *at <= self.now).is_some() {
            self.membership.take_next_incarnation();
        }
    }

    /// Ends this node's previous incarnation, and stops the processes that are left.
    pub(super) fn end_incarnation(&mut self) {
        self.registry.release_passed(|_, _| true, &mut self.effects);
        let mut numbers = self.with_supervisor(Supervisor::abandon);
        for number in Vec::from_iter(self.registry.unsupervised()) {
            // Only the end of a running process tells whether it had a state.
            if self.conflicts.has_unmerged_state(number) {
                self.report_interrupted(number);
            } else if !self.conflicts.has_stopped(number) {
                self.registry.abandon(number);
            }
            numbers.push(number);
        }
        self.leasing.abandon(self.now);
        for number in numbers {
            let reason = StopReason::NodeDown;
            let grace = Some(Duration::ZERO);
            self.outputs.push_back(Output::Stop { number, reason, grace });
            self.handle_ended(number);
        }
    }

    /// Reports that the state of the unsupervised process `number` has ended with an incarnation.
    pub(super) fn report_interrupted(&mut self, number: u64) {
        let event = Event::StateLost { child: None, number, reason: StateLoss::Interrupted };
        self.outputs.push_back(Output::Event(event));
    }

    /// Copies the handovers and the kept names from the journal of `before` to that of `me`.
    ///
    /// They precede the member entry. Peers place no child until they have that entry, so none of
    /// them starts a child without its state.
    pub(super) fn carry_over(&mut self, before: &MemberId, me: &MemberId) {
        let keys = self.cluster().decoded(before).map(|(key, _)| key);
        let handovers = keys.filter(|key| matches!(key, Key::Handover(..)));
        for key in Vec::from_iter(handovers.chain(self.registry.kept_keys())) {
            let bytes = key.encode();
            let old = self.replication.value(before, &bytes);
            let is_copied = self.replication.value(me, &bytes).is_some();
            let Some(mut value) = old.filter(|_| !is_copied).cloned() else { continue };
            if let Key::Handover(scope, child, number) = key
                && let Some(entry) = HandoverEntry::decode(&value)
            {
                if entry.reason == DeletionReason::Moved {
                    self.renew_spec((scope, child), entry.generation);
                }
                // The state keeps its id, in case a process has received it already.
                let (id, times) = entry.held.unwrap_or(((before.key(), number), 0));
                let held = Some((id, times.saturating_add(1)));
                value = HandoverEntry { held, ..entry }.encode();
            }
            self.replication.put(bytes, value);
        }
    }

    fn renew_spec(&mut self, key: ChildKey, generation: Generation) {
        let now = self.clock.stamp();
        let child = self.children.child(&key);
        if let Some(entry) = child.and_then(|it| it.generations.renewal_in_advance(generation, now))
        {
            self.replication.put(Key::Spec(key.0, key.1, generation).encode(), entry.encode());
        }
    }
}
