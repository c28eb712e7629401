//! Tests of the simulator itself: its faults take effect, and its checks detect errors.

use ordu_core::internal::Random;
use ordu_core::{Incarnation, Input, Output, Time, TimerKind};
use ordu_sim::Topology;
use ordu_world::{Machine, Pace};

use crate::simulator::toy::{Inputs, toy_builder, toy_world};
use crate::*;

/// Applies all faults at random times, which depend on the seed alone.
fn chaos(seed: u64, steps: u32) -> World {
    let mut world = toy_builder(seed, 4).network(Network::wild()).build();
    let mut random = Random::new(seed);
    let topologies = [
        Topology::Ring,
        Topology::Bridge { bridge: N2 },
        Topology::MajoritiesRing,
        Topology::OneWay { from: vec![N1, N2], to: vec![N3] },
    ];
    for _ in 0..steps {
        let mut host = || Host::new(1 + random.below(4) as u16);
        let a = host();
        let b = host();
        let up = world.up().contains(&a);
        match random.below(18) {
            0 if up => world.kill(a),
            1 if up => world.crash_machine(a),
            2 if up => world.restart(a),
            3 if a != b => world.partition(&[a], &[b]),
            4 if a != b => world.partition_closed(&[a], &[b]),
            5 if a != b => world.cut_one_way(a, b),
            6 if up => world.pause(a),
            7 => world.heal(),
            8 if up => world.suspend(a, millis(random.below(5_000))),
            9 if a != b => world.break_session(a, b),
            10 if a != b => world.half_open(a, b),
            11 => world.set_pace(a, Pace::slowed(random.below(300) as u32)),
            12 => world.set_clock_gain_ppm(a, random.below(200_000) as i32 - 100_000),
            13 => world.set_wall_offset_ms(a, random.draw() as i64),
            14 => world.shape(&topologies[random.below(4) as usize]),
            15 => world.unshape(&topologies[random.below(4) as usize]),
            16 => {
                let presets = Network::presets();
                let (_, preset) = presets[random.below(presets.len() as u64) as usize];
                world.set_one_way(a, b, &preset());
            }
            _ => {
                world.heal_link(a, b);
                world.thaw(a);
                if !world.up().contains(&a) {
                    world.start(a);
                }
            }
        }
        world.run_for(millis(random.below(1_500)));
    }
    world
}

#[test]
fn random_faults_are_deterministic() {
    for seed in seeds(5) {
        let hash = |seed| chaos(seed, 40).trace_hash();
        assert_eq!(hash(seed), hash(seed));
        assert_ne!(hash(seed), hash(seed + 1));
    }
}

/// The contract of the transport: each peer is first `Connected`, then sends frames, and then is
/// `Disconnected`.
#[test]
fn sessions_open_and_close_in_turn() {
    for seed in seeds(20) {
        // The world reports its seed if an assertion fails.
        let _world = chaos(seed, 60);
        for host in [N1, N2, N3, N4] {
            let mut open = BTreeSet::new();
            let mut incarnation = Incarnation::NONE;
            let mut last = Time::ZERO;
            for entry in Inputs::take(host).0 {
                assert!(last <= entry.at, "the clock of {host} goes back");
                last = entry.at;
                if entry.incarnation != incarnation {
                    incarnation = entry.incarnation;
                    open.clear();
                }
                let right = if let Input::Connected { peer } = &entry.input {
                    open.insert(peer.clone())
                } else if let Input::Disconnected { peer } = &entry.input {
                    open.remove(peer)
                } else if let Input::Message { from, .. } = &entry.input {
                    open.contains(from)
                } else {
                    true
                };
                assert!(right, "{host} at {last}: {:?}", entry.input);
            }
        }
    }
}

#[test]
fn only_killed_nodes_close_and_refuse_connections() {
    let mut world = toy_world(1, 3);
    world.kill(N1);
    world.crash_machine(N2);
    assert_eq!(Inputs::record(&mut world, N3, secs(2)).disconnects(), 1);
    assert_eq!(world.up(), [N3]);

    // The restarted node dials both. n1 refuses each connection, and n2 never answers.
    world.restart(N3);
    let inputs = Inputs::record(&mut world, N3, secs(10));
    assert!(inputs.count(|input| matches!(input, Input::Refused { .. })) >= 3);
    world.start(N1);
    world.start(N2);
    world.run_for(secs(5));
    assert!(world.all_know_each_other());
}

/// A machine with a timer that is always due.
struct Stuck;

impl Machine for Stuck {
    fn handle(&mut self, _: Time, _: Input) {}

    fn poll_output(&mut self) -> Option<Output> {
        None
    }

    fn poll_timeout(&self) -> Option<(Time, TimerKind)> {
        Some((Time::ZERO, TimerKind::Membership))
    }
}

#[test]
#[should_panic(expected = "n1 handled its timeout, but its timer stays at")]
fn stuck_timer_is_detected() {
    World::builder(1, 1).machines(Box::new(|_, _, _| Box::new(Stuck))).build().run_for(SHORT);
}

#[test]
fn closed_partition_ends_session_on_both_sides() {
    let mut world = toy_world(1, 3);
    world.partition_closed(&[N1], &[N2]);
    world.run_for(secs(1));
    assert_eq!([N1, N2, N3].map(|host| Inputs::take(host).disconnects()), [1, 1, 0]);
}

#[test]
fn restart_after_silent_crash_replaces_session() {
    let mut world = toy_world(1, 2);
    world.crash_machine(N1);
    world.run_for(secs(1));
    world.start(N1);
    let inputs = Inputs::record(&mut world, N2, secs(1));
    let lost = inputs.iter().position(|input| matches!(input, Input::Disconnected { .. }));
    let found = inputs.iter().position(|input| matches!(input, Input::Connected { .. }));
    assert!(lost.unwrap() < found.unwrap());
}

#[test]
#[should_panic(expected = "n1 sees n2 as Some(Down)")]
fn disconnected_members_are_detected() {
    let mut world = World::new(1, 2);
    split(&mut world, &[N1], &[N2]);
    world.assert_converged();
}
