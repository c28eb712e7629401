//! Children and names during a network partition, and after it heals.

use crate::names::metadata::assert_read;
use crate::*;

/// Each side of a partition forgets the other. After the heal the cluster has the members, children
/// and metadata of both sides, each once.
#[test]
fn long_partition_heals_as_union_of_clusters() {
    for mut world in clusters_with(10, 4, |builder| forgetting(builder, secs(30))) {
        let mut children = populate(&mut world, "counter", 8);
        world.partition(&[N1, N2], &[N3, N4]);
        world.run_for(secs(90));
        for (host, side) in [(N1, "left"), (N3, "right")] {
            assert_eq!(world.members(host).len(), 2, "{side} forgets the other side");
            children.push(world.start_child(host, named("counter", side)).unwrap().child);
            world.start_child(host, named("counter", "worker")).unwrap();
            assert_eq!(world.write_meta(host, side, Some("here"), Replicas::Two), Ok(()));
        }
        assert_eq!(world.running_name("worker").len(), 2);

        world.heal();
        settle_for(&mut world, LONG * 2);
        for host in [N1, N2, N3, N4] {
            assert_eq!(world.members(host).len(), 4, "{host} lists all members");
            assert_read(&world, &[host], "left", Some("here"));
            assert_read(&world, &[host], "right", Some("here"));
        }
        assert_run_once(&world, &children);
        assert_eq!(world.running_name("worker").len(), 1);
    }
}

/// After a heal, a node can learn of a new child before it sees the node that runs the child. The
/// node must not end the child.
#[test]
fn new_child_of_a_forgotten_node_is_not_terminated() {
    for mut world in clusters_with(10, 4, |builder| forgetting(builder, secs(30))) {
        world.partition(&[N1, N2], &[N3, N4]);
        world.run_for(secs(90));
        for number in 0..40 {
            for host in [N1, N3] {
                world.start_child(host, named("counter", &format!("name/{number}"))).unwrap();
            }
        }
        world.heal();
        settle_for(&mut world, LONG * 2);
        let mut stops = world.runs().iter().map(|run| &run.stop);
        assert!(stops.all(|stop| *stop != Some(StopReason::Terminated)));
    }
}

/// Two clusters meet for the first time. A node can learn of a child before it knows the node that
/// runs the child. The states of both sides must still merge, whatever the wall clocks show.
#[test]
fn child_on_an_unknown_node_is_merged_despite_wrong_clocks() {
    for seed in seeds(12) {
        let mut world = World::builder(seed, 4).build();
        world.partition(&[N1, N2], &[N3, N4]);
        for host in [N3, N4] {
            world.set_wall_offset_ms(host, if seed % 2 == 0 { 60_000 } else { -60_000 });
        }
        world.run_for(SILENCE + LONG);
        let names: Vec<String> = (0..40).map(|number| format!("name/{number}")).collect();
        for name in &names {
            for (host, more) in [(N1, 1), (N3, 10)] {
                world.start_child(host, named("counter", name)).unwrap();
                assert_eq!(world.count(host, name, more), Ok(more));
            }
        }

        // The sides meet at one link first.
        world.heal_link(N1, N3);
        world.run_for(LONG);
        world.heal();
        settle_for(&mut world, LONG * 2);
        let mut stops = world.runs().iter().filter_map(|run| run.stop.as_ref());
        assert!(stops.all(|stop| matches!(stop, StopReason::Conflict(_))));
        for name in &names {
            assert_eq!(world.count(N2, name, 0), Ok(11), "{name}");
        }
    }
}

/// A child runs on two nodes, and one of its processes loses against an older generation. The state
/// of its second process must reach the winner, too.
#[test]
fn second_process_of_a_merged_child_is_merged_too() {
    for mut world in clusters(10, 3) {
        split(&mut world, &[N1], &[N2, N3]);
        world.start_child(N1, cart()).unwrap();
        world.run_for(SHORT);
        let child = world.start_child(N2, cart()).unwrap().child;
        world.run_for(SHORT);
        split(&mut world, &[N2], &[N3]);
        assert_eq!(world.running_child(child), [N1, N2, N3]);
        for (host, more) in [(N1, 1), (N2, 10), (N3, 100)] {
            assert_eq!(world.count(host, "cart", more), Ok(more));
        }

        world.heal_link(N1, N2);
        world.run_for(LONG * 2);
        assert_eq!(world.count(N1, "cart", 0), Ok(11));

        world.heal();
        settle_for(&mut world, LONG * 2);
        assert_eq!(world.count(N1, "cart", 0), Ok(111));
        assert_eq!(world.children(N1).len(), 1);
    }
}

/// A partition creates a copy of a worker. After the heal the original keeps running, and has the
/// counts of both.
///
/// Covers B103 in `tests/BEHAVIOURS.md`.
#[test]
fn original_process_wins_over_partition_copy() {
    for mut world in clusters(20, 3) {
        let (cart, alone) = place(&mut world, cart());
        let majority = others(&world, alone);
        assert_eq!(world.count(alone, "cart", 100), Ok(100));

        split(&mut world, &[alone], &majority);
        assert_eq!(world.running_child(cart).len(), 2);
        assert_eq!(world.count(alone, "cart", 10), Ok(110));
        assert_eq!(world.count(majority[0], "cart", 1), Ok(1));

        heal(&mut world);
        assert_eq!(home(&world, cart), alone, "the original keeps running");
        assert_eq!(world.count(majority[1], "cart", 0), Ok(111));
    }
}

/// A partition shorter than the failure timeout has no effect.
///
/// Covers B141 in `tests/BEHAVIOURS.md`.
#[test]
fn short_partition_keeps_names_and_children() {
    for seed in seeds(10) {
        for closed in [false, true] {
            let mut world = World::new(seed, 3);
            let process = spawn_named(&mut world, N3, "cart");
            populate(&mut world, "ok", 9);

            let cut = if closed { World::partition_closed } else { World::partition };
            cut(&mut world, &[N1, N2], &[N3]);
            world.run_for(SHORT);
            assert!(world.lookup(N1, "cart").is_some(), "closed {closed}");
            heal(&mut world);
            assert_eq!(world.runs().len(), 10, "closed {closed}");
            assert_holder(&world, "cart", Some(&process));
        }
    }
}

/// One link between three or five nodes is cut, with or without its session. The other nodes
/// confirm that both ends are up, so no node is down and no child starts.
#[test]
fn one_cut_link_starts_no_child() {
    for seed in seeds(3) {
        for hosts in [3, 5] {
            for closed in [false, true] {
                let mut world = World::new(seed, hosts);
                start_children(&mut world, "ok", 12);
                world.run_until_converged(CONVERGENCE);

                if closed {
                    world.partition_closed(&[N1], &[N2]);
                } else {
                    world.partition(&[N1], &[N2]);
                }
                world.run_for(Duration::from_secs(60));
                assert_eq!(world.runs().len(), 12, "{hosts} hosts, closed {closed}");
                let status = world.status(N1, N2);
                assert_ne!(status, Some(MemberStatus::Down));

                world.heal();
                world.run_for(LONG);
                world.run_until_converged(CONVERGENCE);
                assert_eq!(world.runs().len(), 12, "{hosts} hosts, closed {closed}");
            }
        }
    }
}

/// A lossy network delays the result, and does not change it.
#[test]
fn lossy_network_only_delays_the_result() {
    for seed in seeds(5) {
        let mut world = World::builder(seed, 3).network(Network::lossy()).joined();
        let children = start_children(&mut world, "ok", 6);
        let process = world.spawn(N2);
        world.register_on(N2, "cart", &process, Replicas::All).unwrap();
        world.run_until_converged(Duration::from_secs(30));
        for child in children {
            home(&world, child);
        }
        assert_eq!(world.lookup(N3, "cart").unwrap().process, process);
    }
}

/// The network has all faults for 30 seconds, and a node crashes meanwhile. The cluster converges
/// once the network is good again.
#[test]
fn cluster_survives_a_wild_network() {
    for mut world in clusters(5, 3) {
        start_children(&mut world, "ok", 9);
        let cart = world.start_child(N1, named("counter", "cart")).unwrap().child;
        world.run_until_converged(CONVERGENCE);

        world.set_network(Network::wild());
        world.run_for(Duration::from_secs(15));
        world.kill(N2);
        world.run_for(Duration::from_secs(5));
        world.start(N2);
        world.run_for(Duration::from_secs(10));

        world.set_network(Network::lan());
        world.run_for(LONG);
        world.run_until_converged(Duration::from_secs(30));
        home(&world, cart);
        assert!(world.find(N3, "cart").is_some());
    }
}

/// One delta tells the loser's node of the merge and of the end of the child.
#[test]
fn merged_state_is_not_reported_as_lost_when_its_child_ends() {
    for mut world in clusters(10, 2) {
        let (child, winner) = place(&mut world, named("counter", "cart"));
        let loser = others(&world, winner)[0];
        split(&mut world, &[N1], &[N2]);
        wait(&mut world, LONG, |world| world.running_child(child).len() == 2);
        world.heal();
        wait(&mut world, LONG, |world| {
            events_of(world, winner).any(|event| matches!(event, Event::ConflictResolved { .. }))
        });

        world.cut_one_way(winner, loser);
        world.request(winner, Command::Terminate { scope: scope(), child });
        world.run_for(millis(100));
        heal(&mut world);
        assert_eq!(
            count_events(&world, |event| matches!(
                event,
                Event::ConflictResolved { has_won: false, .. }
            )),
            1
        );
        assert_eq!(count_events(&world, |event| matches!(event, Event::StateLost { .. })), 0);
    }
}

/// All nodes ensure the child at once, as at a startup. Its process can then belong to another
/// generation than the oldest.
#[test]
fn unused_replacement_loses_although_several_nodes_have_created_the_child() {
    for mut world in clusters(64, 3) {
        for number in 0..6 {
            let name = format!("cart/{number}");
            let command = || start_command(named("counter", &name));
            let requests = world.up().into_iter().map(|host| world.request(host, command()));
            let started =
                Vec::from_iter(requests).into_iter().map(|it| await_start(&mut world, it));
            let child = Vec::from_iter(started)[0].child;
            world.run_until_converged(CONVERGENCE);
            let original = world.find(N1, &name).unwrap();
            let home = world.running_child(child)[0];

            let rest = others(&world, home);
            split(&mut world, &[home], &rest);
            assert_eq!(world.running_child(child).len(), 2);
            heal(&mut world);
            assert_eq!(world.find(N1, &name), Some(original));
        }
    }
}
