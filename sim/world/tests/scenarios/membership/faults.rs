//! The effect of each fault on a cluster, and its recovery afterwards.

use ordu_core::internal::Random;
use ordu_sim::Topology;
use ordu_world::Pace;

use crate::*;

const MINUTE: Duration = secs(60);

const CHILDREN: usize = 12;

/// Returns a converged cluster with some children for each of `count` seeds.
fn worlds(count: u64, hosts: u16) -> impl Iterator<Item = World> {
    busy_clusters(count, hosts, "ok", CHILDREN).map(|(world, _)| world)
}

/// Returns all suspicions so far, as pairs of observer and suspect.
fn suspicions(world: &World) -> Vec<(Host, Host)> {
    let suspicion = |event: &Event| {
        let Event::MemberSuspect { member_id } = event else { return None };
        Host::of(member_id.node())
    };
    world.events().iter().filter_map(|(_, by, event)| Some((*by, suspicion(event)?))).collect()
}

/// Frames from old sessions and old incarnations arrive minutes late, and have no effect.
#[test]
fn old_frames_have_no_effect() {
    for mut world in worlds(10, 3) {
        world.set_network(Network { withheld_per_mille: 500, ..Network::lan() });
        world.start_child(N1, cart()).unwrap();
        world.run_for(secs(1));
        assert_eq!(world.count(N2, "cart", 7), Ok(7));
        world.run_for(secs(5));
        world.restart(N3);
        world.run_for(LONG);
        world.break_session(N1, N2);
        world.run_for(secs(5));
        world.set_network(Network::lan());
        world.run_until_converged(CONVERGENCE);
        let sum = world.count(N1, "cart", 0);

        // For two minutes only old frames arrive.
        let runs = world.runs().len();
        let events = world.events().len();
        world.run_for(MINUTE * 2 + secs(5));
        world.assert_converged();
        assert_eq!(world.runs().len(), runs);
        assert_eq!(world.events()[events..], []);
        assert_eq!(world.count(N1, "cart", 0), sum);
    }
}

/// One side loses its session. The other side notices when the next session opens, or by its own
/// timer if none can open. Neither side declares the other down.
#[test]
fn half_open_session_is_detected() {
    for mut world in worlds(10, 3) {
        world.half_open(N1, N2);
        world.run_for(secs(1));
        spawn_named(&mut world, N2, "cart");
        world.run_for(secs(1));
        assert_eq!(world.count(N1, "cart", 1), Ok(1), "the session did not reopen");

        world.half_open(N2, N1);
        world.cut_link(N1, N2);
        world.run_for(MINUTE);
        assert_ne!(world.status(N1, N2), Some(MemberStatus::Down));
        assert_ne!(world.status(N2, N1), Some(MemberStatus::Down));
        world.heal();
        world.run_for(LONG);
        assert_eq!(world.count(N1, "cart", 1), Ok(2));
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.runs().len(), CHILDREN + 1, "a child restarted");
    }
}

/// Cuts and repairs the links between two sides for a minute, at intervals of 0.1 to 5 seconds, and
/// lets the cluster converge. Returns the number of cuts above two seconds.
fn flap(world: &mut World, left: &[Host], right: &[Host], closes_sessions: bool) -> usize {
    let mut random = Random::new(world.seed());
    let end = world.now() + MINUTE;
    let mut long_cuts = 0;
    let cut = if closes_sessions { World::partition_closed } else { World::partition };
    while world.now() < end {
        let away = millis(100 + random.below(4_900));
        long_cuts += usize::from(away > secs(2));
        cut(world, left, right);
        world.run_for(away);
        world.heal_partition(left, right);
        world.run_for(millis(100 + random.below(4_900)));
    }
    world.run_until_converged(CONVERGENCE + LONG);
    assert_eq!(count_processes(world), CHILDREN);
    long_cuts
}

/// The third node confirms that both ends are alive.
#[test]
fn flapping_link_restarts_no_children() {
    for closes_sessions in [false, true] {
        for mut world in worlds(10, 3) {
            flap(&mut world, &[N1], &[N2], closes_sessions);
            assert_eq!(world.runs().len(), CHILDREN, "closes sessions: {closes_sessions}");
        }
    }
}

/// A flapping node may be declared down at each absence longer than the timeout. Only then may its
/// children, and those that it considers orphaned, start again.
#[test]
fn flapping_node_causes_bounded_restarts() {
    for mut world in worlds(10, 3) {
        let long_cuts = flap(&mut world, &[N1, N2], &[N3], false);
        let runs = world.runs().len();
        assert!(runs <= CHILDREN * (1 + long_cuts), "{runs} runs, {long_cuts} long absences");
    }
}

/// A slow machine is a normal member while it keeps up with its input. At 400 ms for each input it
/// falls behind. At two seconds its heartbeats are too rare, and it becomes suspect. Its outdated
/// reports must not make healthy members suspect each other.
#[test]
fn slow_machine_makes_no_healthy_member_suspect() {
    for times in [100, 1_000, 4_000, 20_000] {
        for mut world in worlds(3, 5) {
            world.set_pace(N3, Pace::slowed(times));
            world.run_for(MINUTE * 2);
            let mut suspicions = suspicions(&world);
            let is_suspect = suspicions.iter().any(|(_, of)| *of == N3);
            assert!(is_suspect || times < 20_000, "{times} times");
            assert!(!is_suspect || 1_000 < times, "{times} times");
            suspicions.retain(|(by, of)| *by != N3 && *of != N3);
            assert_eq!(suspicions, [], "{times} times");

            world.set_pace(N3, Pace::full());
            settle(&mut world);
            assert_eq!(count_processes(&world), CHILDREN);
        }
    }
}

/// While every node can reach all others, directly or through relays, no node is declared down and
/// no child starts twice.
#[test]
fn connected_network_starts_no_child_twice() {
    for (hosts, topology) in [
        (3, Topology::BrokenLink { a: N1, b: N2 }),
        (5, Topology::BrokenLink { a: N2, b: N5 }),
        (4, Topology::MajoritiesRing),
        (5, Topology::MajoritiesRing),
        (6, Topology::MajoritiesRing),
        (5, Topology::Ring),
        (7, Topology::Ring),
        (5, Topology::Line),
        (5, Topology::Star { centre: N4 }),
        (5, Topology::Bridge { bridge: N3 }),
        (4, Topology::OneWay { from: vec![N1, N2], to: vec![N3] }),
    ] {
        for mut world in worlds(2, hosts) {
            world.shape(&topology);
            world.run_for(MINUTE);
            assert_eq!(world.runs().len(), CHILDREN, "{topology:?} of {hosts}");

            world.unshape(&topology);
            settle(&mut world);
            assert_eq!(world.runs().len(), CHILDREN, "{topology:?} of {hosts}");
        }
    }
}

/// Each isolated node runs all children. In a majorities ring of three, each node receives from one
/// other node only. Sessions need both directions, so that isolates all nodes, too.
#[test]
fn isolated_nodes_form_one_cluster_again() {
    for (hosts, topology, duration) in
        [(4, Topology::Isolated, LONG), (3, Topology::MajoritiesRing, MINUTE)]
    {
        for mut world in worlds(5, hosts) {
            world.shape(&topology);
            world.run_for(duration);
            for child in world.children(N1).into_keys() {
                assert_eq!(world.running_child(child), world.up(), "{topology:?}");
            }
            assert_eq!(world.runs().len(), CHILDREN * usize::from(hosts), "{topology:?}");
            world.unshape(&topology);
            settle(&mut world);
            assert_eq!(count_processes(&world), CHILDREN);
        }
    }
}

#[test]
fn cluster_recovers_from_every_network_preset() {
    for seed in seeds(3) {
        for (name, network) in Network::presets() {
            let mut world = World::builder(seed, 3).network(network()).build();
            world.run_for(LONG);
            for number in 0..CHILDREN {
                let started = world.start_child(world.up()[number % 3], spec("ok"));
                // A start can take longer than its timeout if most frames are lost.
                let is_late = matches!(started, Err(StartChildError::TimedOut { .. }));
                assert!(started.is_ok() || is_late, "{started:?}; {name}");
            }
            world.run_for(MINUTE);
            world.set_network(Network::lan());
            world.run_for(LONG);
            world.run_until_converged(CONVERGENCE + CONVERGENCE);
            assert_eq!(world.children(N1).len(), CHILDREN, "{name}");
        }
    }
}

/// Broken sessions reopen at once, and no member becomes suspect.
#[test]
fn broken_sessions_restart_no_children() {
    for mut world in worlds(5, 3) {
        world.set_network(Network::resets());
        world.run_for(MINUTE);
        assert_eq!(suspicions(&world), []);
        world.set_network(Network::lan());
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.runs().len(), CHILDREN);
    }
}

/// Wall clocks only order events. The cluster recovers from any step once the clock is correct.
#[test]
fn cluster_recovers_from_wall_clock_steps() {
    const HOUR_MS: i64 = 3_600_000;
    for offset_ms in [HOUR_MS, -HOUR_MS, 9_000 * HOUR_MS, -9_000 * HOUR_MS, i64::MIN] {
        for mut world in worlds(3, 3) {
            world.set_wall_offset_ms(N2, offset_ms);
            world.run_for(MINUTE / 2);
            world.set_wall_offset_ms(N2, 0);
            settle(&mut world);
            assert_eq!(count_processes(&world), CHILDREN);
        }
    }
}

/// Clock rates change every second, by up to three per cent either way.
#[test]
fn varying_clock_rates_have_no_effect() {
    for mut world in worlds(5, 4) {
        let mut random = Random::new(world.seed());
        for _ in 0..60 {
            for host in [N1, N2, N3, N4] {
                let gain_ppm = random.below(60_001) as i32 - 30_000;
                world.set_clock_gain_ppm(host, gain_ppm);
            }
            world.run_for(secs(1));
        }
        assert_eq!(suspicions(&world), []);
        assert_eq!(world.runs().len(), CHILDREN);
        world.run_until_converged(CONVERGENCE);
    }
}

/// The others declare a suspended machine down. After it resumes, its clock does not show the
/// pause.
#[test]
fn suspended_machine_rejoins_cluster() {
    for mut world in worlds(10, 3) {
        world.suspend(N2, MINUTE);
        world.run_for(LONG);
        assert_eq!(world.status(N1, N2), Some(MemberStatus::Down));
        settle_for(&mut world, MINUTE);
        assert_eq!(count_processes(&world), CHILDREN);
    }
}
