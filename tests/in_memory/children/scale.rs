//! Moves and reports with more children, or larger states, than one window or one step holds.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use ordu::placement::Rebalance;
use ordu::test::Network;
use ordu::{Blob, Node, NodeBuilder};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::harness::{pass, started};

const MS: Duration = Duration::from_millis(1);

/// A database with a few connections, and the most stop hooks that have waited for it at once.
struct Database {
    connections: Semaphore,
    waiting: Mutex<(usize, usize)>,
}

#[derive(Deserialize, Serialize)]
struct Page(Blob);

#[ordu::child(kind = "page", env = Option<Arc<Database>>)]
impl Page {
    fn new(bytes: usize) -> Self {
        Self(vec![0; bytes].into())
    }

    fn fill(&mut self, byte: u8) {
        self.0 = vec![byte; self.0.len()].into();
    }

    fn sum(&self) -> usize {
        self.0.iter().map(|byte| usize::from(*byte)).sum()
    }

    #[ordu(stop)]
    async fn save(&mut self, _: ordu::StopReason, cx: &ordu::Context<Self>) {
        let Some(database) = cx.env() else { return };
        database.count(1);
        let _connection = database.connections.acquire().await;
        sleep(10 * MS).await;
        database.count(-1);
    }
}

impl Database {
    fn count(&self, difference: isize) {
        let (now, most) = &mut *self.waiting.lock().unwrap();
        *now = now.strict_add_signed(difference);
        *most = (*most).max(*now);
    }
}

/// Starts pages on one node, and lets that leave over a link of 25 ms. Returns how long it took.
async fn leave(kinds: impl Fn(NodeBuilder) -> NodeBuilder, count: usize, bytes: usize) -> Duration {
    let network = Network::new();
    let passive = |node| kinds(node).rebalance(Rebalance::Passive);
    let [a] = network.cluster(["a"], passive).await;
    let page = |node: &Node, number| node.supervisor().ensure::<Page>(format!("{number}"), bytes);
    try_join_all((0..count).map(async |number| page(&a, number).await.unwrap().fill(1).await))
        .await
        .unwrap();
    let b = started(passive(network.node("b").seeds(["a"]))).await;
    pass(2).await;
    network.hub().delay(a.id(), b.id(), 25 * MS);
    network.hub().delay(b.id(), a.id(), 25 * MS);
    let began = Instant::now();
    a.leave().await.unwrap();
    let elapsed = began.elapsed();
    for number in 0..count {
        assert_eq!(page(&b, number).await.unwrap().sum().await, Ok(bytes));
    }
    elapsed
}

#[tokio::test(start_paused = true)]
async fn leave_over_a_long_link_takes_few_round_trips() {
    for (count, bytes) in [(2_000, 10), (1, 8 << 20)] {
        let elapsed = leave(|node| node.child::<Page>(None), count, bytes).await;
        assert!(elapsed < 1_200 * MS, "{count} states of {bytes} bytes took {elapsed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn moves_do_not_pile_up_before_a_slow_service_and_obey_a_fixed_limit() {
    for (limit, most_max) in [(usize::MAX, 300), (8, 8)] {
        let connections = Semaphore::new(4);
        let database = Arc::new(Database { connections, waiting: (0, 0).into() });
        let kinds = |node: NodeBuilder| {
            let node = node.configure(|config| config.max_concurrent_moves = limit);
            node.child::<Page>(Some(database.clone()))
        };
        leave(kinds, 1_000, 10).await;
        let (_, most) = *database.waiting.lock().unwrap();
        assert!((4..=most_max).contains(&most), "{most} stop hooks ran at once");
    }
}

#[tokio::test(start_paused = true)]
async fn reports_count_more_waiting_children_than_one_step_reads() {
    let network = Network::new();
    let [a] = network.cluster(["a"], |node| node).await;
    let b = started(network.node("b").seeds(["a"]).child::<Page>(None)).await;
    try_join_all((0..1_300).map(|_| b.supervisor().start::<Page>(0).into_future())).await.unwrap();
    b.abort().await;
    pass(30).await;
    let stats = a.fresh_stats().await;
    assert_eq!((stats.machine.stranded, stats.children["page"].waiting), (1_300, 1_300));
    let findings = a.health().await.findings();
    let stranded = findings.iter().find(|finding| finding.code == "stranded").unwrap();
    assert!(stranded.text.contains("1300"), "{}", stranded.text);
}
