//! Children that are started, or found, by name. A name lets callers repeat a start.

use std::assert_matches;

use ordu_core::placement::Placement;

use crate::leases::drift::{run_until_voters_grant, with_clock_drift};
use crate::*;

/// Requests a child through all members at the same moment, with different specifications. Returns
/// the child that all members return.
fn ensure_on_all_members(world: &mut World, placement: &Placement) -> ChildId {
    let specs = [N1, N2, N3].map(|host| {
        let placement = placement.clone();
        let args = Blob::from(host.number().to_string());
        (host, ChildSpec { placement, args, ..cart() })
    });
    let children = start_at_once(world, specs);
    assert_eq!(children, [children[0]; 3]);
    children[0]
}

/// Each member has created the child. One request ends all of these, whatever the clocks show.
#[test]
fn concurrent_start_does_not_revive_a_terminated_child() {
    for (seed, fast) in seeds(5).flat_map(|seed| [N1, N2, N3].map(|host| (seed, host))) {
        let mut world = World::new(seed, 3);
        world.run_until_converged(CONVERGENCE);
        world.set_wall_offset_ms(fast, 5_000);
        let child = ensure_on_all_members(&mut world, &Placement::Ring);
        assert_eq!(world.terminate(N1, child), Ok(()));
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.running_name("cart"), []);
    }
}

/// One process runs the child. Nothing else of that name runs, neither at the same time nor after
/// the child has ended.
#[test]
fn concurrent_ensures_on_all_members_start_one_child() {
    for seed in seeds(20) {
        let exclusive = || run_until_voters_grant(with_clock_drift(seed, 3).exclusive(3));
        for mut world in [World::new(seed, 3), exclusive()] {
            let first = ensure_on_all_members(&mut world, &Placement::Ring);
            assert_eq!(world.terminate(N1, first), Ok(()));
            world.run_until_converged(CONVERGENCE);
            assert_eq!(world.running_name("cart"), []);

            let second = ensure_on_all_members(&mut world, &Placement::Ring);
            world.run_until_converged(CONVERGENCE);
            assert_eq!(first, second);
            home(&world, second);
            assert_eq!(world.runs().len(), 2);
        }
    }
}

/// The member that decides assigns only one of the children.
#[test]
fn concurrent_ensures_with_placement_strategy_start_one_child() {
    for mut world in clusters(20, 3) {
        let child = ensure_on_all_members(&mut world, &Placement::Random);
        world.run_until_converged(CONVERGENCE);
        home(&world, child);
        assert_eq!(world.runs().len(), 1);
    }
}

#[test]
fn ensure_waits_for_restarting_child() {
    for mut world in clusters(10, 3) {
        let started = world.start_child(N1, cart()).unwrap();
        assert!(!started.found);
        world.end_process(&started.process, Some("killed"));
        world.run_for(millis(5));
        let found = world.start_child(N2, cart()).unwrap();
        assert_eq!((found.child, found.found), (started.child, true));
        assert_ne!(found.process, started.process);
        assert!(world.runs_process(&found.process));
    }
}

/// The next generation starts once the process of the earlier one has stopped.
#[test]
fn ensure_replaces_ending_child() {
    for mut world in clusters(10, 3) {
        let started = world.start_child(N1, named("slow-stop", "cart")).unwrap();
        let end = Command::Terminate { scope: scope(), child: started.child };
        let end = world.request(N2, end);
        world.run_for(millis(10));
        let next = world.start_child(N3, named("slow-stop", "cart")).expect("a new child starts");
        assert!(!next.found && next.child == started.child);
        assert!(started.generation.stamp() < next.generation.stamp());
        assert_matches!(world.answer(end), Reply::Terminate(Ok(_)));
        world.run_until_converged(CONVERGENCE);
        assert!(!world.runs()[0].overlaps(&world.runs()[1]));
        home(&world, next.child);
    }
}

#[test]
fn names_of_children_are_in_no_registry() {
    let mut world = World::new(7, 2);
    let process = spawn_named(&mut world, N2, "cart");
    for text in ["cart", "till"] {
        world.start_child(N2, named("ok", text)).unwrap();
    }
    assert_eq!(world.lookup(N2, "till"), None);
    assert_eq!(world.register(N2, "till", &process), Ok(()));
    world.run_until_converged(CONVERGENCE);
    assert_eq!((world.children(N1).len(), world.view(N1).names.len()), (2, 2));
}

/// One name makes one child, however often and through whichever nodes its start is repeated. Every
/// node can call the child by its name.
///
/// Covers B65, B130 in `tests/BEHAVIOURS.md`.
#[test]
fn repeated_start_creates_one_child() {
    for mut world in clusters(10, 3) {
        let first = world.start_child(N1, named("echo", "order/17")).unwrap();
        assert_eq!(first.child, ChildId::of_name(&name("order/17")));
        for host in [N1, N2, N3, N1] {
            let again = world.start_child(host, named("echo", "order/17")).unwrap();
            assert_eq!((again.child, &again.process), (first.child, &first.process));
            assert!(again.found && again.replicated);
            let target = world.target(host, "order/17");
            assert_eq!(world.call(host, target, "hello"), Ok(Blob::from("hello")));
        }
        assert_ne!(world.start_child(N2, named("ok", "order/18")).unwrap().child, first.child);
        assert_eq!(world.runs_of(first.child).len(), 1);
        world.run_until_converged(CONVERGENCE);
    }
}

/// Two nodes accept different specifications under one name at once. All nodes keep the same one,
/// also if the node that accepted it restarts.
#[test]
fn concurrent_starts_of_different_kinds_converge() {
    for mut world in clusters(20, 3) {
        for (host, kind) in [(N1, "ok"), (N2, "echo")] {
            world.request(host, start_command(named(kind, "order/17")));
        }
        settle_for(&mut world, secs(2));
        let child = ChildId::of_name(&name("order/17"));
        let kinds = [N1, N2, N3].map(|host| world.children(host)[&child].kind.clone());
        assert!(kinds.iter().all(|kind| *kind == kinds[0]), "{kinds:?}");
        let spec_on =
            |world: &World, host: Host| world.node(host).and_then(|node| node.spec(scope(), child));
        let specs = [N1, N2, N3].map(|host| spec_on(&world, host));
        assert!(specs.iter().all(|spec| *spec == specs[0]), "{specs:?}");
        home(&world, child);
        let runs = world.runs_of(child).into_iter().find(|run| run.ended.is_none());
        assert_eq!(runs.map(|run| run.kind.as_str()), Some(kinds[0].as_str()));

        world.restart(if kinds[0] == "ok" { N1 } else { N2 });
        world.run_for(LONG);
        world.restart(N3);
        world.run_for(LONG);
        assert_eq!([N1, N2, N3].map(|host| spec_on(&world, host)), specs);
    }
}

/// The earliest specification is valid. A node that has started the child with a later one of
/// another kind, because the earliest was still on its way, stops that process.
#[test]
fn late_specification_replaces_running_process() {
    for mut world in clusters(10, 3) {
        world.partition(&[N2], &[N1, N3]);
        for (host, kind) in [(N2, "echo"), (N1, "ok")] {
            world.request(host, start_command(named(kind, "order/17")));
            world.run_for(millis(200));
        }
        heal(&mut world);
        let child = ChildId::of_name(&name("order/17"));
        home(&world, child);
        let runs = world.runs_of(child).into_iter().find(|run| run.ended.is_none());
        assert_eq!(runs.map(|run| run.kind.as_str()), Some("echo"));
    }
}

/// The node stops before it answers, and the caller repeats the start on another node.
///
/// Covers B130 in `tests/BEHAVIOURS.md`.
#[test]
fn start_repeated_after_node_death_runs_once() {
    for mut world in clusters(10, 3) {
        world.request(N1, start_command(named("ok", "order/17")));
        world.run_for(Duration::from_micros(world.seed() % 7 * 200));
        world.kill(N1);
        let started = world.start_child(N2, named("ok", "order/17")).unwrap();
        settle(&mut world);
        assert_ne!(home(&world, started.child), N1);
        assert_eq!(world.children(N3).len(), 1);
    }
}

/// The node that starts the children stops. Their callers get an answer in time, and a repeated
/// start finds the same child.
///
/// Covers B130 in `tests/BEHAVIOURS.md`.
#[test]
fn starts_are_answered_although_their_target_stops() {
    for mut world in clusters(5, 3) {
        let names = Vec::from_iter((0..24).map(|number| format!("order/{number}")));
        let start = |name: &String| {
            world.request_within(N1, start_command(named("slow-start", name)), LONG)
        };
        let requests = Vec::from_iter(names.iter().map(start));
        world.run_for(secs(1));
        world.kill(N3);
        for (name, request) in names.iter().zip(requests) {
            let first = await_start(&mut world, request);
            let again = world.start_child(N2, named("slow-start", name)).unwrap();
            assert_eq!((again.child, &again.process), (first.child, &first.process));
            assert_ne!(home(&world, first.child), N3);
        }
        assert_eq!(world.children(N2).len(), names.len());
        assert!(0 < count_failovers(&world), "no child was starting on n3");
    }
}
