//! The steps of jobs, in the situations that random runs seldom reach.

use alloc::vec;
use alloc::vec::Vec;
use core::assert_matches;

use ordu_core::Blob;

use crate::rows::{JOBS, STEPS};
use crate::tests::model::{Do, JobCode, StepCode, code, push};
use crate::tests::stored_calls::Ending;
use crate::tests::world::{Fate, World, action, correct};
use crate::{Action, CallRole, CallState, JobEnd, NotRunCause, Repair, Response, TurnCause};

/// Starts a job that never finishes, with a step and a write to the paused entity 1.
fn job_with_a_waiting_write(on_outcome: Vec<Do>) -> World {
    let mut world = World::simple();
    world.ask(1, Action::SetPaused(true));
    let steps = vec![StepCode::Work(0), StepCode::Write(1, push(7))];
    let job =
        JobCode { takes_ms: 999_000, steps, on_outcome: code(on_outcome), ..JobCode::default() };
    world.call(0, &code([Do::Start(0, job)]));
    world.pass(100);
    world
}

fn first_step(world: &mut World) -> &mut Blob {
    world.store.rows.iter_mut().find(|((_, row), _)| row[0] == STEPS).unwrap().1
}

#[test]
fn retry_of_a_discard_does_not_end_the_wait_for_a_write() {
    let mut world = job_with_a_waiting_write(Vec::new());
    world.call(0, &code([Do::Cancel(0)]));
    world.pass(20_000);
    let discard = world.calls.len();
    world.repair(&world.view(CallRole::Job), Repair::Discard);
    world.repeat(discard);
    world.pass(1_000);
    assert_eq!(world.store.calls.endings, []);
    world.repair(&world.view(CallRole::Job), Repair::Discard);
    world.pass(1_000);
    assert_eq!(world.store.calls.endings, [Ending::InDoubt(JobEnd::Cancelled)]);
}

#[test]
fn damaged_step_pauses_its_job_instead_of_running_again() {
    let mut world = job_with_a_waiting_write(Vec::new());
    let sound = core::mem::take(first_step(&mut world));
    world.restart();
    world.pass(5_000);
    let job = world.view(CallRole::Job);
    assert_eq!((job.state, world.attempts.len()), (CallState::Paused, 1));
    *first_step(&mut world) = sound;
    world.repair(&job, Repair::Restart);
    world.pass(100);
    assert_eq!(world.attempts[1].run.as_ref().unwrap().steps.len(), 2);
}

#[test]
fn outcome_keeps_its_steps_until_it_is_handled() {
    let mut world = job_with_a_waiting_write(vec![Do::Break]);
    world.is_broken = true;
    world.ask(1, Action::SetPaused(false));
    world.call(0, &code([Do::Cancel(0)]));
    world.pass(20_000);
    let Action::Call { message, .. } = action(&push(1)) else { unreachable!() };
    let refusal = world.repair(&world.view(CallRole::Message), correct(message));
    assert_matches!(refusal, Response::NotRun(NotRunCause::Invalid { .. }));

    let sound = core::mem::take(first_step(&mut world));
    world.is_broken = false;
    world.pass(70_000);
    assert!(world.view(CallRole::Message).reason().contains("the row of a step"));
    *first_step(&mut world) = sound;
    world.settle();
    assert_eq!(world.store.calls.endings, [Ending::InDoubt(JobEnd::Cancelled)]);
}

/// The two jobs have the same name, and their writes have the same number.
#[test]
fn late_reply_to_a_write_does_not_reach_the_next_job() {
    let mut world = job_with_a_waiting_write(Vec::new());
    world.ask(2, Action::SetPaused(true));
    for _ in 0..2 {
        world.repair(&world.view(CallRole::Job), Repair::Discard);
        world.pass(20_000);
    }
    let steps = vec![StepCode::Work(0), StepCode::Write(2, push(8))];
    world.call(0, &code([Do::Start(0, JobCode { steps, ..JobCode::default() })]));
    world.ask(1, Action::SetPaused(false));
    world.pass(2_000);
    assert_eq!((world.tokens(1), world.running_jobs()), (vec![7], 1));
    world.ask(2, Action::SetPaused(false));
    world.settle();
}

#[test]
fn reply_to_a_write_fails_while_its_job_is_damaged() {
    let mut world = job_with_a_waiting_write(Vec::new());
    let job = world.store.rows.keys().find(|(_, row)| row[0] == JOBS).unwrap().clone();
    let sound = world.store.rows.insert(job.clone(), "noise".into()).unwrap();
    world.restart();
    world.ask(1, Action::SetPaused(false));
    world.pass(20_000);
    let stuck = world.report().stuck;
    assert!(stuck.iter().any(|call| call.reason().contains("the row of a job")), "{stuck:?}");
    world.store.rows.insert(job, sound);
    world.pass(120_000);
    assert_eq!((world.report().stuck.len(), world.running_jobs()), (0, 1));
}

#[test]
fn steps_of_an_outcome_that_is_discarded_during_their_read_leave_the_memory() {
    // The outcome is retried once in this time, so one of the discards meets the read.
    for discard_after in (0..2_000).step_by(50) {
        let mut world = job_with_a_waiting_write(vec![Do::Break]);
        world.is_broken = true;
        world.ask(1, Action::SetPaused(false));
        world.call(0, &code([Do::Cancel(0)]));
        while world.deliveries.iter().all(|(_, entity, _)| *entity != world.entity(0)) {
            world.pass(50);
        }
        world.set_fate(Fate::Answer(0, 200));
        world.pass(discard_after);
        world.repair(&world.view(CallRole::Message), Repair::Discard);
        world.pass(200_000);
        assert_eq!(world.report().pinned_rows, 0, "after {discard_after} ms");
    }
}

#[test]
fn history_tells_the_own_job_from_that_of_another_entity() {
    let mut world = World::with(|config| config.kinds[0].history_entries = 9);
    let steps = vec![StepCode::Write(1, push(7)), StepCode::Write(0, push(8))];
    let job = JobCode { takes_ms: 999_000, steps, ..JobCode::default() };
    world.call(0, &code([Do::Start(0, job)]));
    world.pass(100);
    world.causes.sort_by_key(|cause| matches!(cause, TurnCause::Job(_)));
    let [TurnCause::Sender(_, Some(other)), TurnCause::Job(own)] = &world.causes[..] else {
        panic!("{:?}", world.causes)
    };
    assert_eq!([other, own], ["0", "0"]);
}
