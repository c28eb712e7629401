//! What happens to children when their node crashes or freezes.

use ordu_core::Restart;

use crate::*;

/// B18. The survivors soon run all 200 children.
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

/// A machine stops without closing its connections. Only its missing heartbeats reveal the failure.
#[test]
fn children_of_crashed_machine_fail_over() {
    for (mut world, children) in busy_clusters(10, 3, "ok", 12) {
        let victim = home(&world, children[0]);

        world.crash_machine(victim);
        world.run_for(secs(5));
        assert!(!homes(&world, &children).contains(&victim));
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.runs().len(), 12 + count_failovers(&world));
    }
}

#[test]
fn short_freeze_has_no_effect() {
    for (mut world, _) in busy_clusters(10, 3, "ok", 9) {
        world.pause(N2);
        world.run_for(secs(1));
        world.thaw(N2);
        world.run_for(LONG);
        world.assert_converged();
        assert_eq!(world.runs().len(), 9);
    }
}

/// B133. A temporary child does not fail over.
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
