//! How nodes discover each other without configured seeds.

use crate::*;

/// Returns a world of nodes that have no seeds and wait for discovery.
fn nodes_without_seeds(seed: u64, hosts: u16) -> WorldBuilder {
    World::builder(seed, hosts).configure(|_, config: &mut Config| {
        config.seeds.clear();
        config.tuning.awaits_seeds = true;
    })
}

/// Its own address and those of stopped nodes neither shorten that wait nor become members.
#[test]
fn node_starts_alone_after_the_timeout_or_after_a_minute_without_an_answer() {
    for (seed, finds_addresses) in seeds(10).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut world = nodes_without_seeds(seed, 3).absent(N2).absent(N3).build();
        for _ in 0..10 {
            if finds_addresses {
                world.discover(N1, &[N1, N2, N3]);
            }
            world.run_for(millis(if finds_addresses { 290 } else { 5_990 }));
        }
        assert!(!has_joined(&world, N1), "n1 joined before the timeout");
        world.run_for(millis(200));
        assert!(has_joined(&world, N1));
        assert_eq!(count_events(&world, |event| matches!(event, Event::MemberUp { .. })), 0);
        let reports = count_events(&world, |event| matches!(event, Event::SeedsSilent { .. }));
        assert_eq!(reports, usize::from(!finds_addresses));
    }
}

/// Two clusters that have never met run a child of the same name each. The node that decides
/// between them may know a child before it knows the process, and still no count is lost.
#[test]
fn children_of_separate_clusters_merge_their_counts() {
    for seed in seeds(100) {
        let mut world = nodes_without_seeds(seed, 3).build();
        for (host, found) in [(N1, &[][..]), (N2, &[N3]), (N3, &[])] {
            world.discover(host, found);
        }
        world.run_for(secs(5));
        // The name determines which node runs the child.
        let worker = format!("worker/{seed}");
        for host in [N1, N2] {
            world.start_child(host, named("counter", &worker)).unwrap();
        }
        world.run_for(secs(5));
        assert_eq!(world.count(N1, &worker, 1), Ok(1));
        assert_eq!(world.count(N2, &worker, 2), Ok(2));

        world.discover(N2, &[N1, N2, N3]);
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.count(N1, &worker, 0), Ok(3));
    }
}

/// A node dials only its current seeds.
#[test]
fn removed_seed_is_not_dialled() {
    for seed in seeds(10) {
        let mut world = nodes_without_seeds(seed, 2).absent(N2).build();
        world.discover(N1, &[N2]);
        world.run_for(secs(5));
        world.discover(N1, &[]);
        world.start(N2);
        world.discover(N2, &[]);
        world.run_for(secs(20));
        assert_eq!(world.members(N1).len(), 1, "n1 dialled a removed seed");
        assert_eq!(world.members(N2).len(), 1);

        world.discover(N1, &[N2]);
        world.run_until_converged(CONVERGENCE);
        assert!(world.all_know_each_other());
    }
}
