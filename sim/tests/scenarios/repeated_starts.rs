//! Starts that callers repeat because the answer was lost.

use std::time::Duration;

use ordu_core::{Blob, ChildId, Command, Outcome, Reply, Restart, StartChildError, StartReason};
use ordu_sim::{Host, N1, N2, N3, World, named, scope, seeds, spec};

use crate::{CONVERGENCE, LONG, home};

fn start_once_command(key: &str) -> Command {
    Command::StartOnce { scope: scope(), key: Blob::from(key), spec: spec("ok") }
}

/// B130. One key makes one child, however often and through whichever nodes its start is repeated.
#[test]
fn repeated_start_creates_one_child() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        let first = world.start_once(N1, "order/17", spec("ok")).unwrap();
        assert_eq!(first.child, ChildId::of_key(scope(), b"order/17"));
        for host in [N1, N2, N3, N1] {
            let again = world.start_once(host, "order/17", spec("ok")).unwrap();
            assert_eq!((again.child, &again.process), (first.child, &first.process));
            assert!(again.replicated, "seed {seed}");
        }
        let other = world.start_once(N2, "order/18", spec("ok")).unwrap();
        assert_ne!(other.child, first.child);
        assert_eq!(world.runs_of(first.child).len(), 1, "seed {seed}");
        world.run_until_converged(CONVERGENCE);
    }
}

/// Three nodes receive the same start at once. All return the same child.
#[test]
fn concurrent_identical_starts_create_one_child() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        let request_ids =
            [N1, N2, N3].map(|host| world.request(host, start_once_command("order/17")));
        world.run_for(Duration::from_secs(1));
        let children = request_ids.map(|request_id| {
            let answer = world.answer(request_id);
            let Reply::Start(Ok(started)) = answer else { panic!("{answer:?}; seed {seed}") };
            started.child
        });
        assert!(children.iter().all(|child| *child == children[0]));
        home(&world, children[0]);
        world.run_until_converged(CONVERGENCE);
    }
}

/// Two nodes accept different specifications under one key at once. All nodes keep the same one,
/// also if the node that accepted it restarts.
#[test]
fn concurrent_starts_of_one_key_converge() {
    for seed in seeds(20) {
        let mut world = World::new(seed, 3);
        for (host, kind) in [(N1, "ok"), (N2, "echo")] {
            let (key, spec) = (Blob::from("order/17"), spec(kind));
            world.request(host, Command::StartOnce { scope: scope(), key, spec });
        }
        world.run_for(Duration::from_secs(2));
        world.run_until_converged(CONVERGENCE);
        let child = ChildId::of_key(scope(), b"order/17");
        let kinds = [N1, N2, N3].map(|host| world.children(host)[&child].kind.clone());
        assert!(kinds.iter().all(|kind| *kind == kinds[0]), "{kinds:?}; seed {seed}");
        let spec_on = |world: &World, host: Host| {
            world.node(host).and_then(|node| node.spec(scope(), child)).cloned()
        };
        let specs = [N1, N2, N3].map(|host| spec_on(&world, host));
        assert!(specs.iter().all(|spec| *spec == specs[0]), "{specs:?}; seed {seed}");
        home(&world, child);
        let runs = world.runs_of(child).into_iter().find(|run| run.ended.is_none());
        assert_eq!(runs.map(|run| run.kind.as_str()), Some(kinds[0].as_str()), "seed {seed}");

        world.restart(if kinds[0] == "ok" { N1 } else { N2 });
        world.run_for(LONG);
        world.restart(N3);
        world.run_for(LONG);
        assert_eq!([N1, N2, N3].map(|host| spec_on(&world, host)), specs, "seed {seed}");
    }
}

/// The earliest specification is valid. A node that has started the child with a later one, because
/// the earliest was still on its way, stops that process.
#[test]
fn late_specification_replaces_running_process() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        world.partition(&[N2], &[N1, N3]);
        for (host, kind) in [(N2, "echo"), (N1, "ok")] {
            let (key, spec) = (Blob::from("order/17"), spec(kind));
            world.request(host, Command::StartOnce { scope: scope(), key, spec });
            world.run_for(Duration::from_millis(200));
        }
        world.heal();
        world.run_for(LONG);
        world.run_until_converged(CONVERGENCE);
        let child = ChildId::of_key(scope(), b"order/17");
        home(&world, child);
        let runs = world.runs_of(child).into_iter().find(|run| run.ended.is_none());
        assert_eq!(runs.map(|run| run.kind.as_str()), Some("echo"), "seed {seed}");
    }
}

/// B130. The node stops before it answers, and the caller repeats the start on another node.
#[test]
fn start_repeated_after_node_death_runs_once() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        world.request(N1, start_once_command("order/17"));
        world.run_for(Duration::from_micros(seed % 7 * 200));
        world.kill(N1);
        let started = world.start_once(N2, "order/17", spec("ok")).unwrap();
        world.run_for(LONG);
        world.run_until_converged(CONVERGENCE);
        assert_ne!(home(&world, started.child), N1, "seed {seed}");
        assert_eq!(world.children(N3).len(), 1);
    }
}

/// B130. The node that starts the children stops. Their callers get an answer in time, and a
/// repeated start finds the same child.
#[test]
fn starts_are_answered_although_their_target_stops() {
    for seed in seeds(5) {
        let mut world = World::new(seed, 3);
        let keys = Vec::from_iter((0..24).map(|number| format!("order/{number}")));
        let start = |key: &String| {
            let (key, spec) = (Blob::from(key.as_str()), spec("slow-start"));
            world.request_within(N1, Command::StartOnce { scope: scope(), key, spec }, LONG)
        };
        let requests = Vec::from_iter(keys.iter().map(start));
        world.run_for(Duration::from_secs(1));
        world.kill(N3);
        for (key, request) in keys.iter().zip(requests) {
            let reply = world.answer(request);
            let Reply::Start(Ok(first)) = reply else { panic!("{reply:?}; seed {seed}") };
            let again = world.start_once(N2, key, spec("slow-start")).unwrap();
            assert_eq!((again.child, &again.process), (first.child, &first.process), "seed {seed}");
            assert_ne!(home(&world, first.child), N3, "seed {seed}");
        }
        let children = world.children(N2);
        assert_eq!(children.len(), keys.len(), "seed {seed}");
        let failed_over = |&child: &ChildId| {
            world.runs_of(child).iter().any(|run| run.reason == Some(StartReason::FailedOver))
        };
        assert!(children.keys().any(failed_over), "no child was starting on n3; seed {seed}");
    }
}

/// Each side of a partition runs the child. After the heal one process is left.
#[test]
fn start_repeated_across_partition_leaves_one_child() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 4);
        let [a, b]: [Vec<Host>; 2] = [vec![N1, N2], vec![N3, Host::new(4)]];
        world.partition(&a, &b);
        world.run_for(LONG);
        let here = world.start_once(N1, "order/17", spec("ok")).unwrap();
        let there = world.start_once(N3, "order/17", spec("ok")).unwrap();
        assert_eq!(here.child, there.child);
        assert_eq!(world.running_child(here.child).len(), 2, "seed {seed}");
        world.heal();
        world.run_until_converged(LONG);
        home(&world, here.child);
    }
}

/// A key that was used for another specification is an error, and starts nothing.
#[test]
fn key_of_another_child_is_refused() {
    for seed in seeds(5) {
        let mut world = World::new(seed, 3);
        let child = world.start_once(N1, "order/17", spec("ok")).unwrap().child;
        world.run_until_converged(CONVERGENCE);
        let other = world.start_once(N2, "order/17", spec("echo"));
        assert_eq!(other.unwrap_err(), StartChildError::RequestReused { child }, "seed {seed}");
        for (key, bytes) in [(String::new(), 0), ("k".repeat(257), 257)] {
            let refused = world.start_once(N1, &key, spec("ok")).unwrap_err();
            assert_eq!(refused, StartChildError::BadRequestKey { bytes, max: 256 });
        }
        assert_eq!(world.children(N3).len(), 1);
    }
}

/// A repeated start of a child that has ended returns its outcome.
#[test]
fn ended_child_is_not_started_again() {
    for seed in seeds(5) {
        let mut world = World::new(seed, 3);
        let short = ordu_core::ChildSpec {
            restart: Restart::Transient,
            ..named("ends-after-50ms", "short")
        };
        let started = world.start_once(N1, "order/17", short.clone()).unwrap();
        world.run_for(Duration::from_secs(1));
        let again = world.start_once(N2, "order/17", short.clone());
        let outcome = Outcome::Finished;
        assert_eq!(again.unwrap_err(), StartChildError::Ended { outcome }, "seed {seed}");
        world.run_for(Duration::from_secs(9 * 60));
        assert!(
            world.start_once(N3, "order/17", short).is_err(),
            "outcomes are kept for ten minutes"
        );
        assert_eq!(world.runs_of(started.child).len(), 1, "seed {seed}");
        assert_eq!(world.lookup(N1, "short"), None);
    }
}

/// Outcomes are kept for ten minutes of monotonic time. Steps of the wall clock do not matter.
#[test]
fn outcomes_are_kept_for_ten_minutes() {
    const YEAR_MS: i64 = 365 * 24 * 3_600 * 1_000;
    for seed in seeds(4) {
        let mut world = World::new(seed, 3);
        let child = world.start_once(N1, "order/17", spec("ok")).unwrap().child;
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.terminate(N2, child), Ok(()), "seed {seed}");
        for (round, offset_ms) in [YEAR_MS, 0, -YEAR_MS].into_iter().enumerate() {
            for host in [N1, N2, N3] {
                world.set_wall_offset_ms(host, offset_ms);
            }
            world.run_for(Duration::from_secs(3 * 60));
            let outcome = Outcome::Terminated;
            let again = world.start_once(N3, "order/17", spec("ok"));
            assert_eq!(again, Err(StartChildError::Ended { outcome }), "{round}; seed {seed}");
        }
        world.run_for(Duration::from_secs(3 * 60));
        for host in [N1, N2, N3] {
            let node = world.node(host).expect("the node is up");
            assert!(!node.has_ended(scope(), child), "the outcome is still kept; seed {seed}");
        }
    }
}
