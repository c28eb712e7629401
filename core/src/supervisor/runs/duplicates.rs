//! Decides what becomes of a local process when another process of its child has ended.
//!
//! After a partition, a node can learn that a child has finished elsewhere while it runs that child
//! itself. Neither the age of the two processes nor their traffic tells which one matters: the
//! users can be on either side, and a child that holds a connection gets no calls at all. So every
//! process that runs, or that has a state to continue from, keeps its child alive. The price is
//! that a task can complete twice, as it already can during the partition.
//!
//! `generations.rs` explains how the journals record that.

use crate::api::{Event, StopReason};
use crate::effect::Effect;
use crate::supervisor::instances::{AfterStop, Instance, RunPhase};
use crate::supervisor::runs::Runs;
use crate::supervisor::{Child, Context, Creation};
use crate::types::{ChildKey, Generation};
use crate::wire::entry::{DeletionReason, Key};

/// What a claim does about an end of its generation that it suspends.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Response {
    /// The process continues, and the end does not apply.
    Outlive,
    /// The node gives up its claim, so that the end comes into force.
    Yield,
    /// A later change of the child decides.
    Wait,
}

impl Runs {
    /// Responds to a suspended end of `generation`, which the process `number` runs, if it has one.
    pub(in crate::supervisor) fn check_suspended_end(
        &mut self,
        context: &mut Context<'_>,
        (key, child): (ChildKey, &Child),
        (number, generation): (u64, Generation),
    ) {
        let Some(end) = child.generations.recorded_ends(generation).next() else {
            // A journal lists only its latest changes, so the deletion of the specification can
            // arrive before the end that explains it. Keep the child until that end decides.
            if child.generations.get(generation).is_some_and(|it| it.journal().is_none()) {
                context.effects.push_back(Effect::Outlive { key });
            }
            return;
        };
        match response(context, child, &self.instances[number]) {
            Response::Outlive => context.effects.push_back(Effect::Outlive { key }),
            Response::Yield => {
                // Otherwise a member could see the claim go before the end, and start the child.
                context.repeat_end(key, end);
                let then = AfterStop::Removed(DeletionReason::Ended);
                self.stop(context, number, StopReason::Terminated, then);
            }
            Response::Wait => (),
        }
    }

    /// Writes the specification with which the local process of the child `key` outlives the ends
    /// of other processes. One delta can ask for that several times, but only the first call acts.
    pub(crate) fn outlive(&self, context: &mut Context<'_>, key: ChildKey) {
        let Some(instance) = self.instances.of_child(&key) else { return };
        let Some(Child { generations, .. }) = context.children.child(&key) else { return };
        let generation = instance.claim.generation();
        let Some(entry) = generations.renewal(generation, context.clock.stamp()) else { return };
        // The write precedes the effects that are queued, among which can be the next such call.
        context.effects.push_front(Effect::put(&Key::Spec(key.0, key.1, generation), &entry));
        if let Some(end) = generations.recorded_ends(generation).next() {
            let outcome = end.entry().outcome.clone();
            let number = instance.claim.rank_inputs.number;
            let event = Event::ChildContinued { child: key.1, number, outcome };
            context.effects.push_back(Effect::event(event));
        }
    }
}

fn response(context: &Context<'_>, child: &Child, instance: &Instance) -> Response {
    let parent = child.generations.get(instance.claim.generation()).and_then(Creation::parent);
    let is_parent_undecided = parent.is_some_and(|(parent, generation)| {
        let parent = context.children.child(&(instance.key.0, parent));
        parent.is_some_and(|parent| parent.generations.recorded_ends(generation).next().is_some())
    });
    let has_rival = child.visible_claims().any(|claim| claim.member_id != *context.me);
    let has_state = instance.own_state.is_some() || instance.initial_state.is_some();
    let outlives = match instance.phase {
        _ if is_parent_undecided => return Response::Wait,
        // The winner may have merged this loser before it finished. Its journal will tell.
        phase if phase.is_frozen() && has_rival => return Response::Wait,
        RunPhase::Running | RunPhase::Fetching | RunPhase::Stopping { then: AfterStop::Frozen } => {
            true
        }
        RunPhase::Stopping {
            then: AfterStop::Removed(DeletionReason::Moved | DeletionReason::Left),
        } => instance.claim.has_started || has_state,
        // A process that has lost its quorum or its lease keeps no child alive.
        RunPhase::Stopping { then: AfterStop::Removed(_) } => return Response::Wait,
        RunPhase::Stopping { then: AfterStop::Restarted | AfterStop::Failed } => false,
        RunPhase::AwaitingLease
        | RunPhase::Starting
        | RunPhase::Waiting { .. }
        | RunPhase::Frozen => has_state,
    };
    if outlives { Response::Outlive } else { Response::Yield }
}
