//! S35. A child restarts only as its restart policy allows.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::{
    ChildId, Command, Input, Output, ProcessEvent, Reply, Restart, StartChildError, StartReason,
    StopReason,
};

use crate::invariants::{CheckResult, HostIncarnation, Invariant, NodeContext, Promise};
use crate::verdict::Class;

/// Records the restart policy of each child and how its processes ended.
#[derive(Default)]
pub(crate) struct RestartsFollowThePolicy {
    start_requests: BTreeMap<(HostIncarnation, u64), Restart>,
    restarts: BTreeMap<ChildId, Restart>,
    /// Every process id ever used.
    process_ids: BTreeSet<(HostIncarnation, u64)>,
    /// The children of the processes that were not told to stop.
    children: BTreeMap<(HostIncarnation, u64), ChildId>,
    /// Children with a process that exited normally, and children with a process that failed.
    succeeded: BTreeSet<(HostIncarnation, ChildId)>,
    failed: BTreeSet<(HostIncarnation, ChildId)>,
    /// Children with a process that was stopped for a restart.
    restarting: BTreeSet<(HostIncarnation, ChildId)>,
}

impl RestartsFollowThePolicy {
    fn may_start(&self, incarnation: HostIncarnation, child: ChildId, reason: StartReason) -> bool {
        let has_succeeded = self.succeeded.contains(&(incarnation, child));
        let is_again = matches!(reason, StartReason::FailedOver | StartReason::Restarted);
        match self.restarts.get(&child) {
            None | Some(Restart::Permanent) => true,
            Some(Restart::Transient) => !has_succeeded,
            Some(Restart::Temporary) => {
                !is_again && !has_succeeded && !self.failed.contains(&(incarnation, child))
            }
        }
    }
}

impl Invariant for RestartsFollowThePolicy {
    fn promise(&self) -> Promise {
        Promise {
            id: "S35",
            statement: "children restart only as their policy allows, and process ids are unique",
            documented_in: "ordu_core::Restart",
            class: Class::Safety,
        }
    }

    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        let incarnation = (context.host, context.incarnation);
        if let Input::Request { request_id, command: Command::Start { spec, .. }, .. } = input {
            self.start_requests.insert((incarnation, *request_id), spec.restart);
        }
        if let Input::Process { number, event } = input
            && let Some(&child) = self.children.get(&(incarnation, *number))
        {
            match event {
                ProcessEvent::Exited { failure: None } => {
                    self.succeeded.insert((incarnation, child));
                }
                ProcessEvent::Exited { failure: Some(_) } | ProcessEvent::StartFailed { .. } => {
                    self.failed.insert((incarnation, child));
                }
                ProcessEvent::Started | ProcessEvent::Ignored | ProcessEvent::Stopped { .. } => {}
            }
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let incarnation = (context.host, context.incarnation);
        if let Output::Reply { request_id, reply: Reply::Start(result) } = output {
            let child = match result {
                Ok(started) => Some(started.child),
                Err(
                    StartChildError::TimedOut { child }
                    | StartChildError::NoQuorum { child: Some(child), .. },
                ) => Some(*child),
                Err(_) => None,
            };
            if let (Some(child), Some(restart)) =
                (child, self.start_requests.remove(&(incarnation, *request_id)))
            {
                self.restarts.insert(child, restart);
            }
        }
        if let Output::Start(start) = output {
            let is_restarting = self.restarting.remove(&(incarnation, start.child));
            if !is_restarting && !self.may_start(incarnation, start.child, start.reason) {
                let (host, child, reason) = (context.host, start.child, start.reason);
                return Err(format!(
                    "{host} restarts child {child} against its policy: {reason:?}"
                ));
            }
            let is_new = self.process_ids.insert((incarnation, start.number));
            if !is_new && start.reason != StartReason::Resumed {
                return Err(format!("{} reuses process id {}", context.host, start.number));
            }
            self.children.insert((incarnation, start.number), start.child);
        }
        // A process that exits after a stop request did not exit by itself.
        if let Output::Stop { number, reason, .. } = output
            && let Some(child) = self.children.remove(&(incarnation, *number))
        {
            if *reason == StopReason::Restarting {
                self.restarting.insert((incarnation, child));
            } else if *reason == StopReason::Escalated {
                self.failed.insert((incarnation, child));
            }
        }
        Ok(())
    }
}
