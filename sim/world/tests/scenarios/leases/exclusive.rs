//! Children under leases: at most one process of each child runs at a time, regardless of the
//! network.
//!
//! Every world checks all starts and renewals against true time. The tests themselves check that
//! children run, when, and where.

mod assumptions;

use ordu_core::limits::REFUSALS_MAX;
use ordu_core::placement::Placement;
use ordu_core::{LeaveError, NodeId, Time};
use ordu_sim::Topology;
use ordu_world::Run;

use crate::leases::drift::{
    ABSTENTION, LEASE, TAKEOVER, all_taken_from, leased, leased_clusters, run_until_voters_grant,
    start_leased, with_clock_drift, with_separate_voters,
};
use crate::*;

/// Returns a cluster in which all machines are voters.
fn builder(seed: u64, hosts: u16) -> WorldBuilder {
    with_clock_drift(seed, hosts).exclusive(hosts)
}

fn world(seed: u64, hosts: u16) -> World {
    run_until_voters_grant(builder(seed, hosts))
}

fn worlds(count: u64, hosts: u16) -> impl Iterator<Item = World> {
    seeds(count).map(move |seed| world(seed, hosts))
}

fn owner(world: &World, host: Host, child: ChildId) -> Option<NodeId> {
    world.explain(host, child).ok()?.owner
}

/// A restarted voter may have granted leases before it stopped, so it abstains until these have
/// expired. Children that are requested meanwhile start afterwards.
#[test]
fn restarted_voters_abstain_until_old_leases_expire() {
    for seed in seeds(5) {
        let mut world = builder(seed, 3).joined();
        let children = start_leased(&mut world, 6);
        let took = world.now().since(Time::ZERO);
        assert!(secs(5) < took && took < secs(8), "{took:?}");
        assert_run_once(&world, &children);
    }
}

/// The other nodes cannot know that the node has stopped. They start its children as soon as its
/// leases have expired.
#[test]
fn children_fail_over_after_lease_expiry() {
    for (mut world, children) in leased_clusters(10, 3, 3) {
        world.kill(home(&world, children[0]));
        let took = wait(&mut world, TAKEOVER, all_run(&children));
        assert!(millis(3_500) < took, "failover before the leases expired: {took:?}");
        assert!(0 < count_failovers(&world));
    }
}

/// A voter whose clock was ahead has asked for the leases while it was cut off, so it remembers
/// high fencing tokens. With another voter down, each restart needs its grant.
#[test]
fn restart_overtakes_the_fencing_token_of_a_failed_claim() {
    for seed in all_seeds(12) {
        // The leases expire before the voter notices that it has lost its majority.
        let patient = |_, config: &mut Config| config.failure_timeout = LEASE + secs(1);
        let mut world = run_until_voters_grant(builder(seed, 3).configure(patient));
        let children = start_leased(&mut world, 12);
        let holder = home(&world, children[0]);
        let [fast, dead] = others(&world, holder)[..] else { unreachable!() };
        // The clocks of the other nodes follow a peer by one day at most.
        world.set_wall_offset_ms(fast, 3 * 86_400_000);
        isolate(&mut world, fast);
        world.run_for(secs(15));
        world.set_wall_offset_ms(fast, 0);
        heal(&mut world);
        world.kill(dead);
        world.run_for(TAKEOVER);

        for child in children_on(&world, holder, &children) {
            in_less_than(&mut world, millis(50), |world| world.restart_child(holder, child))
                .unwrap();
            let last = world.runs().iter().rfind(|run| run.child == Some(child)).unwrap();
            assert_eq!(last.reason, Some(StartReason::Restarted));
        }
    }
}

/// A leaving node releases its leases, so its children need not wait for the expiry.
#[test]
fn leaving_node_releases_its_leases() {
    for (mut world, children) in leased_clusters(10, 3, 3) {
        world.leave(home(&world, children[0])).unwrap();
        wait(&mut world, secs(2), all_run(&children));
        assert_eq!(count_expired_leases(&world), 0);
    }
}

/// Each voter leaves as soon as the one before it is ready. That one still abstains.
#[test]
fn rolling_restart_of_voters_expires_no_lease() {
    for (mut world, children) in leased_clusters(10, 4, 3) {
        for host in [N1, N2, N3, N1, N2, N3] {
            assert_eq!(world.leave(host), Ok(()));
            world.run_for(secs(7));
            world.restart(host);
            wait(&mut world, TAKEOVER, |world| is_ready(world, host));
        }
        wait(&mut world, TAKEOVER, all_run(&children));
        assert_eq!(count_expired_leases(&world), 0);
    }
}

#[test]
fn second_of_two_leaving_voters_waits_for_the_first_or_reports_the_expiry() {
    for (seed, returns) in seeds(10).flat_map(|seed| [(seed, true), (seed, false)]) {
        let (mut world, children) = leased(seed, 3, 3);
        let timeout = secs(30);
        let mut leaves =
            [N1, N2].map(|host| (host, world.request_within(host, Command::Leave, timeout)));
        world.run_for(2 * LEASE);
        leaves.sort_by_key(|&(_, leave)| world.reply(leave).is_none());
        let [(gone, first), (_, second)] = leaves;
        assert_eq!(world.reply(first), Some(&Reply::Leave(Ok(()))));
        assert_eq!(world.reply(second), None);

        if returns {
            world.restart(gone);
        }
        world.run_for(timeout);
        let (result, expired) =
            if returns { (Ok(()), 0) } else { (Err(LeaveError::LeasesExpire), children.len()) };
        assert_eq!(world.reply(second), Some(&Reply::Leave(result)));
        let losses = count_events(&world, |event| matches!(event, Event::StateLost { .. }));
        assert_eq!((losses, count_expired_leases(&world)), (0, expired));
    }
}

/// One link is cut for a minute. Both ends still reach a majority, so no child restarts.
#[test]
fn one_broken_link_restarts_no_children() {
    for hosts in [3, 5] {
        for (mut world, children) in leased_clusters(5, hosts, hosts) {
            let started = world.runs().len();
            world.shape(&Topology::BrokenLink { a: N1, b: N2 });
            world.run_for(secs(60));
            assert_eq!(world.runs().len(), started, "{hosts} nodes");
            assert_run_once(&world, &children);
        }
    }
}

/// An isolated node stops its children before they start on other nodes. They do not move back
/// after the partition.
#[test]
fn partitioned_node_stops_before_failover() {
    for mut world in worlds(10, 5) {
        let children = start_leased(&mut world, 15);
        let lonely = home(&world, children[0]);
        isolate(&mut world, lonely);
        world.run_for(TAKEOVER + secs(1));
        assert_eq!(world.load(lonely), 0);
        assert_run_once(&world, &children);
        let expired = |run: &&Run| run.stop == Some(StopReason::LeaseExpired);
        assert!(world.runs().iter().filter(expired).all(|run| run.host == lonely));

        let started = world.runs().len();
        heal_within(&mut world, secs(20));
        assert_eq!(world.runs().len(), started);
    }
}

/// The node receives everything but reaches no other node, so no voter renews its leases.
#[test]
fn node_that_only_receives_stops_its_children() {
    for (mut world, children) in leased_clusters(10, 3, 3) {
        let mute = home(&world, children[0]);
        let to = others(&world, mute);
        world.shape(&Topology::OneWay { from: vec![mute], to });
        world.run_for(TAKEOVER + secs(1));
        assert_eq!(world.load(mute), 0);
        assert_run_once(&world, &children);
    }
}

/// Links are cut in one direction, links flap, and a machine freezes for half a minute. With leases
/// no child ever runs twice, which the world checks. Without them the cluster converges afterwards.
/// In both cases each child runs once in the end.
///
/// Covers B142 in `tests/BEHAVIOURS.md`.
#[test]
fn cluster_recovers_from_cut_and_flapping_links() {
    for seed in seeds(3) {
        for is_exclusive in [true, false] {
            let mut world = if is_exclusive { world(seed, 3) } else { World::new(seed, 3) };
            let children = start_leased(&mut world, 12);
            world.shape(&Topology::OneWay { from: vec![N1], to: vec![N2, N3] });
            world.run_for(secs(15));
            world.unshape(&Topology::OneWay { from: vec![N1], to: vec![N2, N3] });
            for _ in 0..10 {
                world.cut_link(N1, N2);
                world.run_for(millis(2_700));
                world.heal_link(N1, N2);
                world.run_for(millis(900));
            }
            world.pause(N3);
            world.run_for(secs(30));
            world.thaw(N3);
            world.run_until_converged(secs(30));
            assert_run_once(&world, &children);
        }
    }
}

/// New children belong to a node that is frozen but not yet declared down. The next node in the
/// ring starts them without delay.
#[test]
fn next_node_starts_children_of_frozen_node() {
    for mut world in worlds(10, 3) {
        world.pause(N3);
        // Enough children for some to belong to n3.
        let specs = vec![(N1, spec("counter")); 40];
        let children = in_less_than(&mut world, secs(1), |world| start_at_once(world, specs));
        assert!(children.iter().any(|&child| owner(&world, N1, child) == Some(N3.id())));
        world.thaw(N3);
        world.run_until_converged(secs(20));
        assert_run_once(&world, &children);
    }
}

/// A process cannot be interrupted when its lease expires. It still runs while its node receives
/// and renews other leases. Its own lease must not be renewed with them.
#[test]
fn expired_lease_of_running_process_is_not_renewed() {
    for seed in seeds(5) {
        let stubborn = Behaviour::ok().blocking_for(secs(4));
        let mut world = run_until_voters_grant(
            builder(seed, 3).kind("stubborn", stubborn).unsupported(N2, "ok").unsupported(N3, "ok"),
        );
        // Enough children for some to belong to n1, whatever the ring decides.
        let children = start_at_once(&mut world, (0..30).map(|_| (N1, spec("stubborn"))));
        let held = children_on(&world, N1, &children);
        assert!(!held.is_empty());
        world.pause(N1);
        world.run_for(secs(10));
        world.thaw(N1);
        start_at_once(&mut world, [(N1, spec("ok"))]);
        // The world checks that the leases renewed meanwhile had not expired.
        world.run_for(secs(2));
        let goes = |child: &ChildId| world.running_child(*child).contains(&N1);
        assert!(held.iter().all(goes), "a process stopped early");
        world.run_for(secs(3));
        assert_run_once(&world, &children);
        assert_eq!(count_expired_leases(&world), held.len());
        assert_eq!(world.leases().1, held.len() as u64);
    }
}

/// Neither side of the partition has a majority of the voters. All children stop when their leases
/// expire, and restart after the partition.
#[test]
fn children_stop_without_voter_majority() {
    for (mut world, children) in leased_clusters(10, 4, 4) {
        world.partition(&[N1, N2], &[N3, N4]);
        world.run_for(LEASE);
        assert_eq!(count_processes(&world), 0);
        world.run_for(secs(30));
        assert_eq!(count_processes(&world), 0);

        world.heal();
        wait(&mut world, secs(4), all_run(&children));
    }
}

/// Two of four voters restart and abstain. The other two are no majority and renew nothing.
#[test]
fn half_of_the_voters_cannot_renew() {
    for mut world in worlds(10, 4) {
        let children = start_at_once(&mut world, vec![(N1, spec("counter")); 12]);
        let held = world.load(N1) + world.load(N2);
        world.restart(N3);
        world.restart(N4);
        world.run_for(LEASE);
        assert_eq!(count_expired_leases(&world), held);
        wait(&mut world, TAKEOVER, all_run(&children));
    }
}

/// The holder reaches only itself and a restarted voter, which abstains. One voter is no majority.
#[test]
fn one_of_three_voters_cannot_renew() {
    for seed in seeds(10) {
        let mut world = run_until_voters_grant(World::builder(seed, 3).exclusive(3));
        let children = start_leased(&mut world, 12);
        let held = world.load(N1);
        world.cut_link(N1, N3);
        world.restart(N2);
        world.run_for(LEASE);
        assert_eq!(world.load(N1), 0);
        assert!(held <= count_expired_leases(&world));
        world.run_for(TAKEOVER);
        world.heal();
        wait(&mut world, TAKEOVER, all_run(&children));
    }
}

/// Most voters restart and lose their grants. They abstain until the leases that they had granted
/// have expired.
#[test]
fn voters_without_memory_abstain_until_leases_expire() {
    for seed in seeds(20) {
        let mut world = run_until_voters_grant(World::builder(seed, 5).exclusive(3));
        let children = start_leased(&mut world, 12);
        let holder = home(&world, children[0]);
        isolate_and_restart_voters(&mut world, holder);
        let all_run = all_run(&children);
        wait(&mut world, ABSTENTION + TAKEOVER, |world| world.load(holder) == 0 && all_run(world));
    }
}

/// Isolates `holder`, and restarts the voters that granted leases to it. The other two machines
/// keep the state of the children.
fn isolate_and_restart_voters(world: &mut World, holder: Host) {
    isolate(world, holder);
    for voter in [N1, N2, N3].into_iter().filter(|&voter| voter != holder) {
        world.restart(voter);
    }
}

/// Each node reaches a different majority. Competing claims split the votes, and still one of them
/// wins.
#[test]
fn split_votes_are_resolved() {
    for mut world in worlds(10, 5) {
        let mut children = start_leased(&mut world, 10);
        world.shape(&Topology::MajoritiesRing);
        world.kill(home(&world, children[0]));
        // The victim's neighbours lose their majority, but run their children until leases expire.
        world.run_for(TAKEOVER);
        wait(&mut world, TAKEOVER, all_run(&children));
        children.extend(start_leased(&mut world, 10));
        assert_run_once(&world, &children);
    }
}

/// A node is so far from the voters that every grant arrives too late. It must not block the nodes
/// near the voters from claiming its children, whether the ring or a strategy places them.
#[test]
fn distant_node_does_not_block_other_claims() {
    for seed in seeds(10) {
        let by_ring = seed.is_multiple_of(2);
        let placement = if by_ring { Placement::Ring } else { Placement::spread() };
        let spec = ChildSpec { placement, ..spec("ok") };
        let mut world = with_separate_voters(seed);
        let far = delayed(millis(1_200));
        for voter in [N1, N2, N3] {
            world.set_link(N4, voter, &far);
        }
        world.run_for(secs(5));
        let children = start_at_once(&mut world, vec![(N5, spec); 20]);
        assert_eq!(world.load(N5), 20);
        assert!(children.iter().any(|&child| owner(&world, N5, child) == Some(N4.id())));
    }
}

/// An operator evicts an unreachable holder. Its children run there until their leases expire. The
/// voters keep the grants until then, although the journal of the node is deleted.
#[test]
fn leases_of_evicted_node_must_expire() {
    for mut world in worlds(10, 5) {
        let children = start_leased(&mut world, 15);
        let holder = home(&world, children[0]);
        let held = children_on(&world, holder, &children);
        let at = world.now();
        let rest = isolate(&mut world, holder);
        world.run_for(millis(200));
        world.evict(rest[0], holder, true).expect("the eviction succeeds");
        wait(&mut world, TAKEOVER, all_taken_from(holder, &held));
        assert!(millis(3_900) < world.now().since(at));
    }
}

/// Requests to distant voters are repeated before the first answer arrives. Each answer counts for
/// its own request.
#[test]
fn leases_work_over_distant_links() {
    for seed in seeds(5) {
        let mut world = run_until_voters_grant(builder(seed, 3).network(delayed(millis(300))));
        let children = start_leased(&mut world, 12);
        world.run_for(secs(60));
        assert_run_once(&world, &children);
        assert_eq!((world.leases(), count_expired_leases(&world)), ((12, 0), 0));
        start_leased(&mut world, 12);
        assert_eq!(count_expired_leases(&world), 0);
    }
}

/// A lease lasts from the time of the request, and a grant from its arrival at the voter. The lease
/// of a distant holder has therefore expired before a voter grants it to another node, however long
/// the answer took.
#[test]
fn leases_last_from_time_of_request() {
    for mut world in seeds(5).map(with_separate_voters) {
        let children = start_at_once(&mut world, vec![(N5, spec("ok")); 20]);
        let lost = world.load(N4);
        assert!(0 < lost);
        for other in others(&world, N4) {
            world.set_link(N4, other, &delayed(millis(400)));
        }
        world.run_for(secs(10));
        isolate(&mut world, N4);
        world.run_for(TAKEOVER);
        assert_run_once(&world, &children);
        assert_eq!((world.load(N5), count_expired_leases(&world)), (20, lost));
    }
}

/// One node claims more children at once than one part of an answer can reject. All of them are
/// granted to a node that was just isolated.
#[test]
fn rejections_can_span_several_answer_parts() {
    for seed in seeds(1) {
        // The same number may wait for leases at once.
        let many = |_, config: &mut Config| config.tuning.starts_at_once = 5_000;
        let mut world =
            run_until_voters_grant(builder(seed, 3).unsupported(N3, "ok").configure(many));
        let children = start_at_once(&mut world, vec![(N3, spec("ok")); 2_600]);
        assert!(REFUSALS_MAX < world.load(N1), "only {} children run on n1", world.load(N1));
        let started = world.load(N2);
        world.partition(&[N1], &[N2, N3]);
        world.run_for(TAKEOVER + secs(2));
        assert_run_once(&world, &children);
        assert_eq!(world.load(N2), 2_600);
        assert_eq!(world.leases().0, 2_600 + (2_600 - started as u64));
        assert_eq!(count_expired_leases(&world), 2_600 - started);
    }
}

/// Each restart has a lease and a token of its own.
#[test]
fn restarted_process_has_a_new_token() {
    for mut world in worlds(5, 3) {
        let crashing = spec("crash-after-50ms");
        let child = start_at_once(&mut world, [(N1, crashing)])[0];
        world.run_for(secs(10));
        // The world checks that the tokens increase.
        let (started, expired) = world.leases();
        assert!(5 < started && expired == 0, "{started}, {expired}");
        let runs = world.runs_of(child);
        assert!(runs.iter().all(|run| run.host == runs[0].host));
    }
}

/// The backoff ends long after another node has got the lease.
#[test]
fn child_that_waits_for_its_restart_gives_up_with_its_lease() {
    for seed in seeds(5) {
        let patient = builder(seed, 3).configure(|_, config| config.min_backoff = secs(20));
        let mut world = run_until_voters_grant(patient);
        let child = start_leased(&mut world, 1)[0];
        let first = home(&world, child);
        while !world.running_child(child).is_empty() {
            let process = world.children(first)[&child].process.clone().unwrap();
            world.end_process(&process, Some("it crashed"));
            world.run_for(SHORT);
        }

        let runs = world.runs_of(child).len();
        isolate(&mut world, first);
        world.run_for(secs(60));
        assert_ne!(home(&world, child), first);
        assert_eq!(world.runs_of(child).len(), runs + 1);
        assert!(world.children(first).values().all(|child| child.process.is_none()));
        heal(&mut world);
    }
}
