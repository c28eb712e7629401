//! How nodes leave a cluster.

use std::assert_matches;

use ordu_core::internal::Random;

use crate::*;

/// A node writes after its final leave message. No member acknowledges that write, so the leave
/// does not wait for it.
#[test]
fn write_after_leave_message_does_not_delay_leave() {
    for mut world in clusters(20, 3) {
        let process = spawn_named(&mut world, N1, "late");
        world.run_until_converged(CONVERGENCE);

        let left = world.now();
        let leave = world.request(N1, Command::Leave);
        world.run_for(Duration::from_micros(50 * (world.seed() % 20)));
        if world.reply(leave).is_some() {
            // All members acknowledged the leave before.
            continue;
        }
        let unregister = Command::Unregister { scope: scope(), name: name("late"), process };
        let unregister = world.request(N1, unregister);
        assert_matches!(world.answer(unregister), Reply::Write(Ok(_)));
        assert_eq!(world.answer(leave), Reply::Leave(Ok(())));
        assert!(world.now().since(left) < secs(1));
    }
}

/// A member acknowledges a leave in a later session if the first one breaks.
#[test]
fn leave_survives_a_broken_session() {
    let far = delayed(secs(1));
    for mut world in clusters(40, 3) {
        world.set_link(N1, N3, &far);
        world.run_until_converged(CONVERGENCE);

        // The leave waits for the distant n3. n2 has received it, but its acknowledgement is lost
        // with the session.
        let left = world.now();
        let leave = world.request(N1, Command::Leave);
        world.run_for(Duration::from_micros(50 * (world.seed() % 40)));
        world.break_session(N1, N2);
        assert_eq!(world.answer(leave), Reply::Leave(Ok(())));
        let took = world.now().since(left);
        assert!((2_000..5_000).contains(&took.as_millis()), "{took:?}");
        world.run_until_converged(CONVERGENCE);
    }
}

/// A crashed node had accepted children that only the leaving node knows. The leaving node stays
/// until a remaining member has received them, and a short loss of the session does not end the
/// wait. The remaining member accepts them even after the final leave message.
#[test]
fn leaving_node_first_hands_over_unique_entries() {
    const CHILDREN: usize = 40;
    let far = delayed(millis(200));
    for seed in seeds(20) {
        let small = |_, config: &mut Config| config.tuning.delta_entries_max = 1;
        let mut world = World::builder(seed, 3).absent(N3).configure(small).joined();
        let start = |_| world.start_child(N2, spec("ok")).unwrap().child;
        let children: Vec<_> = (0..CHILDREN).map(start).collect();
        world.run_until_converged(CONVERGENCE);
        world.kill(N2);
        world.set_link(N1, N3, &far);
        world.start(N3);
        wait(&mut world, LONG, |world| world.status(N1, N3).is_some());

        assert!(!is_ready(&world, N3), "n3 is ready too early");
        let leave = world.request(N1, Command::Leave);
        if seed % 2 == 1 {
            world.run_for(millis(50 * (seed % 20)));
            world.break_session(N1, N3);
        }
        assert_eq!(world.answer(leave), Reply::Leave(Ok(())));
        world.run_until_converged(CONVERGENCE);
        assert_eq!(homes(&world, &children), [N3].into());
    }
}

/// A node that has been silent for long is no longer sent to new members. Its state does not delay
/// a leave.
#[test]
fn long_silent_member_does_not_delay_leave() {
    for mut world in clusters_with(10, 3, |builder| forgetting(builder, secs(40))) {
        populate(&mut world, "ok", 6);
        world.crash_machine(N2);
        world.run_for(secs(25));
        world.restart(N3);
        world.run_for(LONG);

        assert_eq!(in_less_than(&mut world, secs(1), |world| world.leave(N1)), Ok(()));
        world.run_until_converged(CONVERGENCE);
    }
}

/// One member cannot receive the leave message. It learns of the leave from the others, even if
/// digests are rare, and no member declares the node down.
#[test]
fn members_relay_leave_to_unreachable_member() {
    let rare = |_, config: &mut Config| config.tuning.digest_interval = secs(5);
    for mut world in clusters_with(20, 4, |builder| builder.configure(rare)) {
        populate(&mut world, "counter", 4);
        world.partition_closed(&[N1], &[N3]);
        world.leave(N1).unwrap();
        world.run_for(LONG);
        for host in [N2, N3, N4] {
            assert_eq!(world.status(host, N1), None, "{host} still lists n1");
        }
    }
}

/// The members delete the journal of a stopped node at different times, so its successor can get a
/// copy with ends and tombstones that the staying members no longer have.
#[test]
fn nodes_leave_together_soon_after_their_restarts() {
    for mut world in clusters_with(40, 6, |builder| forgetting(builder, secs(30))) {
        let mut random = Random::new(world.seed());
        let hosts = world.up();
        for (from, to) in hosts.iter().flat_map(|from| hosts.iter().map(move |to| (*from, *to))) {
            if from != to {
                world.set_one_way(from, to, &delayed(millis(random.below(10))));
            }
        }
        let mut children = populate(&mut world, "counter", 15);
        for (&host, pause_max) in hosts[3..].iter().zip([500, 500, 5_000]) {
            for child in children.drain(..3) {
                world.terminate(host, child).unwrap();
            }
            for value in [Some("value"), None] {
                world.write_meta(host, "key", value, Replicas::Two).unwrap();
            }
            assert_eq!(world.leave(host), Ok(()));
            world.run_for(millis(random.below(pause_max)));
            world.restart(host);
            wait(&mut world, LONG, |world| is_ready(world, host));
        }
        world.run_for(millis(random.below(6_000)));
        let leaves = hosts[3..].iter().map(|host| world.request(*host, Command::Leave));
        for leave in Vec::from_iter(leaves) {
            assert_eq!(world.answer(leave), Reply::Leave(Ok(())));
        }
    }
}
