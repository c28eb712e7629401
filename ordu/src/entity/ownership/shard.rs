//! The child that represents a shard for placement. Its node owns the shard for as long as the
//! child runs, but requests bypass the child's task and mailbox.

use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use ordu_core::{ProcessEvent, StopReason};
use ordu_shards::Input;
use tokio::select;
use tokio::sync::Semaphore;

use crate::encoding::decode_own;
use crate::entity::cluster::clock_rounds::wait_until_settled;
use crate::entity::driver::ShardDriver;
use crate::entity::execution::kind::EntityKind;
use crate::entity::ownership::heartbeats;
use crate::entity::ownership::requests::RequestHandler;
use crate::entity::store::Shard;
use crate::instance::Incoming;
use crate::node::local::LocalProcess;
use crate::process::runner::ProcessFn;

/// How many pages of the keys of one kind a node reads at a time.
const SCANS_MAX: usize = 2;

/// The grace period when another node already runs the shard, or when this node is stopping.
const SHORT_GRACE: Duration = Duration::from_secs(1);

/// A planned move is not urgent, so its grace period is long enough for a start hook, a method and
/// a stop hook to finish.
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
            return Err(store.service_status().meet_other_store());
        };
        let shard = Shard::new(kind.name(), number, *count);
        Ok(Self {
            local,
            kind: Arc::clone(kind),
            driver,
            shard,
            store_id,
            scans: Arc::clone(scans),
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

    /// Owns the shard until its release. Returns `None` if the node has yielded it to the other
    /// side of a network partition.
    async fn serve(&self) -> Option<ProcessEvent> {
        let service_status = self.local.node().entity_store().service_status();
        let ownership = self.driver.own(&self.local, &self.kind, self.shard.clone(), self.store_id);
        let table = self.local.node().entity_store().shard_table();
        let handler = RequestHandler {
            id: ownership.id(),
            local: self.local.clone(),
            kind: Arc::clone(&self.kind),
            driver: Arc::clone(&self.driver),
            shard: self.shard.clone(),
            store_id: self.store_id,
            scans: Arc::clone(&self.scans),
            seen: table.entry(&self.shard).seen().clone(),
        };
        let _registration = table.register(&self.shard, Arc::new(handler));
        let mut released = pin!(ownership.released());
        let mut end = None;
        loop {
            select! {
                biased;
                () = &mut released => {
                    let exit = ProcessEvent::Exited { failure: None };
                    return end.or(service_status.may_own().then_some(exit));
                }
                next = self.local.instance().next() => match next {
                    Ok(Incoming::Stop(reason)) => {
                        end = Some(STOPPED);
                        let grace = self.grace(&reason);
                        let must_hurry = heartbeats::must_hurry(self.local.node());
                        let grace = if must_hurry { Duration::ZERO } else { grace };
                        self.driver.handle(Input::Release { id: ownership.id(), grace });
                    }
                    Ok(Incoming::Message(_) | Incoming::Question(_) | Incoming::Merge(_)) => (),
                    Err(end) => return Some(end),
                },
            }
        }
    }

    /// Waits until the node may open shards in its store. Callers retry meanwhile.
    async fn wait_for_store(&self) -> Result<(), ProcessEvent> {
        let store = self.local.node().entity_store();
        let mut admitted = pin!(async {
            let id = store.wait_for_id().await;
            wait_until_settled(self.local.node()).await;
            store.service_status().wait_until_may_own().await;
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
                failure: Some(store.service_status().meet_other_store()),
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
}
