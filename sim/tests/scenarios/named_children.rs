//! Children that are started, or found, by name.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::placement::Placement;
use ordu_core::{Blob, ChildId, ChildSpec, Command, Reply, StartChildError};
use ordu_sim::{N1, N2, N3, RequestHandle, World, named, scope, seeds};

use crate::drift::{run_until_voters_grant, with_clock_drift};
use crate::{CONVERGENCE, LONG, home};

fn ensure(world: &mut World, host: ordu_sim::Host) -> RequestHandle {
    let spec = named("counter", "cart");
    world.request_within(host, Command::Start { scope: scope(), spec }, LONG)
}

/// Returns the child in the reply, and whether it existed before the request.
#[track_caller]
fn child(world: &mut World, request_id: RequestHandle) -> (ChildId, bool) {
    let reply = world.answer(request_id);
    let Reply::Start(Ok(started)) = reply else { panic!("seed {}: {reply:?}", world.seed()) };
    (started.child, started.found)
}

/// One of many concurrent requests starts the child, and the others find it.
#[test]
fn concurrent_ensures_on_one_member_share_child() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        let request_ids: Vec<RequestHandle> = (0..10).map(|_| ensure(&mut world, N1)).collect();
        let answers: Vec<(ChildId, bool)> =
            request_ids.into_iter().map(|request_id| child(&mut world, request_id)).collect();
        assert_eq!(answers.iter().filter(|(_, found)| !found).count(), 1, "seed {seed}");
        let children: BTreeSet<ChildId> = answers.iter().map(|(child, _)| *child).collect();
        assert_eq!(children.len(), 1, "seed {seed}");
        world.run_until_converged(CONVERGENCE);
        home(&world, answers[0].0);

        // A later request through another member finds it, too.
        let found = world.start_child(N3, named("counter", "cart")).expect("the child exists");
        assert_eq!((found.child, found.found), (answers[0].0, true), "seed {seed}");
    }
}

/// Requests a child through all members at the same moment, with different specifications. Returns
/// the child that all members return.
fn ensure_on_all_members(world: &mut World, placement: &Placement) -> ChildId {
    let request_ids = [N1, N2, N3].map(|host| {
        let (placement, args) = (placement.clone(), Blob::from(host.number().to_string()));
        let spec = ChildSpec { placement, args, ..named("counter", "cart") };
        world.request_within(host, Command::Start { scope: scope(), spec }, LONG)
    });
    let children = request_ids.map(|request_id| child(world, request_id).0);
    assert_eq!(children, [children[0]; 3], "seed {}", world.seed());
    children[0]
}

/// Each member has created a life of the child. One request ends them all, whatever the clocks
/// show.
#[test]
fn concurrent_start_does_not_revive_a_terminated_child() {
    for (seed, fast) in seeds(5).flat_map(|seed| [N1, N2, N3].map(|host| (seed, host))) {
        let mut world = World::new(seed, 3);
        world.run_until_converged(CONVERGENCE);
        world.set_wall_offset_ms(fast, 5_000);
        let child = ensure_on_all_members(&mut world, &Placement::Ring);
        assert_eq!(world.terminate(N1, child), Ok(()), "seed {seed}");
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.running_name("cart"), [], "seed {seed}");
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
            assert_eq!(world.terminate(N1, first), Ok(()), "seed {seed}");
            world.run_until_converged(CONVERGENCE);
            assert_eq!(world.running_name("cart"), [], "seed {seed}");

            let second = ensure_on_all_members(&mut world, &Placement::Ring);
            world.run_until_converged(CONVERGENCE);
            assert_eq!(first, second, "seed {seed}");
            home(&world, second);
            assert_eq!(world.runs().len(), 2, "seed {seed}");
        }
    }
}

/// The member that decides assigns only one of the children.
#[test]
fn concurrent_ensures_with_placement_strategy_start_one_child() {
    for seed in seeds(20) {
        let mut world = World::new(seed, 3);
        let child = ensure_on_all_members(&mut world, &Placement::Random);
        world.run_until_converged(CONVERGENCE);
        home(&world, child);
        assert_eq!(world.runs().len(), 1, "seed {seed}");
    }
}

/// A request waits for a child that is restarting.
#[test]
fn ensure_waits_for_restarting_child() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        let started = world.start_child(N1, named("counter", "cart")).expect("the child starts");
        assert!(!started.found, "seed {seed}");
        world.end_process(&started.process, Some("killed"));
        world.run_for(Duration::from_millis(5));
        let found = world.start_child(N2, named("counter", "cart")).expect("the child exists");
        assert_eq!((found.child, found.found), (started.child, true), "seed {seed}");
        assert_ne!(found.process, started.process, "seed {seed}");
        assert!(world.runs_process(&found.process), "seed {seed}");
    }
}

/// The next life starts once the process of the earlier one has stopped.
#[test]
fn ensure_replaces_ending_child() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        let started = world.start_child(N1, named("slow-stop", "cart")).expect("the child starts");
        let end = Command::Terminate { scope: scope(), child: started.child };
        let end = world.request(N2, end);
        world.run_for(Duration::from_millis(10));
        let next = world.start_child(N3, named("slow-stop", "cart")).expect("a new child starts");
        assert!(!next.found && next.child == started.child, "seed {seed}");
        assert!(started.life.stamp() < next.life.stamp(), "seed {seed}");
        assert!(matches!(world.answer(end), Reply::Terminate(Ok(_))), "seed {seed}");
        world.run_until_converged(CONVERGENCE);
        assert!(!world.runs()[0].overlaps(&world.runs()[1]), "seed {seed}");
        home(&world, next.child);
    }
}

/// The caller expects the protocol of its own kind.
#[test]
fn ensure_rejects_child_of_another_kind() {
    for seed in seeds(5) {
        let mut world = World::new(seed, 2);
        let child = world.start_child(N1, named("counter", "cart")).unwrap().child;
        world.run_until_converged(CONVERGENCE);
        for host in [N1, N2] {
            let (kind, expected) = ("counter".to_owned(), "ok".to_owned());
            let other = StartChildError::OtherKind { child, kind, expected };
            assert_eq!(world.start_child(host, named("ok", "cart")), Err(other), "seed {seed}");
        }
    }
}

#[test]
fn names_of_children_are_in_no_registry() {
    let mut world = World::new(7, 2);
    let process = world.spawn(N2);
    assert_eq!(world.register(N2, "cart", &process), Ok(()));
    for text in ["cart", "till"] {
        world.start_child(N2, named("ok", text)).expect("the child starts");
    }
    assert_eq!(world.lookup(N2, "till"), None);
    assert_eq!(world.register(N2, "till", &process), Ok(()));
    world.run_until_converged(CONVERGENCE);
    assert_eq!((world.children(N1).len(), world.view(N1).names.len()), (2, 2));
}
