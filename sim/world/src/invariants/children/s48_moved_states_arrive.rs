//! S48. The state of a moving child arrives unchanged.
//!
//! The state may be lost only through a crash, a fault of the process itself, or a leave that stops
//! making progress. The node then reports the loss.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu_core::internal::{NodeInternals, hash64};
use ordu_core::limits::CHUNK_BYTES_MAX;
use ordu_core::{
    ChildId, Command, Event, Generation, Input, MemberStatus, Output, ProcessEvent, Reply, Scope,
    Start, StateLoss, StopReason, Time,
};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, HostIncarnation, Invariant, NodeContext};

/// Records the hashes of the states that processes returned on stopping, and of those that arrived.
#[derive(Default)]
pub(crate) struct MovedStatesArrive {
    nodes: BTreeMap<HostIncarnation, NodeRecord>,
    left: BTreeSet<(ChildId, u64)>,
    received: BTreeSet<(ChildId, u64)>,
}

#[derive(Default)]
struct NodeRecord {
    processes: BTreeMap<u64, ProcessRecord>,
    /// The earliest time at which a request to leave can time out.
    leave_ends: Option<(Time, Duration)>,
    /// Whether the node has reported a lost state since the first request to leave.
    has_lost_on_leave: bool,
}

struct ProcessRecord {
    child: (Scope, ChildId),
    generation: Generation,
    /// Whether the process was told to stop for a move.
    is_moving: bool,
    /// The hash and length of the process's final state, or of its initial state until it returns
    /// one.
    state: Option<(u64, usize)>,
    /// Whether the process has failed, or has outlasted its grace period.
    has_failed: bool,
    /// Whether the node has reported the loss of the state.
    is_reported: bool,
}

impl MovedStatesArrive {
    /// Returns whether the state of a moving process is unaccounted for: it has neither arrived nor
    /// been reported as lost. The state need not arrive if the child has ended.
    fn is_open(&self, context: &NodeContext<'_>, run: &ProcessRecord) -> bool {
        let is_needed = || {
            let mut generations = context.node.generations(run.child.0, run.child.1).into_iter();
            generations.any(|(generation, _)| generation == run.generation)
        };
        let is_due = |(hash, _)| !self.received.contains(&(run.child.1, hash));
        run.is_moving
            && !run.is_reported
            && (run.has_failed || run.state.is_some_and(is_due))
            && is_needed()
    }

    fn check_start(&mut self, context: &NodeContext<'_>, start: &Start) -> CheckResult {
        let host = context.host;
        let child = start.child;
        if let Some(state) = &start.state {
            context.count(Precondition::StartFromState);
            context.count_if(CHUNK_BYTES_MAX < state.len(), Precondition::LargeState);
            if !self.left.contains(&(child, hash64(state))) {
                return Err(format!("{host} starts {child} from a state that no process has left"));
            }
            self.received.insert((child, hash64(state)));
        } else if context.node.awaits_state(start.scope, child) {
            return Err(format!("{host} starts {child} anew, although a member offers its state"));
        }
        Ok(())
    }
}

impl NodeRecord {
    /// Checks that a reported loss of state has one of the causes that the guide documents.
    fn check_loss(
        &mut self,
        context: &NodeContext<'_>,
        number: u64,
        reason: StateLoss,
    ) -> CheckResult {
        let Some(run) = self.processes.get_mut(&number) else { return Ok(()) };
        context.count(Precondition::CauseOfLoss);
        run.is_reported = true;
        self.has_lost_on_leave |=
            self.leave_ends.is_some() && run.is_moving && reason != StateLoss::ChildEnded;
        // The tolerance covers the last tenth of the timeout, and clocks that run fast.
        let has_waited =
            self.leave_ends.is_none_or(|(at, timeout)| at <= context.now + timeout / 2);
        let has_cause = if let StateLoss::TooLarge { .. } = reason {
            let own = context.node.members().find(|(node, _)| **node == context.config.id);
            let stays = own.is_some_and(|(_, own)| own.status == MemberStatus::Alive);
            let max = context.config.tuning.handover_bytes_max;
            run.state.is_some_and(|(_, bytes)| max < bytes) && !(run.is_moving && stays)
        } else if reason == StateLoss::Failed {
            run.has_failed
        } else {
            reason != StateLoss::TimedOut || has_waited
        };
        let host = context.host;
        let child = run.child.1;
        has_cause.then_some(()).ok_or_else(|| format!("{host} discards {child} early: {reason}"))
    }
}

impl Invariant for MovedStatesArrive {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        let node = self.nodes.entry((context.host, context.incarnation)).or_default();
        if let Input::Request { command: Command::Leave, timeout, .. } = input {
            let ends = (context.now + *timeout, *timeout);
            node.leave_ends = Some(node.leave_ends.map_or(ends, |earlier| earlier.min(ends)));
        } else if let Input::Process { number, event } = input
            && let Some(run) = node.processes.get_mut(number)
        {
            run.has_failed = matches!(
                event,
                ProcessEvent::Stopped { is_state_lost: true, .. }
                    | ProcessEvent::Exited { failure: Some(_) }
            );
            if let ProcessEvent::Stopped { state: Some(state), .. } = event {
                run.state = Some((hash64(state), state.len()));
                self.left.insert((run.child.1, hash64(state)));
            }
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let host = context.host;
        let key = (context.host, context.incarnation);
        let node = self.nodes.entry(key).or_default();
        if let Output::Start(start) = output {
            let child = (start.scope, start.child);
            let state = start.state.as_ref().map(|state| (hash64(state), state.len()));
            let run = ProcessRecord {
                child,
                generation: start.generation,
                is_moving: false,
                state,
                has_failed: false,
                is_reported: false,
            };
            node.processes.insert(start.number, run);
            self.check_start(context, start)?;
        } else if let Output::Stop { number, reason, .. } = output
            && let Some(run) = node.processes.get_mut(number)
        {
            // Restarting the child discards its state, and so cancels the move.
            run.is_moving =
                reason.is_planned_move() || run.is_moving && *reason != StopReason::Restarting;
        } else if let Output::Merge { number, state } = output
            && let Some(run) = node.processes.get(number)
        {
            self.received.insert((run.child.1, hash64(state)));
        } else if let Output::Keep { child, state } = output {
            self.received.insert((*child, hash64(state)));
        } else if let Output::Event(Event::StateMoved { child, number, .. }) = output {
            let is_missing = |(hash, _)| !self.received.contains(&(*child, hash));
            if node.processes.get(number).is_some_and(|run| run.state.is_none_or(is_missing)) {
                return Err(format!("{host} deletes a state of {child} that has not arrived"));
            }
        } else if let Output::Event(Event::StateLost { number, reason, .. }) = output {
            node.check_loss(context, *number, *reason)?;
        } else if let Output::Reply { reply: Reply::Leave(Ok(())), .. } = output {
            let node = &self.nodes[&key];
            let has_moved = node.processes.values().any(|run| run.is_moving && run.state.is_some());
            context.count_if(has_moved, Precondition::CleanLeave);
            let is_dropped = |run: &ProcessRecord| self.is_open(context, run);
            if node.has_lost_on_leave || node.processes.values().any(is_dropped) {
                return Err(format!("{host} leaves without an error, but a state has not arrived"));
            }
        }
        Ok(())
    }

    /// Checks that the node keeps the state of a process that has stopped, or reports its loss.
    fn handle_step(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        let Input::Process { number, .. } = input else { return Ok(()) };
        let node = self.nodes.get(&(context.host, context.incarnation));
        let run = node.and_then(|node| node.processes.get(number));
        let Some(run @ &ProcessRecord { child: (scope, child), .. }) = run else { return Ok(()) };
        let is_kept = || {
            context.node.kept_states().any(|kept| kept == run.child)
                || context.node.oversized(scope).any(|(oversized, _)| oversized == child)
        };
        if self.is_open(context, run) && (run.has_failed || !is_kept()) {
            return Err(format!("{} drops the state of {child} in silence", context.host));
        }
        Ok(())
    }
}
