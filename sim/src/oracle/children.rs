//! Tracks which children must run: those that were accepted, and that nothing has ended since.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::ClaimKey;
use ordu_core::{
    ChildId, ChildSpec, Command, MemberStatus, Name, NodeId, ProcessEvent, Reply, Restart,
    StartChildError, StopReason, ViewChange,
};

use crate::host::Host;
use crate::processes::Run;
use crate::requests::Answered;

/// The accepted children, and the events that end them.
///
/// The data comes from what the world observes, never from the state of the nodes. So the oracle
/// detects a child that all nodes have forgotten.
#[derive(Debug, Default)]
pub(crate) struct ChildOracle {
    accepted: BTreeMap<ChildId, Accepted>,
    terminated: BTreeSet<ChildId>,
    /// Children with a run that ended without a failure.
    finished: BTreeSet<ChildId>,
    /// Children with a run that failed.
    failed: BTreeSet<ChildId>,
    /// Children with a run that ended because its node did.
    orphaned: BTreeSet<ChildId>,
    /// Children that must stop because their node has no quorum.
    stopping_without_quorum: BTreeSet<ChildId>,
    /// Children that lost their name to another child or process.
    name_losers: BTreeSet<ChildId>,
    names: BTreeMap<ChildId, Name>,
    children_by_name: BTreeMap<Name, BTreeSet<ChildId>>,
    /// The holder of each name, as the readers of each machine last saw it: a child, or `None` for
    /// another process. The key `None` stands for all machines that the caller does not
    /// distinguish.
    holders: BTreeMap<(Option<Host>, Name), Option<ChildId>>,
    /// The nodes that another node has ever considered down.
    were_down: BTreeSet<NodeId>,
    /// The machine of each child that has started on only one, and was never told to stop.
    homes: BTreeMap<ChildId, Option<Host>>,
    seen: BTreeSet<ChildId>,
}

#[derive(Debug)]
struct Accepted {
    spec: ChildSpec,
    /// The only node that certainly knows the child. `None` if the reply confirmed a second one.
    origin: Option<Host>,
}

impl ChildOracle {
    pub(crate) fn handle_answer(&mut self, host: Host, answered: &Answered) {
        match (&answered.command, &answered.reply) {
            (
                Command::Start { spec, .. }
                | Command::StartOnce { spec, .. }
                | Command::Ensure { spec, .. },
                Reply::Start(Ok(started)),
            ) if !started.found => {
                let origin = (!started.replicated).then_some(host);
                self.accept(started.child, spec, origin);
            }
            (
                Command::Start { spec, .. } | Command::StartOnce { spec, .. },
                Reply::Start(Err(
                    StartChildError::TimedOut { child }
                    | StartChildError::NoEligibleMember { child, .. }
                    | StartChildError::NoQuorum { child: Some(child), .. }
                    | StartChildError::Quarantined { child, .. },
                )),
            ) => {
                self.accept(*child, spec, Some(host));
            }
            (Command::Terminate { child, .. }, Reply::Terminate(_)) => {
                self.terminated.insert(*child);
            }
            (_, _) => {}
        }
    }

    /// Handles requests that stay unanswered because their node has stopped. The node may have
    /// executed them.
    pub(crate) fn handle_abandoned(&mut self, commands: &[Command]) {
        for command in commands {
            if let Command::Terminate { child, .. } = command {
                self.terminated.insert(*child);
            }
        }
    }

    /// Handles an event of the process on `host` that ran `child`.
    pub(crate) fn handle_process(
        &mut self,
        host: Host,
        child: Option<ChildId>,
        event: &ProcessEvent,
    ) {
        let Some(child) = child else { return };
        self.homes.entry(child).or_insert(Some(host)).take_if(|home| *home != host);
        if matches!(event, ProcessEvent::Stopped { .. })
            && self.stopping_without_quorum.remove(&child)
            && self.has_lost_name(child, host)
        {
            self.name_losers.insert(child);
        }
        match event {
            ProcessEvent::Exited { failure: None } => self.finished.insert(child),
            ProcessEvent::Ignored => self.terminated.insert(child),
            ProcessEvent::Exited { failure: Some(_) } | ProcessEvent::StartFailed { .. } => {
                self.failed.insert(child)
            }
            ProcessEvent::Started | ProcessEvent::Stopped { .. } => false,
        };
    }

    /// Handles the order to stop the process on `host` that ran `child`.
    pub(crate) fn handle_stop(
        &mut self,
        host: Host,
        child: Option<ChildId>,
        reason: &StopReason,
        runs: &[Run],
    ) {
        self.homes.extend(child.map(|child| (child, None)));
        if let (StopReason::NodeDown, Some(child)) = (reason, child)
            && self.has_lost_name(child, host)
        {
            // The node starts a new incarnation, and the process ends with the old one.
            self.name_losers.insert(child);
        }
        if let (StopReason::LeaseExpired, Some(child)) = (reason, child) {
            // As after a death of the node, the child restarts elsewhere if its name is free.
            if self.has_lost_name(child, host) {
                self.name_losers.insert(child);
            }
            self.orphaned.insert(child);
        }
        if let (StopReason::NoQuorum, Some(child)) = (reason, child) {
            // After the stop, the child starts on a node with a quorum, if its name is free there.
            self.stopping_without_quorum.insert(child);
        }
        if let (StopReason::Escalated, Some(child)) = (reason, child) {
            self.failed.insert(child);
        }
        let StopReason::Conflict(conflict) = reason else { return };
        let winner = Host::of(conflict.winner.node());
        let is_winner =
            |run: &&Run| Some(run.host) == winner && run.number == conflict.winner.number;
        let winner = runs.iter().rev().find(is_winner).and_then(|run| run.child);
        // A child survives the loss of a name that is not in its specification.
        if let (Some(child), ClaimKey::Name(_, name)) = (child, &conflict.claim_key)
            && self.name_of(child) == Some(name)
            && winner != Some(child)
        {
            self.name_losers.insert(child);
        }
    }

    /// Records that the new child `by` on `host` must run in place of `child`.
    pub(crate) fn handle_replaced(&mut self, host: Host, child: ChildId, by: ChildId) {
        self.name_losers.insert(child);
        if let Some(Accepted { spec, .. }) = self.accepted.get(&child) {
            self.accept(by, &spec.clone(), Some(host));
        }
    }

    /// Handles the end of the node on `host` and of its runs.
    ///
    /// The other nodes know the children `known`. No other child must run any longer: the last node
    /// that knew it may have left or died a moment before.
    pub(crate) fn handle_death<'a>(
        &mut self,
        host: Host,
        running: impl Iterator<Item = &'a Run>,
        known: &BTreeSet<ChildId>,
    ) {
        let died = running.filter(|run| run.host == host).filter_map(|run| run.child);
        let died: Vec<ChildId> = died.collect();
        let name_losers = died.iter().copied().filter(|&child| self.has_lost_name(child, host));
        self.name_losers.extend(name_losers.collect::<Vec<_>>());
        self.orphaned.extend(died);
        self.holders.retain(|(at, _), _| *at != Some(host));
        self.accepted
            .retain(|child, accepted| accepted.origin != Some(host) && known.contains(child));
    }

    /// Returns whether a reader on another machine sees another holder of the name of `child`. Then
    /// the child has lost a conflict, and its own node may not know it.
    fn has_lost_name(&self, child: ChildId, host: Host) -> bool {
        self.names.get(&child).is_some_and(|name| {
            self.holders.iter().any(|((at, held), holder)| {
                *at != Some(host) && held == name && *holder != Some(child)
            })
        })
    }

    /// Records what the readers of `host` see, and learns the names of children.
    ///
    /// A visible holder of a name beats the other children of that name that have no running
    /// process, or that lose their last process with its node. A node that considers another one
    /// down ends the temporary children there.
    pub(crate) fn handle_view(
        &mut self,
        host: Option<Host>,
        change: &ViewChange,
        runs: impl Fn(ChildId) -> bool,
    ) {
        if let ViewChange::Member { node, view } = change
            && view.as_ref().is_none_or(|view| view.status == MemberStatus::Down)
        {
            self.were_down.insert(node.clone());
        }
        if let ViewChange::Name { name, holder, .. } = change {
            let at = (host, name.clone());
            match holder {
                Some(holder) => drop(self.holders.insert(at, holder.child)),
                None => drop(self.holders.remove(&at)),
            }
        }
        if let ViewChange::Name { name, holder: Some(holder), .. } = change {
            let children_by_name = self.children_by_name.get(name).into_iter().flatten();
            let name_losers =
                children_by_name.filter(|&&child| holder.child != Some(child) && !runs(child));
            self.name_losers.extend(name_losers.copied().collect::<Vec<_>>());
        }
        if let ViewChange::Child { child, view, .. } = change {
            self.seen.insert(*child);
            if let Some(name) = view.as_ref().and_then(|view| view.name.clone()) {
                self.name(*child, name);
            }
        }
    }

    /// Returns the number of children that have ever existed.
    pub(crate) fn total_children(&self) -> usize {
        self.seen.len()
    }

    /// Returns the name that `child` was started with, if any.
    pub(crate) fn name_of(&self, child: ChildId) -> Option<&Name> {
        self.names.get(&child)
    }

    /// Returns the children that must run, with their kinds.
    pub(crate) fn due(&self) -> impl Iterator<Item = (ChildId, &str)> {
        let due = |(child, accepted): &(&ChildId, &Accepted)| !self.may_end(**child, accepted);
        let kinds = self.accepted.iter().filter(due);
        kinds.map(|(&child, accepted)| (child, accepted.spec.kind.as_str()))
    }

    /// Returns whether children of this name existed and none of them must run any longer.
    pub(crate) fn is_gone(&self, name: &Name) -> bool {
        let has_name = |child: ChildId| self.name_of(child) == Some(name);
        self.children_by_name.contains_key(name) && !self.due().any(|(child, _)| has_name(child))
    }

    fn accept(&mut self, child: ChildId, spec: &ChildSpec, origin: Option<Host>) {
        self.seen.insert(child);
        if let Some((_, name)) = &spec.name {
            self.name(child, name.clone());
        }
        self.accepted.insert(child, Accepted { spec: spec.clone(), origin });
    }

    fn name(&mut self, child: ChildId, name: Name) {
        self.children_by_name.entry(name.clone()).or_default().insert(child);
        self.names.insert(child, name);
    }

    /// Returns whether a node that may have claimed `child` was ever considered down.
    fn may_be_lost(&self, child: ChildId) -> bool {
        match self.homes.get(&child) {
            Some(Some(home)) => self.were_down.contains(&home.id()),
            Some(None) | None => !self.were_down.is_empty(),
        }
    }

    fn may_end(&self, child: ChildId, accepted: &Accepted) -> bool {
        let by_itself = match accepted.spec.restart {
            Restart::Permanent => false,
            Restart::Transient => self.finished.contains(&child),
            Restart::Temporary => {
                self.may_be_lost(child)
                    || [&self.finished, &self.failed, &self.orphaned]
                        .iter()
                        .any(|ended| ended.contains(&child))
            }
        };
        let with_parent = || {
            let parent = accepted.spec.parent.map(|parent| (parent, self.accepted.get(&parent)));
            parent.is_some_and(|(id, known)| known.is_none_or(|known| self.may_end(id, known)))
        };
        by_itself
            || self.terminated.contains(&child)
            || self.name_losers.contains(&child)
            || with_parent()
    }
}
