//! Knows which server has each partition, and how this node reaches it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join_all, select_ok};
use ordu::store::{StoreError, StoreErrorKind};

use crate::call::ProcedureCall;
use crate::connection::Moved;
use crate::partitions::{lock, within};
use crate::pool::Pool;
use crate::procedures::{OutboxEntry, PartitionScope, Procedures, in_given_order};
use crate::schema::Schema;

/// The timeout of a probe, including the login.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Servers {
    coordinator: Pool,
    schema: Schema,
    /// The id of the store, as its partitions have it.
    store: i64,
    /// The distribution value of each partition.
    values: Vec<i64>,
    by_partition: Mutex<Vec<Arc<Server>>>,
    /// What the last probes have found.
    failures: Mutex<Vec<String>>,
}

struct Server {
    /// Stays the same if a standby takes over.
    id: u32,
    /// The host and the port.
    address: String,
    direct: Pool,
    /// Connections to the coordinator for forwarded calls. They hang if this server hangs, so each
    /// server has its own pool.
    forwarding: Pool,
    is_forwarded: AtomicBool,
}

/// Some partitions of one server.
pub(super) struct Target<'a> {
    servers: &'a Servers,
    server: Arc<Server>,
    numbers: Vec<u32>,
}

impl Servers {
    /// Distributes the tables if no node has done that yet. Returns `None` without a manifest.
    pub(super) async fn discover(
        coordinator: &Pool,
        schema: &Schema,
    ) -> Result<Option<Self>, StoreError> {
        let outputs = ProcedureCall::new(coordinator, schema, "ordu_partition").run(2).await?;
        let Some(store) = outputs.value("store") else { return Ok(None) };
        let servers = Self {
            coordinator: coordinator.sibling(None),
            schema: schema.clone(),
            store,
            values: outputs.array("chosen"),
            by_partition: Mutex::default(),
            failures: Mutex::default(),
        };
        servers.locate(coordinator).await?;
        servers.probe().await;
        Ok(Some(servers))
    }

    pub(super) fn partitions(&self) -> u32 {
        self.values.len() as u32
    }

    /// Returns the id of the server of each partition.
    pub(super) fn ids(&self) -> Vec<u32> {
        lock(&self.by_partition).iter().map(|server| server.id).collect()
    }

    pub(super) fn problem(&self) -> Option<String> {
        let failures = lock(&self.failures);
        (!failures.is_empty()).then(|| failures.join(" | "))
    }

    /// Asks the server behind `pool` where each partition is.
    async fn locate(&self, pool: &Pool) -> Result<(), StoreError> {
        let call = ProcedureCall::new(pool, &self.schema, "ordu_locate").urgent();
        let outputs = call.array(&self.values, |value| *value).run(3).await?;
        let [ids, ports] = ["servers", "ports"].map(|name| outputs.array::<i32>(name));
        if ids.len() != self.values.len() {
            return Err(StoreError::new(
                "each Citus shard must lie on exactly one primary; see `citus_shards`",
            ));
        }

        let mut current = lock(&self.by_partition);
        let mut known = BTreeMap::from_iter(
            current.iter().map(|server| ((server.id, server.address.clone()), Arc::clone(server))),
        );
        // A new worker is probably behind the same firewall as the others.
        let is_forwarded =
            !current.is_empty() && current.iter().all(|server| server.is_forwarded());
        current.clear();
        for ((id, port), host) in ids.into_iter().zip(ports).zip(outputs.array::<&str>("hosts")) {
            let entry = known.entry((id.cast_unsigned(), format!("{host}:{port}")));
            current.push(Arc::clone(entry.or_insert_with_key(|(id, address)| {
                Arc::new(Server {
                    id: *id,
                    address: address.clone(),
                    direct: self.coordinator.sibling(Some((host, port as u16))),
                    forwarding: self.coordinator.sibling(None),
                    is_forwarded: is_forwarded.into(),
                })
            })));
        }
        Ok(())
    }

    /// Detects moved partitions and failovers, chooses between a direct and a forwarded connection
    /// for each server, and records which servers are failing.
    pub(super) async fn probe(&self) {
        let located = within(PROBE_TIMEOUT, self.locate(&self.coordinator)).await;
        let targets = self.targets(0..self.partitions());
        let reached = join_all(targets.iter().map(Target::choose_way)).await;
        let mut failures =
            Vec::from_iter(located.err().map(|error| format!("the coordinator: {error}")));
        failures.extend(reached.into_iter().filter_map(Result::err).map(|error| error.to_string()));
        *lock(&self.failures) = failures;
    }

    /// Returns whether any server with partitions answers.
    pub(super) async fn reaches_any(&self) -> bool {
        let targets = self.targets(0..self.partitions());
        let pings = targets.iter().map(|target| target.ping(target.server.is_forwarded()).boxed());
        select_ok(Vec::from_iter(pings)).await.is_ok()
    }

    /// Groups partitions by their servers.
    pub(super) fn targets(&self, numbers: impl IntoIterator<Item = u32>) -> Vec<Target<'_>> {
        let by_partition = lock(&self.by_partition);
        let mut targets = BTreeMap::new();
        for number in BTreeSet::from_iter(numbers) {
            let server = &by_partition[number as usize];
            let new = || Target { servers: self, server: Arc::clone(server), numbers: Vec::new() };
            targets.entry(server.id).or_insert_with(new).numbers.push(number);
        }
        targets.into_values().collect()
    }

    /// Returns the partitions from `first` on, in order, grouping consecutive ones on the same
    /// server.
    pub(super) fn runs(&self, first: u32) -> Vec<Target<'_>> {
        let by_partition = lock(&self.by_partition);
        let server = |number: &u32| &by_partition[*number as usize];
        let numbers = Vec::from_iter(first..self.partitions());
        let runs = numbers.chunk_by(|one, next| server(one).id == server(next).id);
        runs.map(|run| Target {
            servers: self,
            server: Arc::clone(server(&run[0])),
            numbers: run.to_vec(),
        })
        .collect()
    }

    /// Runs `operation` once for each server, with the `items` of its partitions. Returns the
    /// results in the order of the items. The batches of a node normally concern one server.
    pub(super) async fn scatter<'a, I: Clone, T, F: Future<Output = Result<Vec<T>, StoreError>>>(
        &'a self,
        items: &'a [I],
        partition: fn(&I) -> u32,
        operation: impl Fn(Arc<Target<'a>>, Cow<'a, [I]>) -> F,
    ) -> Result<Vec<T>, StoreError> {
        if items.iter().any(|item| self.partitions() <= partition(item)) {
            let reason = format!("it has only {} shards", self.partitions());
            return Err(StoreError::with_kind(StoreErrorKind::Mismatch, reason));
        }
        let mut order = Vec::new();
        let mut parts = Vec::new();
        for target in self.targets(items.iter().map(partition)) {
            let is_own =
                |index: &usize| target.numbers.binary_search(&partition(&items[*index])).is_ok();
            let indexes = Vec::from_iter((0..items.len()).filter(is_own));
            let own = if indexes.len() == items.len() {
                Cow::Borrowed(items)
            } else {
                indexes.iter().map(|index| items[*index].clone()).collect()
            };
            order.extend(indexes);
            let target = Arc::new(target);
            let part = operation(Arc::clone(&target), own);
            parts.push(async move { target.finish(part.await).await });
        }
        let mut results = Vec::new();
        for part in join_all(parts).await {
            results.extend(part?);
        }
        Ok(in_given_order(&order, results))
    }
}

impl Server {
    fn is_forwarded(&self) -> bool {
        self.is_forwarded.load(Ordering::Relaxed)
    }

    fn pool(&self, is_forwarded: bool) -> &Pool {
        if is_forwarded { &self.forwarding } else { &self.direct }
    }
}

impl Target<'_> {
    /// Pass their results through [`finish`](Self::finish).
    pub(super) fn procedures(&self) -> Procedures<'_> {
        self.procedures_by(self.server.is_forwarded())
    }

    fn procedures_by(&self, is_forwarded: bool) -> Procedures<'_> {
        let Servers { schema, store, values, .. } = self.servers;
        let scope = PartitionScope {
            values,
            numbers: &self.numbers,
            is_forwarded,
            outbox_entries: OutboxEntry::all_of,
        };
        Procedures::new(self.server.pool(is_forwarded), schema, Some(*store)).within(scope)
    }

    /// Names the server in an error. After a move, it also finds the new server for the retry.
    pub(super) async fn finish<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        let Err(error) = result else { return result };
        if error.source().is_some_and(|source| source.is::<Moved>()) {
            // If this fails, the next probe locates the partition.
            drop(self.servers.locate(self.server.pool(self.server.is_forwarded())).await);
        }
        Err(self.blame(&error))
    }

    fn blame(&self, error: &StoreError) -> StoreError {
        StoreError::with_kind(error.kind(), format!("the worker {}: {error}", self.server.address))
    }

    async fn ping(&self, is_forwarded: bool) -> Result<(), StoreError> {
        let procedures = self.procedures_by(is_forwarded);
        match within(PROBE_TIMEOUT, procedures.call("ordu_ping").urgent().run(1)).await {
            Ok(outputs) if outputs.value("is_writable") => Ok(()),
            Ok(_) => Err(StoreError::new("it is read-only; allow writes")),
            Err(error) => Err(error),
        }
    }

    /// Prefers a direct connection to forwarding through the coordinator. If both fail, the server
    /// itself is unhealthy, so the choice stays as it is.
    async fn choose_way(&self) -> Result<(), StoreError> {
        let direct = self.ping(false).await;
        if let Err(error) = &direct
            && let Err(forwarded) = self.ping(true).await
        {
            return Err(self.blame(if self.server.is_forwarded() { &forwarded } else { error }));
        }
        // The server may have recovered between the two pings.
        let is_forwarded =
            direct.is_err() && (self.server.is_forwarded() || self.ping(false).await.is_err());
        self.server.is_forwarded.store(is_forwarded, Ordering::Relaxed);
        Ok(())
    }
}
