//! Member roles (workers, witnesses and clients).

use ordu_core::{RequestError, Role};

use crate::*;

/// Gives `role` to the machines `chosen`.
fn with_role(builder: WorldBuilder, chosen: &'static [Host], role: Role) -> WorldBuilder {
    builder.configure(move |host, config| {
        if chosen.contains(&host) {
            config.role = role;
        }
    })
}

/// A client reads, calls, starts and terminates children, and runs none.
#[test]
fn children_outlive_the_client_that_started_them() {
    for mut world in clusters_with(10, 3, |builder| with_role(builder, &[N3], Role::Client)) {
        let mut children = Vec::new();
        for number in 0..8 {
            let named = named("counter", &format!("c/{number}"));
            let started = world.start_child(N3, named).expect("a client may start children");
            assert!(started.replicated, "the client and the worker have the child");
            children.push(started.child);
        }
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.load(N3), 0);
        assert_eq!(world.count(N3, "c/0", 2), Ok(2));
        let ended = children.pop().expect("eight children were started");
        assert_eq!(world.terminate(N3, ended), Ok(()));
        for host in [N1, N2, N3] {
            let client = &world.members(host)[&N3.id()];
            assert_eq!((client.role, client.kinds.len()), (Role::Client, 0), "as {host} sees it");
            assert_eq!(world.members(host)[&N1.id()].role, Role::Worker, "as {host} sees it");
        }

        world.kill(N3);
        settle(&mut world);
        assert_run_once(&world, &children);
        assert_eq!(world.runs().len(), 8, "a child restarted");
    }
}

/// A client takes over no children, even as the last member. A worker that joins later does.
#[test]
fn client_takes_over_no_children() {
    for seed in seeds(10) {
        let mut world = with_role(World::builder(seed, 3), &[N2], Role::Client).absent(N3).joined();
        let children = populate(&mut world, "ok", 6);
        assert_eq!(world.load(N1), 6);

        lose(&mut world, N1);
        assert_eq!(world.load(N2), 0);
        assert_eq!(world.children(N2).len(), 6, "the client lists all children");

        world.start(N3);
        settle(&mut world);
        assert_eq!(homes(&world, &children), [N3].into());
    }
}

/// The names of processes on a client are visible on all nodes until the client is down.
#[test]
fn client_names_are_hidden_when_it_stops() {
    for mut world in clusters_with(10, 3, |builder| with_role(builder, &[N3], Role::Client)) {
        let process = world.spawn(N3);
        assert_eq!(world.register_on(N3, "browser", &process, Replicas::All), Ok(()));
        assert_holder(&world, "browser", Some(&process));
        assert_eq!(world.count(N1, "browser", 3), Ok(3), "the process can be called");

        lose(&mut world, N3);
        assert_eq!(world.status(N1, N3), Some(MemberStatus::Down));
        assert_eq!(world.lookup(N1, "browser"), None);
        world.run_until_converged(CONVERGENCE);
    }
}

/// Silent clients delay no registration, and reachable ones do not complete a majority.
#[test]
fn clients_do_not_count_in_majorities() {
    for mut world in clusters_with(10, 4, |builder| with_role(builder, &[N3, N4], Role::Client)) {
        let process = world.spawn(N1);
        // Neither client can acknowledge the name, and no registration waits for them.
        world.partition(&[N1, N2], &[N3, N4]);
        for (name, replicas) in [("m", Replicas::Majority), ("a", Replicas::All)] {
            let register = |world: &mut World| world.register_on(N1, name, &process, replicas);
            assert_eq!(in_less_than(&mut world, secs(1), register), Ok(()));
        }

        // The clients do not replace the stopped worker in any count.
        world.heal();
        lose(&mut world, N2);
        for (name, replicas) in [("t", Replicas::Two), ("n", Replicas::Majority)] {
            let answer = world.register_on(N1, name, &process, replicas);
            assert_eq!(answer, Err(WriteError::TimedOut { wanted: 2 }), "{name}");
        }
    }
}

/// A worker with only a client beside it reports its starts as not replicated.
#[test]
fn client_does_not_count_as_second_copy() {
    for mut world in clusters_with(10, 2, |builder| with_role(builder, &[N2], Role::Client)) {
        let started = world.start_child(N1, spec("ok")).expect("the worker runs the child");
        assert!(!started.replicated, "the client does not count as a second copy");
        assert_eq!(world.terminate(N1, started.child), Ok(()));

        // A write of the client itself is on two nodes as soon as the worker has it.
        let started = world.start_child(N2, spec("ok")).expect("the worker runs the child");
        assert!(started.replicated, "the client and the worker have the child");
        assert_eq!(world.terminate(N2, started.child), Ok(()));
    }
}

#[test]
fn witness_counts_in_majorities_and_runs_nothing() {
    for mut world in clusters_with(10, 3, |builder| with_role(builder, &[N3], Role::Witness)) {
        let children = populate(&mut world, "ok", 12);
        assert_eq!(world.load(N3), 0);
        assert_eq!(world.load(N1) + world.load(N2), 12);

        // Without the other worker, the witness completes the majority.
        let process = world.spawn(N1);
        lose(&mut world, N2);
        let held = world.register_on(N1, "m", &process, Replicas::Majority);
        assert_eq!(held, Ok(()));
        world.run_until_converged(CONVERGENCE);
        assert_eq!(homes(&world, &children), [N1].into());
    }
}

/// Clients wait for a worker without a time limit.
#[test]
fn clients_alone_do_not_form_a_cluster() {
    for seed in seeds(10) {
        let mut world =
            with_role(World::builder(seed, 3), &[N2, N3], Role::Client).absent(N1).build();
        world.run_for(LONG * 3);
        for host in [N2, N3] {
            assert!(world.members(host).is_empty(), "{host} is in no cluster");
        }
        let refused = world.start_child(N2, spec("ok"));
        assert_eq!(refused, Err(RequestError::NotReady.into()));

        world.start(N1);
        settle(&mut world);
        for host in [N1, N2, N3] {
            assert_eq!(world.members(host).len(), 3, "as {host} sees it");
        }
    }
}
