//! Writes the history of a run, from what its nodes report.
//!
//! 1. A simulated node has an `Observer` (`ordu/src/telemetry/observer.rs`). It learns of each
//!    turn, call, timer and merge.
//! 2. The `Witness` writes these facts into a `History`. After the run, the store tells which turns
//!    have committed.
//! 3. `oracle` repeats the turns on a value outside the cluster (`ordu/src/builder/sandbox.rs`),
//!    with the clocks and the replies that they saw.
//! 4. A failure shrinks like that of any plan. `story` and `diagram` show its history.
//!
//! Ordu tests its own shell with the kit, in `tests/simulated/stress`.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::time::TimeHandle;
use ordu::internal::{Activity, Blame, Fact, Observer, Reading};
use ordu_core::internal::hash64;
use ordu_core::{Blob, ChildId, Scope, Time};

use crate::base::host::Host;
use crate::base::locks::locked;
use crate::kit::history::{
    AttemptRecord, CallRecord, Caller, ChildRecord, History, MergeRecord, RequestRecord, Tick,
    TurnRecord,
};
use crate::kit::store::Committed;

/// The writer of one history. Clones write to the same one.
#[derive(Clone, Default)]
pub(super) struct Witness(Arc<Mutex<Testimony>>);

#[derive(Default)]
struct Testimony {
    history: History,
    /// The record of each activity.
    activities: Vec<Topic>,
    current: Option<usize>,
    /// The impatient clients, by their activity.
    short_timeouts: BTreeMap<usize, ShortTimeout>,
    /// The simulator's clock time when the plan starts.
    zero: Option<Time>,
    last: Tick,
    /// The first error that no fault can cause, with the label of its check.
    mistake: Option<(&'static str, String)>,
}

/// The timeout of a call that a client has yet to make.
struct ShortTimeout {
    earlier_calls: u64,
    timeout: Duration,
}

#[derive(Clone, Copy)]
enum Topic {
    Client(Host),
    Attempt(usize),
    Turn(usize),
    Call(usize),
    Process(usize),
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
    pub(super) fn of_node(&self, host: Host, release: usize) -> Arc<NodeWitness> {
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

    pub(super) fn note(&self, text: String) {
        let mut testimony = locked(&self.0);
        let now = testimony.tick();
        testimony.history.notes.push((now, text));
    }

    /// Runs a client, and attributes every call made while polling it to that client.
    pub(super) async fn follow<T>(&self, host: Host, client: impl Future<Output = T>) -> T {
        let mut client = pin!(client);
        let number = locked(&self.0).add(Topic::Client(host));
        poll_fn(|context| {
            locked(&self.0).current = Some(number);
            let poll = client.as_mut().poll(context);
            locked(&self.0).current = None;
            poll
        })
        .await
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
        let (caller, host) = testimony.caller();
        let History { requests, turns, .. } = &mut testimony.history;
        if let Caller::Turn(turn) = caller {
            turns[turn].has_requests = true;
        }
        requests.push(RequestRecord {
            began,
            host,
            caller,
            service,
            what,
            arrived: None,
            has_effect: false,
            reply: None,
            ended: None,
        });
        OpenRequest { witness: self, number: requests.len() - 1 }
    }

    /// Notes that the running code has read a fake without a request.
    pub(super) fn note_peek(&self) {
        let testimony = &mut *locked(&self.0);
        if let (Caller::Turn(turn), _) = testimony.caller() {
            testimony.history.turns[turn].has_requests = true;
        }
    }

    pub(super) fn note_arrival(&self, number: usize, has_effect: bool) {
        self.update_request(number, |request, now| {
            request.arrived = Some(now);
            request.has_effect = has_effect;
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

    /// Ends the history, and asks `store` which of its turns have committed.
    pub(super) fn finish(&self, store: &Committed) -> History {
        let mut testimony = locked(&self.0);
        testimony.activities.fill(Topic::Closed);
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

    fn add(&mut self, subject: Topic) -> usize {
        self.activities.push(subject);
        self.activities.len() - 1
    }

    /// Adds a process, with the lineage of the state from which it starts.
    fn add_process(&mut self, mut process: ChildRecord) -> Topic {
        if let Some(state) = &process.state {
            process.lineage = self.lineage_of(process.child, state, None);
        }
        self.history.processes.push(process);
        Topic::Process(self.history.processes.len() - 1)
    }

    fn add_turn(&mut self, turn: TurnRecord) -> Topic {
        let History { turns, processes, .. } = &mut self.history;
        if let Some(child) = processes.iter_mut().rfind(|child| child.id == turn.process) {
            child.lineage.push(turns.len());
        }
        turns.push(turn);
        Topic::Turn(turns.len() - 1)
    }

    /// Returns the caller of the call about to be recorded. If it is a turn, links the call to it.
    fn attribute_next_call(&mut self) -> Caller {
        let (caller, _) = self.caller();
        if let Caller::Turn(turn) = caller {
            self.history.turns[turn].calls.push(self.history.calls.len());
        }
        caller
    }

    /// Returns the current activity, with its machine unless it is a task.
    fn caller(&self) -> (Caller, Option<Host>) {
        let History { turns, attempts, .. } = &self.history;
        match self.current.map(|number| (number, self.activities[number])) {
            Some((number, Topic::Client(host))) => (Caller::Client(number), Some(host)),
            Some((_, Topic::Turn(turn))) => (Caller::Turn(turn), Some(turns[turn].host)),
            Some((_, Topic::Attempt(attempt))) => {
                (Caller::Attempt(attempt), Some(attempts[attempt].host))
            }
            Some(_) | None => (Caller::Task, None),
        }
    }

    /// Returns the turns that have made `state` in a process of `child` other than `not`.
    fn lineage_of(&self, child: (Scope, ChildId), state: &Blob, not: Option<usize>) -> Vec<usize> {
        let hash = hash64(state);
        let processes = self.history.processes.iter().enumerate();
        let mut others =
            processes.rev().filter(|(at, process)| process.child == child && Some(*at) != not);
        let found = others.find_map(|(_, process)| {
            let (_, length) = process.versions.iter().rfind(|(known, _)| *known == hash)?;
            Some(process.lineage[..*length].to_vec())
        });
        found.unwrap_or_default()
    }

    fn handle_state(&mut self, number: usize, state: Option<Blob>) {
        let process = &mut self.history.processes[number];
        let merges = &mut self.history.merges;
        if let Some(merge) = merges.last_mut().filter(|merge| merge.winner == number) {
            merge.result = merge.result.take().or(state.clone());
        }
        process.versions.extend(state.iter().map(|state| (hash64(state), process.lineage.len())));
        process.state = state;
    }

    fn handle_merge(&mut self, at: Tick, winner: usize, loser: Blob) {
        let theirs = self.lineage_of(self.history.processes[winner].child, &loser, Some(winner));
        let process = &mut self.history.processes[winner];
        let ours = process.lineage.clone();
        process.lineage.extend(theirs.iter().filter(|turn| !ours.contains(turn)));
        if let Some(state) = process.state.clone() {
            let sides = [(state, ours), (loser, theirs)];
            self.history.merges.push(MergeRecord { at, winner, sides, result: None });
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
            Activity::Process { id, kind, child, name, args, state } => {
                testimony.add_process(ChildRecord {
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
                    has_ended: false,
                })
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
                testimony.history.calls.push(CallRecord {
                    began,
                    host,
                    caller,
                    to,
                    entity,
                    message,
                    id,
                    is_send,
                    requests: Vec::new(),
                    reply: None,
                    outcome: None,
                });
                Topic::Call(testimony.history.calls.len() - 1)
            }
        };
        testimony.add(subject)
    }

    fn enter(&self, activity: Option<usize>) -> Option<usize> {
        std::mem::replace(&mut locked(&self.witness.0).current, activity)
    }

    fn note(&self, activity: Option<usize>, fact: Fact) {
        let testimony = &mut *locked(&self.witness.0);
        let now = testimony.tick();
        let activity = activity.or(testimony.current);
        let History { turns, calls, processes, attempts, .. } = &mut testimony.history;
        match (activity.map(|number| testimony.activities[number]), fact) {
            (_, Fact::Undecodable(what)) => {
                let reason = format!("{} cannot decode {what}", self.host);
                testimony.mistake.get_or_insert(("\"all values decode\"", reason));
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
            (Some(Topic::Call(call)), Fact::Request(cause)) => calls[call].requests.push(cause),
            (Some(Topic::Call(call)), Fact::Reply(reply)) => calls[call].reply = Some((now, reply)),
            (Some(Topic::Call(call)), Fact::TooEarly(member)) => {
                let reason = format!(
                    "{member} runs a release without the method of this call, so ask \
                     `is_deployed()` first:\n{}",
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
            (Some(Topic::Process(process)), Fact::Ended) => processes[process].has_ended = true,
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
        if let Some(Topic::Turn(turn)) = current.map(|number| activities[number]) {
            history.turns[turn].readings.push(reading);
        }
        reading
    }

    fn read_deployment(&self, is_deployed: bool) -> bool {
        let Testimony { history, activities, current, .. } = &mut *locked(&self.witness.0);
        if let Some(Topic::Turn(turn)) = current.map(|number| activities[number]) {
            history.turns[turn].deployments.push(is_deployed);
        }
        is_deployed
    }
}
