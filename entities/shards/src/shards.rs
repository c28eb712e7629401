//! The shards of one node, and all that they share.
//!
//! The state of the machine has five levels:
//!
//! * **The node** has `Shards`: a `StoreClient` for each of the `ServerQueues`, the `EffectQueues`,
//!   the `Attempts` of jobs, and the memory budgets.
//! * **A kind** has a `KindState`: the settings, the idle entities, and the `Permits` for timers
//!   and for jobs.
//! * **A shard** has an `OwnedShard`: its current epoch, and the backoff after it was fenced.
//! * **An epoch** has a `ShardEpoch`: the `Mailboxes`, the running turns, the `CommitQueue`, and
//!   the `PinnedRows`. For stored calls, it has a `Scanner` for each queue, the `DueTimers`, the
//!   `Inboxes` and the `Suspects`. It also has the `Feeds`, the `ShardRecord` and a `Release`.
//! * **An entity** has an `Activation`: the value, and the `EntityRecord` with the state, the
//!   `DedupTable` and the `RowCleanup`.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ordu_core::Time;
use ordu_core::driver::Now;
use ordu_core::internal::{Map, Random, Set, Sort as _, hash64};
use ordu_core::wire::encode;

use crate::calls::protocol::Response;
use crate::commits::servers::ServerQueues;
use crate::commits::store_client::{Completion, EpochId};
use crate::epoch::{HOUSEKEEPING_PERIOD, ShardEpoch};
use crate::interface::event::{
    AbortCause, EntityStatus, KindReport, MailboxView, MessageTotals, Report,
};
use crate::interface::{
    Config, Control, Input, JobCommand, Output, ShardId, Shell, TurnId, TurnOutcome,
};
use crate::owned_shard::OwnedShard;
use crate::ownership::release::Release;
use crate::store::{Key, RowId, Shard};
use crate::stored_calls::message::is_message;
use crate::stored_calls::suspects::Failover;
use crate::turns::context::{Context, Outputs, Sequencer};
use crate::turns::gate::{Abandoned, Held, Waiter};
use crate::turns::idle::IdleEntity;
use crate::turns::kind::KindState;
use crate::turns::waiting_requests::MailboxBudget;

/// How often idle shards check their epochs, all in one operation.
const EPOCH_CHECK_PERIOD: Duration = Duration::from_secs(3);

/// The interval between batches of idle entities that go to sleep.
const SLEEP_INTERVAL: Duration = Duration::from_millis(10);

/// The state machine for all shards that one node owns. [The crate docs](super) say why it is safe.
///
/// After each [input](Self::handle), the shell takes all [outputs](Self::poll_output), which it can
/// carry out concurrently. It passes [`Input::Flush`] once it has no other input and the machine
/// [needs one](Self::needs_flush), and [`Input::Tick`] at the [timeout](Self::poll_timeout).
///
/// Resources are managed per node: all shards share one memory budget, and their store requests are
/// batched together. An input takes logarithmic time for each entity that it concerns, and copies
/// each record that it reads or writes. One tick a second visits all shards.
pub struct Shards<S: Shell> {
    config: Config,
    now: Now,
    random: Random,
    owned: Map<ShardId, Box<OwnedShard<S>>>,
    ids: Map<Shard, ShardId>,
    /// The outputs of ended epochs that still wait for the result of a commit in flight.
    unsettled: Map<EpochId, (Shard, Vec<Held<S>>)>,
    timeouts: Timeouts,
    next_housekeeping: Time,
    next_epoch_check: Time,
    next_sleep: Time,
    is_stopped: bool,
    kinds: Vec<KindState>,
    budget: MailboxBudget,
    inbox_bytes: usize,
    totals: MessageTotals,
    store: ServerQueues,
    sequencer: Sequencer,
    outputs: Outputs<S>,
}

impl<S: Shell> Shards<S> {
    /// Creates the machine of a node that owns no shard. `seed` randomises its backoffs and its
    /// epochs, and must differ between nodes.
    pub fn new(config: Config, seed: u64, now: Now) -> Self {
        Self {
            now,
            random: Random::new(seed),
            owned: Map::new(),
            ids: Map::new(),
            unsettled: Map::new(),
            timeouts: Timeouts::default(),
            next_housekeeping: now.time() + HOUSEKEEPING_PERIOD,
            next_epoch_check: now.time() + EPOCH_CHECK_PERIOD,
            next_sleep: now.time() + HOUSEKEEPING_PERIOD,
            is_stopped: false,
            kinds: config.kinds.iter().cloned().map(KindState::new).collect(),
            budget: MailboxBudget::new(&config),
            inbox_bytes: config.max_inbox_bytes,
            totals: MessageTotals::default(),
            store: ServerQueues::new(hash64(&encode(&(seed, now.wall()))), &config),
            sequencer: Sequencer::default(),
            outputs: Outputs::new(),
            config,
        }
    }

    /// Handles one input. A late one, such as the end of a cancelled turn, is harmless.
    ///
    /// # Panics
    ///
    /// Panics if the shell breaks the contract of an [`Input`]: it owns a shard of an unknown kind,
    /// owns an id twice, ends a start without a value, or writes rows outside its collections.
    pub fn handle(&mut self, now: Now, input: Input<S>) {
        self.now = now;
        match input {
            Input::Own { id, shard, store_id, is_planned_move } => {
                let failover = if is_planned_move { Failover::No } else { Failover::Uncounted };
                self.own(id, shard, store_id, failover);
            }
            Input::Release { id, grace } => {
                self.with_epoch(id, |epoch, cx| epoch.release(Release::new(cx.now, grace)));
            }
            Input::Request(id, arrival) if !self.owned.contains_key(&id) => {
                self.outputs.respond(arrival.caller, Response::NotOwner);
            }
            Input::Request(id, arrival) => {
                self.with_shard(id, |owned, cx| owned.handle_request(cx, arrival));
            }
            Input::Hint(id, keys) => self.with_epoch(id, |epoch, _| epoch.handle_hint(&keys)),
            Input::Seen(id, commit) => self.with_epoch(id, |epoch, _| epoch.handle_seen(commit)),
            Input::Control { id, control, caller, deadline } => {
                self.control(id, control, caller, deadline)
            }
            Input::Members { own, up } => {
                if self.outputs.attempts_mut().set_members(own, up) {
                    self.with_all_epochs(|epoch, _| epoch.handle_lost_member());
                }
            }
            Input::JobEnded(id) => {
                if let Some(kind) = self.outputs.attempts_mut().end(id) {
                    self.kinds[kind].jobs().give_back(1);
                }
            }
            Input::Leave => self.outputs.attempts_mut().leave(),
            Input::AskToCall(turn) => {
                self.with_epoch(turn.shard, |epoch, _| epoch.handle_ask_to_call(turn));
            }
            Input::Read { turn, number, rows } => {
                self.with_epoch(turn.shard, |epoch, cx| epoch.handle_read(cx, turn, number, rows));
            }
            Input::TurnEnded { turn, value, outcome } => self.end_turn(turn, value, outcome),
            Input::Replied { turn, reply } => {
                self.with_epoch(turn.shard, |epoch, _| epoch.handle_replied(turn, reply));
            }
            Input::Sent(entity, receiver) => {
                if let Some(next) = self.outputs.effect_queues().handle_sent(&entity, receiver) {
                    self.outputs.push(Output::Send(entity, next));
                }
            }
            Input::Stored { attempt, result: Ok(answer) } => {
                let client = self.store.clients_mut().find(|client| client.has_sent(attempt));
                let answered =
                    client.map(|client| client.handle_answer(now.time(), attempt, answer));
                for (id, completion) in answered.unwrap_or_default() {
                    self.complete(id, completion);
                }
            }
            Input::Stored { attempt, result: Err(failure) } => {
                for client in self.store.clients_mut() {
                    client.handle_failure(now.time(), attempt, &failure);
                }
            }
            Input::StoreFull(is_full) => {
                self.store.clients_mut().for_each(|client| client.set_full(is_full));
            }
            Input::Servers(servers) => self.store.assign(&servers, &self.config),
            Input::Delivered { rows, shards } => self.hint_receivers(rows.iter(), shards),
            Input::Flush => self.flush(),
            Input::Tick => self.tick(),
            Input::TimeSkipped(time) => {
                self.evict_old(time);
                self.with_all_epochs(|epoch, cx| epoch.skip_time(cx, time));
            }
            Input::Stop => self.stop(),
        }
        if self.outputs.probations().take_news() {
            self.with_all_epochs(|epoch, _| epoch.handle_probation_end());
        }
        self.fire_due();
        self.evict_excess();
    }

    /// Returns the next thing that the shell must do.
    pub fn poll_output(&mut self) -> Option<Output<S>> {
        self.outputs.pop()
    }

    /// Returns whether requests to the store wait for [`Input::Flush`].
    pub fn needs_flush(&self) -> bool {
        !self.is_stopped && self.store.ready_at().any(|at| at <= self.now.time())
    }

    /// Returns whether a request to the store is queued or in flight.
    pub fn waits_for_store(&self) -> bool {
        self.store.is_busy()
    }

    /// Returns when the machine needs [`Input::Tick`], which is within a second.
    pub fn poll_timeout(&self) -> Time {
        let pauses = self.store.ready_at().filter(|at| self.now.time() < *at);
        let periodic = self.next_housekeeping.min(self.next_sleep);
        pauses.chain(self.timeouts.next()).fold(periodic, Time::min)
    }

    /// Returns why an operation of the store has failed, or takes more than a second.
    pub fn store_error(&self, now: Time) -> Option<String> {
        self.store.last_error(now)
    }

    /// Returns for each server how many operations of one type have failed or hung for over a
    /// second, for [`StoreWatch::set_overdue`](crate::StoreWatch::set_overdue).
    pub fn overdue_operations(&self, now: Time) -> Vec<(u32, usize)> {
        self.store.overdue(now)
    }

    /// Returns how long the oldest commit or read has been waiting for the store. This delay is the
    /// same for all entities, so it counts for [admission control](crate::Admission).
    pub fn store_delay(&self, now: Time) -> Duration {
        self.store.delay(now)
    }

    /// Returns the mailboxes that are not empty.
    pub fn mailboxes(&self, now: Time) -> impl Iterator<Item = MailboxView> {
        self.owned.values().flat_map(move |owned| owned.epoch().mailboxes(now))
    }

    /// Returns how many attempts of jobs have not [ended](Input::JobEnded), also those that still
    /// wait for their commit.
    pub fn attempts(&self) -> usize {
        self.outputs.attempts().len()
    }

    /// Returns numbers for operators. Visits all shards.
    pub fn report(&self, now: Now) -> Report {
        let mut report = Report {
            shards: self.owned.len(),
            idle_bytes: self.idle_bytes(),
            running_jobs: self.attempts(),
            totals: self.totals,
            ..Report::default()
        };
        for owned in self.owned.values() {
            owned.epoch().add_to(&mut report, now.wall());
        }
        report.halted.order();
        report.paused.order();
        report.paused.dedup();
        report.receivers.order();
        report.receivers.dedup();
        report
    }

    /// Returns a report for each of the [kinds](Config::kinds), in their order. Visits all shards.
    pub fn report_kinds(&self, now: Now) -> Vec<KindReport> {
        let mut reports = alloc::vec![KindReport::default(); self.kinds.len()];
        for owned in self.owned.values() {
            owned.epoch().add_to_kind(&mut reports[owned.kind()], now.wall());
        }
        for (kind, attempt, job) in self.outputs.attempts().long_jobs(now.wall()) {
            let report = &mut reports[kind];
            if !report.stuck.iter().any(|stuck| stuck.entity == job.entity && stuck.row == job.row)
            {
                report.long_jobs.push((attempt, job));
            }
        }
        reports
    }

    /// Tells what the entity `key` of the shard `id` does now; `None` once that shard is released.
    pub fn presence(&self, now: Time, id: ShardId, key: &Key) -> Option<EntityStatus> {
        let owned = self.owned.get(&id)?;
        Some(owned.epoch().presence(now, &self.kinds[owned.kind()], key))
    }

    fn own(&mut self, id: ShardId, shard: Shard, store_id: u64, failover: Failover) {
        assert!(!self.owned.contains_key(&id), "the shell gives each owned shard an id of its own");
        if self.is_stopped {
            return self.outputs.push(Output::Released(id));
        }
        // Two owners on one node would only fence each other.
        if let Some(earlier) = self.ids.get(&shard) {
            self.end_epoch(*earlier, AbortCause::Released);
        }
        let kind = self.kinds.iter().position(|kind| kind.config().name == shard.kind());
        let kind = kind.expect("the configuration has the kind of each shard");
        let epoch = EpochId { shard: id, sequence_number: self.sequencer.next() };
        self.ids.insert(shard.clone(), id);
        let owned = OwnedShard::new(
            self.now.time(),
            epoch,
            shard,
            kind,
            store_id,
            failover,
            self.config.bounds,
        );
        self.owned.insert(id, Box::new(owned));
        self.follow_up(id);
    }

    fn control(&mut self, id: ShardId, control: Control, caller: S::Caller, deadline: Time) {
        if !self.owned.contains_key(&id) {
            return self.outputs.respond(caller, Response::NotOwner);
        }
        let waiter = Waiter { caller, deadline, sequence_number: self.sequencer.next() };
        self.with_epoch(id, |epoch, cx| epoch.control(cx, control, waiter));
    }

    fn end_turn(&mut self, turn: TurnId, value: Option<S::Value>, outcome: TurnOutcome<S>) {
        if self.owned.get(&turn.shard).is_some_and(|owned| owned.epoch().is_running(turn)) {
            self.with_epoch(turn.shard, |epoch, cx| {
                epoch.handle_turn_ended(cx, turn, value, outcome)
            });
            return;
        }
        self.outputs.drop_value(value);
        if let TurnOutcome::Finished(finished) = outcome {
            self.outputs.drop_effects(finished.effects);
        }
    }

    fn complete(&mut self, id: EpochId, completion: Completion) {
        if let Completion::Accepted(commit) = &completion
            && !commit.writes.is_empty()
        {
            self.outputs.push(Output::Confirmed(commit.shard.clone(), commit.id()));
            let count = commit.shard.count();
            let is_partitioned = self.store.is_partitioned();
            let written = commit.writes.iter().filter(|(_, row)| row.is_some()).map(|(id, _)| id);
            let has_arrived =
                |id: &&RowId| !is_partitioned || id.key.shard(count) == commit.shard.number();
            self.hint_receivers(written.filter(has_arrived), count);
        }
        if current(&self.owned, id).is_some() {
            return self.with_epoch(id.shard, |epoch, cx| epoch.handle_completion(cx, completion));
        }
        match completion {
            Completion::Accepted(_) => {
                let Some((shard, outputs)) = self.unsettled.remove(&id) else { return };
                for held in outputs {
                    held.pass(&shard, &mut self.outputs);
                }
            }
            Completion::Refused { is_in_doubt } => {
                let Some((shard, outputs)) = self.unsettled.remove(&id) else { return };
                self.abandon(&shard, outputs, AbortCause::Fenced, is_in_doubt);
            }
            Completion::Opened { .. }
            | Completion::Checked { .. }
            | Completion::Read { .. }
            | Completion::Due(..) => (),
        }
    }

    /// Tells the receivers of the messages among `rows` to read, and nothing more (rule 8).
    fn hint_receivers<'a>(&mut self, rows: impl Iterator<Item = &'a RowId>, count: u32) {
        let mut receivers = Map::<(&str, u32), Vec<Key>>::new();
        for id in rows {
            if is_message(&id.row) {
                receivers.get_or_default((&id.kind, id.key.shard(count))).push(id.key.clone());
            }
        }
        for ((kind, number), mut keys) in receivers {
            keys.order();
            keys.dedup();
            let shard = Shard::new(kind, number, count);
            match self.ids.get(&shard) {
                Some(id) => self.with_epoch(*id, |epoch, _| epoch.handle_hint(&keys)),
                None => self.outputs.push(Output::Hint(shard, keys)),
            }
        }
    }

    fn flush(&mut self) {
        let now = self.now.time();
        for client in self.store.clients_mut() {
            client.retain_epochs(|id| current(&self.owned, id).is_some());
            client
                .promote_checks(|id| current(&self.owned, id).is_none_or(ShardEpoch::only_checks));
            let mut seal = |id: EpochId| {
                let epoch = self.owned.get_mut(&id.shard)?.epoch_mut();
                (epoch.id() == id).then(|| epoch.take_commit())
            };
            while !self.is_stopped
                && let Some(attempt) = client.poll_attempt(now, self.sequencer.next(), &mut seal)
            {
                self.outputs.push(Output::Store(attempt));
            }
        }
    }

    fn tick(&mut self) {
        let now = self.now.time();
        for id in self.timeouts.take_due(now) {
            self.with_epoch(id, ShardEpoch::handle_timeout);
        }
        if self.next_sleep <= now {
            self.evict_old(Duration::ZERO);
        }
        if self.next_housekeeping <= now {
            self.next_housekeeping = now + HOUSEKEEPING_PERIOD;
            // This visit also finds the timers that a jump of the wall clock has made due.
            self.with_all_epochs(ShardEpoch::keep_house);
            let is_wanted = |id, query: &_| {
                // A node without shards keeps retrying its old reads, to detect when the store is
                // reachable again.
                self.owned.is_empty()
                    || current(&self.owned, id).is_some_and(|epoch| epoch.waits_for(query))
            };
            self.store.clients_mut().for_each(|client| client.retain_reads(is_wanted));
            let is_current = |id| current(&self.owned, id).is_some();
            for id in
                self.outputs.attempts_mut().take_checks(self.config.bounds.job_checks, is_current)
            {
                self.outputs.push(Output::Job(id, JobCommand::Check));
            }
        }
        if self.next_epoch_check <= now {
            self.next_epoch_check = now + EPOCH_CHECK_PERIOD;
            self.with_all_epochs(|epoch, _| epoch.check_epoch());
        }
    }

    fn stop(&mut self) {
        self.is_stopped = true;
        for id in Vec::from_iter(self.owned.keys().copied()) {
            self.end_epoch(id, AbortCause::Stopped);
        }
        for (_, (shard, outputs)) in mem::take(&mut self.unsettled) {
            self.abandon(&shard, outputs, AbortCause::Stopped, true);
        }
        for (entity, effects) in self.outputs.effect_queues().take_all() {
            let outputs =
                effects.into_iter().map(|effect| Held::Effect(entity.key.clone(), effect));
            self.abandon(&entity.shard, outputs.collect(), AbortCause::Stopped, true);
        }
    }

    fn abandon(
        &mut self,
        shard: &Shard,
        outputs: Vec<Held<S>>,
        loss: AbortCause,
        is_in_doubt: bool,
    ) {
        let why = Abandoned { now: self.now.time(), shard, loss, may_have_committed: is_in_doubt };
        for held in outputs {
            held.abandon(&why, &mut self.outputs);
        }
    }

    /// Gives the free permits to the timers and the jobs that are due.
    fn fire_due(&mut self) {
        loop {
            if let Some(id) = self.kinds.iter_mut().find_map(|kind| kind.timers().pop_shard()) {
                self.with_shard(id, OwnedShard::fire_timer);
            } else if let Some(id) = self.kinds.iter_mut().find_map(|kind| kind.jobs().pop_shard())
            {
                self.with_shard(id, OwnedShard::fire_job);
            } else {
                return;
            }
        }
    }

    /// Puts the least recently used entities to sleep, of any kind, until the others fit.
    fn evict_excess(&mut self) {
        while self.config.max_awake_bytes < self.idle_bytes() {
            let candidates = self.kinds.iter().filter_map(|kind| kind.idle().next_to_evict());
            let oldest = candidates.min_by_key(|entity| entity.since);
            self.evict(oldest.expect("idle entities take the memory").clone());
            // Evicting the entity also polls its shard, which may have found a due timer.
            self.fire_due();
        }
    }

    /// Puts the entities to sleep that have been idle for the time of their kind.
    fn evict_old(&mut self, skipped: Duration) {
        let now = self.now.time();
        let next_of = |kind: &KindState| {
            let is_old = |entity: &&IdleEntity| {
                kind.config().sleep_after <= now.since(entity.since).saturating_add(skipped)
            };
            kind.idle().next_to_evict().filter(is_old).cloned()
        };
        for index in 0..self.kinds.len() {
            for _ in self.kinds[index].stopping()..self.config.bounds.sleeps {
                let Some(entity) = next_of(&self.kinds[index]) else { break };
                self.evict(entity);
            }
        }
        let has_more = self.kinds.iter().any(|kind| next_of(kind).is_some());
        self.next_sleep = now + if has_more { SLEEP_INTERVAL } else { HOUSEKEEPING_PERIOD };
    }

    fn evict(&mut self, entity: IdleEntity) {
        self.with_epoch(entity.shard, |epoch, cx| epoch.put_to_sleep(cx, &entity.key));
    }

    fn idle_bytes(&self) -> usize {
        self.kinds.iter().map(|kind| kind.idle().bytes()).sum()
    }

    fn with_all_epochs(&mut self, act: impl Fn(&mut ShardEpoch<S>, &mut Context<'_, S>)) {
        for id in Vec::from_iter(self.owned.keys().copied()) {
            self.with_epoch(id, &act);
        }
    }

    fn with_epoch(
        &mut self,
        id: ShardId,
        act: impl FnOnce(&mut ShardEpoch<S>, &mut Context<'_, S>),
    ) {
        self.with_shard(id, |owned, cx| act(owned.epoch_mut(), cx));
    }

    /// Every change to a shard goes through this method, which afterwards schedules any follow-up
    /// work.
    fn with_shard(
        &mut self,
        id: ShardId,
        act: impl FnOnce(&mut OwnedShard<S>, &mut Context<'_, S>),
    ) {
        let Some((owned, mut cx)) = self.borrow(id) else { return };
        act(owned, &mut cx);
        self.follow_up(id);
    }

    fn follow_up(&mut self, id: ShardId) {
        let Some((owned, mut cx)) = self.borrow(id) else { return };
        if let Some(loss) = owned.epoch_mut().poll_end(&mut cx) {
            return self.end_epoch(id, loss);
        }
        owned.epoch_mut().poll_store(&mut cx);
        owned.poll_due(&mut cx);
        if let Some(at) = owned.epoch().poll_timeout(cx.now, cx.wall) {
            self.timeouts.wake_by(id, at);
        }
    }

    /// A fenced shard opens again, unless this node is giving it up.
    fn end_epoch(&mut self, id: ShardId, loss: AbortCause) {
        let (owned, mut cx) = self.borrow(id).expect("the node owns the shard");
        let ended = owned.epoch().id();
        let shard = owned.epoch().shard().clone();
        let stays = loss == AbortCause::Fenced && !owned.epoch().is_releasing();
        let unsettled = owned.end_epoch(&mut cx, loss);
        if !unsettled.is_empty() {
            self.unsettled.insert(ended, (shard.clone(), unsettled));
        }
        if stays {
            return self.follow_up(id);
        }
        self.owned.remove(&id);
        self.ids.remove(&shard);
        self.timeouts.remove(id);
        self.outputs.push(Output::Released(id));
    }

    fn borrow(&mut self, id: ShardId) -> Option<(&mut OwnedShard<S>, Context<'_, S>)> {
        let owned = self.owned.get_mut(&id)?;
        let cx = Context {
            now: self.now.time(),
            wall: self.now.wall(),
            config: &self.config,
            random: &mut self.random,
            kind: &mut self.kinds[owned.kind()],
            kind_index: owned.kind(),
            budget: &mut self.budget,
            inbox_bytes: &mut self.inbox_bytes,
            totals: &mut self.totals,
            is_partitioned: self.store.is_partitioned(),
            store: self.store.client_of(owned.epoch().shard()),
            sequencer: &mut self.sequencer,
            outputs: &mut self.outputs,
        };
        Some((owned, cx))
    }
}

/// Returns the epoch `id`, unless it has ended.
fn current<S: Shell>(
    owned: &Map<ShardId, Box<OwnedShard<S>>>,
    id: EpochId,
) -> Option<&ShardEpoch<S>> {
    Some(owned.get(&id.shard)?.epoch()).filter(|epoch| epoch.id() == id)
}

/// The next wake-up time of each shard. Early wake-ups are allowed, so few inputs need an update.
#[derive(Default)]
struct Timeouts {
    by_time: Set<(Time, ShardId)>,
    by_shard: Map<ShardId, Time>,
}

impl Timeouts {
    fn wake_by(&mut self, id: ShardId, at: Time) {
        if self.by_shard.get(&id).is_some_and(|planned| *planned <= at) {
            return;
        }
        self.remove(id);
        self.by_shard.insert(id, at);
        self.by_time.insert((at, id));
    }

    fn remove(&mut self, id: ShardId) {
        if let Some(at) = self.by_shard.remove(&id) {
            self.by_time.remove(&(at, id));
        }
    }

    fn next(&self) -> Option<Time> {
        self.by_time.first().map(|(at, _)| *at)
    }

    fn take_due(&mut self, now: Time) -> Vec<ShardId> {
        let due = self.by_time.iter().take_while(|(at, _)| *at <= now);
        let due = Vec::from_iter(due.map(|(_, id)| *id));
        for id in &due {
            self.remove(*id);
        }
        due
    }
}
