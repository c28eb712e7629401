//! Operators pause, resume and repair stored calls.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::assert_matches;

use ordu_core::wire::encode;

use crate::store::{Operation, Selection};
use crate::tests::model::{Code, Do, JobCode, ask, code, push, read, tell};
use crate::tests::world::{Fate, World, correct, reply};
use crate::{Action, CallRole, CallState, Control, NotRunCause, Repair, Response};

const CHANGED: Response = Response::Exists(true);

/// Gives the entity `key` three tokens: by a message, by a timer and by a job.
fn one_of_each(key: u64) -> Code {
    let job = JobCode { on_outcome: push(1), ..JobCode::default() };
    code([tell(key, push(1)), Do::Arm(0, 10, push(1)), Do::Start(0, job)])
}

#[test]
fn pause_holds_all_stored_calls_through_a_restart_while_calls_work() {
    for is_whole_shard in [false, true] {
        let set_paused = |world: &mut World, is_paused| {
            if is_whole_shard {
                world.control(Control::SetPaused(is_paused))
            } else {
                world.ask(0, Action::SetPaused(is_paused))
            }
        };
        let mut world = World::simple();
        assert_eq!(set_paused(&mut world, true), CHANGED);
        for key in [0, 1] {
            world.call(key, &one_of_each(key));
        }
        world.pass(1_000);
        world.restart();
        world.pass(20_500);
        assert_eq!(world.call(0, &read()), reply(&[]));
        let others = usize::from(!is_whole_shard);
        assert_eq!((world.tokens(1).len(), world.attempts.len()), (3 * others, others));
        assert_eq!((world.report().paused.len(), world.report().stuck), (1, Vec::new()));
        assert_eq!(set_paused(&mut world, false), CHANGED);
        assert_eq!([world.tokens(0), world.tokens(1)], [[1; 3]; 2]);
    }
}

#[test]
fn node_that_starts_paused_pauses_each_shard_until_it_is_resumed_once() {
    let mut world = World::simple();
    for key in [0, 1] {
        world.pass(1_000);
        world.config.paused_since = Some(world.clock(0).wall());
        world.restart();
        world.call(key, &one_of_each(key));
        world.pass(5_000);
        assert_eq!(world.tokens(key), []);
        assert_eq!(world.control(Control::SetPaused(false)), CHANGED);
        assert_eq!(world.tokens(key), [1; 3]);
        world.restart();
        world.pass(0);
        assert_eq!(world.report().paused, []);
    }
}

#[test]
fn corrected_call_runs_with_its_new_arguments() {
    let mut world = World::simple();
    world.call(0, &code([tell(0, code([Do::Fail])), Do::Arm(0, 5_000, code([Do::Fail]))]));
    for (role, token) in [(CallRole::Timer, 2), (CallRole::Message, 1)] {
        let correction = correct(encode(&push(token)).into());
        assert_eq!(world.repair(&world.view(role), correction), CHANGED);
    }
    assert_eq!(world.tokens(0), [1]);
    world.pass(5_000);
    assert_eq!(world.tokens(0), [1, 2]);
}

/// The world checks that all attempts have one id.
#[test]
fn restart_and_correction_replace_the_running_attempt_of_a_job() {
    let mut world = World::simple();
    let job = JobCode { takes_ms: 999_000, on_outcome: push(1), ..JobCode::default() };
    world.call(0, &code([Do::Start(0, job)]));
    let job = world.view(CallRole::Job);
    assert_eq!(world.repair(&job, Repair::Restart), CHANGED);
    assert_eq!((world.attempts.len(), world.running_jobs()), (2, 1));
    assert_eq!(world.repair(&job, correct(encode(&JobCode::default()).into())), CHANGED);
    assert_eq!((world.attempts.len(), world.tokens(0)), (3, [1].into()));
}

#[test]
fn job_that_runs_long_is_reported_without_counting_as_stuck() {
    let mut world = World::simple();
    world.call(0, &code([Do::Start(0, JobCode { takes_ms: 20_000, ..JobCode::default() })]));
    world.pass(9_000);
    assert_eq!(world.kind_report().long_jobs, []);
    world.pass(2_000);
    let report = world.kind_report();
    let [(_, job)] = &report.long_jobs[..] else { panic!("{report:?}") };
    assert_eq!((&job.id, job.attempts), (&world.view(CallRole::Job).id, 1));
    assert_eq!(report.stuck, []);
    world.pass(10_000);
    assert_eq!(world.kind_report().long_jobs, []);
}

#[test]
fn node_without_the_code_restarts_a_job_but_does_not_run_it() {
    let mut world = World::simple();
    world.call(0, &code([Do::Start(0, JobCode { failures: 1, ..JobCode::default() })]));
    world.config.kinds[0].has_code = false;
    world.restart();
    assert_eq!(world.repair(&world.view(CallRole::Job), Repair::Restart), CHANGED);
    assert_eq!((world.attempts.len(), world.view(CallRole::Job).state), (1, CallState::Waiting));
}

#[test]
fn discarded_question_pauses_its_ask_until_an_operator_supplies_the_reply() {
    let mut world = World::simple();
    world.call(0, &code([ask(1, code([Do::Fail]), push(1))]));
    let open = world.view(CallRole::Ask);
    let answer = correct(encode(&push(2)).into());
    let early = world.repair(&open, answer.clone());
    assert_matches!(early, Response::NotRun(NotRunCause::Invalid { .. }));
    assert_eq!(world.repair(&world.view(CallRole::Message), Repair::Discard), CHANGED);
    for _ in 0..2 {
        let [ask] = &world.report().stuck[..] else { panic!("health shows only the ask") };
        assert_eq!((&ask.entity, &ask.id, ask.state), (&open.entity, &open.id, CallState::Paused));
        world.restart();
        world.pass(0);
    }
    assert_eq!(world.repair(&open, answer), CHANGED);
    world.settle();
    assert_eq!((world.tokens(0), world.report().stuck), ([2].into(), Vec::new()));
}

#[test]
fn discarded_message_does_not_run_from_a_page_that_was_read_before() {
    for read_ms in [0, 50] {
        let mut world = World::simple();
        world.fate = Box::new(move |operation| {
            let Operation::Read(reads) = operation else { return Fate::Answer(0, 0) };
            Fate::Answer(0, if matches!(reads[0].rows, Selection::One(_)) { 0 } else { read_ms })
        });
        world.call(1, &code([1, 2, 3].map(|token| tell(0, push(token).taking(100)))));
        let second = world.store.views().nth(1).unwrap();
        assert_eq!(world.repair(&second, Repair::Discard), CHANGED);
        world.settle();
        assert_eq!(world.tokens(0), [1, 3]);
    }
}

#[test]
fn repair_is_answered_if_its_message_is_dropped_during_the_read() {
    let mut world = World::simple();
    world.control(Control::SetPaused(true));
    world.call(0, &code([tell(0, read()), Do::Delete]));
    let call =
        world.prepare(0, Action::Repair(world.view(CallRole::Message).id, Repair::Restart), 0);
    world.set_fate(Fate::Answer(0, 100));
    world.attempt(0, call);
    world.pass(0);
    world.set_fate(Fate::Answer(0, 0));
    world.control(Control::SetPaused(false));
    assert_eq!((world.wait(call), world.millis()), (Response::Exists(false), 0));
}
