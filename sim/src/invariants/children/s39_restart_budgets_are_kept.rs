//! S39. A node gives up a child that exceeds its restart budget there.

use std::collections::BTreeMap;

use ordu_core::wire::message::{Message, Operation};
use ordu_core::{ChildId, Command, Input, Output, ProcessEvent, StartReason, Time};

use crate::invariants::{CheckResult, HostIncarnation, Invariant, NodeContext};

#[derive(Default)]
pub(crate) struct RestartBudgetsAreKept {
    /// The children of the processes that were not told to stop.
    children: BTreeMap<(HostIncarnation, u64), ChildId>,
    /// When the child failed on the node since its last start that was not a restart.
    failures: BTreeMap<(HostIncarnation, ChildId), Vec<Time>>,
}

impl Invariant for RestartBudgetsAreKept {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        let incarnation = (context.host, context.incarnation);
        if let Some(child) = restarted_child(input) {
            self.failures.remove(&(incarnation, child));
        }
        let Input::Process { number, event } = input else { return Ok(()) };
        match event {
            ProcessEvent::Exited { .. } | ProcessEvent::StartFailed { .. } => {
                if let Some(child) = self.children.remove(&(incarnation, *number)) {
                    self.failures.entry((incarnation, child)).or_default().push(context.now);
                }
            }
            ProcessEvent::Ignored | ProcessEvent::Stopped { .. } => {
                self.children.remove(&(incarnation, *number));
            }
            ProcessEvent::Started => {}
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let incarnation = (context.host, context.incarnation);
        if let Output::Stop { number, .. } = output {
            self.children.remove(&(incarnation, *number));
        }
        let Output::Start(start) = output else { return Ok(()) };
        self.children.insert((incarnation, start.number), start.child);
        let failures = self.failures.entry((incarnation, start.child)).or_default();
        if start.reason != StartReason::Restarted {
            failures.clear();
        }
        let spec = context.node.spec(start.scope, start.child);
        let Some(budget) = spec.and_then(|spec| spec.budget) else { return Ok(()) };
        // Node clocks differ slightly from true time.
        let within = budget.within * 9 / 10;
        failures.retain(|at| context.now.since(*at) < within);
        if failures.len() <= usize::from(budget.failures) {
            return Ok(());
        }
        let (count, child) = (failures.len(), start.child);
        Err(format!("{} restarts child {child} after {count} failures", context.host))
    }
}

/// Returns the child that a caller asks to restart. The request resets its restart budget.
fn restarted_child(input: &Input) -> Option<ChildId> {
    if let Input::Request { command: Command::Restart { child, .. }, .. } = input {
        return Some(*child);
    }
    if let Input::Message { envelope, .. } = input
        && let Message::Forward(forward) = &envelope.message
        && let Operation::RestartChild { child, .. } = forward.operation
    {
        return Some(child);
    }
    None
}
