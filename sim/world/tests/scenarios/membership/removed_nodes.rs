//! A removed node that is cut off keeps its old copies, while the cluster deletes the records that
//! cancel them. Members that know of the removal must accept nothing from it.

use ordu_core::ExitReason;
use ordu_core::internal::NodeInternals;

use crate::names::metadata::assert_read;
use crate::*;

/// Cuts n2 off, lets `remove` end its membership, and terminates a child that n2 has created.
/// Returns the child once the others have deleted the record of its end.
fn end_child_without_n2(world: &mut World, remove: impl FnOnce(&mut World)) -> ChildId {
    let child = start_known(world, N2, cart()).child;
    split(world, &[N2], &[N1, N3]);
    remove(world);
    assert_eq!(world.terminate(N3, child), Ok(()));
    world.run_for(2 * LONG);
    for host in [N1, N3] {
        let journals = world.node(host).expect("the node runs").journals();
        let entries: usize = journals.map(|(_, journal)| journal.live_count()).sum();
        assert_eq!(entries, 5, "only two members, their ranges and the removal remain");
    }
    child
}

/// Restarts `hosts` in turn, so that they know only what the journals say.
fn restart_in_turn(world: &mut World, hosts: &[Host]) {
    for &host in hosts {
        world.restart(host);
        world.run_for(LONG);
        assert!(is_ready(world, host));
    }
}

#[track_caller]
fn assert_stays_ended(world: &mut World, child: ChildId, reason: &ExitReason) {
    world.heal();
    let is_back =
        |world: &World| [N1, N3].iter().any(|&host| world.children(host).contains_key(&child));
    assert!(!world.run_until(LONG, is_back), "the terminated child has returned");
    assert_eq!(world.exited(N2), Some(reason));
    world.run_until_converged(CONVERGENCE);
}

#[test]
fn evicted_node_brings_no_child_back_to_members_that_have_restarted() {
    for restarted in [&[][..], &[N1], &[N3], &[N1, N3]] {
        for mut world in clusters(4, 3) {
            let at_once = world.seed() % 2 == 1;
            let child =
                end_child_without_n2(&mut world, |world| world.evict(N3, N2, at_once).unwrap());
            restart_in_turn(&mut world, restarted);
            assert_stays_ended(&mut world, child, &ExitReason::Evicted);
        }
    }
}

#[test]
fn evicted_node_brings_no_deleted_metadata_back() {
    for mut world in clusters(1, 3) {
        assert_eq!(world.write_meta(N2, "colour", Some("red"), Replicas::All), Ok(()));
        split(&mut world, &[N2], &[N1, N3]);
        assert_eq!(world.evict(N3, N2, false), Ok(()));
        assert_eq!(world.write_meta(N3, "colour", None, Replicas::All), Ok(()));
        world.run_for(secs(11 * 60));
        restart_in_turn(&mut world, &[N1, N3]);
        heal(&mut world);
        assert_read(&world, &[N1, N3], "colour", None);
    }
}

#[test]
fn unlisted_node_brings_no_child_back_to_members_that_remember_it() {
    for mut world in clusters(4, 3) {
        let child = end_child_without_n2(&mut world, |world| {
            world.set_members(N3, Some(&[N1, N3])).unwrap();
        });
        assert_stays_ended(&mut world, child, &ExitReason::NotListed);
    }
}

/// No member remembers the evicted incarnation, but the next one must still exceed it.
#[test]
fn evicted_node_joins_again_after_all_members_have_restarted() {
    for mut world in clusters(8, 3) {
        assert_eq!(world.evict(N3, N2, world.seed() % 2 == 1), Ok(()));
        world.run_for(LONG);
        restart_in_turn(&mut world, &[N1, N3]);
        world.start(N2);
        settle(&mut world);
        assert_eq!(world.status(N1, N2), Some(MemberStatus::Alive));
    }
}

/// n4 can learn of the eviction before it learns that n3 is a member.
#[test]
fn joining_node_does_not_cut_the_handover_of_an_evicted_member_short() {
    for mut world in clusters_with(8, 4, |builder| builder.absent(N4)) {
        populate(&mut world, "slow-stop", 12);
        let load = world.load(N3);
        let eviction = world.request(N1, Command::Evict { node: N3.id(), at_once: false });
        world.set_link(N3, N4, &delayed(millis(world.seed() % 4)));
        world.start(N4);
        world.run_for(secs(2));
        assert!(load == 0 || world.exited(N3).is_none(), "n3 has not waited for its children");
        assert_eq!(world.answer(eviction), Reply::Evict(Ok(())));
        settle(&mut world);
    }
}
