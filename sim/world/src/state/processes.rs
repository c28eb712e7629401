//! The model processes, and a record of where and when each one ran.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ordu_core::{
    Blob, CallFailure, CallId, ChildId, ProcessEvent, ProcessId, ProcessNote, Start, StartReason,
    StopReason, Time,
};
use ordu_sim::Host;

use crate::base::behaviour::{Behaviour, Replies, Starting};
use crate::base::coverage::Precondition;
use crate::base::network::up_to;
use crate::state::event::Event;
use crate::state::timeline::Timeline;

/// One run of a process, in true time.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Run {
    /// The machine.
    pub host: Host,
    /// The local process id.
    pub number: u64,
    /// The child; `None` for an unsupervised process.
    pub child: Option<ChildId>,
    /// The kind of process.
    pub kind: String,
    /// The reason for the start; `None` for an unsupervised process.
    pub reason: Option<StartReason>,
    /// When the process started to run.
    pub started: Time,
    /// Why the process was told to stop, if it was.
    pub stop: Option<StopReason>,
    /// When the process ended; `None` while it runs.
    pub ended: Option<Time>,
}

impl Run {
    /// Returns a run that starts `now`. A supervised one has a child and a reason.
    pub(crate) fn new(
        host: Host,
        number: u64,
        kind: &str,
        supervised: Option<(ChildId, StartReason)>,
        now: Time,
    ) -> Self {
        let (child, reason) = supervised.unzip();
        let kind = kind.to_owned();
        Self { host, number, child, kind, reason, started: now, stop: None, ended: None }
    }

    /// Returns whether the two runs overlap in time.
    pub fn overlaps(&self, other: &Self) -> bool {
        let ends_before = |a: &Self, b: &Self| a.ended.is_some_and(|ended| ended <= b.started);
        !ends_before(self, other) && !ends_before(other, self)
    }
}

/// A machine, and the local number of a process on it.
type ProcessKey = (Host, u64);

#[derive(Debug, Default)]
pub(crate) struct Processes {
    kinds: BTreeMap<String, Behaviour>,
    live: BTreeMap<ProcessKey, Process>,
    /// The runs of each child that have not ended.
    of_child: BTreeMap<ChildId, BTreeSet<usize>>,
    starts: BTreeMap<ChildId, u64>,
    /// For each child, the sum of the numbers that were delivered to it, and of those from which
    /// its processes have started without a state.
    delivered: BTreeMap<ChildId, u64>,
    /// How often each payload was added to a counter.
    handled: BTreeMap<Blob, u64>,
    runs: Vec<Run>,
    rounds: u64,
}

/// A process that starts, runs or stops. `start` is `None` for an unsupervised process.
#[derive(Debug)]
struct Process {
    start: Option<Start>,
    behaviour: Behaviour,
    ballast: Vec<u8>,
    phase: Phase,
    /// Changes with every newly planned step. Steps planned in an earlier round are ignored.
    round: u64,
    total: u64,
    mailbox: VecDeque<(Blob, Option<CallId>)>,
    /// The state of another process that this one is about to merge.
    unmerged: Option<Blob>,
    run: Option<usize>,
    /// The value of `Node::apart_since` when the process last told its node that it has served.
    noted: Option<Option<Time>>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Phase {
    Starting,
    Running,
    Stopping { until: Time },
}

impl Processes {
    pub(crate) fn new(kinds: BTreeMap<String, Behaviour>) -> Self {
        Self { kinds, ..Self::default() }
    }

    /// Returns whether processes of `kind` start on request and run until they are stopped.
    pub(crate) fn is_steady(&self, kind: &str) -> bool {
        self.kinds.get(kind).is_none_or(Behaviour::is_steady)
    }

    /// Begins to start a supervised process. Breaks S17 if the kind is unknown, or if the node
    /// reuses the id of a live process or starts a child that it already runs.
    pub(crate) fn start(&mut self, host: Host, start: Start, timeline: &mut Timeline) {
        let number = start.number;
        let Some(behaviour) = self.kinds.get(&start.kind) else {
            timeline.violate("S17", format!("{host} starts the unknown kind {:?}", start.kind));
        };
        if self.live.contains_key(&(host, number)) {
            let reason = format!("{host} starts process {number}, which is already live");
            timeline.violate("S17", reason);
        }
        let child = start.child;
        let mut on_host = self.live.range((host, 0)..=(host, u64::MAX));
        let is_twin = |of: &Process| of.start.as_ref().is_some_and(|other| other.child == child);
        if let Some(((_, twin), _)) = on_host.find(|(_, process)| is_twin(process)) {
            let reason = format!("child {child} starts twice on {host}, as {twin} and {number}");
            timeline.violate("S17", reason);
        }
        let ran_here = |run: &Run| run.host == host && run.child == Some(child);
        timeline.count_if(self.runs.last().is_some_and(ran_here), Precondition::StartAgain);
        if start.state.is_none() {
            *self.delivered.entry(child).or_default() += number_in(&start.args).unwrap_or(0);
        }
        let starts = self.starts.entry(start.child).or_default();
        *starts += 1;
        let soon = up_to(Duration::from_millis(2), timeline.random());
        let (delay, event) = match &behaviour.start {
            Starting::Takes(delay) => (timeline.random().jittered(*delay), ProcessEvent::Started),
            Starting::FailsOn(which) if which.contains(starts) => (soon, failed("not yet")),
            Starting::FailsOn(_) => (soon, ProcessEvent::Started),
            Starting::Never => (soon, failed("never")),
            Starting::Ignores => (soon, ProcessEvent::Ignored),
            Starting::Hangs => (start.timeout, failed("the start timed out")),
        };
        let (delay, event) = if delay < start.timeout {
            (delay, event)
        } else {
            (start.timeout, failed("the start timed out"))
        };
        self.rounds += 1;
        let total = start.state.as_ref().unwrap_or(&start.args);
        let process = Process {
            total: number_in(total).unwrap_or(0),
            behaviour: behaviour.clone(),
            ballast: ballast(&start, behaviour),
            phase: Phase::Starting,
            round: self.rounds,
            mailbox: VecDeque::new(),
            unmerged: None,
            run: None,
            noted: None,
            start: Some(start),
        };
        self.live.insert((host, number), process);
        timeline.plan(delay, host, Event::Process { number, round: self.rounds, event });
    }

    /// Runs an unsupervised process, which is a counter.
    pub(crate) fn run_unsupervised(&mut self, host: Host, number: u64, now: Time) {
        let process = Process {
            start: None,
            behaviour: Behaviour::counter(),
            ballast: Vec::new(),
            phase: Phase::Running,
            round: 0,
            total: 0,
            mailbox: VecDeque::new(),
            unmerged: None,
            run: Some(self.runs.len()),
            noted: None,
        };
        self.runs.push(Run::new(host, number, "counter", None, now));
        self.live.insert((host, number), process);
    }

    /// Ends a process as if it had exited by itself. Fails the test if the process is not running.
    pub(crate) fn exit(&mut self, id: &ProcessId, failure: Option<&str>, timeline: &mut Timeline) {
        let number = id.number;
        let Some(host) = Host::of(id.node()) else {
            timeline.violate("test", format!("{id} does not run on a machine of this world"));
        };
        let process = self.live.get_mut(&(host, number));
        let Some(process) = process.filter(|process| process.phase == Phase::Running) else {
            timeline.violate("test", format!("process {id} does not run"));
        };
        self.rounds += 1;
        process.round = self.rounds;
        let event = ProcessEvent::Exited { failure: failure.map(str::to_owned) };
        timeline.plan(Duration::ZERO, host, Event::Process { number, round: self.rounds, event });
    }

    /// Tells a process to stop. A second call can only shorten the time that it takes.
    pub(crate) fn stop(
        &mut self,
        (host, number): ProcessKey,
        reason: StopReason,
        grace: Option<Duration>,
        timeline: &mut Timeline,
    ) {
        let Some(process) = self.live.get_mut(&(host, number)) else { return };
        let grace = grace.unwrap_or(Duration::MAX);
        let forced = grace < process.behaviour.stop;
        let mut delay = process.behaviour.stop.min(grace).max(process.behaviour.blocks);
        let mut event = ProcessEvent::Stopped { state: None, is_state_lost: forced };
        if let Some((run, (lifetime, failure))) =
            process.run.zip(process.behaviour.lifetime.clone())
        {
            let remaining = (self.runs[run].started + lifetime).since(timeline.now());
            if remaining < delay {
                delay = remaining;
                event = ProcessEvent::Exited { failure };
            }
        }
        if let Phase::Stopping { until } = process.phase
            && until <= timeline.now() + delay
        {
            return;
        }
        process.phase = Phase::Stopping { until: timeline.now() + delay };
        self.rounds += 1;
        process.round = self.rounds;
        if let Some(run) = process.run {
            self.runs[run].stop = Some(reason);
        }
        timeline.plan(delay, host, Event::Process { number, round: process.round, event });
    }

    /// Gives a process a state, which it merges soon, unless it ends first.
    pub(crate) fn offer_merge(&mut self, key: ProcessKey, state: Blob, timeline: &mut Timeline) {
        let (host, number) = key;
        let Some(process) = self.live.get_mut(&key) else { return };
        if process.unmerged.replace(state).is_some() {
            timeline.violate("S36", format!("process {number} of {host} gets two states at once"));
        }
        let delay = up_to(Duration::from_millis(2), timeline.random());
        timeline.plan(delay, host, Event::Merge { number });
    }

    /// Lets a process merge the state that it was given. Returns whether its kind can merge, or
    /// `None` if it has no such state.
    pub(crate) fn merge(&mut self, key: ProcessKey) -> Option<bool> {
        let process = self.live.get_mut(&key)?;
        let state = process.unmerged.take()?;
        match process.behaviour.replies {
            _ if !process.behaviour.merges => return Some(false),
            Replies::Count => process.total += number_in(&state).unwrap_or(0),
            Replies::Ballast => process.ballast.extend_from_slice(&state),
            Replies::None | Replies::Echo => return Some(false),
        }
        Some(true)
    }

    /// Returns what a process that has just handled a message tells its node, which has lacked a
    /// majority since `apart_since`.
    pub(crate) fn notes(&mut self, key: ProcessKey, apart_since: Option<Time>) -> Vec<ProcessNote> {
        let is_watched = |it: &&mut Process| !it.behaviour.merges && it.phase == Phase::Running;
        let Some(process) = self.live.get_mut(&key).filter(is_watched) else { return Vec::new() };
        let is_new = process.noted.replace(apart_since) != Some(apart_since);
        let writes_through = process.behaviour.replies == Replies::Echo;
        let notes =
            [(is_new, ProcessNote::Served), (is_new && writes_through, ProcessNote::WroteThrough)];
        notes.into_iter().filter_map(|(is_due, note)| is_due.then_some(note)).collect()
    }

    /// Records that the child of a process is given the number in `bytes`.
    pub(crate) fn record_delivery(&mut self, (host, number): ProcessKey, bytes: &Blob) {
        if let (Some(child), Some(more)) = (self.child_of(host, number), number_in(bytes)) {
            let sum = self.delivered.entry(child).or_default();
            *sum = sum.saturating_add(more);
        }
    }

    pub(crate) fn deliver(
        &mut self,
        (host, number): ProcessKey,
        payload: Blob,
        call: Option<CallId>,
        timeline: &mut Timeline,
    ) {
        self.record_delivery((host, number), &payload);
        match self.live.get_mut(&(host, number)) {
            None => answer(host, call, Err(CallFailure::NoProcess), timeline),
            Some(process) if process.phase == Phase::Running => {
                answer(host, call, process.reply(&payload, &mut self.handled), timeline);
                self.renew_idle_timer((host, number), timeline);
            }
            Some(process) => process.mailbox.push_back((payload, call)),
        }
    }

    /// Executes a planned step, and returns the event for the node.
    pub(crate) fn handle(
        &mut self,
        key: ProcessKey,
        round: u64,
        mut event: ProcessEvent,
        timeline: &mut Timeline,
    ) -> Option<ProcessEvent> {
        let process = self.live.get(&key).filter(|process| process.round == round)?;
        if let ProcessEvent::Stopped { state, is_state_lost } = &mut event {
            *state = process.state();
            *is_state_lost = state.take_if(|_| *is_state_lost).is_some();
        }
        let next = if event == ProcessEvent::Started { Self::begin } else { Self::remove };
        next(self, key, timeline);
        Some(event)
    }

    /// Drops a process after its lease expired. The process is not polled again, but leaves its
    /// state unless its kind is slow to stop. Returns the event for the node.
    pub(crate) fn drop_expired(
        &mut self,
        key: ProcessKey,
        planned: &ProcessEvent,
        timeline: &mut Timeline,
    ) -> Option<ProcessEvent> {
        let process = self.live.get(&key)?;
        let is_at_rest = process.run.is_some() && process.behaviour.stop < Duration::from_secs(1);
        let state = process.state().filter(|_| is_at_rest);
        self.remove(key, timeline);
        Some(if state.is_some() || matches!(planned, ProcessEvent::Stopped { .. }) {
            ProcessEvent::Stopped { state, is_state_lost: false }
        } else {
            ProcessEvent::Exited { failure: Some("the lease expired".to_owned()) }
        })
    }

    /// Returns whether a process is starting or running, and was not told to stop.
    pub(crate) fn should_run(&self, host: Host, number: u64) -> bool {
        let process = self.live.get(&(host, number));
        process.is_some_and(|process| matches!(process.phase, Phase::Starting | Phase::Running))
    }

    /// Ends every process of `host` without an event.
    pub(crate) fn end_all(&mut self, host: Host, now: Time) {
        let gone: Vec<_> = self.live.range((host, 0)..=(host, u64::MAX)).map(|(&k, _)| k).collect();
        for key in gone {
            let process = self.live.remove(&key).expect("the key was just listed");
            self.end_run(&process, now);
        }
    }

    pub(crate) fn runs(&self) -> &[Run] {
        &self.runs
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = &Run> {
        self.live.values().filter_map(|process| process.run).map(|run| &self.runs[run])
    }

    pub(crate) fn running_child(&self, child: ChildId) -> impl Iterator<Item = &Run> {
        self.of_child.get(&child).into_iter().flatten().map(|&run| &self.runs[run])
    }

    pub(crate) fn total(&self, host: Host, number: u64) -> Option<u64> {
        self.live.get(&(host, number)).map(|process| process.total)
    }

    /// Returns whether a process is a counter that has run, and has counted anything.
    pub(crate) fn has_changes(&self, host: Host, number: u64) -> bool {
        self.live.get(&(host, number)).is_some_and(|process| {
            process.behaviour.replies == Replies::Count
                && process.run.is_some()
                && 0 < process.total
        })
    }

    /// Returns whether a counter's total exceeds all that its child was given, which means that
    /// something was counted twice.
    pub(crate) fn has_excess(&self, host: Host, number: u64) -> bool {
        let Some(Process { start: Some(start), total, .. }) = self.live.get(&(host, number)) else {
            return false;
        };
        self.delivered.get(&start.child).copied().unwrap_or(0) < *total
    }

    /// Returns how often counters have added `payload`.
    pub(crate) fn handled(&self, payload: &Blob) -> u64 {
        self.handled.get(payload).copied().unwrap_or(0)
    }

    pub(crate) fn child_of(&self, host: Host, number: u64) -> Option<ChildId> {
        Some(self.live.get(&(host, number))?.start.as_ref()?.child)
    }

    pub(crate) fn has_lease(&self, host: Host, number: u64) -> bool {
        let start = self.live.get(&(host, number)).and_then(|process| process.start.as_ref());
        start.is_some_and(|start| start.lease.is_some())
    }

    /// Returns whether a process runs and was not told to stop.
    pub(crate) fn is_running(&self, process: &ProcessId) -> bool {
        let host = Host::of(process.node());
        let process = host.and_then(|host| self.live.get(&(host, process.number)));
        process.is_some_and(|process| process.phase == Phase::Running)
    }

    fn begin(&mut self, (host, number): ProcessKey, timeline: &mut Timeline) {
        let process = self.live.get_mut(&(host, number)).expect("a starting process is live");
        let start = process.start.as_ref().expect("only supervised processes start");
        assert!(process.phase == Phase::Starting, "a process starts once");
        process.phase = Phase::Running;
        process.run = Some(self.runs.len());
        self.of_child.entry(start.child).or_default().insert(self.runs.len());
        let supervised = Some((start.child, start.reason));
        self.runs.push(Run::new(host, number, &start.kind, supervised, timeline.now()));
        if let Some((lifetime, failure)) = process.behaviour.lifetime.clone() {
            let event = ProcessEvent::Exited { failure };
            timeline.plan(lifetime, host, Event::Process { number, round: process.round, event });
        }
        while let Some((payload, call)) = process.mailbox.pop_front() {
            answer(host, call, process.reply(&payload, &mut self.handled), timeline);
        }
        self.renew_idle_timer((host, number), timeline);
    }

    /// Plans the end of a running process that ends when it is idle, in place of its earlier plan.
    fn renew_idle_timer(&mut self, (host, number): ProcessKey, timeline: &mut Timeline) {
        let process = self.live.get_mut(&(host, number)).expect("a running process is live");
        let Some(idle) = process.behaviour.idle else { return };
        self.rounds += 1;
        process.round = self.rounds;
        let event = ProcessEvent::Exited { failure: None };
        timeline.plan(idle, host, Event::Process { number, round: self.rounds, event });
    }

    fn remove(&mut self, key: ProcessKey, timeline: &mut Timeline) {
        let process = self.live.remove(&key).expect("the process is live");
        self.end_run(&process, timeline.now());
        for (_, call) in process.mailbox {
            answer(key.0, call, Err(CallFailure::Ended), timeline);
        }
    }

    fn end_run(&mut self, process: &Process, now: Time) {
        let Some(run) = process.run else { return };
        self.runs[run].ended = Some(now);
        if let Some(runs) = self.runs[run].child.and_then(|child| self.of_child.get_mut(&child)) {
            runs.remove(&run);
        }
    }
}

impl Process {
    /// Returns the state for the next process of the child.
    fn state(&self) -> Option<Blob> {
        match self.behaviour.replies {
            Replies::Count if self.run.is_some() => Some(self.padded_total()),
            Replies::Ballast => Some(self.ballast.clone().into()),
            Replies::Count | Replies::None | Replies::Echo => None,
        }
    }

    /// Returns the total as text, and after it as many bytes as the arguments ask for.
    fn padded_total(&self) -> Blob {
        let mut state = self.total.to_string().into_bytes();
        let padding = self.start.as_ref().and_then(|start| word(&start.args, 1));
        if let Some(bytes) = padding {
            state.push(b' ');
            state.extend(pattern(bytes as usize));
        }
        state.into()
    }

    fn reply(
        &mut self,
        payload: &Blob,
        handled: &mut BTreeMap<Blob, u64>,
    ) -> Result<Blob, CallFailure> {
        let malformed = |reason: &str| CallFailure::Malformed { reason: reason.into() };
        match self.behaviour.replies {
            Replies::None => Err(malformed("no methods")),
            Replies::Echo => Ok(payload.clone()),
            Replies::Count => {
                self.total += number_in(payload).ok_or_else(|| malformed("no number"))?;
                *handled.entry(payload.clone()).or_default() += 1;
                Ok(self.total.to_string().as_str().into())
            }
            Replies::Ballast => Ok(self.ballast.len().to_string().as_str().into()),
        }
    }
}

fn ballast(start: &Start, behaviour: &Behaviour) -> Vec<u8> {
    match &start.state {
        _ if behaviour.replies != Replies::Ballast => Vec::new(),
        Some(state) => state.to_vec(),
        None => pattern(number_in(&start.args).unwrap_or(0) as usize),
    }
}

/// Returns `length` bytes whose period divides no chunk, so that a misplaced chunk changes them.
fn pattern(length: usize) -> Vec<u8> {
    let mut bytes = Vec::from_iter(0..251).repeat(length / 251 + 1);
    bytes.truncate(length);
    bytes
}

/// Returns the decimal number with which `bytes` begin.
pub(crate) fn number_in(bytes: &Blob) -> Option<u64> {
    word(bytes, 0)
}

/// Returns the word at `index` as a decimal number. Spaces separate the words.
fn word(bytes: &[u8], index: usize) -> Option<u64> {
    std::str::from_utf8(bytes.split(|byte| *byte == b' ').nth(index)?).ok()?.parse().ok()
}

fn failed(reason: &str) -> ProcessEvent {
    ProcessEvent::StartFailed { reason: reason.to_owned() }
}

fn answer(host: Host, call: Option<CallId>, result: Result<Blob, CallFailure>, on: &mut Timeline) {
    let Some(call) = call else { return };
    let delay = up_to(Duration::from_millis(2), on.random());
    on.plan(delay, host, Event::Answer { call, result });
}
