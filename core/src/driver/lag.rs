//! Estimates how long inputs wait in the shell, without any help from the shell.
//!
//! An overloaded node must not take its own delay for the silence of its peers, so it extends its
//! timeouts by its [lag](crate::Input::Lag). A driver cannot see the queue of its shell, but two
//! things prove that it has handled all inputs that arrived before some moment:
//!
//! * A `Tick`, because the shell passes one only if nothing else waits. Soon after any other input,
//!   the driver asks for one by an expired timeout.
//! * The answer to a ping, which has queued behind all that arrived before the ping left. This
//!   covers a node that is never idle, but keeps up.
//!
//! The lag is the time since the latest such moment.

use core::mem;
use core::time::Duration;

use crate::types::Time;

/// The time between two measurements. A shorter lag counts as none.
const RESOLUTION: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct LagMeter {
    /// The time of the first input after the last `Tick`.
    busy_since: Option<Time>,
    next_measurement: Time,
    reported: Duration,
}

impl LagMeter {
    /// Records an input, and returns the lag if it has changed. `echoed` is when the latest
    /// answered ping has left.
    pub(super) fn measure(&mut self, now: Time, is_tick: bool, echoed: Time) -> Option<Duration> {
        self.busy_since = if is_tick { None } else { self.busy_since.or(Some(now)) };
        if !is_tick && now < self.next_measurement {
            return None;
        }
        self.next_measurement = now + RESOLUTION;
        let wait = self.busy_since.map(|since| now.since(since.max(echoed)));
        let lag = wait.filter(|wait| RESOLUTION <= *wait).unwrap_or_default();
        (mem::replace(&mut self.reported, lag) != lag).then_some(lag)
    }

    pub(super) const fn current(&self) -> Duration {
        self.reported
    }

    /// Returns when a `Tick` is due. A punctual one comes before the wait would count as a lag.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.busy_since.map(|since| since + RESOLUTION / 2)
    }
}
