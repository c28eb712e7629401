//! How children end, and which of them restart.

use ordu_core::{ChildError, Restart};

use crate::*;

/// A child that restarts keeps its id, and gets a new process.
///
/// Covers B4, B9 to B11 in `tests/BEHAVIOURS.md`.
#[test]
fn children_restart_by_their_policy() {
    for (restart, failure, restarts) in [
        (Restart::Permanent, Some("killed"), true),
        (Restart::Transient, Some("killed"), true),
        (Restart::Transient, None, false),
        (Restart::Temporary, Some("killed"), false),
    ] {
        for mut world in clusters(10, 3) {
            let started = world.start_child(N1, ChildSpec { restart, ..spec("ok") }).unwrap();
            world.end_process(&started.process, failure);
            for pause in [secs(1), secs(4)] {
                world.run_for(pause);
                let runs = world.runs_of(started.child);
                assert_eq!(runs.len(), 1 + usize::from(restarts), "{restart:?}, {failure:?}");
                assert!(runs[1..].iter().all(|run| run.reason == Some(StartReason::Restarted)));
                assert!(runs[1..].iter().all(|run| !run.overlaps(runs[0])));
            }
            assert!(!world.runs_process(&started.process), "the old process runs again");
            assert_eq!(world.children(N2).len(), usize::from(restarts));
            world.assert_converged();
        }
    }
}

/// Any member can terminate any child.
///
/// Covers B17 in `tests/BEHAVIOURS.md`.
#[test]
fn any_member_can_terminate_a_child() {
    for mut world in clusters(10, 3) {
        let (child, at) = place(&mut world, spec("ok"));
        let stranger = others(&world, at)[0];
        assert_eq!(world.terminate(stranger, child), Ok(()));
        assert!(world.running_child(child).is_empty(), "the process outlived the reply");
        assert_eq!(world.runs_of(child)[0].stop, Some(StopReason::Terminated));

        // The child does not restart, and every member knows that it has ended.
        world.run_for(secs(5));
        assert!(world.running_child(child).is_empty());
        for host in [N1, N2, N3] {
            assert_eq!(world.terminate(host, child), Err(ChildError::Unknown { child }));
        }
        world.assert_converged();
    }
}

/// A process that does not stop within its grace period is killed. The reply waits for that.
///
/// Covers B136 in `tests/BEHAVIOURS.md`.
#[test]
fn slow_process_is_killed_after_grace_period() {
    for mut world in clusters(3, 3) {
        let spec = ChildSpec { grace: millis(500), ..spec("slow-stop") };
        let child = world.start_child(N1, spec).unwrap().child;
        let before = world.now();
        assert_eq!(world.terminate(N1, child), Ok(()));

        let took = world.now().since(before);
        assert!((500..1_000).contains(&took.as_millis()), "{took:?}");
        assert!(world.running_child(child).is_empty());
    }
}
