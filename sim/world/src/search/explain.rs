//! Shows the history of one name or child across all machines, as a space-time diagram.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Arc, Mutex};

use ordu_core::internal::message::{ClaimKey, Message, Mutation};
use ordu_core::{ChildId, Command, Event, Input, Name, Output, ProcessEvent, Reply, ViewChange};
use ordu_sim::Host;
use ordu_sim::internal::locked;

use crate::base::trace::{TraceEntry, TraceEvent};
use crate::plan::Plan;
use crate::run::{Report, run_watched};

/// The subject of a diagram.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Subject {
    /// A name.
    Name(String),
    /// A child, identified by the first characters of its id.
    Child(String),
}

/// Runs `plan`, and returns its report and a diagram with the events of `subject` and all faults.
///
/// Each machine has a column: `|` while its node runs, `:` while it is frozen, a space while it has
/// no node, and `*` at an event.
pub fn explain(plan: &Plan, subject: &Subject) -> (Report, String) {
    let writer = Arc::new(Mutex::new(DiagramWriter::new(plan, subject.clone())));
    let shared = Arc::clone(&writer);
    let (report, _) = run_watched(plan, Some(Box::new(move |line| locked(&shared).record(line))));
    let mut diagram = std::mem::take(&mut locked(&writer).diagram);
    diagram.extend(report.verdict.violation().map(|violation| format!("{violation}\n")));
    (report, diagram)
}

const UP: char = '|';
const FROZEN: char = ':';
const STOPPED: char = ' ';

struct DiagramWriter {
    subject: Subject,
    /// The mark in the column of each machine.
    states: BTreeMap<Host, char>,
    /// The processes of the subject, by machine and local process id.
    processes: BTreeMap<(Host, u64), String>,
    diagram: String,
}

#[allow(clippy::wildcard_enum_match_arm, reason = "a diagram shows only what concerns its subject")]
impl DiagramWriter {
    fn new(plan: &Plan, subject: Subject) -> Self {
        let columns: String = plan.hosts().map(|host| format!("{:>3}", host.to_string())).collect();
        let states = plan.hosts().map(|host| (host, STOPPED)).collect();
        let diagram = format!("{:>12} {columns}\n", "time");
        Self { subject, states, processes: BTreeMap::new(), diagram }
    }

    fn record(&mut self, line: &TraceEntry<'_>) {
        let text = match (&line.traced, line.host) {
            (TraceEvent::Note(note), host) => {
                let state = match note.as_ref() {
                    "starts" | "thaws" => Some(UP),
                    "freezes" => Some(FROZEN),
                    "is killed" | "crashes" => Some(STOPPED),
                    _ => None,
                };
                self.states.extend(host.zip(state));
                Some(note.to_string())
            }
            (TraceEvent::Input(input), Some(host)) => self.describe_input(host, input),
            (TraceEvent::Output(output), Some(host)) => self.describe_output(host, output),
            _ => None,
        };
        let Some(text) = text else { return };
        let _ = write!(self.diagram, "{:>12} ", line.at.to_string());
        for (&column, &state) in &self.states {
            let _ =
                write!(self.diagram, "{:>3}", if line.host == Some(column) { '*' } else { state });
        }
        let _ = writeln!(self.diagram, "   {text}");
    }

    fn is_name(&self, name: &Name) -> bool {
        matches!(&self.subject, Subject::Name(text) if name.as_bytes() == text.as_bytes())
    }

    fn is_child(&self, child: ChildId) -> bool {
        let is_named =
            |text: &String| Name::new(text).is_ok_and(|name| ChildId::of_name(&name) == child);
        matches!(&self.subject, Subject::Child(start) if child.to_string().starts_with(start))
            || matches!(&self.subject, Subject::Name(text) if is_named(text))
    }

    fn is_claim_of_subject(&self, claim_key: &ClaimKey) -> bool {
        match claim_key {
            ClaimKey::Child(_, child) => self.is_child(*child),
            ClaimKey::Name(_, name) => self.is_name(name),
        }
    }

    fn describe_input(&mut self, host: Host, input: &Input) -> Option<String> {
        match input {
            Input::Request { request_id, command, .. } => {
                let about = match command {
                    Command::Start { spec, .. } => {
                        spec.name.as_ref().is_some_and(|name| self.is_child(ChildId::of_name(name)))
                    }
                    Command::Terminate { child, .. }
                    | Command::Restart { child, .. }
                    | Command::Release { child, .. } => self.is_child(*child),
                    Command::Register { name, .. }
                    | Command::GiveName { name, .. }
                    | Command::Unregister { name, .. }
                    | Command::Update { name, .. } => self.is_name(name),
                    _ => false,
                };
                about.then(|| format!("gets request {request_id}: {command:?}"))
            }
            Input::Message { from, envelope } => {
                Some(format!("receives from {from}: {}", self.describe_message(&envelope.message)?))
            }
            Input::Process { number, event } => {
                let process = self.processes.get(&(host, *number))?.clone();
                if !matches!(event, ProcessEvent::Started) {
                    self.processes.remove(&(host, *number));
                }
                Some(format!("process {number} of {process}: {event:?}"))
            }
            _ => None,
        }
    }

    fn describe_message(&self, message: &Message) -> Option<String> {
        if let Message::ConflictNotice(won) = message {
            return self.is_claim_of_subject(&won.claim_key).then(|| format!("{won:?}"));
        }
        if let Message::LoserState(given) = message {
            return self.is_claim_of_subject(&given.claim_key).then(|| format!("{given:?}"));
        }
        let Message::Forward(forward) = message else { return None };
        let about = match &forward.mutation {
            Mutation::Register { name, .. }
            | Mutation::Unregister { name, .. }
            | Mutation::Update { name, .. } => self.is_name(name),
            Mutation::RestartChild { child, .. } => self.is_child(*child),
            Mutation::Nothing => false,
            Mutation::JoinGroup { .. } | Mutation::LeaveGroup { .. } => false,
        };
        about.then(|| format!("{forward:?}"))
    }

    fn describe_output(&mut self, host: Host, output: &Output) -> Option<String> {
        match output {
            Output::Send { to, envelope } => {
                Some(format!("sends to {to}: {}", self.describe_message(&envelope.message)?))
            }
            Output::Start(start) if self.is_child(start.child) => {
                self.processes.insert((host, start.number), format!("child {}", start.child));
                let number = start.number;
                let reason = start.reason;
                Some(format!("starts process {number}: {reason:?}"))
            }
            Output::Stop { number, reason, .. } => {
                let process = self.processes.get(&(host, *number))?;
                Some(format!("stops process {number} of {process}: {reason:?}"))
            }
            Output::View(ViewChange::Name { name, holder, loss, .. }) if self.is_name(name) => {
                let lost = loss.map(|reason| format!(" ({reason:?})")).unwrap_or_default();
                let Some(holder) = holder else {
                    return Some(format!("sees no holder of {name}{lost}"));
                };
                if let Some(of) = Host::of(holder.process.node()) {
                    self.processes.insert((of, holder.process.number), name.to_string());
                }
                Some(format!("sees {} as holder of {name}{lost}", holder.process))
            }
            Output::View(ViewChange::Child { child, view, .. }) if self.is_child(*child) => {
                let Some(view) = view else { return Some("sees the child ended".to_owned()) };
                match &view.process {
                    Some(process) => Some(format!("sees the child run as {process}")),
                    None => Some("sees the child without a process".to_owned()),
                }
            }
            Output::Event(
                event @ (Event::MemberDown { .. }
                | Event::MemberUp { .. }
                | Event::MemberRetired { .. }
                | Event::Joined { .. }
                | Event::Ready { .. }
                | Event::Refused { .. }),
            ) => Some(format!("reports {event:?}")),
            Output::Event(Event::Conflict(conflict))
                if self.is_claim_of_subject(&conflict.claim_key) =>
            {
                let winner = &conflict.winner.process;
                let loser = &conflict.loser.process;
                Some(format!("reports a conflict: {winner} wins, {loser} stops"))
            }
            Output::Reply { request_id, reply: Reply::Start(Ok(started)) }
                if self.is_child(started.child) =>
            {
                Some(format!("answers {request_id}: started as {}", started.process))
            }
            Output::Exit(reason) => {
                self.states.insert(host, STOPPED);
                Some(format!("stops: {reason}"))
            }
            _ => None,
        }
    }
}
