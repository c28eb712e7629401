//! What a user's first tests of an entity show.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ordu::error::NotRunCause;
use ordu::store::MemoryStore;
use ordu::{EntityConfig, EntityError, Turn, WallTime};
use serde::{Deserialize, Serialize};

const DAY: Duration = Duration::from_secs(86_400);

#[derive(Default, Serialize, Deserialize)]
struct Share {
    visits: u64,
    /// The mistake of a struct that also serves an HTTP API.
    #[serde(skip_serializing)]
    password: Option<String>,
}

#[ordu::entity(kind = "share")]
impl Share {
    fn protect(&mut self, password: String) {
        self.password = Some(password);
    }

    fn is_protected(&self) -> bool {
        self.password.is_some()
    }

    fn visit(&mut self, cx: &mut Turn<Self>) -> (u64, WallTime) {
        self.visits += 1;
        (self.visits, cx.wall_time())
    }

    /// Clippy must not ask for the `?` that the macro refuses.
    fn take_length(&mut self, text: Option<String>) -> Option<usize> {
        let Some(text) = text else { return None };
        self.visits += 1;
        text.find('x')
    }
}

#[tokio::test(start_paused = true)]
async fn field_that_is_not_stored_is_gone_at_the_next_call_unless_the_test_opts_out() {
    let reloaded = ordu::test::entity::<Share>(()).await;
    let awake = ordu::test::entity_with::<Share>((), EntityConfig::new()).await;
    for (share, is_protected) in [(reloaded, false), (awake, true)] {
        share.protect("right".into()).await.unwrap();
        assert_eq!(share.is_protected().await, Ok(is_protected));
        assert_eq!(share.take_length(None).await, Ok(None));
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_test_node_runs_its_calls_and_does_not_go_back_in_time() {
    let store = MemoryStore::new();
    let mut earliest = WallTime::default();
    for round in 1..=6 {
        let builder = ordu::test::node().store(store.clone()).shards(1);
        let node = builder.entity::<Share>(()).start().await.unwrap();
        let (visits, time) = node.entity::<Share>("1").visit().await.unwrap();
        assert_eq!(visits, round);
        assert!(earliest <= time);
        if round > 3 {
            ordu::test::advance(&node, DAY).await;
            earliest = time.saturating_add(DAY);
        }
        node.leave().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_plain_read_can_be_stale() {
    let share = ordu::test::entity::<Share>(()).await;
    let read = || share.is_protected().max_staleness(DAY);
    assert_eq!(read().await, Ok(false));
    for error in [
        share.visit().max_staleness(DAY).await.unwrap_err(),
        read().idempotency_key("1").await.unwrap_err(),
        read().send().await.unwrap_err(),
    ] {
        assert!(matches!(error, EntityError::NotRun(NotRunCause::Invalid { .. })), "{error}");
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Page {
    views: AtomicU64,
    #[serde(skip)]
    cached_reads: AtomicU64,
}

#[ordu::entity(kind = "page")]
impl Page {
    fn view(&self) -> u64 {
        self.views.fetch_add(1, Ordering::Relaxed)
    }

    fn views(&self) -> u64 {
        self.cached_reads.fetch_add(1, Ordering::Relaxed);
        self.views.load(Ordering::Relaxed)
    }
}

#[cfg(debug_assertions)]
#[tokio::test(start_paused = true)]
async fn read_that_changes_the_stored_state_is_refused_but_one_that_fills_a_cache_is_not() {
    let page = ordu::test::entity_with::<Page>((), EntityConfig::new()).await;
    let error = page.view().await.unwrap_err().to_string();
    assert!(
        error.contains("`view` takes `&self`") && error.contains("take `&mut self`"),
        "{error}"
    );
    assert_eq!(page.views().await, Ok(0));
}
