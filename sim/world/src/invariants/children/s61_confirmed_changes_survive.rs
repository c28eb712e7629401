//! S61. What a process has confirmed reaches a later process, or a `StateLost` reports the loss.
//!
//! From the moment at which a node stops a process, it owes the user that state. The node must hold
//! the state until another process has taken it, or until it has reported the loss.
//!
//! Only these events excuse a loss: the crash of the machine, the process's own end, a restart, a
//! request to terminate the child, and the end of its parent. The end of *another* process of the
//! child excuses nothing, and neither does a new incarnation of the node.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::internal::{NodeInternals, hash64};
use ordu_core::{
    ChildId, ChildOutcome, Command, Event, Generation, Input, Output, ProcessEvent, Reply, Scope,
    Start, StopReason, ViewChange,
};
use ordu_sim::Host;

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

#[derive(Default)]
pub(crate) struct ConfirmedChangesSurvive {
    nodes: PerIncarnation<NodeRecord>,
    /// The generations of each child that any node has shown.
    generations: BTreeMap<ChildId, BTreeSet<Generation>>,
    /// The generations that existed when somebody asked to terminate their child.
    terminated: BTreeSet<Generation>,
}

#[derive(Default)]
struct NodeRecord {
    live: BTreeMap<u64, ProcessRecord>,
    /// The processes that have ended, and whose states the node has yet to account for.
    owed: BTreeMap<u64, ProcessRecord>,
    /// The process that has not merged a state in the current input, and the hash of that state.
    /// Unless the node reports the loss, the source still owes the state.
    refused: Option<(u64, u64)>,
}

#[derive(Default)]
struct ProcessRecord {
    /// `None` for an unsupervised process.
    start: Option<Start>,
    /// Whether the process had changes when it was told to stop.
    has_changes: bool,
    /// Whether the node may drop the state, because it has reported that, or has a reason above.
    is_excused: bool,
    /// The hash of the state from which the process starts, and then of its final state.
    state: Option<u64>,
    /// The hash of the state that the process has got to merge, until it answers.
    merging: Option<u64>,
    /// Whether the child has ended with its parent, and has not become active again.
    has_ended_with_parent: bool,
}

impl ProcessRecord {
    fn child(&self) -> Option<(Scope, ChildId)> {
        self.start.as_ref().map(|start| (start.scope, start.child))
    }

    /// The parent can end while the process already stops for another reason. The record of that
    /// end lasts for only a few seconds, so the check has to remember it.
    fn follow_parent(&mut self, context: &NodeContext<'_>) {
        let Some(Start { scope, child, generation, .. }) = self.start else { return };
        let is_active = || {
            let active = context.node.generations(scope, child);
            active.iter().any(|(active, _)| *active == generation)
        };
        self.has_ended_with_parent = match context.node.recorded_end((scope, child), generation) {
            Some(end) => matches!(end, ChildOutcome::ParentEnded { .. }),
            None => self.has_ended_with_parent && !is_active(),
        };
    }

    fn is_due(&self, terminated: &BTreeSet<Generation>) -> bool {
        !self.is_excused
            && self.start.as_ref().is_none_or(|start| !terminated.contains(&start.generation))
    }
}

fn has_changes(context: &NodeContext<'_>, number: u64) -> bool {
    context.world.processes.has_changes(context.host, number)
}

fn silent_loss(host: Host, number: u64, process: &ProcessRecord) -> CheckResult {
    let child = process.child().map(|(_, child)| child);
    Err(format!("{host} drops the changes of process {number} in silence (child {child:?})"))
}

impl ConfirmedChangesSurvive {
    /// Records that a process or a node has taken the state with this hash.
    fn handle_arrival(&mut self, hash: u64) {
        for (_, node) in self.nodes.0.values_mut() {
            node.owed.retain(|_, process| process.state != Some(hash));
        }
    }

    fn handle_process(&mut self, context: &NodeContext<'_>, number: u64, event: &ProcessEvent) {
        let node = self.nodes.of(context);
        if *event == ProcessEvent::Started {
            let initial = node.live.get_mut(&number).and_then(|process| process.state.take());
            return initial.into_iter().for_each(|hash| self.handle_arrival(hash));
        }
        let Some(process) = node.live.remove(&number) else { return };
        if let ProcessEvent::Stopped { state, .. } = event
            && process.has_changes
            && process.is_due(&self.terminated)
        {
            context.count(Precondition::OwedState);
            let state = state.as_ref().map(|state| hash64(state));
            node.owed.insert(number, ProcessRecord { state, ..process });
        }
    }

    /// Checks a node that exits. Its unsupervised processes are meant to end with it.
    fn check_exit(&mut self, context: &NodeContext<'_>) -> CheckResult {
        let node = self.nodes.of(context);
        let running = node.live.iter().filter(|(number, _)| has_changes(context, **number));
        let mut supervised = running.chain(&node.owed).filter(|(_, it)| it.start.is_some());
        let lost = supervised.find(|(_, process)| process.is_due(&self.terminated));
        lost.map_or(Ok(()), |(number, process)| silent_loss(context.host, *number, process))
    }
}

impl Invariant for ConfirmedChangesSurvive {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if let Input::Request { command: Command::Terminate { child, .. }, .. } = input {
            self.terminated.extend(self.generations.get(child).into_iter().flatten());
        } else if let Input::Process { number, event } = input {
            self.handle_process(context, *number, event);
        } else if let Input::Merged { number, is_merged } = *input {
            let node = self.nodes.of(context);
            let state = node.live.get_mut(&number).and_then(|process| process.merging.take());
            node.refused = state.filter(|_| !is_merged).map(|hash| (number, hash));
            state.filter(|_| is_merged).into_iter().for_each(|hash| self.handle_arrival(hash));
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let node = self.nodes.of(context);
        if let Output::View(ViewChange::Child { scope, child, .. }) = *output {
            let active = context.node.generations(scope, child).into_iter();
            self.generations.entry(child).or_default().extend(active.map(|(active, _)| active));
        } else if let Output::Start(start) = output {
            self.generations.entry(start.child).or_default().insert(start.generation);
            let state = start.state.as_ref().map(|state| hash64(state));
            let record = ProcessRecord { start: Some(start.clone()), state, ..<_>::default() };
            node.live.insert(start.number, record);
        } else if let Output::Reply { reply: Reply::Spawn(Ok(process)), .. } = output {
            node.live.insert(process.number, ProcessRecord::default());
        } else if let Output::Stop { number, reason, .. } = output
            && let Some(process) = node.live.get_mut(number)
        {
            let is_nested = process.start.as_ref().is_some_and(|start| start.parent.is_some());
            process.has_changes |= has_changes(context, *number);
            process.is_excused |= matches!(reason, StopReason::Restarting | StopReason::Escalated)
                || is_nested && *reason == StopReason::Terminated;
        } else if let Output::Event(Event::StateLost { child, number, .. }) = output {
            if let Some((_, hash)) = node.refused.take_if(|(winner, _)| winner == number) {
                self.handle_arrival(hash);
                return Ok(());
            }
            node.live.entry(*number).and_modify(|process| process.is_excused = true);
            // A state that waits for a restart is reported with the number of the next process.
            node.owed.retain(|owed, process| {
                owed != number && process.child().is_none_or(|(_, own)| Some(own) != *child)
            });
        } else if let Output::Merge { number, state } = output
            && let Some(process) = node.live.get_mut(number)
        {
            process.merging = Some(hash64(state));
        } else if let Output::Keep { state, .. } = output {
            self.handle_arrival(hash64(state));
        } else if let Output::Exit(_) = output {
            return self.check_exit(context);
        }
        Ok(())
    }

    fn handle_step(&mut self, context: &NodeContext<'_>, _: &Input) -> CheckResult {
        let node = self.nodes.of(context);
        node.refused = None;
        let stopping = node.live.values_mut().filter(|process| process.has_changes);
        for process in stopping.chain(node.owed.values_mut()) {
            process.follow_parent(context);
        }
        let mut owed = node.owed.iter();
        let dropped = owed.find(|(number, process)| {
            process.is_due(&self.terminated)
                && !process.has_ended_with_parent
                && !context.node.holds_state(process.child(), **number)
        });
        dropped.map_or(Ok(()), |(number, process)| silent_loss(context.host, *number, process))
    }
}
