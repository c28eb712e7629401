//! The state machine of a node, with its clocks and its effects.

use std::cell::Cell;
use std::time::Duration;

use ordu_core::transport::BoxFuture;
use ordu_core::{Input, Time, WallTime};

use crate::driver::effects::Effects;
use crate::driver::go_away::end_calls;
use crate::driver::lag::LagMeter;
use crate::driver::recorder::Recorder;
use crate::engine::MailHandler;
use crate::engine::lifecycle::Phase;
use crate::engine::mail::Mail;
use crate::node::Node;
use crate::telemetry::counters::Peak;

/// The state machine of a node. Passes inputs to [`ordu_core::Node`], and its outputs to
/// [`Effects`].
pub(crate) struct Machine {
    node: Node,
    core: ordu_core::Node,
    effects: Effects,
    recorder: Recorder,
    now: Time,
    /// The wall time that the core knows.
    wall: Option<WallTime>,
    lag: LagMeter,
    /// Whether the core has received an input after the last [`Input::Flush`].
    is_unflushed: bool,
    is_aborted: bool,
    is_ending_calls: Cell<bool>,
    longest_input: Peak,
}

impl Machine {
    /// Minimum change of the wall clock, in milliseconds, that is reported to the core.
    const WALL_STEP_MS: u64 = 50;

    const EXIT_GRACE: Duration = Duration::from_secs(1);

    pub(crate) fn new(node: Node, core: ordu_core::Node, effects: Effects) -> Self {
        let now = node.runtime().now();
        let wall = None;
        let is_unflushed = false;
        let is_aborted = false;
        let is_ending_calls = Cell::new(false);
        let longest_input = Peak::default();
        node.engine().post(Mail::Input(Input::HoldLeave(true)));
        Self {
            recorder: Recorder::new(node.clone()),
            node,
            core,
            effects,
            now,
            wall,
            lag: LagMeter::default(),
            is_unflushed,
            is_aborted,
            is_ending_calls,
            longest_input,
        }
    }

    /// Reads the clocks. Reports the wall time to the core once at the start, and after each change
    /// by [`Self::WALL_STEP_MS`] or more.
    fn read_clocks(&mut self) {
        self.now = self.node.runtime().now();
        let wall = self.node.runtime().wall();
        let moved = |before: WallTime| before.as_millis().abs_diff(wall.as_millis());
        if self.wall.is_none_or(|before| Self::WALL_STEP_MS <= moved(before)) {
            self.wall = Some(wall);
            self.handle_input(Input::WallTime(wall));
        }
    }

    /// `taken` is a mail that has left the queue, and that the core has not seen yet.
    fn report_lag(&mut self, taken: Option<&Mail>) {
        if let Some(lag) = self.lag.measure(self.now, self.node.engine(), taken) {
            self.handle_input(Input::Lag(lag));
        }
    }

    /// Passes `input` to the core, and carries out the outputs. Does the same for all inputs that
    /// result from the outputs.
    fn handle_input(&mut self, input: Input) {
        self.pass_to_core(input);
        loop {
            self.carry_out();
            self.effects.handle_split(self.core.apart_since());
            let inputs = std::mem::take(&mut self.effects.inputs);
            if inputs.is_empty() {
                return;
            }
            for input in inputs {
                self.pass_to_core(input);
            }
        }
    }

    fn pass_to_core(&mut self, input: Input) {
        self.is_unflushed = input != Input::Flush;
        self.core.handle(self.now, input);
    }

    fn carry_out(&mut self) {
        while let Some(output) = self.core.poll_output() {
            self.recorder.handle_output(&self.core, &output);
            self.effects.carry_out(self.now, output);
        }
        self.recorder.flush();
    }

    fn flush(&mut self) {
        if self.wants_flush() {
            self.handle_input(Input::Flush);
        }
    }

    /// Records the time since [`Machine::read_clocks`] as the duration of an input.
    fn time_input(&mut self) {
        let began = self.now;
        let now = self.node.runtime().now();
        let longest = self.longest_input.add(now, now.since(began));
        self.node.reporter().counters().set_longest_input(longest);
    }

    fn update_phase(&self) {
        // A leaving node refuses new calls once it has handed over its children, and ended its
        // jobs.
        if let Some(until) = self.core.held_leave()
            && !self.is_ending_calls.replace(true)
        {
            if !self.node.layer().is_busy() {
                self.node.open_calls().close();
            }
            self.node.runtime().spawn(Box::pin(end_calls(self.node.clone(), until)));
        }
        if !self.has_ended() {
            if let Some(at) = self.core.votes_again_at() {
                self.node.lifecycle().abstain_until(at);
            }
            let is_alone = self.core.is_alone();
            let is_ready = self.core.is_ready();
            let phase = if is_ready { Phase::Ready { is_alone } } else { Phase::Joining };
            self.node.lifecycle().set(phase);
        }
    }
}

impl MailHandler<Mail> for Machine {
    fn handle(&mut self, mail: Mail) {
        self.read_clocks();
        self.report_lag(Some(&mail));
        match mail {
            Mail::Input(Input::Process { number, event }) => {
                if self.effects.accept_event(number, &event) {
                    self.handle_input(Input::Process { number, event });
                }
            }
            Mail::Input(input) => self.handle_input(input),
            Mail::RuntimeBlocked => {
                self.effects.abandon_moving_shards();
                self.handle_input(Input::Tick);
            }
            Mail::Transport { input, room: _room, .. } => self.handle_input(input),
            Mail::Request { command, deadline, launch, answer } => {
                let timeout = deadline.since(self.now);
                let request_id = self.effects.expect_reply(launch, answer.accept());
                self.handle_input(Input::Request { request_id, timeout, command });
            }
            Mail::Inspect(inspect) => {
                // Let the core handle expired timers first.
                self.handle_input(Input::Tick);
                inspect(&self.core);
            }
            Mail::Abort => {
                // Flush the writes of completed requests that the driver task has not sent yet.
                self.flush();
                self.is_aborted = true;
            }
        }
        self.update_phase();
        self.time_input();
    }

    fn keep(&mut self) {
        self.read_clocks();
        self.report_lag(None);
        if self.poll_timeout().is_some_and(|at| at <= self.now) {
            self.handle_input(Input::Tick);
        }
        self.flush();
        self.node.reporter().log_limiter().flush(self.now);
        self.node.lifecycle().set_progress(self.core.bootstrap_progress());
        self.update_phase();
        self.time_input();
    }

    fn wants_flush(&self) -> bool {
        self.is_unflushed && self.core.wants_flush()
    }

    fn poll_timeout(&self) -> Option<Time> {
        self.core.poll_timeout().map(|(at, _kind)| at)
    }

    fn has_ended(&self) -> bool {
        self.is_aborted || self.effects.exit.is_some()
    }

    /// Stops the remaining processes and closes the sessions. Pending requests fail. Processes have
    /// a grace period unless the node was aborted.
    fn finish(mut self: Box<Self>) -> BoxFuture<()> {
        Box::pin(async move {
            if let Some(loss) = self.core.leave_loss() {
                self.node.lifecycle().set_leave_loss(loss);
            }
            let reason = self.effects.exit.take();
            if reason.is_some() {
                self.effects.stop_all(self.node.runtime().now() + Self::EXIT_GRACE).await;
            }
            if let Some(loss) = self.node.layer().stop()
                && self.node.lifecycle().check_leave().is_ok()
            {
                self.node.lifecycle().set_leave_loss(loss);
            }
            self.effects.finish().await;
            self.node.lifecycle().set(Phase::Stopped(reason));
        })
    }
}

#[cfg(test)]
mod tests {
    use ordu_core::{Command, RequestError};
    use tokio::sync::oneshot;

    use super::*;
    use crate::builder::test;

    #[tokio::test(start_paused = true)]
    async fn panic_stops_the_node_and_its_processes() {
        #[ordu::child(env = oneshot::Receiver<()>)]
        async fn idle() {
            std::future::pending().await
        }

        let node = test::node().start().await.unwrap();
        let (open, ended) = oneshot::channel::<()>();
        node.spawn::<idle>(ended, ()).await.unwrap();
        let mut events = node.events();
        assert_eq!(node.requests().inspect(|_| -> u8 { panic!("planned") }).await, None);
        assert_eq!((node.lifecycle().stopped().await, events.next().await), (None, None));
        assert_eq!(
            node.spawn::<idle>(oneshot::channel().1, ()).await.map(drop),
            Err(RequestError::NotReady)
        );
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(open.is_closed(), "the process is dropped");
    }

    #[tokio::test(start_paused = true)]
    async fn request_that_is_still_queued_when_the_node_stops_is_safe_to_retry() {
        let node = test::node().start().await.unwrap();
        node.wait_ready().await.unwrap();
        node.engine().post(Mail::Abort);
        let reply = node.requests().execute(Command::AwaitMajority, None, Duration::from_secs(1));
        assert_eq!(reply.await.err(), Some(RequestError::NotReady));
    }

    #[tokio::test(start_paused = true)]
    async fn stopped_node_is_freed() {
        let node = test::node().start().await.unwrap();
        node.wait_ready().await.unwrap();
        let weak = node.downgrade();
        node.abort().await;
        drop(node);
        // The tasks of the node end soon.
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(weak.upgrade().is_none());
    }
}
