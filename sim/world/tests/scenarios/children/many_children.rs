//! Thousands of children: none is lost, none runs twice, and all members count the same.

use ordu_core::internal::Random;
use ordu_core::{Budget, Restart};

use crate::*;

/// The tasks are started through random members.
///
/// Covers B7 in `tests/BEHAVIOURS.md`.
#[test]
fn thousand_short_tasks_run_once_each() {
    for mut world in clusters(2, 5) {
        let mut random = Random::new(world.seed());
        let hosts = world.up();
        let task = ChildSpec { restart: Restart::Transient, ..spec("ends-after-50ms") };
        let specs = (0..1_000).map(|_| (hosts[random.below(5) as usize], task.clone()));

        let children = start_at_once(&mut world, specs);
        // Convergence does not include the end of tasks.
        settle_for(&mut world, secs(1));
        for child in children {
            let runs = world.runs_of(child);
            assert_eq!(runs.len(), 1, "{child}");
            assert!(runs[0].ended.is_some(), "{child}");
        }
        assert_eq!(world.children(N1).len(), 0, "tasks remain");
    }
}

/// All children are started through one member.
///
/// Covers B8, B30, B131 in `tests/BEHAVIOURS.md`.
#[test]
fn two_thousand_children_run_on_all_members() {
    for mut world in clusters(2, 3) {
        let children = start_at_once(&mut world, (0..2_000).map(|_| (N1, spec("ok"))));
        world.run_until_converged(CONVERGENCE);
        for host in world.up() {
            assert_eq!(world.children(host).len(), 2_000, "on {host}");
            let here = children.iter().filter(|child| world.running_child(**child) == [host]);
            assert!((400..1_000).contains(&here.count()), "uneven load on {host}");
        }

        // The others cannot hide so many claims in one input.
        let victim = world.up().into_iter().max_by_key(|&host| world.load(host)).unwrap();
        world.kill(victim);
        settle(&mut world);
        assert!(!homes(&world, &children).contains(&victim));
    }
}

/// The members answer requests while a node copies their journals. The new node is ready with all
/// names, no child restarts, and only children for the new node are due to move.
///
/// Covers B137 in `tests/BEHAVIOURS.md`.
#[test]
fn join_of_a_large_cluster_disturbs_no_request_and_no_child() {
    for mut world in clusters_with(2, 4, |builder| builder.absent(N4)) {
        let specs = (0..2_000).map(|number| (N1, named("counter", &format!("cart/{number}"))));
        let children = start_at_once(&mut world, specs);
        world.run_until_converged(CONVERGENCE);

        world.start(N4);
        for round in 0..60 {
            let host = [N1, N2, N3][round % 3];
            let began = world.now();
            assert_eq!(world.count(host, &format!("cart/{round}"), 1), Ok(1));
            assert!(world.explain(host, children[round]).is_ok());
            let job = world.start_child(host, spec("ok")).unwrap();
            world.terminate(host, job.child).unwrap();
            let took = world.now().since(began);
            assert!(took < secs(1), "round {round} took {took:?}");
        }
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.children(N4).len(), children.len());
        assert!(children.iter().all(|&child| world.runs_of(child).len() == 1));
        let moves = world.plan_moves(N1, None);
        assert!((1..children.len() / 2).contains(&moves.len()), "{}", moves.len());
        assert!(moves.iter().all(|one| one.to == N4.id()));
    }
}

/// Conflicts after a heal do not count as failures, and do not affect other children: a child with
/// a budget of no failures is not given up.
///
/// Covers B134 in `tests/BEHAVIOURS.md`.
#[test]
fn ten_thousand_conflicts_spend_no_failure_budget() {
    // Debug builds check more and take ten times as long, so they use a tenth.
    const CHILDREN: usize = if cfg!(debug_assertions) { 1_000 } else { 10_000 };
    let none = Budget { failures: 0, within: secs(3_600), nodes: 1 };
    for mut world in clusters(1, 4) {
        let bystanders = start_children(&mut world, "ok", 8);
        let left = [N1, N2];
        let right = [N3, N4];
        split(&mut world, &left, &right);
        for number in 0..CHILDREN {
            let twin = ChildSpec { budget: Some(none), ..named("ok", &format!("twin {number}")) };
            world.request(left[number % 2], start_command(twin.clone()));
            world.request(right[number % 2], start_command(twin));
        }
        world.run_for(LONG);

        assert_eq!(count_processes(&world), 2 * CHILDREN + 2 * bystanders.len());

        world.heal();
        world.run_for(LONG);
        world.run_until_converged(LONG);
        assert_eq!(count_processes(&world), CHILDREN + bystanders.len());
        let failed =
            |event: &Event| matches!(event, Event::ChildGivenUp { .. } | Event::ChildFailed { .. });
        assert_eq!(count_events(&world, failed), 0);
        assert_eq!(world.quarantined(N1), []);
        assert_run_once(&world, &bystanders);
    }
}
