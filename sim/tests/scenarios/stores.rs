//! Nodes that keep copies and shared entries on disk.

use std::time::Duration;

use ordu_core::{
    Blob, ChildSpec, Command, Copies, Event, ExitReason, Replicas, Reply, RequestError, Restart,
};
use ordu_sim::{Host, N1, N2, N3, World, WorldBuilder, name, named, scope, seeds};

use crate::copies::start_copied;
use crate::drift::run_until_voters_grant;
use crate::handovers::{assert_intact, leave, losses, start_with_copies, total};
use crate::{CONVERGENCE, LONG, SHORT, home, others};

const HOSTS: [Host; 3] = [N1, N2, N3];

fn with_stores(seed: u64, hosts: u16) -> WorldBuilder {
    World::builder(seed, hosts).configure(|_, config| config.has_store = true)
}

fn lose_power(world: &mut World) {
    world.up().into_iter().for_each(|host| world.crash_machine(host));
}

/// Each node returns long after the previous one has started its own cluster.
fn start_one_by_one(world: &mut World) {
    let first = usize::try_from(world.seed() % 3).expect("the number is small");
    for turn in 0..3 {
        world.start(HOSTS[(first + turn) % 3]);
        world.run_for(Duration::from_secs(8));
    }
    world.run_for(LONG);
}

#[test]
fn cluster_returns_after_a_power_loss_with_all_that_it_acknowledged() {
    for seed in seeds(6) {
        let leased = run_until_voters_grant(with_stores(seed, 3).exclusive(3));
        for mut world in [with_stores(seed, 3).joined(), leased] {
            let mut children = start_copied(&mut world, 13);
            let ended = children.pop().unwrap();
            // Each acknowledgement is the last event before a power loss.
            world.terminate(N2, ended).unwrap();
            lose_power(&mut world);
            start_one_by_one(&mut world);
            assert_intact(&world, &children);
            assert_eq!(world.children(N1).len(), children.len(), "seed {seed}");

            assert_eq!(world.count(N3, "0", 6), Ok(7));
            lose_power(&mut world);
            start_one_by_one(&mut world);
            assert_eq!(total(&world, children[0]), 7, "seed {seed}");
        }
    }
}

#[test]
fn start_and_metadata_are_durable_when_they_are_acknowledged() {
    for seed in seeds(4) {
        let mut world = with_stores(seed, 1).joined();
        let child = world.start_child(N1, named("ok", "a")).unwrap().child;
        world.restart(N1);
        world.run_for(SHORT);
        assert_eq!(world.running_child(child), [N1], "seed {seed}");
        world.write_meta(N1, "key", Some("value"), Replicas::One).unwrap();
        world.restart(N1);
        world.run_for(SHORT);
        let metadata: Vec<_> = world.node(N1).unwrap().metadata().collect();
        assert_eq!(metadata, [((scope(), name("key")), Blob::from("value"))]);
    }
}

#[test]
fn temporary_child_does_not_return_after_a_power_loss() {
    for seed in seeds(2) {
        let mut world = with_stores(seed, 1).joined();
        let spec = ChildSpec { restart: Restart::Temporary, ..named("ok", "a") };
        let child = world.start_child(N1, spec).unwrap().child;
        world.restart(N1);
        world.run_for(SHORT);
        assert_eq!((world.runs_of(child).len(), world.children(N1).len()), (1, 0), "seed {seed}");
    }
}

#[test]
fn final_states_survive_when_all_nodes_leave() {
    for seed in seeds(6) {
        let mut world = with_stores(seed, 3).joined();
        let children = start_with_copies(&mut world, "counter", 12, Some(Copies::ON_REQUEST));
        for host in HOSTS {
            if seed % 2 == 0 {
                assert_eq!(leave(&mut world, host), Ok(()), "seed {seed}");
            } else {
                world.request(host, Command::Leave);
            }
        }
        world.run_for(LONG);
        assert_eq!((world.up(), losses(&world)), (vec![], vec![]), "seed {seed}");
        start_one_by_one(&mut world);
        assert_intact(&world, &children);
    }
}

#[test]
fn outdated_store_does_not_revive_a_child_in_a_running_cluster() {
    for seed in seeds(4) {
        let mut world = with_stores(seed, 3).joined();
        let child = start_copied(&mut world, 1)[0];
        assert_eq!(leave(&mut world, N3), Ok(()));
        let life = world.node(N1).unwrap().lives(scope(), child)[0].0;
        world.terminate(N1, child).unwrap();
        let is_forgotten = |world: &World| !world.node(N1).unwrap().has_ended(scope(), child, life);
        assert!(world.run_until(10 * LONG, is_forgotten), "seed {seed}");
        world.start(N3);
        world.run_for(LONG);
        assert!(world.children(N1).is_empty(), "seed {seed}");

        lose_power(&mut world);
        start_one_by_one(&mut world);
        assert!(world.children(N1).is_empty(), "the store was updated; seed {seed}");
    }
}

#[test]
fn cluster_returns_without_a_node_that_stays_down() {
    for seed in seeds(4) {
        let mut world = with_stores(seed, 3).joined();
        let children = start_copied(&mut world, 12);
        lose_power(&mut world);
        world.start(N1);
        world.start(N2);
        world.run_for(LONG);
        assert!(!world.node(N1).unwrap().is_ready(), "it waits for the third node; seed {seed}");
        world.run_for(3 * LONG);
        let missing = Event::StoresMissing { nodes: vec![N3.id()] };
        assert!(world.events().iter().any(|(.., event)| *event == missing), "seed {seed}");
        assert_intact(&world, &children);
    }
}

#[test]
fn node_with_a_full_disk_stops_and_acknowledges_nothing() {
    for seed in seeds(4) {
        let mut world = with_stores(seed, 3).joined();
        let children = start_copied(&mut world, 6);
        let full = home(&world, children[0]);
        world.set_disk_full(full, true);
        let (key, value, replicas) = (name("key"), Some(Blob::default()), Replicas::One);
        let write =
            world.request(full, Command::WriteMeta { scope: scope(), key, value, replicas });
        assert_eq!(world.answer(write), Reply::Write(Err(RequestError::Interrupted.into())));
        assert!(matches!(world.exited(full), Some(ExitReason::StoreFailed { .. })));
        world.run_for(LONG);
        world.run_until_converged(CONVERGENCE);
        assert_eq!(others(&world, full).len(), 2);
        assert_intact(&world, &children);
    }
}

/// The cluster has forgotten the end of the first life when a store returns with its copy.
#[test]
fn next_life_is_not_recovered_from_an_outdated_store() {
    for seed in seeds(4) {
        let mut world = with_stores(seed, 2).joined();
        let child = start_copied(&mut world, 1)[0];
        assert_eq!(world.count(N1, "0", 100), Ok(101));
        let (life, spec) = world.node(N1).unwrap().lives(scope(), child).remove(0);
        assert_eq!(leave(&mut world, N2), Ok(()));
        world.terminate(N1, child).unwrap();
        let is_forgotten = |world: &World| !world.node(N1).unwrap().has_ended(scope(), child, life);
        assert!(world.run_until(10 * LONG, is_forgotten), "seed {seed}");

        world.start(N2);
        world.run_for(SHORT);
        world.start_child(N1, spec).unwrap();
        assert_eq!(world.count(N1, "0", 0), Ok(0), "seed {seed}");
    }
}
