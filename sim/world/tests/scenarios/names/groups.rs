//! The members of groups.

use std::collections::BTreeMap;

use crate::*;

/// Returns the members of the lobby with their metadata, as readers on `host` see them.
fn members(world: &World, host: Host) -> BTreeMap<ProcessId, String> {
    let members = world.view(host).groups.get(&(scope(), name("lobby"))).into_iter().flatten();
    members.map(|(process, metadata)| (process.clone(), metadata.to_string())).collect()
}

/// Checks the members of the lobby on all running nodes.
#[track_caller]
fn assert_members(world: &World, expected: &[(&ProcessId, &str)]) {
    let owned = |&(process, text): &(&ProcessId, &str)| (process.clone(), text.to_owned());
    for host in world.up() {
        assert_eq!(members(world, host), BTreeMap::from_iter(expected.iter().map(owned)), "{host}");
    }
}

/// A group has members on any nodes, and any node can add or remove them.
#[test]
fn all_nodes_see_group_members() {
    for mut world in clusters(10, 3) {
        let [a, b, c] = [N1, N2, N3].map(|host| world.spawn(host));
        let joins = [(N1, &a, "first"), (N3, &b, "first"), (N3, &c, "first"), (N2, &a, "second")];
        for (by, process, metadata) in joins {
            assert_eq!(world.join_group(by, "lobby", process, metadata), Ok(()));
            assert_eq!(members(&world, by)[process], metadata);
        }
        world.run_until_converged(CONVERGENCE);
        assert_members(&world, &[(&a, "second"), (&b, "first"), (&c, "first")]);

        assert_eq!(world.leave_group(N1, "lobby", &c), Ok(()));
        assert_eq!(members(&world, N1).len(), 2);
        let refused = WriteError::NotHolder { name: name("lobby"), process: c.clone() };
        assert_eq!(world.leave_group(N1, "lobby", &c), Err(refused));
        world.run_until_converged(CONVERGENCE);

        // An ended process leaves its groups and cannot join again.
        world.end_process(&b, None);
        settle_for(&mut world, millis(100));
        assert_members(&world, &[(&a, "second")]);
        for host in [N1, N2, N3] {
            let refused = WriteError::NoProcess { process: b.clone() };
            assert_eq!(world.join_group(host, "lobby", &b, ""), Err(refused));
        }
    }
}

/// Both sides of a partition change a group. After the partition the group is the union of the
/// changes, and no process stops.
#[test]
fn partitioned_group_merges_without_conflict() {
    for mut world in clusters(20, 3) {
        let [a, b, c] = [N1, N2, N3].map(|host| world.spawn(host));
        for process in [&a, &b, &c] {
            world.join_group(N1, "lobby", process, "before").unwrap();
        }
        world.run_until_converged(CONVERGENCE);

        split(&mut world, &[N1, N2], &[N3]);
        // Each side hides the members of the other.
        assert_eq!(members(&world, N2).len(), 2);
        assert_eq!(members(&world, N3).len(), 1);
        let late = world.spawn(N3);
        world.join_group(N3, "lobby", &late, "during").unwrap();
        world.join_group(N3, "lobby", &c, "during").unwrap();
        world.leave_group(N2, "lobby", &a).unwrap();
        world.run_for(SHORT);

        heal(&mut world);
        assert_members(&world, &[(&b, "before"), (&c, "during"), (&late, "during")]);
        assert_eq!(count_processes(&world), 4, "the merge stopped a process");
    }
}

/// The members on a stopped node are hidden, and its next incarnation does not inherit them.
#[test]
fn group_members_disappear_with_their_node() {
    for mut world in clusters(10, 3) {
        let here = world.spawn(N1);
        let there = world.spawn(N3);
        world.join_group(N1, "lobby", &here, "").unwrap();
        world.join_group(N1, "lobby", &there, "").unwrap();
        world.run_until_converged(CONVERGENCE);

        lose(&mut world, N3);
        assert_members(&world, &[(&here, "")]);
        world.start(N3);
        settle(&mut world);
        assert_members(&world, &[(&here, "")]);
    }
}
