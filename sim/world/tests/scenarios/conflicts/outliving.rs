//! A process that finishes ends only itself, and `terminate` ends them all.

use ordu_core::quorum::Quorum;
use ordu_core::{ChildOutcome, Mode, Restart, StateLoss};

use crate::*;

fn counter(name: &str, restart: Restart) -> ChildSpec {
    ChildSpec { restart, ..named("counter", name) }
}

fn process_on(world: &World, host: Host, name: &str) -> ProcessId {
    world.find(host, name).unwrap_or_else(|| world.fail(format!("{host} shows no {name}")))
}

fn count_continued(world: &World) -> usize {
    count_events(world, |event| matches!(event, Event::ChildContinued { .. }))
}

/// Starts a transient counter, and cuts its node off. Returns that node and one of the others, once
/// each side runs a process.
fn duplicate(world: &mut World, name: &str) -> (ChildId, Host, Host) {
    let (child, home) = place(world, counter(name, Restart::Transient));
    let other = isolate(world, home)[0];
    wait(world, LONG, |world| world.running_child(child).len() == 2);
    world.run_for(secs(1));
    (child, home, other)
}

/// No node on the side of the survivor ever misses the child, not even for a moment.
#[test]
fn copy_in_use_outlives_the_idle_one_whichever_is_older() {
    for is_original_idle in [true, false] {
        for mut world in clusters(20, 3) {
            let (child, home, other) = duplicate(&mut world, "session");
            let (idle, busy) = if is_original_idle { (home, other) } else { (other, home) };
            assert_eq!(world.count(busy, "session", 7), Ok(7));
            let survivor = process_on(&world, busy, "session");
            world.end_process(&process_on(&world, idle, "session"), None);
            world.run_for(secs(5));
            assert!(!world.children(idle).contains_key(&child));

            world.heal();
            let side = if is_original_idle { others(&world, home) } else { vec![home] };
            let is_missed =
                |world: &World| side.iter().any(|it| world.find(*it, "session").is_none());
            assert!(!world.run_until(secs(20), is_missed));
            settle(&mut world);
            assert_eq!(process_on(&world, idle, "session"), survivor);
            assert_eq!(world.count(idle, "session", 1), Ok(8));
            assert_eq!(count_continued(&world), 1);

            // Without a duplicate, the survivor ends the child as usual.
            world.end_process(&survivor, None);
            world.run_for(secs(30));
            assert!(world.up().into_iter().all(|host| world.children(host).is_empty()));
            assert_eq!(world.running_child(child), []);
        }
    }
}

#[test]
fn terminate_ends_the_copy_on_the_other_side() {
    for has_finished in [false, true] {
        for mut world in clusters(20, 3) {
            let (child, _, other) = duplicate(&mut world, "room");
            if has_finished {
                world.end_process(&process_on(&world, other, "room"), None);
                world.run_for(secs(1));
            }
            assert_eq!(world.terminate(other, child), Ok(()));

            heal(&mut world);
            assert_eq!(world.running_child(child), []);
            assert_eq!(count_continued(&world), 0);
        }
    }
}

/// The record of a later generation's end normally replaces that of an earlier one.
#[test]
fn terminated_copy_stays_ended_when_the_next_generation_finishes() {
    for mut world in clusters(20, 3) {
        let (child, home) = place(&mut world, counter("room", Restart::Transient));
        let creator = others(&world, home)[0];
        assert_eq!(world.terminate(creator, child), Ok(()));
        start_known(&mut world, creator, counter("room", Restart::Transient));
        world.pause(home);
        wait(&mut world, LONG, |world| world.running_child(child).len() == 2);

        assert_eq!(world.terminate(creator, child), Ok(()));
        let next = world.start_child(creator, counter("room", Restart::Transient)).unwrap();
        world.end_process(&next.process, None);
        world.run_for(secs(5));

        world.thaw(home);
        settle(&mut world);
        assert_eq!(world.running_child(child), []);
        assert_eq!(count_continued(&world), 0);
    }
}

#[test]
fn survivor_merges_with_the_child_that_the_other_side_has_created_again() {
    for mut world in clusters(20, 3) {
        let (child, home, other) = duplicate(&mut world, "session");
        assert_eq!(world.count(home, "session", 7), Ok(7));
        world.end_process(&process_on(&world, other, "session"), None);
        world.run_for(secs(1));
        world.start_child(other, counter("session", Restart::Transient)).unwrap();
        assert_eq!(world.count(other, "session", 20), Ok(20));

        heal(&mut world);
        assert_run_once(&world, &[child]);
        assert_eq!(world.count(other, "session", 0), Ok(27));
    }
}

#[test]
fn nested_children_outlive_the_other_copy_of_their_parent() {
    for mut world in clusters(30, 4) {
        let (parent, home) = place(&mut world, counter("parent", Restart::Transient));
        let nested = |parent, name| ChildSpec { parent: Some(parent), ..named("counter", name) };
        let (middle, _) = place(&mut world, nested(parent, "middle"));
        let (leaf, _) = place(&mut world, nested(middle, "leaf"));
        let rest = others(&world, home);
        split(&mut world, &[home, rest[0]], &rest[1..]);
        let is_doubled = |world: &World, child| world.running_child(child).len() == 2;
        wait(&mut world, LONG, |world| {
            [parent, middle, leaf].iter().all(|it| is_doubled(world, *it))
        });
        world.run_for(secs(1));
        assert_eq!(world.count(rest[1], "leaf", 7), Ok(7));

        world.end_process(&process_on(&world, home, "parent"), None);
        world.run_for(secs(5));
        assert!(world.children(home).is_empty());

        heal(&mut world);
        assert_run_once(&world, &[parent, middle, leaf]);
        assert_eq!(world.count(home, "leaf", 0), Ok(7));
    }
}

/// The other side ends the child, because it takes its node for dead.
#[test]
fn temporary_child_outlives_a_partition() {
    for mut world in clusters(20, 3) {
        let (child, home) = place(&mut world, counter("job", Restart::Temporary));
        let other = isolate(&mut world, home)[0];
        wait(&mut world, LONG, |world| !world.children(other).contains_key(&child));
        assert_eq!(world.count(home, "job", 7), Ok(7));

        heal(&mut world);
        assert_eq!(world.count(other, "job", 0), Ok(7));
        let is_reported = |event: &Event| {
            matches!(event, Event::ChildContinued { outcome: ChildOutcome::Failed { .. }, .. })
        };
        assert_eq!(count_events(&world, is_reported), 1);
    }
}

#[test]
fn replacement_under_a_lease_outlives_the_holder_that_finished_while_cut_off() {
    for mut world in clusters_with(20, 3, |builder| builder.exclusive(3)) {
        let (child, home) = place(&mut world, counter("session", Restart::Transient));
        let original = process_on(&world, home, "session");
        let rest = others(&world, home);
        world.partition(&[home], &rest);
        world.end_process(&original, None);
        wait(&mut world, LONG, |world| world.running_child(child).iter().any(|it| *it != home));
        world.run_for(secs(1));
        assert_eq!(world.count(rest[0], "session", 7), Ok(7));

        heal(&mut world);
        assert_eq!(world.count(home, "session", 0), Ok(7));
    }
}

#[test]
fn process_that_a_lost_quorum_has_stopped_keeps_no_child_alive() {
    let uniform = |builder: WorldBuilder| {
        builder
            .configure(|_, config| _ = config.modes.insert(scope(), Mode::Quorum(Quorum::Uniform)))
    };
    for mut world in clusters_with(20, 3, uniform) {
        let (child, home) = place(&mut world, counter("session", Restart::Transient));
        assert_eq!(world.count(home, "session", 7), Ok(7));
        let other = isolate(&mut world, home)[0];
        wait(&mut world, LONG, |world| world.running_child(child).iter().any(|it| *it != home));
        world.run_for(secs(1));
        world.end_process(&process_on(&world, other, "session"), None);
        world.run_for(secs(1));

        heal(&mut world);
        assert_eq!(world.running_child(child), []);
        let is_loss = |event: &&Event| {
            matches!(event, Event::StateLost { reason: StateLoss::ChildEnded, .. })
        };
        assert_eq!(events_of(&world, home).filter(is_loss).count(), 1);
    }
}

/// The winner finishes when the loser has stopped for it, but before it has the loser's state.
#[test]
fn loser_resumes_if_its_winner_finishes_before_the_merge() {
    for mut world in clusters(20, 3) {
        let (child, home, other) = duplicate(&mut world, "session");
        assert_eq!(world.count(other, "session", 7), Ok(7));
        let winner = process_on(&world, home, "session");

        world.set_network(delayed(millis(20)));
        world.heal();
        wait(&mut world, LONG, |world| world.running_child(child) == [home]);
        world.end_process(&winner, None);
        settle(&mut world);
        assert_eq!(world.count(home, "session", 0), Ok(7));
    }
}
