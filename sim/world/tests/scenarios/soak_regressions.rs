//! Rare orders of events that random runs seldom reach, each as short as possible.

use std::assert_matches;

use ordu_core::internal::NodeInternals;

use crate::*;

/// A node that restarts during a partition finds no peer that knows its previous incarnation, and
/// may choose a lower one. After the heal, its peers report the higher incarnation, and the node
/// rejoins with one above it.
#[test]
fn node_restarted_during_partition_rejoins() {
    for mut world in clusters(20, 3) {
        world.partition(&[N1, N2], &[N3]);
        world.restart(N3);
        world.run_for(SILENCE);
        let child = world.start_child(N3, spec("ok")).unwrap().child;

        heal(&mut world);
        home(&world, child);
        assert_eq!(world.converged(N1), Ok(()));
    }
}

/// Each node restarted without the other, and sees the incarnation of the other as outdated.
#[test]
fn two_nodes_restarted_during_partition_rejoin() {
    for mut world in clusters(20, 2) {
        world.partition(&[N1], &[N2]);
        world.restart(N1);
        world.restart(N2);
        world.run_for(SILENCE);

        heal(&mut world);
        assert_eq!(world.converged(N2), Ok(()));
    }
}

/// A partitioned node that never saw the claim of a running child starts the child too. If this
/// start fails, the child keeps running on the other side.
#[test]
fn failed_start_during_partition_keeps_remote_child() {
    let flaky = Behaviour::fails_on(&[2]);
    for mut world in clusters_with(5, 3, |builder| builder.kind("fails-second", flaky.clone())) {
        world.cut_link(N2, N3);
        let start = |world: &mut World| world.start_child(N1, spec("fails-second")).unwrap().child;
        let mut children: Vec<_> = (0..12).map(|_| start(&mut world)).collect();
        while children.iter().all(|&child| home(&world, child) != N2) {
            children.push(start(&mut world));
        }
        split(&mut world, &[N1, N2], &[N3]);

        heal(&mut world);
        assert_run_once(&world, &children);
    }
}

/// A leaving node must not exit before its peers have the ends, or the children would run again.
#[test]
fn leaving_node_terminates_children_wherever_they_run() {
    for mut world in clusters(5, 3) {
        let children = populate(&mut world, "slow-stop", 20);
        let own = children[0];
        let host = home(&world, own);
        let other = *children.iter().find(|child| home(&world, **child) != host).unwrap();
        let _ = world.request(host, Command::Leave);
        let terminate = |child| Command::Terminate { scope: scope(), child };
        for request_id in [own, other].map(|child| world.request(host, terminate(child))) {
            assert_matches!(world.answer(request_id), Reply::Terminate(Ok(_)));
        }
        settle(&mut world);
        assert_eq!([own, other].map(|child| world.running_child(child)), [[], []]);
    }
}

/// The child started without a name, and its process got one later. If the process loses that name,
/// the child restarts without it.
#[test]
fn child_survives_the_loss_of_an_alias() {
    for mut world in clusters(10, 2) {
        split(&mut world, &[N1], &[N2]);
        let elder = spawn_named(&mut world, N1, "alias");
        world.run_for(secs(1));
        let child = world.start_child(N2, spec("ok")).unwrap();
        world.register(N2, "alias", &child.process).unwrap();

        heal(&mut world);
        assert_eq!(holder(&world, N2, "alias"), Some(elder), "the older process keeps the name");
        home(&world, child.child);
        assert_eq!(world.children(N1).len(), 1);
    }
}

/// A frame that arrives twice repeats neither a call nor a change that one node makes for another.
#[test]
fn repeated_frames_take_effect_once() {
    for mut world in clusters(10, 3) {
        let process = world.spawn(N1);
        world.set_network(Network { repeat_per_mille: 1_000, ..Network::lossy() });
        let mut counted = 0;
        for number in 0..20 {
            let name = format!("counter-{number}");
            if world.register(N2, &name, &process).is_ok() && world.count(N2, &name, 1).is_ok() {
                counted += 1;
            }
            let _ = world.unregister(N2, &name, &process);
        }
        world.set_network(Network::lan());
        world.run_for(LONG);
        assert!(counted > 0);
        assert!(world.total(&process) <= Some(20));
        world.run_until_converged(CONVERGENCE);
    }
}

/// The process of an unreachable child may still run, and be the older one.
#[test]
fn unreachable_child_survives_younger_one_of_its_name() {
    for mut world in clusters(10, 2) {
        split(&mut world, &[N1], &[N2]);
        let elder = world.start_child(N1, cart()).unwrap().child;
        world.run_for(secs(1));
        world.start_child(N2, cart()).unwrap();
        assert_eq!(world.count(N1, "cart", 5), Ok(5));
        world.heal();
        world.run_until(LONG, |world| {
            world.node(N2).unwrap().generations(scope(), elder).len() == 2
        });

        // The nodes have just met, and are partitioned again for longer than any failure timeout.
        split(&mut world, &[N1], &[N2]);
        heal(&mut world);
        home(&world, elder);
        assert_eq!(world.count(N2, "cart", 0), Ok(5));
    }
}

/// A restarted node announces its previous incarnation, and can stop again before it learns that no
/// peer needs the old journal. Such journals are still removed, instead of being copied to each new
/// incarnation.
#[test]
fn journals_of_repeatedly_restarted_nodes_are_removed() {
    for mut world in clusters(3, 4) {
        let hosts = world.up();
        for number in 0..200 {
            world.restart(hosts[number % 3]);
            world.run_for(millis(350));
        }
        let held = world.node(hosts[3]).expect("n4 was never restarted").journals().count();
        assert!(held <= 12, "n4 holds {held} journals of four nodes");

        settle(&mut world);
    }
}
