//! Children that move to their owner after members have joined.

use std::collections::BTreeMap;

use ordu_core::placement::{Move, Requirement};

use crate::children::handovers::{assert_intact, start_counters};
use crate::leases::drift::run_until_voters_grant;
use crate::*;

const STABLE_FOR: Duration = secs(5);

fn rebalancing(builder: WorldBuilder, at_once: usize) -> WorldBuilder {
    builder.configure(move |_, config| rebalance(config, at_once, STABLE_FOR))
}

fn room_for_one_on(small: Host) -> impl Fn(Host, &mut Config) {
    move |host, config| config.max_children = (host == small).then_some(1)
}

fn places(world: &World, children: &[ChildId]) -> BTreeMap<ChildId, Host> {
    children.iter().map(|&child| (child, home(world, child))).collect()
}

/// Starts and terminates a child on `host`, and then waits for less than `STABLE_FOR`.
fn run_job_on(world: &mut World, host: Host) {
    let job = ChildSpec { needs: [Requirement::Node(host.id())].into(), ..spec("echo") };
    let started = world.start_child(host, job).expect("the node has room");
    world.terminate(host, started.child).expect("the child runs");
    world.run_for(STABLE_FOR / 2);
}

/// Returns the children of a plan with their destinations.
fn destinations(moves: &[Move]) -> BTreeMap<ChildId, Host> {
    let end = |to: &Move| (to.child, Host::of(&to.to).expect("every node has a machine"));
    moves.iter().map(end).collect()
}

/// When a member joins, only the children that it now owns move, as planned before. They receive
/// the reason and their states.
///
/// Covers B21 in `tests/BEHAVIOURS.md`.
#[test]
fn new_member_receives_only_its_own_children() {
    for mut world in clusters_with(5, 4, |builder| rebalancing(builder, 3).absent(N4)) {
        let children = start_counters(&mut world, "counter", 40);
        let before = places(&world, &children);
        assert_eq!(world.plan_moves(N1, None), [], "a child is not on its owner");

        world.start(N4);
        world.run_for(secs(2));
        assert_eq!(places(&world, &children), before, "a child moved too early");
        let planned = destinations(&world.plan_moves(N2, None));
        assert!(!planned.is_empty(), "n4 owns no child");
        assert!(planned.values().all(|to| *to == N4), "a child would move to another node");

        settle_for(&mut world, 2 * STABLE_FOR);
        for (child, was) in before {
            let now = home(&world, child);
            assert_eq!(now, *planned.get(&child).unwrap_or(&was));
            let runs = world.runs_of(child);
            if planned.contains_key(&child) {
                assert_eq!(runs[0].stop, Some(StopReason::Moving));
                assert_eq!(runs[1].reason, Some(StartReason::Moved));
            } else {
                assert_eq!(runs.len(), 1);
            }
        }
        assert_intact(&world, &children);
        assert_eq!(world.plan_moves(N3, None), []);
    }
}

#[test]
fn concurrent_moves_are_limited() {
    // Longer than a heartbeat interval, after which the node looks for further moves.
    let slow = Behaviour::ok().stopping_in(millis(1_300));
    let adapt = |builder| rebalancing(builder, 2).kind("slow", slow.clone()).absent(N3);
    for mut world in clusters_with(3, 3, adapt) {
        start_children(&mut world, "slow", 40);
        world.start(N3);
        let mut most = 0;
        for _ in 0..900 {
            world.run_for(millis(50));
            for host in [N1, N2] {
                let moving = world.runs().iter().filter(|run| {
                    let is_moving = run.stop == Some(StopReason::Moving);
                    run.host == host && run.ended.is_none() && is_moving
                });
                most = most.max(moving.count());
            }
        }
        assert_eq!(most, 2, "unexpected number of concurrent moves");
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.plan_moves(N1, None), []);
        assert!(0 < world.load(N3));
    }
}

/// The next move does not wait for a heartbeat.
#[test]
fn pace_follows_finished_moves() {
    for mut world in clusters_with(2, 2, |builder| rebalancing(builder, 4).absent(N2)) {
        world.run_for(LONG);
        start_children(&mut world, "ok", 200);
        world.start(N2);
        wait(&mut world, LONG, |world| 0 < world.load(N2));
        world.run_for(millis(500));
        assert!(50 < world.load(N2));
        assert_eq!(world.plan_moves(N1, None), []);
    }
}

#[test]
fn children_that_stay_move_only_on_leave() {
    for mut world in clusters_with(5, 3, |builder| rebalancing(builder, 10).absent(N3)) {
        let pinned = ChildSpec { pinned: true, ..spec("ok") };
        let start = |_| world.start_child(N1, pinned.clone()).unwrap().child;
        let children: Vec<ChildId> = (0..20).map(start).collect();
        let before = places(&world, &children);
        world.start(N3);
        settle_for(&mut world, 3 * STABLE_FOR);
        assert_eq!(places(&world, &children), before);

        let of_n2 = BTreeSet::from_iter(children_on(&world, N2, &children));
        let planned = destinations(&world.plan_moves(N1, Some(N2)));
        assert_eq!(planned.keys().copied().collect::<BTreeSet<_>>(), of_n2);
        world.leave(N2).unwrap();
        settle_for(&mut world, 2 * STABLE_FOR);
        for (child, to) in planned {
            assert_eq!(home(&world, child), to, "the child did not move as planned");
        }
    }
}

/// While all nodes are full no child moves. When a node has room, its children move back to it.
#[test]
fn full_cluster_converges() {
    let small = |_, config: &mut Config| config.max_children = Some(10);
    for mut world in clusters_with(5, 3, |builder| rebalancing(builder, 2).configure(small)) {
        let children = start_children(&mut world, "ok", 30);
        world.run_for(LONG);
        world.run_until_converged(LONG);
        let runs = world.runs().len();
        world.run_for(secs(120));
        assert_eq!(world.runs().len(), runs, "a child moved between full nodes");
        world.terminate(N1, children[0]).unwrap();
        // Each move makes room for the next one, until every child runs on its owner.
        world.run_for(secs(240));
        world.run_until_converged(LONG);
        let runs = world.runs().len();
        world.run_for(secs(120));
        assert_eq!(world.runs().len(), runs, "children still move");
        assert_run_once(&world, &children[1..]);
    }
}

/// A node announces free room only with its next heartbeat. The cluster has not converged until
/// then, because the announcement can cause more moves.
#[test]
fn unannounced_room_delays_convergence() {
    let adapt = |builder| rebalancing(builder, 1).configure(room_for_one_on(N1));
    for mut world in clusters_with(5, 3, adapt) {
        let children = start_children(&mut world, "ok", 40);
        world.run_until_converged(LONG);
        world.terminate(N1, children_on(&world, N1, &children)[0]).unwrap();
        world.converged(N1).unwrap();
        assert_eq!(world.load(N1), 1, "no child has moved to n1");
    }
}

/// A new node also announces only with its next heartbeat that it can get leases.
#[test]
fn unannounced_majority_delays_convergence() {
    for seed in seeds(5) {
        let builder = rebalancing(World::builder(seed, 4), 100).exclusive(3).absent(N4);
        let mut world = run_until_voters_grant(builder);
        start_children(&mut world, "ok", 40);
        world.run_until_converged(LONG);
        world.start(N4);
        world.run_for(millis(50));
        world.converged(N1).unwrap();
        assert!(0 < world.load(N4), "no child has moved to n4");
    }
}

/// A node that fills up while it waits for the lease of a child still moves its other children.
#[test]
fn leases_on_a_full_node_do_not_delay_moves() {
    for seed in seeds(5) {
        let builder = World::builder(seed, 4).exclusive(3).absent(N4).configure(|host, config| {
            rebalance(config, 100, STABLE_FOR);
            config.max_children = Some(21);
            config.kinds.retain(|_| host == N1 || host == N4);
        });
        let mut world = run_until_voters_grant(builder);
        start_children(&mut world, "ok", 20);
        world.start(N4);
        for _ in 0..5 {
            run_job_on(&mut world, N1);
        }
        assert!(0 < world.load(N4), "no child has moved");
    }
}

/// A node that is often full and then has room again does not keep other nodes from rebalancing.
#[test]
fn changes_of_capacity_do_not_delay_moves() {
    for seed in seeds(5) {
        let builder = rebalancing(World::builder(seed, 4), 100).configure(|host, config| {
            config.kinds = vec![if host == N4 { "echo" } else { "ok" }.to_owned()];
        });
        let mut world = builder.absent(N3).configure(room_for_one_on(N4)).joined();
        start_children(&mut world, "ok", 40);
        world.start(N3);
        for _ in 0..5 {
            run_job_on(&mut world, N4);
        }
        assert!(0 < world.load(N3), "no child has moved");
        assert_eq!(world.plan_moves(N1, None), []);
    }
}

/// Children do not move to a node that is full again and again. Most of them would find it full,
/// and would restart for nothing.
#[test]
fn children_avoid_a_node_that_is_often_full() {
    let adapt = |builder| rebalancing(builder, 100).configure(room_for_one_on(N3)).absent(N3);
    for mut world in clusters_with(5, 3, adapt) {
        let children = start_children(&mut world, "ok", 40);
        world.start(N3);
        world.run_for(SHORT);
        for _ in 0..10 {
            run_job_on(&mut world, N3);
        }
        let has_moved = |child: &ChildId| 1 < world.runs_of(*child).len();
        assert!(!children.iter().any(has_moved), "a child has moved");
        world.run_for(STABLE_FOR);
        assert_eq!(world.load(N3), 1, "no child has moved to n3");
    }
}

/// Processes that lose a conflict after a partition do not move first. Their state would be lost,
/// because the winner merges only the state of a process that stops for the conflict.
#[test]
fn losers_of_conflicts_do_not_move() {
    let eager = |_, config: &mut Config| rebalance(config, 100, millis(100));
    for mut world in clusters_with(5, 3, |builder| builder.configure(eager)) {
        split(&mut world, &[N1], &[N2, N3]);
        for number in 0..10 {
            let text = format!("name/{number}");
            for host in [N1, N2] {
                world.start_child(host, named("counter", &text)).unwrap();
                assert_eq!(world.count(host, &text, 1), Ok(1));
            }
        }

        heal(&mut world);
        for number in 0..10 {
            assert_eq!(world.count(N3, &format!("name/{number}"), 0), Ok(2));
        }
    }
}
