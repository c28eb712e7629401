//! S57. Each reported loss of a child's state is real.
//!
//! The node must have had a process or a state of that child, must not have accounted for that
//! state before, and must not show a process that has started from it. S48 checks the opposite
//! direction, that no loss goes unreported.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::internal::hash64;
use ordu_core::internal::message::{Message, StateId};
use ordu_core::{
    ChildId, Event, Input, Output, ProcessEvent, ProcessId, Scope, StartReason, StateLoss, Time,
};
use ordu_sim::Host;

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};
use crate::state::processes::number_in;

#[derive(Default)]
pub(crate) struct ReportedLossesAreReal {
    nodes: PerIncarnation<NodeRecord>,
    /// The hash of the state from which each process has started, if it had one, and when.
    first_states: BTreeMap<ProcessId, (u64, Time)>,
}

#[derive(Default)]
struct NodeRecord {
    processes: BTreeMap<u64, ProcessRecord>,
    /// The children of which the node has received a state that no process has taken yet.
    fetched: BTreeSet<ChildId>,
    /// The process whose end the current input reports.
    ending: Option<u64>,
}

struct ProcessRecord {
    child: (Scope, ChildId),
    is_live: bool,
    /// The hash of its final state and the time of its end, until the node has accounted for that
    /// state. Another process can have started from an equal state before.
    state: Option<(u64, Time)>,
}

impl NodeRecord {
    /// Returns whether the node has anything of `child` that it could lose.
    fn holds(&self, child: ChildId) -> bool {
        let holds = |(number, process): (&u64, &ProcessRecord)| {
            process.child.1 == child
                && (process.is_live || process.state.is_some() || self.ending == Some(*number))
        };
        self.fetched.contains(&child) || self.processes.iter().any(holds)
    }

    fn account_for(&mut self, number: u64) {
        self.processes.entry(number).and_modify(|process| process.state = None);
    }
}

impl ReportedLossesAreReal {
    fn check_loss(
        &mut self,
        context: &NodeContext<'_>,
        (child, number): (ChildId, u64),
        reason: StateLoss,
    ) -> CheckResult {
        context.count(Precondition::ReportedLoss);
        let host = context.host;
        let node = self.nodes.of(context);
        if !node.holds(child) {
            return Err(format!("{host} has no state of {child}, but reports its loss: {reason}"));
        }
        if let Some(ProcessRecord { child: key, state: Some((hash, ended)), .. }) =
            node.processes.get(&number)
            && let Some(next) = context.view.children.get(key).and_then(|it| it.process.as_ref())
            && *next.node() != host.id()
            // A node stops confirming a state once it has removed the source from the cluster.
            && let Some(target) = Host::of(next.node())
            && context.world.node(target).is_some()
            && context.world.members(target).contains_key(&host.id())
            && self.first_states.get(next).is_some_and(|(first, at)| first == hash && ended <= at)
        {
            return Err(format!("{host} reports a loss, but {next} has that state: {reason}"));
        }
        node.account_for(number);
        Ok(())
    }
}

impl Invariant for ReportedLossesAreReal {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        let node = self.nodes.of(context);
        node.ending = None;
        if let Input::Message { envelope, .. } = input
            && let Message::StateChunk(chunk) = &envelope.message
            && let StateId::Moved(_, child, _) = chunk.id.state
        {
            node.fetched.insert(child);
        }
        let Input::Process { number, event } = input else { return Ok(()) };
        let Some(process) = node.processes.get_mut(number) else { return Ok(()) };
        if *event == ProcessEvent::Started {
            node.fetched.remove(&process.child.1);
            return Ok(());
        }
        process.is_live = false;
        node.ending = Some(*number);
        if let ProcessEvent::Stopped { state: Some(state), .. } = event {
            process.state = Some((hash64(state), context.now));
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let node = self.nodes.of(context);
        if let Output::Start(start) = output {
            let child = (start.scope, start.child);
            // A restart discards the state on purpose.
            let earlier = node.processes.values_mut().filter(|earlier| earlier.child == child);
            earlier
                .filter(|_| start.reason == StartReason::Restarted)
                .for_each(|it| it.state = None);
            let process = ProcessRecord { child, is_live: true, state: None };
            node.processes.insert(start.number, process);
            if let Some((process, state)) = context.process(start.number).zip(start.state.as_ref())
            {
                node.fetched.insert(start.child);
                // A counter that was never called has its first sum, which names no process.
                if number_in(state) != Some(number_in(&start.args).unwrap_or(0)) {
                    self.first_states.insert(process, (hash64(state), context.now));
                }
            }
        } else if let Output::Event(
            Event::StateMoved { number, .. }
            | Event::ConflictResolved { loser: ProcessId { number, .. }, has_won: false, .. },
        ) = output
        {
            node.account_for(*number);
        } else if let Output::Event(Event::StateLost { child: Some(child), number, reason }) =
            *output
        {
            return self.check_loss(context, (child, number), reason);
        } else if let Output::Event(Event::StateLost { child: None, number, reason }) = output
            && node.processes.contains_key(number)
        {
            let host = context.host;
            return Err(format!("{host} reports a loss for {number}, but not its child: {reason}"));
        }
        Ok(())
    }
}
