//! S39. A node gives up on a child that exceeds its restart budget on that node.

use std::collections::BTreeMap;

use ordu_core::internal::message::{Message, Mutation};
use ordu_core::{ChildId, Command, Input, Output, ProcessEvent, StartReason, Time};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

#[derive(Default)]
pub(crate) struct RestartBudgetsAreKept {
    /// The children of the processes that were not told to stop.
    children: PerIncarnation<BTreeMap<u64, ChildId>>,
    /// The times at which each child failed on the node. Any start other than a restart clears
    /// them.
    failures: PerIncarnation<BTreeMap<ChildId, Vec<Time>>>,
}

impl Invariant for RestartBudgetsAreKept {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if let Some(child) = restarted_child(input) {
            self.failures.of(context).remove(&child);
        }
        if let Input::Process { number, event } = input
            && *event != ProcessEvent::Started
            && let Some(child) = self.children.of(context).remove(number)
            && matches!(event, ProcessEvent::Exited { .. } | ProcessEvent::StartFailed { .. })
        {
            self.failures.of(context).entry(child).or_default().push(context.now);
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::Stop { number, .. } = output {
            self.children.of(context).remove(number);
        }
        let Output::Start(start) = output else { return Ok(()) };
        self.children.of(context).insert(start.number, start.child);
        let failures = self.failures.of(context).entry(start.child).or_default();
        if start.reason != StartReason::Restarted {
            failures.clear();
        }
        let mut generations = context.node.generations(start.scope, start.child).into_iter();
        let spec = generations.find(|(generation, _)| *generation == start.generation);
        let Some(budget) = spec.and_then(|(_, spec)| spec.budget) else { return Ok(()) };
        // Node clocks differ slightly from true time.
        let within = budget.within * 9 / 10;
        failures.retain(|at| context.now.since(*at) < within);
        context.count_if(!failures.is_empty(), Precondition::Budget);
        if failures.len() <= usize::from(budget.failures) {
            return Ok(());
        }
        let count = failures.len();
        let child = start.child;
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
        && let Mutation::RestartChild { child, .. } = forward.mutation
    {
        return Some(child);
    }
    None
}
