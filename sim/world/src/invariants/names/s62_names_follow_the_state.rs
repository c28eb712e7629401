//! S62. The names and groups of a process follow its state, and a name is never free on the way.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::internal::NodeInternals;
use ordu_core::{
    ChildId, Command, ConflictOutcome, DeletionReason, Event, Input, Name, Output, ProcessEvent,
    ProcessId, Scope, ViewChange,
};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext};

#[derive(Default)]
pub(crate) struct NamesFollowTheState {
    children: BTreeMap<ProcessId, ChildId>,
    /// What each process had when it stopped, if it had anything.
    stopped: BTreeMap<ProcessId, Holdings>,
    /// The names and groups that were given to a child. Its other copy may have removed them.
    given: BTreeSet<(Scope, Name)>,
    /// The winner and the loser of each conflict that the current input has resolved.
    resolved: Vec<(ProcessId, ProcessId)>,
}

struct Holdings {
    names: Vec<(Scope, Name)>,
    groups: Vec<(Scope, Name)>,
}

impl Holdings {
    fn of(context: &NodeContext<'_>, process: &ProcessId) -> Self {
        let names = context.view.names.iter().filter(|(_, holder)| holder.process == *process);
        let groups = context.view.groups.iter().filter(|(_, group)| group.contains_key(process));
        Self {
            names: names.map(|(name, _)| name.clone()).collect(),
            groups: groups.map(|(group, _)| group.clone()).collect(),
        }
    }

    /// Checks that the node of `winner` has taken over these names and groups.
    fn check(&self, context: &NodeContext<'_>, winner: &ProcessId) -> CheckResult {
        for (scope, name) in &self.names {
            context.count(Precondition::InheritedName);
            // Another process of that node can have registered the name during the partition.
            if !context.node.claims_name(*scope, name) {
                return Err(format!("{winner} does not get the name {name} of its loser"));
            }
        }
        for (scope, group) in &self.groups {
            if !context.node.is_in_group(*scope, group, winner.number) {
                return Err(format!("{winner} does not join the group {group} of its loser"));
            }
        }
        Ok(())
    }
}

/// Fails if the node shows `name` as free, although the next process of a move holds it.
fn check_free_name(context: &NodeContext<'_>, name: &(Scope, Name)) -> CheckResult {
    let world = context.world;
    for (host, ..) in world.nodes() {
        let holder = world.view(host).names.get(name).map(|holder| &holder.process);
        if holder.is_some_and(|process| *process.node() == host.id() && world.runs_process(process))
        {
            return Err(format!("{} shows {} as free during its move", context.host, name.1));
        }
    }
    Ok(())
}

impl Invariant for NamesFollowTheState {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if let Input::Request { command, .. } = input
            && let Command::GiveName { scope, name, .. }
            | Command::GiveGroup { scope, group: name, .. } = command
        {
            self.given.insert((*scope, name.clone()));
        } else if let Input::Process { number, event: ProcessEvent::Stopped { .. } } = input
            && let Some(process) = context.process(*number)
        {
            let mut holdings = Holdings::of(context, &process);
            holdings.names.retain(|name| !self.given.contains(name));
            holdings.groups.retain(|group| !self.given.contains(group));
            if holdings.names.is_empty() && holdings.groups.is_empty() {
                self.stopped.remove(&process);
            } else {
                self.stopped.insert(process, holdings);
            }
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::Start(start) = output {
            self.children.extend(context.process(start.number).map(|it| (it, start.child)));
        } else if let Output::Event(Event::ConflictResolved {
            winner,
            loser,
            outcome,
            has_won,
            ..
        }) = output
        {
            let child = self.children.get(winner);
            let is_same_child = child.is_some() && child == self.children.get(loser);
            if *has_won && (is_same_child || *outcome == ConflictOutcome::Merged) {
                self.resolved.push((winner.clone(), loser.clone()));
            }
        } else if let Output::View(ViewChange::Name { scope, name, loss, holder }) = output
            && *loss == Some(DeletionReason::Moved)
            && context.world.is_undisturbed()
        {
            context.count(Precondition::MovedName);
            if holder.is_none() {
                return check_free_name(context, &(*scope, name.clone()));
            }
        }
        Ok(())
    }

    fn handle_step(&mut self, context: &NodeContext<'_>, _: &Input) -> CheckResult {
        for (winner, loser) in std::mem::take(&mut self.resolved) {
            if let Some(holdings) = self.stopped.remove(&loser) {
                holdings.check(context, &winner)?;
            }
        }
        Ok(())
    }
}
