//! Determinism: one seed always gives the same run.

use crate::*;

/// Runs a cluster through a partition, a pause, a crash and a restart.
fn run_scenario(seed: u64) -> World {
    let mut world = World::builder(seed, 3).network(Network::lossy()).joined();
    start_children(&mut world, "counter", 3);
    let _ = world.start_child(N2, cart());
    world.partition(&[N1], &[N2, N3]);
    world.run_for(SHORT * 4);
    world.heal();
    world.pause(N3);
    world.run_for(SHORT);
    world.thaw(N3);
    world.kill(N2);
    world.run_for(SHORT * 4);
    world.restart(N2);
    world.run_for(secs(5));

    world
}

/// A second run of a seed has the same inputs and outputs, and its nodes end in the same states.
///
/// Covers B148 in `tests/BEHAVIOURS.md`.
#[test]
fn second_run_of_a_seed_is_the_same_run() {
    for first in seeds(3).map(run_scenario) {
        let second = run_scenario(first.seed());
        assert_eq!(first.trace_hash(), second.trace_hash());
        for host in [N1, N2, N3] {
            let state = |world: &World| format!("{:?}", world.node(host).expect("the node runs"));
            assert_eq!(state(&first), state(&second));
        }
    }
}
