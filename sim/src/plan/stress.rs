//! The settings, the faults and the ending of a simulation under stress.
//!
//! Each seed enables a random subset of the kinds of faults, because one kind can hide a bug that
//! another would expose. Source: Groce et al., "Swarm Testing", ISSTA 2012.

use ordu_core::internal::{Random, Sort as _};

use crate::base::network::Network;
use crate::plan::Plan;
use crate::plan::dice::{one_of, some_hosts};
use crate::plan::episode::{Episodes, FaultKind, swarm};
use crate::plan::setup::{Ending, Fate, Setup};
use crate::plan::tuning::Tuning;

/// The shortest and the longest mean time between two faults of a kind.
const GAP_MS: (u64, u64) = (4_000, 125_000);

/// The kinds of faults that the simulated runtime supports.
const KINDS: [FaultKind; 9] = [
    FaultKind::Crash,
    FaultKind::MassCrash,
    FaultKind::CrashLoop,
    FaultKind::Leave,
    FaultKind::Pause,
    FaultKind::Cut,
    FaultKind::Flap,
    FaultKind::DegradedLinks,
    FaultKind::SessionLoss,
];

/// The kind of a run.
#[derive(Clone, Copy, PartialEq)]
enum Profile {
    NoFaults,
    /// Faults that last about as long as a timeout.
    EdgeTiming,
    Full,
}

/// Draws a plan without clients, for at most `hosts_max` machines.
pub(crate) fn draw(seed: u64, hosts_max: u16, ends_ms: u64) -> Plan {
    let mut random = Random::new(seed ^ 0x5e11_5eed);
    let profile = match random.below(10) {
        0 => Profile::NoFaults,
        1 => Profile::EdgeTiming,
        _ => Profile::Full,
    };
    let mut setup = draw_setup(hosts_max, profile, &mut random);
    setup.tuning = setup.tuning.with_random_limits(seed);
    let kinds: &[FaultKind] = if profile == Profile::NoFaults { &[] } else { &KINDS };
    let mut episodes = Episodes::of(&setup);
    swarm(kinds, GAP_MS, ends_ms, &mut random, |kind, at_ms, random| {
        episodes.draw(kind, at_ms, random);
    });
    let mut steps = episodes.take_steps();
    steps.retain(|step| step.at_ms < ends_ms);
    let ending = draw_ending(setup.hosts, profile, &mut random);
    steps.order_by_key(|step| step.at_ms);
    Plan { seed, setup, steps, ends_ms, ending }
}

fn draw_setup(hosts_max: u16, profile: Profile, random: &mut Random) -> Setup {
    let hosts = one_of(&Vec::from_iter(hosts_max.min(3)..=hosts_max), random);
    let network = match random.below(4) {
        _ if profile == Profile::NoFaults => Network::lan(),
        0 => Network::wan(),
        1 => Network { loss_per_mille: random.below(100), ..Network::lan() },
        _ => Network::lan(),
    };
    let failure_timeout_ms = one_of(&[1_500, 3_000, 3_000, 6_000], random);
    let tuning = Tuning {
        failure_timeout_ms,
        heartbeat_interval_ms: failure_timeout_ms / 6,
        digest_interval_ms: one_of(&[500, 1_000, 5_000], random),
        starts_at_once: one_of(&[1, 3, 1_000], random),
        conflict_grace_ms: one_of(&[50, 1_000, 5_000], random),
        backoff_max_ms: one_of(&[1_000, 30_000], random),
        ..Tuning::usual()
    };
    Setup { hosts, network, tuning, has_edge_timing: profile == Profile::EdgeTiming }
}

/// Draws the core that must converge: mostly all machines, otherwise a majority or all but one.
fn draw_ending(hosts: u16, profile: Profile, random: &mut Random) -> Ending {
    let count = match random.below(4) {
        _ if profile == Profile::NoFaults => hosts,
        0 | 1 => hosts,
        2 => hosts / 2 + 1,
        _ => hosts - 1,
    };
    let core = some_hosts(count, hosts, random);
    let fates = [Fate::Heal, Fate::Crash, Fate::Cut];
    Ending { core, others: one_of(&fates, random) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Action, Fault};

    #[test]
    fn plans_have_only_supported_faults() {
        let draw = |seed| draw(seed, 5, 280_000);
        for seed in 0..200 {
            let plan = draw(seed);
            assert_eq!(plan.check(), Ok(()), "seed {seed}");
            assert_eq!(plan, draw(seed), "seed {seed}");
            assert!(plan.steps.is_empty() || plan.steps != draw(seed + 1).steps, "seed {seed}");
            assert_ne!(plan.ending.others, Fate::Flap, "seed {seed}");
            for step in &plan.steps {
                let Action::Fault(fault) = &step.action else { continue };
                assert!(!matches!(fault, Fault::WallOffset(..)), "seed {seed}: {step:?}");
            }
        }
    }
}
