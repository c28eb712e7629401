//! An incident that `ordu-sim open` has saved.
//!
//! The faults are inferred from flight dumps, and this test is not an exact replay. A dump shows
//! only when its node heard nothing from another one. Without the dump of that other node, a freeze
//! looks like a cut, and a lasting cut looks like a crash. Counters stand in for the processes. All
//! nodes run from the start, and no request of the incident is repeated.
//!
//! The test needs the dev-dependencies `ordu-core` and `ordu-sim`.

use std::time::Duration;

use ordu_core::placement::Rebalance;
use ordu_core::{ChildId, Command, Config, Mode, Quorum, VoterStore, Voters};
use ordu_sim::{Host, World, named, scope};

// CHANGE THIS LINE to try another mode. In `Mode::Exclusive`, no child runs twice.
const MODE: Mode = Mode::Exclusive;

// The node "n1".
const N1: Host = Host::new(1);
// The node "n2".
const N2: Host = Host::new(2);
// The node "n3".
const N3: Host = Host::new(3);
// The node "n4".
const N4: Host = Host::new(4);
// The node "n5".
const N5: Host = Host::new(5);

fn configure(_: Host, config: &mut Config) {
    config.rebalance = Rebalance::ACTIVE;
    config.modes.insert(scope(), MODE);
    if matches!(MODE, Mode::Exclusive | Mode::Stopping(Quorum::Voters)) {
        config.voters = Some(Voters::new((1..=5).map(|number| Host::new(number).id())));
        config.voter_store = VoterStore::Empty;
    }
}

fn start() -> (World, Vec<ChildId>) {
    let mut world = World::builder(1, 5).configure(configure).joined();
    // Voters grant no leases in their first seconds.
    world.run_for(Duration::from_secs(6));
    let mut children = Vec::new();
    for number in 0..50 {
        let started = world.start_child(N1, named("counter", &format!("child/{number}")));
        children.push(started.expect("the name is free").child);
    }
    world.run_for(Duration::from_secs(1));
    (world, children)
}

/// Returns the cluster after the steps. The world panics if Ordu breaks a promise.
pub(crate) fn play() -> World {
    let (mut world, _) = start();
    world.run_for(Duration::from_millis(1000));
    world.kill(N2);
    world.run_for(Duration::from_millis(935));
    world.restart(N2);
    world.run_for(Duration::from_millis(2347));
    world.pause(N3);
    world.run_for(Duration::from_millis(3071));
    world.thaw(N3);
    world.run_for(Duration::from_millis(3774));
    world.cut_link(N4, N2);
    world.run_for(Duration::from_millis(11));
    world.cut_link(N5, N1);
    world.run_for(Duration::from_millis(6));
    world.cut_link(N5, N2);
    world.run_for(Duration::from_millis(20));
    world.cut_link(N4, N1);
    world.run_for(Duration::from_millis(3));
    world.cut_link(N5, N3);
    world.run_for(Duration::from_millis(155));
    world.cut_link(N4, N3);
    world.run_for(Duration::from_millis(6251));
    world.heal_link(N4, N2);
    world.run_for(Duration::from_millis(2));
    world.heal_link(N5, N2);
    world.run_for(Duration::from_millis(62));
    world.heal_link(N4, N3);
    world.run_for(Duration::from_millis(23));
    world.heal_link(N5, N3);
    world.run_for(Duration::from_millis(19));
    world.heal_link(N4, N1);
    world.run_for(Duration::from_millis(88));
    world.heal_link(N5, N1);
    world.run_for(Duration::from_millis(1037));
    world.request(N5, Command::Leave);
    world.run_for(Duration::from_millis(6000));
    world
}

/// Reverts what remains of the steps, and waits until the cluster has converged.
fn repair(world: &mut World) {
    world.heal();
    world.restart(N5);
    world.run_until_converged(Duration::from_secs(300));
}

/// In the incident, nodes found two processes of one child.
#[test]
fn no_child_runs_twice() {
    let mut world = play();
    repair(&mut world);
    for (at, host, event) in world.events() {
        let is_conflict = matches!(event, ordu_core::Event::Conflict(_));
        assert!(!is_conflict, "a child ran twice, as {host} found at {at}: {event:?}");
    }
}
