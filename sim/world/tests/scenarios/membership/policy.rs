//! Evictions, and lists of the nodes that may be members.

use ordu_core::internal::NodeInternals;
use ordu_core::{ExitReason, WaitError};

use crate::leases::drift::all_taken_from;
use crate::*;

/// Checks that each of `hosts` knows exactly these as members.
#[track_caller]
fn assert_members(world: &World, hosts: &[Host]) {
    let expected = Vec::from_iter(hosts.iter().map(|host| host.id()));
    for &host in hosts {
        assert_eq!(Vec::from_iter(world.members(host).keys().cloned()), expected, "on {host}");
    }
}

/// Starts twelve children and registers a name on n3. Then lets `remove` end its membership, and
/// checks that it has handed the children over and lost the name.
#[track_caller]
fn remove_n3(world: &mut World, reason: ExitReason, remove: impl FnOnce(&mut World)) {
    let children = start_children(world, "counter", 12);
    spawn_named(world, N3, "plain");
    world.run_until_converged(CONVERGENCE);

    remove(world);
    world.run_until_converged(CONVERGENCE);
    assert_eq!(world.exited(N3), Some(&reason));
    assert_members(world, &others(world, N3));
    assert_holder(world, "plain", None);
    assert!(!homes(world, &children).contains(&N3));
}

/// No child is lost, and none runs twice.
///
/// Covers B138 in `tests/BEHAVIOURS.md`.
#[test]
fn evicted_node_hands_over_children_and_leaves() {
    for mut world in clusters(20, 3) {
        remove_n3(&mut world, ExitReason::Evicted, |world| {
            assert_eq!(world.evict(N1, N3, false), Ok(()));
            assert_eq!(world.status(N1, N3), None);
        });
        assert_eq!(world.up(), [N1, N2]);

        // The eviction applies to one incarnation: the next one can join.
        world.start(N3);
        settle_for(&mut world, CONVERGENCE);
        assert_members(&world, &[N1, N2, N3]);
    }
}

#[test]
fn node_can_evict_itself() {
    for (mut world, _) in busy_clusters(10, 2, "counter", 4) {
        assert_eq!(world.evict(N1, N1, world.seed() % 2 == 0), Ok(()));
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.exited(N1), Some(&ExitReason::Evicted));
        assert_members(&world, &[N2]);
    }
}

/// No write waits for the evicted member any more.
#[test]
fn stopped_member_is_forgotten_when_evicted() {
    for mut world in clusters(20, 3) {
        world.crash_machine(N3);
        world.run_for(LONG);
        assert_eq!(world.status(N1, N3), Some(MemberStatus::Down));

        assert_eq!(world.evict(N1, N3, false), Ok(()));
        let process = world.spawn(N1);
        let registered = world.register_on(N1, "all", &process, Replicas::All);
        assert_eq!(registered, Ok(()), "the write waited for n3");
        world.run_until_converged(CONVERGENCE);
        assert_members(&world, &[N1, N2]);
    }
}

/// A partitioned node continues until it receives its eviction, and then exits with its processes.
/// The other members start its children as soon as they receive the eviction.
#[test]
fn partitioned_node_exits_after_forced_eviction() {
    for (mut world, children) in busy_clusters(20, 3, "counter", 12) {
        // The eviction comes before the others detect that n3 is down.
        world.partition(&[N1, N2], &[N3]);
        assert_eq!(world.evict(N1, N3, true), Ok(()));
        world.run_for(secs(1));
        assert_members(&world, &[N1, N2]);
        assert!(all_taken_from(N3, &children)(&world));
        assert_eq!(world.exited(N3), None, "n3 exited before the heal");

        heal_within(&mut world, CONVERGENCE);
        assert_eq!(world.exited(N3), Some(&ExitReason::Evicted));
        assert_members(&world, &[N1, N2]);
        assert_run_once(&world, &children);
    }
}

/// A node that is removed from the list leaves, hands its children over, and loses its names. It
/// can join again only once the list is lifted, even if the node that set the list has left.
///
/// Covers B49, B50, B96 in `tests/BEHAVIOURS.md`.
#[test]
fn unlisted_node_leaves_until_list_is_lifted() {
    for mut world in clusters(20, 4) {
        remove_n3(&mut world, ExitReason::NotListed, |world| {
            assert_eq!(world.set_members(N1, Some(&[N1, N2, N4])), Ok(()));
            world.run_for(CONVERGENCE);
        });
        assert_eq!(world.up(), [N1, N2, N4]);

        // The list remains after its writer has left.
        world.leave(N1).unwrap();
        world.run_until_converged(CONVERGENCE);
        world.start(N3);
        world.run_for(CONVERGENCE);
        assert_eq!(world.exited(N3), Some(&ExitReason::NotListed));
        assert_members(&world, &[N2, N4]);

        assert_eq!(world.set_members(N4, None), Ok(()));
        world.run_until_converged(CONVERGENCE);
        world.start(N3);
        settle_for(&mut world, CONVERGENCE);
        assert_members(&world, &[N2, N3, N4]);
        assert_eq!(world.view(N3).member_list, None);
    }
}

/// One member has only an old list. A node on the newer list joins through the other members, and
/// brings that list along. With even seeds, the node receives the old list before the new one.
#[test]
fn outdated_list_does_not_keep_nodes_out() {
    for mut world in clusters_with(20, 4, |builder| builder.absent(N4)) {
        if world.seed() % 2 == 0 {
            let distant = delayed(millis(20));
            world.set_link(N4, N1, &distant);
            world.set_link(N4, N2, &distant);
        }
        assert_eq!(world.set_members(N1, Some(&[N1, N2, N3])), Ok(()));
        world.run_until_converged(CONVERGENCE);
        world.cut_link(N3, N1);
        world.cut_link(N3, N2);
        assert_eq!(world.set_members(N1, Some(&[N1, N2, N3, N4])), Ok(()));
        world.start(N4);
        world.run_for(CONVERGENCE);
        assert_eq!(world.exited(N4), None);
        assert_members(&world, &[N1, N2, N3, N4]);
        heal_within(&mut world, CONVERGENCE);
        assert_members(&world, &[N1, N2, N3, N4]);
    }
}

/// A member with an old list welcomes a node that the newer list omits. The node leaves when it has
/// copied the newer list.
#[test]
fn node_welcomed_by_an_outdated_list_leaves() {
    for mut world in clusters_with(5, 3, |builder| builder.absent(N3)) {
        world.cut_link(N1, N2);
        assert_eq!(world.set_members(N1, Some(&[N1, N2])), Ok(()));
        world.start(N3);
        world.run_for(CONVERGENCE);
        assert_eq!(world.exited(N3), Some(&ExitReason::NotListed));
    }
}

/// A rejected node waits for the members that have not answered. It does not start a cluster of its
/// own.
#[test]
fn rejected_node_exits_after_failure_timeout() {
    for mut world in clusters_with(20, 3, |builder| builder.absent(N3)) {
        assert_eq!(world.set_members(N1, Some(&[N1, N2])), Ok(()));
        world.run_until_converged(CONVERGENCE);
        world.cut_link(N3, N2);
        world.start(N3);
        world.run_for(SHORT);
        assert_eq!(world.exited(N3), None, "n3 did not wait for n2");
        world.run_for(LONG);
        assert_eq!(world.exited(N3), Some(&ExitReason::NotListed));
        assert_members(&world, &[N1, N2]);
    }
}

/// The cluster forgets a member that is down and not on the list. After the heal the node learns
/// that it is no member, and leaves.
#[test]
fn node_unlisted_during_partition_leaves_after_heal() {
    for (mut world, children) in busy_clusters(20, 3, "counter", 9) {
        // Half of the seeds remove n3 from the list after it is down, the others before.
        world.partition(&[N1, N2], &[N3]);
        let (before, after) = if world.seed() % 2 == 0 { (LONG, SHORT) } else { (SHORT, LONG) };
        world.run_for(before);
        assert_eq!(world.set_members(N2, Some(&[N1, N2])), Ok(()));
        world.run_for(after);
        assert_members(&world, &[N1, N2]);

        world.heal();
        settle_for(&mut world, CONVERGENCE);
        assert_eq!(world.exited(N3), Some(&ExitReason::NotListed));
        assert_members(&world, &[N1, N2]);
        assert_run_once(&world, &children);
    }
}

/// The lists are set on both sides of a partition.
#[test]
fn later_member_list_wins() {
    for mut world in clusters(20, 4) {
        split(&mut world, &[N1, N2], &[N3, N4]);
        assert_eq!(world.set_members(N1, Some(&[N1, N2, N3])), Ok(()));
        world.run_for(secs(2));
        assert_eq!(world.set_members(N3, Some(&[N1, N2, N3, N4])), Ok(()));
        world.heal();
        settle_for(&mut world, CONVERGENCE);
        let listed: Option<_> = Some([N1, N2, N3, N4].iter().map(|host| host.id()).collect());
        for host in world.up() {
            assert_eq!(world.view(host).member_list, listed, "on {host}");
        }
        assert!(world.up().len() >= 3, "a node on both lists left");
    }
}

/// The state of a node does not grow with the number of evictions.
#[test]
fn evictions_are_eventually_forgotten() {
    for mut world in clusters_with(5, 3, |builder| forgetting(builder, secs(120))) {
        for _ in 0..3 {
            assert_eq!(world.evict(N1, N3, false), Ok(()));
            world.run_for(CONVERGENCE);
            world.start(N3);
            world.run_for(CONVERGENCE);
        }
        settle_for(&mut world, secs(25 * 60));
        for host in [N1, N2, N3] {
            let writes = world.node(host).map(|node| node.metadata_writes());
            assert_eq!(writes, Some(0), "{host} still stores evictions");
        }
    }
}

/// Only configured members can join. A list that an operator sets or lifts takes precedence,
/// whenever a node starts.
///
/// Covers B41, B42 in `tests/BEHAVIOURS.md`.
#[test]
fn configured_member_list_applies_until_replaced() {
    let list = |host, config: &mut Config| {
        if host != N4 {
            config.members = Some([N1, N2, N3].map(|host| host.id()).into());
        }
    };
    for mut world in clusters_with(10, 4, |builder| builder.absent(N3).absent(N4).configure(list)) {
        world.run_until_converged(CONVERGENCE);
        let listed = world.view(N2).member_list.as_ref().map(BTreeSet::len);
        assert_eq!(listed, Some(3));
        for host in [N3, N4] {
            world.start(host);
            world.run_for(LONG);
        }
        assert_eq!(world.exited(N4), Some(&ExitReason::NotListed));
        assert_members(&world, &[N1, N2, N3]);

        // A node that starts with its configured list does not change the operator's choice.
        for operators in [Some(&[N1, N2, N3, N4][..]), None] {
            assert_eq!(world.set_members(N1, operators), Ok(()));
            world.run_for(SHORT);
            world.restart(N2);
            world.run_for(LONG);
            world.start(N4);
            world.run_for(LONG);
            assert_members(&world, &[N1, N2, N3, N4]);
            world.leave(N4).unwrap();
        }
    }
}

/// The majority is one of the member list or, without a list, of all members that are not
/// forgotten.
///
/// Covers B31 in `tests/BEHAVIOURS.md`.
#[test]
fn wait_majority_succeeds_or_times_out() {
    let list = |_, config: &mut Config| config.members = Some([N1, N2, N3].map(Host::id).into());
    for mut world in clusters_with(5, 3, |builder| builder.configure(list).absent(N2).absent(N3)) {
        let before = world.now();
        assert_eq!(world.wait_majority(N1), Err(WaitError::NoMajority { up: 1, of: 3 }));
        assert!(secs(1) < world.now().since(before));

        world.start(N2);
        assert_eq!(world.wait_majority(N1), Ok(()));
        assert_eq!(world.wait_majority(N2), Ok(()));
        lose(&mut world, N2);
        assert_eq!(world.wait_majority(N1), Err(WaitError::NoMajority { up: 1, of: 3 }));

        world.set_members(N1, None).unwrap();
        let missing = WaitError::NoMajority { up: 1, of: 2 };
        assert_eq!(world.wait_majority(N1), Err(missing), "a stopped member does not count as up");
    }
}
