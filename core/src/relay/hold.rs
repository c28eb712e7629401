//! Keeps a link that keeps stalling from replacing a working tunnel.
//!
//! A link with a wrong MTU passes the small packets of a handshake, and stalls at the first large
//! frame. Each new direct session would end the tunnel, and each change of the route fails the open
//! calls. So the tunnel is *held* if the link has come back at its first chance, and has soon
//! failed again. This is route flap damping (RFC 2439). A link that was really cut, and refused the
//! first dials, is never held.
//!
//! The end that opens a tunnel decides the hold, and tells the other one. If each decided alone,
//! they could take turns to refuse a link that works.

use core::time::Duration;

use crate::types::Time;

/// These three are multiples of the failure timeout. A direct session that lasts for `PROOF` has
/// shown that its link works.
const PROOF: u32 = 10;
const HOLD_MIN: u32 = 8;
const HOLD_MAX: u32 = 128;
const GROWTH: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Hold {
    length: Duration,
    until: Time,
    /// When a direct session has replaced the tunnel, if it did so at its first chance.
    returned_at: Option<Time>,
}

impl Hold {
    /// Returns for how long to hold a tunnel that this node opens now.
    pub(super) fn next_length(&self, now: Time, failure_timeout: Duration) -> Duration {
        let times = |count| failure_timeout.saturating_mul(count);
        if self.returned_at.is_some_and(|at| now.since(at) < times(PROOF)) {
            self.length.saturating_mul(GROWTH).clamp(times(HOLD_MIN), times(HOLD_MAX))
        } else if self.is_active(now) {
            self.length
        } else {
            Duration::ZERO
        }
    }

    pub(super) fn length(&self) -> Duration {
        self.length
    }

    /// Handles a tunnel that either end begins to open.
    pub(super) fn begin(&mut self, now: Time, length: Duration, failure_timeout: Duration) {
        let length = length.min(failure_timeout.saturating_mul(HOLD_MAX));
        *self = Self { length, until: now + length, returned_at: None };
    }

    /// Handles a direct session that replaces a tunnel.
    pub(super) fn handle_return(&mut self, now: Time, failure_timeout: Duration) {
        let is_prompt = now < self.dial_at(failure_timeout) + failure_timeout / 2;
        self.returned_at = is_prompt.then_some(now);
    }

    /// Returns whether a direct session must not replace the tunnel.
    pub(super) fn is_active(&self, now: Time) -> bool {
        now < self.until
    }

    /// Returns when to dial again. By then, the hold has ended at the other end too.
    pub(super) fn dial_at(&self, failure_timeout: Duration) -> Time {
        self.until + failure_timeout.min(self.length)
    }
}
