//! Causal tokens: a read through one node shows what was written through another.

use ordu_core::{CausalToken, WaitError};
use ordu_world::register;

use crate::*;

const LONG: Duration = secs(30);

/// Registers `process` as `name` through `host`, and returns the token of the write.
fn write_name(world: &mut World, host: Host, name: &str, process: &ProcessId) -> CausalToken {
    let request_id = world.request(host, register(name, process, Replicas::One));
    let reply = world.answer(request_id);
    let Reply::Write(Ok(token)) = reply else { panic!("the registration failed: {reply:?}") };
    token
}

fn catch_up(
    world: &mut World,
    host: Host,
    token: &CausalToken,
    within: Duration,
) -> Result<(), WaitError> {
    let command = Command::CatchUp { token: token.clone() };
    let request_id = world.request_within(host, command, within);
    let reply = world.answer(request_id);
    let Reply::CatchUp(result) = reply else { panic!("unexpected reply: {reply:?}") };
    result
}

/// With the token of a write, a caller reads that write on every node, also over a lossy network.
/// Joined tokens show the writes of both.
///
/// Covers B127 in `tests/BEHAVIOURS.md`.
#[test]
fn token_shows_writes_on_other_nodes() {
    for mut world in clusters(20, 3) {
        let processes = [N1, N2].map(|host| world.spawn(host));
        // N3 registers a process of N2, and the name is visible on both.
        let mut token = write_name(&mut world, N3, "right", &processes[1]);
        world.set_network(Network::lossy());
        token.join(&write_name(&mut world, N1, "left", &processes[0]));
        for host in [N3, N2, N1] {
            assert_eq!(catch_up(&mut world, host, &token, LONG), Ok(()));
            assert_eq!(holder(&world, host, "left").as_ref(), Some(&processes[0]));
            assert_eq!(holder(&world, host, "right").as_ref(), Some(&processes[1]));
        }
    }
}

/// The answer to a start has a token that shows the child and its process.
#[test]
fn token_of_a_start_shows_the_child() {
    for mut world in clusters(20, 3) {
        let started = world.start_child(N1, named("echo", "it")).unwrap();
        world.set_network(Network::lossy());
        for host in [N2, N3] {
            assert_eq!(catch_up(&mut world, host, &started.token, LONG), Ok(()));
            assert_eq!(world.find(host, "it"), Some(started.process.clone()));
        }
    }
}

/// The tokens of a termination and of an unregistration show on other nodes that the names are
/// free.
#[test]
fn token_of_a_removal_shows_free_name() {
    for mut world in clusters(20, 3) {
        let child = world.start_child(N1, named("echo", "child")).unwrap().child;
        let process = spawn_named(&mut world, N2, "process");
        world.run_until_converged(LONG);
        world.set_network(Network::lossy());
        let ended = world.request(N1, Command::Terminate { scope: scope(), child });
        let unregister = Command::Unregister { scope: scope(), name: name("process"), process };
        let unregistered = world.request(N2, unregister);
        let Reply::Terminate(Ok(mut token)) = world.answer(ended) else { panic!("refused") };
        let Reply::Write(Ok(other)) = world.answer(unregistered) else { panic!("refused") };
        token.join(&other);
        assert_eq!(catch_up(&mut world, N3, &token, LONG), Ok(()));
        spawn_named(&mut world, N3, "process");
        assert!(world.children(N3).is_empty());
    }
}

/// During a partition the read fails at its deadline. After the heal it succeeds.
#[test]
fn failed_catch_up_names_the_missing_journal() {
    for mut world in clusters(10, 3) {
        let process = world.spawn(N1);
        world.partition(&[N1], &[N2, N3]);
        let token = write_name(&mut world, N1, "far", &process);
        let missing = catch_up(&mut world, N3, &token, secs(2));
        let Err(WaitError::NotCaughtUp { journal, here, demanded }) = missing else {
            panic!("{missing:?}");
        };
        assert_eq!((journal, here < demanded), (process.member_id.clone(), true));

        world.heal();
        assert_eq!(catch_up(&mut world, N3, &token, LONG), Ok(()));
        assert_eq!(holder(&world, N3, "far"), Some(process));
    }
}

/// The last writes of a stopped incarnation cannot arrive any more, so no caller waits for them.
#[test]
fn lost_writes_are_not_awaited() {
    for mut world in clusters(10, 3) {
        let process = world.spawn(N1);
        world.partition(&[N1], &[N2, N3]);
        let token = write_name(&mut world, N1, "lost", &process);
        let command = Command::CatchUp { token };
        let request_id = world.request_within(N3, command, secs(60));
        world.kill(N1);
        world.heal();
        world.restart(N1);

        assert_eq!(world.answer(request_id), Reply::CatchUp(Ok(())));
        assert_eq!(holder(&world, N3, "lost"), None);
    }
}
