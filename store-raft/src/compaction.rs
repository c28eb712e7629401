//! Shortens the log of a replica, by its bytes.

use std::collections::VecDeque;
use std::time::Duration;

use ordu::config::Runtime;

use crate::log::SEGMENT_BYTES;
use crate::replica::Replica;
use crate::runtime::sleep;

const PERIOD: Duration = Duration::from_millis(100);

/// So many segments stay for a replica that restarts, and so many for one that catches up.
const SEGMENTS_MIN: usize = 16;
const SEGMENTS_MAX: usize = 1_024;

/// Runs in the scope of the replica. `ends` are those of the segments that earlier runs have left.
pub(crate) async fn compact_log(replica: &Replica, mut ends: VecDeque<u64>, runtime: &dyn Runtime) {
    let trigger = replica.engine().trigger();
    let mut bytes = 0;
    loop {
        sleep(runtime, PERIOD).await;
        let Some(applied) = replica.with_metrics(|metrics| metrics.last_applied) else { continue };
        // New replicas must begin with a snapshot, because no entry has the records of a backup.
        if replica.with_metrics(|metrics| metrics.purged.is_none()) {
            let snapshot = replica.with_metrics(|metrics| metrics.snapshot);
            drop(trigger.snapshot().await);
            drop(trigger.purge_log(snapshot.map_or(0, |last| last.index)).await);
        }
        if bytes + SEGMENT_BYTES <= replica.machine().applied_bytes() {
            bytes = replica.machine().applied_bytes();
            ends.push_back(applied.index);
            drop(trigger.snapshot().await);
        }
        let is_needed =
            |end| replica.replica_set().is_some_and(|replica_set| replica_set.needs(end));
        if let Some(&end) = ends.front()
            && (SEGMENTS_MAX < ends.len() || SEGMENTS_MIN < ends.len() && !is_needed(end))
        {
            ends.pop_front();
            drop(trigger.purge_log(end).await);
        }
    }
}
