//! Tracks which children must run: those that were accepted, and that nothing has ended since.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::{
    ChildId, ChildSpec, Command, MemberStatus, NodeId, ProcessEvent, Reply, Restart,
    StartChildError, StopReason, ViewChange,
};
use ordu_sim::Host;

use crate::state::processes::Run;
use crate::state::requests::Answered;

/// The accepted children, and the events that end them.
///
/// The data comes from what the world observes, never from the state of the nodes. So the oracle
/// detects a child that all nodes have forgotten.
#[derive(Debug, Default)]
pub(crate) struct ChildOracle {
    accepted: BTreeMap<ChildId, Accepted>,
    /// A logical clock that counts the requests to start a named child.
    ///
    /// A named child can be created again after it ends, and an event can only end a generation
    /// that was requested before the event. `terminated` and `finished` therefore store the value
    /// of this clock at each child's last such event.
    starts: u64,
    terminated: BTreeMap<ChildId, u64>,
    /// Children with a run that ended without a failure.
    finished: BTreeMap<ChildId, u64>,
    /// Children with a run that failed, or that ended because its node did.
    failed: BTreeSet<ChildId>,
    /// Children with a process that has failed to start.
    failed_starts: BTreeSet<ChildId>,
    /// Children with a request that has timed out. They still end if their first start fails.
    unattended: BTreeSet<ChildId>,
    has_started: BTreeSet<ChildId>,
    named: BTreeMap<ChildId, NamedChild>,
    /// The nodes that another node has ever considered down.
    were_down: BTreeSet<NodeId>,
    /// The machine of each child, or `None` once the child has run on a second machine or has been
    /// told to stop.
    homes: BTreeMap<ChildId, Option<Host>>,
    seen: BTreeSet<ChildId>,
}

#[derive(Debug)]
struct Accepted {
    spec: ChildSpec,
    /// The only node that certainly knows the child. `None` if the reply confirmed a second one.
    origin: Option<Host>,
    /// A lower bound for the value of `starts` at the request that created the child.
    since: u64,
}

/// The start requests for one name. The child may end up with the specification of any of them.
#[derive(Debug, Default)]
struct NamedChild {
    /// The number of unanswered requests, and the value of `starts` at the first of them.
    open: (usize, u64),
    restarts: Vec<Restart>,
    /// The value of `starts` when a node last showed the child with each kind.
    kinds: BTreeMap<String, u64>,
}

impl ChildOracle {
    pub(crate) fn handle_request(&mut self, command: &Command) {
        let Command::Start { spec, .. } = command else { return };
        let Some(name) = &spec.name else { return };
        self.starts += 1;
        let named = self.named.entry(ChildId::of_name(name)).or_default();
        named.open = (named.open.0 + 1, if named.open.0 == 0 { self.starts } else { named.open.1 });
        named.restarts.push(spec.restart);
    }

    /// Records that a request has ended. Returns a lower bound for the value of `starts` when the
    /// request began.
    fn close(&mut self, command: &Command) -> u64 {
        if let Command::Terminate { child, .. } = command {
            self.terminated.insert(*child, self.starts);
        }
        let Command::Start { spec: ChildSpec { name: Some(name), .. }, .. } = command else {
            return 0;
        };
        let (count, since) = &mut self.named.entry(ChildId::of_name(name)).or_default().open;
        *count = count.saturating_sub(1);
        *since
    }

    pub(crate) fn handle_answer(&mut self, host: Host, answered: &Answered) {
        let since = self.close(&answered.command);
        let Command::Start { spec, .. } = &answered.command else { return };
        let Reply::Start(result) = &answered.reply else { return };
        if let Err(StartChildError::TimedOut { child }) = result {
            self.unattended.insert(*child);
        }
        match result {
            Ok(started) if !started.found => {
                let origin = (!started.replicated).then_some(host);
                self.accepted.insert(started.child, Accepted { spec: spec.clone(), origin, since });
            }
            // Only a client can know no member, and it drops the child if it has to join again.
            Err(StartChildError::NoEligibleMember { members, .. }) if members.is_empty() => (),
            // A child that has never run ends with its last request, if that finds no room.
            Err(error @ StartChildError::NoEligibleMember { child, .. })
                if error.is_lack_of_room() =>
            {
                if !self.has_started.contains(child) {
                    self.accepted.remove(child);
                    // A node that has not heard of that end still says that the child may start.
                    self.terminated.insert(*child, self.starts);
                }
            }
            // A failed first start ends the child, unless a retry succeeds before its node hears of
            // that end. The request times out if it cannot find out which has happened.
            Err(StartChildError::TimedOut { child }) if self.failed_starts.contains(child) => (),
            Err(
                StartChildError::TimedOut { child }
                | StartChildError::NoEligibleMember { child, .. }
                | StartChildError::NoQuorum { child: Some(child), .. }
                | StartChildError::StrategyFailed { child, .. }
                | StartChildError::Quarantined { child, .. },
            ) => {
                // The request may have found an existing generation, which an earlier event can
                // end. Hence `since: 0`.
                let accepted = Accepted { spec: spec.clone(), origin: Some(host), since: 0 };
                self.accepted.entry(*child).or_insert(accepted);
            }
            Ok(_) | Err(_) => (),
        }
    }

    /// Handles requests that stay unanswered because their node has stopped. The node may have
    /// executed them.
    pub(crate) fn handle_abandoned(&mut self, commands: &[Command]) {
        for command in commands {
            self.close(command);
        }
    }

    pub(crate) fn handle_process(
        &mut self,
        host: Host,
        child: Option<ChildId>,
        event: &ProcessEvent,
    ) {
        let Some(child) = child else { return };
        self.homes.entry(child).or_insert(Some(host)).take_if(|home| *home != host);
        match event {
            ProcessEvent::Exited { failure: None } => _ = self.finished.insert(child, self.starts),
            ProcessEvent::Ignored => _ = self.terminated.insert(child, self.starts),
            ProcessEvent::Exited { .. } => _ = self.failed.insert(child),
            ProcessEvent::StartFailed { .. } => {
                self.failed.insert(child);
                self.failed_starts.insert(child);
                if self.unattended.contains(&child) && !self.has_started.contains(&child) {
                    self.accepted.remove(&child);
                }
            }
            ProcessEvent::Started => _ = self.has_started.insert(child),
            ProcessEvent::Stopped { .. } => {}
        }
    }

    pub(crate) fn handle_stop(
        &mut self,
        child: Option<ChildId>,
        reason: &StopReason,
        has_lease: bool,
    ) {
        self.homes.extend(child.map(|child| (child, None)));
        // A temporary child that must leave its node ends unless its state arrives elsewhere.
        if reason.is_planned_move()
            || matches!(
                reason,
                StopReason::LeaseExpired | StopReason::Escalated | StopReason::NoQuorum
            )
            // The next process needs a new lease, which the voters may not grant in time.
            || *reason == StopReason::Restarting && has_lease
        {
            self.failed.extend(child);
        }
    }

    /// Handles the end of the node on `host` and of its runs.
    ///
    /// `known` contains the children that the other nodes know about. Any other child is no longer
    /// required to run, because the last node that knew it may have just left or died.
    pub(crate) fn handle_death<'a>(
        &mut self,
        host: Host,
        running: impl Iterator<Item = &'a Run>,
        known: &BTreeSet<ChildId>,
    ) {
        let died = running.filter(|run| run.host == host).filter_map(|run| run.child);
        self.failed.extend(died);
        self.accepted
            .retain(|child, accepted| accepted.origin != Some(host) && known.contains(child));
    }

    /// Stops expecting the children that are not among the `known` ones.
    pub(crate) fn forget_unknown(&mut self, known: &BTreeSet<ChildId>) {
        self.accepted.retain(|child, _| known.contains(child));
    }

    /// Records what the readers of a node see. A node that considers another one down ends the
    /// temporary children there.
    pub(crate) fn handle_view(&mut self, change: &ViewChange) {
        if let ViewChange::Member { node, view } = change
            && view.as_ref().is_none_or(|view| view.status == MemberStatus::Down)
        {
            self.were_down.insert(node.clone());
        }
        if let ViewChange::Child { child, view, .. } = change {
            self.seen.insert(*child);
            if let Some((named, view)) = self.named.get_mut(child).zip(view.as_ref()) {
                named.kinds.insert(view.kind.clone(), self.starts);
            }
        }
    }

    /// Returns the number of children that have ever existed.
    pub(crate) fn total_children(&self) -> usize {
        self.seen.len()
    }

    /// Returns the children that must run, with their kinds.
    pub(crate) fn due(&self) -> impl Iterator<Item = (ChildId, &str)> {
        let due = |(child, accepted): &(&ChildId, &Accepted)| {
            !self.may_end(**child, accepted, accepted.since)
        };
        let kinds = self.accepted.iter().filter(due);
        kinds.map(|(&child, accepted)| (child, accepted.spec.kind.as_str()))
    }

    /// Returns whether a node that may have claimed `child` was ever considered down.
    fn may_be_lost(&self, child: ChildId) -> bool {
        match self.homes.get(&child) {
            Some(Some(home)) => self.were_down.contains(&home.id()),
            Some(None) | None => !self.were_down.is_empty(),
        }
    }

    fn may_end(&self, child: ChildId, accepted: &Accepted, since: u64) -> bool {
        let has =
            |events: &BTreeMap<ChildId, u64>| events.get(&child).is_some_and(|at| since <= *at);
        let named = self.named.get(&child);
        let mut restarts =
            named.into_iter().flat_map(|named| &named.restarts).chain([&accepted.spec.restart]);
        let by_itself = restarts.any(|restart| match restart {
            Restart::Permanent => false,
            Restart::Transient => has(&self.finished),
            Restart::Temporary => {
                self.may_be_lost(child) || has(&self.finished) || self.failed.contains(&child)
            }
        });
        let mut kinds = named.into_iter().flat_map(|named| &named.kinds);
        let is_superseded = kinds.any(|(kind, at)| *kind != accepted.spec.kind && since <= *at);
        let with_parent = || {
            let parent = accepted.spec.parent.map(|parent| (parent, self.accepted.get(&parent)));
            parent.is_some_and(|(id, known)| known.is_none_or(|known| self.may_end(id, known, 0)))
        };
        by_itself || has(&self.terminated) || is_superseded || with_parent()
    }
}
