//! How nodes join a cluster, and which peers they refuse.

use super::*;

const START: Time = Time::from_millis(5);

fn joiner(seeds: &[usize], change: impl FnOnce(&mut Config)) -> Membership {
    let mut config = Config::new(id(1), address(1));
    config.seeds = seeds.iter().copied().map(address).collect();
    change(&mut config);
    let mut membership = Membership::new(&config, RULE, Random::new(1), START);
    membership.handle_wall(WallTime::from_millis(WALL_MS));
    membership
}

fn failure(membership: &Membership) -> Option<&str> {
    membership.outputs.iter().find_map(|output| {
        let MembershipOutput::Exit(ExitReason::Refused { reason }) = output else { return None };
        Some(reason.as_str())
    })
}

#[test]
fn node_without_seeds_starts_a_cluster_at_once() {
    let mut cluster = TestCluster::starting(1, 1);
    assert_eq!(cluster.live(1), [id(1)]);
    assert_eq!(cluster.member_id(1).incarnation().counter, 1);
    cluster.run_for(ms(10_000));
    assert!(cluster.of(1).may_take_over(cluster.now), "no member has gone silent");
}

/// The node needs an incarnation to announce its departure.
#[test]
fn node_that_is_not_listed_joins_before_it_leaves() {
    let mut membership = joiner(&[], |_| ());
    membership.handle_member_list(Some([id(2)].into()));
    membership.handle_tick();
    let outputs = membership.take_outputs();
    let joined =
        outputs.iter().position(|output| matches!(output, MembershipOutput::Joined { .. }));
    let left = outputs.iter().position(|output| matches!(output, MembershipOutput::Leave(_)));
    assert!(joined.is_some() && joined < left, "{outputs:?}");
}

/// A seed that refuses may still be starting, and a silent one may be a member.
#[test]
fn node_with_seeds_waits_before_starting_a_cluster() {
    for (seed, is_silent) in (0..50).flat_map(|seed| [(seed, true), (seed, false)]) {
        let mut cluster = TestCluster::empty(seed);
        cluster.refuses = !is_silent;
        cluster.start(1, &[2], 0);
        cluster.run_for(ms(if is_silent { 59_999 } else { 2_999 }));
        assert!(!cluster.of(1).is_joined());
        cluster.run_for(ms(1));
        assert_eq!((cluster.live(1), cluster.of(1).is_alone), (vec![id(1)], true));
        let started_alone = Event::StartedAlone { seeds: vec![address(2)] };
        assert_eq!(cluster.events(|event| *event == started_alone), 1);

        cluster.heal();
        cluster.start(2, &[], 0);
        cluster.run_for(ms(3_000));
        assert_eq!((cluster.live(1), cluster.of(1).is_alone), (vec![id(1), id(2)], false));
    }
}

/// Otherwise, an entry that says "still joining" could cost a peer a quorum that it has just
/// reached.
#[test]
fn joining_node_is_not_ready_before_its_entry_arrives() {
    for mut cluster in (0..20).map(|seed| TestCluster::starting(seed, 2)) {
        while cluster.live(1).len() < 2 {
            let seen = cluster.of(1).table().seen(None);
            assert!(
                seen.iter().all(|(node, member)| *node == id(1) || *member == member.joining())
            );
            cluster.run_for(Duration::from_micros(100));
        }
        assert!(
            cluster.of(1).table().seen(None).iter().all(|(_, member)| *member != member.joining())
        );
    }
}

#[test]
fn ten_nodes_join_through_one_seed() {
    for mut cluster in (0..20).map(|seed| TestCluster::starting(seed, 10)) {
        cluster.run_for(ms(3_000));
        for number in 1..=10 {
            assert_eq!((cluster.live(number).len(), cluster.of(number).peers().count()), (10, 9));
            let views: Vec<_> = cluster.of(number).table().members().collect();
            assert!(views.iter().all(|(_, view)| view.status == MemberStatus::Alive));
            assert_eq!(views[0].1.address, Some(address(1)));
        }
        assert_eq!(cluster.all_downs(), []);
    }
}

#[test]
fn lost_greeting_is_repeated() {
    for mut cluster in (0..30).map(|seed| TestCluster::starting(seed, 2)) {
        cluster.loss_percent = 60;
        cluster.run_for(ms(2_900));
        cluster.loss_percent = 0;
        cluster.run_for(ms(2_000));
        (1..=2).for_each(|number| assert_eq!(cluster.live(number), [1, 2].map(id)));
    }
}

#[test]
fn joining_node_adopts_the_clock_of_its_peers() {
    let mut cluster = TestCluster::converged(1, 3);
    cluster.start(4, &[1], 0);
    cluster.run_for(ms(1_000));
    let start = Stamp::first_of(WallTime::from_millis(WALL_MS));
    assert!(cluster.log.iter().any(|(.., output)| {
        matches!(output, MembershipOutput::Joined { stamp_floor, .. } if start < *stamp_floor)
    }));
}

#[test]
fn clock_difference_is_reported_but_permits_a_join() {
    // Both nodes report a difference in each of the two sessions.
    for (ahead, reports) in [(400, 0), (-400, 0), (600, 4), (-3_600_000, 4)] {
        let mut cluster = TestCluster::starting(7, 1);
        cluster.start(2, &[1], ahead);
        cluster.run_for(ms(60_000));
        cluster.disconnect(1, 2);
        cluster.run_for(ms(10_000));
        assert_eq!((cluster.live(1).len(), cluster.all_downs()), (2, vec![]), "{ahead} ms");

        let is_right = |event: &Event| {
            let Event::ClockDiffers { ours, theirs, .. } = event else { return false };
            ours.as_millis().abs_diff(theirs.as_millis()).abs_diff(ahead.unsigned_abs()) <= 10
        };
        assert_eq!(cluster.events(is_right), reports, "{ahead} ms");
    }
}

#[test]
fn clock_difference_within_the_round_trip_is_ignored() {
    for (offset_ms, round_trip_ms, differs) in
        [(499, 0, false), (501, 0, true), (-499, 0, false), (-501, 0, true), (-900, 450, false)]
    {
        let mut membership = joiner(&[], |_| ());
        membership.handle_connected(&id(2));

        // The peer reads its clock when it answers. That can be at any time during the round trip.
        let theirs = (WALL_MS + round_trip_ms).saturating_add_signed(offset_ms);
        let answer = Hello { wall: WallTime::from_millis(theirs), ..greeting(RULE, Some(START)) };
        membership.at(START + ms(round_trip_ms)).handle_hello(&id(2), &answer);
        assert!(membership.is_open(&id(2)));
        let is_reported = membership.outputs.iter().any(|output| {
            matches!(output, MembershipOutput::Emit(Output::Event(Event::ClockDiffers { .. })))
        });
        assert_eq!(is_reported, differs, "{offset_ms} ms in {round_trip_ms} ms");
    }
}

#[test]
fn different_conflict_rule_or_ring_version_is_refused() {
    let other_ring = Hello { ring: Ring::VERSION + 1, ..greeting(RULE, None) };
    for (hello, part) in [
        (greeting("newest/1", None), "newest/1"),
        (other_ring, "uses ring version 2, and this node 1"),
    ] {
        let mut cluster = TestCluster::converged(3, 2);
        cluster.forge(1, 2, Message::Hello(hello));
        let is_refused = |event: &Event| {
            let Event::Incompatible { peer, reason } = event else { return false };
            *peer == id(2) && reason.contains(part)
        };
        assert_eq!((cluster.events(is_refused), cluster.of(1).peers().count()), (1, 0), "{part}");

        // The later greetings of n2 are correct.
        cluster.run_for(ms(5_000));
        assert_eq!(cluster.live(1), [1, 2].map(id));
    }
}

#[test]
fn messages_before_the_greeting_are_ignored() {
    let mut membership = joiner(&[], |_| ());
    membership.handle_connected(&id(2));
    // n3 does not even have a session.
    for sender in [member(2, 1), member(3, 1)] {
        let status = membership.handle_sender(sender.node(), sender.incarnation(), 1);
        assert_eq!(status, SenderStatus::Unverified);
        assert_eq!(membership.table().current(sender.node()), None);
    }
}

#[test]
fn start_fails_with_the_reason_of_the_seed() {
    let mut membership = joiner(&[2], |_| ());
    membership.handle_rejected(&address(2), "the secrets differ");
    assert_eq!(failure(&membership), Some("n2: the secrets differ"));
    assert_eq!(membership.poll_timeout(), None, "the node has stopped");
}

#[test]
fn start_fails_if_the_only_peer_refuses() {
    let mut membership = joiner(&[2, 3], |_| ());
    membership.meet(2, "newest/1");
    membership.handle_disconnected(&id(2));
    while failure(&membership).is_none() {
        membership.fire();
    }
    assert_eq!(membership.now, START + TIMEOUT, "the other seed had time to answer");
    let reason = failure(&membership).unwrap();
    assert!(reason.contains("newest/1") && reason.contains(RULE), "{reason}");
}

#[test]
fn one_welcome_outweighs_a_refusal() {
    let mut membership = joiner(&[2, 3], |_| ());
    membership.handle_rejected(&address(2), "it belongs to another cluster");
    membership.meet(3, RULE);
    membership.handle_welcome(&id(3), &Welcome::default());
    assert!(membership.is_joined() && !membership.is_alone());
}

/// An older node with the same id needs time to stop its children. If it had the same address, it
/// has stopped already, because only one process can listen there.
#[test]
fn node_waits_for_older_one_at_another_address() {
    for (older, may_place) in [(1, true), (9, false)] {
        let mut membership = joiner(&[2], |_| ());
        membership.meet(2, RULE);
        let members = vec![(id(1), address(older))];
        let welcome = Welcome { counter: 3, members, replaces: true, ..Welcome::default() };
        membership.handle_welcome(&id(2), &welcome);
        assert_eq!((membership.is_joined(), membership.may_place(START)), (true, may_place));
    }
}

/// After each short session, the redial delay doubles, up to one heartbeat interval. After a long
/// session, the delay is short again.
#[test]
fn redial_delay_grows_with_repeated_disconnects() {
    let mut cluster = TestCluster::converged(1, 2);
    cluster.run_for(ms(60_000));
    let dial = MembershipOutput::Emit(Output::Dial { address: address(2) });
    let node = cluster.of_mut(1);
    node.advance(node.poll_timeout().unwrap());
    let pauses = [1, 1, 1, 1, 1, 1, 1, 1, 600].map(|lived_ms| {
        let lost = node.now + ms(lived_ms);
        node.at(lost).handle_disconnected(&id(2));
        node.take_outputs();
        while !node.take_outputs().contains(&dial) {
            node.fire();
        }
        node.handle_connected(&id(2));
        node.now.since(lost).as_millis()
    });
    for (pause, longest) in pauses.iter().zip([10, 20, 40, 80, 160, 320, 500, 500, 10]) {
        assert!((longest / 2..=longest).contains(pause), "{pauses:?}");
    }
}
