//! How children end, and which of them restart.

use std::time::Duration;

use ordu_core::{ChildError, ChildSpec, Restart, StopReason};
use ordu_sim::{N1, N2, N3, World, seeds, spec};

use crate::{CONVERGENCE, home, others, start_children};

fn with_restart(kind: &str, restart: Restart) -> ChildSpec {
    ChildSpec { restart, ..spec(kind) }
}

/// B9. A temporary child never restarts.
#[test]
fn killed_temporary_child_does_not_restart() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        let started = world.start_child(N1, with_restart("ok", Restart::Temporary)).unwrap();
        world.end_process(&started.process, Some("killed"));
        world.run_for(Duration::from_secs(5));

        assert_eq!(world.runs_of(started.child).len(), 1, "seed {seed}");
        assert!(world.children(N2).is_empty());
        world.assert_converged();
    }
}

/// B10. A transient child does not restart after a normal exit.
#[test]
fn finished_transient_child_does_not_restart() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        let spec = with_restart("ends-after-50ms", Restart::Transient);
        let started = world.start_child(N3, spec).unwrap();
        world.run_for(Duration::from_secs(5));

        assert_eq!(world.runs_of(started.child).len(), 1, "seed {seed}");
        assert!(world.children(N1).is_empty());
        world.assert_converged();
    }
}

/// B11. A transient child restarts after a failure.
#[test]
fn failed_transient_child_restarts() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        let started = world.start_child(N1, with_restart("ok", Restart::Transient)).unwrap();
        world.end_process(&started.process, Some("process failed"));
        world.run_for(Duration::from_secs(1));
        world.run_until_converged(CONVERGENCE);

        assert_eq!(world.runs_of(started.child).len(), 2, "seed {seed}");
        home(&world, started.child);
    }
}

/// B125. The restart delay of a crashing child grows, and other children are not affected.
#[test]
fn crash_loop_backs_off() {
    for seed in seeds(3) {
        let mut world = World::new(seed, 3);
        let healthy = start_children(&mut world, "ok", 6);
        let crashing = world.start_child(N1, spec("crash-after-50ms")).unwrap().child;
        world.run_for(Duration::from_secs(60));

        let runs = world.runs_of(crashing).len();
        assert!((4..60).contains(&runs), "{runs} starts in a minute; seed {seed}");
        for child in healthy {
            assert_eq!(world.runs_of(child).len(), 1, "a healthy child restarted; seed {seed}");
        }
    }
}

/// B132. A failed restart is retried.
#[test]
fn failed_restart_is_retried() {
    for seed in seeds(5) {
        let mut world = World::builder(seed, 3)
            .kind("second-start-fails", ordu_sim::Behaviour::fails_on(&[2, 3]))
            .joined();
        let started = world.start_child(N1, spec("second-start-fails")).unwrap();
        world.end_process(&started.process, Some("killed"));
        world.run_for(Duration::from_secs(1));
        world.run_until_converged(Duration::from_secs(20));

        assert_eq!(world.runs_of(started.child).len(), 2, "seed {seed}");
    }
}

/// B17. Any member can terminate any child.
#[test]
fn any_member_can_terminate_a_child() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        let child = world.start_child(N1, spec("ok")).unwrap().child;
        world.run_until_converged(CONVERGENCE);

        let stranger = others(&world, home(&world, child))[0];
        assert_eq!(world.terminate(stranger, child), Ok(()), "seed {seed}");
        assert!(world.running_child(child).is_empty(), "the process outlived the reply");
        assert_eq!(world.runs_of(child)[0].stop, Some(StopReason::Terminated));

        // The child does not restart, and every member knows that it has ended.
        world.run_for(Duration::from_secs(5));
        assert!(world.running_child(child).is_empty());
        for host in [N1, N2, N3] {
            let again = world.terminate(host, child);
            assert_eq!(again, Err(ChildError::Unknown { child }), "seed {seed}");
        }
        world.assert_converged();
    }
}

/// B136. A process that does not stop within its grace period is killed. The reply waits for that.
#[test]
fn slow_process_is_killed_after_grace_period() {
    for seed in seeds(3) {
        let mut world = World::new(seed, 3);
        let spec = ChildSpec { grace: Duration::from_millis(500), ..spec("slow-stop") };
        let child = world.start_child(N1, spec).unwrap().child;
        let before = world.now();
        assert_eq!(world.terminate(N1, child), Ok(()));

        let took = world.now().since(before);
        assert!(took >= Duration::from_millis(500), "{took:?}");
        assert!(took < Duration::from_secs(1), "{took:?}");
        assert!(world.running_child(child).is_empty());
    }
}
