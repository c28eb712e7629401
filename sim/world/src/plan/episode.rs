//! The random faults of a world: the episodes that it shares with the kit, and its own.

use ordu_core::internal::Random;
use ordu_sim::internal::{Episodes, FaultKind, around_zero, happens, log_uniform, one_of, swarm};
use ordu_sim::plan::{self as kit, Fault};

use crate::base::network::byzantine::Byzantine;
use crate::base::pace::Pace;
use crate::plan::scale::Scale;
use crate::plan::{ClientRequest, Profile, Setup, Step, WorldFault};

#[derive(Clone, Copy)]
enum Kind {
    Shared(FaultKind),
    Own(OwnKind),
}

/// The kinds of episodes that only a world has.
#[derive(Clone, Copy)]
enum OwnKind {
    /// A session ends, at both sides or at one.
    SessionLoss,
    /// A wall clock jumps far, and back.
    WallStep,
    Gain,
    Slow,
    /// A process of a child fails by itself.
    ChildCrash,
    Byzantine,
}

const ALL: [Kind; 16] = [
    Kind::Shared(FaultKind::Crash),
    Kind::Shared(FaultKind::MassCrash),
    Kind::Shared(FaultKind::CrashLoop),
    Kind::Shared(FaultKind::Leave),
    Kind::Shared(FaultKind::Pause),
    Kind::Shared(FaultKind::Cut),
    Kind::Shared(FaultKind::Flap),
    Kind::Shared(FaultKind::DegradedLinks),
    Kind::Own(OwnKind::SessionLoss),
    Kind::Shared(FaultKind::WallDrift),
    Kind::Own(OwnKind::WallStep),
    Kind::Own(OwnKind::Gain),
    Kind::Own(OwnKind::Slow),
    Kind::Own(OwnKind::ChildCrash),
    Kind::Own(OwnKind::Byzantine),
    Kind::Shared(FaultKind::BulkLag),
];

/// The kinds of faults that lose no frames between running nodes.
const LOSSLESS: [Kind; 5] = [
    Kind::Shared(FaultKind::Crash),
    Kind::Shared(FaultKind::Leave),
    Kind::Shared(FaultKind::WallDrift),
    Kind::Own(OwnKind::Gain),
    Kind::Own(OwnKind::ChildCrash),
];

/// Draws the faults that `profile` allows, and returns their steps, unsorted.
pub(super) fn draw_faults(
    setup: &Setup,
    profile: Profile,
    scale: &Scale,
    random: &mut Random,
) -> Vec<Step> {
    let kinds: &[Kind] = match profile {
        Profile::PushOnly => &LOSSLESS,
        Profile::NoFaults => &[],
        Profile::Full
        | Profile::DigestsOnly
        | Profile::EdgeTiming
        | Profile::Leases
        | Profile::Minorities
        | Profile::Long
        | Profile::Directed(_) => &ALL,
    };
    let edges = (profile == Profile::EdgeTiming).then_some(setup.tuning);
    let mut episodes = Episodes::new(setup.hosts, edges);
    let mut steps = Vec::new();
    swarm(kinds, scale.fault_gap_ms, scale.faults_ms, random, |kind, at_ms, random| match kind {
        Kind::Shared(kind) => {
            episodes.draw(kind, at_ms, random);
            steps.extend(episodes.take_steps().into_iter().map(convert));
        }
        Kind::Own(kind) => steps.extend(draw_own(&episodes, scale, kind, at_ms, random)),
    });
    steps
}

fn convert(step: kit::Step) -> Step {
    match step.action {
        kit::Action::Fault(fault) => Step::fault(step.at_ms, fault),
        kit::Action::ClientRequest { host, client_request } => {
            assert_eq!(client_request, kit::ClientRequest::Leave, "an episode runs no client");
            Step::request(step.at_ms, host, ClientRequest::Leave)
        }
    }
}

fn draw_own(
    episodes: &Episodes,
    scale: &Scale,
    kind: OwnKind,
    at_ms: u64,
    random: &mut Random,
) -> Vec<Step> {
    let (host, other) = episodes.draw_hosts(random);
    match kind {
        OwnKind::SessionLoss if happens(500, random) => {
            vec![Step::fault(at_ms, Fault::BreakSession(host, other))]
        }
        OwnKind::SessionLoss => vec![Step::fault(at_ms, WorldFault::HalfOpen(host, other))],
        OwnKind::WallStep => {
            let far = log_uniform((600, 40_000_000_000), random).cast_signed();
            let offset_ms = if happens(500, random) { far } else { -far };
            let end_ms = at_ms + log_uniform((100, 20_000), random);
            vec![
                Step::fault(at_ms, Fault::WallOffset(host, offset_ms)),
                Step::fault(end_ms, Fault::WallOffset(host, 0)),
            ]
        }
        OwnKind::Gain => {
            vec![Step::fault(at_ms, WorldFault::ClockGain(host, around_zero(10_000, random)))]
        }
        OwnKind::Slow => {
            let times = u32::try_from(log_uniform((5, 100), random)).expect("value in range");
            let end_ms = at_ms + episodes.length((1_000, 30_000), random);
            let slow = Pace::slowed(times);
            let slow = if times.is_multiple_of(2) { slow.reporting_lag() } else { slow };
            vec![
                Step::fault(at_ms, WorldFault::SetPace(host, slow)),
                Step::fault(end_ms, WorldFault::SetPace(host, Pace::full())),
            ]
        }
        OwnKind::ChildCrash => {
            let child =
                1 + u32::try_from(random.below(scale.population.1)).expect("value in range");
            vec![Step::fault(at_ms, WorldFault::CrashChild(child))]
        }
        OwnKind::Byzantine => {
            let message = one_of(&Byzantine::ALL, random);
            vec![Step::fault(at_ms, WorldFault::Byzantine(host, other, message))]
        }
    }
}
