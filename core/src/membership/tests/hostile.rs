//! Byzantine and malformed messages do no harm.

use super::*;
use crate::types::limits::MEMBERS_MAX;

/// The simulator also checks that no node ever sees itself as down.
#[test]
fn impossible_counter_does_not_silence_a_node() {
    for mut cluster in clusters(20, 3) {
        let one = cluster.member_id(1);
        let three = cluster.member_id(3);
        for count in 1_000..1_005 {
            cluster.replay(2, &one, count, relayed(&three, u64::MAX, 0, LinkStatus::Open));
            cluster.replay(3, &one, count, relayed(&three, u64::MAX, 0, LinkStatus::Open));
        }
        let rows = cluster.of(2).table_heartbeat().rows;
        assert!(rows.iter().any(|row| row.member_id == three.key() && row.counter < 1_000));
        // n2 and n3 now overestimate the counter of the sender. n1 learns the inflated value from
        // their heartbeats, and raises its own counter to match.
        cluster.run_for(ms(10_000));
        assert_eq!(cluster.all_downs(), []);
        assert!(cluster.of(3).heartbeat < 1_000);
    }
}

#[test]
fn node_exceeds_its_forged_counter() {
    for mut cluster in clusters(20, 3) {
        let three = cluster.member_id(3);
        let forged = (1 << 32) - 1_000;
        cluster.forge(2, 1, relayed(&three, forged, 0, LinkStatus::Open));

        // The next heartbeat of n2 carries the forged counter to n3.
        cluster.run_for(ms(1_100));
        assert!(forged < cluster.of(3).heartbeat);
        cluster.run_for(ms(10_000));
        assert_eq!(cluster.all_downs(), []);
    }
}

#[test]
fn impossible_incarnation_is_refused() {
    let mut cluster = TestCluster::converged(1, 3);
    let forged = member(3, u64::MAX);
    let membership = cluster.of_mut(1);
    assert!(!membership.handle_known_incarnation(&forged, ms(0)));
    assert_eq!(membership.handle_sender(&id(3), forged.incarnation(), 1), SenderStatus::Stale);
    assert_eq!(membership.handle_sender(&id(3), forged.incarnation(), 2), SenderStatus::Stale);
    assert!(!membership.handle_known_incarnation(&member(1, u64::MAX), ms(0)));
    assert!(cluster.sees(1, &cluster.member_id(3)));
    cluster.drain(1);
    assert_eq!(cluster.events(|event| matches!(event, Event::Refused { .. })), 1, "reported once");
    cluster.run_for(ms(5_000));
    assert_eq!(cluster.live(1).len(), 3);
}

#[test]
fn shared_address_takes_no_member_down() {
    for mut cluster in clusters(20, 3) {
        cluster.kill(3);
        cluster.run_for(ms(200));
        cluster.start(4, &[1], 0);
        cluster.run_for(ms(2_000));
        assert_eq!(cluster.live(1), [1, 2, 4].map(id));

        // The new node announces the address of the dead one.
        let four = cluster.member_id(4);
        for number in 1..=2 {
            cluster.of_mut(number).handle_member(&four, Some(MemberEntry::of_worker(address(3))));
            cluster.of_mut(number).handle_refused(&address(3));
        }
        cluster.run_for(ms(10_000));
        assert_eq!(cluster.downs(&four), [], "its session is up");
        assert!(!cluster.sees(1, &cluster.member_id(3)));
    }
}

#[test]
fn missing_member_entry_delays_placement_by_the_timeout() {
    let mut cluster = TestCluster::converged(1, 2);
    cluster.start(3, &[1], 0);
    cluster.hold_rows(true);
    cluster.run_for(ms(1_000));
    assert!(!cluster.of(1).is_informed(cluster.now), "its journal may contain children");
    cluster.run_for(ms(2_500));
    assert!(cluster.of(1).is_informed(cluster.now));
}

#[test]
fn invented_members_are_bounded_and_do_not_prevent_a_join() {
    let mut cluster = TestCluster::converged(1, 2);
    let membership = cluster.of_mut(1);
    let count = MEMBERS_MAX + ordu_fixtures::cases(4_000) as usize;
    let invented = (10..10 + count).map(|number| member(number, 1));
    let admitted = invented.filter(|ghost| membership.handle_known_incarnation(ghost, ms(0)));
    assert_eq!(admitted.count(), MEMBERS_MAX - 2);
    assert_eq!(membership.table().members().count(), MEMBERS_MAX);

    membership.meet(3, RULE);
    let status = membership.handle_sender(&id(3), member(3, 1).incarnation(), 1);
    assert_eq!(status, SenderStatus::Member(member(3, 1)));
    assert!(membership.table().current(&id(2)).is_some(), "members with a session stay");
}

#[test]
fn departed_nodes_do_not_displace_members() {
    let mut cluster = TestCluster::converged(1, 2);
    let now = cluster.now;
    let other = cluster.member_id(2);
    let membership = cluster.of_mut(1);
    for number in 0..MEMBERS_MAX + 200 {
        let stopped = member(10 + number, 1);
        membership.at(now + ms(number as u64)).handle_connected(stopped.node());
        assert!(membership.handle_known_incarnation(&stopped, ms(0)), "{number}");
        membership.handle_disconnected(stopped.node());
        if number % 2 == 0 {
            membership.retire(stopped.key());
        }
    }
    assert!(membership.table().is_visible(&other));
    assert!(membership.peers.iter().count() <= MEMBERS_MAX);
}

/// The node would never mark a member with `Incarnation::NONE` as down. By inventing such members,
/// a faulty peer could exhaust the node's room for journals.
#[test]
fn incarnation_that_never_joined_is_refused() {
    let ghost = MemberId::new(id(9), Incarnation::NONE);
    assert!(!TestCluster::converged(1, 2).of_mut(1).handle_known_incarnation(&ghost, ms(0)));
}

#[test]
fn impossible_counter_in_a_welcome_is_ignored() {
    let mut cluster = TestCluster::converged(2, 2);
    cluster.start(3, &[1], 0);
    while cluster.of(3).peers().count() == 0 {
        cluster.run_for(ms(1));
    }
    let one = cluster.member_id(1);
    let members = vec![(id(9), address(9))];
    let forged = Welcome { counter: u64::MAX, members, ..Welcome::default() };
    cluster.replay(3, &one, 1, Message::Welcome(forged));
    cluster.run_for(ms(3_000));
    assert_eq!(cluster.member_id(3).incarnation().counter, 1);
    assert_eq!(cluster.live(1), [1, 2, 3].map(id));
    assert!(cluster.sees(2, &cluster.member_id(3)));
}

/// An honest peer can demand several new incarnations, but each ends all processes of the node.
#[test]
fn demands_for_new_incarnations_are_met_ever_more_slowly() {
    let mut cluster = TestCluster::converged(1, 2);
    let mut counters = Vec::new();
    for _ in 0..25 {
        let counter = cluster.member_id(1).incarnation().counter + 1;
        cluster.of_mut(1).handle_welcome(&id(2), &Welcome { counter, ..Welcome::default() });
        cluster.drain(1);
        counters.push(cluster.member_id(1).incarnation().counter);
        cluster.run_for(ms(1_000));
    }
    // The failure timeout is 3 s.
    let changes = (1..counters.len()).filter(|second| counters[second - 1] < counters[*second]);
    assert_eq!((counters[0], Vec::from_iter(changes)), (3, vec![3, 9, 21]));
    assert_eq!(cluster.events(|event| matches!(event, Event::Refused { .. })), 0);
}
