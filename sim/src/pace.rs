//! The processing speed of a machine.

use std::time::Duration;

use ordu_core::Time;
use ordu_core::transport::Lane;
use serde::{Deserialize, Serialize};

use crate::World;
use crate::event::{Event, ScheduledEvent};
use crate::host::Host;
use crate::world::HostState;

/// The time that a usual machine takes for one input: to read it, act on it, and write the output.
const INPUT_COST: Duration = Duration::from_micros(100);

/// The number of frames that wait at a slow machine before it drops further ones, as with full
/// buffers.
const QUEUE_MAX: usize = 4_096;

/// The processing speed of a machine.
///
/// A slowed machine spends time on every frame, every timer, and every poll of a process. Its
/// output leaves later by that time, and further input waits in a queue. The machine drops frames
/// while 4,096 inputs wait. It handles requests of its own callers at once, but stays busy for as
/// long afterwards.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Pace {
    per_input: Duration,
    #[serde(default, skip_serializing_if = "Duration::is_zero")]
    per_output: Duration,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_control_first: bool,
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
        Self { per_input: duration, per_output: Duration::ZERO, is_control_first: false }
    }

    /// Returns this pace for a machine that also stays busy for `duration` after each output of its
    /// node, so that an input costs more the more it changes. Has no effect at full pace.
    pub const fn per_output(self, duration: Duration) -> Self {
        Self { per_output: duration, ..self }
    }

    /// Returns this pace for a machine on which control frames, such as heartbeats, overtake the
    /// other inputs in the queue. The node of the crate `ordu` works so.
    pub const fn control_first(self) -> Self {
        Self { is_control_first: true, ..self }
    }

    /// Returns whether the machine handles all input at once.
    pub const fn is_full(self) -> bool {
        self.per_input.is_zero()
    }
}

impl HostState {
    /// Returns when the machine completes its next input, if there is any.
    pub(crate) fn done_at(&self) -> Option<Time> {
        if !self.is_up() {
            return None;
        }
        let wake = self.node.as_ref()?.wake;
        if self.pace.is_full() {
            return wake;
        }
        let arrival = self.waiting.front().map(|&(arrival, _)| arrival);
        let next = wake.into_iter().chain(arrival).min()?;
        Some(next.max(self.busy_until) + self.pace.per_input)
    }

    /// Returns whether the machine is frozen, or has not yet handled a timer that was due by `now`.
    pub(crate) fn is_behind(&self, now: Time) -> bool {
        let wake = self.node.as_ref().and_then(|running| running.wake);
        self.paused || (!self.pace.is_full() && wake.is_some_and(|wake| wake <= now))
    }

    /// Queues an input that arrived at `now`. Drops a frame if the queue is full, unless the
    /// machine is frozen.
    pub(crate) fn enqueue(&mut self, now: Time, due: ScheduledEvent) {
        let is_frame = match &due.event {
            Event::Frame { .. } | Event::Withheld { .. } => true,
            Event::Attempt { .. }
            | Event::Refused { .. }
            | Event::AttemptArrived { .. }
            | Event::Opened { .. }
            | Event::Closed { .. }
            | Event::Process { .. }
            | Event::Stored { .. }
            | Event::Answer { .. }
            | Event::Resume => false,
        };
        let is_control = |event: &Event| matches!(event, Event::Frame { lane: Lane::Control, .. });
        if self.pace.is_control_first && is_control(&due.event) {
            let stays_ahead = |(_, other): &(Time, ScheduledEvent)| {
                is_control(&other.event)
                    || matches!(other.event, Event::Opened { .. } | Event::Closed { .. })
            };
            let place = self.waiting.iter().rposition(stays_ahead).map_or(0, |last| last + 1);
            self.waiting.insert(place, (now, due));
        } else if self.paused || !is_frame || self.waiting.len() < QUEUE_MAX {
            self.waiting.push_back((now, due));
        }
    }

    /// Returns the next queued input, unless the node's timer was due before it arrived.
    pub(crate) fn dequeue(&mut self, now: Time) -> Option<ScheduledEvent> {
        if self.pace.is_full() {
            return None;
        }
        assert!(self.busy_until <= now, "the machine is still busy");
        self.busy_until = now;
        let wake = self.node.as_ref().and_then(|running| running.wake);
        let &(arrival, _) = self.waiting.front()?;
        if wake.is_some_and(|wake| wake < arrival) {
            return None;
        }
        self.waiting.pop_front().map(|(_, due)| due)
    }

    /// Accounts for an input that the machine handled at once, at `now`.
    pub(crate) fn add_busy_time(&mut self, now: Time) {
        self.busy_until = self.busy_until.max(now) + self.pace.per_input;
    }

    /// Accounts for `count` outputs of the node, at `now`.
    pub(crate) fn add_output_time(&mut self, now: Time, count: usize) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.busy_until = self.busy_until.max(now) + self.pace.per_output.saturating_mul(count);
    }
}

impl World {
    /// Sets the processing speed of `host`. At full pace it handles all queued input at once.
    pub fn set_pace(&mut self, host: Host, pace: Pace) {
        self.note(host, format!("takes {:?} for each input", pace.per_input));
        let now = self.now;
        let state = self.state_mut(host);
        state.pace = pace;
        state.busy_until = now;
        if pace.is_full() && !state.paused {
            self.deliver_queued(host);
        }
    }

    /// Delivers all queued input of `host` now.
    pub(crate) fn deliver_queued(&mut self, host: Host) {
        let waiting = std::mem::take(&mut self.state_mut(host).waiting);
        for (_, due) in waiting {
            self.queue.plan(self.now, due);
        }
    }
}
