//! A replica's background work: checkpoints, log truncation, reclaiming disk space, and erasure.

use std::time::Duration;

use futures_util::future::try_join5;
use ordu::config::Runtime;
use ordu::store::StoreError;

use crate::disk::{Disk, Label, Worker};
use crate::log::RaftLog;
use crate::replica::Replica;
use crate::runtime::sleep;
use crate::space::Pressure;

const PERIOD: Duration = Duration::from_millis(100);
const SLOW_PERIOD: Duration = Duration::from_secs(1);

/// How much log is retained so that a restarted replica needs no snapshot, and the higher limit
/// while a replica is catching up.
const LOG_BYTES_MIN: u64 = 64 << 20;
const LOG_BYTES_MAX: u64 = 4 << 30;

/// A disk that is filling up is compacted once 1/64 of its row data has been deleted.
const DELETED_SHARE: u64 = 64;

pub(crate) struct Maintenance<'a> {
    pub(crate) replica: &'a Replica,
    pub(crate) log: &'a RaftLog,
    pub(crate) disk: &'a Disk,
    pub(crate) runtime: &'a dyn Runtime,
    pub(crate) erasure_period: Duration,
    /// Whether reading all rows would only stop the replica again, because they are damaged and no
    /// other replica can replace them.
    pub(crate) is_beyond_repair: bool,
}

impl Maintenance<'_> {
    /// Runs in the scope of the replica. Ends only after the disk has failed.
    pub(crate) async fn run(&self) {
        drop(
            try_join5(
                self.sync_marks(),
                self.measure_disk(),
                self.shorten_log(),
                self.reclaim_space(),
                self.erase_when_due(),
            )
            .await,
        );
    }

    async fn sync_marks(&self) -> Result<(), StoreError> {
        loop {
            sleep(self.runtime, SLOW_PERIOD).await;
            self.log.sync_mark();
        }
    }

    async fn measure_disk(&self) -> Result<(), StoreError> {
        loop {
            sleep(self.runtime, SLOW_PERIOD).await;
            self.replica.machine().measure_disk().await?;
        }
    }

    async fn shorten_log(&self) -> Result<(), StoreError> {
        let machine = self.replica.machine();
        loop {
            sleep(self.runtime, PERIOD).await;
            if machine.needs_checkpoint() {
                drop(self.replica.engine().trigger().snapshot().await);
            }
            // New replicas must begin with a snapshot, because no entry has the rows of a backup.
            let first_snapshot = self.replica.with_metrics(|metrics| {
                metrics.snapshot.or(metrics.last_applied).filter(|_| metrics.purged.is_none())
            });
            let room = machine.disk_usage().capacity_for_log();
            let goal = (self.log.surplus(LOG_BYTES_MIN).filter(|last| !self.is_needed(*last)))
                .max(self.log.surplus(LOG_BYTES_MAX.min(room)))
                .max(first_snapshot.map(|last| last.index));
            if let Some(last) = goal {
                self.advance_purge(last).await;
            }
        }
    }

    /// Returns whether a follower that answers still lacks the entry `index`.
    fn is_needed(&self, index: u64) -> bool {
        self.replica.replica_set().is_some_and(|set| set.needs(index))
    }

    /// Takes the next step to remove the entries up to `last`. Returns whether they are gone.
    async fn advance_purge(&self, last: u64) -> bool {
        let progress = self
            .replica
            .with_metrics(|metrics| [metrics.last_applied, metrics.snapshot, metrics.purged]);
        let [is_applied, is_saved, is_purged] =
            progress.map(|entry| entry.is_some_and(|entry| last <= entry.index));
        let trigger = self.replica.engine().trigger();
        if is_applied && !is_saved {
            drop(trigger.snapshot().await);
        } else if is_saved && !is_purged {
            drop(trigger.purge_log(last).await);
        }
        is_purged
    }

    /// Reclaims the space of deleted rows on a disk that is filling up.
    ///
    /// Ordinary compactions are triggered by writes, which a full store no longer gets. So this
    /// task periodically measures the live rows, and compacts when they have shrunk. A measurement
    /// scans all rows, so it is throttled to half of the time while the disk is full, and to 1 %
    /// while it is only filling up.
    async fn reclaim_space(&self) -> Result<(), StoreError> {
        let machine = self.replica.machine();
        if self.is_beyond_repair {
            return Ok(());
        }
        // The largest size measured since this task last compacted the rows.
        let mut peak_bytes = u64::MAX;
        let mut measured = None;
        let mut measured_at = self.runtime.now();
        let mut cost = Duration::ZERO;
        let mut was_full = false;
        loop {
            sleep(self.runtime, SLOW_PERIOD).await;
            let pressure = machine.disk_usage().pressure();
            let is_full = Pressure::Full <= pressure;
            if is_full && !was_full {
                // Force a compaction, because the disk may only be full of obsolete values.
                peak_bytes = u64::MAX;
            }
            was_full = is_full;
            let current = Some((self.applied(), pressure));
            let began = self.runtime.now();
            let pause = if is_full { cost } else { 100 * cost };
            if pressure == Pressure::None || current == measured || began < measured_at + pause {
                continue;
            }
            let live_bytes = machine.live_bytes().await?;
            cost = self.runtime.now().since(began);
            peak_bytes = peak_bytes.max(live_bytes);
            if peak_bytes / DELETED_SHARE >= peak_bytes - live_bytes
                && !machine.has_outgrown_last_compaction()
            {
                measured = current;
            } else if machine.compact_fully().await? {
                peak_bytes = live_bytes;
            }
            measured_at = self.runtime.now();
        }
    }

    async fn erase_when_due(&self) -> Result<(), StoreError> {
        if self.is_beyond_repair {
            return Ok(());
        }
        // Shorten the period by up to 10 % per replica, so that they don't all compact at once.
        let head_start =
            self.erasure_period / 1_000 * (self.replica.identity().replica % 100) as u32;
        let period = self.erasure_period - head_start;
        let Label { mut erased, erased_at, .. } =
            self.disk.run(Worker::Log, |directory| Ok(directory.label())).await?;
        let mut since = erased_at.unwrap_or(self.runtime.wall());
        loop {
            self.replica.set_erased(erased);
            sleep(self.runtime, SLOW_PERIOD).await;
            let now = self.runtime.wall();
            // A clock that was far ahead must not put the next erasure off.
            since = since.min(now);
            let position = self.applied();
            let is_requested = self.replica.machine().with_head(|head| erased < head.erasure);
            if is_requested || (erased < position && period <= now.since(since)) {
                self.erase().await?;
                erased = position;
                since = now;
                let record = move |label: &mut Label| {
                    label.erased = position;
                    label.erased_at = Some(now);
                };
                self.disk.run(Worker::Log, move |directory| directory.relabel(record)).await?;
            }
        }
    }

    /// Replaces each file that can hold a value which was deleted or overwritten so far.
    async fn erase(&self) -> Result<(), StoreError> {
        let closed = self.log.close_segment().await?;
        loop {
            sleep(self.runtime, PERIOD).await;
            // A new leader can have truncated the log.
            let end = self.replica.with_metrics(|metrics| metrics.last_log_index);
            let Some(last) = closed.min(end) else { break };
            if !self.is_needed(last) && self.advance_purge(last).await {
                break;
            }
        }
        self.replica.discard_staged().await?;
        let machine = self.replica.machine();
        while !machine.compact_fully().await? {
            sleep(self.runtime, 10 * SLOW_PERIOD).await;
        }
        while !machine.check_removals().await? {
            sleep(self.runtime, PERIOD).await;
        }
        Ok(())
    }

    fn applied(&self) -> u64 {
        self.replica.machine().with_head(|head| head.applied).map_or(0, |entry| entry.index)
    }
}
