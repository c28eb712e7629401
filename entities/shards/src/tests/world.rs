//! A shell for several machines on one store. It checks the promises in each test.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::time::Duration;

use ordu_core::internal::{Random, decode_state};
use ordu_core::wire::encode;
use ordu_core::{Blob, Name, Time};

use crate::rows::{DEADLINES, STEPS};
use crate::store::{Attempt, CommitId, Failure, Key, Operation, Shard};
use crate::tests::model::{
    Caller, Code, Model, ModelStore, Tokens, Transition, all_of, mirror, pack, stored, tokens_in,
    unpack,
};
use crate::tests::runners::RunnerAttempt;
use crate::tests::stored_calls::{Traffic, entity_of, number_of};
use crate::{
    Action, CallCommand, CallIds, CallRole, CallView, Config, Control, Correction, Delivery,
    EncodedCall, EntityCallId, EntityError, EntityId, Event, EventKind, FeedReply, IncomingRequest,
    Input, JobReport, KindConfig, KindReport, Next, Now, Output, Receiver, Repair, Repeat, Reply,
    Report, Request, Response, Retries, ShardId, Shards, StateChange, Turn, TurnCause, TurnId,
    TurnOutcome, UnknownCause, Work,
};

pub(super) const STORE_ID: u64 = 7;

pub(super) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(super) fn reply(tokens: &[u64]) -> Response {
    Response::Reply(pack(tokens, 0))
}

pub(super) fn keyed(code: &Code, key: impl ToString) -> Action {
    Action::Call { message: encode(code).into(), idempotency_key: Name::new(key.to_string()).ok() }
}

pub(super) fn action(code: &Code) -> Action {
    Action::Call { message: encode(code).into(), idempotency_key: None }
}

pub(super) fn correct(message: Blob) -> Repair {
    Repair::Correct { message, record: Blob::default() }
}

pub(super) fn key_of(call: &CallView) -> u64 {
    call.entity.key.bytes().to_string().parse().unwrap()
}

/// What happens to one attempt. Times are in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fate {
    /// It takes effect after the first time, and its answer takes the second.
    Answer(u64, u64),
    /// It fails after this time, and has no effect.
    Refuse(u64),
    /// It fails at once, and takes effect after this time.
    LoseReply(u64),
    /// It is answered at once, and takes effect again after this time.
    Repeat(u64),
}

pub(super) struct Call {
    pub(super) entity: EntityId,
    pub(super) request: Request,
    method: u16,
    deadline: Time,
    /// How many turns of its entity were durable when it began.
    turns_before: usize,
    /// The messages that a deletion must follow.
    follows: Vec<u64>,
    /// With these, the call repeats itself on random nodes.
    retries: Option<Retries>,
    /// Whether its caller has a result, or has stopped waiting for one.
    is_over: bool,
    /// The node that owes a response.
    pub(super) waits_on: Option<usize>,
    pub(super) response: Option<Response>,
    pub(super) answered_at: u64,
    pub(super) error: Option<EntityError>,
    /// How often its method has begun.
    pub(super) runs: usize,
}

#[allow(clippy::large_enum_variant, reason = "most steps are inputs")]
pub(super) enum Step {
    Input(usize, Input<Model>),
    /// An attempt reaches the store. Its answer takes so long, if it returns.
    Apply(usize, Attempt, Option<u64>),
    EndTurn(usize, TurnId),
    Attempt(usize),
    Hint(Shard, Vec<Key>),
    /// The code of the attempt of a job returns, or is dropped.
    EndAttempt(usize, JobReport),
    Report(usize, JobReport),
    /// An attempt asks for its step with this number.
    AskForResult(usize, u16),
    /// Code kills this node, which then restarts with its shards.
    Kill(usize),
    Restart(usize, Vec<Shard>),
}

pub(super) struct World {
    pub(super) now: Time,
    /// How far the wall clock of each node is ahead.
    pub(super) ahead: Vec<Duration>,
    pub(super) random: Random,
    pub(super) config: Config,
    machines: Vec<Shards<Model>>,
    /// The member that each node is.
    pub(super) members: Vec<u64>,
    shard_count: u32,
    owned: BTreeMap<(usize, Shard), ShardId>,
    steps: BTreeMap<(Time, u64), Step>,
    last_number: u64,
    running: BTreeMap<(usize, TurnId), Turn<Model>>,
    /// The turns that have ended, by their node and their number.
    ended: BTreeMap<(usize, u64), Transition>,
    /// The ids of each calling node, and the node that makes the next calls.
    pub(super) call_ids: BTreeMap<u64, CallIds>,
    pub(super) origin: u64,
    pub(super) store: ModelStore,
    /// The highest commit that any node has seen. After a loss, each request names it.
    pub(super) seen: BTreeMap<Shard, CommitId>,
    /// How often code has killed its process.
    pub(super) kills: usize,
    pub(super) fate: Box<dyn FnMut(&Operation) -> Fate>,
    /// Returns the delay of each copy of a hint to another node.
    pub(super) hint_delays: Box<dyn FnMut() -> Vec<u64>>,
    /// Whether code with [`Do::Break`](super::model::Do::Break) fails.
    pub(super) is_broken: bool,
    pub(super) refuses_jobs: bool,
    /// Whether some answers to the reports of jobs get lost.
    pub(super) loses_verdicts: bool,
    pub(super) start_hook: Code,
    pub(super) stop_hook: Code,
    /// The node that gets the next calls, and whose machine a test sees.
    pub(super) node: usize,
    /// The kind that the next calls address, and their timeout in milliseconds.
    pub(super) kind: usize,
    pub(super) timeout: u64,
    /// How long an effect or a later reply takes.
    pub(super) send_ms: u64,
    pub(super) calls: Vec<Call>,
    pub(super) events: Vec<Event>,
    /// Each with its time in milliseconds.
    pub(super) operations: Vec<(u64, Operation)>,
    pub(super) sent: Vec<Tokens>,
    /// Each turn that has begun for a message, with its time in milliseconds.
    pub(super) deliveries: Vec<(u64, EntityId, Delivery)>,
    /// The cause of each such turn, if its kind keeps a history.
    pub(super) causes: Vec<TurnCause>,
    pub(super) attempts: Vec<RunnerAttempt>,
    /// The values and the effects that have not been dropped or sent.
    pub(super) alive: usize,
}

pub(super) fn config(kinds: usize) -> Config {
    let kinds = (0..kinds).map(|kind| KindConfig::new(format!("k{kind}"), pack(&[], 0)));
    Config { reports_steps: true, ..Config::new(kinds.collect()) }
}

impl World {
    /// One node with one open shard.
    pub(super) fn simple() -> Self {
        Self::with(|_| ())
    }

    pub(super) fn with(change: impl FnOnce(&mut Config)) -> Self {
        let mut config = config(1);
        change(&mut config);
        Self::new(&config, 1, 1)
    }

    /// The first node owns all shards.
    pub(super) fn new(config: &Config, nodes: usize, shard_count: u32) -> Self {
        let start = Now::new(Duration::ZERO, Duration::ZERO);
        let mut world = Self {
            now: Time::ZERO,
            ahead: vec![Duration::ZERO; nodes],
            random: Random::new(0),
            machines: (0..nodes)
                .map(|node| Shards::new(config.clone(), node as u64, start))
                .collect(),
            config: config.clone(),
            members: Vec::from_iter((0..nodes as u64).map(|node| u64::MAX - node)),
            shard_count,
            owned: BTreeMap::new(),
            steps: BTreeMap::new(),
            last_number: 0,
            running: BTreeMap::new(),
            ended: BTreeMap::new(),
            call_ids: BTreeMap::new(),
            origin: 1,
            store: ModelStore::default(),
            seen: BTreeMap::new(),
            kills: 0,
            fate: Box::new(|_| Fate::Answer(0, 0)),
            hint_delays: Box::new(|| vec![0]),
            is_broken: false,
            refuses_jobs: false,
            loses_verdicts: false,
            node: 0,
            deliveries: Vec::new(),
            causes: Vec::new(),
            attempts: Vec::new(),
            start_hook: Code::default(),
            stop_hook: Code::default(),
            kind: 0,
            timeout: 8_000,
            send_ms: 0,
            calls: Vec::new(),
            events: Vec::new(),
            operations: Vec::new(),
            sent: Vec::new(),
            alive: 0,
        };
        world.announce_members();
        for kind in &config.kinds {
            for number in 0..shard_count {
                world.own(0, &Shard::new(&kind.name, number, shard_count));
            }
        }
        world.pass(0);
        world
    }

    pub(super) fn millis(&self) -> u64 {
        self.now.as_micros() / 1_000
    }

    pub(super) fn clock(&self, node: usize) -> Now {
        Now::new(ms(self.millis()), ms(self.millis()) + self.ahead[node])
    }

    pub(super) fn set_fate(&mut self, fate: Fate) {
        self.fate = Box::new(move |_| fate);
    }

    pub(super) fn entity(&self, key: u64) -> EntityId {
        let key = Key::new(key.to_string());
        entity_of(&format!("k{}", self.kind), &key, self.shard_count)
    }

    /// Returns the shard of the entity 0.
    pub(super) fn shard(&self) -> Shard {
        self.entity(0).shard
    }

    pub(super) fn tokens(&self, key: u64) -> Tokens {
        self.store.tokens(&self.entity(key))
    }

    pub(super) fn report(&self) -> Report {
        self.machine().report(self.clock(self.node))
    }

    pub(super) fn kind_report(&self) -> KindReport {
        self.machine().report_kinds(self.clock(self.node)).remove(0)
    }

    pub(super) fn queued(&self) -> usize {
        self.machine().mailboxes(self.now).map(|view| view.length).sum()
    }

    pub(super) fn machine(&self) -> &Shards<Model> {
        &self.machines[self.node]
    }

    /// Returns the time of each such event, in milliseconds.
    pub(super) fn times(&self, select: impl Fn(&EventKind) -> bool) -> Vec<u64> {
        let events = self.events.iter().filter(|event| select(&event.kind));
        events.map(|event| event.at.as_micros() / 1_000).collect()
    }

    pub(super) fn times_of(&self, kind: &EventKind) -> Vec<u64> {
        self.times(|other| other == kind)
    }

    pub(super) fn own(&mut self, node: usize, shard: &Shard) {
        self.take_over(node, shard, false);
    }

    fn take_over(&mut self, node: usize, shard: &Shard, is_planned_move: bool) {
        let id = ShardId(self.next_number());
        self.owned.insert((node, shard.clone()), id);
        self.input(
            node,
            Input::Own { id, shard: shard.clone(), store_id: STORE_ID, is_planned_move },
        );
    }

    pub(super) fn release(&mut self, node: usize, shard: &Shard, grace: u64) {
        if let Some(&id) = self.owned.get(&(node, shard.clone())) {
            self.input(node, Input::Release { id, grace: ms(grace) });
        }
    }

    /// Gives a shard to `node` in an orderly way. That node gets the next calls.
    pub(super) fn move_to(&mut self, node: usize, shard: &Shard) {
        for (owner, _) in self.owners(shard) {
            self.release(owner, shard, 5_000);
        }
        while !self.owners(shard).is_empty() {
            self.pass(1);
        }
        self.take_over(node, shard, true);
        self.node = node;
        self.pass(0);
    }

    pub(super) fn owners(&self, shard: &Shard) -> Vec<(usize, ShardId)> {
        let owned = self.owned.iter().filter(|((_, owned), _)| owned == shard);
        owned.map(|((node, _), id)| (*node, *id)).collect()
    }

    /// Replaces a node by a new member without shards. No node knows that yet. The operations of
    /// the old one can still reach the store.
    pub(super) fn crash(&mut self, node: usize) {
        self.input(node, Input::Stop);
        for attempt in self.attempts.iter_mut().filter(|attempt| attempt.node == node) {
            attempt.is_over = true;
        }
        self.steps.retain(|_, step| match step {
            Step::Input(owner, _) | Step::EndTurn(owner, _) | Step::Kill(owner) => *owner != node,
            Step::Apply(owner, _, way_back) => {
                way_back.take_if(|_| *owner == node);
                true
            }
            Step::Attempt(_)
            | Step::Hint(..)
            | Step::EndAttempt(..)
            | Step::Report(..)
            | Step::AskForResult(..)
            | Step::Restart(..) => true,
        });
        self.running.retain(|(owner, _), turn| {
            self.alive -= usize::from(*owner == node && turn.value.is_some());
            *owner != node
        });
        self.members[node] = self.next_number();
        // The same seed again must do no harm.
        self.machines[node] = Shards::new(self.config.clone(), node as u64, self.clock(node));
    }

    /// Tells each owner of the entity `key` to read.
    pub(super) fn hint(&mut self, key: u64) {
        let EntityId { key, shard } = self.entity(key);
        self.schedule(0, Step::Hint(shard, vec![key]));
    }

    /// Waits until all stored calls but repeating timers have ended, and have left nothing behind.
    #[track_caller]
    pub(super) fn settle(&mut self) {
        self.settle_with(|_| ());
    }

    /// Like [`Self::settle`], with an operator who keeps looking.
    #[track_caller]
    pub(super) fn settle_with(&mut self, operator: fn(&mut Self)) {
        let end = self.millis() + 300_000;
        self.pass(0);
        loop {
            let open = self.store.calls.unsettled();
            let row = self.store.views().find(|view| view.repeat == Repeat::Never);
            if open.is_none()
                && row.is_none()
                && self.machines.iter().all(|machine| machine.attempts() == 0)
            {
                break;
            }
            assert!(self.millis() < end, "call {open:?} and row {row:?} remain");
            operator(self);
            self.pass(250);
        }
        assert!(self.store.due.keys().all(|(_, row)| row[0] != DEADLINES), "a deadline remains");
        assert!(self.store.rows.keys().all(|(_, row)| row[0] != STEPS), "a step remains");
    }

    /// Returns the first stored call with this role.
    #[track_caller]
    pub(super) fn view(&self, role: CallRole) -> CallView {
        self.store.views().find(|view| view.role == role).unwrap()
    }

    pub(super) fn repair(&mut self, call: &CallView, repair: Repair) -> Response {
        self.ask(key_of(call), Action::Repair(call.id.clone(), repair))
    }

    /// Passes `control` to an owner of the shard of the entity `key`, and returns its call.
    pub(super) fn begin_control(&mut self, key: u64, control: Control) -> usize {
        let call = self.prepare(key, Action::Exists, 0);
        let (node, id) = self.owners(&self.entity(key).shard).pop().unwrap_or((0, ShardId(0)));
        self.calls[call].waits_on = Some(node);
        let deadline = self.calls[call].deadline;
        self.input(node, Input::Control { id, control, caller: Caller::Call(call), deadline });
        call
    }

    pub(super) fn control(&mut self, control: Control) -> Response {
        let call = self.begin_control(0, control);
        self.wait(call)
    }

    /// Returns the key and the size of each row that the operations have written or removed.
    pub(super) fn writes(&self) -> Vec<(Blob, usize)> {
        let mut writes = Vec::new();
        for (_, operation) in &self.operations {
            let Operation::Commit(commits) = operation else { continue };
            for (id, row) in commits.iter().flat_map(|commit| &commit.writes) {
                writes.push((id.row.clone(), row.as_ref().map_or(0, |row| row.bytes.len())));
            }
        }
        writes
    }

    /// Crashes the first node, and gives it the shard of the entity 0 again.
    pub(super) fn restart(&mut self) {
        self.crash(0);
        self.announce_members();
        self.own(0, &self.shard());
    }

    /// Returns the request that stores a message from outside.
    pub(super) fn sending(&mut self, code: &Code, key: Option<&str>) -> Action {
        let mut call = stored(code);
        let number = self.give_number(&mut call);
        self.store.calls.from_outside.insert(number);
        Action::Send { call, idempotency_key: key.map(|key| Name::new(key.to_string()).unwrap()) }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn give_number(&mut self, call: &mut EncodedCall) -> u64 {
        self.store.calls.last_number += 1;
        let number = self.store.calls.last_number;
        call.method = number.to_string();
        number
    }

    /// Returns the index of a new call, which has no attempt yet.
    pub(super) fn prepare(&mut self, key: u64, action: Action, method: u16) -> usize {
        let entity = self.entity(key);
        let wall = self.clock(0).wall();
        let id =
            self.call_ids.entry(self.origin).or_default().open(self.origin, &entity.key, wall, 0);
        let key = Name::new(key.to_string()).unwrap();
        if let Action::Repair(id, repair) = &action {
            self.store.calls.allow_repair(&entity, &CallView::row_of(id), repair);
        }
        let follows =
            if action == Action::Delete { self.store.calls.inbox_of(&entity) } else { Vec::new() };
        self.calls.push(Call {
            request: Request {
                store_id: Some(STORE_ID),
                key,
                id,
                action,
                attempt: None,
                seen: CommitId::default(),
                max_staleness_ms: 0,
                by: None,
            },
            method,
            deadline: self.now + ms(self.timeout),
            turns_before: self.store.history(&entity).len(),
            entity,
            follows,
            retries: None,
            is_over: false,
            waits_on: None,
            response: None,
            answered_at: 0,
            error: None,
            runs: 0,
        });
        self.calls.len() - 1
    }

    /// Makes one attempt. Code of each duration counts as a method of its own.
    pub(super) fn begin(&mut self, key: u64, code: &Code) -> usize {
        let call = self.prepare(key, action(code), code.takes_ms as u16);
        self.attempt(self.node, call);
        call
    }

    pub(super) fn begin_with_retries(&mut self, key: u64, action: Action) {
        let index = self.prepare(key, action, 0);
        let call = &mut self.calls[index];
        let key = call.request.key.clone();
        call.retries = Some(Retries::new("k0".into(), key, self.now, call.deadline, 0));
        self.schedule(0, Step::Attempt(index));
    }

    /// Like [`Self::begin_with_retries`], for a call that waits for rows. Such a call has no id.
    pub(super) fn follow_with_retries(&mut self, key: u64, action: Action) {
        self.begin_with_retries(key, action);
        let call = self.calls.last_mut().unwrap();
        self.call_ids.entry(self.origin).or_default().close(&call.entity.key, call.request.id);
        call.request.id = EntityCallId::SUBSCRIBER;
    }

    /// Stops waiting for a call. The shard is not told, so a turn for it runs on, and an attempt
    /// that is already scheduled still arrives, like a request that the network has delayed.
    pub(super) fn give_up(&mut self, index: usize) {
        let call = &mut self.calls[index];
        if !call.is_over {
            call.is_over = true;
            call.error = Some(UnknownCause::Interrupted.into());
            let id = call.request.id;
            self.call_ids.entry(id.origin).or_default().close(&call.entity.key, id);
        }
    }

    pub(super) fn call(&mut self, key: u64, code: &Code) -> Response {
        let call = self.begin(key, code);
        self.wait(call)
    }

    pub(super) fn ask(&mut self, key: u64, action: Action) -> Response {
        let call = self.prepare(key, action, 0);
        self.repeat(call)
    }

    /// Sends the request of `call` with a new deadline, and waits for the response.
    pub(super) fn repeat(&mut self, call: usize) -> Response {
        self.calls[call].deadline = self.now + ms(self.timeout);
        self.attempt(self.node, call);
        self.wait(call)
    }

    pub(super) fn wait(&mut self, call: usize) -> Response {
        let end = self.now + ms(100_000);
        while self.calls[call].waits_on.is_some() {
            assert!(self.step(end), "call {call} gets no response");
        }
        self.pass(0);
        self.calls[call].response.clone().unwrap()
    }

    pub(super) fn attempt(&mut self, node: usize, caller: usize) {
        let call = &mut self.calls[caller];
        call.waits_on = Some(node);
        let id = self.owned.get(&(node, call.entity.shard.clone())).copied().unwrap_or(ShardId(0));
        let Call { method, deadline, .. } = *call;
        // A commit of a later epoch would spare a fenced owner its other checks.
        let names_commit = self.store.has_gone_back || call.retries.is_some() && caller % 4 == 1;
        let seen = self.seen.get(&call.entity.shard).filter(|_| names_commit);
        let seen = seen.copied().unwrap_or_default();
        let request = Request { seen, ..call.request.clone() };
        let caller = Caller::Call(caller);
        let arrival = IncomingRequest {
            request,
            method,
            fingerprint: None,
            at: self.now,
            deadline,
            caller,
            context: (),
        };
        self.input(node, Input::Request(id, arrival));
    }

    pub(super) fn pass(&mut self, millis: u64) {
        let end = self.now + ms(millis);
        while self.step(end) {}
        self.now = end;
    }

    /// Does the next thing, unless that is after `end`.
    fn step(&mut self, end: Time) -> bool {
        let next = self.steps.keys().next().map(|(at, _)| *at);
        if next != Some(self.now)
            && let Some(node) = self.machines.iter().position(Shards::needs_flush)
        {
            self.input(node, Input::Flush);
            assert!(!self.machines[node].needs_flush());
            return true;
        }
        let (tick, node) = self.machines.iter().map(Shards::poll_timeout).zip(0..).min().unwrap();
        let tick = Time::from_millis(tick.as_micros().div_ceil(1_000));
        let at = next.unwrap_or(tick).min(tick).max(self.now);
        if end < at {
            return false;
        }
        self.now = at;
        if next != Some(at) {
            self.input(node, Input::Tick);
            assert!(at < self.machines[node].poll_timeout(), "the machine spins");
            return true;
        }
        match self.steps.pop_first().unwrap().1 {
            Step::Input(node, input) => self.input(node, input),
            Step::Apply(node, attempt, way_back) => {
                let result = Ok(self.store.apply(&attempt.operation));
                if let Some(delay) = way_back {
                    let input = Input::Stored { attempt: attempt.id, result };
                    self.schedule(delay, Step::Input(node, input));
                }
            }
            Step::EndTurn(node, turn) => self.end_turn(node, turn),
            Step::Attempt(call) => {
                let node = self.route(call);
                self.attempt(node, call);
            }
            Step::Hint(shard, keys) => {
                for (node, id) in self.owners(&shard) {
                    self.input(node, Input::Hint(id, keys.clone()));
                }
            }
            Step::EndAttempt(attempt, report) => self.end_attempt(attempt, report),
            Step::AskForResult(attempt, number) => self.send_step(attempt, number),
            Step::Report(attempt, report) => self.send_report(attempt, report),
            Step::Kill(node) => {
                let owned = self.owned.keys().filter(|(owner, _)| *owner == node);
                let shards = owned.map(|(_, shard)| shard.clone()).collect();
                self.kills += 1;
                self.crash(node);
                self.schedule(100, Step::Restart(node, shards));
            }
            Step::Restart(node, shards) => {
                self.announce_members();
                shards.iter().for_each(|shard| self.own(node, shard));
            }
        }
        true
    }

    /// Draws the node for an attempt. Callers often know an owner, but their view can be stale.
    fn route(&mut self, call: usize) -> usize {
        let owners = self.owners(&self.calls[call].entity.shard);
        if owners.is_empty() || self.random.below(2) == 0 {
            return self.random.below(self.machines.len() as u64) as usize;
        }
        owners[self.random.below(owners.len() as u64) as usize].0
    }

    pub(super) fn schedule(&mut self, delay: u64, step: Step) {
        self.last_number += 1;
        assert!(self.last_number < 200_000, "the run has no end");
        self.steps.insert((self.now + ms(delay), self.last_number), step);
    }

    fn until(&self, at: Time) -> u64 {
        at.since(self.now).as_micros().div_ceil(1_000) as u64
    }

    pub(super) fn input(&mut self, node: usize, input: Input<Model>) {
        let now = self.clock(node);
        self.machines[node].handle(now, input);
        while let Some(output) = self.machines[node].poll_output() {
            self.carry_out(node, output);
        }
    }

    fn carry_out(&mut self, node: usize, output: Output<Model>) {
        match output {
            Output::Run(turn) => {
                let id = turn.id;
                if let Some(call) = self.call_of(&turn.work) {
                    self.calls[call].runs += 1;
                }
                if let Work::Message(delivery) = &turn.work {
                    self.deliveries.push((self.millis(), turn.entity.clone(), *delivery.clone()));
                    self.causes.extend(turn.cause.as_deref().cloned());
                }
                if self.is_broken && self.code_of(&turn.work).kills() {
                    self.schedule(0, Step::Kill(node));
                } else if self.code_of(&turn.work).reads() {
                    let rows = all_of(mirror(turn.generation).rows());
                    self.schedule(0, Step::Input(node, Input::Read { turn: id, number: 7, rows }));
                    self.schedule(self.until(turn.deadline), Step::EndTurn(node, id));
                } else if self.code_of(&turn.work).calls() {
                    self.schedule(0, Step::Input(node, Input::AskToCall(id)));
                    self.schedule(self.until(turn.deadline), Step::EndTurn(node, id));
                } else {
                    let takes = self.code_of(&turn.work).takes_ms.min(self.until(turn.deadline));
                    self.schedule(takes, Step::EndTurn(node, id));
                }
                self.running.insert((node, id), turn);
            }
            Output::CallsAllowed(id) => {
                let Some(turn) = self.running.get(&(node, id)) else { return };
                let tokens = unpack(turn.state.as_ref());
                assert!(self.store.has_had(&turn.entity, 0, &tokens), "a call reveals {tokens:?}");
                self.schedule(0, Step::EndTurn(node, id));
            }
            Output::Rows { turn: id, number, rows } => {
                let turn = &self.running[&(node, id)];
                assert_eq!((number, rows.rest), (7, None));
                assert_eq!(tokens_in(&rows.found), unpack(turn.state.as_ref()), "a read differs");
                self.schedule(0, Step::EndTurn(node, id));
            }
            Output::AwaitReply(turn) => {
                let Transition { entity, after, .. } = &self.ended[&(node, turn.number)];
                assert!(self.store.has_had(entity, 0, after), "a task reveals {after:?}");
                let reply = Ok(pack(after, 0));
                self.schedule(self.send_ms, Step::Input(node, Input::Replied { turn, reply }));
            }
            // Like a turn that blocks its thread, a cancelled turn still reports its end.
            Output::Cancel(_) => (),
            Output::Respond(Caller::Call(call), response) => self.respond(node, call, response),
            Output::Respond(Caller::Step { attempt, number }, response) => {
                self.handle_step_response(attempt, number, &response)
            }
            Output::Respond(Caller::Report { attempt, is_last }, response) => {
                self.handle_verdict(attempt, is_last, &response);
            }
            Output::Hint(shard, keys) => {
                for delay in (self.hint_delays)() {
                    self.schedule(delay, Step::Hint(shard.clone(), keys.clone()));
                }
            }
            Output::Confirmed(shard, commit) => self.note_commit(shard, commit),
            Output::Job(id, step) => self.carry_out_job(node, id, step),
            Output::Send(entity, tokens) => {
                assert!(self.store.has_had(&entity, 0, &tokens), "a send reveals {tokens:?}");
                self.alive -= 1;
                self.sent.push(tokens);
                self.schedule(self.send_ms, Step::Input(node, Input::Sent(entity, Receiver(0))));
            }
            Output::Store(attempt) => self.call_store(node, attempt),
            Output::DropValue(_) | Output::DropEffect(_) => self.alive -= 1,
            Output::Released(id) => self.owned.retain(|_, owned| *owned != id),
            Output::Event(event) => {
                assert!(
                    event.kind != EventKind::Halted || self.store.has_gone_back,
                    "a false alarm"
                );
                self.note_staging(node, &event);
                self.events.push(*event);
            }
        }
    }

    fn note_commit(&mut self, shard: Shard, commit: CommitId) {
        let seen = self.seen.entry(shard).or_default();
        *seen = commit.max(*seen);
    }

    fn code_of(&self, work: &Work) -> Code {
        match work {
            Work::Start => self.start_hook.clone(),
            Work::Stop => self.stop_hook.clone(),
            Work::Call { message, .. } => decode_state(message).unwrap(),
            Work::Timer(timer, _) => decode_state(&timer.call.message).unwrap(),
            Work::Message(delivery) => decode_state(&delivery.call.message).unwrap(),
            Work::Edit(edit) => decode_state(edit).unwrap(),
        }
    }

    fn call_of(&self, work: &Work) -> Option<usize> {
        let Work::Call { id, .. } = work else { return None };
        self.calls.iter().rposition(|call| call.request.id == *id)
    }

    fn end_turn(&mut self, node: usize, id: TurnId) {
        let Some(turn) = self.running.remove(&(node, id)) else { return };
        let Turn { entity, work, value, state, generation, feeds, deadline, .. } = turn;
        let before = unpack(state.as_ref());
        match work {
            Work::Start => assert_eq!(value, None),
            Work::Edit(_) if value.is_none() => (),
            Work::Call { .. } | Work::Timer(..) | Work::Message(_) | Work::Stop | Work::Edit(_) => {
                assert_eq!(value.as_ref(), Some(&before), "the value differs from its record");
            }
        }
        self.alive += usize::from(work == Work::Start);
        let mut after = before.clone();
        let code = self.code_of(&work);
        let wall = self.clock(node).wall();
        let mut outcome = code.run(generation, wall, &mut after, self.is_broken);
        if let TurnOutcome::Finished(finished) = &mut outcome {
            let padding = finished.rows.writes.iter().flat_map(|(_, row)| row).map(|row| row.len());
            let padding = padding.max().filter(|bytes| 1_000 < *bytes).unwrap_or(0);
            finished.feeds = super::model::feed_updates(&feeds, &before, &after, padding);
        }
        if deadline <= self.now {
            outcome = TurnOutcome::TimedOut;
        }
        let mut traffic = self.number_calls(&mut outcome);
        match &work {
            Work::Message(delivery) => traffic.handled = Some(*delivery.clone()),
            Work::Timer(timer, at) => traffic.fired = Some((*timer.clone(), *at)),
            Work::Start => traffic.woken_at = Some(wall),
            Work::Call { .. } | Work::Stop | Work::Edit(_) => (),
        }
        if let TurnOutcome::Finished(finished) = &outcome {
            self.alive += finished.effects.len();
        }
        let value = (value.is_some() || work == Work::Start).then(|| after.clone());
        if traffic.has_erred {
            after.clone_from(&before);
        }
        let transition =
            Transition { entity, call: self.call_of(&work), before: Some(before), after, traffic };
        self.ended.insert((node, id.number), transition);
        self.input(node, Input::TurnEnded { turn: id, value, outcome });
    }

    fn number_calls(&mut self, outcome: &mut TurnOutcome<Model>) -> Traffic {
        if let TurnOutcome::Erred { reply, .. } = outcome {
            return Traffic { reply: reply.clone(), has_erred: true, ..Traffic::default() };
        }
        let TurnOutcome::Finished(finished) = outcome else { return Traffic::default() };
        for order in &mut finished.commands {
            match order {
                CallCommand::Send(message) => {
                    self.give_number(&mut message.call);
                    if let Some(reply_to) = &mut message.reply_to {
                        self.give_number(reply_to);
                    }
                }
                CallCommand::StartJob(job) => {
                    self.give_number(&mut job.call);
                    if let Some(reply_to) = &mut job.reply_to {
                        reply_to.method.clone_from(&job.call.method);
                    }
                }
                CallCommand::SetTimer(_)
                | CallCommand::CancelTimer(_)
                | CallCommand::CancelJob(_) => (),
            }
        }
        let reply =
            if let Reply::Now(reply) = &finished.reply { reply.clone() } else { Blob::default() };
        let deletes = finished.change == StateChange::Delete;
        Traffic { reply, commands: finished.commands.clone(), deletes, ..Traffic::default() }
    }

    fn note_staging(&mut self, node: usize, event: &Event) {
        let mut stage = |epoch, sequence, turn| {
            self.store.staged.entry((event.shard.clone(), epoch, sequence)).or_default().push(turn);
        };
        if let EventKind::TurnStaged { turn, epoch, sequence, .. } = event.kind {
            stage(epoch, sequence, self.ended[&(node, turn)].clone());
        }
        if let EventKind::DeletionStaged { call: id, epoch, sequence } = event.kind {
            let call = self.calls.iter().rposition(|call| call.request.id == id);
            let entity = self.calls[call.unwrap()].entity.clone();
            let follows = self.calls[call.unwrap()].follows.clone();
            let traffic = Traffic { deletes: true, follows, ..Traffic::default() };
            let deletion = Transition { entity, call, before: None, after: Vec::new(), traffic };
            stage(epoch, sequence, deletion);
        }
    }

    fn call_store(&mut self, node: usize, attempt: Attempt) {
        self.operations.push((self.millis(), attempt.operation.clone()));
        let timeout = self.until(attempt.deadline);
        let id = attempt.id;
        let failed =
            |failure| Step::Input(node, Input::Stored { attempt: id, result: Err(failure) });
        match (self.fate)(&attempt.operation) {
            Fate::Answer(there, back) if timeout < there + back => {
                self.schedule(there, Step::Apply(node, attempt, None));
                self.schedule(timeout, failed(Failure::TimedOut));
            }
            Fate::Answer(there, back) => {
                self.schedule(there, Step::Apply(node, attempt, Some(back)))
            }
            Fate::Refuse(delay) => self.schedule(delay, failed(Failure::Error("refused".into()))),
            Fate::LoseReply(delay) => {
                self.schedule(delay, Step::Apply(node, attempt, None));
                self.schedule(0, failed(Failure::Error("lost".into())));
            }
            Fate::Repeat(delay) => {
                self.schedule(0, Step::Apply(node, attempt.clone(), Some(0)));
                self.schedule(delay, Step::Apply(node, attempt, None));
            }
        }
    }

    fn respond(&mut self, node: usize, index: usize, response: Response) {
        let answered_at = self.millis();
        let wall = self.clock(0).wall();
        let call = &mut self.calls[index];
        assert_eq!(call.waits_on.take(), Some(node), "a request gets one response");
        call.response = Some(response.clone());
        call.answered_at = answered_at;
        if let (Action::Send { call, idempotency_key: None }, Response::Reply(_)) =
            (&call.request.action, &response)
        {
            assert!(self.store.calls.is_stored(number_of(call)), "message {index} is not durable");
        }
        let origin = call.request.id.origin;
        let call_ids = self.call_ids.entry(origin).or_default();
        let Some(retries) = &mut call.retries else {
            return call_ids.close(&call.entity.key, call.request.id);
        };
        let has_key = matches!(call.request.action, Action::Call { idempotency_key: Some(_), .. });
        if let Response::Reply(reply) = &response
            && !matches!(call.request.action, Action::Send { .. } | Action::Poll(_))
        {
            // A key can stand for an earlier call.
            let turns_before = if has_key { 0 } else { call.turns_before };
            let tokens = if call.request.id == EntityCallId::SUBSCRIBER {
                unpack(Some(&FeedReply::decode(reply).unwrap().head))
            } else {
                unpack(Some(reply))
            };
            let is_current = self.store.has_had(&call.entity, turns_before, &tokens);
            assert!(is_current, "call {index} gets {tokens:?}, which is stale or not durable");
        }
        if call.is_over {
            return;
        }
        // The network loses some responses.
        let response = if self.random.below(8) == 0 { Response::Interrupted } else { response };
        let next = retries.handle(self.now, Ok(response));
        if !matches!(next, Next::Retry { correction: None, .. }) {
            call_ids.close(&call.entity.key, call.request.id);
        }
        call.is_over = !matches!(next, Next::Retry { .. });
        match next {
            Next::Reply(_) | Next::Exists(_) => (),
            Next::Fail(error) => call.error = Some(error),
            Next::Retry { at, correction } => {
                if let Some(Correction::Renumber(min)) = correction {
                    call.request.id = call_ids.open(origin, &call.entity.key, wall, min);
                }
                self.schedule(self.until(at), Step::Attempt(index));
            }
        }
    }
}
