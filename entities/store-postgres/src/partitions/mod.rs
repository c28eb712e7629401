//! The store on Citus. Citus places the data on its workers, moves it, and tracks where it is.
//!
//! The shards of all kinds with the same number form a **partition**, which is stored in one Citus
//! shard. No transaction spans two servers: `servers` routes each operation to the worker with its
//! partition, `channel` delivers writes to other partitions through an outbox, and `dispatcher`
//! schedules those deliveries. The coordinator stores only the manifest and the heartbeats.
//!
//! Only the feature `citus` builds this module. Without it, `no_partitions` takes its place.

mod channel;
mod dispatcher;
#[cfg(test)]
mod model;
mod outbox_entry;
mod servers;
#[cfg(test)]
#[cfg(unix)]
mod tests;
mod version;

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join3;
use ordu::Blob;
use ordu::internal::store::{
    Commit, DueQuery, DueRow, Key, Page, Partitioned, Read, Row, RowId, Shard,
};
use ordu::store::{StoreError, StoreErrorKind};
use tokio::time::{sleep, timeout};

use crate::Postgres;
use crate::partitions::dispatcher::Dispatcher;
use crate::partitions::servers::Servers;
use crate::pool::Pool;
use crate::schema::Schema;

/// Like [`schema::STEPS`](crate::schema::STEPS), for a store on Citus.
const STEPS: &[&str] = &[concat!(
    include_str!("../sql/tables.sql"),
    include_str!("../sql/common.sql"),
    include_str!("../sql/partitions.sql"),
    include_str!("../sql/outbox.sql"),
    include_str!("../sql/citus.sql")
)];

/// The interval between probes of the servers.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// If the coordinator does not respond within this time, a heartbeat checks the workers instead.
const COORDINATOR_PATIENCE: Duration = Duration::from_secs(1);

/// Succeeds, because this build supports `citus=on`.
pub(crate) fn check_support() -> Result<(), StoreError> {
    Ok(())
}

/// Returns the migrations. Fails unless the database has a supported version of Citus.
pub(crate) async fn steps(pool: &Pool) -> Result<&'static [&'static str], StoreError> {
    version::check(pool).await.map(|()| STEPS)
}

/// Returns what a node needs to know about the servers of `store`.
pub(crate) fn partitioned(store: &Postgres) -> Option<&dyn Partitioned> {
    Some(store)
}

pub(crate) struct Partitions {
    servers: Servers,
    dispatcher: Dispatcher,
    heartbeat_failure: Mutex<Option<String>>,
}

impl Partitions {
    /// Returns `None` if the store has no manifest.
    pub(crate) async fn discover(pool: &Pool, schema: &Schema) -> Result<Option<Self>, StoreError> {
        let servers = Servers::discover(pool, schema).await?;
        Ok(servers.map(|servers| Self {
            servers,
            dispatcher: Dispatcher::default(),
            heartbeat_failure: Mutex::default(),
        }))
    }

    pub(crate) async fn open(&self, shards: &[Shard], step: u64) -> Result<Vec<u64>, StoreError> {
        let epochs = self.servers.scatter(shards, Shard::number, |target, shards| async move {
            target.procedures().open(&shards, step).await
        });
        let epochs = epochs.await?;
        self.dispatcher.queue_audits(&self.servers, shards.iter().map(Shard::number));
        Ok(epochs)
    }

    pub(crate) async fn read(&self, reads: &[Read]) -> Result<Vec<Page>, StoreError> {
        let pages = self.servers.scatter(
            reads,
            |read| read.shard.number(),
            |target, reads| async move { target.procedures().read(&reads).await },
        );
        pages.await
    }

    pub(crate) async fn commit(&self, commits: &[Commit]) -> Result<Vec<bool>, StoreError> {
        let count = self.servers.partitions();
        if commits.iter().any(|commit| commit.shard.count() != count) {
            return Err(StoreError::with_kind(
                StoreErrorKind::Mismatch,
                format!("it has {count} shards"),
            ));
        }
        let results = self.servers.scatter(
            commits,
            |commit| commit.shard.number(),
            |target, commits| async move { target.procedures().commit(&commits).await },
        );
        let results = results.await?;
        let accepted = commits.iter().zip(&results).filter(|(_, is_accepted)| **is_accepted);
        self.dispatcher.handle_commits(&self.servers, accepted.map(|(commit, _)| commit));
        Ok(results)
    }

    pub(crate) async fn due(&self, queries: &[DueQuery]) -> Result<Vec<Vec<DueRow>>, StoreError> {
        let pages = self.servers.scatter(
            queries,
            |query| query.shard.number(),
            |target, queries| async move { target.procedures().due(&queries).await },
        );
        pages.await
    }

    pub(crate) async fn scan(
        &self,
        kind: &str,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Key>, StoreError> {
        let mut keys = Vec::new();
        for target in self.servers.runs(self.partition_of(after)) {
            if keys.len() < limit {
                let found = target.procedures().scan(kind, after, limit - keys.len()).await;
                keys.extend(target.finish(found).await?);
            }
        }
        Ok(keys)
    }

    pub(crate) async fn kinds(&self) -> Result<Vec<String>, StoreError> {
        let mut kinds = BTreeSet::new();
        for target in self.servers.targets(0..self.servers.partitions()) {
            kinds.extend(target.finish(target.procedures().kinds().await).await?);
        }
        Ok(kinds.into_iter().collect())
    }

    pub(crate) async fn export(
        &self,
        after: Option<&RowId>,
        limit: usize,
    ) -> Result<Vec<(RowId, Row)>, StoreError> {
        for target in self.servers.runs(self.partition_of(after.map(|id| &id.key))) {
            let page = target.finish(target.procedures().export(after, limit).await).await?;
            if !page.is_empty() {
                return Ok(page);
            }
        }
        Ok(Vec::new())
    }

    /// Nodes keep serving without the coordinator. They cannot see each other's heartbeat records
    /// then, so the two sides of a network partition may take shards from each other, but epochs
    /// keep that safe.
    pub(crate) async fn heartbeat(
        &self,
        on_coordinator: impl Future<Output = Result<Vec<(u64, Blob)>, StoreError>>,
    ) -> Result<Vec<(u64, Blob)>, StoreError> {
        let records = within(COORDINATOR_PATIENCE, on_coordinator).await;
        *lock(&self.heartbeat_failure) =
            records.as_ref().err().map(|error| format!("the coordinator: {error}"));
        if records.is_err() && self.servers.reaches_any().await { Ok(Vec::new()) } else { records }
    }

    fn partition_of(&self, key: Option<&Key>) -> u32 {
        key.map_or(0, |key| key.shard(self.servers.partitions()))
    }
}

#[async_trait]
impl Partitioned for Postgres {
    fn servers(&self) -> Vec<u32> {
        self.partitions.get().map(|partitions| partitions.servers.ids()).unwrap_or_default()
    }

    async fn deliver(&self, arrived: &(dyn Fn(Vec<RowId>) + Sync)) {
        let Partitions { servers, dispatcher, .. } = loop {
            match self.find_partitions().await {
                Ok(Some(partitions)) => break partitions,
                Ok(None) | Err(_) => sleep(PROBE_INTERVAL).await,
            }
        };
        let probe = async {
            loop {
                sleep(PROBE_INTERVAL).await;
                let was_sick = servers.problem().is_some();
                servers.probe().await;
                if was_sick && servers.problem().is_none() {
                    dispatcher.handle_recovery(servers);
                }
            }
        };
        join3(probe, dispatcher.recheck_blocked(servers), dispatcher.run(servers, arrived)).await;
    }

    async fn flush(&self) -> Result<(), StoreError> {
        let Some(Partitions { servers, dispatcher, .. }) = self.find_partitions().await? else {
            return Ok(());
        };
        dispatcher.flush(servers).await
    }

    fn losses(&self) -> Vec<String> {
        self.partitions.get().map(|partitions| partitions.dispatcher.losses()).unwrap_or_default()
    }

    async fn accept_losses(&self, partition: u32) -> Result<(), StoreError> {
        let Some(Partitions { servers, dispatcher, .. }) = self.partitions.get() else {
            return Ok(());
        };
        dispatcher.accept_losses(servers, partition).await
    }

    fn problem(&self) -> Option<String> {
        let Partitions { servers, dispatcher, heartbeat_failure } = self.partitions.get()?;
        servers
            .problem()
            .or_else(|| dispatcher.problem())
            .or_else(|| lock(heartbeat_failure).clone())
    }
}

async fn within<T>(
    limit: Duration,
    operation: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    let silence = |_| {
        Err(StoreError::unavailable(
            "it is not responding; check that it is running and not overloaded",
        ))
    };
    timeout(limit, operation).await.unwrap_or_else(silence)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
