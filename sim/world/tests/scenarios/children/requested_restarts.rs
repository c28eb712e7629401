//! Children that a caller restarts.

use ordu_core::{ChildError, Target};

use crate::*;

/// The process stops within its grace period. Its successor runs on the same node, under the same
/// name.
#[test]
fn any_node_can_restart_a_child() {
    for mut world in clusters(10, 3) {
        let (child, at) = place(&mut world, named("ok", "till"));

        for (asked, host) in (1..).zip([N1, N2, N3]) {
            let process = world.restart_child(host, child).unwrap();
            let runs = world.runs_of(child);
            assert_eq!(runs.len(), asked + 1);
            assert_eq!(runs[asked - 1].stop, Some(StopReason::Restarting));
            assert_eq!((home(&world, child), runs[asked].number), (at, process.number));
            assert_eq!(world.find(host, "till"), Some(process));
        }
        world.run_until_converged(CONVERGENCE);
    }
}

/// A restart does not wait for the backoff, and resets the budget.
#[test]
fn restart_skips_the_backoff() {
    let slow = |_, config: &mut Config| config.min_backoff = secs(20);
    for seed in seeds(5) {
        let fails = Behaviour::fails_on(&[2, 3, 4, 5, 6]);
        let mut world = World::builder(seed, 2).kind("fails", fails).configure(slow).joined();
        let spec = ChildSpec { budget: Some(ordu_core::Budget::default()), ..spec("fails") };
        let started = world.start_child(N1, spec).unwrap();
        let at = home(&world, started.child);
        world.run_until_converged(CONVERGENCE);
        world.end_process(&started.process, Some("killed"));
        for _ in 2..=6 {
            let host = others(&world, at)[0];
            let child = started.child;
            let answer =
                in_less_than(&mut world, secs(20), |world| world.restart_child(host, child));
            assert_eq!(answer, Err(ChildError::TimedOut { child }), "the start fails");
        }
        world.restart_child(at, started.child).unwrap();
        assert_eq!(home(&world, started.child), at, "the child stays on its node");
        assert_eq!(world.quarantined(at), []);
    }
}

/// The state of the old process is lost, and calls reach the new one.
#[test]
fn restarted_child_starts_without_old_state() {
    for mut world in clusters(5, 3) {
        let spec = ChildSpec { args: "40".into(), ..named("counter", "till") };
        let started = world.start_child(N2, spec).unwrap();
        world.run_until_converged(CONVERGENCE);
        let target = || Target::Child(scope(), started.child);
        assert_eq!(world.call(N3, target(), "2").unwrap().as_bytes(), b"42");

        let process = world.restart_child(N3, started.child).unwrap();
        assert_eq!(world.call(N3, target(), "2").unwrap().as_bytes(), b"42");
        let runs = world.runs_of(started.child);
        assert_eq!(runs[1].reason, Some(StartReason::Restarted));
        assert_eq!(runs[1].number, process.number);
    }
}

/// The node stops during the restart. The failover starts the child elsewhere, which answers the
/// caller.
#[test]
fn restart_is_answered_after_node_death() {
    for mut world in clusters(10, 3) {
        let (child, at) = place(&mut world, spec("slow-stop"));
        let host = others(&world, at)[0];
        let request_id = world.request(host, Command::Restart { scope: scope(), child });
        world.run_for(millis(500));
        world.kill(at);
        world.run_for(secs(4));

        let answer = world.answer(request_id);
        let Reply::Restart(Ok(process)) = answer else { panic!("{answer:?}") };
        assert_ne!(process.node(), &at.id(), "the child runs on another node");
    }
}

#[test]
fn restart_of_unreachable_or_unknown_child_fails() {
    for mut world in clusters(5, 3) {
        let (child, at) = place(&mut world, spec("ok"));
        let host = others(&world, at)[0];

        world.cut_link(at, host);
        world.break_session(at, host);
        world.run_for(millis(100));
        let unreachable = Err(ChildError::Unreachable { child });
        assert_eq!(world.restart_child(host, child), unreachable);
        heal_within(&mut world, CONVERGENCE);

        world.terminate(host, child).unwrap();
        assert_eq!(world.restart_child(host, child), Err(ChildError::Unknown { child }));
        world.run_until_converged(SHORT);
    }
}

/// Each run has a new process id and a higher epoch, and only the last process answers.
///
/// Covers B139 in `tests/BEHAVIOURS.md`.
#[test]
fn child_id_stays_valid_through_restarts_a_failover_and_a_leave() {
    for mut world in clusters(5, 4) {
        let child = world.start_child(N1, spec("echo")).unwrap().child;
        let mut runs = Vec::new();
        for step in ["crash", "restart", "kill", "leave", "terminate"] {
            world.run_for(LONG);
            let at = home(&world, child);
            let caller = others(&world, at)[0];
            let explained = world.explain(caller, child).unwrap();
            let claim = explained.claims.iter().find(|claim| claim.visible).unwrap();
            let process = claim.rank.process.clone();
            for (epoch, earlier) in &runs {
                assert!(*epoch < claim.epoch, "before the {step}: {explained:?}");
                let answer = world.call(caller, Target::Process(ProcessId::clone(earlier)), "hi");
                assert!(answer.is_err(), "{earlier} answers before the {step}");
            }
            let answer = world.call(caller, Target::Child(scope(), child), "hi");
            assert!(answer.is_ok(), "before the {step}: {answer:?}");
            runs.push((claim.epoch, process.clone()));
            match step {
                "crash" => world.end_process(&process, Some("it crashed")),
                "restart" => drop(world.restart_child(caller, child).unwrap()),
                "kill" => world.kill(at),
                "leave" => world.leave(at).unwrap(),
                _ => world.terminate(caller, child).unwrap(),
            }
        }
        assert_eq!(world.running_child(child), []);
        assert!(world.call(world.up()[0], Target::Child(scope(), child), "hi").is_err());
    }
}
