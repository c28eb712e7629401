//! How children start, and how the cluster lists them.

use std::assert_matches;

use crate::*;

/// Each start of one specification creates a child, and its answer names a running process. Each
/// member lists, and so counts, the children of all members. Forty children practically never all
/// run on one node.
///
/// Covers B1, B2, B5, B14 to B16 in `tests/BEHAVIOURS.md`.
#[test]
fn any_member_starts_and_lists_children() {
    for mut world in clusters(10, 3) {
        assert!([N1, N2, N3].iter().all(|&host| world.children(host).is_empty()));
        let mut children = Vec::new();
        for host in [N1, N2, N3].into_iter().cycle().take(40) {
            let started = world.start_child(host, spec("ok")).unwrap();
            assert!(world.runs_process(&started.process) && started.replicated);
            children.push(started.child);
        }
        assert!(homes(&world, &children).len() > 1);

        world.run_until_converged(CONVERGENCE);
        children.sort_unstable();
        for host in [N1, N2, N3] {
            assert_eq!(Vec::from_iter(world.children(host).into_keys()), children, "on {host}");
        }
    }
}

/// A start function that has nothing to run is not a failure.
///
/// Covers B6 in `tests/BEHAVIOURS.md`.
#[test]
fn failed_or_ignored_start_leaves_no_child() {
    for (refused, error) in [
        (spec("never-starts"), StartChildError::Failed { reason: "never".into() }),
        (named("ignores", "nothing"), StartChildError::Ignored),
    ] {
        for mut world in clusters(10, 3) {
            assert_eq!(world.start_child(N2, refused.clone()), Err(error.clone()));
            world.run_for(CONVERGENCE);
            assert!(world.runs().is_empty() && world.children(N1).is_empty());
            world.assert_converged();
            world.start_child(N3, named("ok", "nothing")).unwrap();
        }
    }
}

/// Queries are answered at once while one child crashes after each slow start, and another child
/// starts slowly.
///
/// Covers B29 in `tests/BEHAVIOURS.md`.
#[test]
fn slow_starts_do_not_delay_queries() {
    let crashing = Behaviour::crashes_after(millis(10)).starting_in(secs(3));
    for mut world in clusters_with(5, 2, |builder| builder.kind("slow-crash", crashing.clone())) {
        let child = world.start_child(N1, spec("slow-crash")).unwrap().child;
        let other = world.request(N2, start_command(spec("slow-start")));
        for _ in 0..200 {
            world.run_for(millis(50));
            for host in [N1, N2] {
                assert!(world.children(host).contains_key(&child));
                world.explain(host, child).unwrap();
                assert_eq!(world.quarantined(host), []);
            }
        }
        await_start(&mut world, other);
    }
}

/// The start ends at its timeout, and the caller gets an error.
#[test]
fn hanging_start_times_out() {
    let hasty = |_, config: &mut Config| config.start_timeout = secs(2);
    for mut world in clusters_with(3, 3, |builder| builder.configure(hasty)) {
        let answer = world.start_child(N1, spec("hangs"));
        assert_matches!(answer, Err(StartChildError::Failed { .. }));
    }
}

/// One member receives 100 starts at once.
#[test]
fn concurrent_starts_are_all_answered() {
    for mut world in clusters(3, 3) {
        let requests = [(); 100].map(|()| world.request(N2, start_command(spec("ok"))));
        let children = requests.map(|request| await_start(&mut world, request).child);
        assert_eq!(BTreeSet::from(children).len(), 100);
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.runs().len(), 100, "each child starts once");
    }
}
