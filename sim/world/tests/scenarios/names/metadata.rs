//! Metadata of registries: every node can write it, and it outlives its writer.

use ordu_core::internal::NodeInternals;

use crate::*;

/// Longer than the retention of a delete and its collection.
const DELETE_EXPIRY: Duration = secs(11 * 60);

fn put(world: &mut World, host: Host, key: &str, value: &str) {
    assert_eq!(world.write_meta(host, key, Some(value), Replicas::One), Ok(()));
    assert_read(world, &[host], key, Some(value));
}

fn delete(world: &mut World, host: Host, key: &str) {
    assert_eq!(world.write_meta(host, key, None, Replicas::One), Ok(()));
    assert_read(world, &[host], key, None);
}

#[track_caller]
pub(crate) fn assert_read(world: &World, hosts: &[Host], key: &str, value: Option<&str>) {
    for &host in hosts {
        let read = world.view(host).metadata.get(&(scope(), name(key))).map(ToString::to_string);
        assert_eq!(read.as_deref(), value, "{key} on {host}");
    }
}

/// Returns the highest number of metadata writes that one of `hosts` holds.
fn max_writes(world: &World, hosts: &[Host]) -> usize {
    let nodes = hosts.iter().filter_map(|&host| world.node(host));
    nodes.map(Node::metadata_writes).max().expect("a node is running")
}

/// Of two concurrent values the later one wins on all nodes. A delete removes only the values that
/// its node had seen. It removes all of them, also if they are equal.
///
/// Covers B112, B118, B119 in `tests/BEHAVIOURS.md`.
#[test]
fn later_metadata_wins_after_partition() {
    for mut world in clusters(20, 4) {
        for key in ["both", "deleted", "refreshed"] {
            put(&mut world, N1, key, "before");
        }
        world.run_until_converged(CONVERGENCE);
        split(&mut world, &[N1, N2], &[N3, N4]);
        assert_read(&world, &world.up(), "both", Some("before"));

        put(&mut world, N1, "both", "left");
        put(&mut world, N2, "refreshed", "left");
        put(&mut world, N1, "equal", "red");
        put(&mut world, N3, "equal", "red");
        world.run_for(secs(2));
        put(&mut world, N3, "both", "right");
        delete(&mut world, N4, "deleted");
        delete(&mut world, N3, "refreshed");
        world.run_for(secs(2));
        assert_read(&world, &[N1, N2], "both", Some("left"));
        assert_read(&world, &[N3, N4], "both", Some("right"));
        assert_read(&world, &[N3, N4], "refreshed", None);

        heal_within(&mut world, CONVERGENCE + LONG);
        assert_read(&world, &world.up(), "both", Some("right"));
        assert_read(&world, &world.up(), "deleted", None);
        assert_read(&world, &world.up(), "refreshed", Some("left"));

        delete(&mut world, N1, "equal");
        world.run_until_converged(CONVERGENCE);
        assert_read(&world, &world.up(), "equal", None);
    }
}

/// Other nodes can read, replace and delete the metadata of a dead node. Neither its journal nor
/// its next incarnation brings old values back. A late joiner reads the current values.
///
/// Covers B117 in `tests/BEHAVIOURS.md`.
#[test]
fn metadata_survives_death_of_its_writer() {
    for mut world in clusters(20, 3) {
        for key in ["kept", "replaced", "deleted"] {
            assert_eq!(world.write_meta(N1, key, Some("old"), Replicas::All), Ok(()));
        }
        let stop = if world.seed() % 2 == 0 { World::kill } else { World::crash_machine };
        stop(&mut world, N1);
        assert_read(&world, &[N2, N3], "kept", Some("old"));
        settle(&mut world);
        assert_read(&world, &[N2, N3], "kept", Some("old"));
        put(&mut world, N2, "replaced", "new");
        delete(&mut world, N3, "deleted");
        world.run_until_converged(CONVERGENCE);

        // The next incarnation reads the current values. Other nodes have adopted the entries of
        // the last one.
        world.start(N1);
        settle(&mut world);
        for other in [N2, N3] {
            if world.seed() % 3 == 0 {
                world.leave(other).unwrap();
                settle(&mut world);
            }
        }
        let left = world.up();
        assert_read(&world, &left, "kept", Some("old"));
        assert_read(&world, &left, "replaced", Some("new"));
        assert_read(&world, &left, "deleted", None);
    }
}

/// n3 replaces a value of n1 and falls silent. The entry of the ended incarnation of n1 needs no
/// other node to adopt it.
#[test]
fn replaced_metadata_needs_no_adoption() {
    for mut world in clusters(10, 3) {
        put(&mut world, N1, "key", "old");
        world.run_until_converged(CONVERGENCE);
        world.partition(&[N1], &[N2, N3]);
        put(&mut world, N3, "key", "new");
        world.run_for(secs(2));
        world.crash_machine(N3);
        world.run_for(LONG);
        world.restart(N1);
        heal(&mut world);
        assert_read(&world, &[N1, N2], "key", Some("new"));

        world.start(N3);
        settle(&mut world);
        assert_read(&world, &[N1, N2, N3], "key", Some("new"));
    }
}

/// The cluster forgets a node that never returns, but keeps its metadata.
#[test]
fn metadata_of_forgotten_node_remains() {
    for mut world in clusters_with(10, 3, |builder| forgetting(builder, secs(120))) {
        assert_eq!(world.write_meta(N1, "kept", Some("old"), Replicas::Two), Ok(()));
        assert_eq!(world.write_meta(N1, "gone", Some("old"), Replicas::Two), Ok(()));
        delete(&mut world, N1, "gone");
        world.run_until_converged(CONVERGENCE);
        world.crash_machine(N1);
        settle_for(&mut world, secs(300));
        for host in [N2, N3] {
            assert!(!world.members(host).contains_key(&N1.id()));
            let mut journals = world.node(host).expect("the node is running").journals();
            assert!(journals.all(|(writer, _)| *writer.node() != N1.id()), "on {host}");
        }
        assert_read(&world, &[N2, N3], "kept", Some("old"));
        assert_read(&world, &[N2, N3], "gone", None);
        world.run_for(DELETE_EXPIRY);
        assert_read(&world, &[N2, N3], "kept", Some("old"));
        assert!(max_writes(&world, &[N2, N3]) <= 2, "the delete remains");
    }
}

#[test]
fn metadata_written_before_a_leave_remains() {
    for mut world in clusters(20, 3) {
        put(&mut world, N1, "last", "words");
        world.leave(N1).unwrap();
        settle(&mut world);
        assert_read(&world, &[N2, N3], "last", Some("words"));
        delete(&mut world, N2, "last");
        world.run_until_converged(CONVERGENCE);
        assert_read(&world, &[N2, N3], "last", None);
    }
}

/// After the retention time one write remains for each value.
#[test]
fn deleted_and_replaced_metadata_is_collected() {
    for mut world in clusters(5, 3) {
        for round in 0..30_usize {
            let host = [N1, N2, N3][(round + world.seed() as usize) % 3];
            put(&mut world, host, "busy", &round.to_string());
            put(&mut world, host, &format!("key {round}"), "short-lived");
            world.run_for(millis(200));
            delete(&mut world, [N1, N2, N3][(round + 1) % 3], &format!("key {round}"));
        }
        world.run_until_converged(CONVERGENCE);
        world.run_for(secs(60));
        assert!(31 <= max_writes(&world, &world.up()), "deletes were collected too early");
        assert_eq!(world.view(N1).metadata.len(), 1);

        settle_for(&mut world, DELETE_EXPIRY);
        assert_read(&world, &world.up(), "busy", Some("29"));
        assert_eq!(max_writes(&world, &world.up()), 1);
    }
}

/// A node that returns after a long partition does not bring deleted values back.
#[test]
fn deleted_metadata_stays_deleted_after_long_partition() {
    for mut world in clusters(5, 3) {
        put(&mut world, N1, "theirs", "old");
        put(&mut world, N3, "own", "old");
        world.run_until_converged(CONVERGENCE);
        split(&mut world, &[N1, N2], &[N3]);
        delete(&mut world, N2, "theirs");
        delete(&mut world, N2, "own");
        world.run_for(DELETE_EXPIRY);
        assert_read(&world, &[N1, N2], "own", None);
        assert_read(&world, &[N3], "own", Some("old"));

        heal_within(&mut world, CONVERGENCE + LONG);
        assert_read(&world, &world.up(), "theirs", None);
        assert_read(&world, &world.up(), "own", None);
        settle_for(&mut world, DELETE_EXPIRY);
        assert_eq!(max_writes(&world, &world.up()), 0);
    }
}

/// The node was forgotten, and had written much in its previous incarnation.
#[test]
fn new_incarnation_keeps_deletes_as_long() {
    let forget = |host, config: &mut Config| {
        if host != N3 {
            config.forget_after = secs(30);
        }
    };
    for mut world in clusters_with(3, 3, |builder| builder.configure(forget)) {
        for round in 0..20 {
            put(&mut world, N3, "busy", &round.to_string());
        }
        put(&mut world, N1, "deleted", "1");
        world.run_for(DELETE_EXPIRY);
        let before = world.node(N3).and_then(Node::member_id).cloned();
        world.partition(&[N1, N2], &[N3]);
        world.run_for(secs(60));
        world.heal();
        wait(&mut world, LONG * 3, |world| {
            world.node(N3).and_then(Node::member_id) != before.as_ref()
        });
        world.run_until_converged(CONVERGENCE + LONG);

        delete(&mut world, N3, "deleted");
        world.run_for(secs(9 * 60));
        let kept = max_writes(&world, &[N3]);
        world.run_for(DELETE_EXPIRY);
        assert_eq!(max_writes(&world, &[N3]), kept - 1, "the delete was not collected in time");
    }
}

/// A write fails at its deadline if it has not reached the requested number of members.
#[test]
fn write_waits_for_requested_number_of_members() {
    for mut world in clusters(10, 3) {
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.write_meta(N1, "key", Some("1"), Replicas::All), Ok(()));
        assert_read(&world, &[N1, N2, N3], "key", Some("1"));

        world.partition(&[N1], &[N2, N3]);
        let written = world.write_meta(N1, "key", Some("2"), Replicas::Majority);
        assert_eq!(written, Err(WriteError::TimedOut { wanted: 2 }));
        assert_read(&world, &[N1], "key", Some("2"));
        assert_eq!(world.write_meta(N2, "key", None, Replicas::Majority), Ok(()));
        assert_read(&world, &[N2, N3], "key", None);

        heal_within(&mut world, CONVERGENCE + LONG);
        assert_read(&world, &[N1, N2, N3], "key", Some("2"));
    }
}

/// A node adds its configured metadata only under missing keys. It overwrites no existing value,
/// and none that it could not see.
///
/// Covers B90 in `tests/BEHAVIOURS.md`.
#[test]
fn configured_metadata_fills_only_missing_keys() {
    let given = |host: Host, config: &mut Config| {
        for key in ["colour", "shape"] {
            config.metadata.insert((scope(), name(key)), host.to_string().as_str().into());
        }
    };
    for seed in seeds(20) {
        let mut world = World::builder(seed, 3).absent(N2).absent(N3).configure(given).joined();

        world.run_for(LONG);
        assert_read(&world, &[N1], "colour", Some("n1"));
        put(&mut world, N1, "colour", "red");

        // A joining node finds both keys, and leaves them unchanged.
        world.start(N2);
        settle(&mut world);
        assert_read(&world, &[N1, N2], "colour", Some("red"));
        assert_read(&world, &[N1, N2], "shape", Some("n1"));

        // An isolated node starts alone, and adds its configured values. They are the latest
        // writes, and still lose to the earlier ones.
        world.partition(&[N1, N2], &[N3]);
        world.start(N3);
        world.run_for(SILENCE);
        assert_read(&world, &[N3], "colour", Some("n3"));
        heal_within(&mut world, CONVERGENCE + LONG);
        assert_read(&world, &world.up(), "colour", Some("red"));

        // A deleted key is missing, so the next node that starts with a value for it adds that.
        delete(&mut world, N1, "shape");
        world.run_until_converged(CONVERGENCE);
        assert_read(&world, &world.up(), "shape", None);
        world.restart(N2);
        settle(&mut world);
        assert_read(&world, &world.up(), "shape", Some("n2"));
        assert_read(&world, &world.up(), "colour", Some("red"));
    }
}
