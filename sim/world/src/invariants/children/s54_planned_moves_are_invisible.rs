//! S54. A planned move does not interrupt work before the deadline of a leave, repeat finished
//! work, restart a temporary child, or free a name.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu_core::internal::NodeInternals as _;
use ordu_core::{
    Command, DeletionReason, Input, Output, ProcessEvent, Restart, Start, StopReason, Time,
    ViewChange,
};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

/// How long a node must wait before it interrupts work during a leave that nobody requested, as
/// after an eviction. This is 80% of the timeout of such a leave.
const UNREQUESTED_LEAVE_WAIT: Duration = Duration::from_secs(24);

/// Follows each process from its start to its end.
#[derive(Default)]
pub(crate) struct PlannedMovesAreInvisible {
    nodes: PerIncarnation<NodeRecord>,
}

#[derive(Default)]
struct NodeRecord {
    processes: BTreeMap<u64, ProcessRecord>,
    /// The earliest time at which a leave may cut off work.
    leave_deadline: Option<Time>,
}

struct ProcessRecord {
    start: Start,
    has_started: bool,
    /// The reason of the last request to stop.
    stop: Option<StopReason>,
}

impl ProcessRecord {
    /// Returns whether the process was told to move, and its child has not ended.
    fn is_moving(&self, context: &NodeContext<'_>) -> bool {
        let Start { scope, child, generation, .. } = self.start;
        self.stop.as_ref().is_some_and(StopReason::is_planned_move)
            && context.node.generations(scope, child).iter().any(|active| active.0 == generation)
            // The end of one process leaves the child active while another node claims it.
            && context.node.recorded_end((scope, child), generation).is_none()
    }

    /// Returns whether this process, which ended with `event`, must be the child's last, because a
    /// successor would repeat its work.
    fn is_last(&self, context: &NodeContext<'_>, event: &ProcessEvent) -> bool {
        let Start { scope, child, restart, .. } = self.start;
        let has_finished = *event == ProcessEvent::Exited { failure: None };
        let has_state = matches!(event, ProcessEvent::Stopped { state: Some(_), .. });
        // If a name is started concurrently, the restart policy of one of the starts applies to
        // all.
        let is_temporary =
            context.node.spec(scope, child).is_some_and(|spec| spec.restart == Restart::Temporary);
        let shown = context.view.children.get(&(scope, child));
        let has_duplicate = shown.is_some_and(|view| view.process.is_some());
        has_finished && restart != Restart::Permanent
            || is_temporary && self.has_started && !has_state && !has_duplicate
    }
}

impl Invariant for PlannedMovesAreInvisible {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if let Input::Request { command: Command::Leave, timeout, .. } = input {
            // A node waits for nine tenths of the timeout, but its clock may run fast.
            let deadline = context.now + *timeout / 10 * 8;
            let earliest = self.nodes.of(context).leave_deadline.get_or_insert(deadline);
            *earliest = deadline.min(*earliest);
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let processes = &mut self.nodes.of(context).processes;
        if let Output::Start(start) = output {
            let start = Start { state: None, ..start.clone() };
            processes.insert(start.number, ProcessRecord { start, has_started: false, stop: None });
        } else if let Output::Stop { number, reason, .. } = output
            && let Some(process) = processes.get_mut(number)
        {
            process.stop = Some(reason.clone());
        } else if let Output::View(ViewChange::Name { scope, name, holder: None, loss }) = output
            && *loss == Some(DeletionReason::Ended)
            && let Some(holder) = context.view.names.get(&(*scope, name.clone()))
            && context.node.member_id() == Some(&holder.process.member_id)
            && let Some(process) = processes.get(&holder.process.number)
            && process.has_started
            && process.is_moving(context)
        {
            return Err(format!("{} frees the name {name} of a moving child", context.host));
        }
        Ok(())
    }

    fn handle_step(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if context.node.leave_deadline().is_some() {
            self.nodes
                .of(context)
                .leave_deadline
                .get_or_insert(context.now + UNREQUESTED_LEAVE_WAIT);
        }
        let Input::Process { number, event } = input else { return Ok(()) };
        let node = self.nodes.of(context);
        if *event == ProcessEvent::Started {
            node.processes.entry(*number).and_modify(|process| process.has_started = true);
            return Ok(());
        }
        let Some(process) = node.processes.remove(number) else { return Ok(()) };
        let was_told = process.stop.as_ref().is_some_and(StopReason::is_planned_move);
        let has_finished = *event == ProcessEvent::Exited { failure: None };
        context.count_if(was_told && has_finished, Precondition::FinishedInMove);
        if !process.is_moving(context) {
            return Ok(());
        }
        context.count(Precondition::PlannedStop);
        let host = context.host;
        let child = process.start.child;
        let may_cut_off = process.stop == Some(StopReason::Leaving)
            && node.leave_deadline.is_some_and(|deadline| deadline <= context.now);
        if matches!(event, ProcessEvent::Stopped { is_state_lost: true, .. }) && !may_cut_off {
            return Err(format!("{host} kills the busy child {child} for a planned move"));
        }
        if process.is_last(context, event) {
            return Err(format!("{host} lets another node repeat child {child} after {event:?}"));
        }
        Ok(())
    }
}
