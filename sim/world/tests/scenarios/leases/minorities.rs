//! Nodes in the minority stop their children, and cases where they do not.

use ordu_core::StartChildError::NoQuorum;
use ordu_core::quorum::Quorum;
use ordu_core::{ExitReason, Mode, StartDelay, Voters};

use crate::*;

/// How long an isolated node on a LAN takes at most to detect that, and to stop its children.
const STOP_TIMEOUT: Duration = secs(5);

fn builder(seed: u64, hosts: u16, quorum: Quorum) -> WorldBuilder {
    World::builder(seed, hosts).configure(move |_, config| {
        config.voters = Some(Voters::new((1..=hosts).map(|number| Host::new(number).id())));
        config.modes.insert(scope(), Mode::Quorum(quorum));
    })
}

/// Returns a converged cluster with children.
fn world(seed: u64, hosts: u16, quorum: Quorum, children: usize) -> (World, Vec<ChildId>) {
    let mut world = builder(seed, hosts, quorum).joined();
    let children = populate(&mut world, "ok", children);
    (world, children)
}

fn load(world: &World, hosts: &[Host]) -> usize {
    hosts.iter().map(|&host| world.load(host)).sum()
}

/// Returns whether `host` had a quorum by its last event.
fn last_reported_quorum(world: &World, host: Host) -> Option<bool> {
    events_of(world, host).rev().find_map(|event| {
        let Event::Quorum { supervisor, met, .. } = event else { return None };
        (*supervisor == Some(scope())).then_some(*met)
    })
}

/// Returns each of `count` seeds with each rule that lets at most one side of a split continue.
fn seeds_and_rules(count: u64) -> impl Iterator<Item = (u64, Quorum)> {
    seeds(count).flat_map(|seed| [(seed, Quorum::Voters), (seed, Quorum::Uniform)])
}

/// Isolates n3, and starts twelve children through it before it notices. Returns the answers.
fn start_before_n3_notices(world: &mut World, kind: &str, within: Duration) -> Vec<Reply> {
    isolate(world, N3);
    world.run_for(SHORT);
    let requests =
        [N3; 12].map(|host| world.request_within(host, start_command(spec(kind)), within));
    world.run_for(LONG);
    requests.map(|request| world.answer(request)).into()
}

/// The minority stops all its children within a bound, and the majority runs them all. After the
/// heal each child runs once, and was started only once more.
///
/// Covers B124 in `tests/BEHAVIOURS.md`.
#[test]
fn minority_stops_its_children_in_time() {
    for (seed, quorum) in seeds_and_rules(5) {
        let (mut world, children) = world(seed, 5, quorum, 20);
        let small = [N4, N5];
        let large = [N1, N2, N3];
        let moved = load(&world, &small);
        world.partition(&small, &large);
        wait(&mut world, STOP_TIMEOUT, |world| load(world, &small) == 0);
        for run in world.runs().iter().filter(|run| small.contains(&run.host)) {
            assert_eq!(run.stop, Some(StopReason::NoQuorum), "{quorum:?}");
        }
        assert_eq!(last_reported_quorum(&world, N4), Some(false), "{quorum:?}");
        world.run_for(LONG);
        assert_eq!(load(&world, &large), 20, "{quorum:?}");
        assert_eq!(load(&world, &small), 0, "{quorum:?}");
        for host in small {
            world.converged(host).unwrap();
        }

        heal(&mut world);
        assert_run_once(&world, &children);
        assert_eq!(world.runs().len(), 20 + moved, "unexpected number of starts");
        assert_eq!(last_reported_quorum(&world, N4), Some(true), "{quorum:?}");
    }
}

/// Without a quorum on either side no child runs. After the heal each child starts exactly once.
///
/// Covers B124 in `tests/BEHAVIOURS.md`.
#[test]
fn equal_halves_stop_all_children_until_heal() {
    for seed in seeds(20) {
        let (mut world, children) = world(seed, 4, Quorum::Voters, 16);
        world.partition(&[N1, N2], &[N3, N4]);
        let all = [N1, N2, N3, N4];
        wait(&mut world, STOP_TIMEOUT, |world| load(world, &all) == 0);
        world.run_for(LONG * 2);
        assert_eq!(load(&world, &all), 0);
        assert_eq!(world.runs().len(), 16, "a child was started");
        for host in all {
            let view = world.quorum(host);
            assert_eq!((view.may_run, view.up, view.of), (false, 2, 4));
            assert!(LONG < view.decision_age, "{view:?}");
            let explanation = world.explain(host, children[0]).unwrap();
            assert_eq!(explanation.delay, Some(StartDelay::NoQuorum));
        }

        heal(&mut world);
        assert_eq!(world.runs().len(), 32, "unexpected number of starts");
        for runs in children.iter().map(|&child| world.runs_of(child)) {
            assert!(!runs[0].overlaps(runs[1]), "{runs:?}");
        }
    }
}

/// Two of three members die. The last one stops its children, although no other member can run
/// them, and starts them again when one returns.
#[test]
fn last_member_stops_children_until_another_returns() {
    for (seed, quorum) in seeds_and_rules(5) {
        let (mut world, children) = world(seed, 3, quorum, 22);
        world.kill(N2);
        world.kill(N3);
        wait(&mut world, STOP_TIMEOUT, |world| world.load(N1) == 0);
        world.run_for(LONG);
        assert_eq!(world.load(N1), 0, "{quorum:?}");

        world.start(N2);
        world.run_for(LONG);
        assert_run_once(&world, &children);
    }
}

/// A node in the minority refuses starts, and reports how many members it sees. It keeps the
/// children that it accepted before, and their names.
#[test]
fn minority_refuses_starts_and_keeps_reserved_names() {
    for seed in seeds(5) {
        let mut world = builder(seed, 3, Quorum::Uniform).joined();
        let cart = world.start_child(N3, named("ok", "cart")).unwrap().child;
        world.run_until_converged(CONVERGENCE);
        let early = start_before_n3_notices(&mut world, "slow-start", secs(8));

        let refused = NoQuorum { up: 1, of: 3, child: None };
        assert_eq!(world.start_child(N3, spec("ok")), Err(refused.clone()));
        assert_eq!(world.start_child(N3, named("ok", "till")), Err(refused));
        let kept = NoQuorum { up: 1, of: 3, child: Some(cart) };
        assert_eq!(world.start_child(N3, named("ok", "cart")), Err(kept));
        for reply in early {
            let Reply::Start(Ok(_) | Err(NoQuorum { up: 1, of: 3, child: Some(_) })) = reply else {
                panic!("the child is not kept: {reply:?}")
            };
        }
        assert!(world.start_child(N1, named("ok", "till")).is_ok());

        heal(&mut world);
        assert!(world.start_child(N3, named("ok", "cart")).unwrap().found);
    }
}

/// Other members relay heartbeats around the cut link, so no node is in the minority.
#[test]
fn one_cut_link_stops_no_children() {
    for (seed, quorum) in seeds_and_rules(3) {
        let (mut world, _) = world(seed, 5, quorum, 15);
        world.cut_link(N1, N2);
        world.break_session(N1, N2);
        world.run_for(secs(60));
        assert_eq!(world.runs().len(), 15, "{quorum:?}");
        assert_ne!(world.status(N1, N2), Some(MemberStatus::Down));
        heal(&mut world);
    }
}

/// No quorum rule prevents this: a node that receives from all others, and reaches none, does not
/// find itself in the minority, while the others take over its children. The children run twice
/// until the others, which consider the node down, stop sending to it.
#[test]
fn one_way_partition_can_run_children_twice() {
    for (seed, quorum) in seeds_and_rules(5) {
        let (mut world, children) = world(seed, 5, quorum, 60);
        let own = world.load(N5);
        assert!(0 < own);
        for other in [N1, N2, N3, N4] {
            world.cut_one_way(N5, other);
        }
        wait(&mut world, LONG, |world| load(world, &[N1, N2, N3, N4]) == 60);
        assert!(world.quorum(N5).may_run, "{quorum:?}");
        let twice = children.iter().filter(|&&child| world.running_child(child).len() == 2);
        assert_eq!(twice.count(), own, "{quorum:?}: children that run twice");
        world.run_for(secs(1));
        assert_eq!(world.load(N5), own, "{quorum:?}: n5 stopped too early");

        world.run_for(LONG);
        assert_eq!(world.load(N5), 0, "{quorum:?}");
        heal(&mut world);
        assert_run_once(&world, &children);
    }
}

/// Neither a link that flaps within the failure timeout nor a suspended node stops children.
#[test]
fn short_faults_stop_no_children() {
    for seed in seeds(5) {
        let (mut world, _) = world(seed, 3, Quorum::Uniform, 12);
        for _ in 0..10 {
            world.partition_closed(&[N1], &[N2, N3]);
            world.run_for(millis(700));
            world.heal();
            world.run_for(secs(2));
        }
        world.suspend(N1, secs(20));
        settle_for(&mut world, secs(20) + LONG);
        assert!(world.runs().iter().all(|run| run.stop != Some(StopReason::NoQuorum)));
    }
}

/// The nodes have different rules for one supervisor, and at least one of them exits.
#[test]
fn nodes_with_different_quorum_rules_cannot_join() {
    for seed in seeds(3) {
        let rule = |host| if host == N1 { Quorum::Uniform } else { Quorum::Voters };
        let configure = move |host, config: &mut Config| {
            config.voters = Some(Voters::new([N1.id(), N2.id()]));
            config.modes.insert(scope(), Mode::Quorum(rule(host)));
        };
        let mut world = World::builder(seed, 2).configure(configure).build();
        world.run_for(LONG);
        assert!(0 < count_events(&world, |event| matches!(event, Event::Incompatible { .. })));
        let is_refused =
            |host: Host| matches!(world.exited(host), Some(ExitReason::Refused { .. }));
        assert!([N1, N2].into_iter().any(is_refused), "neither node exited");
    }
}

/// With leases, too, a node that does not reach most voters refuses starts, and reports why. It
/// keeps the children that it accepted just before, and starts them once there is a majority.
///
/// Covers B124 in `tests/BEHAVIOURS.md`.
#[test]
fn starts_without_voter_majority_are_refused() {
    for mut world in clusters_with(5, 3, |builder| builder.exclusive(3)) {
        let early = world.quorum(N1);
        assert!(early.may_run && Some(Duration::ZERO) < early.abstains_for, "{early:?}");
        world.run_for(secs(6));
        let mut children = start_children(&mut world, "ok", 9);
        let view = world.quorum(N3);
        assert_eq!((view.up, view.of, view.abstains_for), (3, 3, Some(Duration::ZERO)));
        assert_eq!((view.leases_held, view.leases_requested), (world.load(N3), 0));
        let ends = view.lease_expires_in.filter(|_| 0 < view.leases_held);
        assert!(ends.is_none_or(|ends| ends <= secs(5)), "{view:?}");

        for answer in start_before_n3_notices(&mut world, "ok", secs(5)) {
            let Reply::Start(Err(NoQuorum { up: 1, of: 3, child: Some(child) })) = answer else {
                panic!("unexpected reply to a start: {answer:?}")
            };
            children.push(child);
        }
        let refused = NoQuorum { up: 1, of: 3, child: None };
        assert_eq!(world.start_child(N3, spec("ok")), Err(refused));
        let view = world.quorum(N3);
        assert_eq!((view.may_run, view.leases_held, world.load(N3)), (false, 0, 0));
        assert_eq!(view.lease_expires_in, None);

        world.heal();
        world.run_for(LONG * 2);
        assert_run_once(&world, &children);
    }
}

/// n3 fails after n1 has received its first frame. No other member has heard from n3.
#[test]
fn members_agree_on_quorum_after_a_joining_node_fails() {
    for seed in seeds(10) {
        let mut world = builder(seed, 3, Quorum::Uniform).absent(N3).joined();
        world.cut_link(N2, N3);
        world.start(N3);
        wait(&mut world, LONG, |world| world.status(N1, N3).is_some());
        world.cut_link(N1, N3);
        world.crash_machine(N3);
        world.run_for(LONG);

        for host in [N1, N2] {
            let quorum = world.quorum(host);
            assert_eq!((quorum.up, quorum.of), (2, 3), "{host}");
        }
    }
}

/// To n1, a joiner that is cut off looks like one that has died before it was ever ready, even more
/// so if a firewall refuses the connections. But that joiner can have become ready, and then has
/// the quorum of the two. So n1 must go on counting it.
#[test]
fn joiner_that_seems_to_have_died_can_have_the_quorum() {
    let mut hidden_quorums = 0;
    for cut_after_ms in (0..1_000).step_by(10) {
        let builder = builder(0, 2, Quorum::Uniform).network(delayed(millis(20)));
        let mut world = builder.absent(N2).joined();
        world.start(N2);
        world.run_for(millis(cut_after_ms));
        let before = world.members(N1).get(&N2.id()).cloned();
        world.partition_closed(&[N1], &[N2]);
        world.run_for(LONG);
        // A member that n1 knows to be ready has told it its address and its status.
        let seems_joining = before.is_some_and(|member| {
            member.address.is_none() || member.status == MemberStatus::Joining
        });
        if seems_joining && is_ready(&world, N2) && world.quorum(N2).may_run {
            assert!(!world.quorum(N1).may_run, "both sides have a quorum");
            hidden_quorums += 1;
        }
    }
    assert!(0 < hidden_quorums);
}
