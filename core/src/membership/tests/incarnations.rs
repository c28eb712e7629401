//! Tests the incarnations of one node: restarts, rivals (other processes with the same node id),
//! and how long other members remember an incarnation.

use core::assert_matches;

use super::*;
use crate::wire::entry::EvictionEntry;
use crate::wire::message::Excluded;

/// A restarted node has a new incarnation, which replaces the old one at once.
///
/// Covers B140 in `tests/BEHAVIOURS.md`.
#[test]
fn restart_retires_the_old_incarnation_at_once() {
    for mut cluster in clusters(50, 3) {
        let old = cluster.member_id(3);
        let last_heartbeat = Message::Heartbeat(cluster.of(3).table_heartbeat());
        cluster.kill(3);
        cluster.start(3, &[1], 0);

        // The new process listens at the same address, so the old one and its children have ended.
        cluster.run_for(ms(1_000));
        assert!(cluster.of(3).is_joined() && cluster.of(3).may_place(cluster.now));

        cluster.run_for(ms(1_500));
        let new = cluster.member_id(3);
        assert!(old.incarnation().counter < new.incarnation().counter);
        let retired = MembershipOutput::Retired { member_id: old.clone() };
        for number in 1..=2 {
            assert_eq!(cluster.count(number, &retired), 1);
            assert!(cluster.sees(number, &new) && !cluster.sees(number, &old));
            assert_eq!(cluster.of(number).table().current(&id(3)), Some(&new));
            assert_eq!(cluster.live(number).len(), 3);
        }

        // A delayed heartbeat of the old incarnation changes nothing.
        let view = |cluster: &TestCluster| {
            let table = cluster.of(1).table();
            let silences = [&old, &new].map(|member_id| table.silence(member_id, cluster.now));
            (silences, Vec::from_iter(table.members().map(|(_, view)| view)))
        };
        let before = view(&cluster);
        cluster.replay(1, &old, 1_000_000, last_heartbeat);
        assert_eq!(view(&cluster), before);
        cluster.run_for(ms(10_000));
        assert!(cluster.sees(1, &new) && !cluster.sees(1, &old));
    }
}

#[test]
fn departed_member_does_not_return() {
    for mut cluster in clusters(30, 3) {
        let stopped = cluster.member_id(3);
        cluster.publish_entry(3, MemberPhase::Leaving, Role::Worker);
        assert_eq!(cluster.live(3), [1, 2].map(id), "it gets no more children");
        cluster.run_for(ms(1_500));
        for number in 1..=3 {
            assert_eq!(cluster.status(number, 3), Some(MemberStatus::Leaving));
            assert_eq!(cluster.live(number), [1, 2].map(id));
            assert!(cluster.sees(number, &stopped), "its processes still run");
        }

        // The node leaves, and its last heartbeat arrives late.
        cluster.publish_entry(3, MemberPhase::Left, Role::Worker);
        cluster.run_for(ms(1_500));
        let late = Message::Heartbeat(cluster.of(3).table_heartbeat());
        cluster.kill(3);
        cluster.run_for(ms(100));
        cluster.replay(1, &stopped, u64::MAX / 4, late);
        cluster.run_for(ms(5_000));
        let hang_up = MembershipOutput::Emit(Output::HangUp { address: address(3) });
        for number in 1..=2 {
            assert_eq!((cluster.status(number, 3), cluster.sees(number, &stopped)), (None, false));
            assert_eq!(cluster.count(number, &hang_up), 1);
        }
        assert_eq!(cluster.downs(&stopped), [], "a member that left is not down");

        // A new node can use the id of the departed one.
        cluster.start(3, &[1], 0);
        cluster.run_for(ms(2_000));
        assert_eq!(cluster.live(1).len(), 3);
    }
}

fn rival() -> MemberId {
    member(3, 9)
}

impl TestCluster {
    /// Returns a cluster in which n3 has just learned of [`rival`].
    fn with_rival(silence: Duration) -> Self {
        let mut cluster = Self::converged(1, 3);
        let is_kept = cluster.of_mut(3).handle_known_incarnation(&rival(), silence);
        assert!(!is_kept, "the rival may still be alive");
        cluster.drain(3);
        cluster
    }

    /// Lets n1 relay heartbeats of the rival to n3, each with the pause before it, its counter and
    /// its age. n3 must be a member before each of them.
    fn relay_rival(&mut self, heartbeats: &[(u64, u64, u64)]) {
        let one = self.member_id(1);
        for (count, &(pause_ms, counter, age_ms)) in (50..).zip(heartbeats) {
            self.run_for(ms(pause_ms));
            assert!(self.of(3).is_joined(), "before the counter {counter}");
            self.replay(3, &one, count, relayed(&rival(), counter, age_ms, LinkStatus::Open));
        }
    }

    /// Checks that n3 outlives the rival, and exceeds its counter within `duration`.
    fn assert_exceeds_rival(&mut self, duration: Duration) {
        self.run_for(duration);
        assert!((1..=3).all(|number| self.of(number).is_joined()));
        assert_eq!(self.member_id(3).incarnation().counter, 10);
    }
}

#[test]
fn node_exceeds_a_higher_incarnation_that_has_stopped() {
    let mut cluster = TestCluster::with_rival(ms(60_000));
    let was = cluster.member_id(3);
    cluster.assert_exceeds_rival(ms(3_000));

    let is = cluster.member_id(3);
    assert!((1..=2).all(|number| cluster.sees(number, &is) && !cluster.sees(number, &was)));
    let joined = MembershipOutput::Joined { member_id: is, stamp_floor: Stamp::default() };
    assert_eq!(cluster.count(3, &joined), 1);
    let is_kept = cluster.of_mut(3).handle_known_incarnation(&rival(), ms(60_000));
    assert!(is_kept, "the journal of the rival is kept");
}

#[test]
fn higher_incarnation_that_is_alive_stops_the_node() {
    let mut cluster = TestCluster::with_rival(ms(100));
    // The first heartbeat dates from before n3 learned of the rival, and the second may be delayed.
    let mut heartbeats = vec![(1_000, 7, 1_100), (0, 8, 40)];
    heartbeats.extend((9..14).map(|counter| (500, counter, 40)));
    cluster.relay_rival(&heartbeats);
    assert!(!cluster.of(3).is_joined());
    let superseded = ExitReason::Superseded { by: rival().incarnation() };
    assert_eq!(cluster.count(3, &MembershipOutput::Exit(superseded)), 1);
}

/// n1 reports no heartbeat of the rival, then two that were sent before n3 knew of it, and then one
/// with a counter that has jumped. They seem recent, because an age omits the time in transit.
#[test]
fn late_report_does_not_prove_a_rival_alive() {
    let mut cluster = TestCluster::with_rival(ms(0));
    cluster.relay_rival(&[(2_040, 0, 2_039), (900, 8, 2_930), (100, 9, 3_030), (0, 30, 200)]);
    cluster.assert_exceeds_rival(ms(3_500));
}

#[test]
fn delayed_heartbeats_do_not_prove_a_rival_alive() {
    let mut cluster = TestCluster::with_rival(ms(0));
    cluster.relay_rival(&[40, 31, 60, 7, 59, 80, 100, 22, 99].map(|counter| (1_000, counter, 0)));
    cluster.assert_exceeds_rival(ms(3_500));
}

#[test]
fn invented_incarnations_rarely_replace_a_node() {
    let mut cluster = TestCluster::converged(1, 2);
    for _ in 0..600 {
        let invented = member(2, cluster.member_id(2).incarnation().counter + 1);
        cluster.of_mut(2).handle_known_incarnation(&invented, ms(60_000));
        cluster.run_for(ms(100));
    }
    let joins =
        cluster.log.iter().filter(|(.., output)| matches!(output, MembershipOutput::Joined { .. }));
    let replaced = joins.count();
    assert!((2..7).contains(&replaced), "{replaced} new incarnations in a minute");
}

/// Reconnects `peer` to n2, and returns the greeting that `peer` sends in the new session.
fn next_greeting(peer: &mut Membership) -> Hello {
    peer.handle_disconnected(&id(2));
    peer.take_outputs();
    peer.handle_connected(&id(2));
    match peer.poll_output() {
        Some(MembershipOutput::Send { message: Message::Hello(hello), .. }) => hello,
        other => panic!("expected a greeting, not {other:?}"),
    }
}

/// n2 joins through n1 and stops at once. Its next incarnation joins through a member that does not
/// know the stopped one, and so reuses its counter.
#[test]
fn delayed_frame_of_stopped_node_does_not_stop_its_successor() {
    let mut cluster = TestCluster::converged(1, 1);
    let later = cluster.now + ms(100);
    let peer = cluster.of_mut(1);
    peer.meet(2, RULE);
    assert!(peer.at(later).handle_known_incarnation(&member(2, 1), ms(0)));

    let stopped = Incarnation { counter: 1, nonce: 3 };
    assert_matches!(peer.handle_sender(&id(2), stopped, 1), SenderStatus::Member(_));
    assert_eq!(next_greeting(peer).superseded, None);
}

/// Two running nodes have the id n2. n1 connects to the older node, then to the newer node, and
/// then to the older node again.
#[test]
fn older_of_two_nodes_with_one_id_stops() {
    let mut cluster = TestCluster::converged(1, 2);
    let older = cluster.member_id(2).incarnation();
    let later = Incarnation { counter: older.counter + 1, nonce: 1 };
    let peer = cluster.of_mut(1);
    peer.handle_disconnected(&id(2));
    peer.meet(2, RULE);
    assert_matches!(peer.handle_sender(&id(2), later, 1), SenderStatus::Member(_));
    assert!(!peer.may_take_over(peer.now), "the older one still runs its children");
    let greeting = next_greeting(peer);
    assert_eq!(greeting.superseded, Some((older, later)));

    let node = cluster.of_mut(2);
    node.handle_hello(&id(1), &Hello { superseded: Some((later, later)), ..greeting.clone() });
    assert!(node.is_joined(), "the greeting is about another incarnation");
    node.handle_hello(&id(1), &greeting);
    assert!(node.outputs.contains(&MembershipOutput::Exit(ExitReason::Superseded { by: later })));
}

/// A node forgets a member after a day of silence. A peer can reintroduce the member only by
/// reporting a silence of less than half a day.
#[test]
fn forgotten_member_is_not_learned_again() {
    let mut cluster = TestCluster::converged(1, 3);
    let stopped = cluster.member_id(3);
    let day = Duration::from_secs(24 * 60 * 60);
    let retired = MembershipOutput::Retired { member_id: stopped.clone() };
    cluster.unplug(3);
    cluster.run_for(ms(4_500));
    for number in [1, 2] {
        let end = cluster.now + day;
        let membership = cluster.of_mut(number);
        while membership.now < end {
            let at = membership.poll_timeout().unwrap().max(membership.now + HEARTBEAT);
            membership.at(at).handle_tick();
        }
        assert_eq!(membership.outputs.iter().filter(|output| **output == retired).count(), 1);
        assert_eq!(membership.table().member(&id(3)), None);
        assert!(!membership.handle_known_incarnation(&stopped, day / 2));
        assert!(membership.handle_known_incarnation(&stopped, day / 2 - ms(1)));
    }
}

/// A client is not allowed to create a cluster either.
#[test]
fn forgotten_node_takes_a_new_incarnation_although_it_may_create_no_cluster() {
    let mut cluster = TestCluster::converged(1, 2);
    let counter = cluster.member_id(2).incarnation().counter + 1;
    let forgotten = cluster.of_mut(2);
    forgotten.settings.may_create_cluster = false;
    forgotten.handle_welcome(&id(1), &Welcome { counter, ..Welcome::default() });
    forgotten.take_next_incarnation();
    assert!(counter < forgotten.table().incarnation().counter);
}

/// The client has forgotten a worker that the cluster still knows. If the client refused that
/// worker after starting over, the worker would take a new incarnation and stop all its children.
#[test]
fn client_that_starts_over_accepts_the_members_that_it_had_forgotten() {
    for mut cluster in clusters(5, 3) {
        let worker = cluster.member_id(1);
        let client = cluster.member_id(3);
        cluster.of_mut(3).settings.role = Role::Client;
        cluster.of_mut(3).settings.forget_client_after = ms(40_000);
        cluster.unplug(1);
        cluster.run_for(2 * TIMEOUT);
        cluster.with(3, |member, now| member.membership.at(now).forget_node(&id(1)));
        assert_eq!(cluster.status(3, 1), None);

        cluster.unplug(3);
        cluster.run_for(ms(21_000));
        assert_ne!(cluster.member_id(3), client, "the client has not started over");

        cluster.heal();
        cluster.run_for(ms(10_000));
        assert_eq!(cluster.member_id(1), worker);
        assert!(cluster.sees(3, &worker));
    }
}

/// That journal can contain the only copy of a child's specification.
#[test]
fn journal_of_earlier_incarnation_is_kept() {
    let mut cluster = TestCluster::converged(1, 3);
    let membership = cluster.of_mut(1);
    assert!(membership.handle_known_incarnation(&member(4, 5), ms(0)));
    assert!(membership.handle_known_incarnation(&member(4, 3), ms(0)));
    assert!(membership.outputs.contains(&MembershipOutput::Retired { member_id: member(4, 3) }));
    assert_eq!(membership.table().current(&id(4)), Some(&member(4, 5)));
}

#[test]
fn only_the_latest_incarnation_is_remembered() {
    let mut cluster = TestCluster::converged(1, 2);
    let membership = cluster.of_mut(1);
    for counter in 2..10_002 {
        membership.advance(membership.now + ms(10));
        assert!(membership.handle_known_incarnation(&member(2, counter), ms(0)));
        membership.handle_tick();
    }
    assert_eq!(membership.table().remembered().count(), 2);
    assert_eq!(membership.table().current(&id(2)), Some(&member(2, 10_001)));
    assert_eq!(membership.table_heartbeat().rows.len(), 2);
}

#[test]
fn client_is_not_counted_and_gets_no_children() {
    for mut cluster in clusters(20, 3) {
        cluster.publish_entry(3, MemberPhase::Active, Role::Client);
        cluster.publish_entry(2, MemberPhase::Active, Role::Witness);
        cluster.run_for(ms(2_500));
        for number in 1..=2 {
            let table = cluster.of(number).table();
            let client = cluster.member_id(3);
            assert_eq!(cluster.live(number), [1, 2].map(id));
            assert_eq!(table.not_forgotten().count(), 3);
            assert!(!table.counts(&client) && table.counting().all(|counted| *counted != client));
            assert_eq!(table.member(&id(3)).map(|member| member.role), Some(Role::Client));
        }
    }
}

/// A node that still copies the journals may only have missed that the peer is a member, and the
/// refusal would end the peer's handover.
#[test]
fn unknown_evicted_incarnation_is_ignored_but_only_a_ready_node_stops_it() {
    for (phase, is_stopped) in [(MemberPhase::Bootstrapping, false), (MemberPhase::Active, true)] {
        let mut cluster = TestCluster::converged(1, 1);
        cluster.publish_entry(1, phase, Role::Worker);
        let node = cluster.of_mut(1);
        let incarnation = member(2, 1).incarnation();
        node.handle_evicted(&id(2), Some(EvictionEntry { incarnation, at_once: false }));
        node.meet(2, RULE);
        assert_eq!(node.handle_sender(&id(2), incarnation, 1), SenderStatus::Stale);
        let message = Message::Excluded(Excluded::Evicted(incarnation));
        let refusal = MembershipOutput::Send { to: id(2), message };
        assert_eq!(node.outputs.contains(&refusal), is_stopped);

        let next = member(2, 2);
        assert_eq!(node.handle_sender(&id(2), next.incarnation(), 1), SenderStatus::Member(next));
    }
}
