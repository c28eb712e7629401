//! One machine: its clocks, its pace, its disk, the inputs that wait for it, and its node.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ordu_core::messages::{Router, RouterInput, RouterOutput};
use ordu_core::transport::Lane;
use ordu_core::{Config, ExitReason, Input, Output, Time, WallTime};
use ordu_sim::Host;

use crate::base::clock::Clock;
use crate::base::coverage::Precondition;
use crate::base::machine::{Machine, MachineMaker};
use crate::base::pace::Pace;
use crate::base::trace::TraceEvent;
use crate::state::event::{Event, ScheduledEvent};
use crate::state::timeline::Timeline;

/// The base limit on the number of outputs per input. [`OUTPUTS_PER_CHILD_MAX`] raises it.
const OUTPUTS_MAX: usize = 1_000;
/// The additional outputs that one input may cause for each child in the cluster.
const OUTPUTS_PER_CHILD_MAX: usize = 16;
/// How often a node's timer may fire at the same instant before the node counts as stuck in a loop.
const WAKES_MAX: u32 = 100;
/// The age at which a node's reading of the wall clock is renewed before its next input.
const WALL_AGE_MAX: Duration = Duration::from_millis(50);
/// The queue length at which a slow machine starts to drop frames, as if its buffers were full.
const QUEUE_MAX: usize = 4_096;

pub(crate) type Hosts = BTreeMap<Host, HostState>;

pub(crate) struct HostState {
    host: Host,
    config: Config,
    clock: Clock,
    node: Option<RunningNode>,
    /// Whether the machine has crashed, so that it does not even refuse connections.
    is_crashed: bool,
    paused: bool,
    /// The end of a suspension of the machine. A suspended machine is also paused.
    asleep_until: Option<Time>,
    pace: Pace,
    /// When the machine finishes its current input; only relevant below full pace.
    busy_until: Time,
    /// Events that arrived while the machine was paused or busy, with their times.
    waiting: VecDeque<(Time, ScheduledEvent)>,
    disk_latency: Duration,
    /// When the disk finishes its last record. It stores one at a time.
    disk_idle_at: Time,
}

/// One incarnation of a node. It is kept after the node exits, until the next kill or start.
pub(crate) struct RunningNode {
    machine: Box<dyn Machine>,
    /// Carries the messages of the processes, and contains the view of the node's readers.
    router: Router<u64>,
    /// The next timeout of the node or its router, on true time.
    wake: Option<Time>,
    /// The time of the last timeout, and the number of timeouts at that time.
    timeout_count: (Time, u32),
    wall_read: Time,
    /// The last [`Input::Lag`].
    lag: Duration,
    unflushed: bool,
    exit: Option<ExitReason>,
}

impl RunningNode {
    pub(crate) fn machine(&self) -> &dyn Machine {
        &*self.machine
    }

    pub(crate) fn router(&self) -> &Router<u64> {
        &self.router
    }

    pub(crate) fn exit(&self) -> Option<&ExitReason> {
        self.exit.as_ref()
    }

    /// Returns whether the node has received an input since its last flush.
    pub(crate) fn is_unflushed(&self) -> bool {
        self.unflushed
    }
}

impl HostState {
    pub(crate) fn new(host: Host, config: Config, clock: Clock) -> Self {
        Self {
            host,
            config,
            clock,
            node: None,
            is_crashed: false,
            paused: false,
            asleep_until: None,
            pace: Pace::full(),
            busy_until: Time::ZERO,
            waiting: VecDeque::new(),
            disk_latency: Duration::from_millis(10),
            disk_idle_at: Time::ZERO,
        }
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the configuration for the next start of the node.
    pub(crate) fn config_mut(&mut self) -> &mut Config {
        &mut self.config
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.clock
    }

    pub(crate) fn adjust_clock(&mut self, adjust: impl FnOnce(&mut Clock)) {
        adjust(&mut self.clock);
        self.update_wake();
    }

    pub(crate) fn node(&self) -> Option<&RunningNode> {
        self.node.as_ref()
    }

    /// Returns whether the machine has a running node, paused or not.
    pub(crate) fn has_node(&self) -> bool {
        self.node.as_ref().is_some_and(|running| running.exit.is_none())
    }

    /// Returns whether the machine has a running node and is not paused.
    pub(crate) fn is_up(&self) -> bool {
        !self.paused && self.has_node()
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.paused
    }

    /// Returns whether the machine answers a dial, even if only with a refusal.
    pub(crate) fn responds(&self) -> bool {
        !self.paused && !self.is_crashed
    }

    /// Creates a node, which must get the wall time as its first input.
    pub(crate) fn start(&mut self, maker: &MachineMaker, seed: u64, now: Time) {
        let local = self.clock.local(now);
        self.is_crashed = false;
        self.node = Some(RunningNode {
            machine: maker(self.config.clone(), seed, local),
            router: Router::new(),
            wake: None,
            timeout_count: (Time::ZERO, 0),
            wall_read: now,
            lag: Duration::ZERO,
            unflushed: true,
            exit: None,
        });
        self.update_wake();
    }

    /// Removes the node, and discards its queued events.
    pub(crate) fn stop(&mut self, now: Time, is_crashed: bool) {
        self.thaw(now);
        self.node = None;
        self.is_crashed = is_crashed;
        self.waiting.clear();
    }

    pub(crate) fn exit(&mut self, reason: ExitReason) {
        self.running().exit = Some(reason);
        self.waiting.clear();
    }

    pub(crate) fn pause(&mut self) {
        self.paused = true;
    }

    pub(crate) fn suspend(&mut self, now: Time, until: Time) {
        self.paused = true;
        self.asleep_until = Some(until);
        self.clock.stop_until(now, until);
    }

    /// Returns whether the machine is suspended and due to wake up.
    pub(crate) fn has_slept_enough(&self, now: Time) -> bool {
        self.asleep_until.is_some_and(|until| until <= now)
    }

    /// Ends a pause or a suspension.
    pub(crate) fn thaw(&mut self, now: Time) {
        self.paused = false;
        if self.asleep_until.take().is_some() {
            self.adjust_clock(|clock| clock.continue_at(now));
        }
    }

    pub(crate) fn set_pace(&mut self, now: Time, pace: Pace) {
        self.pace = pace;
        self.busy_until = now;
    }

    pub(crate) fn set_disk_latency(&mut self, latency: Duration) {
        self.disk_latency = latency;
    }

    /// Begins to store a decision of a voter. Returns when it is stored.
    pub(crate) fn store_record(&mut self, now: Time) -> Time {
        self.disk_idle_at = now.max(self.disk_idle_at) + self.disk_latency;
        self.disk_idle_at
    }

    /// Makes all waiting events due now, unless the machine is paused or slow.
    pub(crate) fn release_waiting(&mut self, timeline: &mut Timeline) {
        if self.pace.is_full() && !self.paused {
            self.waiting.drain(..).for_each(|(_, due)| timeline.schedule(timeline.now(), due));
        }
    }

    /// Returns `due` if the machine handles it at once. A paused or slow machine queues it.
    pub(crate) fn admit(&mut self, now: Time, due: ScheduledEvent) -> Option<ScheduledEvent> {
        if self.paused || (self.is_up() && !self.pace.is_full()) {
            self.enqueue(now, due);
            return None;
        }
        Some(due)
    }

    /// Queues an input that arrived at `now`. Drops a frame if the queue is full, unless the
    /// machine is frozen.
    fn enqueue(&mut self, now: Time, due: ScheduledEvent) {
        let is_frame = matches!(due.event, Event::Frame { .. } | Event::Withheld { .. });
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

    /// Accounts for an input that the machine handled at once, at `now`.
    pub(crate) fn add_busy_time(&mut self, now: Time) {
        self.busy_until = self.busy_until.max(now) + self.pace.per_input;
    }

    /// Returns a new reading of the wall clock, if the node's last one is old.
    pub(crate) fn renew_wall_time(&mut self, now: Time) -> Option<WallTime> {
        let running = self.node.as_mut().filter(|of| of.wall_read + WALL_AGE_MAX <= now)?;
        running.wall_read = now;
        Some(self.clock.wall(now))
    }

    /// Returns the current lag (how long the oldest queued frame has waited) if it differs from the
    /// value last reported to the node. The lag is zero unless the machine's pace reports it.
    pub(crate) fn renew_lag(&mut self, now: Time) -> Option<Duration> {
        let frames =
            self.waiting.iter().filter(|(_, due)| matches!(due.event, Event::Frame { .. }));
        let waits = frames.map(|(arrival, _)| now.since(*arrival));
        let lag = if self.pace.reports_lag { waits.max() } else { None }.unwrap_or_default();
        (std::mem::replace(&mut self.node.as_mut()?.lag, lag) != lag).then_some(lag)
    }

    /// Counts a timeout. Returns whether the router is due, and whether the node is.
    pub(crate) fn begin_timeout(&mut self, timeline: &Timeline) -> (bool, bool) {
        let host = self.host;
        let now = timeline.now();
        let local = self.clock.local(now);
        // A node with tiny batches needs more timeouts to clear the same backlog, because each
        // timeout does fewer than the usual 512 steps of work.
        let wakes_max = WAKES_MAX as usize * 512_usize.div_ceil(self.config().tuning.batch_max);
        let running = self.running();
        let (at, wakes) = running.timeout_count;
        let wakes = if at == now { wakes + 1 } else { 1 };
        running.timeout_count = (now, wakes);
        let timeout = running.machine.poll_timeout();
        timeline.count_if(1 < wakes, Precondition::RepeatedTimeout);
        if wakes as usize > wakes_max {
            let reason = format!("{host} handled its timeout, but its timer stays at {timeout:?}");
            timeline.violate("S32", reason);
        }
        let is_router_due = running.router.poll_timeout().is_some_and(|at| at <= local);
        (is_router_due, timeout.is_some_and(|(at, _)| at <= local))
    }

    /// Passes `input` to the node, and returns its outputs. The allowed number of outputs grows
    /// with the number of `children` in the cluster.
    pub(crate) fn handle(
        &mut self,
        input: &Input,
        children: usize,
        timeline: &mut Timeline,
    ) -> Vec<Output> {
        let host = self.host;
        let now = timeline.now();
        let local = self.clock.local(now);
        timeline.record(host, TraceEvent::Input(Cow::Borrowed(input)));
        let running = self.running();
        running.unflushed = true;
        running.machine.handle(local, input.clone());

        let mut outputs = Vec::new();
        while let Some(output) = running.machine.poll_output() {
            timeline.record(host, TraceEvent::Output(Cow::Borrowed(&output)));
            if let Some(Output::Exit(_)) = outputs.last() {
                timeline
                    .violate("S26", format!("after its exit, {host} has the output {output:?}"));
            }
            outputs.push(output);
            if outputs.len() > OUTPUTS_MAX + OUTPUTS_PER_CHILD_MAX * children {
                let reason = format!("one input of {host} caused {} outputs", outputs.len());
                timeline.violate("S28", reason);
            }
        }
        timeline.count_if(10 < outputs.len(), Precondition::ManyOutputs);
        self.update_wake();
        let count = u32::try_from(outputs.len()).unwrap_or(u32::MAX);
        self.busy_until = self.busy_until.max(now) + self.pace.per_output.saturating_mul(count);
        outputs
    }

    pub(crate) fn set_flushed(&mut self) {
        self.running().unflushed = false;
    }

    pub(crate) fn route(&mut self, now: Time, input: RouterInput<u64>) -> Vec<RouterOutput<u64>> {
        let local = self.clock.local(now);
        let router = &mut self.running().router;
        router.handle(local, input);
        let outputs = std::iter::from_fn(|| router.poll_output()).collect();
        self.update_wake();
        outputs
    }

    /// Reads the next timeouts of the node and its router.
    fn update_wake(&mut self) {
        let Some(running) = &mut self.node else { return };
        let node = running.machine.poll_timeout().map(|(at, _)| at);
        let next = node.into_iter().chain(running.router.poll_timeout()).min();
        running.wake = next.map(|at| self.clock.true_time(at));
    }

    fn running(&mut self) -> &mut RunningNode {
        self.node.as_mut().expect("only a machine with a node gets inputs")
    }
}
