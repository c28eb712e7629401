//! A run that `ordu-sim play` has saved.
//!
//! The test needs the dev-dependencies `ordu-core` and `ordu-sim`.

use std::time::Duration;

use ordu_core::placement::{Cordon, Rebalance};
use ordu_core::{ChildId, Command, Config, Mode, Quorum, VoterStore, Voters};
use ordu_sim::{Host, World, named, scope};

// CHANGE THIS LINE to try another mode. In `Mode::Exclusive`, no child runs twice.
const MODE: Mode = Mode::Eventual;

const N1: Host = Host::new(1);
const N2: Host = Host::new(2);
const N3: Host = Host::new(3);

fn configure(_: Host, config: &mut Config) {
    config.rebalance = Rebalance::ACTIVE;
    config.modes.insert(scope(), MODE);
    if matches!(MODE, Mode::Exclusive | Mode::Stopping(Quorum::Voters)) {
        config.voters = Some(Voters::new((1..=3).map(|number| Host::new(number).id())));
        config.voter_store = VoterStore::Empty;
    }
}

fn start() -> (World, Vec<ChildId>) {
    let mut world = World::builder(7, 3).configure(configure).joined();
    // Voters grant no leases in their first seconds.
    world.run_for(Duration::from_secs(6));
    let mut children = Vec::new();
    for number in 0..4 {
        let started = world.start_child(N1, named("counter", &format!("child/{number}")));
        children.push(started.expect("the name is free").child);
    }
    world.run_for(Duration::from_secs(1));
    (world, children)
}

/// Returns the cluster after the steps. The world panics if Ordu breaks a promise.
pub(crate) fn play() -> World {
    let (mut world, children) = start();
    world.run_for(Duration::from_millis(500));
    world.cut_link(N1, N2);
    world.run_for(Duration::from_millis(0));
    world.cut_one_way(N3, N1);
    world.run_for(Duration::from_millis(500));
    world.request(N2, Command::Restart { scope: scope(), child: children[1] });
    world.run_for(Duration::from_millis(0));
    world.request(N2, Command::Release { scope: scope(), child: children[1] });
    world.run_for(Duration::from_millis(500));
    world.pause(N3);
    world.run_for(Duration::from_millis(4000));
    world.thaw(N3);
    world.run_for(Duration::from_millis(500));
    world.heal_link(N1, N2);
    world.run_for(Duration::from_millis(500));
    world.kill(N2);
    world.run_for(Duration::from_millis(500));
    world.request(N1, Command::PauseMoves { scope: scope(), is_paused: true });
    world.run_for(Duration::from_millis(1000));
    world.restart(N2);
    world.run_for(Duration::from_millis(1000));
    world.request(N1, Command::SetCordon { node: N2.id(), cordon: Some(Cordon::Closed) });
    world.run_for(Duration::from_millis(500));
    world.request(N1, Command::SetCordon { node: N2.id(), cordon: None });
    world.run_for(Duration::from_millis(500));
    world.request(N1, Command::PauseMoves { scope: scope(), is_paused: false });
    world.run_for(Duration::from_millis(500));
    world.request(N1, Command::SetCordon { node: N3.id(), cordon: Some(Cordon::Drained) });
    world.run_for(Duration::from_millis(500));
    world.pause(N2);
    world.run_for(Duration::from_millis(1000));
    world
}

/// Reverts what remains of the steps, and waits until the cluster has converged.
fn repair(world: &mut World) {
    world.heal();
    world.thaw(N2);
    world.run_for(Duration::from_secs(30));
    world.request(N1, Command::SetCordon { node: N2.id(), cordon: None });
    world.request(N1, Command::SetCordon { node: N3.id(), cordon: None });
    world.request(N1, Command::PauseMoves { scope: scope(), is_paused: false });
    world.run_until_converged(Duration::from_secs(300));
}

#[test]
fn cluster_converges() {
    let mut world = play();
    repair(&mut world);
    world.assert_converged();
}
