//! The processing speed of a machine.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The time that a usual machine takes for one input: to read it, act on it, and write the output.
const INPUT_COST: Duration = Duration::from_micros(100);

/// The processing speed of a machine.
///
/// A slowed machine spends time on every frame, every timer, and every poll of a process. Its
/// output is delayed by that time, and further inputs wait in a queue. The machine drops frames
/// while 4,096 inputs are queued. Requests from local callers are handled immediately, but keep the
/// machine busy afterwards for as long as any other input.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Pace {
    pub(crate) per_input: Duration,
    #[serde(default, skip_serializing_if = "Duration::is_zero")]
    pub(crate) per_output: Duration,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_control_first: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) reports_lag: bool,
}

impl Pace {
    /// Returns the pace of every new machine, which handles all input at once.
    pub const fn full() -> Self {
        Self::per_input(Duration::ZERO)
    }

    /// Returns the pace of a machine that takes `times` the usual 100 µs for each input.
    pub const fn slowed(times: u32) -> Self {
        Self::per_input(INPUT_COST.saturating_mul(times))
    }

    /// Returns the pace of a machine that takes `duration` for each input.
    pub const fn per_input(duration: Duration) -> Self {
        Self {
            per_input: duration,
            per_output: Duration::ZERO,
            is_control_first: false,
            reports_lag: false,
        }
    }

    /// Returns this pace for a machine that also stays busy for `duration` after each output of its
    /// node, so that an input costs more the more it changes. Has no effect at full pace.
    pub const fn per_output(self, duration: Duration) -> Self {
        Self { per_output: duration, ..self }
    }

    /// Returns this pace for a machine on which control frames, such as heartbeats, overtake the
    /// other inputs in the queue, as they do in the `ordu` crate.
    pub const fn control_first(self) -> Self {
        Self { is_control_first: true, ..self }
    }

    /// Returns this pace for a machine that reports the queueing delay of frames to its node with
    /// [`Input::Lag`](ordu_core::Input::Lag), as the `ordu` crate does.
    pub const fn reporting_lag(self) -> Self {
        Self { reports_lag: true, ..self }
    }

    /// Returns whether the machine handles all input at once.
    pub const fn is_full(self) -> bool {
        self.per_input.is_zero()
    }
}
