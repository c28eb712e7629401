//! Faults with a beginning and an end: links are cut and healed, machines freeze and thaw, nodes
//! crash and return.

use ordu_core::internal::Random;

use crate::base::host::Host;
use crate::base::network::topology::Topology;
use crate::base::network::{Network, happens};
use crate::plan::dice::{around_zero, host_below, log_uniform, one_of};
use crate::plan::setup::Setup;
use crate::plan::tuning::Tuning;
use crate::plan::{ClientRequest, Fault, Step, StoreCondition};

/// A kind of episode.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FaultKind {
    /// A node crashes, and may return.
    Crash,
    /// Several nodes crash at once, and return.
    MassCrash,
    /// A node restarts repeatedly.
    CrashLoop,
    /// A node leaves and returns. A kill may interrupt the leave.
    Leave,
    /// A machine freezes, and thaws.
    Pause,
    /// The network is partitioned, and heals.
    Cut,
    /// A link fails and recovers repeatedly.
    Flap,
    /// All links change their behaviour for a while.
    DegradedLinks,
    /// On some links of a node, bulk frames lag 5 to 15 s behind the heartbeats.
    BulkLag,
    /// A session ends, in half of these episodes.
    SessionLoss,
    /// A wall clock is off by up to an hour.
    WallDrift,
    /// The store of entities fails or slows down for a while.
    Store,
    /// A node leaves and returns, and no kill interrupts it.
    CleanLeave,
}

/// Calls `draw` with the kind and the start time of each episode before `until_ms`. About half of
/// `kinds` occur, each with a mean time between two episodes that is within `gaps_ms`.
pub fn swarm<K: Copy>(
    kinds: &[K],
    gaps_ms: (u64, u64),
    until_ms: u64,
    random: &mut Random,
    mut draw: impl FnMut(K, u64, &mut Random),
) {
    for &kind in kinds {
        if happens(500, random) {
            continue;
        }
        let gap_ms = log_uniform(gaps_ms, random);
        let mut at_ms = random.below(2 * gap_ms);
        while at_ms < until_ms {
            draw(kind, at_ms, random);
            at_ms += 1 + random.below(2 * gap_ms);
        }
    }
}

/// Draws episodes, and collects their steps.
pub struct Episodes {
    hosts: u16,
    /// If set, episodes last about as long as one of these timeouts.
    edges: Option<Tuning>,
    steps: Vec<Step>,
}

impl Episodes {
    /// Returns a generator for `hosts` machines. With `edges`, the length of an episode is close to
    /// one of the timeouts in that tuning.
    pub fn new(hosts: u16, edges: Option<Tuning>) -> Self {
        Self { hosts, edges, steps: Vec::new() }
    }

    pub(crate) fn of(setup: &Setup) -> Self {
        Self::new(setup.hosts, setup.has_edge_timing.then_some(setup.tuning))
    }

    /// Removes and returns the steps drawn so far, unsorted.
    pub fn take_steps(&mut self) -> Vec<Step> {
        std::mem::take(&mut self.steps)
    }

    /// Draws the machine that an episode hits, and another one.
    pub fn draw_hosts(&self, random: &mut Random) -> (Host, Host) {
        let host = host_below(self.hosts, random);
        (host, self.other(host, random))
    }

    /// Draws an episode of `kind` that begins at `at_ms`.
    pub fn draw(&mut self, kind: FaultKind, at_ms: u64, random: &mut Random) {
        let (host, other) = self.draw_hosts(random);
        match kind {
            FaultKind::Crash => self.crash(at_ms, host, random),
            FaultKind::MassCrash => {
                for host in (1..=self.hosts).map(Host::new) {
                    if happens(600, random) {
                        self.crash(at_ms + random.below(50), host, random);
                    }
                }
            }
            FaultKind::CrashLoop => self.crash_loop(at_ms, host, random),
            FaultKind::Leave => self.leave(at_ms, host, true, random),
            FaultKind::CleanLeave => self.leave(at_ms, host, false, random),
            FaultKind::Pause => {
                let length = self.length((50, 15_000), random);
                self.pair(at_ms, length, Fault::Pause(host), Fault::Thaw(host));
            }
            FaultKind::Cut => {
                let shape = self.shape(host, other, random);
                let length = self.length((100, 60_000), random);
                let cut = if happens(700, random) { Fault::Cut } else { Fault::Disconnect };
                self.pair(at_ms, length, cut(shape.clone()), Fault::Restore(shape));
            }
            FaultKind::Flap => self.flap(at_ms, host, other, random),
            FaultKind::DegradedLinks => {
                let network = one_of(Network::presets(), random).1();
                let length = self.length((300, 30_000), random);
                self.pair(at_ms, length, Fault::SetNetwork(network), Fault::ResetNetwork);
            }
            FaultKind::SessionLoss if happens(500, random) => {
                self.fault(at_ms, Fault::BreakSession(host, other));
            }
            FaultKind::SessionLoss => {}
            FaultKind::WallDrift => {
                let most = if happens(500, random) { 200 } else { 3_600_000 };
                self.fault(at_ms, Fault::WallOffset(host, around_zero(most, random).into()));
            }
            FaultKind::BulkLag => self.bulk_lag(at_ms, host, other, random),
            FaultKind::Store => self.store_fault(at_ms, host, random),
        }
    }

    /// Delays the bulk frames on some links of `host`. Each direction gets its own lag, start and
    /// duration, so that an update can reach a node through a third node long before it arrives on
    /// the direct link.
    fn bulk_lag(&mut self, at_ms: u64, host: Host, other: Host, random: &mut Random) {
        let peers = (1..=self.hosts).map(Host::new).filter(|peer| *peer != host);
        for (from, to) in peers.flat_map(|peer| [(host, peer), (peer, host)]) {
            if to == other || happens(400, random) {
                let begin = Fault::BulkLag(from, to, 5_000 + random.below(10_001));
                let at_ms = if to == other { at_ms } else { at_ms + random.below(3_000) };
                let length = self.length((1_000, 30_000), random);
                self.pair(at_ms, length, begin, Fault::BulkLag(from, to, 0));
            }
        }
    }

    fn crash_loop(&mut self, mut at_ms: u64, host: Host, random: &mut Random) {
        for _ in 0..3 + random.below(20) {
            self.fault(at_ms, Fault::Restart(host));
            at_ms += log_uniform((100, 2_000), random);
        }
    }

    fn leave(&mut self, at_ms: u64, host: Host, may_be_killed: bool, random: &mut Random) {
        self.steps.push(Step::request(at_ms, host, ClientRequest::Leave));
        if may_be_killed && happens(300, random) {
            self.fault(at_ms + random.below(300), Fault::Kill(host));
        }
        self.fault(at_ms + log_uniform((300, 30_000), random), Fault::Boot(host));
    }

    fn store_fault(&mut self, at_ms: u64, host: Host, random: &mut Random) {
        let host = happens(500, random).then_some(host);
        let slow = StoreCondition::Slow(log_uniform((50, 8_000), random));
        let condition = [StoreCondition::Down, StoreCondition::Mute, slow];
        let begin = Fault::Store(host, one_of(&condition, random));
        let length = self.length((100, 20_000), random);
        self.pair(at_ms, length, begin, Fault::Store(host, StoreCondition::Fine));
    }

    fn crash(&mut self, at_ms: u64, host: Host, random: &mut Random) {
        match random.below(4) {
            0 => return self.fault(at_ms, Fault::Restart(host)),
            1 => self.fault(at_ms, Fault::CrashSilently(host)),
            _ => self.fault(at_ms, Fault::Kill(host)),
        }
        self.fault(at_ms + log_uniform((50, 60_000), random), Fault::Boot(host));
    }

    fn flap(&mut self, mut at_ms: u64, host: Host, other: Host, random: &mut Random) {
        let link = Topology::BrokenLink { a: host, b: other };
        let end_ms = at_ms + log_uniform((2_000, 40_000), random);
        while at_ms < end_ms {
            let length = log_uniform((100, 5_000), random);
            self.pair(at_ms, length, Fault::Cut(link.clone()), Fault::Restore(link.clone()));
            at_ms += length + log_uniform((100, 5_000), random);
        }
    }

    fn shape(&self, host: Host, other: Host, random: &mut Random) -> Topology {
        let all = (1..=self.hosts).map(Host::new);
        match random.below(9) {
            0 => Topology::Isolated,
            1 => Topology::Bridge { bridge: host },
            2 => Topology::Ring,
            3 => Topology::Line,
            4 => Topology::Star { centre: host },
            5 => Topology::MajoritiesRing,
            6 => Topology::BrokenLink { a: host, b: other },
            7 => {
                let to = all.filter(|&to| to != host).collect();
                let (from, to) =
                    if happens(500, random) { (vec![host], to) } else { (to, vec![host]) };
                Topology::OneWay { from, to }
            }
            _ => {
                let (left, right): (Vec<Host>, Vec<Host>) =
                    all.partition(|&side| side != other && (side == host || happens(500, random)));
                Topology::Split { left, right }
            }
        }
    }

    /// Returns the duration of an episode in milliseconds. It is within `range`, or with edge
    /// timing, within two milliseconds of a timeout.
    pub fn length(&self, range: (u64, u64), random: &mut Random) -> u64 {
        let Some(tuning) = self.edges else { return log_uniform(range, random) };
        let timeout = tuning.failure_timeout_ms;
        let edges = [
            timeout / 2,
            timeout,
            timeout + tuning.heartbeat_interval_ms,
            2 * timeout,
            tuning.heartbeat_interval_ms,
            tuning.conflict_grace_ms,
        ];
        (one_of(&edges, random) + random.below(5)).saturating_sub(2).max(1)
    }

    fn other(&self, host: Host, random: &mut Random) -> Host {
        let number = host_below(self.hosts - 1, random).number();
        Host::new(if number < host.number() { number } else { number + 1 })
    }

    fn pair(&mut self, at_ms: u64, length_ms: u64, begin: Fault, end: Fault) {
        self.fault(at_ms, begin);
        self.fault(at_ms + length_ms, end);
    }

    fn fault(&mut self, at_ms: u64, fault: Fault) {
        self.steps.push(Step::fault(at_ms, fault));
    }
}
