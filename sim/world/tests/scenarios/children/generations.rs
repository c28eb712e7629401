//! Named children that end, and are created again.

use std::assert_matches;

use ordu_core::StateLoss;
use ordu_core::internal::NodeInternals;
use ordu_core::placement::Requirement;

use crate::children::handovers::losses;
use crate::leases::drift::run_until_voters_grant;
use crate::*;

/// The clocks differ by a year, so they cannot order the generations.
#[test]
fn next_generation_starts_at_once_from_its_own_arguments() {
    const YEAR_MS: i64 = 365 * 24 * 3_600 * 1_000;
    for mut world in clusters(8, 3) {
        world.set_wall_offset_ms(N1, YEAR_MS);
        world.set_wall_offset_ms(N2, -YEAR_MS);
        for (round, host) in (0..9_u64).zip([N1, N2, N3].into_iter().cycle()) {
            let args = round.to_string().into();
            let began = world.now();
            let started = world.start_child(host, ChildSpec { args, ..cart() }).unwrap();
            assert!(!started.found && world.now().since(began) < SHORT);
            assert_eq!(world.count(host, "cart", 100), Ok(100 + round));
            assert_eq!(world.terminate(host, started.child), Ok(()));
            wait(&mut world, SHORT, |world| {
                world.up().iter().all(|&host| world.children(host).is_empty())
            });
        }
        let mut reasons = world.runs().iter().map(|run| run.reason);
        assert!(reasons.all(|reason| reason == Some(StartReason::Fresh)));
    }
}

/// The first process still runs behind a split, and has the better rank.
#[test]
fn earlier_generation_behind_a_split_is_not_merged() {
    for mut world in clusters(16, 3) {
        let child = world.start_child(N1, cart()).unwrap().child;
        assert_eq!(world.count(N1, "cart", 100), Ok(100));
        let alone = home(&world, child);
        let rest = others(&world, home(&world, child));
        split(&mut world, &[alone], &rest);

        assert_eq!(world.terminate(rest[0], child), Ok(()));
        let next = world.start_child(rest[0], cart()).unwrap();
        assert_eq!(world.count(rest[0], "cart", 1), Ok(1));

        heal(&mut world);
        assert_eq!(world.find(alone, "cart"), Some(next.process));
        assert_eq!(world.count(alone, "cart", 0), Ok(1));
    }
}

/// Both sides of a split create the child. One side then terminates its own, earlier or later.
#[test]
fn end_on_one_side_spares_the_generation_of_the_other() {
    for seed in seeds(8) {
        for hosts in [[N1, N3], [N3, N1]] {
            let mut world = World::new(seed, 4);
            split(&mut world, &[N1, N2], &[N3, N4]);
            let [child, _] = hosts.map(|host| world.start_child(host, cart()).unwrap().child);
            assert_eq!(world.count(N1, "cart", 1), Ok(1));
            assert_eq!(world.count(N3, "cart", 10), Ok(10));
            assert_eq!(world.terminate(N1, child), Ok(()));

            heal(&mut world);
            assert_eq!(world.count(N2, "cart", 0), Ok(10));
        }
    }
}

#[test]
fn failed_start_on_one_side_spares_the_generation_of_the_other() {
    for seed in seeds(8) {
        let mut world = World::builder(seed, 2).kind("job", Behaviour::fails_on(&[2, 3])).joined();
        split(&mut world, &[N1], &[N2]);
        let running = world.start_child(N1, named("job", "job")).unwrap();
        for _ in 0..2 {
            let failed = world.start_child(N2, named("job", "job"));
            assert_matches!(failed, Err(StartChildError::Failed { .. }));
        }

        heal(&mut world);
        assert_eq!(world.find(N2, "job"), Some(running.process));
    }
}

#[test]
fn next_generations_of_both_sides_merge_and_end_together() {
    for mut world in clusters(8, 4) {
        let child = world.start_child(N1, cart()).unwrap().child;
        assert_eq!(world.count(N1, "cart", 100), Ok(100));
        world.run_until_converged(CONVERGENCE);
        split(&mut world, &[N1, N2], &[N3, N4]);
        for (host, more) in [(N1, 1), (N3, 10)] {
            assert_eq!(world.terminate(host, child), Ok(()));
            world.start_child(host, cart()).unwrap();
            assert_eq!(world.count(host, "cart", more), Ok(more));
        }

        heal(&mut world);
        assert_eq!(world.count(N2, "cart", 0), Ok(11));

        assert_eq!(world.terminate(N4, child), Ok(()));
        world.run_for(LONG);
        assert_eq!(world.running_child(child), []);
    }
}

/// States of different kinds cannot merge, so the node reports the loss.
#[test]
fn younger_generation_of_another_kind_is_superseded() {
    for mut world in clusters(8, 2) {
        split(&mut world, &[N1], &[N2]);
        let elder = world.start_child(N1, named("echo", "cart")).unwrap();
        world.run_for(SHORT);
        world.start_child(N2, cart()).unwrap();

        heal(&mut world);
        assert_eq!(world.find(N2, "cart"), Some(elder.process));
        assert!(losses(&world).contains(&StateLoss::Superseded));
    }
}

#[test]
fn nested_children_end_with_their_generation_of_the_parent() {
    for mut world in clusters(8, 3) {
        let (parent, _) = place(&mut world, cart());
        let nested = |spec| ChildSpec { parent: Some(parent), ..spec };
        let unnamed = world.start_child(N2, nested(spec("ok"))).unwrap().child;
        world.start_child(N3, nested(named("ok", "item"))).unwrap();
        world.run_until_converged(CONVERGENCE);

        world.request(N1, Command::Terminate { scope: scope(), child: parent });
        world.request(N1, start_command(cart()));
        let item = world.start_child(N1, nested(named("ok", "item"))).unwrap();

        settle(&mut world);
        assert!(!item.found && world.runs_process(&item.process));
        assert_eq!(world.running_child(unnamed), []);
        home(&world, parent);
    }
}

#[test]
fn waiting_starts_create_an_ended_child_again() {
    for mut world in clusters(8, 3) {
        let start = || start_command(named("slow-start", "job"));
        world.request(N1, start());
        world.run_for(millis(100));
        let waiting = [N2; 3].map(|host| world.request(host, start()));
        let child = *world.children(N3).keys().next().unwrap();
        assert_eq!(world.terminate(N3, child), Ok(()));

        let found = waiting.map(|request| await_start(&mut world, request).found);
        assert_eq!(found, [false, true, true]);
    }
}

/// A journal needs one record for each creator, beside the member and the ranges.
#[test]
fn ends_of_one_name_do_not_pile_up() {
    for mut world in clusters(2, 3) {
        world.crash_machine(N3);
        world.run_for(LONG);
        for host in [N1, N2].into_iter().cycle().take(60) {
            let child = world.start_child(host, cart()).unwrap().child;
            assert_eq!(world.terminate(host, child), Ok(()));
        }
        for (writer, journal) in world.node(N1).unwrap().journals() {
            assert!(journal.live_count() <= 4, "{writer}: {journal:?}");
        }
    }
}

/// Two nodes have no link to each other, but both reach the voters. The world checks the leases.
#[test]
fn exclusive_child_never_runs_twice_across_its_generations() {
    for seed in seeds(8) {
        let mut world = run_until_voters_grant(World::builder(seed, 5).exclusive(3));
        world.cut_link(N4, N5);
        for _ in 0..4 {
            let requests = [N4, N5].map(|host| world.request(host, start_command(cart())));
            let replies = requests.map(|request| world.answer(request));
            let Reply::Start(Ok(started)) = &replies[0] else { panic!("{replies:?}") };
            world.request(N4, Command::Terminate { scope: scope(), child: started.child });
        }

        heal(&mut world);
        assert!(4 <= world.runs().len());
        assert!(world.runs().windows(2).all(|runs| !runs[0].overlaps(&runs[1])));
    }
}

/// The third node has no link to the node that terminates the child.
#[test]
fn end_arrives_before_the_next_generation() {
    for mut world in clusters(8, 4) {
        let on_n4 = ChildSpec { needs: vec![Requirement::Node(N4.id())], ..cart() };
        let first = world.start_child(N1, on_n4.clone()).unwrap();
        world.run_until_converged(CONVERGENCE);
        world.cut_link(N1, N3);
        world.request(N1, Command::Terminate { scope: scope(), child: first.child });
        wait(&mut world, SHORT, |world| world.children(N2).is_empty());
        world.request(N2, start_command(on_n4));

        let generations = |world: &World| world.node(N3).unwrap().generations(scope(), first.child);
        wait(&mut world, SHORT, |world| {
            generations(world).iter().any(|(generation, _)| *generation != first.generation)
        });
        assert_eq!(generations(&world).len(), 1);
    }
}

/// The child may run any of the generations, while the request changes the oldest one.
#[test]
fn replaced_arguments_apply_to_a_child_that_several_nodes_have_created() {
    for seed in all_seeds(16) {
        let mut world = World::new(seed, 3);
        let requests = [N1, N2, N3].map(|host| world.request(host, start_command(cart())));
        let child = requests.map(|request| await_start(&mut world, request))[0].child;
        settle(&mut world);

        let kind = cart().kind;
        let replace = Command::ReplaceArgs { scope: scope(), child, kind, args: "7".into() };
        let request = world.request(N1, replace);
        assert_matches!(world.answer(request), Reply::Write(Ok(_)));
        world.restart_child(N1, child).unwrap();
        assert_eq!(world.count(N1, "cart", 0), Ok(7));
    }
}
