//! How nodes join and leave.

use ordu_core::internal::Random;
use ordu_core::{ExitReason, Target};

use crate::*;

/// Returns a world in which n1 runs alone and n2 is not started yet.
fn n1_alone(seed: u64) -> World {
    let alone = |host, config: &mut Config| config.seeds.retain(|_| host != N1);
    let mut world = World::builder(seed, 2).absent(N2).configure(alone).joined();
    world.run_for(secs(1));
    world
}

/// Calls are answered in time while sixteen nodes join a cluster of four.
///
/// Covers B147 in `tests/BEHAVIOURS.md`.
#[test]
fn calls_succeed_while_sixteen_nodes_join() {
    for seed in seeds(4) {
        let hosts: Vec<Host> = (1..=20).map(Host::new).collect();
        let builder = hosts[4..].iter().fold(World::builder(seed, 20), |b, &host| b.absent(host));
        let mut world = builder.joined();
        let children = populate(&mut world, "counter", 8);

        for &host in &hosts[4..] {
            world.start(host);
        }
        for round in 0..40 {
            let host = hosts[round % 4];
            let target = Target::Child(scope(), children[round % children.len()]);
            let reply = world.call(host, target, "1");
            assert!(reply.is_ok(), "{reply:?}");
            world.run_for(millis(100));
        }
        world.run_until_converged(CONVERGENCE);
        for &host in &hosts {
            assert_eq!(world.members(host).len(), 20, "{host}");
            assert_eq!(world.children(host).len(), 8, "{host}");
        }
    }
}

/// Redistribution is passive: a new member receives no running children. When the old member
/// leaves, the new one runs all of them.
///
/// Covers B22, B23 in `tests/BEHAVIOURS.md`.
#[test]
fn new_member_takes_over_from_leaving_one() {
    for mut world in seeds(10).map(n1_alone) {
        start_children(&mut world, "ok", 8);
        assert_eq!(world.load(N1), 8);

        world.start(N2);
        settle(&mut world);
        assert_eq!((world.load(N2), world.runs().len(), world.children(N2).len()), (0, 8, 8));

        assert_eq!(world.leave(N1), Ok(()));
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.load(N2), 8);
    }
}

/// No child is lost, and none runs twice.
///
/// Covers B19 in `tests/BEHAVIOURS.md`.
#[test]
fn leaving_node_moves_its_children_at_once() {
    for (mut world, children) in busy_clusters(10, 3, "ok", 12) {
        let leaver = home(&world, children[0]);
        let moving = children_on(&world, leaver, &children);

        let before = world.now();
        assert_eq!(world.leave(leaver), Ok(()));
        wait(&mut world, secs(1), all_run(&moving));
        assert!(world.now().since(before) < secs(2));
        assert_eq!(world.exited(leaver), Some(&ExitReason::Left));

        for &child in &moving {
            let runs = world.runs_of(child);
            assert_eq!(runs.len(), 2);
            assert_eq!(runs[0].stop, Some(StopReason::Leaving));
            assert_eq!(runs[1].reason, Some(StartReason::Moved));
            assert!(!runs[0].overlaps(runs[1]), "two processes overlap");
        }
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.children(others(&world, leaver)[0]).len(), 12);
    }
}

/// Each child moves as soon as it has stopped, and does not wait for slower ones.
///
/// Covers B20 in `tests/BEHAVIOURS.md`.
#[test]
fn moving_child_does_not_wait_for_slower_ones() {
    for mut world in seeds(5).map(n1_alone) {
        let quick = world.start_child(N1, named("counter", "quick")).unwrap().child;
        let slow = world.start_child(N1, named("slow-stop", "slow")).unwrap().child;
        world.start(N2);
        world.run_until_converged(CONVERGENCE);

        let leave = world.request(N1, Command::Leave);
        world.run_for(secs(1));
        assert_eq!(world.running_child(quick), [N2]);
        assert_eq!(world.running_child(slow), [N1]);

        world.run_for(secs(3));
        assert_eq!(world.running_child(slow), [N2]);
        assert_eq!(world.answer(leave), Reply::Leave(Ok(())));
        world.run_until_converged(CONVERGENCE);
    }
}

/// Three nodes start within half a second, with each other as seeds. None becomes ready before it
/// has met another one. Otherwise a child that each node ensures at once would run three times for
/// a while.
#[test]
fn simultaneously_started_nodes_join_before_ready() {
    for seed in seeds(20) {
        let hosts = [N1, N2, N3];
        let mut world =
            hosts.into_iter().fold(World::builder(seed, 3), WorldBuilder::absent).build();
        let mut random = Random::new(seed);
        for host in hosts {
            world.start(host);
            world.run_for(millis(random.below(250)));
        }
        let mut ready = Vec::new();
        while ready.len() < hosts.len() {
            world.run_for(millis(1));
            for host in hosts {
                if is_ready(&world, host) && !ready.contains(&host) {
                    ready.push(host);
                    assert!(world.members(host).len() > 1, "{host} is alone");
                    world.request(host, start_command(named("ok", "only")));
                }
            }
        }
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.running_name("only").len(), 1);
    }
}
