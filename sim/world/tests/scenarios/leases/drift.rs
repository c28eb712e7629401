//! Clusters with clocks at the limits of the allowed drift, and children under leases in them.

use crate::*;

/// An upper bound on the time for which voters abstain after a start or a voter change.
pub(crate) const ABSTENTION: Duration = secs(6);

/// An upper bound on the time until the leases of a stopped node are granted to another one. It
/// covers the expiry of the grants at maximum drift, and the next request.
pub(crate) const TAKEOVER: Duration = millis(6_500);

/// The time after which a lease has expired by the slowest clock, unless it is renewed.
pub(crate) const LEASE: Duration = millis(5_100);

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

/// Returns a check that each of `children` runs on another machine than `holder`.
pub(crate) fn all_taken_from(holder: Host, children: &[ChildId]) -> impl Fn(&World) -> bool {
    move |world| {
        children.iter().all(|&child| world.running_child(child).iter().any(|&host| host != holder))
    }
}

/// Starts `count` counters at once, through each node in turn.
pub(crate) fn start_leased(world: &mut World, count: usize) -> Vec<ChildId> {
    let hosts = world.up().into_iter().cycle().take(count);
    start_at_once(world, hosts.map(|host| (host, spec("counter"))))
}

/// Returns a [`leased`] cluster for each of `count` seeds.
pub(crate) fn leased_clusters(
    count: u64,
    hosts: u16,
    voters: u16,
) -> impl Iterator<Item = (World, Vec<ChildId>)> {
    seeds(count).map(move |seed| leased(seed, hosts, voters))
}

/// Returns a cluster with clock drift and twelve running children. The first `voters` machines
/// grant the leases.
pub(crate) fn leased(seed: u64, hosts: u16, voters: u16) -> (World, Vec<ChildId>) {
    let mut world = run_until_voters_grant(with_clock_drift(seed, hosts).exclusive(voters));
    let children = start_leased(&mut world, 12);
    (world, children)
}

/// Returns a cluster in which n1 to n3 grant leases, and only n4 and n5 run the kind `ok`.
pub(crate) fn with_separate_voters(seed: u64) -> World {
    let builder = World::builder(seed, 5).exclusive(3);
    run_until_voters_grant([N1, N2, N3].into_iter().fold(builder, |b, h| b.unsupported(h, "ok")))
}
