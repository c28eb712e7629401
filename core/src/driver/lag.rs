//! Estimates how long inputs wait in the shell, without any help from the shell.
//!
//! An overloaded node reads heartbeats late, and must not mistake that for silent peers, so it
//! extends its timeouts by its [lag](crate::Input::Lag). A driver cannot see its shell's input
//! queue, but two events prove that it has caught up with all inputs that arrived before some
//! moment:
//!
//! * A `Tick`, because the shell passes one only if nothing else waits. Soon after any other input,
//!   the driver sets its timeout to expire, which requests a tick.
//! * The answer to a ping, which queues behind all inputs from before the ping was sent. This
//!   covers a node that is never idle, but keeps up.
//!
//! The lag is the time since the latest such moment. For example, if there has been no `Tick` for a
//! second, and the last answered ping was sent 300 ms ago, the lag is 300 ms.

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
    /// Records an input, and returns the lag if it has changed. `echoed` is the send time of the
    /// latest answered ping.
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

    /// Returns when a `Tick` is due. This is early enough that a timely tick arrives before the
    /// wait counts as lag.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.busy_since.map(|since| since + RESOLUTION / 2)
    }
}
