//! Decides when a replica makes a checkpoint, shortens its log, and erases what was deleted.

use std::time::Duration;

use futures_util::future::join3;
use ordu::Time;
use ordu::config::Runtime;
use ordu::store::StoreError;

use crate::log::Log;
use crate::machine::Machine;
use crate::replica::Replica;
use crate::runtime::sleep;

const PERIOD: Duration = Duration::from_millis(100);
const SLOW_PERIOD: Duration = Duration::from_secs(1);

/// So much of the log stays for a replica that restarts, and so much for one that catches up.
const LOG_BYTES_MIN: u64 = 64 << 20;
const LOG_BYTES_MAX: u64 = 4 << 30;

/// The entries before a deletion stay in the log for this time, for replicas that lag behind.
const ERASURE_PAUSE: Duration = Duration::from_secs(20);

/// A sweep rewrites all rows. So on average, sweeps write at most this many bytes a second.
const SWEEP_RATE: u64 = 1 << 20;

/// A sweep does not wait if it frees one in so many bytes.
const SWEEP_SHARE: u64 = 4;

/// Runs in the scope of the replica. Ends only after the disk has failed.
pub(crate) async fn compact(replica: &Replica, log: &Log, runtime: &dyn Runtime) {
    let sync_marks = async {
        loop {
            sleep(runtime, SLOW_PERIOD).await;
            log.sync_mark();
        }
    };
    let sweeps = sweep_rows(replica.machine(), runtime);
    let _: (_, _, ()) = join3(shorten_log(replica, log, runtime), sweeps, sync_marks).await;
}

/// The part of the log that can hold deleted bytes.
struct Erasure {
    /// The index of its last entry, with which a segment ends.
    last: u64,
    due_at: Time,
}

async fn shorten_log(
    replica: &Replica,
    log: &Log,
    runtime: &dyn Runtime,
) -> Result<(), StoreError> {
    let trigger = replica.engine().trigger();
    let machine = replica.machine();
    let mut erasure = None;
    // The last entry of the latest erasure that is due.
    let mut erased = None;
    loop {
        sleep(runtime, PERIOD).await;
        let Some(applied) = replica.with_metrics(|metrics| metrics.last_applied) else { continue };
        if erasure.is_none() && machine.take_deletion() {
            let due_at = runtime.now() + ERASURE_PAUSE;
            erasure = log.close_segment().await?.map(|last| Erasure { last, due_at });
        }
        if let Some(Erasure { last, .. }) = erasure.take_if(|next| next.due_at <= runtime.now()) {
            erased = Some(last);
        }
        // A new leader can have truncated the log.
        erased = erased.min(replica.with_metrics(|metrics| metrics.last_log_index));

        let saved = replica.with_metrics(|metrics| metrics.snapshot).map(|last| last.index);
        let purged = replica.with_metrics(|metrics| metrics.purged).map(|last| last.index);
        let replica_set = replica.replica_set();
        let is_everywhere = |last: &u64| replica_set.as_ref().is_none_or(|set| set.all_have(*last));
        let is_needed = |last: &u64| replica_set.as_ref().is_some_and(|set| set.needs(*last));
        let goal = (log.surplus(LOG_BYTES_MIN).filter(|last| !is_needed(last)))
            .max(log.surplus(LOG_BYTES_MAX))
            .max(erased.filter(is_everywhere))
            // New replicas must begin with a snapshot, because no entry has the rows of a backup.
            .max(purged.is_none().then(|| saved.unwrap_or(applied.index)));
        let unsaved = goal.max(erased).filter(|last| saved < Some(*last));
        if machine.needs_checkpoint() || unsaved.is_some_and(|last| last <= applied.index) {
            drop(trigger.snapshot().await);
        }
        if let Some(last) = goal.filter(|_| purged < goal && goal <= saved) {
            drop(trigger.purge_log(last).await);
        }
    }
}

async fn sweep_rows(machine: &Machine, runtime: &dyn Runtime) -> Result<(), StoreError> {
    let mut clean_at = runtime.now();
    loop {
        sleep(runtime, SLOW_PERIOD).await;
        let deleted = machine.deleted_bytes();
        if deleted == 0 {
            clean_at = runtime.now();
            continue;
        }
        let size = machine.saved_bytes();
        let has_waited = clean_at + Duration::from_secs(size / SWEEP_RATE) <= runtime.now();
        if (has_waited || size <= SWEEP_SHARE * deleted) && machine.sweep().await? {
            clean_at = runtime.now();
        }
    }
}
