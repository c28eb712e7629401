//! Records which processes ran where, as the processes report it, and what users were promised.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use madsim::time::TimeHandle;
use ordu::inspect::{ChildView, ProcessEnd};
use ordu::registry::{Holder, NameEvent};
use ordu::{
    CallError, ChildId, EndReason, Event, Name, ProcessId, StartError, StartReason, StopReason,
    Time,
};
use ordu_core::{Command, ProcessEvent, Reply, ViewChange};

use crate::base::host::Host;
use crate::base::locks::locked;
use crate::base::promises::class_of;
use crate::base::shorthands::scope;
use crate::base::verdict::Violation;
use crate::invariants::traffic::s45_messages_arrive_once_in_order::MessagesArriveOnceInOrder;
use crate::run::Tally;
use crate::shell::cluster::NodeReport;
use crate::shell::{Log, Medium};
use crate::state::messages::MONITOR_TIMEOUT;
use crate::state::oracle::Oracle;
use crate::state::processes::Run;
use crate::state::requests::Answered;

/// The longest time by which a reply may miss its deadline.
const ANSWER_DELAY_MAX: Duration = Duration::from_millis(100);

/// The ledger of one simulation. Clones share the records.
#[derive(Clone)]
pub(crate) struct Ledger {
    records: Arc<Mutex<Records>>,
    log: Log,
    hosts: u16,
}

#[derive(Default)]
pub(crate) struct Records {
    pub(crate) oracle: Oracle,
    /// The names on each host, as built from its name events.
    pub(crate) listener_names: BTreeMap<Host, BTreeMap<Name, Holder>>,
    /// The ids of the accepted children and processes, by their number in the plan.
    pub(crate) children: BTreeMap<u32, ChildId>,
    pub(crate) processes: BTreeMap<u32, ProcessId>,
    /// The process of each child that began to start last.
    pub(crate) last_processes: BTreeMap<ChildId, ProcessId>,
    pub(crate) tally: Tally,
    pub(crate) violation: Option<Violation>,
    /// The processes in memory that have not finished their start, each with its child.
    starting: BTreeMap<ProcessId, Option<ChildId>>,
    /// The processes in memory that have.
    runs: BTreeMap<ProcessId, Run>,
    all_processes: BTreeSet<ProcessId>,
    starts: BTreeMap<ChildId, u64>,
    open: BTreeMap<u64, PendingRequest>,
    last_request_id: u64,
    /// The messages of users to processes.
    messages: MessagesArriveOnceInOrder,
    /// The messages that a process has received.
    handled: BTreeSet<u64>,
    /// The messages that have failed with an error that is safe to retry, each with this error.
    unhandled: BTreeMap<u64, String>,
    /// When each host was last frozen, thawed, killed or stopped. An earlier request may be
    /// answered late.
    disturbed: BTreeMap<Host, Time>,
    /// When the node of each host last died or stopped.
    ended: BTreeMap<Host, Time>,
}

struct PendingRequest {
    host: Host,
    description: String,
    /// The request to the node; `None` for a message to processes and for a monitor.
    command: Option<Command>,
    monitored: Option<ProcessId>,
    at: Time,
    until: Time,
}

impl Ledger {
    pub(crate) fn new(log: &Log, hosts: u16) -> Self {
        Self { records: Arc::default(), log: log.clone(), hosts }
    }

    /// Locks the records. The guard must not be held across an await.
    pub(crate) fn records(&self) -> MutexGuard<'_, Records> {
        locked(&self.records)
    }

    pub(crate) fn begin(
        &self,
        process: &ProcessId,
        child: Option<ChildId>,
        kind: &str,
        reason: StartReason,
    ) -> ProcessRecorder {
        self.log.note(format_args!("{process} starts as {kind} of {child:?}: {reason:?}"));
        let mut records = self.records();
        // A loser resumes under its old id if its winner disappears.
        if !records.all_processes.insert(process.clone()) && reason != StartReason::Resumed {
            records.record_violation("S17", format!("{process} starts twice"));
        }
        let running = records.runs.iter().map(|(other, run)| (other, &run.child));
        let mut present = records.starting.iter().chain(running);
        let twin =
            present.find(|(other, of)| **of == child && other.member_id == process.member_id);
        if let Some((twin, _)) = twin.filter(|_| child.is_some()) {
            let reason = format!("{process} starts for {child:?}, which {twin} still runs");
            records.record_violation("S17", reason);
        }
        records.starting.insert(process.clone(), child);
        if let Some(child) = child {
            records.last_processes.insert(child, process.clone());
            records.record_child(ChildView::new(child, kind.to_owned(), None));
        }
        let host = Host::of(process.node()).expect("the node id is the name of a host");
        let run = Run::new(host, process.number, kind, child.zip(Some(reason)), now());
        ProcessRecorder { ledger: self.clone(), process: process.clone(), run }
    }

    /// Returns the number of this start of `child`, from 1.
    pub(crate) fn count_start(&self, child: ChildId) -> u64 {
        let mut records = self.records();
        let starts = records.starts.entry(child).or_default();
        *starts += 1;
        *starts
    }

    pub(crate) fn handle_report(&self, host: Host, report: &NodeReport) {
        let mut records = self.records();
        match report {
            NodeReport::Event(Event::MemberDown { member_id, .. }) => {
                records.tally.downs += 1;
                records.suspect(member_id.node());
            }
            NodeReport::Event(Event::MemberRetired { member_id }) => {
                records.suspect(member_id.node())
            }
            // No other event changes what must hold.
            NodeReport::Event(_) => {}
            NodeReport::Name(event) => records.handle_name_event(host, event),
            NodeReport::Stopped => records.end_all(host),
        }
    }

    /// Records a request to the node on `host` and returns the request id.
    pub(crate) fn client_request(&self, host: Host, command: &Command, timeout: Duration) -> u64 {
        self.records().oracle.handle_request(command);
        self.begin_request(host, format!("{command:?}"), Some(command.clone()), None, timeout)
    }

    /// Records a message of the user on `host` to processes, and returns its number. The user must
    /// have sent all earlier messages.
    pub(crate) fn client_message(&self, host: Host, message: &str, timeout: Duration) -> u64 {
        let number = self.begin_request(host, message.to_owned(), None, None, timeout);
        let mut records = self.records();
        // The node decides later where the receivers run.
        for to in (1..=self.hosts).map(Host::new) {
            records.messages.handle_sent(host, to, None, number);
        }
        number
    }

    /// Records that a user on `host` monitors `process`, and returns the id of the monitor.
    pub(crate) fn client_monitor(&self, host: Host, process: &ProcessId) -> u64 {
        let description = format!("a monitor of {process}");
        self.begin_request(host, description, None, Some(process.clone()), MONITOR_TIMEOUT)
    }

    fn begin_request(
        &self,
        host: Host,
        description: String,
        command: Option<Command>,
        monitored: Option<ProcessId>,
        timeout: Duration,
    ) -> u64 {
        let mut records = self.records();
        records.last_request_id += 1;
        let (request_id, at) = (records.last_request_id, now());
        self.log.note(format_args!("{host} receives request {request_id}: {description}"));
        let until = at + timeout;
        let open = PendingRequest { host, description, command, monitored, at, until };
        records.open.insert(request_id, open);
        request_id
    }

    pub(crate) fn answer_message(&self, message: u64, result: &Result<impl fmt::Debug, CallError>) {
        self.log.note(format_args!("message {message} has the result {result:?}"));
        let mut records = self.records();
        records.finish_request(message);
        if let Err(error) = result
            && error.is_safe_to_retry()
        {
            records.unhandled.insert(message, error.to_string());
            records.check_error_of(message);
        }
    }

    pub(crate) fn end_monitor(&self, monitor: u64, end: &ProcessEnd) {
        let ProcessEnd { process, reason, .. } = end;
        self.log.note(format_args!("monitor {monitor} reports the end of {process}: {reason:?}"));
        let mut records = self.records();
        let open = records.finish_request(monitor);
        // A loser that resumes under its old id runs again.
        let still_runs = |run: &Run| run.started <= open.at;
        // After a split, a process can run although its node is considered down.
        if *reason != EndReason::NodeDown && records.run_of(process).is_some_and(still_runs) {
            let reason = format!("{} reports the end of {process}, which still runs", open.host);
            records.record_violation("S47", reason);
        }
    }

    /// Records the reply to a request; `None` if the node gave none.
    pub(crate) fn answer(&self, request_id: u64, reply: Option<Reply>) {
        self.log.note(format_args!("request {request_id} gets the reply {reply:?}"));
        let mut records = self.records();
        let open = records.finish_request(request_id);
        let (Some(reply), Some(command)) = (reply, open.command) else { return };
        let answered = Answered { command, reply };
        if !records.oracle.is_binding(open.host, &answered) {
            return;
        }
        if let Command::Register { process, .. } | Command::Unregister { process, .. } =
            &answered.command
        {
            let runs = records.run_of(process).is_some_and(|run| run.stop.is_none());
            records.oracle.names.handle_answer(&answered, runs);
        }
        // If the node died after its reply, no other node may know of the child.
        let has_ended = records.ended.get(&open.host).is_some_and(|&at| open.at <= at);
        if !has_ended || !matches!(answered.reply, Reply::Start(_)) {
            records.oracle.children.handle_answer(open.host, &answered);
        }
    }
}

impl Records {
    /// Records a broken promise. Only the first one is kept.
    fn record_violation(&mut self, promise: &str, reason: String) {
        self.violation.get_or_insert(Violation::new(class_of(promise), promise, reason, now()));
    }

    /// Checks that the message `number` was not both handled and reported as not handled.
    fn check_error_of(&mut self, number: u64) {
        if let Some(error) = self.unhandled.get(&number).filter(|_| self.handled.contains(&number))
        {
            let reason = format!("message {number} was handled, but has failed with: {error}");
            self.record_violation("S53", reason);
        }
    }

    /// Removes an open request, and checks its deadline.
    fn finish_request(&mut self, request_id: u64) -> PendingRequest {
        self.tally.answers += 1;
        let open = self.open.remove(&request_id).expect("a request gets only one reply");
        let was_disturbed = self.disturbed.get(&open.host).is_some_and(|&at| open.at <= at);
        if open.until + ANSWER_DELAY_MAX < now() && !was_disturbed {
            let (late, host) = (now().since(open.until), open.host);
            let reason =
                format!("{} on {host} was answered {late:?} after its deadline", open.description);
            self.record_violation(if open.command.is_some() { "L11" } else { "S46" }, reason);
        }
        open
    }

    /// Records that `host` was frozen, thawed or stopped, which excuses late replies.
    pub(crate) fn disturb(&mut self, host: Host) {
        self.disturbed.insert(host, now());
    }

    /// Records that the node on `host` has died. The other nodes know the children `known`.
    pub(crate) fn handle_death(&mut self, host: Host, known: &BTreeSet<ChildId>) {
        self.disturb(host);
        self.listener_names.remove(&host);
        self.oracle.handle_death(host, self.runs.values(), known);
        self.end_all(host);
        let open = self.open.values().filter(|open| open.host == host);
        let lost: Vec<Command> = open.filter_map(|open| open.command.clone()).collect();
        self.oracle.children.handle_abandoned(&lost);
    }

    /// Drops all promises that only `host` could keep. The other nodes know the children `known`.
    pub(crate) fn handle_isolation(&mut self, host: Host, known: &BTreeSet<ChildId>) {
        self.oracle.handle_isolation(host, self.runs.values(), known);
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = &Run> {
        self.runs.values()
    }

    pub(crate) fn oldest_host_of(&self, child: ChildId) -> Option<Host> {
        let runs = self.running().filter(|run| run.child == Some(child));
        runs.min_by_key(|run| run.started).map(|run| run.host)
    }

    /// Returns the run of `process`, if it has started and not ended.
    pub(crate) fn run_of(&self, process: &ProcessId) -> Option<&Run> {
        self.runs.get(process)
    }

    /// Describes an unanswered request to a node of `core`, if there is one. A monitor counts only
    /// if its process does not run in the core.
    pub(crate) fn unanswered(&self, core: &BTreeSet<Host>, medium: Medium) -> Option<String> {
        let has_ended = |process: &ProcessId| match medium {
            Medium::Tcp => {
                let host = Host::of(process.node());
                host.is_none_or(|host| !core.contains(&host)) || !self.runs.contains_key(process)
            }
            // The frame that reports the end can be lost.
            Medium::Mem => false,
        };
        let is_unanswered = |open: &&PendingRequest| {
            core.contains(&open.host) && open.monitored.as_ref().is_none_or(has_ended)
        };
        let open = self.open.values().find(is_unanswered)?;
        Some(format!("{} has not answered: {}", open.host, open.description))
    }

    /// Records that a node knows the child `view`.
    pub(crate) fn record_child(&mut self, view: ChildView) {
        let change = ViewChange::Child { scope: scope(), child: view.id, view: Some(view) };
        self.oracle.children.handle_view(&change);
    }

    /// Records that a node considers `node` down or retired.
    fn suspect(&mut self, node: &ordu::NodeId) {
        self.oracle.children.handle_view(&ViewChange::Member { node: node.clone(), view: None });
    }

    fn handle_name_event(&mut self, host: Host, event: &NameEvent) {
        let listener_names = self.listener_names.entry(host).or_default();
        match event {
            NameEvent::Snapshot { names, .. } => *listener_names = names.iter().cloned().collect(),
            NameEvent::Registered { name, found }
            | NameEvent::Moved { name, found, .. }
            | NameEvent::Updated { name, found } => {
                listener_names.insert(name.clone(), found.clone());
            }
            NameEvent::Freed { name, .. } => {
                listener_names.remove(name);
            }
            other => unreachable!("unknown event {other:?}"),
        }
    }

    /// Ends all runs on `host`, because the machine died or the node stopped.
    fn end_all(&mut self, host: Host) {
        self.disturb(host);
        self.ended.insert(host, now());
        self.starting.retain(|process, _| *process.node() != host.id());
        self.runs.retain(|_, run| run.host != host);
    }
}

/// Represents a process in memory. Dropping it ends the run.
pub(crate) struct ProcessRecorder {
    ledger: Ledger,
    process: ProcessId,
    run: Run,
}

impl ProcessRecorder {
    pub(crate) fn run(&mut self) {
        let Self { ledger, process, run } = self;
        ledger.log.note(format_args!("{process} runs"));
        let mut records = ledger.records();
        records.tally.processes += 1;
        // A process that is no longer present was killed a moment ago.
        if records.starting.remove(process).is_some() {
            records.runs.insert(process.clone(), Run { started: now(), ..run.clone() });
        }
    }

    pub(crate) fn receive(&self, sender: Host, number: u64) {
        let Self { ledger, process, .. } = self;
        ledger.log.note(format_args!("{process} receives message {number} of {sender}"));
        let mut records = ledger.records();
        records.tally.messages += 1;
        records.handled.insert(number);
        records.check_error_of(number);
        if let Err(reason) = records.messages.handle_arrival(sender, process, number) {
            records.record_violation("S45", reason);
        }
    }

    /// Records that the process cannot start. A temporary child then ends.
    pub(crate) fn fail_start(&self, reason: &str) -> StartError {
        let event = ProcessEvent::StartFailed { reason: reason.to_owned() };
        self.ledger.records().oracle.handle_process(self.place(), self.run.child, &event);
        StartError::new(reason)
    }

    pub(crate) fn exit(&mut self, failure: Option<String>) {
        self.ledger.log.note(format_args!("{} ends by itself: {failure:?}", self.process));
        let event = ProcessEvent::Exited { failure };
        self.ledger.records().oracle.handle_process(self.place(), self.run.child, &event);
    }

    pub(crate) fn stop(&mut self, reason: &StopReason) {
        self.ledger.log.note(format_args!("{} must stop: {reason:?}", self.process));
        let mut records = self.ledger.records();
        records.oracle.handle_stop(self.place(), self.run.child, reason);
        records.tally.conflicts += u64::from(matches!(reason, StopReason::Conflict(_)));
        if let Some(run) = records.runs.get_mut(&self.process) {
            run.stop = Some(reason.clone());
        }
    }

    fn place(&self) -> (Host, u64) {
        (self.run.host, self.run.number)
    }
}

impl Drop for ProcessRecorder {
    /// Records the end of the run, whatever its cause.
    fn drop(&mut self) {
        let (mut records, process) = (self.ledger.records(), &self.process);
        if records.starting.remove(process).is_some() || records.runs.remove(process).is_some() {
            records.oracle.names.handle_process_end(self.run.host, self.run.number);
        }
    }
}

fn now() -> Time {
    Time::ZERO + TimeHandle::current().elapsed()
}
