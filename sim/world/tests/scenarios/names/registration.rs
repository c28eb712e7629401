//! Registered names: holders, values, refusals, conflicts and losses.

use std::assert_matches;

use ordu_core::DeletionReason;
use ordu_world::register;

use crate::*;

fn not_holder(text: &str, process: &ProcessId) -> WriteError {
    WriteError::NotHolder { name: name(text), process: process.clone() }
}

#[track_caller]
fn assert_value(world: &World, hosts: &[Host], expected: &str) {
    for &host in hosts {
        let value = world.lookup(host, "cart").map(|holder| holder.value.to_string());
        assert_eq!(value.as_deref(), Some(expected), "on {host}");
    }
}

/// Returns how the last holder of the name `cart` lost it, in the view of each running node.
fn losses(world: &World) -> Vec<Option<DeletionReason>> {
    let loss = |host| world.view(host).losses.get(&(scope(), name("cart"))).copied();
    world.up().into_iter().map(loss).collect()
}

#[test]
fn registration_on_all_members_times_out_during_partition() {
    for mut world in clusters(5, 3) {
        let process = world.spawn(N1);
        isolate(&mut world, N3);
        let request = world.request_within(N1, register("cart", &process, Replicas::All), secs(1));
        let answer = world.answer(request);
        assert_matches!(answer, Reply::Write(Err(WriteError::TimedOut { .. })));
    }
}

/// The two sides exchange their state through a third node, in either order.
///
/// Covers B128 in `tests/BEHAVIOURS.md`.
#[test]
fn conflict_winner_does_not_depend_on_sync_order() {
    for seed in seeds(10) {
        for order in [[N1, N3], [N3, N1]] {
            let mut world = World::new(seed, 3);
            world.partition(&[N1], &[N2]);
            split(&mut world, &[N1, N2], &[N3]);
            let early = world.spawn(N1);
            world.run_for(secs(1));
            let late = world.spawn(N3);

            // The later process registers first, but the age of the process decides.
            world.register(N3, "cart", &late).unwrap();
            world.run_for(secs(1));
            world.register(N1, "cart", &early).unwrap();

            for host in order {
                world.heal_link(host, N2);
                world.run_for(secs(3));
            }
            heal(&mut world);
            assert!(world.runs_process(&early), "{order:?}");
            assert!(!world.runs_process(&late), "{order:?}");
            assert_eq!(holder(&world, N2, "cart"), Some(early), "{order:?}");
            assert_eq!(losses(&world)[0], None, "n1 never saw the loser as the holder");
        }
    }
}

/// The error contains the holder even if the asked node did not know of it yet.
///
/// Covers B62 in `tests/BEHAVIOURS.md`.
#[test]
fn late_registration_is_refused_with_the_holder() {
    for mut world in clusters(10, 3) {
        let first = world.spawn(N2);
        let second = world.spawn(N2);
        world.run_until_converged(CONVERGENCE);
        // N1 receives the request before it can know of the registration on N2.
        world.request(N2, register("cart", &first, Replicas::One));
        let request_id = world.request(N1, register("cart", &second, Replicas::One));
        let refused = WriteError::NameTaken { name: name("cart"), holder: first };
        assert_eq!(world.answer(request_id), Reply::Write(Err(refused)));
    }
}

/// The process of a child loses its registered name when it fails, and when its node dies.
#[test]
fn name_loss_reports_restart_and_failover() {
    for mut world in clusters(5, 3) {
        let (child, _) = place(&mut world, cart());
        let register = |world: &mut World| {
            let process = world.find(N1, "cart").unwrap();
            world.register(N1, "cart", &process).unwrap();
            world.run_until_converged(CONVERGENCE);
            process
        };
        let process = register(&mut world);
        world.end_process(&process, Some("out of milk"));
        settle_for(&mut world, secs(1));
        assert_eq!(losses(&world), [Some(DeletionReason::Ended); 3]);

        register(&mut world);
        world.kill(home(&world, child));
        world.run_until_converged(CONVERGENCE);
        assert_eq!(losses(&world), [Some(DeletionReason::NodeLost); 2]);
        assert!(world.find(world.up()[0], "cart").is_some(), "the child lost its name");
    }
}

/// The holder of a name updates its value, and the node that accepts the update returns the new
/// value at once. Other processes cannot update it. An update that expects an outdated value fails.
///
/// Covers B83, B84, B127 in `tests/BEHAVIOURS.md`.
#[test]
fn holder_can_update_value_on_any_node() {
    for mut world in clusters(10, 3) {
        let holder = world.spawn(N1);
        let other = world.spawn(N2);
        world.register(N1, "cart", &holder).unwrap();
        world.run_until_converged(CONVERGENCE);

        assert!(world.update(N1, "cart", &holder, "", "a").is_ok());
        assert_value(&world, &[N1], "a");
        world.run_until_converged(CONVERGENCE);
        assert!(world.update(N3, "cart", &holder, "a", "b").is_ok());
        assert_value(&world, &[N1, N3], "b");

        let changed = WriteError::Changed { value: "b".into() };
        for host in [N1, N2, N3] {
            let stale = world.update(host, "cart", &holder, "a", "c");
            assert_eq!(stale, Err(changed.clone()));
            let refused = world.update(host, "cart", &other, "b", "c");
            assert_eq!(refused, Err(not_holder("cart", &other)));
        }
        world.run_until_converged(CONVERGENCE);
        assert_value(&world, &[N1, N2, N3], "b");
    }
}

#[test]
fn value_updated_during_partition_survives_heal() {
    for mut world in clusters(10, 3) {
        let holder = spawn_named(&mut world, N3, "cart");
        world.run_until_converged(CONVERGENCE);
        split(&mut world, &[N1, N2], &[N3]);
        world.update(N3, "cart", &holder, "", "during").unwrap();
        let refused = world.update(N1, "cart", &holder, "", "never");
        assert_eq!(refused, Err(not_holder("cart", &holder)));

        heal(&mut world);
        assert_value(&world, &[N1, N2, N3], "during");
    }
}
