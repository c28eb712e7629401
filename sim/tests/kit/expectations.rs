//! Each expectation fails in a run that breaks it, and holds in a correct run.

use std::cell::Cell;
use std::time::Duration;

use ordu_sim::kit::{
    Counterexample, Expectation, RandomFault, Simulation, always, at_most_one,
    at_most_one_per_side, eventually, eventually_one, eventually_running,
};
use ordu_sim::plan::{Aim, Fault, Profile};
use ordu_sim::{Behaviour, Class, Model, N1, N2, N3, Topology};

/// A process that does nothing, and panics on the message `true`.
struct Quiet;

impl Model for Quiet {
    const KIND: &'static str = "quiet";
    type Args = ();
    type Message = bool;
    type Reply = ();

    fn start((): (), _: Option<&[u8]>) -> Result<Self, String> {
        Ok(Self)
    }

    fn handle(&mut self, is_last: bool) {
        assert!(!is_last, "planned panic");
    }
}

fn quiet() -> Simulation {
    Simulation::new(3).child::<Quiet>("quiet", &()).seeds(2).duration(Duration::from_secs(30))
}

/// Isolates one machine until the end of the plan.
fn split() -> Simulation {
    let cut = Topology::Split { left: vec![N1, N2], right: vec![N3] };
    quiet().at(Duration::from_secs(1), Fault::Cut(cut))
}

/// Returns the counterexample of `expectation`, which must fail.
fn find_counterexample(simulation: Simulation, expectation: Expectation) -> Box<Counterexample> {
    let label = expectation.to_string();
    let found = simulation.expect(expectation).shrink_runs(20);
    let found = found.check().expect_err("the expectation must fail");
    assert_eq!(found.violation.promise, label);
    found
}

#[test]
fn split_breaks_at_most_one() {
    let found = find_counterexample(split(), at_most_one("quiet"));
    assert_eq!(found.violation.class, Class::Safety);
    assert!(found.violation.reason.contains("run \"quiet\" at the same time"), "{found}");

    // The expectation holds without a split, and after one.
    quiet().expect(at_most_one("quiet")).run();
    split().expect(at_most_one("quiet").once_converged()).expect(eventually_one("quiet")).run();
}

#[test]
fn converged_at_most_one_fails_without_waiting() {
    // Without an eventual expectation the run does not wait until one of the two processes stops.
    let found = find_counterexample(split(), at_most_one("quiet").once_converged());
    assert!(found.violation.at_us > 30_000_000, "{found}");
}

#[test]
fn long_conflict_breaks_at_most_one_per_side() {
    let slow = split().kind("quiet", Behaviour::ok().stopping_in(Duration::from_secs(4)));
    let found =
        find_counterexample(slow, at_most_one_per_side("quiet", Duration::from_millis(500)));
    assert!(found.violation.reason.contains("reach each other"), "{found}");
    assert!(found.violation.at_us > 30_000_000, "failed before the split ended:\n{found}");

    let with_time = || at_most_one_per_side("quiet", Duration::from_secs(20));
    split().expect(with_time()).run();
    quiet().random_fault(RandomFault::Crashes, Duration::from_secs(10)).expect(with_time()).run();
}

#[test]
fn failing_starts_break_eventual_expectations() {
    let never = || quiet().at(Duration::from_secs(1), Fault::Restart(N1));
    let run_or_not = |expectation: Expectation| {
        // The process starts only once, and the restarts stop it.
        let kind = Behaviour::fails_on(&(2..1_000).collect::<Vec<_>>());
        let all = [N1, N2, N3].into_iter();
        let all = all.fold(never(), |simulation, host| {
            simulation
                .at(Duration::from_secs(2 + 9 * u64::from(host.number())), Fault::Restart(host))
        });
        let found = find_counterexample(all.kind("quiet", kind), expectation);
        assert_eq!(found.violation.class, Class::Liveness);
        assert!(found.violation.reason.contains("after all faults were repaired"), "{found}");
    };
    run_or_not(eventually_running("quiet").within(Duration::from_secs(20)));
    run_or_not(eventually_one("quiet").within(Duration::from_secs(20)));

    never().expect(eventually_running("quiet")).expect(eventually_one("quiet")).run();
}

#[test]
fn none_or_two_processes_break_eventually_one() {
    // No process has this name, which also breaks the expectation.
    let found =
        find_counterexample(quiet(), eventually_one("unknown").within(Duration::from_secs(5)));
    assert!(found.violation.reason.contains("[] run \"unknown\""), "{found}");
    let split = split();
    let no_time = eventually_one("quiet").within(Duration::ZERO);
    let found = find_counterexample(split, no_time);
    assert!(found.violation.reason.contains("run \"quiet\""), "{found}");
}

#[test]
fn always_is_checked_at_every_step() {
    let found = find_counterexample(
        quiet(),
        always("nothing runs on n2 or n3", |moment| {
            match moment.running("quiet").iter().find(|&&host| host != N1) {
                Some(host) => Err(format!("it runs on {host}")),
                None => Err("it runs on n1".to_owned()),
            }
        }),
    );
    assert!(found.plan.steps.is_empty(), "the shrunk plan still has steps:\n{found}");

    let found = find_counterexample(
        quiet(),
        always("20 s do not pass", |moment| {
            assert!(moment.now().as_micros() < 20_000_000, "20 s passed");
            Ok(())
        }),
    );
    assert!(
        found.violation.reason.contains("20 s passed"),
        "the assertion message is missing:\n{found}"
    );
    assert!(found.violation.at_us.abs_diff(20_000_000) < 1_000_000, "{found}");
}

#[test]
fn child_lost_with_all_nodes_is_not_expected() {
    // All nodes die at once, so no node has a record of the child.
    let all_die = || {
        let kill =
            |simulation: Simulation, host| simulation.at(Duration::from_secs(9), Fault::Kill(host));
        [N1, N2, N3].into_iter().fold(quiet(), kill)
    };
    all_die().expect(eventually_running("quiet")).expect(eventually_one("quiet")).run();
    find_counterexample(
        all_die(),
        eventually("it runs", |moment| match moment.running("quiet")[..] {
            [] if moment.is_gone("quiet") => Err("it is gone".to_owned()),
            [..] => Ok(()),
        }),
    );

    // A child that never existed does not count as gone.
    find_counterexample(quiet(), eventually_running("unknown").within(Duration::from_secs(1)));
}

#[test]
fn eventual_state_must_persist() {
    let found = find_counterexample(
        quiet(),
        eventually("it is early", |moment| match moment.now().as_micros() < 40_000_000 {
            true => Ok(()),
            false => Err("it is late".to_owned()),
        }),
    );
    assert_eq!(found.violation.reason, "it is late");
}

#[test]
fn impure_model_is_detected() {
    thread_local!(static CALLS: Cell<u32> = const { Cell::new(0) });
    struct Impure;
    impl Model for Impure {
        const KIND: &'static str = "impure";
        type Args = ();
        type Message = ();
        type Reply = u32;
        fn start((): (), _: Option<&[u8]>) -> Result<Self, String> {
            Ok(Self)
        }
        fn handle(&mut self, (): ()) -> u32 {
            CALLS.replace(CALLS.get() + 1)
        }
    }
    let simulation = Simulation::new(2).child::<Impure>("impure", &()).calls::<Impure>(
        "impure",
        Duration::from_secs(5),
        |_| (),
    );
    let found = simulation.check().expect_err("the second run must differ");
    assert_eq!(found.violation.class, Class::NonDeterminism);
}

#[test]
fn profiles_add_children_and_faults() {
    for profile in [Profile::Full, Profile::Directed(Aim::ConflictThenDeath)] {
        let summary = Simulation::new(3)
            .child::<Quiet>("quiet", &())
            .calls::<Quiet>("quiet", Duration::from_secs(1), |_| false)
            .profile(profile)
            .seeds(3)
            .expect(eventually_one("quiet"))
            .run();
        assert!(summary.tally.processes > 3, "{profile} starts its own children: {summary:?}");
    }
}

#[test]
#[should_panic(expected = "invalid simulation: the plan refers to n3, but has only 2 machines")]
fn fault_on_unknown_machine_is_refused() {
    let simulation = Simulation::new(2).child::<Quiet>("quiet", &());
    simulation.at(Duration::from_secs(1), Fault::Kill(N3)).run();
}

#[test]
#[should_panic(expected = "cannot have a deadline")]
fn at_most_one_refuses_a_deadline() {
    let _ = at_most_one("quiet").within(Duration::from_secs(1));
}

#[test]
fn panicked_process_restarts() {
    let summary = quiet()
        .calls::<Quiet>("quiet", Duration::from_secs(10), |_| true)
        .expect(eventually_one("quiet"))
        .run();
    assert!(summary.tally.processes > summary.tally.runs, "{summary:?}");
}
