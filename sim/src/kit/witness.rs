//! Writes the history of a run, from what its nodes report.
//!
//! 1. A simulated node has an `Observer` (`ordu/src/telemetry/observer.rs`). It learns of each
//!    turn, call, timer and merge.
//! 2. The `Witness` writes these facts into a `History`. After the run, the store tells which turns
//!    have committed.
//! 3. `oracle` repeats the turns on a value outside the cluster (`ordu/src/builder/sandbox.rs`),
//!    with the clocks and the replies that they saw.
//! 4. A failure shrinks like that of any plan. `story` and `timeline` show its history.
//!
//! Ordu tests its own shell with the kit, in `tests/simulated/stress`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::task::NodeId as MachineId;
use madsim::time::TimeHandle;
use ordu::internal::{Activity, Blame, Fact, Observer, Reading, Work};
use ordu_core::internal::hash64;
use ordu_core::{Blob, ChildId, ProcessEvent, ProcessId, Scope, Time};

use crate::base::host::Host;
use crate::base::locks::locked;
use crate::base::panics::{self, Panic};
use crate::kit::history::traffic::{PublicationRecord, SubscriptionRecord};
use crate::kit::history::{
    AttemptRecord, CallRecord, Caller, Change, ChildRecord, ChildTurn, History, MergeRecord,
    RequestRecord, Source, StateChange, Tick, TurnRecord,
};
use crate::kit::outage::{self, Outage};
use crate::kit::store::Committed;

/// The history keeps the states before and after a turn of a child, up to this size.
const KEPT_STATE_BYTES_MAX: usize = 4 << 10;

/// How a node begins the reason for the failure of a process that has panicked.
const PANIC_PREFIXES: [&str; 2] = ["it panicked: ", "a task of the process panicked: "];

/// The writer of one history. Clones write to the same one.
#[derive(Clone, Default)]
pub(super) struct Witness(Arc<Mutex<Testimony>>);

#[derive(Default)]
struct Testimony {
    history: History,
    /// The record of each activity.
    activities: Vec<Topic>,
    current: Option<usize>,
    /// The activity that was current last, until a report asks for it.
    recent: Option<usize>,
    /// The impatient clients, by their activity.
    short_timeouts: BTreeMap<usize, ShortTimeout>,
    /// The simulator's clock time when the plan starts.
    zero: Option<Time>,
    last: Tick,
    /// The first error that no fault can cause, with the label of its check.
    mistake: Option<(&'static str, String)>,
    hosts: BTreeMap<MachineId, Host>,
    /// The latest record of each process. A process that resumes keeps its id.
    records: BTreeMap<ProcessId, usize>,
    /// The calls and sends to children that no turn has handled so far, by their message.
    unhandled: BTreeMap<Blob, Vec<usize>>,
}

/// The timeout of a call that a client has yet to make.
struct ShortTimeout {
    earlier_calls: u64,
    timeout: Duration,
}

#[derive(Clone)]
enum Topic {
    Client,
    /// It names its process by id, because it can begin before the process has a record.
    Task {
        process: ProcessId,
        turn: Option<usize>,
        runs_hooks: bool,
    },
    Attempt(usize),
    Turn(usize),
    Call(usize),
    Process(usize),
    Subscription(usize),
    /// The history is finished, so later facts about this activity are ignored.
    Closed,
}

/// The observer of one incarnation.
pub(super) struct NodeWitness {
    witness: Witness,
    host: Host,
    release: usize,
}

impl Witness {
    /// Returns the observer for a node that starts on the machine of the caller.
    pub(super) fn of_node(&self, host: Host, release: usize) -> Arc<NodeWitness> {
        locked(&self.0).hosts.insert(madsim::plugin::node(), host);
        Arc::new(NodeWitness { witness: self.clone(), host, release })
    }

    pub(super) fn set_zero(&self, zero: Time) {
        locked(&self.0).zero = Some(zero);
    }

    /// Returns the time since the plan started. Once the simulation has ended, returns the time of
    /// the last record.
    pub(super) fn now(&self) -> Time {
        locked(&self.0).tick().at
    }

    /// Returns the machine of the cluster on which the caller runs.
    pub(super) fn host(&self) -> Option<Host> {
        locked(&self.0).host()
    }

    pub(super) fn note(&self, text: String) {
        let mut testimony = locked(&self.0);
        let now = testimony.tick();
        testimony.history.notes.push((now, text));
    }

    pub(super) fn note_client_error(&self, text: String) {
        let mut testimony = locked(&self.0);
        let now = testimony.tick();
        testimony.history.client_errors.push((now, text));
    }

    /// Records the state of one part of the cluster: the `label` of its fault, or `None` if it
    /// works.
    pub(super) fn note_outage(
        &self,
        host: Option<Host>,
        sort: outage::Sort,
        label: Option<String>,
    ) {
        let mut testimony = locked(&self.0);
        let now = testimony.tick().at;
        Outage::record(&mut testimony.history.outages, now, (host, sort), label);
    }

    /// Ends the processes and subscriptions of a machine that has died. One without power never
    /// drops them.
    pub(super) fn note_death(&self, host: Host) {
        let mut testimony = locked(&self.0);
        let now = testimony.tick();
        for process in &mut testimony.history.processes {
            if process.host == host && process.ended.is_none() {
                process.ended = Some(now);
                process.has_crashed = true;
            }
        }
        let subscriptions = testimony.history.traffic.subscriptions.iter_mut();
        subscriptions.filter(|it| it.host == host).for_each(|it| _ = it.ended.get_or_insert(now));
    }

    /// Runs a client or a script, and attributes every call made while polling it to that code.
    pub(super) async fn follow<T>(&self, client: impl Future<Output = T>) -> (Caller, T) {
        let mut client = pin!(client);
        let number = locked(&self.0).add(Topic::Client);
        let polled = poll_fn(|context| {
            locked(&self.0).enter(Some(number));
            let poll = client.as_mut().poll(context);
            locked(&self.0).enter(None);
            poll
        });
        (Caller::Client(number), polled.await)
    }

    /// Applies `timeout` to one call of the current client, after skipping `earlier_calls` calls.
    pub(super) fn shorten_timeout(&self, earlier_calls: u64, timeout: Duration) {
        let mut testimony = locked(&self.0);
        let client = testimony.current.expect("the witness follows this client");
        testimony.short_timeouts.insert(client, ShortTimeout { earlier_calls, timeout });
    }

    /// Records that the current activity sends a request to a fake.
    pub(super) fn begin_request(&self, service: String, what: String) -> OpenRequest<'_> {
        let testimony = &mut *locked(&self.0);
        let began = testimony.tick();
        let (caller, source, host) = (testimony.caller(), testimony.source(), testimony.host());
        let History { requests, turns, .. } = &mut testimony.history;
        if let Caller::Turn(turn) = caller {
            turns[turn].has_requests = true;
        }
        requests.push(RequestRecord {
            began,
            host,
            caller,
            source,
            service,
            what,
            arrived: None,
            change: Change::None,
            reply: None,
            ended: None,
        });
        OpenRequest { witness: self, number: requests.len() - 1 }
    }

    /// Notes that the running code has read a fake without a request.
    pub(super) fn note_peek(&self) {
        let testimony = &mut *locked(&self.0);
        if let Caller::Turn(turn) = testimony.caller() {
            testimony.history.turns[turn].has_requests = true;
        }
    }

    pub(super) fn note_arrival(&self, number: usize, change: Change) {
        self.update_request(number, |request, now| {
            request.arrived = Some(now);
            request.change = change;
        });
    }

    fn update_request(&self, number: usize, update: impl FnOnce(&mut RequestRecord, Tick)) {
        let mut testimony = locked(&self.0);
        let now = testimony.tick();
        // The history may already have been taken by `finish`.
        if let Some(request) = testimony.history.requests.get_mut(number) {
            update(request, now);
        }
    }

    /// Returns the first error that no fault can cause, with the label of its check.
    pub(super) fn mistake(&self) -> Option<(&'static str, String)> {
        locked(&self.0).mistake.clone()
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&History) -> T) -> T {
        read(&locked(&self.0).history)
    }

    /// Calls `write` with the history and the current moment.
    pub(super) fn write<T>(&self, write: impl FnOnce(&mut History, Tick) -> T) -> T {
        let mut testimony = locked(&self.0);
        let now = testimony.tick();
        write(&mut testimony.history, now)
    }

    /// Fails the run under `label`, unless it has a mistake already.
    pub(super) fn note_mistake(&self, label: &'static str, reason: String) {
        locked(&self.0).mistake.get_or_insert((label, reason));
    }

    /// Names the code that is running, or that has run since the last call.
    pub(super) fn take_culprit(&self) -> Option<String> {
        let testimony = &mut *locked(&self.0);
        let recent = testimony.recent.take();
        let activity = testimony.current.or(recent)?;
        let current = testimony.current.replace(activity);
        let caller = testimony.caller();
        let source = testimony.source();
        testimony.current = current;
        match (caller, source) {
            (Caller::Client(_), None) => Some("a client, the start code or the script".to_owned()),
            (Caller::Task, None) => None,
            (_, _) => Some(testimony.history.name_of(caller, source, None)),
        }
    }

    /// Ends the history, and asks `store` which of its turns have committed.
    pub(super) fn finish(&self, store: &Committed) -> History {
        let mut testimony = locked(&self.0);
        testimony.activities.fill(Topic::Closed);
        testimony.records.clear();
        let mut history = std::mem::take(&mut testimony.history);
        history.zero = testimony.zero.unwrap_or_default();
        for turn in &mut history.turns {
            let Some((_, commit)) = &turn.staged else { continue };
            turn.has_committed = store.contains(commit);
        }
        history
    }
}

/// A request for which its caller still waits.
pub(super) struct OpenRequest<'a> {
    witness: &'a Witness,
    number: usize,
}

impl OpenRequest<'_> {
    pub(super) fn number(&self) -> usize {
        self.number
    }

    pub(super) fn is_of_child(&self) -> bool {
        let is_of_child = |request: &RequestRecord| request.source.is_some();
        self.witness.read(|history| history.requests.get(self.number).is_some_and(is_of_child))
    }

    pub(super) fn answer(self, reply: String) {
        self.witness.update_request(self.number, |request, _| request.reply = Some(reply));
    }
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        self.witness.update_request(self.number, |request, now| request.ended = Some(now));
    }
}

impl Testimony {
    fn tick(&mut self) -> Tick {
        self.last.order += 1;
        // A destructor can run after the end of the simulation.
        if let Some((clock, zero)) = TimeHandle::try_current().zip(self.zero) {
            self.last.at = Time::ZERO + (Time::ZERO + clock.elapsed()).since(zero);
        }
        self.last
    }

    fn enter(&mut self, activity: Option<usize>) -> Option<usize> {
        self.recent = activity.or(self.recent);
        std::mem::replace(&mut self.current, activity)
    }

    fn add(&mut self, subject: Topic) -> usize {
        self.activities.push(subject);
        self.activities.len() - 1
    }

    fn host(&self) -> Option<Host> {
        TimeHandle::try_current()?;
        self.hosts.get(&madsim::plugin::node()).copied()
    }

    /// Adds a process, with the lineage of the state from which it starts.
    fn add_process(&mut self, mut process: ChildRecord) -> Topic {
        if let Some(state) = &process.state {
            let (origin, lineage) = self.lineage_of(process.child, state, None).unzip();
            process.inherits_from = Some(origin);
            process.lineage = lineage.unwrap_or_default();
        }
        let processes = &mut self.history.processes;
        let previous = processes.iter().rfind(|other| other.child == process.child);
        process.number = previous.map_or(1, |previous| previous.number + 1);
        self.records.insert(process.id.clone(), processes.len());
        processes.push(process);
        Topic::Process(processes.len() - 1)
    }

    fn add_turn(&mut self, mut turn: TurnRecord) -> Topic {
        if let Some(&process) = self.records.get(&turn.process) {
            let call = self.take_call(&turn.work, process);
            let change = StateChange::None;
            turn.of_child = Some(ChildTurn { process, call, has_returned: false, change });
            self.history.processes[process].lineage.push(self.history.turns.len());
        }
        self.history.turns.push(turn);
        Topic::Turn(self.history.turns.len() - 1)
    }

    /// Returns the call that has brought `work` to `process`. A message carries no id, so this
    /// takes a call with an equal message, to this child if possible. That is the oldest one whose
    /// caller still waits, as in a mailbox. The others may have been lost, so their newest is next.
    fn take_call(&mut self, work: &Work, process: usize) -> Option<usize> {
        let Work::Method { message, .. } = work else { return None };
        let equal = self.unhandled.get_mut(message)?;
        let child = self.history.processes[process].describe();
        let fit = |place: &usize| {
            let call = &self.history.calls[equal[*place]];
            let has_failed = matches!(call.outcome, Some((_, Err(_))));
            (call.to == child, call.is_open.then_some(Reverse(*place)), !has_failed)
        };
        let best = (0..equal.len()).max_by_key(fit)?;
        Some(equal.remove(best))
    }

    /// Returns the caller of the call about to be recorded. If it is a turn, links the call to it.
    fn attribute_next_call(&mut self) -> Caller {
        let caller = self.caller();
        if let Caller::Turn(turn) = caller {
            self.history.turns[turn].calls.push(self.history.calls.len());
        }
        caller
    }

    fn caller(&self) -> Caller {
        match self.current.map(|number| (number, &self.activities[number])) {
            Some((number, Topic::Client)) => Caller::Client(number),
            Some((_, Topic::Turn(turn))) => Caller::Turn(*turn),
            Some((_, Topic::Attempt(attempt))) => Caller::Attempt(*attempt),
            Some(_) | None => Caller::Task,
        }
    }

    /// Returns the current activity, if it is the code of a child.
    fn source(&self) -> Option<Source> {
        match &self.activities[self.current?] {
            Topic::Turn(turn) => {
                let process = self.history.turns[*turn].of_child.as_ref()?.process;
                Some(Source { process, turn: Some(*turn), is_hook: false })
            }
            Topic::Task { process, turn, runs_hooks } => {
                let process = *self.records.get(process)?;
                Some(Source { process, turn: *turn, is_hook: *runs_hooks })
            }
            Topic::Client
            | Topic::Attempt(_)
            | Topic::Call(_)
            | Topic::Process(_)
            | Topic::Subscription(_)
            | Topic::Closed => None,
        }
    }

    /// Returns a process of `child` other than `not` that has had `state`, and the turns that have
    /// made it.
    fn lineage_of(
        &self,
        child: (Scope, ChildId),
        state: &Blob,
        not: Option<usize>,
    ) -> Option<(usize, Vec<usize>)> {
        let hash = hash64(state);
        let processes = self.history.processes.iter().enumerate();
        let mut others =
            processes.rev().filter(|(at, process)| process.child == child && Some(*at) != not);
        others.find_map(|(at, process)| {
            let (_, length) = process.versions.iter().rfind(|(known, _)| *known == hash)?;
            Some((at, process.lineage[..*length].to_vec()))
        })
    }

    fn handle_state(&mut self, number: usize, state: Option<Blob>) {
        let History { processes, merges, turns, .. } = &mut self.history;
        let process = &mut processes[number];
        if let Some(merge) = merges.last_mut().filter(|merge| merge.winner == number) {
            merge.result = merge.result.take().or(state.clone());
        }
        // A process reports its state after each turn.
        let last_turn = process.lineage.last().and_then(|turn| turns[*turn].of_child.as_mut());
        if let Some(turn) = last_turn.filter(|turn| turn.process == number && !turn.has_returned) {
            turn.has_returned = true;
            turn.change = match process.state.clone().zip(state.clone()) {
                Some((old, new)) if old == new => StateChange::None,
                Some((_, new)) if KEPT_STATE_BYTES_MAX < new.len() => StateChange::Large,
                Some((old, new)) => StateChange::Small(old, new),
                None => StateChange::None,
            };
        }
        process.versions.extend(state.iter().map(|state| (hash64(state), process.lineage.len())));
        process.state = state;
    }

    fn process_mut(&mut self, id: &ProcessId) -> Option<&mut ChildRecord> {
        Some(&mut self.history.processes[*self.records.get(id)?])
    }

    fn handle_report(&mut self, id: &ProcessId, event: ProcessEvent) {
        // For a moment, the hook that records panics can be that of the user.
        if let ProcessEvent::StartFailed { reason: why }
        | ProcessEvent::Exited { failure: Some(why) } = &event
            && let Some(text) = PANIC_PREFIXES.iter().find_map(|it| why.strip_prefix(it))
        {
            panics::record(Panic { text: text.to_owned(), is_refusal: false });
        }
        let Some(process) = self.process_mut(id) else { return };
        match event {
            ProcessEvent::Started => process.has_started = true,
            // The history has the state already.
            ProcessEvent::Stopped { is_state_lost, .. } => {
                process.last_event = Some(ProcessEvent::Stopped { state: None, is_state_lost });
            }
            end @ (ProcessEvent::StartFailed { .. }
            | ProcessEvent::Ignored
            | ProcessEvent::Exited { .. }) => process.last_event = Some(end),
        }
    }

    fn handle_merge(&mut self, at: Tick, winner: usize, other: Blob) {
        let child = self.history.processes[winner].child;
        let (loser, theirs) = self.lineage_of(child, &other, Some(winner)).unzip();
        let theirs = theirs.unwrap_or_default();
        let process = &mut self.history.processes[winner];
        let ours = process.lineage.clone();
        process.lineage.extend(theirs.iter().filter(|turn| !ours.contains(turn)));
        if let Some(state) = process.state.clone() {
            let sides = [(state, ours), (other, theirs)];
            self.history.merges.push(MergeRecord { at, winner, loser, sides, result: None });
        }
    }
}

impl Observer for NodeWitness {
    fn begin(&self, activity: Activity) -> usize {
        let testimony = &mut *locked(&self.witness.0);
        let host = self.host;
        let release = self.release;
        let began = testimony.tick();
        let subject = match activity {
            Activity::Process { id, kind, child, name, args, state, reason } => testimony
                .add_process(ChildRecord {
                    began,
                    host,
                    release,
                    id,
                    kind,
                    child,
                    name,
                    args,
                    state,
                    lineage: Vec::new(),
                    versions: Vec::new(),
                    number: 0,
                    reason,
                    inherits_from: None,
                    has_started: false,
                    stop_reason: None,
                    last_event: None,
                    has_crashed: false,
                    ended: None,
                }),
            Activity::Task { process, runs_hooks } => {
                // A task continues the work of the turn that spawns it.
                let parent = testimony
                    .source()
                    .filter(|parent| testimony.records.get(&process) == Some(&parent.process));
                Topic::Task { process, turn: parent.and_then(|parent| parent.turn), runs_hooks }
            }
            Activity::Turn { process, kind, key, work, cause, seed } => {
                testimony.add_turn(TurnRecord {
                    began,
                    host,
                    release,
                    process,
                    kind,
                    entity: key.map(|key| (kind.to_owned(), key)),
                    work,
                    cause,
                    seed,
                    readings: Vec::new(),
                    deployments: Vec::new(),
                    calls: Vec::new(),
                    has_requests: false,
                    timer: None,
                    orders: Vec::new(),
                    discarded: None,
                    reply: None,
                    staged: None,
                    has_committed: false,
                    of_child: None,
                })
            }
            Activity::Attempt { entity, job, number, message } => {
                let attempts = &mut testimony.history.attempts;
                attempts.push(AttemptRecord {
                    began,
                    host,
                    entity,
                    job,
                    number,
                    message,
                    report: None,
                    ended: None,
                });
                Topic::Attempt(attempts.len() - 1)
            }
            Activity::Call { to, entity, message, id, is_send } => {
                let caller = testimony.attribute_next_call();
                let source = testimony.source();
                if entity.is_none() {
                    let number = testimony.history.calls.len();
                    testimony.unhandled.entry(message.clone()).or_default().push(number);
                }
                testimony.history.calls.push(CallRecord {
                    began,
                    host,
                    caller,
                    source,
                    to,
                    entity,
                    message,
                    id,
                    is_send,
                    requests: Vec::new(),
                    reply: None,
                    outcome: None,
                    is_open: true,
                });
                Topic::Call(testimony.history.calls.len() - 1)
            }
            Activity::Subscription(group) => {
                let source = testimony.source();
                let subscriptions = &mut testimony.history.traffic.subscriptions;
                let yields = Vec::new();
                subscriptions.push(SubscriptionRecord {
                    began,
                    host,
                    source,
                    group,
                    yields,
                    ended: None,
                });
                Topic::Subscription(subscriptions.len() - 1)
            }
        };
        testimony.add(subject)
    }

    fn enter(&self, activity: Option<usize>) -> Option<usize> {
        locked(&self.witness.0).enter(activity)
    }

    fn note(&self, activity: Option<usize>, fact: Fact) {
        let testimony = &mut *locked(&self.witness.0);
        let now = testimony.tick();
        let activity = activity.or(testimony.current);
        let History { turns, calls, processes, attempts, traffic, .. } = &mut testimony.history;
        match (activity.map(|number| testimony.activities[number].clone()), fact) {
            (_, Fact::Reported(process, event)) => testimony.handle_report(&process, event),
            (_, Fact::Stopping(process, reason)) => {
                if let Some(process) = testimony.process_mut(&process) {
                    process.stop_reason = Some(reason);
                }
            }
            (_, Fact::Undecodable(what)) => {
                let reason = format!("{} cannot decode {what}", self.host);
                testimony.mistake.get_or_insert(("\"all values decode\"", reason));
            }
            (_, Fact::Published { group, value, members, unreachable }) => {
                let caller = testimony.caller();
                let source = testimony.source();
                testimony.history.traffic.publications.push(PublicationRecord {
                    at: now,
                    host: self.host,
                    caller,
                    source,
                    group,
                    value,
                    members,
                    unreachable,
                });
            }
            (Some(Topic::Subscription(number)), Fact::Yielded { is_gap }) => {
                traffic.subscriptions[number].yields.push((now, is_gap));
            }
            (Some(Topic::Subscription(number)), Fact::Ended) => {
                traffic.subscriptions[number].ended.get_or_insert(now);
            }
            (Some(Topic::Turn(turn)), Fact::Reply(reply)) => turns[turn].reply = Some(reply),
            (Some(Topic::Turn(turn)), Fact::Staged { state, commit }) => {
                turns[turn].staged = Some((state, commit));
            }
            (Some(Topic::Turn(turn)), Fact::Fired(timer)) => turns[turn].timer = Some(timer),
            (Some(Topic::Turn(turn)), Fact::Ordered(clause)) => turns[turn].orders.push(clause),
            (Some(Topic::Turn(turn)), Fact::RolledBack(why)) => turns[turn].discarded = Some(why),
            (Some(Topic::Attempt(attempt)), Fact::Returned(report)) => {
                attempts[attempt].report = Some(report)
            }
            (Some(Topic::Attempt(attempt)), Fact::Ended) => attempts[attempt].ended = Some(now),
            (Some(Topic::Call(call)), Fact::Ended) => calls[call].is_open = false,
            (Some(Topic::Call(call)), Fact::Request(cause)) => calls[call].requests.push(cause),
            (Some(Topic::Call(call)), Fact::Reply(reply)) => calls[call].reply = Some((now, reply)),
            (Some(Topic::Call(call)), Fact::TooEarly(member)) => {
                let reason = format!(
                    "{member} runs a release without the method or a parameter of this call, so \
                     ask `is_deployed()` first:\n{}",
                    calls[call].describe()
                );
                testimony.mistake.get_or_insert(("\"all calls are valid\"", reason));
            }
            (Some(Topic::Call(call)), Fact::Outcome(outcome)) => {
                let is_mistake = outcome.as_ref().is_err_and(|error| match error.blame {
                    Blame::Fault => false,
                    // A rollback can begin while the call of a new method is on its way.
                    Blame::Release => self.release == 1,
                    Blame::Caller => true,
                });
                calls[call].outcome = Some((now, outcome));
                if is_mistake {
                    let reason = format!(
                        "this error was not caused by a fault:\n{}",
                        calls[call].describe()
                    );
                    testimony.mistake.get_or_insert(("\"all calls are valid\"", reason));
                }
            }
            (Some(Topic::Process(process)), Fact::State(state)) => {
                testimony.handle_state(process, state)
            }
            (Some(Topic::Process(process)), Fact::Merged(loser)) => {
                testimony.handle_merge(now, process, loser)
            }
            (Some(Topic::Process(process)), Fact::Ended) => {
                processes[process].ended.get_or_insert(now);
            }
            (_, _) => {}
        }
    }

    fn short_timeout(&self) -> Option<Duration> {
        let mut testimony = locked(&self.witness.0);
        let client = testimony.current?;
        let planned = testimony.short_timeouts.get_mut(&client)?;
        if 0 < planned.earlier_calls {
            planned.earlier_calls -= 1;
            return None;
        }
        testimony.short_timeouts.remove(&client).map(|planned| planned.timeout)
    }

    fn read_clock(&self, reading: Reading) -> Reading {
        let Testimony { history, activities, current, .. } = &mut *locked(&self.witness.0);
        if let Some(&Topic::Turn(turn)) = current.map(|number| &activities[number]) {
            history.turns[turn].readings.push(reading);
        }
        reading
    }

    fn read_deployment(&self, is_deployed: bool) -> bool {
        let Testimony { history, activities, current, .. } = &mut *locked(&self.witness.0);
        if let Some(&Topic::Turn(turn)) = current.map(|number| &activities[number]) {
            history.turns[turn].deployments.push(is_deployed);
        }
        is_deployed
    }
}
