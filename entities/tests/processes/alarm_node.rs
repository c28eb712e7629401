//! A node with alarms, whose wall clock a test can set. It raises their counters all the time.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{mem, process};

use ordu::{Node, Secret};
use ordu_core::transport::{BoxFuture, Runtime};
use ordu_core::{NodeId, Time, WallTime};
use ordu_entity_tests::RECOVERY;
use ordu_entity_tests::alarms::{ALARMS, Alarm, alarm, arm_all, read_all};
use ordu_launcher::NodeProcess;
use ordu_store_postgres::Postgres;
use ordu_transport_tcp::{Config, Tcp, TokioNet};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Run;
use crate::harness::{now, runtime};
use crate::node::{Condition, Setup};
use ordu_tests::harness::namespaces::PORT;

#[derive(Deserialize, Serialize)]
pub(super) enum Order {
    /// Lets the wall clock be ahead by so many milliseconds. The node starts after the first one.
    SetClock(i64),
    Arm,
    Read,
    Health,
    AcceptLoss,
    /// The answer has each [`Count`] since the last such order.
    TakeCounts,
}

/// A call that raises a counter.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Count {
    pub(super) key: usize,
    pub(super) result: Result<u64, String>,
    wait: Duration,
}

struct OffsetClock {
    inner: Arc<TokioNet>,
    offset_ms: AtomicI64,
}

impl Runtime for OffsetClock {
    fn spawn(&self, task: BoxFuture<()>) {
        self.inner.spawn(task);
    }

    fn now(&self) -> Time {
        self.inner.now()
    }

    fn wall(&self) -> WallTime {
        let offset = self.offset_ms.load(Ordering::Relaxed);
        WallTime::from_millis(self.inner.wall().as_millis().saturating_add_signed(offset))
    }

    fn sleep_until(&self, at: Time) -> BoxFuture<()> {
        self.inner.sleep_until(at)
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        self.inner.fill_random(bytes);
    }
}

pub(super) fn ask<T: DeserializeOwned>(node: &NodeProcess, order: &Order) -> T {
    node.ask(order).wait(RECOVERY)
}

pub(super) fn start(run: &Run<'_>, host: usize, offset_ms: i64) -> NodeProcess {
    let node = run.start_node(host);
    ask::<()>(&node, &Order::SetClock(offset_ms));
    node
}

/// Returns the calls of each node since the last time, and prints their sums.
pub(super) fn take_counts(title: &str, nodes: &[NodeProcess]) -> Vec<Vec<Count>> {
    let counts: Vec<Vec<Count>> = nodes.iter().map(|node| ask(node, &Order::TakeCounts)).collect();
    let all = || counts.iter().flatten();
    let failed = all().filter(|count| count.result.is_err()).count();
    let longest = all().map(|count| count.wait).max().unwrap_or_default();
    println!("{title}: {failed} of {} calls fail, all wait up to {longest:.2?}", all().count());
    counts
}

pub(super) fn run() {
    let Some(setup) = ordu_launcher::setup::<Setup>() else { return };
    let mut orders = ordu_launcher::requests(&setup.ips[setup.host]);
    let Some((Order::SetClock(offset_ms), caller)) = orders.next() else { return };
    caller.answer(());
    let runtime = runtime(2);
    let inner = Arc::new(TokioNet::new(runtime.handle().clone()));
    let clock = Arc::new(OffsetClock { inner, offset_ms: offset_ms.into() });
    let node = runtime.block_on(join(&setup, Arc::clone(&clock)));
    let counts = Arc::new(Mutex::new(Vec::new()));
    for key in 0..ALARMS {
        runtime.spawn(count(node.clone(), key, Arc::clone(&counts)));
    }
    for (order, caller) in orders {
        runtime.block_on(async {
            match order {
                Order::SetClock(offset_ms) => clock.offset_ms.store(offset_ms, Ordering::Relaxed),
                Order::Arm => arm_all(&node).await,
                Order::Read => return caller.answer(read_all(&node).await),
                Order::Health => return caller.answer(Condition::read(&node).await),
                Order::AcceptLoss => {
                    return caller.answer(node.admin().accept_lost_writes().await.unwrap());
                }
                Order::TakeCounts => return caller.answer(mem::take(&mut *counts.lock().unwrap())),
            }
            caller.answer(());
        });
    }
    process::exit(0);
}

async fn join(Setup { host, ips, url, shards, .. }: &Setup, clock: Arc<OffsetClock>) -> Node {
    let seeds = Vec::from_iter(ips.iter().map(|ip| format!("{ip}:{PORT}")));
    let name = NodeId::new(host.to_string()).unwrap();
    let mut config = Config::new("ordu", name, seeds[*host].parse().unwrap());
    config.secret = Some(Secret::from_bytes(Vec::from_iter(1..=32)).unwrap());
    let tcp = Tcp::bind(Arc::clone(&clock.inner), config).await.unwrap();
    let builder = Node::builder(host.to_string()).seeds(&seeds).transport(Arc::new(tcp));
    let builder = builder.runtime(clock).store(Postgres::new(url)).shards(*shards);
    let node = builder.entity::<Alarm>(()).start().await.unwrap();
    node.wait_ready().await.unwrap();
    node
}

async fn count(node: Node, key: usize, counts: Arc<Mutex<Vec<Count>>>) {
    loop {
        let began = now();
        let result = alarm(&node, key).add().await.map_err(|error| error.to_string());
        counts.lock().unwrap().push(Count { key, result, wait: now() - began });
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
