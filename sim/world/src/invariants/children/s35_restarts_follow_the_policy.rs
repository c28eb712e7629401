//! S35. A child restarts only as its restart policy allows.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::{
    ChildId, Event, Generation, Input, Output, ProcessEvent, Restart, StartReason, StopReason,
};

use crate::base::coverage::Precondition;
use crate::base::shorthands::scope;
use crate::invariants::children::continued_children;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

/// Records the restart policy of each generation of a child, and how its processes ended.
#[derive(Default)]
pub(crate) struct RestartsFollowThePolicy {
    restarts: BTreeMap<Generation, Restart>,
    nodes: PerIncarnation<Endings>,
}

#[derive(Default)]
struct Endings {
    /// Every process id ever used.
    process_ids: BTreeSet<u64>,
    /// The children of the processes that were not told to stop.
    children: BTreeMap<u64, Generation>,
    /// The children of the other processes. A second request can change the reason for a stop.
    stopping: BTreeMap<u64, Generation>,
    /// Children with a process that exited normally, and children with a process that failed.
    succeeded: BTreeSet<Generation>,
    failed: BTreeSet<Generation>,
    /// Children with a process that was stopped for a restart.
    restarting: BTreeSet<Generation>,
    /// Children that this node has passed on after a failed start. They come back if no other node
    /// takes them.
    passed_on: BTreeSet<ChildId>,
}

impl RestartsFollowThePolicy {
    /// Forgets how the processes of `child` have ended, because a duplicate has outlived them.
    fn handle_continued(&mut self, context: &NodeContext<'_>, child: ChildId) {
        for (generation, _) in context.node.generations(scope(), child) {
            for (_, node) in self.nodes.0.values_mut() {
                node.succeeded.remove(&generation);
                node.failed.remove(&generation);
            }
        }
    }
}

impl Invariant for RestartsFollowThePolicy {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        let Input::Process { number, event } = input else { return Ok(()) };
        let node = self.nodes.of(context);
        let generation = node.children.get(number).copied();
        let restart = generation.and_then(|generation| self.restarts.get(&generation));
        let is_final = restart.is_some_and(|restart| *restart != Restart::Permanent);
        let has_exited = matches!(event, ProcessEvent::Exited { .. });
        context.count_if(is_final && has_exited, Precondition::FinalExit);
        match event {
            ProcessEvent::Exited { failure: None } => node.succeeded.extend(generation),
            ProcessEvent::Exited { .. } | ProcessEvent::StartFailed { .. } => {
                node.failed.extend(generation);
            }
            ProcessEvent::Started | ProcessEvent::Ignored | ProcessEvent::Stopped { .. } => {}
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        for child in continued_children(context, output) {
            self.handle_continued(context, child);
        }
        let node = self.nodes.of(context);
        // A process that exits after a stop request did not exit by itself.
        if let Output::Stop { number, reason, .. } = output {
            node.stopping.extend(node.children.remove_entry(number));
            let generation = node.stopping.get(number).copied();
            node.restarting.extend(generation.filter(|_| *reason == StopReason::Restarting));
            node.failed.extend(generation.filter(|_| *reason == StopReason::Escalated));
        }
        if let Output::Event(Event::ChildGivenUp { child, .. }) = output {
            node.passed_on.insert(*child);
        }
        let Output::Start(start) = output else { return Ok(()) };
        if node.passed_on.remove(&start.child) && start.reason == StartReason::Fresh {
            node.failed.remove(&start.generation);
        }
        let host = context.host;
        let child = start.child;
        let generation = start.generation;
        let reason = start.reason;
        let generations = context.node.generations(start.scope, child).into_iter();
        self.restarts.extend(generations.map(|(generation, spec)| (generation, spec.restart)));
        let has_succeeded = node.succeeded.contains(&generation);
        let is_again = matches!(reason, StartReason::FailedOver | StartReason::Restarted);
        let may_start = match self.restarts.get(&generation) {
            None | Some(Restart::Permanent) => true,
            Some(Restart::Transient) => !has_succeeded,
            Some(Restart::Temporary) => {
                // Retrying a failed start with a moved state does not count as a restart.
                let has_failed = is_again || node.failed.contains(&generation);
                !has_succeeded && (!has_failed || start.state.is_some())
            }
        };
        if !node.restarting.remove(&generation) && !may_start {
            return Err(format!("{host} restarts child {child} against its policy: {reason:?}"));
        }
        if !node.process_ids.insert(start.number) && reason != StartReason::Resumed {
            return Err(format!("{host} reuses process id {}", start.number));
        }
        node.children.insert(start.number, generation);
        Ok(())
    }
}
