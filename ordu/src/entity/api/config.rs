//! The settings of one kind of entity.

use std::time::Duration;

use ordu_core::ConfigError;

const MAX_TURN_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The settings of one kind of entity on one node, for
/// [`NodeBuilder::entity_with`](crate::NodeBuilder::entity_with). The start of the node refuses a
/// value outside its range.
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

    /// Sets how long an entity stays in memory after its last turn. Default: 60 s.
    pub const fn sleep_after(mut self, idle: Duration) -> Self {
        self.sleep_after = idle;
        self
    }

    /// Sets how long a turn may run before it is rolled back: above zero, and at most one hour. The
    /// entity answers no other call meanwhile. Default: 60 s.
    pub const fn turn_timeout(mut self, timeout: Duration) -> Self {
        self.turn_timeout = timeout;
        self
    }

    /// Sets how many timers of this kind run on one node at a time: at least one. Further timers
    /// fire late. Default: 1,024.
    pub const fn max_concurrent_timers(mut self, timers: usize) -> Self {
        self.max_concurrent_timers = timers;
        self
    }

    /// Sets how many jobs of this kind run on one node at a time: at least one. Further jobs wait
    /// in the store. Default: 1,024.
    pub const fn max_concurrent_jobs(mut self, jobs: usize) -> Self {
        self.max_concurrent_jobs = jobs;
        self
    }

    /// Sets how long an entity keeps each [idempotency key](crate::EntityCall::idempotency_key) at
    /// least: above zero. It is removed after at most 1.5 times that. Default: 24 hours.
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
