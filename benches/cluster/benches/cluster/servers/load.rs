//! Makes load from within a node, while a light user calls other entities. All calls have the
//! default timeout.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ordu::Node;
use ordu::inspect::Stats;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::bank::Account;
use super::text;
use crate::entities::service::{LoadReport, PERIODS, Pace, Workload};

const TARGETS: usize = 60;

/// Without any work, no generator on the same cores could offer a multiple of the capacity.
const CHILD_WORK: Duration = Duration::from_micros(100);

const LIGHT_PAUSE: Duration = Duration::from_millis(50);

#[derive(Default, Deserialize, Serialize)]
pub(super) struct Worker;

#[ordu::child(kind = "worker")]
impl Worker {
    fn work(&mut self) {
        let began = Instant::now();
        while began.elapsed() < CHILD_WORK {}
    }
}

struct Load {
    node: Node,
    /// Empty unless the calls go to children.
    workers: Vec<WorkerHandle>,
    memo: String,
    began: Instant,
    time: Duration,
    report: Mutex<LoadReport>,
}

pub(super) async fn run(node: &Node, workload: Workload, pace: Pace, time: Duration) -> LoadReport {
    let mut workers = Vec::new();
    let mut memo = String::new();
    match workload {
        Workload::Payments { bytes } => memo = text(bytes),
        Workload::Children => {
            for name in 0..TARGETS {
                workers
                    .push(node.supervisor().ensure::<Worker>(name.to_string(), ()).await.unwrap());
            }
        }
    }
    let mut before = node.stats();
    let starts_before = starts(&before);
    let load = Arc::new(Load {
        node: node.clone(),
        workers,
        memo,
        began: Instant::now(),
        time,
        report: Mutex::default(),
    });
    match pace {
        Pace::ClosedLoop { callers } => {
            for _ in 0..callers {
                tokio::spawn(Arc::clone(&load).call_repeatedly());
            }
        }
        Pace::OpenLoop { per_second } => drop(tokio::spawn(Arc::clone(&load).flood(per_second))),
    }
    let mut handled = [0; PERIODS];
    for (period, handled) in (1..).zip(&mut handled) {
        while load.began.elapsed() < time * period / PERIODS as u32 {
            tokio::spawn(Arc::clone(&load).call_as_light_user());
            sleep(LIGHT_PAUSE).await;
        }
        let now = node.stats();
        *handled = (now.entities.handled_messages - before.entities.handled_messages) as usize;
        before = now;
    }
    // Each open call holds a reference.
    while 1 < Arc::strong_count(&load) {
        sleep(LIGHT_PAUSE).await;
    }
    let starts = starts(&node.stats()) - starts_before;
    LoadReport { handled, starts, ..*load.report.lock().unwrap() }
}

fn starts(stats: &Stats) -> usize {
    (stats.totals.moves + stats.totals.failovers + stats.totals.restarts) as usize
}

impl Load {
    async fn flood(self: Arc<Self>, per_second: f64) {
        let mut started = 0;
        while self.began.elapsed() < self.time {
            let due = (self.began.elapsed().as_secs_f64() * per_second) as usize;
            for _ in started..due {
                tokio::spawn(Arc::clone(&self).call());
            }
            started = due;
            sleep(Duration::from_millis(1)).await;
        }
    }

    async fn call_repeatedly(self: Arc<Self>) {
        Arc::clone(&self).call().await;
        while self.began.elapsed() < self.time {
            Arc::clone(&self).call().await;
        }
    }

    async fn call(self: Arc<Self>) {
        let target = fastrand::usize(..TARGETS);
        let result = match self.workers.get(target) {
            Some(worker) => worker.work().await.map_err(|error| error.is_safe_to_retry()),
            None => {
                let payer = self.node.entity::<Account>(target.to_string());
                let payee = TARGETS + fastrand::usize(..TARGETS);
                payer.pay(payee, self.memo.clone()).await.map_err(|error| error.is_safe_to_retry())
            }
        };
        let period = (self.began.elapsed().div_duration_f64(self.time) * PERIODS as f64) as usize;
        let mut report = self.report.lock().unwrap();
        report.started += 1;
        match result {
            Ok(()) if period < PERIODS => report.answered[period] += 1,
            Ok(()) => (),
            Err(true) => report.not_run += 1,
            Err(false) => report.unknown += 1,
        }
    }

    async fn call_as_light_user(self: Arc<Self>) {
        let is_ready = self.node.is_in_service();
        let key = format!("light {}", fastrand::usize(..TARGETS));
        let result = self.node.entity::<Account>(key).deposit().await;
        let mut report = self.report.lock().unwrap();
        report.light_calls += 1;
        report.light_failures += usize::from(result.is_err());
        report.was_unready |= !is_ready;
    }
}
