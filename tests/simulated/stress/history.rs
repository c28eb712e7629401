//! What the processes have reported, and what the clients were promised.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ordu::inspect::EndReason;
use ordu::{CallError, ChildId, Node, ProcessId, Restart, StartReason};
use ordu_sim::Host;

/// The history of one run.
#[derive(Default)]
pub(super) struct SharedHistory(Mutex<History>);

impl SharedHistory {
    pub(super) fn lock(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
pub(super) struct History {
    /// The first broken promise.
    violation: Option<String>,
    /// Numbers messages, monitors and starts in the order of time.
    last_number: u64,
    /// The machines with a node in the cluster.
    hosts: BTreeSet<Host>,
    /// Whether a node has gone since the last look at the others.
    has_lost_node: bool,

    /// The processes in memory.
    runs: BTreeMap<ProcessId, Run>,
    all_processes: BTreeMap<ProcessId, Option<ChildId>>,
    unsupervised: Vec<ProcessId>,
    starts: BTreeMap<ChildId, u64>,

    accepted: BTreeMap<ChildId, AcceptedChild>,
    allowed_to_end: BTreeSet<ChildId>,
    /// The children with a process that has ended without a failure.
    finished: BTreeSet<ChildId>,
    registrations: BTreeMap<(String, ProcessId), Registration>,

    /// Locked while a machine sends a message, because concurrent messages have no order.
    senders: BTreeMap<Host, Arc<tokio::sync::Mutex<()>>>,
    /// The last message that each process has received from each machine.
    last_arrivals: BTreeMap<(ProcessId, Host), u64>,
    handled: BTreeSet<u64>,
    /// The messages that have failed with an error that is safe to retry.
    refused: BTreeMap<u64, CallError>,
    /// The open monitors, each with the machine that waits.
    monitors: BTreeMap<u64, (Host, ProcessId)>,
}

struct Run {
    child: Option<ChildId>,
    /// The number of the moment at which the start hook has returned.
    started: Option<u64>,
    is_stopping: bool,
}

/// A child that a node has promised to keep.
pub(super) struct AcceptedChild {
    pub(super) restart: Restart,
    pub(super) parent: Option<ChildId>,
    /// The node that has answered.
    pub(super) origin: Host,
    /// Whether the answer has confirmed that a second node knows the child.
    pub(super) is_replicated: bool,
}

/// The requests for one name and one process.
#[derive(Default)]
struct Registration {
    /// The number of requests that have not succeeded. Each can still take effect.
    unsettled: usize,
    may_be_removed: bool,
    is_promised: bool,
}

/// Nodes.
impl History {
    pub(super) fn verdict(&self) -> Result<(), String> {
        self.violation.clone().map_or(Ok(()), Err)
    }

    pub(super) fn violate(&mut self, reason: String) {
        self.violation.get_or_insert(reason);
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Records which nodes the cluster has now.
    pub(super) fn handle_nodes(&mut self, nodes: &BTreeMap<Host, Node>) {
        for host in std::mem::replace(&mut self.hosts, nodes.keys().copied().collect()) {
            if !nodes.contains_key(&host) {
                self.handle_loss(host);
            }
        }
        if std::mem::take(&mut self.has_lost_node) {
            // The last node that knew a child may have gone.
            let children = nodes.values().flat_map(|node| node.supervisor().children());
            let known = BTreeSet::from_iter(children.map(|child| child.id));
            self.accepted.retain(|child, _| known.contains(child));
        }
    }

    /// Drops the promises that only the last node on `host` could keep.
    pub(super) fn handle_loss(&mut self, host: Host) {
        self.has_lost_node = true;
        self.runs.retain(|process, _| *process.node() != host.id());
        self.accepted.retain(|_, child| child.is_replicated || child.origin != host);
        self.monitors.retain(|_, (watcher, _)| *watcher != host);
        self.senders.remove(&host);
    }
}

/// Processes and children.
impl History {
    /// Returns the number of this start of `child`, from 1, or else 0.
    pub(super) fn handle_start(
        &mut self,
        process: &ProcessId,
        child: Option<ChildId>,
        reason: StartReason,
    ) -> u64 {
        // A loser resumes under its old id if its winner disappears.
        if self.all_processes.insert(process.clone(), child).is_some()
            && reason != StartReason::Resumed
        {
            self.violate(format!("S17: {process} starts twice"));
        }
        let has_twin = self
            .runs
            .iter()
            .any(|(other, run)| run.child == child && other.member_id == process.member_id);
        self.runs.insert(process.clone(), Run { child, started: None, is_stopping: false });
        let Some(child) = child else {
            self.unsupervised.push(process.clone());
            return 0;
        };
        if has_twin {
            self.violate(format!("S17: {process} starts for {child}, which its node still runs"));
        }
        let starts = self.starts.entry(child).or_default();
        *starts += 1;
        *starts
    }

    pub(super) fn handle_started(&mut self, process: &ProcessId) {
        let now = self.next_number();
        if let Some(run) = self.runs.get_mut(process) {
            run.started = Some(now);
        }
    }

    pub(super) fn handle_stop(&mut self, process: &ProcessId) {
        if let Some(run) = self.runs.get_mut(process) {
            run.is_stopping = true;
        }
        for ((_, holder), registration) in &mut self.registrations {
            registration.is_promised &= holder != process;
        }
    }

    pub(super) fn handle_finish(&mut self, child: Option<ChildId>) {
        self.finished.extend(child);
    }

    pub(super) fn handle_end(&mut self, process: &ProcessId) {
        self.handle_stop(process);
        self.runs.remove(process);
    }

    /// Returns all unsupervised processes, also those that have ended.
    pub(super) fn unsupervised(&self) -> &[ProcessId] {
        &self.unsupervised
    }

    pub(super) fn accept(&mut self, id: ChildId, child: AcceptedChild) {
        // The cluster never learns what an isolated node promises.
        if self.hosts.contains(&child.origin) {
            self.accepted.insert(id, child);
        }
    }

    pub(super) fn allow_end(&mut self, child: ChildId) {
        self.allowed_to_end.insert(child);
    }

    /// `node` shows each accepted child, and each child that it shows runs once.
    pub(super) fn check_children(&self, node: &Node) -> Result<(), String> {
        let shown = node.supervisor().children();
        for &id in self.accepted.keys() {
            if self.must_exist(id) && !shown.iter().any(|child| child.id == id) {
                return Err(format!("L6: the accepted child {id} is gone"));
            }
        }
        for child in shown {
            let runs = self.runs.iter().filter(|(_, run)| run.child == Some(child.id));
            let processes =
                runs.map(|(process, _)| process).filter(|process| self.is_running(process));
            let processes = Vec::from_iter(processes.cloned());
            if processes != child.process.as_slice() {
                return Err(format!("L6: {processes:?} run {child:?}"));
            }
        }
        Ok(())
    }

    /// A child may be gone if it is temporary, has finished, or was once asked to terminate, and
    /// so may its nested children. The runs of `ordu-world` check when such children end.
    fn must_exist(&self, id: ChildId) -> bool {
        let Some(child) = self.accepted.get(&id) else { return false };
        let restarts = match child.restart {
            Restart::Permanent => true,
            Restart::Transient => !self.finished.contains(&id),
            Restart::Temporary => false,
        };
        restarts
            && !self.allowed_to_end.contains(&id)
            && child.parent.is_none_or(|parent| self.must_exist(parent))
    }

    fn is_running(&self, process: &ProcessId) -> bool {
        self.hosts.iter().any(|host| host.id() == *process.node())
            && self.runs.get(process).is_some_and(|run| run.started.is_some())
    }
}

/// Names.
impl History {
    pub(super) fn begin_register(&mut self, name: &str, process: &ProcessId) {
        let registration = self.registration(name, process);
        registration.may_be_removed &= 0 < registration.unsettled;
        registration.unsettled += 1;
    }

    pub(super) fn begin_unregister(&mut self, name: &str, process: &ProcessId) {
        let registration = self.registration(name, process);
        registration.may_be_removed = true;
        registration.is_promised = false;
        registration.unsettled += 1;
    }

    /// Records that the node on `host` has confirmed one of these two requests.
    pub(super) fn confirm_write(&mut self, host: Host, name: &str, process: &ProcessId) {
        let is_binding = self.hosts.contains(&host)
            && self.runs.get(process).is_some_and(|run| !run.is_stopping);
        let registration = self.registration(name, process);
        registration.unsettled -= 1;
        registration.is_promised |= is_binding && !registration.may_be_removed;
    }

    /// A running process holds the names that it was promised, and no other process holds a name.
    pub(super) fn check_names(&self, node: &Node) -> Result<(), String> {
        for ((name, process), registration) in &self.registrations {
            let holder = node.registry().lookup(name);
            let holds = holder.is_some_and(|holder| holder.process == *process);
            // A moving child keeps its names while it waits for a node.
            let is_waiting = |child| {
                let children = node.supervisor().children();
                children.iter().any(|shown| Some(shown.id) == child && shown.process.is_none())
            };
            if holds && !self.is_running(process) && !is_waiting(self.all_processes[process]) {
                return Err(format!("L4: {process} holds {name}, but does not run"));
            }
            if !holds && registration.is_promised && self.is_running(process) {
                return Err(format!("L3: {process} has registered {name}, but does not hold it"));
            }
        }
        Ok(())
    }

    fn registration(&mut self, name: &str, process: &ProcessId) -> &mut Registration {
        self.registrations.entry((name.to_owned(), process.clone())).or_default()
    }
}

/// Messages and monitors.
impl History {
    pub(super) fn sender(&mut self, host: Host) -> Arc<tokio::sync::Mutex<()>> {
        Arc::clone(self.senders.entry(host).or_default())
    }

    pub(super) fn handle_arrival(&mut self, process: &ProcessId, sender: Host, number: u64) {
        if Some(number) <= self.last_arrivals.insert((process.clone(), sender), number) {
            self.violate(format!("S45: {process} receives message {number} again, or too late"));
        }
        self.handled.insert(number);
        self.check_refusal(number);
    }

    pub(super) fn handle_error(&mut self, number: u64, error: CallError) {
        if error.is_safe_to_retry() {
            self.refused.insert(number, error);
            self.check_refusal(number);
        }
    }

    fn check_refusal(&mut self, number: u64) {
        if let Some(error) = self.refused.get(&number)
            && self.handled.contains(&number)
        {
            self.violate(format!("S53: message {number} was handled, but has failed: {error}"));
        }
    }

    /// Returns the number of the monitor.
    pub(super) fn begin_monitor(&mut self, host: Host, process: &ProcessId) -> u64 {
        let number = self.next_number();
        self.monitors.insert(number, (host, process.clone()));
        number
    }

    pub(super) fn end_monitor(&mut self, number: u64, reason: &EndReason) {
        let Some((host, process)) = self.monitors.remove(&number) else { return };
        // A loser that resumes under its old id has started later.
        let started = self.runs.get(&process).and_then(|run| run.started);
        // After a split, a process can run although its node is considered down.
        if *reason != EndReason::NodeDown && started.is_some_and(|started| started < number) {
            self.violate(format!("S47: {host} reports the end of {process}, which still runs"));
        }
    }

    /// Each monitor has ended with its process.
    pub(super) fn check_monitors(&self) -> Result<(), String> {
        for (host, process) in self.monitors.values() {
            if self.hosts.contains(host) && !self.is_running(process) {
                return Err(format!("L11: {host} has not reported the end of {process}"));
            }
        }
        Ok(())
    }
}
