//! The process of a shard. It passes each request to the task of its entity, and keeps the time.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{BoxFuture, select};
use ordu_core::{CallError, CallFailure, Name, ProcessEvent, Time, WallTime};
use tokio::select;

use crate::call::entity::{Action, ShardRequest, Verdict};
use crate::encoding::decode_own;
use crate::entity::EntitySettings;
use crate::entity::agenda::{Alarm, PAGE};
use crate::entity::lanes::Lanes;
use crate::entity::roster::Roster;
use crate::entity::site::Site;
use crate::entity::tenure::Tenure;
use crate::entity::turn::{Activation, Turns, plain};
use crate::instance::Incoming;
use crate::instance::delivery::{Delivery, ReplyCell};
use crate::node::decoder::take_with;
use crate::node::local::LocalProcess;
use crate::process::entity::Entity;
use crate::process::runner::ProcessFn;
use crate::store::{DueQuery, Key, Shard};
use crate::telemetry::entity_gauges::ShardReport;
use crate::util::locks::lock;

/// How many full mailboxes a shard holds.
const MAILBOXES_MAX: usize = 4;

const SLEEPS_MAX: usize = 1_024;

const KEYS_MAX: usize = 1_000;

/// How often an idle shard checks its epoch, in seconds.
const CHECK_PERIOD: u64 = 3;

/// How long a stopping shard waits for its running turns. The next owner repeats the others.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A fenced owner leaves the shard to the other one for at least this time, or up to twice as long.
/// It doubles while the two take turns, so that each side gets enough time to commit.
const BACKOFF_MIN: Duration = Duration::from_millis(30);
const BACKOFF_MAX: Duration = Duration::from_millis(480);

/// An owner that has kept its shard for this long had no rival.
const UNDISPUTED: Duration = Duration::from_secs(10);

/// An entity in memory, without its type, so that all kinds share the code of a shard.
#[async_trait]
trait Awake: Send {
    fn bytes(&self) -> usize;

    /// Does `job`, and returns whether the entity stays in memory. See [`Turns::answer`].
    async fn work(&mut self, owner: &Owner, key: &Key, job: Job, is_checked: bool) -> bool;
}

#[async_trait]
impl<P: Entity> Awake for Activation<P> {
    fn bytes(&self) -> usize {
        self.bytes()
    }

    async fn work(&mut self, owner: &Owner, key: &Key, job: Job, is_checked: bool) -> bool {
        let mut turns = Turns::new(self, key, &owner.site, &owner.tenure);
        let must_sleep = matches!(job, Job::Sleep);
        match job {
            Job::Request(request, cell) => turns.answer(request, cell, is_checked).await,
            Job::Fire => {
                turns.fire().await;
                owner.tenure.agenda_changed().notify_one();
            }
            Job::Sleep => (),
        }
        turns.finish(must_sleep).await
    }
}

type Load =
    for<'a> fn(&'a Site, &'a Tenure, &'a Key) -> BoxFuture<'a, Result<Box<dyn Awake>, CallError>>;

pub(super) fn code<P: Entity>(site: Arc<Site>) -> Arc<ProcessFn> {
    code_with(site, |site, tenure, key| {
        Box::pin(async { Ok(Activation::<P>::load(site, tenure, key).await? as _) })
    })
}

fn code_with(site: Arc<Site>, load: Load) -> Arc<ProcessFn> {
    Arc::new(move |local| Box::pin(run(Arc::clone(&site), load, local)))
}

/// Owns the shard, in one tenure after another, until the process is told to stop.
async fn run(site: Arc<Site>, load: Load, local: LocalProcess) -> ProcessEvent {
    let (node, instance) = (local.node(), local.instance());
    let refuse = |reason: &str| ProcessEvent::StartFailed { reason: reason.into() };
    let Some((lanes, settings)) = site.started() else {
        return refuse("the node has stopped");
    };
    let is_ours = |(number, id): &(u32, u64)| {
        *number < settings.shards && node.entity_store().id().is_none_or(|own| own == *id)
    };
    let Some((number, store_id)) = decode_own(&instance.args()).ok().filter(is_ours) else {
        return refuse(&node.entity_store().gauges().meet_other_store());
    };
    local.report_started().await;
    let mut backoff = Duration::ZERO;
    loop {
        let shard = Shard::new(site.methods.name(), number, settings.shards);
        let owner = Ownership(Arc::new(Owner {
            tenure: Tenure::new(local.clone(), Arc::clone(&lanes), shard),
            site: Arc::clone(&site),
            load,
            lanes: Arc::clone(&lanes),
            settings,
            store_id,
            roster: Mutex::new(Roster::new()),
            bytes_max: AtomicUsize::new(settings.max_awake_bytes / settings.shards as usize),
        }));
        node.entity_store().gauges().add_shard(instance.id().number);
        let mut random = [0];
        node.runtime().fill_random(&mut random);
        let opens_at = node.runtime().now() + (backoff + backoff * random[0].into() / 256);
        if let Some(end) = owner.0.serve(opens_at).await {
            return end;
        }
        node.entity_store().gauges().count_fence();
        let is_new = opens_at + UNDISPUTED < node.runtime().now();
        backoff = if is_new { BACKOFF_MIN } else { (backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX) };
    }
}

enum Job {
    Request(ShardRequest, ReplyCell),
    Fire,
    Sleep,
}

struct Owner {
    tenure: Arc<Tenure>,
    site: Arc<Site>,
    load: Load,
    lanes: Arc<Lanes>,
    settings: EntitySettings,
    /// The store for which the shard was created.
    store_id: u64,
    roster: Mutex<Roster<Box<dyn Awake>, Job>>,
    /// This shard's part of the node's budget.
    bytes_max: AtomicUsize,
}

/// Ends the tenure, also if the node drops the process.
struct Ownership(Arc<Owner>);

impl Drop for Ownership {
    fn drop(&mut self) {
        self.0.tenure.end();
        let tenure = &self.0.tenure;
        tenure.node().entity_store().gauges().remove_shard(tenure.instance().id().number);
    }
}

impl Owner {
    /// Returns the end of the process, or `None` if another node has taken the shard.
    async fn serve(self: &Arc<Self>, opens_at: Time) -> Option<ProcessEvent> {
        let (tenure, instance) = (&self.tenure, self.tenure.instance());
        tenure.spawn(Arc::clone(self).fire_timers(opens_at));
        tenure.spawn(Arc::clone(self).keep_house());
        let mut ended = pin!(tenure.ended());
        loop {
            select! {
                biased;
                () = &mut ended => return None,
                next = instance.next() => match next {
                    Ok(Incoming::Message(delivery)) => self.receive(delivery),
                    Ok(Incoming::Stop(_)) => break,
                    Ok(Incoming::Question(_) | Incoming::Merge(_)) => (),
                    Err(end) => return Some(end),
                },
            }
        }
        instance.reject_calls();
        drop(lock(&self.roster).withdraw(|_| true));
        let (runtime, deadline) = (tenure.node().runtime(), tenure.now() + DRAIN_TIMEOUT);
        let drained = async {
            while 0 < lock(&self.roster).load() || !tenure.is_flushed() {
                runtime.sleep_until(runtime.now() + Duration::from_millis(1)).await;
            }
        };
        tenure.node().scheduler().until(deadline, select(ended, pin!(drained))).await;
        Some(ProcessEvent::Stopped { state: None, is_state_lost: false })
    }

    fn receive(self: &Arc<Self>, Delivery { message, method, reply, .. }: Delivery) {
        let (node, Some(cell)) = (self.tenure.node(), reply) else { return };
        let arguments = message.into_arguments(method.1);
        let request: ShardRequest = match take_with(node, arguments, decode_own) {
            Ok(request) => request,
            Err(error) => return cell.fail(CallFailure::Malformed { reason: error.to_string() }),
        };
        if request.store_id != Some(self.store_id) {
            return cell.reply(Box::new(Verdict::Store(self.store_id)));
        }
        if let Action::List { after, limit } = request.action {
            return self.tenure.spawn(Arc::clone(self).list(after, limit.min(KEYS_MAX), cell));
        }
        let (key, max) = (Key::new(request.key.as_bytes()), node.mailbox_capacity());
        if key.shard(self.settings.shards) != self.tenure.shard().number() {
            return cell.reply(Box::new(Verdict::Shards(self.settings.shards)));
        }
        let roster = lock(&self.roster);
        let is_full = max <= roster.jobs_of(&key) || max <= roster.load() / MAILBOXES_MAX;
        drop(roster);
        if is_full {
            return cell.fail(CallFailure::Overloaded);
        }
        self.push(key, Job::Request(request, cell));
    }

    async fn list(self: Arc<Self>, after: Option<Name>, limit: usize, cell: ReplyCell) {
        let Ok(_permit) = self.site.scans.try_acquire() else {
            return cell.fail(CallFailure::Overloaded);
        };
        let after = after.map(|after| Key::new(after.as_bytes()));
        let kind = self.site.methods.name();
        let scan = self.lanes.persist(|store| store.scan(kind, after.as_ref(), limit));
        let until = cell.deadline().unwrap_or_default();
        if let Some(keys) = self.tenure.node().scheduler().until(until, scan).await {
            let names: Vec<_> =
                keys.iter().flat_map(|key| Name::new(key.bytes().clone())).collect();
            cell.reply(Box::new(plain(&names).map_or_else(Verdict::from, Verdict::Reply)));
        }
    }

    fn push(self: &Arc<Self>, key: Key, job: Job) {
        let Some(entity) = lock(&self.roster).push(&key, job) else { return };
        self.tenure.spawn(Arc::clone(self).work(key, entity));
    }

    /// Does the jobs of one entity until none is left.
    async fn work(self: Arc<Self>, key: Key, mut entity: Option<Box<dyn Awake>>) {
        // The jobs up to this number had arrived before the last load began.
        let mut checked = 0;
        loop {
            let loaded = match entity.take() {
                Some(entity) => Ok(entity),
                None => {
                    checked = lock(&self.roster).arrivals();
                    (self.load)(&self.site, &self.tenure, &key).await
                }
            };
            let job = lock(&self.roster).pop(&key);
            match (loaded, job) {
                (Ok(mut awake), Some((number, job))) => {
                    entity = awake.work(&self, &key, job, number <= checked).await.then_some(awake);
                }
                (Err(error), Some((_, job))) => self.refuse(&key, job, error),
                (loaded, None) => entity = loaded.ok(),
            }
            if self.park(&key, &mut entity) {
                return self.put_to_sleep(2);
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    fn park(&self, key: &Key, entity: &mut Option<Box<dyn Awake>>) -> bool {
        let mut roster = lock(&self.roster);
        let is_done = roster.jobs_of(key) == 0;
        if is_done {
            let bytes = entity.as_deref().map(Awake::bytes);
            roster.park(self.tenure.now(), key, entity.take().zip(bytes));
        }
        is_done
    }

    /// Fails a job of an entity with a damaged record.
    fn refuse(&self, key: &Key, job: Job, error: CallError) {
        match job {
            Job::Request(_, cell) => cell.reply(Box::new(Verdict::from(error))),
            Job::Fire => {
                let (now, mut agenda) = (self.wall(), self.tenure.agenda());
                agenda.handle_attempt(now, key, &Alarm::default(), Some(error.to_string()));
                agenda.handle_fired(key, &[Alarm::default()]);
                self.tenure.agenda_changed().notify_one();
            }
            Job::Sleep => (),
        }
    }

    fn put_to_sleep(self: &Arc<Self>, count: usize) {
        let (now, bytes_max) = (self.tenure.now(), self.bytes_max.load(Ordering::Relaxed));
        let is_old = |since| self.site.config.sleep_after <= now.since(since);
        for _ in 0..count {
            let mut roster = lock(&self.roster);
            let has_room = roster.load() < SLEEPS_MAX || bytes_max < roster.size().1;
            let may_begin = has_room && !self.tenure.instance().is_stopping();
            let Some(key) = roster.sleepiest(is_old, bytes_max).filter(|_| may_begin) else {
                return;
            };
            let entity = roster.push(&key, Job::Sleep).flatten();
            drop(roster);
            self.tenure.spawn(Arc::clone(self).work(key, entity));
        }
    }

    /// Opens the shard, and then wakes each entity when its timer is due.
    async fn fire_timers(self: Arc<Self>, opens_at: Time) {
        let (tenure, instance) = (&self.tenure, self.tenure.instance());
        tenure.node().runtime().sleep_until(opens_at).await;
        if tenure.node().entity_store().wait_for_id().await != self.store_id {
            return instance.end(Some(tenure.node().entity_store().gauges().meet_other_store()));
        }
        if let Err(error) = tenure.open().await {
            return instance.end(Some(format!("cannot read the record of the shard: {error}")));
        }
        while !instance.is_stopping() {
            let now = self.wall();
            std::iter::from_fn(|| tenure.agenda().pop(now))
                .for_each(|key| self.push(key, Job::Fire));
            let page = tenure.agenda().poll_page(now);
            if let Some((after, until)) = page {
                let queries =
                    [DueQuery { shard: tenure.shard().clone(), after, until, limit: PAGE }];
                let page = self.lanes.persist(|store| store.due(&queries)).await.remove(0);
                tenure.agenda().handle_page(page);
                continue;
            }
            // The wall clock can jump, so no wait is longer than a second.
            let next = tenure.agenda().next().map_or(u64::MAX, |(due, _)| due.as_millis());
            let wait = Duration::from_millis(next.saturating_sub(now.as_millis()).min(1_000));
            let changed = tenure.agenda_changed().notified();
            tenure.node().scheduler().until(tenure.now() + wait, changed).await;
        }
    }

    /// Runs at each full second, so that the checks of all shards share an operation.
    async fn keep_house(self: Arc<Self>) {
        let (tenure, instance) = (&self.tenure, self.tenure.instance());
        let node = tenure.node();
        loop {
            let second = tenure.now().as_micros() / 1_000_000 + 1;
            node.runtime().sleep_until(Time::from_millis(second * 1_000)).await;
            let (awake, awake_bytes) = lock(&self.roster).size();
            let report =
                ShardReport { awake, awake_bytes, overdue: tenure.agenda().overdue(self.wall()) };
            let shards = node.entity_store().gauges().update_shard(instance.id().number, report);
            self.bytes_max.store(self.settings.max_awake_bytes / shards, Ordering::Relaxed);
            self.put_to_sleep(SLEEPS_MAX);
            if let Some(reason) = node.entity_store().gauges().store_trouble(tenure.now()) {
                self.tell_callers(&reason);
            }
            if second.is_multiple_of(CHECK_PERIOD) {
                tenure.check_epoch();
            }
        }
    }

    /// Tells the waiting callers what is wrong with the store. They ask again until their deadline.
    fn tell_callers(&self, reason: &str) {
        let jobs =
            lock(&self.roster).withdraw(|job| matches!(job, Job::Request(of, _) if of.may_stall));
        let caller = |job| if let Job::Request(_, cell) = job { Some(cell) } else { None };
        for cell in self.tenure.withdraw_callers().chain(jobs.into_iter().filter_map(caller)) {
            cell.reply(Box::new(Verdict::Stalled(reason.to_owned())));
        }
    }

    fn wall(&self) -> WallTime {
        self.tenure.node().runtime().wall()
    }
}
