//! How soon a write reaches the members of a larger cluster.

use crate::*;

const N9: Host = Host::new(9);

/// The longest delay of a write that the writer could not push: a heartbeat interval, plus 200 ms
/// in which a copy may still arrive, plus a margin.
const REPAIR_MAX: Duration = millis(500 + 200 + 50);

fn nine_nodes(seed: u64) -> World {
    let mut world = World::new(seed, 9);
    world.run_until_converged(CONVERGENCE);
    world.run_for(secs(1));
    world
}

/// The cut is between the writer and one node, or between two other nodes.
#[test]
fn cut_link_delays_writes_by_one_heartbeat() {
    for seed in seeds(8) {
        let other = Host::new(2 + u16::try_from(seed % 8).expect("the host number fits"));
        for host in [N1, N2, N9].into_iter().filter(|&host| host != other) {
            let mut world = nine_nodes(seed);
            world.partition_closed(&[host], &[other]);
            world.run_for(secs(5));
            let process = world.spawn(N1);
            world.run_for(millis(300));
            let began = world.now();
            world.register(N1, "cart", &process).unwrap();
            wait(&mut world, REPAIR_MAX, |world| {
                world.up().iter().all(|&host| world.lookup(host, "cart").is_some())
            });
            assert!(world.now().since(began) <= REPAIR_MAX);
            heal_within(&mut world, CONVERGENCE);
        }
    }
}

/// A leave ends as soon as all members have the last write of the leaving node.
#[test]
fn leave_completes_at_once() {
    for mut world in seeds(8).map(nine_nodes) {
        assert_eq!(in_less_than(&mut world, millis(20), |world| world.leave(N1)), Ok(()));
        world.run_until_converged(CONVERGENCE);
    }
}
