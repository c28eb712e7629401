//! Faults that a test can inject into a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu_core::messages::Router;
use ordu_core::{ExitReason, Input, ProcessId, Time};

use crate::World;
use crate::event::Event;
use crate::host::Host;
use crate::network::Network;
use crate::recording::Recording;
use crate::topology::Topology;
use crate::world::{Absence, RunningNode};

impl World {
    /// Kills the node of `host`, while its machine keeps running. The sessions of the node close,
    /// new connections are refused, and everything in its memory is lost.
    pub fn kill(&mut self, host: Host) {
        self.note(host, "is killed".to_owned());
        self.stop_node(host, Absence::Refusing);
    }

    /// Crashes the whole machine. Its sessions stay open at the other ends, and dials get no
    /// answer.
    pub fn crash_machine(&mut self, host: Host) {
        self.note(host, "crashes".to_owned());
        self.stop_node(host, Absence::Silent);
    }

    /// Starts the node of `host`, which must not run. It has the same id and configuration as
    /// before, and an empty memory.
    pub fn start(&mut self, host: Host) {
        self.note(host, "starts".to_owned());
        let seed = self.random.draw();
        let now = self.now;
        let state = self.state(host);
        if state.is_up() || state.paused {
            self.fail(format!("{host} already runs a node"));
        }
        let local = state.clock.local(now);
        let machine = (self.maker)(state.config.clone(), seed, local);
        let recording = Recording::new(state.config.clone(), seed, local);
        let wake = machine.poll_timeout().map(|(at, _)| state.clock.true_time(at));
        let wall = state.clock.wall(now);
        let state = self.state_mut(host);
        state.incarnation += 1;
        state.node = Some(RunningNode {
            machine,
            router: Router::new(),
            wake,
            timeout_count: (Time::ZERO, 0),
            wall_read: None,
            unflushed: true,
            dials: BTreeMap::new(),
            peers: BTreeMap::new(),
            exit: None,
            recording,
        });
        self.running_mut(host).wall_read = Some(now);
        self.deliver_input(host, Input::WallTime(wall));
    }

    /// Starts the node of `host` again, and kills it first if it runs.
    pub fn restart(&mut self, host: Host) {
        if self.state(host).node.is_some() {
            self.kill(host);
        }
        self.start(host);
    }

    /// Freezes the machine: its node gets no input and no timer fires, while its clock continues.
    pub fn pause(&mut self, host: Host) {
        self.note(host, "freezes".to_owned());
        self.state_mut(host).paused = true;
    }

    /// Unfreezes the machine, or wakes a suspended one early. The inputs that arrived meanwhile
    /// reach its node at once, or one after the other if the machine is slow.
    pub fn thaw(&mut self, host: Host) {
        self.note(host, "thaws".to_owned());
        self.wake_up(host);
        self.state_mut(host).paused = false;
        if self.state(host).pace.is_full() {
            self.deliver_queued(host);
        }
    }

    /// Suspends the machine for `duration`. In contrast to [`World::pause`], its monotonic clock
    /// stands still meanwhile, and it continues by itself.
    pub fn suspend(&mut self, host: Host, duration: Duration) {
        self.note(host, format!("is suspended for {duration:?}"));
        let (now, until) = (self.now, self.now + duration);
        let state = self.state_mut(host);
        if state.node.is_none() {
            self.fail(format!("{host} runs no node"));
        }
        state.paused = true;
        state.asleep_until = Some(until);
        state.clock.stop_until(now, until);
        self.plan_at(until, host, Event::Resume);
    }

    /// Continues a machine once its suspension has ended.
    pub(crate) fn resume(&mut self, host: Host) {
        if self.state(host).asleep_until.is_some_and(|until| until <= self.now) {
            self.thaw(host);
        }
    }

    /// Cuts every link between the two sides, both ways. Sessions stay open but carry nothing, and
    /// frames in flight are lost.
    ///
    /// Cuts add up: a link that two faults cut works again once both cuts are reverted.
    pub fn partition(&mut self, left: &[Host], right: &[Host]) {
        self.trace.note(self.now, None, format!("partition between {left:?} and {right:?}"));
        for &a in left {
            for &b in right {
                self.links.cut(a, b);
                self.links.cut(b, a);
            }
        }
    }

    /// Cuts every link between the two sides, both ways, and closes the sessions that cross.
    pub fn partition_closed(&mut self, left: &[Host], right: &[Host]) {
        self.partition(left, right);
        for &a in left {
            for &b in right {
                self.end_session_between(a, b);
            }
        }
    }

    /// Reverts one [`World::partition`] of the two sides. Links that are cut twice stay cut.
    pub fn heal_partition(&mut self, left: &[Host], right: &[Host]) {
        self.trace.note(
            self.now,
            None,
            format!("end of a partition between {left:?} and {right:?}"),
        );
        for &a in left {
            for &b in right {
                self.links.remove_cut(a, b);
                self.links.remove_cut(b, a);
            }
        }
    }

    /// Cuts the links that are not part of `topology`. Sessions stay open, and cuts add up.
    pub fn shape(&mut self, topology: &Topology) {
        self.trace.note(self.now, None, format!("the links are cut to {topology:?}"));
        for (from, to) in topology.cuts(self.size()) {
            self.links.cut(from, to);
        }
    }

    /// Reverts one [`World::shape`] with `topology`. Links that are cut twice stay cut.
    pub fn unshape(&mut self, topology: &Topology) {
        self.trace.note(self.now, None, format!("the links are no longer cut to {topology:?}"));
        for (from, to) in topology.cuts(self.size()) {
            self.links.remove_cut(from, to);
        }
    }

    fn size(&self) -> u16 {
        u16::try_from(self.hosts.len()).expect("machines are numbered by a u16")
    }

    /// Cuts the link between `a` and `b`, both ways; the session stays open.
    pub fn cut_link(&mut self, a: Host, b: Host) {
        self.partition(&[a], &[b]);
    }

    /// Cuts the link from `from` to `to`, but not the way back; the session stays open.
    pub fn cut_one_way(&mut self, from: Host, to: Host) {
        self.trace.note(self.now, None, format!("the link from {from} to {to} is cut"));
        self.links.cut(from, to);
    }

    /// Reverts one cut of the link from `from` to `to`. A link that is cut twice stays cut.
    pub fn heal_one_way(&mut self, from: Host, to: Host) {
        self.trace.note(
            self.now,
            None,
            format!("one cut of the link from {from} to {to} is reverted"),
        );
        self.links.remove_cut(from, to);
    }

    /// Repairs the link between `a` and `b`, both ways, regardless of the number of cuts.
    pub fn heal_link(&mut self, a: Host, b: Host) {
        self.trace.note(self.now, None, format!("the link between {a} and {b} is repaired"));
        self.links.remove_cuts(a, b);
    }

    /// Repairs every link, regardless of the number of cuts. Do not revert an earlier cut
    /// afterwards: this would revert a later one instead.
    pub fn heal(&mut self) {
        self.trace.note(self.now, None, "all links are repaired".to_owned());
        self.links.remove_all_cuts();
    }

    /// Changes the delays, losses and repeats of all links; cuts stay.
    pub fn set_network(&mut self, network: Network) {
        self.trace.note(self.now, None, format!("all links: {network:?}"));
        self.links.set_all(network);
    }

    /// Changes the delays, losses and repeats of the link between `a` and `b`, both ways.
    pub fn set_link(&mut self, a: Host, b: Host, network: &Network) {
        self.trace.note(self.now, None, format!("link {a} to {b}: {network:?}"));
        self.links.set(a, b, network);
        self.links.set(b, a, network);
    }

    /// Changes the delays, losses and repeats from `from` to `to`, but not on the way back.
    pub fn set_one_way(&mut self, from: Host, to: Host, network: &Network) {
        self.trace.note(self.now, None, format!("way {from} to {to}: {network:?}"));
        self.links.set(from, to, network);
    }

    /// Closes the session between `a` and `b`, if there is one. Both learn of it at once, and
    /// usually connect again soon.
    pub fn break_session(&mut self, a: Host, b: Host) {
        self.trace.note(self.now, None, format!("the session of {a} and {b} breaks"));
        self.end_session_between(a, b);
    }

    /// Closes the session between `a` and `b`, if there is one, at `a` only. `b` learns nothing,
    /// not even from an answer to later messages, until there is another session.
    pub fn half_open(&mut self, a: Host, b: Host) {
        self.trace.note(self.now, None, format!("{a} loses its session with {b}"));
        self.end_session_at(a, b);
    }

    /// Makes the monotonic clock of `host` gain `gain_ppm` microseconds a second from now on, or
    /// lose them if negative.
    ///
    /// # Panics
    ///
    /// Panics if `gain_ppm` is -1,000,000 or less, which would stop the clock.
    pub fn set_clock_gain_ppm(&mut self, host: Host, gain_ppm: i32) {
        self.note(host, format!("its clock gains {gain_ppm} us a second"));
        let now = self.now;
        let state = self.state_mut(host);
        state.clock.set_gain_ppm(now, gain_ppm);
        state.update_wake();
    }

    /// Sets the wall clock of `host` to `offset_ms` milliseconds ahead of true time.
    pub fn set_wall_offset_ms(&mut self, host: Host, offset_ms: i64) {
        self.note(host, format!("its wall clock is {offset_ms} ms ahead"));
        self.state_mut(host).clock.set_wall_offset_ms(offset_ms);
    }

    /// Ends a running process by itself: with `failure`, or normally if it is `None`.
    pub fn end_process(&mut self, process: &ProcessId, failure: Option<&str>) {
        let Some(host) = Host::of(process.node()) else {
            self.fail(format!("{process} does not run on a machine of this world"));
        };
        let plans = self.processes.exit(host, process.number, failure.map(str::to_owned));
        if plans.is_empty() {
            self.fail(format!("process {process} does not run"));
        }
        self.plan_all(host, plans);
    }

    /// Makes the node on `host` discover exactly the addresses of `others`, which may include its
    /// own.
    pub fn discover(&mut self, host: Host, others: &[Host]) {
        let addresses = others.iter().map(|other| other.address()).collect();
        self.deliver_input(host, Input::Seeds(addresses));
    }

    /// Returns the reason if the node of `host` has stopped by itself.
    pub fn exited(&self, host: Host) -> Option<&ExitReason> {
        self.state(host).node.as_ref()?.exit.as_ref()
    }

    /// Carries out the exit of a node: its processes end, and its machine refuses connections.
    pub(crate) fn exit(&mut self, host: Host, reason: ExitReason) {
        self.running_mut(host).exit = Some(reason);
        self.state_mut(host).absence = Absence::Refusing;
        self.state_mut(host).waiting.clear();
        self.end_processes_and_sessions(host, false);
    }

    /// Ends a suspension, so that the clock continues.
    fn wake_up(&mut self, host: Host) {
        let now = self.now;
        let state = self.state_mut(host);
        if state.asleep_until.take().is_some() {
            state.clock.continue_at(now);
            state.update_wake();
        }
    }

    fn stop_node(&mut self, host: Host, absence: Absence) {
        let silent = absence == Absence::Silent;
        if self.state(host).node.is_none() {
            self.fail(format!("{host} runs no node"));
        }
        self.end_processes_and_sessions(host, silent);
        self.wake_up(host);
        let state = self.state_mut(host);
        state.node = None;
        state.absence = absence;
        state.paused = false;
        state.waiting.clear();
    }

    /// Excuses the loss of all children that no machine of `core` knows: the others never
    /// reconnect.
    pub(crate) fn handle_isolation(&mut self, core: &[Host]) {
        let known = core.iter().filter(|&&host| self.is_up(host));
        let known = known.flat_map(|&host| self.children(host).into_keys()).collect();
        for host in self.up().into_iter().filter(|host| !core.contains(host)) {
            self.oracle.handle_isolation(host, self.processes.running(), &known);
        }
    }

    fn end_processes_and_sessions(&mut self, host: Host, silent: bool) {
        self.deaths.push((host, self.now));
        let others = self.up().into_iter().filter(|&other| other != host);
        let known = others.flat_map(|other| self.children(other).into_keys()).collect();
        self.oracle.handle_death(host, self.processes.running(), &known);
        self.processes.end_all(host, self.now);
        let abandoned = self.requests.abandon(host);
        self.oracle.handle_abandoned(&abandoned);
        self.messages.abandon(host);
        self.end_sessions(host, silent);
    }
}
