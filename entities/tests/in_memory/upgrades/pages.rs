//! Releases of one kind follow each other on one store, and each entity stays usable.

use std::assert_matches;
use std::collections::BTreeMap;

use ordu::admin::EntityAdminError;
use ordu::error::{NotRunCause, RollbackCause};
use ordu::store::MemoryStore;
use ordu::{Entity, EntityError, Node, NodeBuilder, Upgrade};
use ordu_shards::STORED_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::harness::{Rig, cluster, pass};

#[derive(Default, Serialize, Deserialize)]
struct First {
    text: String,
}

#[ordu::entity(kind = "page")]
impl First {
    fn append(&mut self, bytes: usize) -> usize {
        self.text += &"x".repeat(bytes);
        self.text.len()
    }
}

/// A release before `First`.
#[derive(Default, Serialize, Deserialize)]
struct WithToken {
    #[serde(default)]
    token: Option<u64>,
    text: String,
}

#[ordu::entity(kind = "page")]
impl WithToken {
    fn log_in(&mut self) -> Option<u64> {
        self.token.replace(7)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct WithoutToken {
    text: String,
}

#[ordu::entity(kind = "page", removed = ["token"])]
impl WithoutToken {}

#[derive(Default, Serialize, Deserialize)]
struct Second {
    body: String,
}

#[ordu::entity(kind = "page", version = 2)]
impl Second {
    fn append(&mut self, bytes: usize) {
        self.body += &"x".repeat(bytes);
    }

    fn length(&self) -> usize {
        self.body.len()
    }
}

impl Upgrade for Second {
    type Previous = First;

    fn upgrade(previous: First) -> Self {
        Self { body: previous.text }
    }

    fn downgrade(&self) -> Option<First> {
        Some(First { text: self.body.clone() })
    }
}

/// Declares version 3 under `name`, with these further options.
macro_rules! third {
    ($name:ident, $($option:tt)*) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name {
            parts: Vec<String>,
        }

        #[ordu::entity(kind = "page", version = 3, $($option)*)]
        impl $name {
            fn length(&self) -> usize {
                self.parts.concat().len()
            }
        }

        impl Upgrade for $name {
            type Previous = Second;

            fn upgrade(previous: Second) -> Self {
                Self { parts: vec![previous.body] }
            }

            fn downgrade(&self) -> Option<Second> {
                None
            }
        }
    };
}

third!(Third, removed = ["token"]);
third!(ThirdSinceSecond, oldest = 2);

/// One node after the other, on one store.
pub(super) struct Deploys {
    rig: Rig,
    pub(super) store: MemoryStore,
    running: Option<Node>,
}

impl Deploys {
    pub(super) fn new() -> Self {
        Self { rig: Rig::new(), store: MemoryStore::new(), running: None }
    }

    pub(super) async fn next<E: Entity<Env = ()>>(&mut self) -> Node {
        let node = self.start::<E>().await;
        node.wait_ready().await.unwrap();
        node
    }

    /// Starts a release that cannot decode its entities.
    async fn next_unready<E: Entity<Env = ()>>(&mut self) -> Node {
        let node = self.start::<E>().await;
        node.wait_ready().timeout(std::time::Duration::from_secs(1)).await.unwrap_err();
        node
    }

    async fn start<E: Entity<Env = ()>>(&mut self) -> Node {
        self.start_with(&|builder| builder.entity::<E>(())).await
    }

    pub(super) async fn start_with(
        &mut self,
        configure: &dyn Fn(NodeBuilder) -> NodeBuilder,
    ) -> Node {
        self.stop().await;
        let builder = configure(self.rig.node("a").store(self.store.clone()).shards(16));
        self.running.insert(builder.start().await.unwrap()).clone()
    }

    pub(super) async fn stop(&mut self) {
        if let Some(node) = self.running.take() {
            node.leave().await.unwrap();
        }
    }

    /// Lets the first release write the pages from `0` up to `count`, each with so many `bytes`.
    async fn with_pages(count: usize, bytes: usize) -> Self {
        let mut deploys = Self::new();
        let node = deploys.next::<First>().await;
        for key in 0..count {
            node.entity::<First>(key.to_string()).append(bytes).await.unwrap();
        }
        deploys
    }
}

pub(super) fn cause<T: std::fmt::Debug>(result: Result<T, EntityError>) -> RollbackCause {
    let Err(EntityError::RolledBack { cause, .. }) = result else { panic!("{result:?}") };
    cause
}

#[tokio::test(start_paused = true)]
async fn entity_that_was_not_written_for_a_release_stays_readable() {
    let mut deploys = Deploys::with_pages(1, 5).await;
    assert_eq!(deploys.next::<Second>().await.entity::<Second>("0").length().await, Ok(5));
    assert_eq!(deploys.next::<Third>().await.entity::<Third>("0").length().await, Ok(5));
}

#[tokio::test(start_paused = true)]
async fn only_one_version_counts_against_the_limit() {
    let mut deploys = Deploys::with_pages(1, 1_100_000).await;
    let page = deploys.next::<Second>().await.entity::<Second>("0");
    page.append(1).await.unwrap();
    page.append(STORED_BYTES_MAX - 1_100_101).await.unwrap();
    assert_matches!(cause(page.append(100).await), RollbackCause::StateTooLarge { .. });

    let page = deploys.next::<First>().await.entity::<First>("0");
    assert_eq!(page.append(0).await, Ok(STORED_BYTES_MAX - 100));
}

#[derive(Default, Serialize, Deserialize)]
struct Compressed {
    length: usize,
}

#[ordu::entity(kind = "page", version = 2)]
impl Compressed {
    fn set(&mut self, length: usize) {
        self.length = length;
    }
}

impl Upgrade for Compressed {
    type Previous = First;

    fn upgrade(previous: First) -> Self {
        Self { length: previous.text.len() }
    }

    fn downgrade(&self) -> Option<First> {
        Some(First { text: "x".repeat(self.length) })
    }
}

#[tokio::test(start_paused = true)]
async fn record_has_the_previous_version_only_within_twice_the_limit() {
    let node = Deploys::new().next::<Compressed>().await;
    let stored_bytes = async |length| {
        node.entity::<Compressed>("0").set(length).await.unwrap();
        node.admin().entities("page").read("0").await.unwrap().bytes
    };
    assert!(2 * STORED_BYTES_MAX - 100 < stored_bytes(2 * STORED_BYTES_MAX - 100).await);
    assert!(stored_bytes(2 * STORED_BYTES_MAX).await < 1_000);
}

#[tokio::test(start_paused = true)]
async fn removed_field_goes_for_good_and_blocks_no_upgrade() {
    let mut deploys = Deploys::new();
    let node = deploys.next::<WithToken>().await;
    for key in ["0", "1"] {
        node.entity::<WithToken>(key).log_in().await.unwrap();
    }
    let node = deploys.next_unready::<Second>().await;
    let text = cause(node.entity::<Second>("0").length().await).to_string();
    assert!(text.contains("`token`") && text.contains("`removed`"), "{text}");
    assert_eq!(deploys.next::<Third>().await.entity::<Third>("0").length().await, Ok(0));

    deploys.next::<First>().await.admin().entities("page").rewrite().await.unwrap();
    let node = deploys.next::<WithToken>().await;
    assert_eq!(node.entity::<WithToken>("0").log_in().await, Ok(Some(7)));
    deploys.next::<WithoutToken>().await.admin().entities("page").rewrite().await.unwrap();
    let node = deploys.next::<WithToken>().await;
    assert_eq!(node.entity::<WithToken>("1").log_in().await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn count_changes_nothing_and_leaves_only_the_used_entities_awake() {
    let mut deploys = Deploys::with_pages(20, 5).await;
    let node = deploys.next::<Second>().await;
    node.entity::<Second>("3").append(1).await.unwrap();
    for _ in 0..2 {
        let report = node.admin().entities("page").count_versions().await.unwrap();
        assert_eq!((report.states, report.failed), (BTreeMap::from([(1, 19), (2, 1)]), 0));
    }
    assert_eq!(ordu::internal::entity_stats(&node.admin()).awake, 1);
    let error = node.admin().entities("absent").count_versions().await.unwrap_err();
    assert!(
        matches!(error, EntityAdminError::Call(EntityError::NotRun(NotRunCause::NoShard { .. }))),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn rewrite_lets_a_release_drop_old_versions() {
    let mut deploys = Deploys::with_pages(1_002, 5).await;
    let node = deploys.next_unready::<ThirdSinceSecond>().await;
    let report = node.admin().entities("page").rewrite().await.unwrap();
    assert_eq!((report.states.len(), report.failed, report.failures.len()), (0, 1_002, 1_000));
    let (key, error) = &report.failures[0];
    let text = error.to_string();
    assert!(text.contains(&key.to_string()) && text.contains("lower `oldest`"), "{text}");

    let admin = deploys.next::<Second>().await.admin();
    let report = admin.entities("page").rewrite().await.unwrap();
    assert_eq!((&report.states, report.failed), (&BTreeMap::from([(2, 1_002)]), 0));
    let committed = ordu::internal::entity_stats(&admin).committed_records;
    assert_eq!(admin.entities("page").rewrite().await, Ok(report));
    assert_eq!(ordu::internal::entity_stats(&admin).committed_records, committed);

    let node = deploys.next::<ThirdSinceSecond>().await;
    assert_eq!(node.entity::<ThirdSinceSecond>("1001").length().await, Ok(5));
}

#[tokio::test(start_paused = true)]
async fn rewrite_continues_through_a_crash_and_a_leave_beside_writes() {
    let mut deploys = Deploys::with_pages(60, 5).await;
    deploys.stop().await;
    let Deploys { rig, store, .. } = &deploys;
    let builder = |name: &str| rig.node(name).store(store.clone()).shards(16).entity::<Second>(());
    let [a, b, c] = cluster(builder).await;
    pass(30).await;
    a.entity::<Second>("0").length().await.unwrap();

    let admin = a.admin();
    let faults = async {
        assert_eq!(
            [&b, &c].map(|node| 0 < ordu::internal::entity_stats(&node.admin()).shards),
            [true; 2]
        );
        b.abort().await;
        c.leave().await.unwrap();
    };
    let writes = async {
        for key in 0..60 {
            let page = a.entity::<Second>(key.to_string());
            page.append(key % 2).timeout(std::time::Duration::from_secs(60)).await.unwrap();
        }
    };
    let pages = admin.entities("page");
    let ((), report, ()) = tokio::join!(biased; faults, pages.rewrite(), writes);
    let report = report.unwrap();
    assert_eq!((report.states, report.failures), (BTreeMap::from([(2, 60)]), Vec::new()));
    for key in 0..60 {
        assert_eq!(a.entity::<Second>(key.to_string()).length().await, Ok(5 + key % 2));
    }
}
