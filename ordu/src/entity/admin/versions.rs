//! Counts and rewrites the versions of all entities of a kind.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use ordu_core::transport::BoxFuture;
use ordu_core::{CallError, Name};
use ordu_shards::{Action, EntityError, NotRunCause, UnknownCause};

use crate::encoding::Data;
use crate::entity::call::origin;
use crate::entity::call::route::Query;
use crate::entity::execution::version_scan::{VersionCounts, VersionScan};
use crate::entity::protocol::KeysQuery;
use crate::node::Node;

/// How many entities are visited concurrently.
const CONCURRENCY: usize = 32;

const KEYS_PER_PAGE: usize = 1_000;

/// Long enough for a call to survive a failover.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const ATTEMPTS: usize = 3;

const FAILURES_MAX: usize = 1_000;

/// The versions in the entities of one kind, from
/// [`EntityAdmin::count_versions`](super::EntityAdmin::count_versions) and
/// [`EntityAdmin::rewrite`](super::EntityAdmin::rewrite).
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct VersionReport {
    /// The number of entities for each version of the state.
    pub states: BTreeMap<u32, u64>,
    /// For the name of each [`Versioned`](macro@crate::Versioned) type, the number of its values
    /// in each version.
    pub values: BTreeMap<String, BTreeMap<u32, u64>>,
    /// The number of entities that have failed. They can have any version, so **the other numbers
    /// are complete only if this is 0**.
    pub failed: u64,
    /// The keys and the errors of the first 1,000 of those entities.
    pub failures: Vec<(Name, EntityError)>,
}

impl VersionReport {
    fn add(&mut self, counts: VersionCounts) {
        if let Some(version) = counts.state {
            *self.states.entry(version).or_default() += 1;
        }
        for ((name, version), count) in counts.values {
            *self.values.entry(name).or_default().entry(version).or_default() += count;
        }
    }

    fn add_failure(&mut self, key: Name, error: EntityError) {
        self.failed += 1;
        if self.failures.len() < FAILURES_MAX {
            self.failures.push((key, error));
        }
    }
}

/// Visits all entities of a kind.
pub(super) struct VersionScanner {
    node: Node,
    kind: String,
    scan: VersionScan,
}

impl VersionScanner {
    pub(super) fn new(node: &Node, kind: &str, scan: VersionScan) -> Self {
        Self { node: node.clone(), kind: kind.to_owned(), scan }
    }

    pub(super) fn run(self) -> BoxFuture<Result<VersionReport, EntityError>> {
        Box::pin(async move {
            let mut report = VersionReport::default();
            let mut after = None;
            loop {
                let keys = self.keys(after).await?;
                after = keys.last().cloned();
                if after.is_none() {
                    return Ok(report);
                }
                self.visit_all(keys, &mut report).await?;
            }
        })
    }

    async fn keys(&self, after: Option<Name>) -> Result<Vec<Name>, EntityError> {
        let any_key = Name::new(&self.kind).map_err(ordu_core::RequestError::from)?;
        self.ask(&any_key, Query::Keys(KeysQuery { after, limit: KEYS_PER_PAGE })).await
    }

    async fn visit_all(
        &self,
        keys: Vec<Name>,
        report: &mut VersionReport,
    ) -> Result<(), EntityError> {
        let visit = |key: Name| async move {
            let result = self.visit(&key).await;
            (key, result)
        };
        let mut visits = stream::iter(keys).map(visit).buffer_unordered(CONCURRENCY);
        while let Some((key, result)) = visits.next().await {
            match result {
                Ok(counts) => report.add(counts),
                Err(error) if concerns_all_entities(&error) => return Err(error),
                Err(error) => report.add_failure(key, error),
            }
        }
        Ok(())
    }

    async fn visit(&self, key: &Name) -> Result<VersionCounts, EntityError> {
        let mut counts = VersionCounts::default();
        loop {
            let scan = VersionScan { from: counts.next.take(), ..self.scan };
            let call = Action::Call { message: scan.to_message(&self.kind), idempotency_key: None };
            counts.extend(self.ask(key, Query::Entity(call)).await?);
            if counts.next.is_none() {
                return Ok(counts);
            }
        }
    }

    /// Retries `query` unless the entity itself has failed. A second scan does no harm.
    async fn ask<T: Data>(&self, key: &Name, query: Query) -> Result<T, EntityError> {
        let attempt = || {
            origin::operation(&self.node, &self.kind, Ok(key.clone()), query.clone())
                .timeout(CALL_TIMEOUT)
        };
        for _ in 1..ATTEMPTS {
            let result = attempt().await;
            if matches!(
                result,
                Ok(_)
                    | Err(EntityError::RolledBack { .. }
                        | EntityError::NotRun(NotRunCause::Refused { .. }))
            ) {
                return result;
            }
        }
        attempt().await
    }
}

fn concerns_all_entities(error: &EntityError) -> bool {
    if let EntityError::NotRun(NotRunCause::Undelivered(cause)) = error {
        return matches!(**cause, CallError::Request(_));
    }
    matches!(
        error,
        EntityError::Unknown(UnknownCause::StoreUnavailable { .. } | UnknownCause::Interrupted)
            | EntityError::NotRun(NotRunCause::NoShard { .. })
    )
}
