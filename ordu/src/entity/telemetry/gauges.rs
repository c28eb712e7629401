//! What the shards of a node report about themselves and their store.

use std::sync::Mutex;
use std::time::Duration;

use ordu_core::internal::Map;
use ordu_core::{Blob, LeaveError};
use ordu_shards::{CallView, EntityName, Report};

use crate::telemetry::entity_reports::EntityStats;
use crate::util::locks::lock;

/// The timeout of a leave that no request has started, such as a leave after an eviction.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct EntityGauges(Mutex<Readings>);

#[derive(Default)]
struct Readings {
    totals: EntityStats,
    /// Why the last heartbeat has failed, or before that, the admission of the store.
    check_failure: Option<String>,
    leave: Option<Leave>,
    /// The first message to each kind that no member has.
    stranded: Vec<CallView>,
    /// How many messages wait behind each failing one.
    backlogs: Map<(EntityName, Blob), usize>,
}

/// What entities get from a leave, and what they have lost since it began.
struct Leave {
    grace: Duration,
    lost_turns: usize,
    lost_messages: usize,
}

impl EntityGauges {
    pub(crate) fn set_check_failure(&self, failure: Option<String>) {
        lock(&self.0).check_failure = failure;
    }

    pub(crate) fn check_failure(&self) -> Option<String> {
        lock(&self.0).check_failure.clone()
    }

    pub(crate) fn set_stranded(&self, messages: Vec<CallView>) {
        lock(&self.0).stranded = messages;
    }

    pub(crate) fn stranded(&self) -> Vec<CallView> {
        lock(&self.0).stranded.clone()
    }

    pub(crate) fn set_backlogs(&self, counts: Map<(EntityName, Blob), usize>) {
        lock(&self.0).backlogs = counts;
    }

    /// Returns how many messages waited behind `call` at the last count.
    pub(crate) fn backlog_of(&self, call: &CallView) -> usize {
        let id = (call.entity.clone(), call.id.clone());
        lock(&self.0).backlogs.get(&id).copied().unwrap_or(0)
    }

    pub(crate) fn count_commit(&self, latency: Duration, records: usize) {
        let totals = &mut lock(&self.0).totals;
        totals.commit_latency.add(latency);
        totals.committed_records += records as u64;
    }

    pub(crate) fn count_fence(&self) {
        lock(&self.0).totals.fences += 1;
    }

    /// Records that the node leaves, and returns the grace of its shards. That is three quarters of
    /// the shortest `timeout`, so that a shard can still move after it has cut off a turn.
    pub(crate) fn begin_leave(&self, timeout: Option<Duration>) -> Duration {
        let grace = timeout.unwrap_or(LEAVE_TIMEOUT) / 4 * 3;
        let mut readings = lock(&self.0);
        let leave = readings.leave.get_or_insert(Leave { grace, lost_turns: 0, lost_messages: 0 });
        if timeout.is_some() {
            leave.grace = grace.min(leave.grace);
        }
        leave.grace
    }

    pub(crate) fn leave_grace(&self) -> Option<Duration> {
        lock(&self.0).leave.as_ref().map(|leave| leave.grace)
    }

    pub(crate) fn count_lost_turn(&self) {
        if let Some(leave) = &mut lock(&self.0).leave {
            leave.lost_turns += 1;
        }
    }

    pub(crate) fn count_lost_messages(&self, count: usize) {
        if let Some(leave) = &mut lock(&self.0).leave {
            leave.lost_messages += count;
        }
    }

    pub(crate) fn leave_loss(&self) -> Option<LeaveError> {
        let Leave { lost_turns: turns, lost_messages: messages, .. } =
            *lock(&self.0).leave.as_ref()?;
        (0 < turns + messages).then_some(LeaveError::CutOff { turns, messages })
    }

    pub(crate) fn stats(&self, report: &Report) -> EntityStats {
        let readings = lock(&self.0);
        EntityStats {
            shards: report.shards,
            awake: report.awake,
            awake_bytes: report.idle_bytes,
            sent_messages: report.totals.sent_messages,
            handled_messages: report.totals.handled_messages,
            message_delay: report.message_delay,
            stuck_calls: report.stuck.len() + readings.stranded.len(),
            running_jobs: report.running_jobs,
            ..readings.totals.clone()
        }
    }
}
