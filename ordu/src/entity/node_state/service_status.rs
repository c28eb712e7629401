//! Whether this node can serve its entities.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use ordu_core::NodeId;
use ordu_core::internal::Map;
use ordu_core::placement::Fitness;
use ordu_shards::{StoreWatch, UnavailableReason};
use tokio::sync::Notify;

use crate::telemetry::problem::Problem;
use crate::util::locks::{lock, wait_for};

const OTHER_STORE: &str = "the shards of the cluster belong to another store; restart this node \
    with that store, or stop all nodes and start them with the same one";

/// What the checks of a node have found about its store and its release.
pub(crate) struct ServiceStatus {
    findings: Mutex<Findings>,
    watch_changed: Notify,
    announced: Mutex<Vec<(String, Fitness)>>,
}

struct Findings {
    watch: StoreWatch,
    /// Stays in the health until the node restarts.
    has_met_other_store: bool,
    /// Whether the last check has found the shards of the cluster in another store.
    has_wrong_store: bool,
    /// Why the node cannot read its sample of entities.
    preflight_failure: Option<String>,
    /// The kinds that this release cannot decode; `None` until the node has looked.
    unreadable: Option<Map<&'static str, Problem>>,
    /// What a node announces that is on its way out: `Stopping` while it finishes its jobs, and
    /// `Unfit` once it no longer needs the store.
    departure: Option<Fitness>,
    has_left: bool,
}

impl ServiceStatus {
    pub(crate) fn new(node: NodeId) -> Self {
        let findings = Findings {
            watch: StoreWatch::new(node),
            has_met_other_store: false,
            has_wrong_store: false,
            preflight_failure: None,
            unreadable: None,
            departure: None,
            has_left: false,
        };
        Self {
            findings: Mutex::new(findings),
            watch_changed: Notify::new(),
            announced: Mutex::default(),
        }
    }

    /// Locks the fitness that the cluster was last told.
    pub(crate) fn announced(&self) -> MutexGuard<'_, Vec<(String, Fitness)>> {
        lock(&self.announced)
    }

    pub(crate) fn with_watch<T>(&self, change: impl FnOnce(&mut StoreWatch) -> T) -> T {
        let result = change(&mut lock(&self.findings).watch);
        self.watch_changed.notify_waiters();
        result
    }

    pub(crate) fn record_commit(&self, server: u32, latency: Duration) {
        lock(&self.findings).watch.handle_commit(server, latency);
    }

    /// Records that a shard belongs to another store than this node. Returns the advice.
    pub(crate) fn meet_other_store(&self) -> String {
        lock(&self.findings).has_met_other_store = true;
        OTHER_STORE.into()
    }

    pub(crate) fn store_mismatch(&self) -> Option<String> {
        lock(&self.findings).has_met_other_store.then(|| OTHER_STORE.into())
    }

    pub(crate) fn set_wrong_store(&self, is_wrong: bool) {
        lock(&self.findings).has_wrong_store = is_wrong;
    }

    pub(crate) fn has_wrong_store(&self) -> bool {
        lock(&self.findings).has_wrong_store
    }

    pub(crate) fn set_preflight_failure(&self, failure: Option<String>) {
        lock(&self.findings).preflight_failure = failure;
    }

    pub(crate) fn preflight_failure(&self) -> Option<String> {
        lock(&self.findings).preflight_failure.clone()
    }

    pub(crate) fn has_unreadable_kind(&self) -> bool {
        lock(&self.findings).unreadable.iter().any(|kinds| !kinds.is_empty())
    }

    pub(crate) fn set_unreadable(&self, kinds: Map<&'static str, Problem>) {
        lock(&self.findings).unreadable = Some(kinds);
    }

    pub(crate) fn set_departure(&self, fitness: Fitness) {
        lock(&self.findings).departure = Some(fitness);
    }

    pub(crate) fn departure(&self) -> Option<Fitness> {
        lock(&self.findings).departure
    }

    pub(crate) fn leave(&self) {
        lock(&self.findings).has_left = true;
    }

    pub(crate) fn has_left(&self) -> bool {
        lock(&self.findings).has_left
    }

    /// Returns whether nodes outside the cluster use the store.
    pub(crate) fn has_partitioned_peers(&self) -> bool {
        !lock(&self.findings).watch.partitioned_peers().is_empty()
    }

    pub(crate) fn may_own(&self) -> bool {
        lock(&self.findings).watch.may_own()
    }

    pub(crate) async fn wait_until_may_own(&self) {
        let may_own = |findings: &mut Findings| findings.watch.may_own().then_some(());
        wait_for(&self.findings, &self.watch_changed, may_own).await;
    }

    pub(crate) async fn wait_until_in_reach(&self) {
        let is_in_reach = |findings: &mut Findings| {
            (findings.watch.unavailable_reason() != Some(UnavailableReason::OutOfReach))
                .then_some(())
        };
        wait_for(&self.findings, &self.watch_changed, is_in_reach).await;
    }

    pub(crate) fn unavailable_reason(&self) -> Option<UnavailableReason> {
        lock(&self.findings).watch.unavailable_reason()
    }

    /// Returns why the node is not sure that it can decode its entities.
    pub(crate) fn decoding_doubt(&self) -> Option<String> {
        match &lock(&self.findings).unreadable {
            Some(kinds) => kinds.values().next().map(Problem::to_string),
            None => Some("this node is still checking that it can decode its entities".into()),
        }
    }

    pub(crate) fn fitness(&self, kind: &str) -> Fitness {
        let findings = lock(&self.findings);
        let is_unreadable = findings.unreadable.iter().flat_map(Map::keys).any(|own| *own == kind);
        if findings.has_wrong_store || is_unreadable {
            return Fitness::Unfit;
        }
        findings.departure.unwrap_or_else(|| findings.watch.fitness())
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let findings = lock(&self.findings);
        let mut problems =
            Vec::from_iter(findings.unreadable.iter().flat_map(Map::values).cloned());
        let nodes = findings.watch.partitioned_peers().to_vec();
        if !nodes.is_empty() {
            problems.push(Problem::StoreShared { nodes, keeps_shards: findings.watch.may_own() });
        }
        problems
    }
}
