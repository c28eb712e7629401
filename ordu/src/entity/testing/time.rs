//! Lets a test skip the time in which its entities have nothing to do.
//!
//! Even on tokio's paused clock, a long sleep is slow, because the node still runs each of its
//! heartbeats and polls. Stored calls follow the wall clock, so `advance` moves only that clock,
//! from one due time to the next. A jump of the monotonic clock would look like a frozen machine,
//! and would time out every open call.

use std::sync::Arc;
use std::time::Duration;

use ordu_core::WallTime;
use ordu_shards::{CallState, Input, Queue};

use crate::builder::test::clock::note_jump;
use crate::entity::cluster::placement::all_shards;
use crate::entity::driver::ShardDriver;
use crate::entity::node_state::LocalShards;
use crate::entity::store::DueQuery;
use crate::entity::store_calls;
use crate::node::Node;

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Moves the entities of a single test node ahead by `duration`, and runs what falls due meanwhile.
///
/// Timers, schedules and retries run in their order, and each sees its own due time in
/// [`Turn::wall_time`](crate::Turn::wall_time). The messages and jobs that they start run before
/// the next jump. Idempotency keys expire, and a long jump puts idle entities to sleep.
/// If more than 64 stored calls of one shard are failing or paused at once, the retry of a message
/// can run later than it was due.
///
/// Only idle time is skipped, so the cost depends on the number of firings and of shards. While a
/// turn or a job waits, time passes normally; use `#[tokio::test(start_paused = true)]` to make
/// that fast. The monotonic clock does not jump, so timeouts and the timers of children are not
/// affected. A test begins on 2030-01-01, and a node that it starts later begins after the jump.
///
/// ```
/// use std::time::Duration;
///
/// const DAY: Duration = Duration::from_secs(24 * 60 * 60);
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Rental(u32);
///
/// #[ordu::entity(kind = "rental")]
/// impl Rental {
///     fn bill(&mut self, cx: &mut ordu::Turn<Self>) -> u32 {
///         cx.set_periodic_timer("daily", DAY, cx.handle().bill());
///         self.0 += 1;
///         self.0
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() {
/// let rental = ordu::test::entity::<Rental>(()).await;
/// assert_eq!(rental.bill().await, Ok(1));
/// ordu::test::advance(rental.as_handle().node(), 30 * DAY).await;
/// assert_eq!(rental.bill().await, Ok(32));
/// # }
/// ```
///
/// # Cancel safety
///
/// If the future is dropped, the clock may have advanced by only a part of `duration`.
///
/// # Panics
///
/// Panics unless `node` is a running [test node](crate::test::node) with a store and without peers.
pub async fn advance(node: &Node, duration: Duration) {
    assert!(node.runtime().is_simulated(), "`advance` needs a node from `ordu::test::node`");
    node.wait_ready().await.expect("`advance` needs a running node");
    assert!(
        node.members().len() == 1,
        "`advance` needs a single node; let a cluster sleep instead"
    );
    let driver = ShardDriver::of(node).expect("`advance` needs a node with a store");

    let end = node.cluster_time().saturating_add(duration);
    while let Some(idle_at) = wait_until_idle(node, &driver, end).await {
        if let Some(due) = next_due(node, &driver, idle_at).await {
            let jump = due.min(end).since(node.cluster_time());
            node.entity_store().clock().skip(jump);
            driver.handle(Input::TimeSkipped(jump));
        }
    }
    note_jump(node.cluster_time());
}

/// Returns a moment at which all due work was done, or `None` once `end` has passed.
async fn wait_until_idle(
    node: &Node,
    driver: &Arc<ShardDriver>,
    end: WallTime,
) -> Option<WallTime> {
    let runtime = node.runtime();
    let mut wait = MILLISECOND;
    loop {
        runtime.sleep_until(runtime.now() + wait).await;
        assert!(node.is_ready(), "the node has stopped during `advance`");
        let now = node.cluster_time();
        driver.handle(Input::Tick);
        if now < end && !driver.is_busy() && !driver.has_jobs() {
            return Some(now);
        }
        // The turns that are due at the very end get a moment to commit.
        if end <= now && (!driver.is_busy() || SECOND <= now.since(end)) {
            return None;
        }
        wait = (2 * wait).min(end.since(now)).clamp(MILLISECOND, SECOND);
    }
}

/// Returns the first due time after `now`, or `None` if the store fails.
async fn next_due(node: &Node, driver: &ShardDriver, now: WallTime) -> Option<WallTime> {
    let mut queries = Vec::new();
    for shard in all_shards(node) {
        for queue in [Queue::Timers, Queue::Jobs, Queue::Maintenance] {
            let after = Some(queue.before(now.saturating_add(MILLISECOND)));
            queries.push(DueQuery { after, ..queue.query(&shard, 1) });
        }
    }
    let deadline = node.runtime().now() + SECOND;
    let pages = store_calls::limited(node, deadline, driver.store().due(&queries)).await.ok()?;
    // The store's index does not say when a failed message is retried.
    let retries = driver.report().stuck.into_iter().filter_map(|call| {
        let CallState::BackingOff { until } = call.state else { return None };
        // A backoff can also end between two jumps. The shard only notices that at the next one.
        [until, until.saturating_add(SECOND)].into_iter().find(|at| now < *at)
    });
    Some(pages.iter().flatten().map(|row| row.due.at).chain(retries).min().unwrap_or(WallTime::MAX))
}
