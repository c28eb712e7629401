//! Failure detection: which members are marked as down and when, and which members must stay up.

use super::*;
use crate::testing::network::Signal;

#[test]
fn silent_node_is_suspect_then_down() {
    for mut cluster in clusters(50, 4) {
        let stopped = cluster.member_id(4);
        let at = cluster.now;

        // n4 loses power, so it falls silent and does not refuse connections.
        cluster.unplug(4);
        cluster.run_for(TIMEOUT / 2 + ms(20));
        for number in 1..=3 {
            assert_eq!(cluster.status(number, 4), Some(MemberStatus::Suspect));
            assert!(cluster.sees(number, &stopped), "suspect members are visible");
        }
        cluster.run_for(TIMEOUT);
        assert_eq!(cluster.downs(&stopped).len(), 3, "once on each node");
        for number in 1..=3 {
            let took = cluster.down_at(number, &stopped).since(at);
            assert!(took.abs_diff(TIMEOUT) <= HEARTBEAT, "n{number} took {took:?}");
            assert!(!cluster.sees(number, &stopped));
        }
    }
}

#[test]
fn one_broken_link_takes_no_member_down() {
    for mut cluster in clusters(30, 3) {
        cluster.cut_link(1, 2);
        cluster.run_for(ms(60_000));
        assert_eq!(cluster.all_downs(), [], "n3 relays the heartbeats of both");
        assert_eq!(cluster.events(|event| matches!(event, Event::MemberSuspect { .. })), 0);

        // n3 knows that n1 has lost its session with n2.
        let table = cluster.of(3).table();
        let two = cluster.member_id(2);
        assert!(table.may_mention(&cluster.member_id(1), &two));
        assert_eq!([1, 2].map(|number| table.reaches(&id(number), &two)), [false, true]);
    }
}

#[test]
fn dead_nodes_cannot_keep_each_other_up() {
    for mut cluster in clusters(30, 4) {
        let three = cluster.member_id(3);
        let four = cluster.member_id(4);
        let at = cluster.now;

        // n1 and n2 keep relaying the last heartbeats of the dead nodes.
        cluster.unplug(3);
        cluster.unplug(4);
        cluster.run_for(TIMEOUT + HEARTBEAT);
        for dead in [&three, &four] {
            assert_eq!(cluster.downs(dead).iter().filter(|(_, node)| *node <= 2).count(), 2);
        }
        cluster.run_for(ms(60_000));
        assert!(!cluster.sees(1, &three));
        let silence = cluster.of(1).table().silence(&three, cluster.now).unwrap();
        assert!(silence.abs_diff(cluster.now.since(at)) <= HEARTBEAT, "{silence:?}");
    }
}

#[test]
fn killed_node_goes_down_quickly() {
    for (seed, count) in (0..60).zip([2, 3, 5, 8].into_iter().cycle()) {
        let mut cluster = TestCluster::converged(seed, count);
        let stopped = cluster.member_id(count);
        let at = cluster.now;
        cluster.kill(count);
        cluster.run_for(ms(150));

        let downs = cluster.downs(&stopped);
        assert_eq!(downs.len(), count - 1, "{downs:?}");
        assert!(downs.iter().all(|(down_at, _)| at + ms(50) <= *down_at), "{downs:?}");
        assert!(cluster.of(1).may_take_over(cluster.now), "a refusal proves the failure");
    }
}

#[test]
fn nodes_killed_together_go_down_quickly() {
    for mut cluster in clusters(30, 5) {
        let stopped = [cluster.member_id(4), cluster.member_id(5)];
        cluster.kill(4);
        cluster.kill(5);
        cluster.run_for(ms(150));
        assert_eq!(stopped.map(|member_id| cluster.downs(&member_id).len()), [3, 3]);
    }
}

#[test]
fn refused_member_stays_up_while_another_reaches_it() {
    for mut cluster in clusters(30, 4) {
        // A firewall refuses connections from n1 and n2 to n3, but n4 still hears n3.
        (1..=2).for_each(|number| cluster.cut_link(number, 3));
        (1..=2).for_each(|number| cluster.disconnect(number, 3));
        cluster.run_for(ms(20));
        (1..=2).for_each(|number| cluster.signal(number, Signal::Refused(address(3))));
        cluster.run_for(ms(10_000));
        assert_eq!(cluster.all_downs(), []);

        // n2 dies. n3 must stay up, because n4 still reports a session with it.
        cluster.kill(2);
        cluster.run_for(ms(10_000));
        assert_eq!([2, 3].map(|number| cluster.downs(&cluster.member_id(number)).len()), [3, 0]);
    }
}

#[test]
fn resumed_node_takes_no_member_down() {
    for (mut cluster, frozen_ms) in clusters(60, 4).zip([800, 2_000, 5_000, 30_000].repeat(15)) {
        let cold = cluster.member_id(4);
        cluster.freeze(4);
        cluster.run_for(ms(frozen_ms));
        cluster.resume(4);
        cluster.run_for(ms(5_000));

        assert!(cluster.all_downs().iter().all(|(_, node, _)| *node != 4), "{frozen_ms} ms");
        assert!((1..=3).all(|number| cluster.sees(number, &cold)), "n4 is up again");
        assert_eq!(cluster.live(4).len(), 4);
    }
}

/// Runs one node from `from` to `to` without messages. Returns the times of its `Down` outputs.
fn downs_alone(membership: &mut Membership, from: Time, to: Time) -> Vec<Time> {
    let mut at = from;
    let mut downs = Vec::new();
    while at <= to {
        membership.at(at).handle_tick();
        let is_down = |output: &MembershipOutput| matches!(output, MembershipOutput::Down { .. });
        downs.extend(membership.take_outputs().into_iter().filter(is_down).map(|_| at));
        at = membership.poll_timeout().unwrap();
    }
    downs
}

/// The node hears no peer, so its timeout stays as long as the pause has made it. The silence
/// before a short pause still counts.
#[test]
fn own_pause_does_not_count_as_silence() {
    for (silent_ms, stopped_ms, least_ms, most_ms) in
        [(300, 10_000, 8_999, 9_000), (2_300, 10_000, 8_999, 9_000), (2_300, 700, 1_500, 4_000)]
    {
        let mut cluster = TestCluster::converged(9, 3);
        let start = cluster.now;
        let membership = cluster.of_mut(1);
        let resume = start + ms(silent_ms + 500 + stopped_ms);
        let early = resume + ms(least_ms);
        let late = resume + ms(most_ms);
        let periods = [(start, start + ms(silent_ms)), (resume, early), (early, late)];
        let downs = periods.map(|(from, to)| downs_alone(membership, from, to).len());
        assert_eq!(downs, [0, 0, 2], "{silent_ms} ms, then {stopped_ms} ms");
    }
}

#[test]
fn resumed_node_waits_before_it_trusts_a_refusal() {
    for mut cluster in clusters(20, 3) {
        cluster.kill(3);
        cluster.run_for(ms(40));
        assert_eq!(cluster.all_downs(), []);

        // n3 has refused a connection of n1, which pauses before it can mark n3 as down.
        let resume = cluster.now + ms(10_000);
        let downs = downs_alone(&mut cluster[1].membership, resume, resume + HEARTBEAT);
        assert_eq!(downs, [resume + HEARTBEAT]);
    }
}

#[test]
fn delayed_heartbeat_does_not_keep_a_member_up() {
    for mut cluster in clusters(20, 3) {
        let three = cluster.member_id(3);
        let count = cluster.of(3).heartbeat;
        let at = cluster.now;
        cluster.unplug(3);
        cluster.run_for(ms(2_400));

        // A heartbeat of n3 arrives late through n2, with a counter that n1 does not know yet.
        cluster.forge(1, 2, relayed(&three, count + 1, 2_200, LinkStatus::Closed));
        assert!(cluster.sees(1, &cluster.member_id(2)));
        cluster.run_for(ms(1_100));
        assert!(cluster.down_at(1, &three) <= at + TIMEOUT + HEARTBEAT);
    }
}

/// No member is marked as down after a short disconnection.
///
/// Covers B141 in `tests/BEHAVIOURS.md`.
#[test]
fn flapping_link_takes_no_member_down() {
    for mut cluster in clusters(30, 3) {
        for _ in 0..20 {
            cluster.unplug(3);
            cluster.isolate(3);
            cluster.run_for(ms(800));
            cluster.heal();
            cluster.run_for(ms(2_500));
        }
        assert_eq!(cluster.all_downs(), []);
        assert_eq!(cluster.live(1).len(), 3);
    }
}

/// n3 returns with new entries. Without a link to n1, it returns through n2, and the outdated copy
/// on n2 must not make it visible on n1.
#[test]
fn returning_member_is_hidden_until_its_journal_arrives() {
    for (seeds, is_relayed, arrival_ms) in [(30, false, 1_100), (20, true, 3_000)] {
        for mut cluster in clusters(seeds, 3) {
            let back = cluster.member_id(3);
            let up = MembershipOutput::Up { member_id: back.clone() };
            cluster.unplug(3);
            cluster.run_for(TIMEOUT + HEARTBEAT);
            assert!(!cluster.sees(1, &back));

            // The peers receive the heartbeats of n3, and then only a part of its journal.
            cluster.write(3, 5);
            cluster.hold_rows(true);
            cluster.heal();
            if is_relayed {
                cluster.cut_link(1, 3);
            }
            cluster.run_for(ms(4_000));
            for number in [1, 2] {
                cluster.of_mut(number).handle_closed(&back, 5);
                cluster.drain(number);
                assert_eq!(cluster.status(number, 3), Some(MemberStatus::Down));
                assert_eq!((cluster.count(number, &up), cluster.sees(number, &back)), (0, false));
            }

            cluster.hold_rows(false);
            cluster.run_for(ms(arrival_ms));
            for number in [1, 2] {
                assert_eq!((cluster.count(number, &up), cluster.sees(number, &back)), (1, true));
            }
        }
    }
}

#[test]
fn unchanged_member_returns_with_its_first_heartbeat() {
    for mut cluster in clusters(30, 3) {
        cluster.unplug(3);
        cluster.disconnect(1, 3);
        cluster.run_for(TIMEOUT + HEARTBEAT);
        cluster.heal();
        let end = cluster.now + ms(5_000);
        while cluster.of(1).peers().count() < 2 {
            cluster.run_for(ms(1));
            assert!(cluster.now < end);
        }
        cluster.run_for(ms(20));
        assert!(cluster.sees(1, &cluster.member_id(3)));
    }
}

#[test]
fn message_loss_takes_no_member_down() {
    for mut cluster in clusters(ordu_fixtures::cases(5).into(), 5) {
        cluster.loss_percent = 10;
        cluster.run_for(ms(20 * 60_000));
        assert_eq!(cluster.all_downs(), []);
    }
}

#[test]
fn slow_node_extends_its_own_timeouts() {
    let mut cluster = TestCluster::converged(3, 3);
    cluster[3].timer_delay = ms(450);
    cluster.run_for(ms(20_000));
    assert_eq!(cluster.all_downs(), [], "late heartbeats count");

    // The slow node detects a failure later than the other one, but within three failure timeouts.
    let stopped = cluster.member_id(2);
    let at = cluster.now;
    cluster.unplug(2);
    cluster.run_for(ms(12_000));
    let [fast, slow] = [1, 3].map(|number| cluster.down_at(number, &stopped).since(at));
    assert!(fast <= TIMEOUT + HEARTBEAT);
    assert!(TIMEOUT * 2 < slow && slow <= TIMEOUT * 3 + HEARTBEAT * 2, "{slow:?}");

    // When the timers of n3 fire on time again, its timeouts return to normal.
    cluster[3].timer_delay = Duration::ZERO;
    cluster.run_for(ms(6_000));
    cluster.unplug(1);
    cluster.run_for(TIMEOUT + HEARTBEAT);
    assert_eq!(cluster.status(3, 1), Some(MemberStatus::Down));
}

#[test]
fn takeover_is_delayed_after_most_members_go_down() {
    let may_take_over = |cluster: &TestCluster| {
        [1, 2, 3, 4, 5].map(|number| cluster.of(number).may_take_over(cluster.now))
    };
    for mut cluster in clusters(30, 5) {
        for far in [3, 4, 5] {
            cluster.cut_link(1, far);
            cluster.cut_link(2, far);
        }
        let at = cluster.now;
        while cluster.all_downs().len() < 12 {
            cluster.run_for(ms(50));
            assert!(cluster.now < at + TIMEOUT + HEARTBEAT);
        }
        assert_eq!(may_take_over(&cluster), [false, false, true, true, true]);
        cluster.run_for(TIMEOUT * 2 + HEARTBEAT + ms(100) - cluster.now.since(at));
        assert_eq!(may_take_over(&cluster), [true; 5]);
    }
}

/// The caller wakes up at the exact end of the delay.
#[test]
fn takeover_delay_sets_a_timer() {
    let mut cluster = TestCluster::converged(1, 3);
    cluster.unplug(1);
    cluster.run_for(TIMEOUT + HEARTBEAT);
    let mut at = cluster.now;
    let membership = cluster.of_mut(1);
    assert!(!membership.may_take_over(at));
    while !membership.may_take_over(at) {
        at = membership.fire();
    }
    assert!(!membership.may_take_over(at.saturating_sub(Duration::from_micros(1))));
}

#[test]
fn only_a_higher_counter_ends_the_silence() {
    let mut cluster = TestCluster::converged(4, 2);
    let peer = cluster.member_id(2);
    let heartbeat = cluster.of(2).heartbeat;
    let before = cluster.of(1).table().silence(&peer, cluster.now).unwrap();
    let now = cluster.now + ms(10);
    let membership = cluster.of_mut(1);
    for (counter, silence) in [(heartbeat, before + ms(10)), (heartbeat + 1, ms(0))] {
        let _ = membership.at(now).handle_sender(peer.node(), peer.incarnation(), counter);
        assert_eq!(membership.table().silence(&peer, now), Some(silence));
    }
}
