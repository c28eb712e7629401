//! The long-lived tasks that run turns.
//!
//! Most turns end at their first poll, so a worker runs several in a row. A turn that waits keeps
//! its worker. The turns behind it don't wait for it, because other workers are always on their way
//! to a queue that is not empty. Workers start on demand.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ordu_core::Time;
use tokio::sync::Semaphore;

use crate::entity::driver::ShardDriver;
use crate::entity::driver::turn_task::TurnTask;
use crate::util::locks::lock;
use crate::util::scheduler::TIME_SLICE;

/// How many workers wait for a thread in the queue of the runtime, and how many stay while idle. If
/// the processors fall behind, further turns wait here, so that commits and replies overtake them.
const WAITING_WORKERS_MAX: usize = 32;

pub(super) struct TurnWorkers {
    queue: Mutex<TurnQueue>,
    /// Each permit wakes one idle worker.
    wakeups: Semaphore,
}

#[derive(Default)]
struct TurnQueue {
    /// A turn that has found a backlog also has the time of its arrival.
    turns: VecDeque<(TurnTask, Option<Time>)>,
    idle: usize,
    /// The workers that were woken or started, and have not looked at the queue yet.
    summoned: usize,
}

impl TurnWorkers {
    pub(super) fn new() -> Self {
        Self { queue: Mutex::default(), wakeups: Semaphore::new(0) }
    }

    /// Lets all workers end once the queue is empty.
    pub(super) fn close(&self) {
        let mut queue = lock(&self.queue);
        queue.summoned += queue.idle;
        queue.idle = 0;
        self.wakeups.close();
    }

    /// Returns `false` if the worker must end instead.
    async fn wait_for_wakeup(&self) -> bool {
        {
            let mut queue = lock(&self.queue);
            if WAITING_WORKERS_MAX <= queue.idle || self.wakeups.is_closed() {
                return false;
            }
            queue.idle += 1;
        }
        if let Ok(wakeup) = self.wakeups.acquire().await {
            wakeup.forget();
        }
        true
    }
}

pub(super) fn schedule(driver: &Arc<ShardDriver>, task: TurnTask) {
    let mut queue = lock(&driver.turn_workers.queue);
    let since = (WAITING_WORKERS_MAX <= queue.turns.len()).then(|| driver.node.runtime().now());
    queue.turns.push_back((task, since));
    summon(driver, queue);
}

/// Sends one more worker to the queue, unless enough are on their way.
fn summon(driver: &Arc<ShardDriver>, mut queue: MutexGuard<'_, TurnQueue>) {
    if WAITING_WORKERS_MAX <= queue.summoned {
        return;
    }
    queue.summoned += 1;
    driver.summonses.fetch_add(1, Ordering::Relaxed);
    let has_idle = 0 < queue.idle;
    queue.idle -= usize::from(has_idle);
    drop(queue);
    if has_idle {
        driver.turn_workers.wakeups.add_permits(1);
    } else {
        driver.node.runtime().spawn(Box::pin(work(Arc::clone(driver))));
    }
}

fn take_turn(driver: &Arc<ShardDriver>, was_summoned: bool) -> Option<TurnTask> {
    let mut queue = lock(&driver.turn_workers.queue);
    queue.summoned -= usize::from(was_summoned);
    let Some((task, since)) = queue.turns.pop_front() else {
        queue.turns.shrink_to(16 * WAITING_WORKERS_MAX);
        return None;
    };
    if queue.summoned < queue.turns.len() {
        summon(driver, queue);
    }
    let delay = since.map_or(Duration::ZERO, |since| driver.node.runtime().now().since(since));
    driver.turn_delay.set(delay);
    Some(task)
}

/// Lets other threads run the workers that were summoned since the count was `seen`.
///
/// Tokio reserves the task that was woken last for the current thread, in its "LIFO slot". If the
/// next method blocked this thread, the turns or commits of the whole node would wait for it. An
/// empty task takes that slot instead.
fn release_summoned(driver: &ShardDriver, seen: &mut u64) {
    let count = driver.summonses.load(Ordering::Relaxed);
    if *seen != count {
        *seen = count;
        driver.node.runtime().spawn(Box::pin(async {}));
    }
}

async fn work(driver: Arc<ShardDriver>) {
    let runtime = driver.node.runtime();
    loop {
        let mut summonses = driver.summonses.load(Ordering::Relaxed);
        let mut next = take_turn(&driver, true);
        let mut now = runtime.now();
        let slice_end = now + TIME_SLICE;
        while let Some(task) = next {
            release_summoned(&driver, &mut summonses);
            next = task.run(&driver, now).await;
            tokio::task::coop::consume_budget().await;
            now = runtime.now();
            if now < slice_end {
                next = next.or_else(|| take_turn(&driver, false));
            } else if let Some(task) = next.take() {
                // A busy entity lets the runtime poll its sockets, and goes to the back of the
                // queue.
                tokio::task::yield_now().await;
                schedule(&driver, task);
            }
        }
        if !driver.turn_workers.wait_for_wakeup().await {
            return;
        }
    }
}
