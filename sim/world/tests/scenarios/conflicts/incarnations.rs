//! A node that restarts while it is cut off, or needs a new incarnation, keeps what it confirms.

use ordu_core::StateLoss;

use crate::*;

const HOUR_MS: i64 = 3_600_000;

/// Restarts `hosts` twice while they are cut off from the others, with a heal in between. The
/// second time, their wall clocks are ahead by `offset_ms`.
fn restart_apart(world: &mut World, hosts: &[Host], offset_ms: i64) {
    let rest = Vec::from_iter(world.up().into_iter().filter(|host| !hosts.contains(host)));
    for offset_ms in [0, offset_ms] {
        heal(world);
        world.partition(hosts, &rest);
        hosts.iter().for_each(|host| world.kill(*host));
        for &host in hosts {
            world.set_wall_offset_ms(host, offset_ms);
            world.start(host);
        }
        world.run_for(SILENCE + LONG);
    }
}

/// Starts ten counters through `host`, each with a sum of seven, a name and a group.
fn fill(world: &mut World, host: Host) {
    for index in 0..10 {
        let child = format!("cart/{index}");
        let process =
            world.start_child(host, named("counter", &child)).expect("the child starts").process;
        world.run_for(millis(100));
        assert_eq!(world.count(host, &child, 7), Ok(7));
        assert_eq!(world.register(host, &format!("user/{index}"), &process), Ok(()));
        assert_eq!(world.join_group(host, "carts", &process, ""), Ok(()));
    }
}

fn assert_filled(world: &mut World, host: Host) {
    for index in 0..10 {
        assert_eq!(world.count(host, &format!("user/{index}"), 0), Ok(7));
    }
    assert_eq!(world.view(host).groups[&(scope(), name("carts"))].len(), 10);
    assert_eq!(count_events(world, |event| matches!(event, Event::StateLost { .. })), 0);
}

#[test]
fn nodes_that_restart_while_cut_off_merge_without_stopping_a_process() {
    for hosts in [&[N3][..], &[N2, N3]] {
        for mut world in clusters(10, 3) {
            restart_apart(&mut world, hosts, 0);
            fill(&mut world, N3);
            let spawned = spawn_named(&mut world, N3, "spawned");
            let member_id = world.node(N3).unwrap().member_id().cloned();

            heal(&mut world);
            assert_eq!(world.node(N3).unwrap().member_id(), member_id.as_ref());
            assert_holder(&world, "spawned", Some(&spawned));
            assert_filled(&mut world, N1);
        }
    }
}

/// With a clock that is behind, the nodes guess incarnations that their peers refuse.
#[test]
fn new_incarnation_takes_over_all_states_names_and_groups() {
    for hosts in [&[N3][..], &[N2, N3]] {
        for mut world in clusters(10, 3) {
            restart_apart(&mut world, hosts, -HOUR_MS);
            fill(&mut world, N3);
            let member_id = world.node(N3).unwrap().member_id().cloned();

            heal(&mut world);
            assert_ne!(world.node(N3).unwrap().member_id(), member_id.as_ref());
            assert_filled(&mut world, N1);
        }
    }
}

#[test]
fn exclusive_children_of_a_restarted_majority_keep_their_states() {
    for offset_ms in [0, -HOUR_MS] {
        for mut world in clusters_with(10, 3, |builder| builder.exclusive(3)) {
            restart_apart(&mut world, &[N2, N3], offset_ms);
            fill(&mut world, N3);

            heal(&mut world);
            assert_filled(&mut world, N1);
        }
    }
}

#[test]
fn forgotten_node_merges_its_states_into_the_replacements() {
    for mut world in clusters_with(10, 3, |builder| forgetting(builder, secs(30))) {
        fill(&mut world, N1);
        isolate(&mut world, N3);
        world.run_for(secs(90));

        heal_within(&mut world, LONG * 2);
        assert_filled(&mut world, N1);
    }
}

/// An unsupervised process cannot start again, and a busy one does not stop in time.
#[test]
fn states_that_cannot_reach_the_new_incarnation_are_reported() {
    let busy = |builder: WorldBuilder| builder.kind("busy", Behaviour::counter().stopping_in(LONG));
    for mut world in clusters_with(10, 3, busy) {
        restart_apart(&mut world, &[N3], -HOUR_MS);
        let child = world.start_child(N3, named("busy", "report")).unwrap().child;
        spawn_named(&mut world, N3, "spawned");

        heal(&mut world);
        let lost = events_of(&world, N3).filter_map(|event| {
            let Event::StateLost { child, reason: StateLoss::Interrupted, .. } = event else {
                return None;
            };
            Some(*child)
        });
        assert_eq!(Vec::from_iter(lost), [Some(child), None]);
    }
}
