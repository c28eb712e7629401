//! Voter changes while children run under leases.
//!
//! Every world checks that each epoch has one voter set and that no two leases overlap, with clocks
//! at the limits of the allowed drift.

use std::assert_matches;

use ordu_core::{ChangeVotersError, NodeId, VoterChange, VoterSet, VoterStore};

use crate::leases::drift::{
    ABSTENTION, TAKEOVER, all_taken_from, leased, leased_clusters, run_until_voters_grant,
    with_clock_drift,
};
use crate::*;

const N6: Host = Host::new(6);

fn add(host: Host) -> VoterChange {
    VoterChange::Add(host.id())
}

fn remove(host: Host) -> VoterChange {
    VoterChange::Remove(host.id())
}

fn names(voter_set: &VoterSet) -> Vec<&str> {
    voter_set.nodes.iter().map(NodeId::as_str).collect()
}

/// Returns the voters that `host` reported last, if they changed since it started.
fn reported_voters(world: &World, host: Host) -> Option<&VoterSet> {
    events_of(world, host).rev().find_map(|event| {
        let Event::VotersChanged { voter_set } = event else { return None };
        Some(voter_set)
    })
}

fn reported_names(world: &World, host: Host) -> Vec<&str> {
    reported_voters(world, host).map(names).unwrap_or_default()
}

fn begin_change(
    world: &mut World,
    host: Host,
    change: VoterChange,
    within: Duration,
) -> RequestHandle {
    world.request_within(host, Command::ChangeVoters { change }, within)
}

/// Requests a change from `host`. The deadline leaves time for the wait after the previous change.
fn change_voters(
    world: &mut World,
    host: Host,
    change: VoterChange,
) -> Result<VoterSet, ChangeVotersError> {
    let request = begin_change(world, host, change, secs(20));
    let Reply::ChangeVoters(result) = world.answer(request) else { panic!("expected voters") };
    result
}

/// Starts sixty children through n6, and returns those that run there.
fn start_on_n6(world: &mut World) -> Vec<ChildId> {
    let children = start_at_once(world, vec![(N6, spec("counter")); 60]);
    let held = children_on(world, N6, &children);
    assert!(!held.is_empty());
    held
}

#[test]
fn leases_survive_replacement_of_all_voters() {
    for (mut world, children) in leased_clusters(5, 6, 3) {
        let changes = [add(N4), remove(N1), add(N5), remove(N2), add(N6), remove(N3)];
        for (done, change) in changes.into_iter().enumerate() {
            let voter_set = change_voters(&mut world, N1, change).unwrap();
            assert_eq!(voter_set.epoch, done as u64 + 2);
        }
        world.run_for(secs(12));
        for host in world.up() {
            assert_eq!(reported_names(&world, host), ["n4", "n5", "n6"], "on {host}");
        }
        assert_run_once(&world, &children);
        assert_eq!((world.leases(), count_expired_leases(&world)), ((12, 0), 0));

        // The former voters no longer count towards a majority.
        for host in [N1, N2, N3] {
            world.kill(host);
        }
        wait(&mut world, TAKEOVER, all_run(&children));
        world.run_for(secs(20));
        assert_run_once(&world, &children);
    }
}

/// A disk write takes longer than the proposer's retry interval. This delays a change but does not
/// prevent it.
#[test]
fn slow_disks_only_delay_voter_changes() {
    for (mut world, children) in leased_clusters(4, 4, 3) {
        world.set_disk_latency(millis(1_500));
        let voter_set = change_voters(&mut world, N1, add(N4)).unwrap();
        assert_eq!(names(&voter_set), ["n1", "n2", "n3", "n4"]);
        world.run_for(secs(20));
        for host in world.up() {
            let stored = world.voter_store(host).record().expect("every node has a store");
            assert_eq!(stored.voter_set, voter_set, "{host}");
        }
        assert_run_once(&world, &children);
        assert_eq!(count_expired_leases(&world), 0);
    }
}

/// The proposer crashes after some voters have accepted its change. Those voters complete it.
#[test]
fn voter_change_survives_proposer_crash() {
    for (mut world, children) in leased_clusters(10, 5, 3) {
        begin_change(&mut world, N5, add(N4), secs(10));
        wait(&mut world, secs(2), |world| {
            let records = [N1, N2, N3].map(|host| world.voter_store(host).record());
            records.iter().flatten().any(|record| record.accepted.is_some())
        });
        world.kill(N5);
        wait(&mut world, secs(30), |world| {
            world.up().iter().all(|&host| reported_names(world, host).len() == 4)
        });
        wait(&mut world, TAKEOVER, all_run(&children));
    }
}

/// The minority reports which voters did not answer. The majority changes the voters, and the
/// minority adopts the change after the partition.
#[test]
fn minority_cannot_change_voters() {
    for (mut world, children) in leased_clusters(10, 5, 3) {
        world.partition(&[N1, N4], &[N2, N3, N5]);
        world.run_for(ABSTENTION);
        let refused = change_voters(&mut world, N1, add(N4)).unwrap_err();
        let ChangeVotersError::TimedOut { silent, .. } = &refused else { panic!("{refused}") };
        assert!(silent.contains(&N2.id()) && silent.contains(&N3.id()), "{refused}");
        let voter_set = change_voters(&mut world, N2, add(N5)).unwrap();
        assert_eq!(names(&voter_set), ["n1", "n2", "n3", "n5"]);
        world.heal();
        wait(&mut world, secs(15), |world| reported_voters(world, N4) == Some(&voter_set));
        wait(&mut world, TAKEOVER, all_run(&children));
    }
}

/// An unreachable node is not added: its vote would be needed for a majority, and no lease could be
/// granted.
#[test]
fn unreachable_node_cannot_become_voter() {
    for seed in seeds(5) {
        let mut world = run_until_voters_grant(with_clock_drift(seed, 3).exclusive(1));
        world.pause(N2);
        let refused = change_voters(&mut world, N3, add(N2)).unwrap_err();
        let silent = vec![N2.id()];
        let expected = ChangeVotersError::TimedOut { silent, leases_expire_in: None };
        assert_eq!(refused, expected);
        assert_eq!(refused.to_string(), "the voters were not changed in time: no answer from n2");
        world.run_for(secs(20));
        let child = start_at_once(&mut world, vec![(N1, spec("counter"))]);
        assert_run_once(&world, &child);
        assert_eq!(world.quorum(N1).voter_set.map(|voters| voters.epoch), Some(1));
    }
}

#[test]
fn concurrent_voter_changes_both_succeed() {
    for (mut world, children) in leased_clusters(10, 5, 3) {
        let first = begin_change(&mut world, N1, add(N4), secs(30));
        let second = begin_change(&mut world, N5, add(N5), secs(30));
        for request_id in [first, second] {
            let reply = world.answer(request_id);
            assert_matches!(reply, Reply::ChangeVoters(Ok(_)));
        }
        world.run_for(secs(1));
        let voter_set = reported_voters(&world, N2).expect("n2 reports the voters");
        assert_eq!((voter_set.epoch, voter_set.nodes.len()), (3, 5));
        assert_eq!(count_expired_leases(&world), 0);
        assert_run_once(&world, &children);
    }
}

/// All nodes crash at an arbitrary point of a change. A decided change remains decided after the
/// restart.
#[test]
fn voter_decision_survives_crash_of_all_nodes() {
    let mut decided = 0;
    for seed in all_seeds(20) {
        let (mut world, _) = leased(seed, 4, 3);
        let request_id = begin_change(&mut world, N1, add(N4), secs(10));
        world.run_for(millis(seed % 20 * 2));
        decided += u32::from(world.reply(request_id).is_some());
        let hosts = [N1, N2, N3, N4];
        hosts.into_iter().for_each(|host| world.kill(host));
        hosts.into_iter().for_each(|host| world.start(host));
        world.run_for(ABSTENTION + ABSTENTION);
        let voter_set = change_voters(&mut world, N2, remove(N3)).unwrap();
        world.run_for(secs(11));
        let stored = |host| world.voter_store(host).record().map(|record| &record.voter_set);
        assert_eq!(hosts.map(stored), [Some(&voter_set); 4]);
        match names(&voter_set)[..] {
            ["n1", "n2"] => assert_eq!(voter_set.epoch, 2),
            ["n1", "n2", "n4"] => assert_eq!(voter_set.epoch, 3),
            ref other => panic!("unexpected voters {other:?}"),
        }
    }
    assert!(0 < decided, "no change was decided before the crash");
}

/// The voters are replaced as fast as possible while an isolated node holds leases of the first
/// voters. The new voters grant these leases only after they have expired.
#[test]
fn old_leases_expire_before_new_voters_grant() {
    for seed in seeds(5) {
        let mut world = run_until_voters_grant(with_clock_drift(seed, 6).exclusive(3));
        // One voter grants no lease to the holder.
        world.cut_link(N3, N6);
        world.run_for(ABSTENTION);
        let held = start_on_n6(&mut world);
        isolate(&mut world, N6);
        for change in [add(N4), remove(N1), add(N5), remove(N2)] {
            change_voters(&mut world, N3, change).unwrap();
        }
        wait(&mut world, TAKEOVER, all_taken_from(N6, &held));
    }
}

/// A new voter learns the existing claims and grants them to no other node.
#[test]
fn new_voter_respects_existing_claims() {
    for seed in seeds(5) {
        let mut world = run_until_voters_grant(with_clock_drift(seed, 6).exclusive(3));
        let held = start_on_n6(&mut world);
        for change in [add(N4), remove(N1)] {
            change_voters(&mut world, N3, change).unwrap();
        }
        // From here on, a majority for the holder needs the new voter.
        world.cut_link(N2, N6);
        world.run_for(secs(10));
        assert_eq!(homes(&world, &held), [N6].into());
        isolate(&mut world, N6);
        // The other old voter stops, too. Two of three voters remain.
        world.kill(N3);
        assert!(millis(3_500) < wait(&mut world, 3 * TAKEOVER, all_taken_from(N6, &held)));
    }
}

/// A change needs voters with stores. The error lists the voters without one.
#[test]
fn voters_without_store_reject_changes() {
    for seed in seeds(5) {
        let builder = with_clock_drift(seed, 4).exclusive(3).configure(|host, config| {
            if host == N1 || host == N2 {
                config.voter_store = VoterStore::Absent;
            }
        });
        let mut world = run_until_voters_grant(builder);
        let refused = change_voters(&mut world, N4, add(N4)).unwrap_err();
        let nodes = vec![N1.id(), N2.id()];
        assert_eq!(refused, ChangeVotersError::NoStore { nodes });
        let text = "too many voters have no voter storage; configure it on these nodes: n1, n2";
        assert_eq!(refused.to_string(), text);
        let unknown = change_voters(&mut world, N4, add(N6));
        assert_eq!(unknown, Err(ChangeVotersError::Unknown { node: N6.id() }));
    }
}

/// A node was stopped while the voters changed. It joins again with its old configuration, and also
/// with one that lists the new voters.
#[test]
fn nodes_join_with_old_or_new_voters() {
    for (mut world, children) in leased_clusters(5, 6, 3) {
        world.kill(N5);
        world.kill(N6);
        change_voters(&mut world, N1, add(N4)).unwrap();
        world.start(N5);
        world.reconfigure(N6, |config| {
            let voters = config.voters.as_mut().expect("voters are configured");
            voters.epoch = 2;
            voters.nodes.insert(N4.id());
        });
        world.start(N6);
        wait(&mut world, secs(15), |world| reported_names(world, N5) == ["n1", "n2", "n3", "n4"]);
        wait(&mut world, secs(5), World::all_know_each_other);
        wait(&mut world, TAKEOVER, all_run(&children));

        // The node with the new configuration follows the next change, too.
        change_voters(&mut world, N6, add(N5)).unwrap();
        assert_run_once(&world, &children);
    }
}

/// A lease holder misses a voter change. The voters report it in their next answers.
#[test]
fn voters_inform_holder_of_missed_change() {
    for (mut world, children) in leased_clusters(5, 5, 3) {
        world.cut_link(N1, N5);
        change_voters(&mut world, N1, add(N4)).unwrap();
        world.run_for(secs(20));
        assert_eq!(reported_voters(&world, N5).map(|voter_set| voter_set.epoch), Some(2));
        assert_run_once(&world, &children);
        assert_eq!(count_expired_leases(&world), 0);
    }
}
