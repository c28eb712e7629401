//! The settings of one kind of entity.

use std::time::Duration;

use ordu_core::ConfigError;

const MAX_TURN_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The settings of one kind of entity on one node, for
/// [`NodeBuilder::entity_with`](crate::NodeBuilder::entity_with).
///
/// The node fails to start if a value is out of range.
///
/// ```
/// use std::time::Duration;
///
/// let config = ordu::EntityConfig::new()
///     .sleep_after(Duration::from_secs(600))
///     .turn_timeout(Duration::from_secs(5));
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[must_use = "pass it to `NodeBuilder::entity_with`"]
pub struct EntityConfig {
    pub(crate) sleep_after: Duration,
    pub(crate) turn_timeout: Duration,
    pub(crate) max_concurrent_timers: usize,
    pub(crate) max_concurrent_jobs: usize,
    pub(crate) idempotency_retention: Duration,
}

impl EntityConfig {
    /// Returns the default settings.
    pub const fn new() -> Self {
        Self {
            sleep_after: Duration::from_secs(60),
            turn_timeout: Duration::from_secs(60),
            max_concurrent_timers: 1_024,
            max_concurrent_jobs: 1_024,
            idempotency_retention: Duration::from_secs(86_400),
        }
    }

    /// Sets how long an entity stays in memory after its last turn. With zero, it is loaded again
    /// for each call. Default: 60 s.
    pub const fn sleep_after(mut self, idle: Duration) -> Self {
        self.sleep_after = idle;
        self
    }

    /// Sets how long a turn may run before it is rolled back. An entity handles no other call
    /// during a turn, so this limits how long a hanging method can block it. Must be above zero and
    /// at most one hour. Default: 60 s.
    ///
    /// A shard that moves waits for its running turns and stop hooks, and its other entities keep
    /// replying meanwhile. If it stays busy, it starts only turns that have recently been fast. At
    /// a deadline, it cuts off whatever is still running:
    ///
    /// | reason for the move | serves normally for | cuts off turns after |
    /// |---|---|---|
    /// | rebalancing, drain, rollout | half this timeout | 4 times this timeout, at least 30 s |
    /// | leave | an eighth of the time until the cutoff | three quarters of the leave's timeout |
    ///
    /// A turn that was cut off can run again on the next node, including any I/O that it did. So
    /// give a leave at least twice the time of your slowest turn and its hooks.
    pub const fn turn_timeout(mut self, timeout: Duration) -> Self {
        self.turn_timeout = timeout;
        self
    }

    /// Sets how many timers of this kind can run on one node at once. Timers beyond the limit fire
    /// late. Must be at least 1. Default: 1,024.
    pub const fn max_concurrent_timers(mut self, timers: usize) -> Self {
        self.max_concurrent_timers = timers;
        self
    }

    /// Sets how many jobs of this kind can run on one node at once. Jobs beyond the limit wait in
    /// the store. Must be at least 1. Default: 1,024.
    pub const fn max_concurrent_jobs(mut self, jobs: usize) -> Self {
        self.max_concurrent_jobs = jobs;
        self
    }

    /// Sets the minimum time for which an entity remembers each [idempotency
    /// key](crate::EntityCall::idempotency_key). Choose a value longer than your clients keep
    /// retrying. A key is removed after at most 1.5 times this period. Must be above zero. Default:
    /// 24 hours.
    pub const fn idempotency_retention(mut self, retention: Duration) -> Self {
        self.idempotency_retention = retention;
        self
    }

    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        if self.turn_timeout.is_zero() {
            return Err(ConfigError::Zero { what: "turn_timeout" });
        }
        if MAX_TURN_TIMEOUT < self.turn_timeout {
            return Err(ConfigError::TooLong {
                what: "turn_timeout",
                value: self.turn_timeout,
                max: MAX_TURN_TIMEOUT,
            });
        }
        if self.max_concurrent_timers == 0 {
            return Err(ConfigError::Zero { what: "max_concurrent_timers" });
        }
        if self.max_concurrent_jobs == 0 {
            return Err(ConfigError::Zero { what: "max_concurrent_jobs" });
        }
        if self.idempotency_retention.is_zero() {
            return Err(ConfigError::Zero { what: "idempotency_retention" });
        }
        Ok(())
    }
}

impl Default for EntityConfig {
    fn default() -> Self {
        Self::new()
    }
}
