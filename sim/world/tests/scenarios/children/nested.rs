//! Nested children.

use ordu_core::placement::Requirement;
use ordu_core::{Budget, ChildOutcome, Restart};

use crate::*;

/// Long enough for three nodes to spend their failure budgets, and for a parent to restart.
const THREE_BUDGETS: Duration = secs(60);

fn nested_spec(parent: ChildId, kind: &str) -> ChildSpec {
    ChildSpec { parent: Some(parent), ..spec(kind) }
}

/// Starts a parent with five nested children, one of which has two of its own. Returns the parent
/// first.
fn family(world: &mut World) -> Vec<ChildId> {
    let mut children = vec![start_known(world, N1, spec("ok")).child];
    for (parent, count) in [(0, 5), (1, 2)] {
        for number in 0..count {
            let host = world.up()[number % world.up().len()];
            let spec = nested_spec(children[parent], "ok");
            children.push(start_known(world, host, spec).child);
        }
    }
    children
}

fn running_count(world: &World, children: &[ChildId]) -> usize {
    children.iter().filter(|&&child| !world.running_child(child).is_empty()).count()
}

/// A nested child restarts according to its restart type. Its parent is not affected, nor is the
/// nested child by a restart of the parent.
///
/// Covers B24 in `tests/BEHAVIOURS.md`.
#[test]
fn nested_child_restarts_without_its_parent() {
    for mut world in clusters(5, 3) {
        let parent = start_known(&mut world, N1, spec("ok"));
        let nested = world.start_child(N2, nested_spec(parent.child, "ok")).unwrap();
        let once = ChildSpec { restart: Restart::Transient, ..nested_spec(parent.child, "ok") };
        let once = world.start_child(N3, once).unwrap();
        world.end_process(&nested.process, None);
        world.end_process(&once.process, None);
        world.run_for(SHORT);
        assert_eq!(running_count(&world, &[parent.child, nested.child, once.child]), 2);
        assert_eq!(world.runs_of(nested.child).len(), 2);
        assert_eq!(world.runs_of(parent.child).len(), 1);

        world.end_process(&parent.process, Some("killed"));
        world.run_for(SHORT);
        assert_eq!(world.runs_of(parent.child).len(), 2);
        assert_eq!(world.runs_of(nested.child).len(), 2, "the nested child restarted");
        world.run_until_converged(CONVERGENCE);
    }
}

/// Nested children survive the death of the parent's node. They end, at every depth, when the
/// parent ends for good.
#[test]
fn nested_children_end_only_with_their_parent() {
    for mut world in clusters(5, 4) {
        let bystanders = start_children(&mut world, "ok", 4);
        let family = family(&mut world);
        let home_of_all = home(&world, family[0]);
        lose(&mut world, home_of_all);
        assert_eq!(running_count(&world, &family), family.len());

        let host = world.up()[0];
        assert_eq!(world.terminate(host, family[0]), Ok(()));
        world.run_until_converged(LONG);
        assert_eq!(running_count(&world, &family), 0);
        assert_eq!(running_count(&world, &bystanders), bystanders.len());
        let refused = world.start_child(host, nested_spec(family[0], "ok")).unwrap_err();
        assert_eq!(refused, StartChildError::NoParent { parent: family[0] });
        world.start(home_of_all);
        world.run_until_converged(LONG);
        assert_eq!(running_count(&world, &family), 0, "an ended child came back");
    }
}

/// This holds for the children on all nodes when the parent is terminated, and for those on its own
/// node when that leaves.
#[test]
fn parent_stops_after_its_nested_children() {
    for (seed, leaves) in seeds(5).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut world = World::new(seed, 3);
        let on = |host: Host, spec: ChildSpec| {
            let node = if leaves { N2 } else { host }.id();
            ChildSpec { needs: [Requirement::Node(node)].into(), ..spec }
        };
        let top = start_known(&mut world, N1, on(N1, spec("ok"))).child;
        let middle = start_known(&mut world, N2, on(N2, nested_spec(top, "slow-stop"))).child;
        let low = start_known(&mut world, N3, on(N3, nested_spec(middle, "slow-stop"))).child;
        world.run_until_converged(CONVERGENCE);
        if leaves {
            world.request(N2, Command::Leave);
        } else {
            world.request(N3, Command::Terminate { scope: scope(), child: top });
        }
        world.run_for(LONG);
        let ended = |child| world.runs_of(child)[0].ended.expect("the process has stopped");
        assert!(ended(low) + secs(3) <= ended(middle));
        assert!(ended(middle) < ended(top));
        assert!(ended(top).since(ended(middle)) < secs(1));
    }
}

/// A partitioned node keeps nested children running after their parent has ended, and can start
/// more. All of them end after the heal.
#[test]
fn isolated_nested_children_end_after_heal() {
    for mut world in clusters(5, 4) {
        let family = family(&mut world);
        split(&mut world, &[N1, N2, N3], &[N4]);
        assert_eq!(world.terminate(N1, family[0]), Ok(()));
        let late = world.start_child(N4, nested_spec(family[0], "ok")).unwrap().child;
        world.run_for(LONG);
        assert_eq!(homes(&world, &family), [N4].into());
        assert_eq!(running_count(&world, &[late]), 1);

        heal_within(&mut world, LONG);
        assert_eq!(running_count(&world, &family) + running_count(&world, &[late]), 0);
    }
}

#[test]
fn nested_children_end_despite_node_crashes() {
    for mut world in clusters(20, 4) {
        let family = family(&mut world);
        let ender = world.up()[world.seed() as usize % 4];
        assert_eq!(world.terminate(ender, family[0]), Ok(()));
        world.kill(ender);
        world.run_for(Duration::from_micros(100 * (world.seed() % 16)));
        let next = others(&world, ender)[0];
        world.restart(next);
        world.run_until_converged(2 * LONG);
        assert_eq!(running_count(&world, &family), 0);
    }
}

/// Starts a parent, and a nested child that fails until three nodes have given it up. After that
/// the nested child works.
fn failing_family(seed: u64, escalates: bool) -> (World, ChildId, ChildId) {
    let failing = Behaviour::fails_on(&(2..=18).collect::<Vec<u64>>());
    let mut world = World::builder(seed, 4).kind("failing", failing).joined();
    let parent = start_known(&mut world, N1, spec("ok")).child;
    let spec =
        ChildSpec { escalates, budget: Some(Budget::default()), ..nested_spec(parent, "failing") };
    let nested = world.start_child(N2, spec).expect("the first start succeeds");
    world.end_process(&nested.process, Some("killed"));
    world.run_for(THREE_BUDGETS);
    (world, parent, nested.child)
}

/// An escalating quarantine counts as a failure of the parent: it restarts, and the nested child
/// with it.
#[test]
fn escalating_quarantine_restarts_parent_and_nested_child() {
    for seed in seeds(5) {
        let (mut world, parent, nested) = failing_family(seed, true);
        let runs = world.runs_of(parent);
        assert_eq!(runs.len(), 2, "the parent did not restart once");
        assert_eq!(runs[0].stop, Some(StopReason::Escalated));
        home(&world, nested);
        assert_eq!(world.quarantined(N3), []);
        world.run_until_converged(CONVERGENCE);
    }
}

/// The quarantine also outlasts a restart of the parent. Only an escalating one ends with that.
#[test]
fn quarantine_without_escalation_does_not_affect_parent() {
    for seed in seeds(5) {
        let (mut world, parent, nested) = failing_family(seed, false);
        let tried = world.runs_of(nested).len();
        assert_eq!(world.runs_of(parent).len(), 1);
        assert_eq!(world.quarantined(N3).len(), 1);
        world.restart_child(N4, parent).unwrap();
        world.run_for(LONG);
        assert_eq!((world.runs_of(nested).len(), world.quarantined(N1).len()), (tried, 1));
        assert_eq!(world.terminate(N2, parent), Ok(()));
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.quarantined(N1), [], "the quarantine outlived the parent");
    }
}

#[test]
fn start_reports_child_ended_with_its_parent() {
    for mut world in clusters(5, 2) {
        let parent = start_known(&mut world, N1, spec("ok")).child;
        let spec = nested_spec(parent, "slow-start");
        let start = world.request(N2, start_command(spec));
        assert_eq!(world.terminate(N1, parent), Ok(()));
        let ended = StartChildError::Ended { outcome: ChildOutcome::ParentEnded { parent } };
        assert_eq!(world.answer(start), Reply::Start(Err(ended)));
    }
}

/// The nested child that escalates ends with its parent.
#[test]
fn escalation_ends_temporary_parent() {
    for mut world in clusters(5, 4) {
        let temporary = ChildSpec { restart: Restart::Temporary, ..spec("ok") };
        let parent = start_known(&mut world, N1, temporary).child;
        let spec = ChildSpec {
            escalates: true,
            budget: Some(Budget::default()),
            ..nested_spec(parent, "crash-after-50ms")
        };
        let nested = world.start_child(N2, spec).unwrap().child;
        world.run_for(THREE_BUDGETS);
        assert_eq!(running_count(&world, &[parent, nested]), 0);
        assert_eq!(world.runs_of(parent).len(), 1);
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.children(N3).len(), 0);
    }
}
