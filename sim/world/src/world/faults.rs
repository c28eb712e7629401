//! Faults that a test can inject into a cluster, and their repairs.
//!
//! To add a fault, change these files:
//!
//! 1. This file: add a method of `World` that applies the fault to `state` and notes it in the
//!    trace. Hand-written scenarios need nothing more.
//! 2. `plan/mod.rs`: add a variant of `Fault`, so that plans can contain the fault.
//! 3. `plan/references.rs`: list the machines that it refers to, so that plans can shrink.
//! 4. `plan/episode.rs`: add a `FaultKind` that generates its beginning and its end. Random plans
//!    use only the kinds in `ALL`.
//! 5. This file: call the method from `inject`. If the fault persists, end it in `repair_host` or
//!    `repair_links` of `run/tier.rs`, which run after the last step.
//!
//! If the fault needs a running node, say so in `is_possible` (`plan/interpreter.rs`). Reports show
//! its `Debug` output unless you add a description to `plan/words.rs`.
//!
//! To run the fault on complete nodes too, add it to `Cluster::inject` (`shell/cluster.rs`) and to
//! `KINDS` (`plan/stress.rs`). The kit rejects a fault until `supports` (`kit/simulation.rs`) lists
//! it, and generates it either as a `RandomFault` or in stress plans.
//!
//! A composite fault, such as a restart, needs no method of `World`. Expand it in
//! `Interpreter::apply`, and it works on both tiers.

use std::time::Duration;

use ordu_core::{Config, Input, ProcessId};
use ordu_sim::internal::pairs;
use ordu_sim::plan::Fault;
use ordu_sim::{Host, Network, Topology};

use crate::base::coverage::Precondition;
use crate::base::network::byzantine::Byzantine;
use crate::base::pace::Pace;
use crate::state::event::Event;
use crate::world::World;

impl World {
    /// Kills the node of `host`, while its machine keeps running. The sessions of the node close,
    /// new connections are refused, and everything in its memory is lost.
    pub fn kill(&mut self, host: Host) {
        self.note(host, "is killed");
        self.stop_node(host, false);
    }

    /// Crashes the whole machine. Its sessions stay open at the other ends, and dials get no
    /// answer.
    pub fn crash_machine(&mut self, host: Host) {
        self.note(host, "crashes");
        self.stop_node(host, true);
    }

    /// Starts the node of `host`, which must not be running. The node has the same id and
    /// configuration as before, but none of its in-memory state.
    pub fn start(&mut self, host: Host) {
        self.note(host, "starts");
        if self.host(host).is_up() || self.host(host).is_paused() {
            self.fail(format!("{host} already runs a node"));
        }
        self.state.sessions.begin_incarnation(host);
        let (state, timeline) = self.state.host_and_timeline(host);
        timeline.begin_incarnation(host);
        state.start(&self.maker, timeline.random().draw(), timeline.now());
        let wall = state.clock().wall(timeline.now());
        self.deliver_input(host, Input::WallTime(wall));
    }

    /// Starts the node of `host` again, and kills it first if it runs.
    pub fn restart(&mut self, host: Host) {
        if self.host(host).node().is_some() {
            self.kill(host);
        }
        self.start(host);
    }

    /// Freezes the machine: its node gets no input and no timer fires, while its clock continues.
    pub fn pause(&mut self, host: Host) {
        self.note(host, "freezes");
        self.state.host_mut(host).pause();
    }

    /// Unfreezes the machine, or wakes a suspended one early. The inputs that arrived meanwhile
    /// reach its node at once, or one after the other if the machine is slow.
    pub fn thaw(&mut self, host: Host) {
        self.note(host, "thaws");
        let (state, timeline) = self.state.host_and_timeline(host);
        state.thaw(timeline.now());
        state.release_waiting(timeline);
    }

    /// Suspends the machine for `duration`. Unlike [`World::pause`], this also stops its monotonic
    /// clock, and the machine resumes by itself.
    pub fn suspend(&mut self, host: Host, duration: Duration) {
        self.note(host, format!("is suspended for {duration:?}"));
        self.assert_has_node(host);
        let (state, timeline) = self.state.host_and_timeline(host);
        state.suspend(timeline.now(), timeline.now() + duration);
        timeline.plan(duration, host, Event::Resume);
    }

    /// Sets the processing speed of `host`. At full pace it handles all queued input at once.
    pub fn set_pace(&mut self, host: Host, pace: Pace) {
        self.note(host, format!("takes {:?} for each input", pace.per_input));
        let (state, timeline) = self.state.host_and_timeline(host);
        state.set_pace(timeline.now(), pace);
        state.release_waiting(timeline);
    }

    /// Cuts every link between the two sides, both ways. Sessions stay open but carry nothing, and
    /// frames in flight are lost.
    ///
    /// Cuts add up: a link that two faults cut works again once both cuts are reverted.
    pub fn partition(&mut self, left: &[Host], right: &[Host]) {
        self.note(None, format!("partition between {left:?} and {right:?}"));
        for (a, b) in pairs(left, right) {
            self.state.links.cut(a, b);
            self.state.links.cut(b, a);
        }
    }

    /// Cuts every link between the two sides, both ways, and closes the sessions that cross.
    pub fn partition_closed(&mut self, left: &[Host], right: &[Host]) {
        self.partition(left, right);
        for (a, b) in pairs(left, right) {
            self.state.transport().end_session_between(a, b);
        }
    }

    /// Reverts one [`World::partition`] of the two sides. Links that are cut twice stay cut.
    pub fn heal_partition(&mut self, left: &[Host], right: &[Host]) {
        self.note(None, format!("end of a partition between {left:?} and {right:?}"));
        for (a, b) in pairs(left, right) {
            self.state.links.remove_cut(a, b);
            self.state.links.remove_cut(b, a);
        }
    }

    /// Cuts the links that are not part of `topology`. Sessions stay open, and cuts add up.
    pub fn shape(&mut self, topology: &Topology) {
        self.note(None, format!("the links are cut to {topology:?}"));
        for (from, to) in topology.cuts(self.size()) {
            self.state.links.cut(from, to);
        }
    }

    /// Reverts one [`World::shape`] with `topology`. Links that are cut twice stay cut.
    pub fn unshape(&mut self, topology: &Topology) {
        self.note(None, format!("the links are no longer cut to {topology:?}"));
        for (from, to) in topology.cuts(self.size()) {
            self.state.links.remove_cut(from, to);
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
        self.note(None, format!("the link from {from} to {to} is cut"));
        self.state.links.cut(from, to);
    }

    /// Reverts one cut of the link from `from` to `to`. A link that is cut twice stays cut.
    pub fn heal_one_way(&mut self, from: Host, to: Host) {
        self.note(None, format!("one cut of the link from {from} to {to} is reverted"));
        self.state.links.remove_cut(from, to);
    }

    /// Repairs the link between `a` and `b`, both ways, regardless of the number of cuts.
    pub fn heal_link(&mut self, a: Host, b: Host) {
        self.note(None, format!("the link between {a} and {b} is repaired"));
        self.state.links.remove_cuts(a, b);
    }

    /// Repairs every link, regardless of the number of cuts. Do not revert an earlier cut
    /// afterwards: this would revert a later one instead.
    pub fn heal(&mut self) {
        self.note(None, "all links are repaired");
        self.state.links.remove_all_cuts();
    }

    /// Changes the delay, loss and duplication of frames on all links. Cut links stay cut.
    pub fn set_network(&mut self, network: Network) {
        // Each plan begins by setting its network. If that changes nothing, it is no fault.
        if network == Network::lan() && self.is_lan() {
            return;
        }
        self.note(None, format!("all links: {network:?}"));
        self.state.links.set_all(network);
    }

    /// Changes the delay, loss and duplication of frames between `a` and `b`, in both directions.
    pub fn set_link(&mut self, a: Host, b: Host, network: &Network) {
        self.note(None, format!("link {a} to {b}: {network:?}"));
        self.state.links.set(a, b, network);
        self.state.links.set(b, a, network);
    }

    /// Makes the link between two machines a few milliseconds slower. This is not a fault.
    pub(crate) fn set_far_apart(&mut self, hosts: (Host, Host)) {
        self.state.links.set_far_apart(hosts);
    }

    /// Changes the delay, loss and duplication of frames from `from` to `to`, in that direction
    /// only.
    pub fn set_one_way(&mut self, from: Host, to: Host, network: &Network) {
        self.note(None, format!("way {from} to {to}: {network:?}"));
        self.state.links.set(from, to, network);
    }

    /// Makes further bulk frames from `from` to `to` wait for `lag`, while heartbeats and other
    /// control frames overtake them. A lag of zero ends the fault.
    pub fn set_bulk_lag(&mut self, from: Host, to: Host, lag: Duration) {
        self.note(None, format!("bulk frames from {from} to {to} lag by {lag:?}"));
        self.state.links.set_bulk_lag(from, to, lag);
    }

    /// Closes the session between `a` and `b`, if there is one. Both learn of it at once, and
    /// usually connect again soon.
    pub fn break_session(&mut self, a: Host, b: Host) {
        self.note(None, format!("the session of {a} and {b} breaks"));
        self.state.transport().end_session_between(a, b);
    }

    /// Closes the session between `a` and `b`, if there is one, at `a` only. `b` does not notice
    /// until a new session opens, even if it keeps sending messages.
    pub fn half_open(&mut self, a: Host, b: Host) {
        self.note(None, format!("{a} loses its session with {b}"));
        self.state.transport().end_session_at(a, b);
    }

    /// Makes the monotonic clock of `host` gain `gain_ppm` microseconds a second from now on, or
    /// lose them if negative.
    ///
    /// # Panics
    ///
    /// Panics if `gain_ppm` is -1,000,000 or less, which would stop the clock.
    pub fn set_clock_gain_ppm(&mut self, host: Host, gain_ppm: i32) {
        self.note(host, format!("its clock gains {gain_ppm} us a second"));
        let now = self.now();
        self.state.host_mut(host).adjust_clock(|clock| clock.set_gain_ppm(now, gain_ppm));
    }

    /// Sets the wall clock of `host` to `offset_ms` milliseconds ahead of true time.
    pub fn set_wall_offset_ms(&mut self, host: Host, offset_ms: i64) {
        self.note(host, format!("its wall clock is {offset_ms} ms ahead"));
        self.state.host_mut(host).adjust_clock(|clock| clock.set_wall_offset_ms(offset_ms));
    }

    /// Makes a running process exit as if on its own: with `failure`, or normally if that is
    /// `None`.
    pub fn end_process(&mut self, process: &ProcessId, failure: Option<&str>) {
        self.state.processes.exit(process, failure, &mut self.state.timeline);
    }

    /// Makes the node on `host` discover exactly the addresses of `others`, which may include its
    /// own.
    pub fn discover(&mut self, host: Host, others: &[Host]) {
        let addresses = others.iter().map(|other| other.address()).collect();
        self.deliver_input(host, Input::Seeds(addresses));
    }

    /// Sets the time that disks take to store a decision of a voter; 10 ms by default.
    pub fn set_disk_latency(&mut self, disk_latency: Duration) {
        self.state.hosts.values_mut().for_each(|state| state.set_disk_latency(disk_latency));
    }

    /// Changes the configuration that the node of `host` uses from its next start on.
    pub fn reconfigure(&mut self, host: Host, change: impl FnOnce(&mut Config)) {
        change(self.state.host_mut(host).config_mut());
    }

    /// Sends a Byzantine message from `host` to `to`, if they have a session and the state to
    /// falsify exists.
    pub fn byzantine(&mut self, host: Host, to: Host, byzantine: Byzantine) {
        self.note(host, format!("sends a Byzantine message to {to}: {byzantine:?}"));
        let node =
            |host: Host| self.host(host).is_up().then(|| self.running(host).machine().node())?;
        let forged = node(host).and_then(|sender| {
            let receiver = node(to)?;
            byzantine.envelope(sender.member_id()?, receiver)
        });
        if let Some(envelope) = forged {
            self.timeline.count(Precondition::HostileInput);
            self.state.record_lie(host);
            self.state.transport().send_envelope(host, &to.id(), &envelope);
        }
    }

    /// Injects a fault of a plan, which must be possible and not composite.
    pub(crate) fn inject(&mut self, fault: &Fault) {
        match fault {
            Fault::Kill(host) => self.kill(*host),
            Fault::CrashSilently(host) => self.crash_machine(*host),
            Fault::Boot(host) => self.start(*host),
            Fault::Pause(host) => self.pause(*host),
            Fault::Thaw(host) => self.thaw(*host),
            Fault::Cut(shape) => self.shape(shape),
            Fault::Restore(shape) => self.unshape(shape),
            Fault::Heal(a, b) => self.heal_link(*a, *b),
            Fault::SetNetwork(network) => self.set_network(network.clone()),
            Fault::BreakSession(a, b) => self.break_session(*a, *b),
            Fault::BulkLag(a, b, ms) => self.set_bulk_lag(*a, *b, Duration::from_millis(*ms)),
            Fault::WallOffset(host, offset_ms) => self.set_wall_offset_ms(*host, *offset_ms),
            // A world does not simulate stores, deployments or outside services.
            Fault::Store(..)
            | Fault::EraseDisk(_)
            | Fault::Deploy(..)
            | Fault::Services(_)
            | Fault::CutOutside(..)
            | Fault::HealOutside(..) => {}
            Fault::Restart(_) | Fault::Disconnect(_) | Fault::ResetNetwork => {
                unreachable!("{fault:?} consists of other faults")
            }
            // The enum is not exhaustive outside its crate.
            _ => unreachable!("a world does not know the fault {fault:?}"),
        }
    }

    /// Declares that all machines are up and have converged. The checks that need a cluster without
    /// faults then apply again.
    pub(crate) fn declare_healthy(&mut self) {
        self.state.set_healthy();
    }

    /// Writes `text` into the trace. Unlike a fault, it disables no check.
    pub(crate) fn remark(&mut self, text: &str) {
        self.state.timeline.remark(None, text);
    }

    /// Heals all links.
    pub(crate) fn repair_links(&mut self) {
        self.heal();
        // A withheld frame that arrives later would be another fault.
        self.state.timeline.drop_withheld();
    }

    /// Declares that the machines outside of `core` never reconnect.
    pub(crate) fn give_up_others(&mut self, core: &[Host]) {
        self.state.handle_isolation(core);
    }

    fn stop_node(&mut self, host: Host, is_crash: bool) {
        self.assert_has_node(host);
        self.end_node(host, is_crash);
        let now = self.now();
        self.state.host_mut(host).stop(now, is_crash);
    }

    fn assert_has_node(&self, host: Host) {
        self.running(host);
    }

    /// Traces a fault or a repair, and counts it.
    pub(crate) fn note(&mut self, host: impl Into<Option<Host>>, note: impl AsRef<str>) {
        self.state.timeline.note(host.into(), note.as_ref());
    }
}
