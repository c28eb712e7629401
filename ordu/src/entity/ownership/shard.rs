//! The child that stands for a shard in the cluster. It passes its messages on to the machine.

use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use ordu_core::{Blob, CallFailure, Name, ProcessEvent, StopReason};
use ordu_shards::{Arrival, CallId, Input, Response};
use tokio::select;
use tokio::sync::Semaphore;

use crate::encoding::decode_own;
use crate::entity::call::deadlock::VISITS_MAX;
use crate::entity::call::shard::{EntityPlace, KeysPage, KeysQuery, ShardCaller, ShardRequest};
use crate::entity::cluster::clock_rounds::wait_until_settled;
use crate::entity::driver::{Ownership, ShardDriver};
use crate::entity::execution::kind::EntityKind;
use crate::entity::execution::turn::encode_reply;
use crate::entity::node_state::seen_commits::SeenCommit;
use crate::entity::ownership::heartbeats;
use crate::entity::store::{Key, Shard};
use crate::entity::store_calls;
use crate::instance::Incoming;
use crate::instance::current::entity_entry;
use crate::instance::delivery::{Delivery, ReplyCell};
use crate::node::decoder::take_with;
use crate::node::local::LocalProcess;
use crate::process::runner::ProcessFn;

/// The most keys in one page, and how many pages of a kind a node reads at a time.
const KEYS_MAX: usize = 1_000;
const SCANS_MAX: usize = 2;

/// The grace of a shard that another node already runs, or of a node that stops.
const SHORT_GRACE: Duration = Duration::from_secs(1);

/// A move has no hurry, so its grace lets a start hook, a method and a stop hook take their time.
const MOVE_GRACE_IN_TURNS: u32 = 4;
const MOVE_GRACE_MIN: Duration = Duration::from_secs(30);

const STOPPED: ProcessEvent = ProcessEvent::Stopped { state: None, is_state_lost: false };

/// The driver of the node and the number of shards of each kind, once the node has started.
pub(crate) type Started = Arc<OnceLock<(Weak<ShardDriver>, u32)>>;

pub(crate) fn code(kind: Arc<EntityKind>, started: Started) -> Arc<ProcessFn> {
    let scans = Arc::new(Semaphore::new(SCANS_MAX));
    Arc::new(move |local| {
        let child = ShardChild::new(local, &kind, &started, &scans);
        Box::pin(async move {
            match child {
                Ok(child) => child.run().await,
                Err(reason) => ProcessEvent::StartFailed { reason },
            }
        })
    })
}

struct ShardChild {
    local: LocalProcess,
    kind: Arc<EntityKind>,
    driver: Arc<ShardDriver>,
    shard: Shard,
    /// The store for which the shard was created.
    store_id: u64,
    scans: Arc<Semaphore>,
    seen: SeenCommit,
}

impl ShardChild {
    fn new(
        local: LocalProcess,
        kind: &Arc<EntityKind>,
        started: &Started,
        scans: &Arc<Semaphore>,
    ) -> Result<Self, String> {
        let (driver, count) = started.get().ok_or("the node has not started")?;
        let driver = driver.upgrade().ok_or("the node has stopped")?;
        let store = local.node().entity_store();
        let is_ours =
            |(number, id): &(u32, u64)| number < count && store.id().is_none_or(|own| own == *id);
        let Some((number, store_id)) = decode_own(&local.instance().args()).ok().filter(is_ours)
        else {
            return Err(store.standing().meet_other_store());
        };
        let shard = Shard::new(kind.name(), number, *count);
        let seen = store.seen_commits().entry(&shard);
        Ok(Self {
            local,
            kind: Arc::clone(kind),
            driver,
            shard,
            store_id,
            scans: Arc::clone(scans),
            seen,
        })
    }

    async fn run(self) -> ProcessEvent {
        self.local.report_started().await;
        loop {
            if let Err(end) = self.wait_for_store().await {
                return end;
            }
            if let Some(end) = self.serve().await {
                return end;
            }
        }
    }

    /// Owns the shard until its release. Returns `None` if the node has yielded it to a rival.
    async fn serve(&self) -> Option<ProcessEvent> {
        let standing = self.local.node().entity_store().standing();
        let ownership = self.driver.own(&self.local, &self.kind, self.shard.clone(), self.store_id);
        let mut released = pin!(ownership.released());
        let mut end = None;
        loop {
            select! {
                biased;
                () = &mut released => {
                    let exit = ProcessEvent::Exited { failure: None };
                    return end.or(standing.may_own().then_some(exit));
                }
                next = self.local.instance().next() => match next {
                    Ok(Incoming::Message(delivery)) => self.receive(&ownership, delivery),
                    Ok(Incoming::Stop(reason)) => {
                        end = Some(STOPPED);
                        let grace = self.grace(&reason);
                        let must_hurry = heartbeats::must_hurry(self.local.node());
                        let grace = if must_hurry { Duration::ZERO } else { grace };
                        self.driver.handle(Input::Release { id: ownership.id(), grace });
                    }
                    Ok(Incoming::Question(_) | Incoming::Merge(_)) => (),
                    Err(end) => return Some(end),
                },
            }
        }
    }

    /// Waits until the node may open shards in its store, and sends callers away meanwhile.
    async fn wait_for_store(&self) -> Result<(), ProcessEvent> {
        let store = self.local.node().entity_store();
        let mut admitted = pin!(async {
            let id = store.wait_for_id().await;
            wait_until_settled(self.local.node()).await;
            store.standing().wait_until_may_own().await;
            id
        });
        let id = loop {
            select! {
                biased;
                id = &mut admitted => break id,
                next = self.local.instance().next() => if let Incoming::Stop(_) = next? {
                    return Err(STOPPED);
                },
            }
        };
        if id != self.store_id {
            return Err(ProcessEvent::Exited {
                failure: Some(store.standing().meet_other_store()),
            });
        }
        Ok(())
    }

    fn grace(&self, reason: &StopReason) -> Duration {
        let gauges = self.local.node().entity_store().gauges();
        if *reason == StopReason::Leaving {
            // A leave after an eviction has not done this yet.
            let grace = gauges.begin_leave(None);
            let node = self.local.node();
            node.entity_store().stop_jobs(node.runtime().now() + grace / 3 * 2);
            grace
        } else if *reason == StopReason::Moving {
            let unhurried = MOVE_GRACE_MIN.max(MOVE_GRACE_IN_TURNS * self.kind.turn_timeout());
            gauges.leave_grace().unwrap_or(unhurried)
        } else {
            SHORT_GRACE
        }
    }

    fn receive(&self, ownership: &Ownership, delivery: Delivery) {
        let Delivery { message, method: (_, offset), reply: Some(mut caller), since, .. } =
            delivery
        else {
            return;
        };
        let node = self.local.node();
        let request = match take_with(node, message.into_arguments(offset), decode_own) {
            Ok(ShardRequest::Entity(request)) => request,
            Ok(ShardRequest::Keys { store_id, query }) => {
                return self.list(store_id, query, caller);
            }
            Ok(ShardRequest::Hint(keys)) => {
                self.driver.handle(Input::Hint(ownership.id(), keys));
                return respond(caller, Response::Reply(Blob::default()));
            }
            Ok(ShardRequest::AwaitedReads(key)) => {
                let reader = entity_entry(self.kind.name(), &key);
                let awaited = node.entity_store().awaited_reads().of(reader, VISITS_MAX);
                let reply =
                    encode_reply(&awaited).map_or_else(Response::RolledBack, Response::Reply);
                return respond(caller, reply);
            }
            Ok(ShardRequest::Seen { store_id, commit }) => {
                if store_id == self.store_id {
                    self.driver.handle(Input::Seen(ownership.id(), commit));
                }
                return respond(caller, Response::Reply(Blob::default()));
            }
            Ok(ShardRequest::Locate(key)) => return respond(caller, self.locate(ownership, &key)),
            Ok(ShardRequest::Control(control)) => {
                let deadline = caller.deadline().unwrap_or_default();
                let caller = ShardCaller::new(caller, None);
                let id = ownership.id();
                return self.driver.handle(Input::Control { id, control, caller, deadline });
            }
            Err(error) => return caller.fail(CallFailure::Malformed { reason: error.to_string() }),
        };
        let context = caller.begin().expect("the call has not begun");
        let seen = (request.store_id == Some(self.store_id)).then(|| self.seen.clone());
        let at = since.unwrap_or_else(|| node.runtime().now());
        let method = self.kind.method_of(&request.action);
        // A follower waits on purpose.
        let is_metered = method.is_some() && request.id != CallId::FOLLOWER;
        let metered = is_metered.then(|| self.kind.meter().begin_call(node.runtime(), at));
        let arrival = Arrival {
            method: method.unwrap_or(u16::MAX),
            fingerprint: self.kind.fingerprint_of(node, &request.action),
            request,
            at,
            deadline: context.until,
            caller: ShardCaller::new(caller, seen).with_meter(metered),
            context,
        };
        self.driver.handle(Input::Request(ownership.id(), arrival));
    }

    fn locate(&self, ownership: &Ownership, name: &Name) -> Response {
        let key = Key::new(name.as_bytes());
        if !self.shard.hashes().contains(&key.hash()) {
            return Response::WrongShard(self.shard.count());
        }
        let Some(presence) = ownership.presence(&key) else { return Response::NotOwner };
        let node = self.local.node().id().clone();
        let place = EntityPlace { node, shard: self.shard.number(), presence };
        encode_reply(&place).map_or_else(Response::RolledBack, Response::Reply)
    }

    /// Reads keys of all shards of the kind. That needs no epoch.
    fn list(&self, store_id: Option<u64>, query: KeysQuery, caller: ReplyCell) {
        if store_id != Some(self.store_id) {
            return respond(caller, Response::WrongStore(self.store_id));
        }
        let Ok(permit) = Arc::clone(&self.scans).try_acquire_owned() else {
            return respond(caller, Response::MailboxFull);
        };
        let node = self.local.node().clone();
        let store = Arc::clone(self.driver.store());
        let kind = self.kind.name();
        self.local.node().runtime().spawn(Box::pin(async move {
            let after = query.after.map(|after| Key::new(after.as_bytes()));
            let scan = store.scan(kind, after.as_ref(), query.limit.min(KEYS_MAX));
            let deadline = caller.deadline().unwrap_or_default();
            let response = match store_calls::limited(&node, deadline, scan).await {
                Ok(keys) => {
                    let names: KeysPage =
                        keys.iter().flat_map(|key| Name::new(key.bytes().clone())).collect();
                    encode_reply(&names).map_or_else(Response::RolledBack, Response::Reply)
                }
                Err(failure) => Response::StoreUnavailable(failure.to_string()),
            };
            drop(permit);
            respond(caller, response);
        }));
    }
}

/// Sends a response that reveals no commit.
fn respond(caller: ReplyCell, response: Response) {
    ShardCaller::new(caller, None).respond(response);
}
