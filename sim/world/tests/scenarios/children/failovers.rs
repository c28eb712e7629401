//! What happens to children when their node crashes or freezes.

use ordu_core::Restart;

use crate::*;

/// The survivors soon run all 200 children.
///
/// Covers B18 in `tests/BEHAVIOURS.md`.
#[test]
fn survivors_run_children_of_killed_node() {
    for (mut world, children) in busy_clusters(3, 3, "ok", 200) {
        let victim = home(&world, children[0]);
        let lost = world.load(victim);
        assert!((1..200).contains(&lost), "{lost} of 200 run on {victim}");

        // The links close and the node refuses connections, so the others need not wait for the
        // full timeout.
        world.kill(victim);
        wait(&mut world, secs(2), all_run(&children));
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.runs().len(), 200 + lost, "a child of another node moved");
        for survivor in world.up() {
            assert_eq!(world.children(survivor).len(), 200);
        }
    }
}

/// A node is killed, and restarts before the others consider it down. It runs its children again as
/// soon as it is ready. They start as after any other failure of a node.
#[test]
fn quickly_restarted_node_runs_its_children_again() {
    // Another node with the same id would get this time to stop its children.
    let grace = |_, config: &mut Config| config.tuning.conflict_grace = secs(10);
    for mut world in clusters_with(10, 3, |builder| builder.configure(grace)) {
        let start = |_| world.start_child(N3, spec("ok")).unwrap().child;
        let mut lost: Vec<ChildId> = (0..30).map(start).collect();
        world.run_until_converged(CONVERGENCE);
        lost.retain(|&child| home(&world, child) == N3);
        assert!(!lost.is_empty());

        world.restart(N3);
        wait(&mut world, secs(3), all_run(&lost));
        for &child in &lost {
            let runs = world.runs_of(child);
            assert_eq!(runs.len(), 2);
            assert_eq!(runs[1].reason, Some(StartReason::FailedOver));
        }
    }
}

/// A temporary child does not fail over.
///
/// Covers B133 in `tests/BEHAVIOURS.md`.
#[test]
fn temporary_child_does_not_fail_over() {
    for mut world in clusters(5, 3) {
        let spec = ChildSpec { restart: Restart::Temporary, ..spec("ok") };
        let (child, victim) = place(&mut world, spec);

        lose(&mut world, victim);
        assert_eq!(world.runs_of(child).len(), 1);
        world.run_until_converged(CONVERGENCE);
    }
}

/// A node crashes while a child starts on it. The child starts on another node.
#[test]
fn starting_child_fails_over_with_its_node() {
    for mut world in clusters(5, 3) {
        let requests = [(); 12].map(|()| world.request(N1, start_command(spec("slow-start"))));
        world.run_for(secs(1));
        world.kill(N3);
        for request in requests {
            let child = await_start(&mut world, request).child;
            assert_ne!(home(&world, child), N3);
        }
        world.run_until_converged(CONVERGENCE);
    }
}

/// Kills the node of `child`, starts it again, and waits for the failover. Returns the backoff.
#[track_caller]
fn crash_under(world: &mut World, child: ChildId) -> Option<Duration> {
    let earlier_events = world.events().len();
    world.restart(home(world, child));
    let mut is_reported = false;
    let took = wait(world, secs(60), |world| {
        let mut nodes = world.up().into_iter().filter_map(|host| world.node(host));
        is_reported |= nodes.any(|node| !node.failing(scope()).is_empty());
        all_run(&[child])(world)
    });
    assert_eq!(
        world.runs_of(child).last().and_then(|run| run.reason),
        Some(StartReason::FailedOver)
    );
    let backoff = world.events()[earlier_events..].iter().find_map(|(.., event)| {
        let Event::ChildFailed { backoff, .. } = event else { return None };
        Some(*backoff)
    });
    assert!(backoff <= Some(took), "it has started after {took:?}, within {backoff:?}");
    assert_eq!(is_reported, backoff.is_some());
    world.run_for(secs(3));
    backoff
}

/// The delay begins with the third crash, also under leases. A long run resets the count.
#[test]
fn child_backs_off_if_its_nodes_keep_dying() {
    let exclusive = clusters_with(5, 3, |builder| builder.exclusive(3));
    for mut world in clusters(5, 3).chain(exclusive) {
        world.run_for(LONG);
        world.pause_moves(N1, true);
        let (child, _) = place(&mut world, spec("ok"));
        let backoffs = [(); 6].map(|()| crash_under(&mut world, child));
        assert_eq!(backoffs[..2], [None; 2]);
        assert!(backoffs[1..].is_sorted_by(|earlier, later| earlier < later), "{backoffs:?}");

        world.run_for(secs(70));
        assert_eq!(crash_under(&mut world, child), None);
        settle(&mut world);
    }
}

/// The first node of the child returns while the child waits on its seventh.
#[test]
fn rebalancing_does_not_cut_the_backoff_after_crashes_short() {
    let active = |_, config: &mut Config| rebalance(config, 1, secs(1));
    for mut world in clusters_with(3, 8, |builder| builder.configure(active)) {
        let (child, first) = place(&mut world, spec("ok"));
        let mut killed = Vec::new();
        for _ in 0..6 {
            wait(&mut world, secs(30), all_run(&[child]));
            world.run_for(secs(1));
            killed.push(home(&world, child));
            world.kill(home(&world, child));
        }
        world.run_for(secs(5));
        killed.into_iter().for_each(|host| world.start(host));
        world.run_for(secs(10));
        assert_eq!(world.runs_of(child).len(), 6, "the backoff lasts at least 15 s");
        settle_for(&mut world, secs(30));
        assert_eq!(home(&world, child), first);
    }
}

#[test]
fn exempt_supervisor_never_delays_a_failover() {
    let exempt = |_, config: &mut Config| config.tuning.without_crash_backoff = Some(scope());
    for mut world in clusters_with(5, 3, |builder| builder.configure(exempt)) {
        let (child, _) = place(&mut world, spec("ok"));
        assert_eq!([(); 6].map(|()| crash_under(&mut world, child)), [None; 6]);
    }
}

fn last_reason(world: &World, child: ChildId) -> Option<StartReason> {
    world.runs_of(child).last().and_then(|run| run.reason)
}

#[test]
fn move_after_a_failover_is_a_move() {
    for mut world in clusters(10, 3) {
        let child = populate(&mut world, "counter", 1)[0];
        let first = home(&world, child);
        lose(&mut world, first);
        assert_eq!(last_reason(&world, child), Some(StartReason::FailedOver));
        let second = home(&world, child);
        assert_eq!(world.leave(second), Ok(()));
        settle(&mut world);
        assert_eq!(last_reason(&world, child), Some(StartReason::Moved));
    }
}

/// The loser's claim is the later one, but the child's next process succeeds the winner.
#[test]
fn crash_after_a_conflict_is_a_failover() {
    for mut world in clusters(10, 3) {
        let child = populate(&mut world, "counter", 1)[0];
        let first = home(&world, child);
        isolate(&mut world, first);
        world.run_for(LONG);
        heal(&mut world);
        let winner = home(&world, child);
        lose(&mut world, winner);
        assert_eq!(last_reason(&world, child), Some(StartReason::FailedOver));
    }
}
