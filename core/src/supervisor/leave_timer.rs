//! The timeout of a graceful leave, which is reset whenever the leave makes progress.

use core::time::Duration;

use crate::types::Time;

/// The timeout of a leave that no request has started, such as a leave after an eviction.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default)]
pub(crate) struct LeaveTimer {
    /// When the leave began, a move last ended, or this node last sent a new chunk of a state.
    progress_at: Time,
    /// The shortest timeout of all requests to leave.
    timeout: Option<Duration>,
    /// The last progress before a child had to stop out of order, because another one is stuck. Its
    /// move must not give that one another timeout.
    stuck_since: Option<Time>,
}

impl LeaveTimer {
    /// Records the timeout of a request to leave. The shortest timeout applies.
    pub(crate) fn limit(&mut self, now: Time, timeout: Duration) {
        if self.timeout.is_none_or(|earlier| timeout < earlier) {
            self.timeout = Some(timeout);
            self.progress_at = now;
        }
    }

    /// Restarts the timeout.
    pub(crate) fn record_progress(&mut self, now: Time) {
        self.progress_at = now;
    }

    /// Returns whether the leave has made no progress for half of its timeout.
    pub(crate) fn is_stalled(&self, now: Time) -> bool {
        self.timeout() / 2 <= now.since(self.stuck_since.unwrap_or(self.progress_at))
    }

    /// Records that a child no longer waits for those that should stop before it.
    pub(super) fn record_disorder(&mut self) {
        self.stuck_since.get_or_insert(self.progress_at);
    }

    /// Returns whether the processes that still work must be stopped by force.
    pub(super) fn must_cut_off(&self, now: Time) -> bool {
        self.stuck_since.unwrap_or(self.progress_at) + self.timeout() / 10 * 9 <= now
    }

    /// Returns whether a leave must stop waiting, because it has made no progress. The last tenth
    /// of the timeout remains for telling the members that this node has left.
    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        self.progress_at + self.timeout() / 10 * 9 <= now
    }

    /// Returns when the leave times out, unless it makes further progress.
    pub(crate) fn deadline(&self) -> Time {
        self.progress_at + self.timeout()
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(LEAVE_TIMEOUT)
    }
}
