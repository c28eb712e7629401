//! Passes inputs to the shard machine and executes its outputs. All decisions are the machine's.
//!
//! The task that has an input runs the machine itself, unless that is [busy](combiner). It then
//! carries out the outputs without the lock, because they run user code.

mod combiner;
mod events;
mod job_task;
pub(super) mod partitions;
mod store_workers;
#[cfg(test)]
mod tests;
mod turn_facts;
mod turn_task;

use std::any::Any;
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu_core::internal::{Map, Set};
use ordu_core::{Blob, Name, StartReason, Time};
use ordu_shards::store::{Attempt, Key, Shard};
use ordu_shards::{
    AttemptId, Config, EntityId, EntityStatus, Event, EventKind, Input, JobAttempt, JobCommand,
    Now, Output, Receiver, Report, Response, ShardId, Shards, TurnId,
};
use smallvec::SmallVec;
use tokio::select;
use tokio::sync::{Notify, SetOnce};

use crate::engine::mail::Mail;
use crate::engine::view::is_hung;
use crate::entity::call::shard;
use crate::entity::cluster::placement::members_at_work;
use crate::entity::driver::combiner::{InputQueue, combine};
use crate::entity::driver::job_task::{JobSignals, JobTask};
use crate::entity::driver::store_workers::StoreWorkers;
use crate::entity::driver::turn_facts::EndingTurns;
use crate::entity::driver::turn_task::{TurnSignals, TurnTask};
use crate::entity::execution::kind::EntityKind;
use crate::entity::execution::turn::NodeShell;
use crate::entity::node_state::LocalShards;
use crate::entity::protocol::ShardCaller;
use crate::entity::store::Store;
use crate::entity::store_calls;
use crate::instance::gate::Effect;
use crate::links::open_calls::FollowUp;
use crate::node::Node;
use crate::node::local::LocalProcess;
use crate::telemetry::drops::Dropped;
use crate::telemetry::entity_reports::KindStats;
use crate::telemetry::observer::{Activity, TurnSeed, Work};
use crate::telemetry::queues::{QueueView, Queues};
use crate::util::locks::lock;
use crate::util::panics::{catch, catch_future, discard};

/// The minimum interval at which ticks update the machine's list of members.
const MEMBERS_PERIOD: Duration = Duration::from_millis(250);

pub(super) struct ShardDriver {
    node: Node,
    store: Arc<dyn Store>,
    kinds: Vec<Arc<EntityKind>>,
    state: Mutex<DriverState>,
    inputs: Mutex<InputQueue<Input<NodeShell>>>,
    /// Wakes [`ShardDriver::run`].
    has_work: Notify,
    store_workers: Mutex<StoreWorkers<Attempt>>,
    /// Wakes an idle store worker.
    has_store_work: Notify,
    /// Whether the machine was last told that the store is full.
    is_store_full: AtomicBool,
    /// The store's delay at its last answer, and how long the last turn has waited for a thread.
    store_delay: LatestDelay,
    turn_delay: LatestDelay,
    ending_turns: EndingTurns,
    /// When a leave drops the jobs that still run.
    jobs_end: SetOnce<Time>,
}

struct DriverState {
    /// `None` after a panic.
    machine: Option<Shards<NodeShell>>,
    shards: Map<ShardId, Arc<ShardProcess>>,
    releasing: Set<ShardId>,
    /// The shards with a process that was dropped before their release.
    orphans: Vec<ShardId>,
    turns: Map<TurnId, Arc<TurnSignals>>,
    jobs: Map<AttemptId, Arc<JobSignals>>,
    /// The sender and the receiver of each effect that is being carried out.
    sending: Set<(EntityId, Receiver)>,
    /// The commits in flight, by their attempts. A leave waits for the effects of their turns.
    commits: Map<u64, FollowUp>,
    /// When [`ShardDriver::run`] wakes; `None` while it is awake.
    wakes_at: Option<Time>,
}

/// A measured time in microseconds, which tasks share without a lock.
#[derive(Default)]
struct LatestDelay(AtomicU64);

impl LatestDelay {
    fn get(&self) -> Duration {
        Duration::from_micros(self.0.load(Ordering::Relaxed))
    }

    fn set(&self, delay: Duration) {
        self.0.store(delay.as_micros() as u64, Ordering::Relaxed);
    }
}

/// The child that stands for a shard in the cluster.
struct ShardProcess {
    shard: Shard,
    local: LocalProcess,
    kind: Arc<EntityKind>,
    released: SetOnce<()>,
}

/// Keeps a shard on this node. Its drop releases the shard without a grace.
pub(super) struct Ownership {
    driver: Arc<ShardDriver>,
    id: ShardId,
    process: Arc<ShardProcess>,
}

/// An output, with what it needs from the tables of the driver.
enum ResolvedOutput {
    Run(TurnTask),
    Job(JobTask),
    Released(Arc<ShardProcess>),
    /// The effects of a commit have begun, so the commit itself no longer delays a leave.
    Settled(FollowUp),
    Plain(Output<NodeShell>),
}

/// Each input of a lone call causes at most two outputs.
type PendingOutputs = SmallVec<ResolvedOutput, 2>;

impl ShardDriver {
    pub(super) fn new(
        node: &Node,
        store: Arc<dyn Store>,
        kinds: &[Arc<EntityKind>],
        mut config: Config,
    ) -> Arc<Self> {
        config.reports_steps = node.observer().is_some();
        let mut seed = [0; 8];
        node.runtime().fill_random(&mut seed);
        let state = DriverState {
            machine: Some(Shards::new(config, u64::from_le_bytes(seed), read_clocks(node))),
            shards: Map::new(),
            releasing: Set::new(),
            orphans: Vec::new(),
            turns: Map::new(),
            jobs: Map::new(),
            sending: Set::new(),
            commits: Map::new(),
            wakes_at: None,
        };
        Arc::new(Self {
            node: node.clone(),
            store,
            kinds: kinds.to_vec(),
            state: Mutex::new(state),
            inputs: Mutex::default(),
            has_work: Notify::new(),
            has_store_work: Notify::new(),
            is_store_full: AtomicBool::new(false),
            store_delay: LatestDelay::default(),
            turn_delay: LatestDelay::default(),
            store_workers: Mutex::default(),
            ending_turns: EndingTurns::default(),
            jobs_end: SetOnce::new(),
        })
    }

    pub(super) fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// Returns `None` if the node has no store, or has stopped.
    pub(super) fn of(node: &Node) -> Option<Arc<Self>> {
        (node.entity_store().local_shards()? as Arc<dyn Any + Send + Sync>).downcast().ok()
    }

    /// Returns whether a turn runs, or a request to the store is open.
    pub(super) fn is_busy(&self) -> bool {
        let state = lock(&self.state);
        !state.turns.is_empty() || state.machine.as_ref().is_some_and(Shards::waits_for_store)
    }

    pub(super) fn overdue_operations(&self, now: Time) -> Vec<(u32, usize)> {
        self.read(|machine| machine.overdue_operations(now))
    }

    /// Tells the machine if the store has become full, or has space again.
    pub(super) fn follow_store_capacity(self: &Arc<Self>) {
        let is_full = self.node.entity_store().embedded().is_some_and(|store| store.is_full());
        if self.is_store_full.load(Ordering::Relaxed) != is_full {
            self.handle(Input::StoreFull(is_full));
        }
    }

    pub(super) fn kind(&self, name: &str) -> Option<&Arc<EntityKind>> {
        self.kinds.iter().find(|kind| kind.name() == name)
    }

    pub(super) fn presence(&self, id: ShardId, key: &Key) -> Option<EntityStatus> {
        let now = self.node.runtime().now();
        self.read(|machine| machine.presence(now, id, key))
    }

    /// Runs `shard` for the child `local`.
    pub(super) fn own(
        self: &Arc<Self>,
        local: &LocalProcess,
        kind: &Arc<EntityKind>,
        shard: Shard,
        store_id: u64,
    ) -> Ownership {
        let id = ShardId(local.instance().id().number);
        let process = Arc::new(ShardProcess {
            shard: shard.clone(),
            local: local.clone(),
            kind: Arc::clone(kind),
            released: SetOnce::new(),
        });
        lock(&self.state).shards.insert(id, Arc::clone(&process));
        // The shard may come from a member that has just gone down.
        self.tell_members();
        let is_moved =
            local.instance().start().is_some_and(|start| start.reason == StartReason::Moved);
        // A call that has made its node hang would do the same here, like one that has crashed it.
        let is_hung = |member| is_hung(member, local.instance().kind().name());
        let is_planned_move = is_moved && !self.node.members().iter().any(is_hung);
        self.handle(Input::Own { id, shard, store_id, is_planned_move });
        self.handle(Input::Seen(id, self.node.entity_store().shard_table().seen(&process.shard)));
        Ownership { driver: Arc::clone(self), id, process }
    }

    fn tell_members(self: &Arc<Self>) {
        let own = self.node.identity().key().0;
        if !self.node.is_ready() {
            return;
        }
        self.handle(Input::Members { own, up: members_at_work(&self.node) });
    }

    /// Ends the epochs of all shards at once. Their children stay.
    pub(super) fn release_all(self: &Arc<Self>) {
        let ids = Vec::from_iter(lock(&self.state).shards.keys().copied());
        for id in ids {
            self.handle(Input::Release { id, grace: Duration::ZERO });
        }
    }

    /// Passes on the ticks. Never completes.
    pub(super) async fn run(self: &Arc<Self>) {
        let runtime = self.node.runtime();
        let mut alarm_at = runtime.now();
        let mut alarm = runtime.sleep_until(alarm_at);
        let mut next_members = alarm_at;
        loop {
            let has_rung = select! {
                biased;
                () = &mut alarm => true,
                () = self.has_work.notified() => false,
            };
            if has_rung {
                if next_members <= alarm_at {
                    next_members = alarm_at + MEMBERS_PERIOD;
                    self.tell_members();
                }
                self.handle(Input::Tick);
            }
            let orphans = mem::take(&mut lock(&self.state).orphans);
            for id in orphans {
                self.handle(Input::Release { id, grace: Duration::ZERO });
            }
            let Some(timeout) = self.go_to_sleep() else { return std::future::pending().await };
            if has_rung || timeout < alarm_at {
                alarm_at = timeout;
                alarm = runtime.sleep_until(alarm_at);
            }
        }
    }

    /// Returns when [`run`](Self::run) must wake. From now on, an input wakes it if it must.
    fn go_to_sleep(&self) -> Option<Time> {
        let mut state = lock(&self.state);
        state.wakes_at = Some(state.machine.as_ref()?.poll_timeout());
        state.wakes_at
    }

    /// Never waits for the machine. If that is busy, it handles `input` after the earlier ones.
    pub(super) fn handle(self: &Arc<Self>, input: Input<NodeShell>) {
        self.submit(Some(input), Self::carry_out_all);
    }

    /// Like [`handle`](Self::handle), for a task that serves calls.
    pub(super) fn handle_request(self: &Arc<Self>, input: Input<NodeShell>) {
        self.submit(Some(input), Self::carry_out_safely);
    }

    /// The only way into the machine. The outputs can follow from the inputs of other threads too.
    ///
    /// Inputs and outputs are large, so this is inlined, and lends the outputs to `carry_out`.
    #[inline]
    fn submit(
        self: &Arc<Self>,
        input: Option<Input<NodeShell>>,
        carry_out: fn(&Arc<Self>, &mut PendingOutputs),
    ) {
        let mut outputs = PendingOutputs::new();
        if combine(|| lock(&self.inputs), input, |batch| self.step(batch, &mut outputs)) {
            let driver = Arc::clone(self);
            let rest = async move { driver.submit(None, Self::carry_out_all) };
            self.node.runtime().spawn(Box::pin(rest));
        }
        if !outputs.is_empty() {
            carry_out(self, &mut outputs);
        }
    }

    /// Keeps the destructors of users out of the current task, which serves other calls too.
    fn carry_out_safely(self: &Arc<Self>, outputs: &mut PendingOutputs) {
        let drops = |resolved: &ResolvedOutput| {
            matches!(resolved, ResolvedOutput::Plain(Output::DropValue(_) | Output::DropEffect(_)))
        };
        if !outputs.iter().any(drops) {
            return self.carry_out_all(outputs);
        }
        let driver = Arc::clone(self);
        let mut outputs = mem::take(outputs);
        self.node.runtime().spawn(Box::pin(async move { driver.carry_out_all(&mut outputs) }));
    }

    fn step(
        self: &Arc<Self>,
        inputs: impl IntoIterator<Item = Input<NodeShell>>,
        outputs: &mut PendingOutputs,
    ) {
        let mut state = lock(&self.state);
        // Under the lock, the clock never goes back between two inputs.
        let now = read_clocks(&self.node);
        let mut has_flushed = false;
        for input in inputs {
            has_flushed |= matches!(input, Input::Flush);
            if let Err(text) = state.apply(self, now, input, outputs) {
                let broken = state.machine.take();
                drop(state);
                tracing::error!(text, "the shard state machine panicked; stopping the node");
                discard(broken);
                return self.node.engine().post(Mail::Abort);
            }
        }
        let must_wake = state.take_wake();
        let needs_flush = state.machine.as_ref().is_some_and(Shards::needs_flush);
        let wakeup = lock(&self.store_workers).update(has_flushed, needs_flush);
        drop(state);
        store_workers::summon(self, wakeup);
        if must_wake {
            self.has_work.notify_one();
        }
    }

    fn carry_out_all(self: &Arc<Self>, outputs: &mut PendingOutputs) {
        outputs.drain(..).for_each(|resolved| self.carry_out(resolved));
    }

    fn carry_out(self: &Arc<Self>, resolved: ResolvedOutput) {
        let output = match resolved {
            ResolvedOutput::Run(task) => return task.spawn(self),
            ResolvedOutput::Settled(commit) => return drop(commit),
            ResolvedOutput::Job(task) => return task.spawn(self),
            ResolvedOutput::Released(process) => return drop(process.released.set(())),
            ResolvedOutput::Plain(output) => output,
        };
        match output {
            Output::Respond(caller, mut response) => {
                if let Response::KeyReused(earlier) = &mut response {
                    earlier.take_if(|earlier| !self.is_retry_of(&caller, earlier));
                }
                if matches!(response, Response::MailboxFull | Response::TooLate) {
                    self.node.reporter().counters().count_overloaded_call();
                }
                caller.respond_after(self.store_delay.get() + self.turn_delay.get(), response);
            }
            Output::Send(entity, effect) => self.send(entity, effect),
            Output::Hint(shard, keys) => self.hint(shard, keys),
            Output::DropValue(value) => discard(value),
            Output::DropEffect(effect) => discard(effect),
            Output::Event(event) => {
                if self.node.observer().is_some() {
                    self.ending_turns.handle(&event);
                }
                self.observe_deletion(&event);
                self.count_rollback(&event);
                events::report(&self.node, &event);
            }
            Output::Run(_)
            | Output::CallsAllowed(_)
            | Output::Rows { .. }
            | Output::AwaitReply(_)
            | Output::Cancel(_)
            | Output::Job(..)
            | Output::Store(_)
            | Output::Confirmed(..)
            | Output::Released(_) => unreachable!("`prepare` has handled this output"),
        }
    }

    /// Returns whether the request of `caller` has the same arguments as the `earlier` message.
    fn is_retry_of(&self, caller: &ShardCaller, earlier: &Blob) -> bool {
        let Some((kind, message)) = caller.keyed_message() else { return false };
        let fingerprint = |message| self.kind(kind)?.fingerprint_of(&self.node, message);
        fingerprint(message).is_some_and(|own| Some(own) == fingerprint(earlier))
    }

    fn send(self: &Arc<Self>, entity: EntityId, effect: Effect) {
        let driver = Arc::clone(self);
        // The task outlives its shard, and a leave waits for it.
        let open = self.node.open_calls().open_anyway();
        self.node.runtime().spawn(Box::pin(async move {
            let receiver = Receiver(effect.receiver().0);
            let result = catch_future(effect.deliver()).await.and_then(|result| result);
            // Otherwise the stop of the node has reported it.
            let is_open = lock(&driver.state).sending.remove(&(entity.clone(), receiver));
            if is_open && let Err(cause) = result {
                driver.report_lost_effect(&entity, &cause);
            }
            driver.handle(Input::Sent(entity, receiver));
            drop(open);
        }));
    }

    fn hint(&self, shard: Shard, keys: Vec<Key>) {
        let node = self.node.clone();
        self.node.runtime().spawn(Box::pin(async move { shard::hint(&node, &shard, keys).await }));
    }

    fn report_lost_effect(&self, entity: &EntityId, cause: &str) {
        let kind = entity.shard.kind();
        self.node.reporter().record_drop(Dropped::Message, kind, entity.key.bytes(), &cause, 1);
        self.node.entity_store().gauges().count_lost_messages(1);
    }

    fn count_rollback(&self, event: &Event) {
        if let (EventKind::TurnRolledBack(cause), Some(key)) = (&event.kind, &event.key)
            && let Some(kind) = self.kind(event.shard.kind())
        {
            kind.meter().count_rollback(event.at, key, cause);
        }
    }

    /// Shows a deletion from outside to a simulation, as a turn without code.
    fn observe_deletion(&self, event: &Event) {
        let EventKind::DeletionStaged { call, epoch, sequence } = event.kind else { return };
        let watch = self.node.watch(|| {
            let state = lock(&self.state);
            let process = state.shards.values().find(|process| process.shard == event.shard)?;
            Some(Activity::Turn {
                process: process.local.instance().id().clone(),
                kind: process.kind.name(),
                key: Name::new(event.key.clone()?).ok(),
                work: Work::Delete,
                cause: Some((call.origin, call.number)),
                seed: TurnSeed::default(),
            })
        });
        watch.note(|| turn_facts::staged(None, &event.shard, epoch, sequence));
    }

    fn read<T: Default>(&self, read: impl FnOnce(&Shards<NodeShell>) -> T) -> T {
        lock(&self.state).machine.as_ref().map(read).unwrap_or_default()
    }
}

impl DriverState {
    /// Passes `input` to the machine, and collects its outputs. Fails if the machine panics.
    fn apply(
        &mut self,
        driver: &Arc<ShardDriver>,
        now: Now,
        input: Input<NodeShell>,
        outputs: &mut PendingOutputs,
    ) -> Result<(), String> {
        self.note_input(&input);
        let Some(machine) = &mut self.machine else { return Ok(()) };
        let mut commit = None;
        if let Input::Stored { attempt, .. } = &input {
            driver.store_delay.set(machine.store_delay(now.time()));
            commit = self.commits.remove(attempt);
        }
        if let Input::StoreFull(is_full) = input {
            driver.is_store_full.store(is_full, Ordering::Relaxed);
        }
        catch(|| machine.handle(now, input))?;
        while let Some(output) = self.machine.as_mut().and_then(Shards::poll_output) {
            if let Some(resolved) = self.prepare(driver, output) {
                outputs.push(resolved);
            }
        }
        if let Some(commit) = commit {
            outputs.push(ResolvedOutput::Settled(commit));
        }
        Ok(())
    }

    fn note_input(&mut self, input: &Input<NodeShell>) {
        if let Input::Release { id, .. } = input
            && self.shards.contains_key(id)
        {
            self.releasing.insert(*id);
        }
        if let Input::JobEnded(id) = input {
            self.jobs.remove(id);
        }
        if let Some(turn) = turn_task::finished_by(input) {
            self.turns.remove(&turn);
        }
    }

    /// Does the part of an output that must keep its order. Returns the rest.
    fn prepare(
        &mut self,
        driver: &Arc<ShardDriver>,
        output: Output<NodeShell>,
    ) -> Option<ResolvedOutput> {
        match output {
            Output::Run(turn) => {
                let signals = TurnSignals::new(driver, turn.id, &self.shards[&turn.id.shard]);
                self.turns.insert(turn.id, Arc::clone(&signals));
                return Some(ResolvedOutput::Run(TurnTask::new(turn, signals)));
            }
            Output::CallsAllowed(turn) => self.turns.get(&turn)?.allow_calls(),
            Output::Rows { turn, number, rows } => self.turns.get(&turn)?.hand_rows(number, rows),
            Output::AwaitReply(turn) => self.turns.get(&turn)?.allow_reply(),
            Output::Cancel(turn) => self.turns.remove(&turn)?.cancel(),
            Output::Job(id, JobCommand::Run(entity, job, run)) => {
                return Some(self.add_job(JobTask::new(
                    driver,
                    JobAttempt { id, job },
                    &entity,
                    Some(run),
                )));
            }
            Output::Job(id, JobCommand::Withdraw(entity, job)) => {
                return Some(self.add_job(JobTask::new(
                    driver,
                    JobAttempt { id, job },
                    &entity,
                    None,
                )));
            }
            Output::Job(id, JobCommand::Stop) => self.jobs.get(&id)?.stop(),
            Output::Job(id, JobCommand::Check) => self.jobs.get(&id)?.check(),
            Output::Job(id, JobCommand::WriteEnded(number, state)) => {
                self.jobs.get(&id)?.end_write(number, state)
            }
            Output::Confirmed(shard, commit) => {
                driver.node.entity_store().shard_table().entry(&shard).seen().raise(commit);
            }
            Output::Store(attempt) => {
                if 0 < store_calls::written_records(&attempt) {
                    self.commits.insert(attempt.id, driver.node.open_calls().open_anyway());
                }
                let is_batch = store_workers::is_batch(&attempt);
                lock(&driver.store_workers).push(attempt, is_batch);
            }
            Output::Released(id) => {
                self.releasing.remove(&id);
                return self.shards.remove(&id).map(ResolvedOutput::Released);
            }
            Output::Send(ref entity, ref effect) => {
                self.sending.insert((entity.clone(), Receiver(effect.receiver().0)));
                return Some(ResolvedOutput::Plain(output));
            }
            Output::Respond(..)
            | Output::Hint(..)
            | Output::DropValue(_)
            | Output::DropEffect(_)
            | Output::Event(_) => return Some(ResolvedOutput::Plain(output)),
        }
        None
    }

    fn add_job(&mut self, task: JobTask) -> ResolvedOutput {
        self.jobs.insert(task.id(), task.signals());
        ResolvedOutput::Job(task)
    }

    /// Returns `true` once, when the sleeping task of the driver is needed.
    fn take_wake(&mut self) -> bool {
        let Some(machine) = &self.machine else { return false };
        self.wakes_at.take_if(|at| machine.poll_timeout() < *at).is_some()
    }
}

impl LocalShards for ShardDriver {
    fn store(&self) -> Arc<dyn Store> {
        Arc::clone(&self.store)
    }

    fn turn_timeout(&self, kind: &str) -> Option<Duration> {
        Some(self.kind(kind)?.turn_timeout())
    }

    fn report(&self) -> Report {
        self.read(|machine| machine.report(read_clocks(&self.node)))
    }

    fn kind_stats(&self) -> Vec<(String, KindStats)> {
        let now = read_clocks(&self.node);
        let mut reports = self.read(|machine| machine.report_kinds(now));
        // The machine knows how long an attempt has run, but not whether it makes progress.
        for report in &mut reports {
            let jobs = &lock(&self.state).jobs;
            report
                .long_jobs
                .retain(|(id, _)| jobs.get(id).is_some_and(|job| job.is_quiet(now.time())));
        }
        let gauges = self.node.entity_store().gauges();
        let stats = |(kind, report): (&Arc<EntityKind>, _)| {
            (kind.name().to_owned(), kind.meter().stats(now, report, self.kinds.len(), gauges))
        };
        self.kinds.iter().zip(reports).map(stats).collect()
    }

    fn queues(&self, now: Time) -> Queues {
        let mut queues = Queues::default();
        for view in self.read(|machine| Vec::from_iter(machine.mailboxes(now))) {
            queues.add_to_total(view.shard.kind(), view.length);
            queues.offer(QueueView {
                kind: view.shard.kind().to_owned(),
                key: view.key.to_string(),
                length: view.length,
                waited: view.waited,
            });
        }
        queues
    }

    fn store_error(&self, now: Time) -> Option<String> {
        self.read(|machine| machine.store_error(now))
    }

    fn store_delay(&self, now: Time) -> Duration {
        self.read(|machine| machine.store_delay(now))
    }

    fn stop_jobs(self: Arc<Self>, end: Time) {
        self.handle(Input::Leave);
        self.jobs_end.set(end).ok();
    }

    fn has_jobs(&self) -> bool {
        0 < self.read(Shards::attempts)
    }

    fn shorten_releases(self: Arc<Self>, grace: Duration) {
        let releasing = lock(&self.state).releasing.clone();
        for id in releasing {
            self.handle(Input::Release { id, grace });
        }
    }

    fn stop(self: Arc<Self>) {
        self.handle(Input::Stop);
        // The program can end before the tasks of these effects notice the stop.
        let sending = mem::take(&mut lock(&self.state).sending);
        for (entity, _) in sending {
            self.report_lost_effect(&entity, "its node stopped before the receiver replied");
        }
    }
}

impl Ownership {
    pub(super) fn id(&self) -> ShardId {
        self.id
    }

    pub(super) async fn released(&self) {
        self.process.released.wait().await;
    }
}

impl Drop for Ownership {
    /// A destructor can run after its runtime has ended, so it leaves the input to the driver.
    fn drop(&mut self) {
        if !self.process.released.initialized() {
            lock(&self.driver.state).orphans.push(self.id);
            self.driver.has_work.notify_one();
        }
    }
}

fn read_clocks(node: &Node) -> Now {
    node.entity_store().clock().now(&**node.runtime())
}
