//! Faults with a beginning and an end: links are cut and healed, machines freeze and thaw, nodes
//! crash and return.

use ordu_core::internal::Random;

use crate::base::host::Host;
use crate::base::network::byzantine::Byzantine;
use crate::base::network::topology::Topology;
use crate::base::network::{Network, happens};
use crate::base::pace::Pace;
use crate::plan::dice::{around_zero, host_below, log_uniform, one_of};
use crate::plan::{ClientRequest, Fault, Profile, Step, StoreCondition, Tuning};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(not(feature = "madsim"), allow(dead_code, reason = "the kit draws some kinds"))]
pub(crate) enum FaultKind {
    /// A node crashes, and may return.
    Crash,
    /// Several nodes crash at once, and return.
    MassCrash,
    /// A node restarts repeatedly.
    CrashLoop,
    Leave,
    Pause,
    Cut,
    /// A link fails and recovers repeatedly.
    Flap,
    /// All links change their behaviour for a while.
    DegradedLinks,
    /// On some links of a node, bulk frames lag 5 to 15 s behind the heartbeats.
    BulkLag,
    /// A session ends, at both sides or at one.
    SessionLoss,
    /// A wall clock is off by up to an hour.
    WallDrift,
    /// A wall clock jumps far, and back.
    WallStep,
    Gain,
    Slow,
    /// A process of a child fails by itself.
    ChildCrash,
    Byzantine,
    /// The store of entities fails or slows down for a while.
    Store,
    /// A node leaves and returns, and no kill interrupts it.
    CleanLeave,
}

const ALL: [FaultKind; 16] = [
    FaultKind::Crash,
    FaultKind::MassCrash,
    FaultKind::CrashLoop,
    FaultKind::Leave,
    FaultKind::Pause,
    FaultKind::Cut,
    FaultKind::Flap,
    FaultKind::DegradedLinks,
    FaultKind::SessionLoss,
    FaultKind::WallDrift,
    FaultKind::WallStep,
    FaultKind::Gain,
    FaultKind::Slow,
    FaultKind::ChildCrash,
    FaultKind::Byzantine,
    FaultKind::BulkLag,
];

/// The kinds of faults that lose no frames between running nodes.
const LOSSLESS: [FaultKind; 5] = [
    FaultKind::Crash,
    FaultKind::Leave,
    FaultKind::WallDrift,
    FaultKind::Gain,
    FaultKind::ChildCrash,
];

pub(crate) struct Episodes {
    hosts: u16,
    profile: Profile,
    tuning: Tuning,
    steps: Vec<Step>,
}

impl Episodes {
    pub(crate) fn new(hosts: u16, profile: Profile, tuning: Tuning) -> Self {
        Self { hosts, profile, tuning, steps: Vec::new() }
    }

    /// Returns the kinds that the profile allows.
    pub(super) fn kinds(&self) -> &'static [FaultKind] {
        match self.profile {
            Profile::PushOnly => &LOSSLESS,
            Profile::NoFaults => &[],
            Profile::Full
            | Profile::DigestsOnly
            | Profile::EdgeTiming
            | Profile::Leases
            | Profile::Minorities
            | Profile::Directed(_) => &ALL,
        }
    }

    /// Returns the steps drawn so far, unsorted.
    #[cfg(feature = "madsim")]
    pub(crate) fn into_steps(self) -> Vec<Step> {
        self.steps
    }

    /// Draws episodes of about half of `kinds`, and returns their steps before `until_ms`. The mean
    /// time between two episodes of a kind is within `gaps_ms`.
    pub(super) fn swarm(
        mut self,
        kinds: &[FaultKind],
        gaps_ms: (u64, u64),
        until_ms: u64,
        random: &mut Random,
    ) -> Vec<Step> {
        for &kind in kinds {
            if happens(500, random) {
                continue;
            }
            let gap_ms = log_uniform(gaps_ms, random);
            let mut at_ms = random.below(2 * gap_ms);
            while at_ms < until_ms {
                self.draw(kind, at_ms, random);
                at_ms += 1 + random.below(2 * gap_ms);
            }
        }
        self.steps.retain(|step| step.at_ms < until_ms);
        self.steps
    }

    pub(crate) fn draw(&mut self, kind: FaultKind, at_ms: u64, random: &mut Random) {
        let host = host_below(self.hosts, random);
        let other = self.other(host, random);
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
            FaultKind::SessionLoss => self.fault(at_ms, Fault::HalfOpen(host, other)),
            FaultKind::WallDrift => {
                let most = if happens(500, random) { 200 } else { 3_600_000 };
                self.fault(at_ms, Fault::WallOffset(host, around_zero(most, random).into()));
            }
            FaultKind::WallStep => {
                let far = log_uniform((600, 40_000_000_000), random).cast_signed();
                let offset_ms = if happens(500, random) { far } else { -far };
                let step = Fault::WallOffset(host, offset_ms);
                let back = Fault::WallOffset(host, 0);
                self.pair(at_ms, log_uniform((100, 20_000), random), step, back);
            }
            FaultKind::Gain => {
                self.fault(at_ms, Fault::ClockGain(host, around_zero(10_000, random)))
            }
            FaultKind::Slow => {
                let times = u32::try_from(log_uniform((5, 100), random)).expect("value in range");
                let length = self.length((1_000, 30_000), random);
                let slow = Pace::slowed(times);
                let slow = if times.is_multiple_of(2) { slow.reporting_lag() } else { slow };
                let full = Pace::full();
                self.pair(at_ms, length, Fault::SetPace(host, slow), Fault::SetPace(host, full));
            }
            FaultKind::ChildCrash => {
                let child = 1 + u32::try_from(random.below(50)).expect("value in range");
                self.fault(at_ms, Fault::CrashChild(child));
            }
            FaultKind::Byzantine => {
                self.fault(at_ms, Fault::Byzantine(host, other, one_of(&Byzantine::ALL, random)))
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

    /// Returns the duration of an episode. With [`Profile::EdgeTiming`] it is within two
    /// milliseconds of a timeout.
    fn length(&self, range: (u64, u64), random: &mut Random) -> u64 {
        if self.profile != Profile::EdgeTiming {
            return log_uniform(range, random);
        }
        let timeout = self.tuning.failure_timeout_ms;
        let edges = [
            timeout / 2,
            timeout,
            timeout + self.tuning.heartbeat_interval_ms,
            2 * timeout,
            self.tuning.heartbeat_interval_ms,
            self.tuning.conflict_grace_ms,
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
