//! Children that fail repeatedly: one node after another gives them up, and then they are
//! quarantined.

use ordu_core::{Budget, NodeId};

use crate::*;

/// Time in which three nodes use up their restart budgets.
const THREE_BUDGETS: Duration = secs(30);

fn with_budget(spec: ChildSpec) -> ChildSpec {
    ChildSpec { budget: Some(Budget::default()), ..spec }
}

const FORGET_AFTER: Duration = secs(60);

/// Returns five worlds, each with a child that three nodes have given up. The child starts once, is
/// killed, and then fails 17 times, which uses up three budgets.
fn quarantined(hosts: u16, spec: ChildSpec) -> impl Iterator<Item = (World, ChildId)> {
    let builder = move |seed| forgetting(World::builder(seed, hosts), FORGET_AFTER);
    seeds(5).map(move |seed| spend_budgets(builder(seed), 18, spec.clone()))
}

/// Starts and kills a child of the kind `spent`. Its starts up to number `last_failure` then fail.
fn spend_budgets(builder: WorldBuilder, last_failure: u64, spec: ChildSpec) -> (World, ChildId) {
    let failing = Behaviour::fails_on(&Vec::from_iter(2..=last_failure));
    let mut world = builder.kind("spent", failing).joined();
    let started = world.start_child(N1, spec).expect("its first start succeeds");
    world.end_process(&started.process, Some("killed"));
    world.run_for(THREE_BUDGETS);
    (world, started.child)
}

/// Returns the nodes that have given up `child`, as `host` sees it. Panics unless `child` alone is
/// in quarantine.
#[track_caller]
fn given_up_by(world: &World, host: Host, child: ChildId) -> Vec<NodeId> {
    let quarantined = world.quarantined(host);
    let [only] = quarantined.as_slice() else {
        panic!("expected one child in quarantine: {quarantined:?}")
    };
    assert_eq!(only.child, child);
    only.given_up.iter().map(|by| by.node.clone()).collect()
}

/// Each of three nodes runs the child until its budget is spent, and then no node does. Other
/// children keep running, and all nodes list the quarantine.
///
/// Covers B125 in `tests/BEHAVIOURS.md`.
#[test]
fn crashing_child_is_quarantined_after_three_nodes() {
    for mut world in clusters(5, 4) {
        let healthy = start_children(&mut world, "ok", 20);
        let child = world.start_child(N1, with_budget(spec("crash-after-50ms"))).unwrap().child;
        world.run_for(THREE_BUDGETS);

        let runs = world.runs_of(child);
        let hosts: BTreeSet<Host> = runs.iter().map(|run| run.host).collect();
        assert_eq!(hosts.len(), 3, "the child ran on three of four nodes");
        for host in &hosts {
            let here = runs.iter().filter(|run| run.host == *host).count();
            assert_eq!(here, 6, "the sixth failure exceeds the budget");
        }
        for host in [N1, N2, N3, N4] {
            let by = given_up_by(&world, host, child);
            assert_eq!(by, hosts.iter().map(|host| host.id()).collect::<Vec<_>>());
        }
        world.run_for(secs(600));
        assert_eq!(world.runs_of(child).len(), 18, "a quarantined child does not start");
        for child in healthy {
            assert_eq!(world.runs_of(child).len(), 1, "a healthy child restarted");
        }
        world.assert_converged();
    }
}

/// Each node reports the last failure of the child, and the third also reports the quarantine.
#[test]
fn nodes_report_children_they_give_up() {
    for (world, child) in quarantined(4, with_budget(spec("spent"))) {
        let mut said = Vec::new();
        for (_, _, event) in world.events() {
            if let Event::ChildGivenUp { child: of, reason, given_up_by, quarantined } = event {
                assert_eq!((*of, reason.as_str()), (child, "not yet"));
                said.push((*given_up_by, *quarantined));
            }
        }
        assert_eq!(said, [(1, false), (2, false), (3, true)]);
    }
}

/// A released child starts again, and keeps running once it works.
///
/// Covers B125 in `tests/BEHAVIOURS.md`.
#[test]
fn released_child_restarts_with_a_full_budget() {
    for (mut world, child) in quarantined(3, with_budget(spec("spent"))) {
        assert_eq!(given_up_by(&world, N2, child).len(), 3);
        let runs = world.runs_of(child).len();

        assert_eq!(world.release_child(N2, child), Ok(()));
        world.run_for(secs(1));
        home(&world, child);
        assert_eq!(world.runs_of(child).len(), runs + 1);
        for host in [N1, N2, N3] {
            assert_eq!(world.quarantined(host), []);
        }
        assert_eq!(world.release_child(N3, child), Ok(()), "a running child can be released");
        assert_eq!(world.runs_of(child).len(), runs + 1);
        world.run_until_converged(CONVERGENCE);
    }
}

/// The records of the quarantine are still in the journals when the child is created again.
#[test]
fn next_generation_is_not_quarantined() {
    for (mut world, child) in quarantined(3, with_budget(named("spent", "poison"))) {
        world.request(N1, Command::Terminate { scope: scope(), child });
        world.start_child(N1, with_budget(named("spent", "poison"))).unwrap();
        assert_eq!(world.explain(N1, child).unwrap().given_up, []);
        world.run_until_converged(CONVERGENCE);
    }
}

/// A node counts towards a quarantine only while its incarnation is up. Its record disappears with
/// its journal.
#[test]
fn quarantine_ends_with_the_incarnations_that_gave_the_child_up() {
    for end in ["restart", "leave", "kill"] {
        for (mut world, child) in quarantined(4, with_budget(spec("spent"))) {
            let by = given_up_by(&world, N1, child);
            let hosts = Vec::from_iter(by.iter().filter_map(Host::of));
            match end {
                "restart" => world.restart(hosts[0]),
                "leave" => world.leave(hosts[0]).unwrap(),
                _ => world.kill(hosts[0]),
            }
            for wait in [LONG, 2 * FORGET_AFTER] {
                world.run_for(wait);
                home(&world, child);
                for host in world.up() {
                    let given_up = world.explain(host, child).unwrap().given_up;
                    let nodes = Vec::from_iter(given_up.into_iter().map(|by| by.node));
                    assert_eq!(nodes, by[1..], "after a {end}, on {host}");
                }
            }
            world.run_until_converged(CONVERGENCE);
        }
    }
}

/// A member that was only cut off counts again, unless the child was released meanwhile.
#[test]
fn member_that_returns_has_still_given_the_child_up() {
    for is_released in [false, true] {
        for (mut world, child) in quarantined(3, with_budget(spec("spent"))) {
            world.pause(N3);
            world.run_for(LONG);
            assert_eq!(given_up_by(&world, N1, child), [N1.id(), N2.id()]);
            if is_released {
                world.release_child(N1, child).unwrap();
            }
            world.thaw(N3);
            settle(&mut world);
            let given_up = world.explain(N1, child).unwrap().given_up;
            assert_eq!(given_up.len(), if is_released { 0 } else { 3 });
        }
    }
}

/// The time since the last run is no run, so it does not reset the delay.
#[test]
fn delay_between_failed_starts_keeps_growing() {
    let fails = Behaviour::fails_on(&(2..2_000).collect::<Vec<u64>>());
    for mut world in clusters_with(3, 1, |builder| builder.kind("fails", fails.clone())) {
        let started = world.start_child(N1, spec("fails")).unwrap();
        world.run_for(secs(60));
        world.end_process(&started.process, Some("killed"));
        world.run_for(secs(120));
        let count = count_events(&world, |event| matches!(event, Event::ChildFailed { .. }));
        assert!((10..20).contains(&count), "{count} failures in two minutes");
    }
}

/// A quarantine by two nodes ends when a third one joins.
#[test]
fn new_member_tries_child_others_gave_up() {
    for seed in seeds(5) {
        let (mut world, child) =
            spend_budgets(World::builder(seed, 3).absent(N3), 12, with_budget(spec("spent")));
        assert_eq!(given_up_by(&world, N1, child), [N1.id(), N2.id()]);
        world.assert_converged();

        world.start(N3);
        world.run_until_converged(CONVERGENCE);
        assert_eq!((home(&world, child), world.quarantined(N1)), (N3, vec![]));
    }
}

/// Without a budget, the restart delay of a crashing child still grows.
///
/// Covers B125 in `tests/BEHAVIOURS.md`.
#[test]
fn each_child_has_its_own_budget() {
    for mut world in clusters(5, 3) {
        let patient = spec("crash-after-50ms");
        let patient = world.start_child(N1, patient).unwrap().child;
        let once = Budget { failures: 0, within: secs(1), nodes: 1 };
        let fragile = ChildSpec { budget: Some(once), ..spec("crash-after-50ms") };
        let fragile = world.start_child(N1, fragile).unwrap().child;
        world.run_for(secs(60));

        assert_eq!(world.runs_of(fragile).len(), 1);
        assert_eq!(given_up_by(&world, N2, fragile).len(), 1);
        let runs = world.runs_of(patient);
        assert!((8..60).contains(&runs.len()), "{} starts", runs.len());
        assert!(runs.iter().all(|run| run.host == runs[0].host), "the child stays on its node");
    }
}

/// Failures do not add up if they are further apart than the period of the budget.
#[test]
fn rare_failures_do_not_cause_quarantine() {
    let slow = Behaviour::crashes_after(secs(7));
    for mut world in clusters_with(3, 3, |builder| builder.kind("fails-at-times", slow.clone())) {
        let child = world.start_child(N1, with_budget(spec("fails-at-times"))).unwrap().child;
        world.run_for(secs(600));
        assert!(12 < world.runs_of(child).len());
        assert_eq!(world.quarantined(N1), []);
    }
}

/// Both sides of a partition give the child up. After the heal the failures of both sides count.
#[test]
fn failures_on_both_partition_sides_add_up() {
    let failing = Behaviour::fails_on(&Vec::from_iter(3..63));
    for mut world in clusters_with(5, 4, |builder| builder.kind("works-once", failing.clone())) {
        let started = start_known(&mut world, N1, with_budget(spec("works-once")));
        let home = home(&world, started.child);
        let near = others(&world, home)[0];
        let far: Vec<Host> = others(&world, home)[1..].to_vec();
        world.partition(&[home, near], &far);
        world.run_for(secs(8));
        for host in [home, far[0]] {
            let process = world.children(host)[&started.child].process.clone();
            world.end_process(&process.expect("the child runs on both sides"), Some("killed"));
        }
        world.run_for(THREE_BUDGETS);
        heal_within(&mut world, CONVERGENCE);
        let by = given_up_by(&world, N1, started.child);
        assert_eq!(by.len(), 4, "two nodes on each side gave up");
        assert!(world.running_child(started.child).is_empty());
    }
}
