//! Tracks what users were promised, from what the world observes: requests, replies and processes.
//!
//! The oracle never relies on the state of a node, so it notices a lost child or name even if every
//! node has forgotten it.

mod children;
mod names;

use std::collections::BTreeSet;

use ordu_core::{ChildId, Command, ProcessEvent, Reply, StopReason};
use ordu_sim::Host;

use crate::state::processes::Run;
use crate::state::requests::Answered;

/// The promises about children and names, and the events that end them.
#[derive(Debug, Default)]
pub(crate) struct Oracle {
    pub(crate) children: children::ChildOracle,
    pub(crate) names: names::NameOracle,
    /// Running nodes that no other node will ever reach again.
    isolated: BTreeSet<Host>,
}

impl Oracle {
    pub(crate) fn handle_request(&mut self, command: &Command) {
        self.children.handle_request(command);
        self.names.handle_request(command);
    }

    /// Returns whether no other node will ever reach the node on `host`.
    pub(crate) fn is_isolated(&self, host: Host) -> bool {
        self.isolated.contains(&host)
    }

    /// Handles a reply. `runs` tells whether the process of a registration still runs.
    pub(crate) fn handle_answer(&mut self, host: Host, answered: &Answered, runs: bool) {
        if self.is_binding(host, answered) {
            self.children.handle_answer(host, answered);
            self.names.handle_answer(answered, runs);
        }
    }

    /// Returns whether the cluster must honour a reply from the node on `host`. Starts and writes
    /// on an isolated node do not count, because the other nodes never learn of them.
    fn is_binding(&self, host: Host, answered: &Answered) -> bool {
        let promises = matches!(answered.reply, Reply::Start(_) | Reply::Write(_));
        !(promises && self.isolated.contains(&host))
    }

    pub(crate) fn handle_process(
        &mut self,
        (host, number): (Host, u64),
        child: Option<ChildId>,
        event: &ProcessEvent,
    ) {
        self.children.handle_process(host, child, event);
        if *event != ProcessEvent::Started {
            self.names.handle_process_end(host, number);
        }
    }

    pub(crate) fn handle_stop(
        &mut self,
        (host, number): (Host, u64),
        child: Option<ChildId>,
        reason: &StopReason,
        has_lease: bool,
    ) {
        self.children.handle_stop(child, reason, has_lease);
        self.names.handle_process_end(host, number);
    }

    /// Handles the death of the node on `host`. `known` contains the children that the other nodes
    /// know about.
    pub(crate) fn handle_death<'a>(
        &mut self,
        host: Host,
        running: impl Iterator<Item = &'a Run>,
        known: &BTreeSet<ChildId>,
    ) {
        self.children.handle_death(host, running, known);
        self.names.handle_death(host);
    }

    /// Handles the permanent isolation of the node on `host`, which continues to run. Only the
    /// children `known` to the other nodes must still run.
    pub(crate) fn handle_isolation<'a>(
        &mut self,
        host: Host,
        running: impl Iterator<Item = &'a Run>,
        known: &BTreeSet<ChildId>,
    ) {
        self.handle_death(host, running, known);
        self.isolated.insert(host);
    }
}
