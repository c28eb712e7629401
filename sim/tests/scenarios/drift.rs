//! Clusters with clocks at the limits of the allowed drift, and the lease timings that follow.

use std::time::Duration;

use ordu_core::ChildId;
use ordu_sim::{Host, World, WorldBuilder};

/// An upper bound on the time for which voters abstain after a start or a voter change.
pub(crate) const ABSTENTION: Duration = Duration::from_secs(6);

/// An upper bound on the time until the leases of a stopped node are granted to another one. It
/// covers the expiry of the grants at maximum drift, and the next request.
pub(crate) const TAKEOVER: Duration = Duration::from_millis(6_500);

/// The time after which a lease has expired by the slowest clock, unless it is renewed.
pub(crate) const LEASE: Duration = Duration::from_millis(5_100);

/// Returns a cluster of `hosts` machines. Half of the clocks run as fast as allowed, the others as
/// slow.
pub(crate) fn with_clock_drift(seed: u64, hosts: u16) -> WorldBuilder {
    (1..=hosts).fold(World::builder(seed, hosts), |builder, number| {
        let is_fast = (seed + u64::from(number)).is_multiple_of(2);
        builder.clock_gain_ppm(Host::new(number), if is_fast { 10_000 } else { -10_000 })
    })
}

/// Builds the world, and runs it until all nodes have joined and the voters grant leases.
pub(crate) fn run_until_voters_grant(builder: WorldBuilder) -> World {
    let mut world = builder.joined();
    world.run_for(ABSTENTION);
    world
}

/// Returns a check that each of `children` runs exactly once.
pub(crate) fn all_run(children: &[ChildId]) -> impl Fn(&World) -> bool {
    |world| children.iter().all(|&child| world.running_child(child).len() == 1)
}
