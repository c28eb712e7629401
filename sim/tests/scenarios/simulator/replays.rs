//! Determinism: one seed always gives the same run.

use ordu_core::flight::Dump;
use ordu_core::limits::VALUE_BYTES_MAX;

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

/// B148. A second run of a seed is the same run. The state of a node depends on its configuration,
/// its seed and its inputs alone. A dump contains all of them, and replays without the world.
#[test]
fn recorded_node_replays_with_and_without_its_world() {
    for world in seeds(3).map(run_scenario) {
        assert_eq!(world.trace_hash(), run_scenario(world.seed()).trace_hash());
        for host in [N1, N2, N3] {
            world.assert_replays(host);
            let dump = Dump::decode(&world.dump(host).encode()).unwrap();
            assert_eq!((&dump.config.id, dump.dropped), (&host.id(), 0));
            let replayed = dump.replay().unwrap();
            assert_eq!(Some(replayed.state_hash()), dump.state_hash);
        }
    }
}

/// A long recording starts from a snapshot, which bounds its memory.
#[test]
fn long_recording_starts_from_a_snapshot() {
    let mut world = World::new(1, 3);
    let process = world.spawn(N1);
    let value = "x".repeat(VALUE_BYTES_MAX);
    let mut longest = 0;
    for _ in 0..4 {
        for _ in 0..25 {
            let update = world.update(N1, "missing", &process, "", &value);
            assert!(matches!(update, Err(WriteError::NotHolder { .. })), "{update:?}");
            world.run_for(SHORT);
        }
        longest = longest.max(world.dump(N1).encode().len());
        world.assert_replays(N1);
    }
    let dump = world.dump(N1);
    assert!(dump.dropped > 0, "all {} inputs are kept", dump.count);
    assert!(longest < 5 << 20, "{longest}");
}

/// A backlog of deltas can make a state too large to record. That says nothing about determinism.
#[test]
fn state_that_is_too_large_to_record_breaks_no_promise() {
    let mut world = World::new(1, 1);
    let value = "x".repeat(VALUE_BYTES_MAX);
    for number in 0..100 {
        let key = format!("key/{}", number % 10);
        world.write_meta(N1, &key, Some(&value), Replicas::One).unwrap();
    }
    world.assert_replays(N1);
    let dump = catch_unwind(AssertUnwindSafe(|| world.dump(N1)));
    assert!(dump.is_err(), "the recording must be empty");
}
