//! The [`ClusterClock`] of a node. Until the node uses entities, it shows its own wall clock.

use std::sync::RwLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ordu_core::internal::millis;
use ordu_core::transport::Runtime;
use ordu_core::{NodeId, Time, WallTime};
use ordu_shards::{ClockReading, ClusterClock, Now};
use tokio::sync::Notify;

use crate::util::locks::{read, write};

#[derive(Default)]
pub(crate) struct NodeClock {
    machine: RwLock<Option<ClusterClock>>,
    /// Wakes in a fixed order, unlike a watch channel.
    settlement: Notify,
    /// How far a test has [advanced](crate::test::advance) the wall clock, in milliseconds.
    skipped_ms: AtomicU64,
}

impl NodeClock {
    pub(crate) fn start(&self, runtime: &dyn Runtime, own: NodeId, tolerance: Duration) {
        *write(&self.machine) = Some(ClusterClock::new(own, tolerance, self.local_time(runtime)));
    }

    /// Returns the monotonic time, and the time of the cluster.
    pub(crate) fn now(&self, runtime: &dyn Runtime) -> Now {
        let local = self.local_time(runtime);
        let machine = read(&self.machine);
        machine.as_ref().map_or(local, |machine| combine(local.time(), machine.read(local)))
    }

    /// Returns `None` before the start.
    pub(crate) fn update<T>(
        &self,
        runtime: &dyn Runtime,
        act: impl FnOnce(&mut ClusterClock, Now) -> T,
    ) -> Option<T> {
        let mut machine = write(&self.machine);
        let machine = machine.as_mut()?;
        let was_settled = machine.is_settled();
        let result = act(machine, self.local_time(runtime));
        if machine.is_settled() != was_settled {
            self.settlement.notify_waiters();
        }
        Some(result)
    }

    pub(crate) fn answer(&self, runtime: &dyn Runtime) -> ClockReading {
        let answer = self.update(runtime, ClusterClock::answer);
        answer.unwrap_or_else(|| ClockReading::new(runtime.wall()))
    }

    pub(crate) fn wrong_clocks(&self, runtime: &dyn Runtime) -> Vec<(NodeId, i64)> {
        let machine = read(&self.machine);
        machine.iter().flat_map(|machine| machine.wrong_clocks(self.local_time(runtime))).collect()
    }

    pub(crate) fn is_settled(&self) -> bool {
        read(&self.machine).as_ref().is_some_and(ClusterClock::is_settled)
    }

    /// Completes at the first change of [`is_settled`](Self::is_settled) after this call.
    pub(crate) fn next_change(&self) -> impl Future<Output = ()> {
        self.settlement.notified()
    }

    pub(crate) fn skip(&self, time: Duration) {
        self.skipped_ms.fetch_add(millis(time), Ordering::Relaxed);
    }

    fn local_time(&self, runtime: &dyn Runtime) -> Now {
        let skipped = Duration::from_millis(self.skipped_ms.load(Ordering::Relaxed));
        combine(runtime.now(), runtime.wall().saturating_add(skipped))
    }
}

fn combine(time: Time, wall: WallTime) -> Now {
    Now::new(time.since(Time::ZERO), Duration::from_millis(wall.as_millis()))
}
