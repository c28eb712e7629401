//! In a healthy cluster, a request takes a few round trips, and never waits for a timer.

use ordu_core::quorum::Quorum;
use ordu_core::{Mode, Role};
use ordu_world::register;

use crate::*;

/// Ten round trips on a LAN, and far less than the intervals of heartbeats and digests.
const FEW_ROUND_TRIPS: Duration = millis(20);

const ALL_REPLICAS: [Replicas; 5] =
    [Replicas::One, Replicas::Two, Replicas::Majority, Replicas::All, Replicas::Up];

/// Returns clusters in which n5 is a client. Those of 13 nodes send short heartbeats.
fn healthy_clusters(mode: Mode) -> impl Iterator<Item = World> {
    let configure = move |host, config: &mut Config| {
        config.modes.insert(scope(), mode);
        if host == N5 {
            config.role = Role::Client;
        }
    };
    seeds(3).map(move |seed| {
        let hosts = if seed % 3 == 0 { 13 } else { 6 };
        let builder = World::builder(seed, hosts);
        let builder = if mode == Mode::Exclusive { builder.exclusive(4) } else { builder };
        let mut world = builder.configure(configure).joined();
        // New voters grant no leases at first.
        settle_for(&mut world, if mode == Mode::Exclusive { LONG } else { secs(1) });
        world
    })
}

#[track_caller]
fn promptly<T>(world: &mut World, act: impl FnOnce(&mut World) -> T) -> T {
    in_less_than(world, FEW_ROUND_TRIPS, act)
}

#[track_caller]
fn write_promptly(world: &mut World, host: Host, command: Command) {
    let request = world.request(host, command);
    let reply = promptly(world, |world| world.answer(request));
    let Reply::Write(Ok(token)) = reply else { panic!("the write failed: {reply:?}") };
    let request = world.request(N4, Command::CatchUp { token });
    assert_eq!(promptly(world, |world| world.answer(request)), Reply::CatchUp(Ok(())));
}

/// Members acknowledge an entry to its writer, which here is not the node that waits.
#[test]
fn writes_for_a_remote_process_take_round_trips() {
    for mut world in healthy_clusters(Mode::Eventual) {
        let process = world.spawn(N2);
        for (host, replicas) in [N1, N5].into_iter().flat_map(|at| ALL_REPLICAS.map(|it| (at, it)))
        {
            write_promptly(&mut world, host, register("cart", &process, replicas));
            let join = Command::JoinGroup {
                scope: scope(),
                group: name("room"),
                process: process.clone(),
                metadata: Blob::default(),
                replicas,
            };
            write_promptly(&mut world, host, join);
            promptly(&mut world, |world| world.update(host, "cart", &process, "", "new")).unwrap();
            promptly(&mut world, |world| world.leave_group(host, "room", &process)).unwrap();
            promptly(&mut world, |world| world.unregister(host, "cart", &process)).unwrap();
            world.run_for(FEW_ROUND_TRIPS);
        }
    }
}

#[test]
fn requests_about_a_child_take_round_trips() {
    for mode in [Mode::Eventual, Mode::Quorum(Quorum::Uniform), Mode::Exclusive] {
        for mut world in healthy_clusters(mode) {
            for host in [N1, N2, N5] {
                let started = promptly(&mut world, |world| world.start_child(host, cart()));
                let child = started.unwrap().child;
                promptly(&mut world, |world| world.restart_child(host, child)).unwrap();
                let (kind, args) = ("counter".into(), Blob::from("7"));
                let replace = Command::ReplaceArgs { scope: scope(), child, kind, args };
                write_promptly(&mut world, host, replace.clone());
                write_promptly(&mut world, N3, replace);
                promptly(&mut world, |world| world.release_child(host, child)).unwrap();
                promptly(&mut world, |world| world.terminate(host, child)).unwrap();
                // This retry waits until a majority holds an end that another node has written.
                let _ = promptly(&mut world, |world| world.terminate(N3, child));
                world.run_for(FEW_ROUND_TRIPS);
            }
        }
    }
}

/// The waiting node asks each member once, and does not poll the one that lags behind.
#[test]
fn waiting_for_a_slow_member_causes_little_traffic() {
    for mut world in clusters(3, 3) {
        let process = world.spawn(N2);
        settle_for(&mut world, secs(1));
        world.set_bulk_lag(N2, N3, millis(100));
        let before = world.sent_bytes();
        let register = |world: &mut World| world.register_on(N1, "cart", &process, Replicas::All);
        assert_eq!(in_less_than(&mut world, millis(100) + FEW_ROUND_TRIPS, register), Ok(()));
        assert!(holder(&world, N3, "cart").is_some(), "the write did not wait for n3");
        let bytes = world.sent_bytes() - before;
        assert!(bytes < 2_000, "the nodes sent {bytes} bytes");
    }
}
