//! What leases assume of voters and clocks. Where an assumption does not hold, the simulator
//! detects the violation.

use super::*;

/// All wall clocks step by a minute after a holder is isolated. Its leases expire at the same time
/// as without the step.
#[test]
fn wall_clock_steps_do_not_affect_leases() {
    for seed in seeds(6) {
        let (mut world, children) = leased(seed, 3, 3);
        let holder = home(&world, children[0]);
        isolate(&mut world, holder);
        let step_ms = if seed.is_multiple_of(2) { 60_000 } else { -60_000 };
        for host in world.up() {
            world.set_wall_offset_ms(host, step_ms);
        }
        assert!(millis(3_900) < wait(&mut world, TAKEOVER, all_taken_from(holder, &children)));
    }
}

/// With more drift than configured, a lease outlasts its grant.
#[test]
#[should_panic(expected = "S19")]
fn excess_clock_drift_causes_lease_overlap() {
    let fast = |builder: WorldBuilder, host| builder.clock_gain_ppm(host, 200_000);
    let builder = [N1, N2, N3].into_iter().fold(World::builder(1, 3), fast);
    let mut world = run_until_voters_grant(builder.exclusive(3));
    let children = start_leased(&mut world, 12);
    let slow = home(&world, children[0]);
    world.set_clock_gain_ppm(slow, -200_000);
    isolate(&mut world, slow);
    world.run_for(2 * TAKEOVER);
}

/// A clock that stops during suspend, as `CLOCK_MONOTONIC` does, makes a lease outlast its grant.
#[test]
#[should_panic(expected = "S19")]
fn clock_stopped_in_suspend_causes_lease_overlap() {
    let (mut world, children) = leased(1, 3, 3);
    world.suspend(home(&world, children[0]), secs(10));
    world.run_for(2 * TAKEOVER);
}

/// Voters that grant right after a restart have lost their earlier grants, and grant the same
/// leases twice.
#[test]
#[should_panic(expected = "S19")]
fn voters_without_abstention_cause_lease_overlap() {
    let mut world = World::builder(1, 5)
        .exclusive(3)
        // By its own clock, such a node started long ago.
        .machines(Box::new(|config, seed, _| Box::new(Node::new(config, seed, Time::ZERO))))
        .joined();
    let children = start_leased(&mut world, 12);
    let holder = home(&world, children[0]);
    isolate_and_restart_voters(&mut world, holder);
    world.run_for(2 * TAKEOVER);
}
