//! Saves the state of a process after another node has ended its child because of the name.
//!
//! A node ends a child if another process holds the child's name. That node cannot know all
//! processes of the child, because one may run on a node that it has not met. No wait is long
//! enough to exclude that. The node that runs such a process therefore repairs the mistake:
//!
//! 1. It stops the process, and takes its state.
//! 2. It adds a new child with the same specification and the same age.
//! 3. It starts the new child from the state, although the name is taken.
//!
//! The conflict rule then decides between the new child and the holder of the name, and the winner
//! merges the state of the loser. The old child cannot continue, because an end is final.

use crate::api::{Event, StartReason, StopReason};
use crate::effect::Effect;
use crate::supervisor::runs::{AfterStop, RunPhase};
use crate::supervisor::{Context, Supervisor};
use crate::types::{Blob, ChildId, ChildKey};
use crate::wire::entry::{DeletionReason, Key, SpecEntry};

impl Supervisor {
    /// Handles the process `number` of a child that has ended because of its name.
    pub(super) fn handle_name_end(&mut self, context: &mut Context<'_>, number: u64) {
        let instance = &self.instances[&number];
        let is_terminated = matches!(instance.deferred_stop, Some((_, StopReason::Terminated)));
        let then = AfterStop::Replaced;
        match instance.phase {
            // A winner merges the state. If the winner disappears, `resume` replaces the child.
            RunPhase::Frozen
            | RunPhase::Stopping { then: AfterStop::Frozen | AfterStop::Replaced } => {}
            RunPhase::Starting | RunPhase::Running if instance.has_run && !is_terminated => {
                self.change(number, |instance| instance.deferred_stop = None);
                self.stop(number, StopReason::Moving, then);
            }
            RunPhase::Stopping {
                then: AfterStop::Removed(DeletionReason::Moved | DeletionReason::Left),
            } => self.set_phase(number, RunPhase::Stopping { then }),
            RunPhase::AwaitingLease | RunPhase::Waiting { .. } if instance.own_state.is_some() => {
                self.replace(context, number);
            }
            RunPhase::AwaitingLease
            | RunPhase::Fetching
            | RunPhase::Starting
            | RunPhase::Running
            | RunPhase::Waiting { .. }
            | RunPhase::Stopping { .. } => {
                self.stop_nested_first(context.now, number, StopReason::Terminated);
            }
        }
    }

    /// Removes the stopped process `number` of an ended child, and adds the child that continues
    /// from its `own_state`. A leaving node starts no child, and reports the state as lost.
    pub(super) fn replace(&mut self, context: &mut Context<'_>, number: u64) {
        if self.is_leaving {
            return self.drop_instance(number, DeletionReason::LostConflict);
        }
        let instance = self.instances.get_mut(&number).expect("the process is on this node");
        let ((scope, child), spec) = (instance.key, instance.spec.clone());
        let (origin, state) = (instance.claim.rank_inputs.origin, instance.own_state.take());
        self.drop_instance(number, DeletionReason::LostConflict);
        let now = context.clock.stamp();
        let by = ChildId::of(context.me, number, now);
        let stamp = origin.map_or(now, |origin| origin.stamp);
        let entry = SpecEntry { stamp, spec, is_repeatable: false };
        self.effects.push_back(Effect::event(Event::ChildReplaced { child, by }));
        self.effects.push_back(Effect::put(&Key::Spec(scope, by), &entry));
        self.effects.push_back(Effect::Inherit { key: (scope, by), state });
    }

    /// Starts the new child `key` from the `state` of the child that it replaces.
    pub(crate) fn inherit(
        &mut self,
        context: &mut Context<'_>,
        key: ChildKey,
        state: Option<Blob>,
    ) {
        if self.children.unclaimed.contains(&key) {
            let (number, mut instance) = self.new_instance(context, key);
            (instance.own_state, instance.reason) = (state, StartReason::Resumed);
            instance.has_run = true;
            self.start_or_request_lease(context, number, instance);
        }
    }
}
