//! Jobs: their attempts, their ends, and the nodes on which they run.

use alloc::vec;
use alloc::vec::Vec;
use core::assert_matches;

use ordu_core::WallTime;

use crate::rollback::RollbackCause;
use crate::rows::JOBS;
use crate::store::Operation;
use crate::tests::model::{Code, Do, JobCode, code, push, read};
use crate::tests::stored_calls::Ending;
use crate::tests::world::{Fate, World, action, config, reply};
use crate::{
    Action, CallRole, CallState, EntityGeneration, Input, JobEnd, JobPolicy, JobReport, Repair,
    Response,
};

const CANCELLED: JobEnd = JobEnd::Cancelled;

fn job(takes_ms: u64) -> JobCode {
    JobCode { takes_ms, on_outcome: push(1), ..JobCode::default() }
}

fn with_attempts(max: u32, job: JobCode) -> JobCode {
    JobCode { policy: JobPolicy { max_attempts: Some(max), ..job.policy }, ..job }
}

fn with_deadline(millis: u64, job: JobCode) -> JobCode {
    let deadline = Some(WallTime::from_millis(millis));
    JobCode { policy: JobPolicy { deadline, ..job.policy }, ..job }
}

fn failing(failures: u32) -> JobCode {
    JobCode { failures, ..job(0) }
}

fn start(job: JobCode) -> Code {
    code([Do::Start(0, job)])
}

fn cancel() -> Code {
    code([Do::Cancel(0)])
}

fn with_permits(permits: usize) -> World {
    World::with(|config| config.kinds[0].max_concurrent_jobs = permits)
}

fn two_nodes() -> World {
    World::new(&config(1), 2, 1)
}

/// Returns the time and the node of each attempt that has run.
fn starts(world: &World) -> Vec<(u64, usize)> {
    let attempts = world.attempts.iter().filter(|attempt| attempt.run.is_some());
    attempts.map(|attempt| (attempt.began_at, attempt.node)).collect()
}

fn endings(world: &mut World) -> Vec<Ending> {
    world.settle();
    world.store.calls.endings.clone()
}

/// Makes a request as the attempt with this index.
fn ask_as(world: &mut World, attempt: usize, action: Action) -> Response {
    let call = world.prepare(0, action, 0);
    world.calls[call].request.attempt = Some(world.attempts[attempt].name.clone());
    world.repeat(call)
}

#[test]
fn attempt_begins_after_its_commit_and_its_outcome_wakes_the_entity() {
    let mut world = World::simple();
    world.call(0, &code([Do::Start(0, job(0)), Do::Fail]));
    world.set_fate(Fate::Answer(10, 10));
    let call = world.begin(0, &start(job(100_000)));
    world.wait(call);
    assert_eq!(starts(&world), [(world.calls[call].answered_at, 0)]);
    assert_eq!(world.call(0, &push(7)), reply(&[7]));
    world.pass(90_000);
    assert_eq!((world.report().awake, world.report().running_jobs), (0, 1));
    assert_eq!(endings(&mut world), [Ending::Done]);
    assert_eq!(world.tokens(0), [7, 1]);
}

#[test]
fn name_is_taken_until_its_job_ends_or_is_cancelled() {
    let mut world = World::simple();
    world.call(0, &start(job(100)));
    let taken = Response::RolledBack(RollbackCause::JobExists { name: "0".into() });
    assert_eq!(world.call(0, &start(job(100))), taken);
    assert_eq!(world.call(0, &code([Do::Cancel(0), Do::Start(0, job(100))])), reply(&[]));
    world.settle();
    assert_eq!(starts(&world), [(0, 0), (100, 0)], "two jobs of one name overlap");
    assert_eq!(world.call(0, &start(job(100))), reply(&[1, 1]));
}

#[test]
fn jobs_beyond_the_permits_wait_in_their_order_and_write_nothing() {
    let mut world = with_permits(2);
    for key in 0..300 {
        world.call(key, &start(job(if key < 2 { 200_000 } else { 10 })));
        world.pass(1);
    }
    world.operations.clear();
    world.pass(190_000);
    for (_, operation) in &world.operations {
        let Operation::Commit(commits) = operation else { continue };
        assert!(commits.iter().all(|commit| commit.writes.is_empty()));
    }
    assert_eq!((world.running_jobs(), world.report().awake), (2, 0));
    assert_eq!(endings(&mut world), vec![Ending::Done; 300]);
    for (pair, key) in world.attempts.chunks(2).zip((0..).step_by(2)) {
        assert!(pair.iter().any(|attempt| attempt.entity == world.entity(key)), "{key}");
        assert!(key == 0 || pair[0].began_at == 200_000 + (key / 2 - 1) * 10, "{key}");
    }
}

#[test]
fn shards_take_turns_at_the_permits() {
    let mut config = config(1);
    config.kinds[0].max_concurrent_jobs = 1;
    let mut world = World::new(&config, 1, 2);
    let other = (1..).find(|key| world.entity(*key).shard != world.shard()).unwrap();
    world.call(0, &code(Vec::from_iter((0..20).map(|name| Do::Start(name, job(100))))));
    world.call(other, &start(job(100)));
    world.pass(300);
    assert_eq!(world.tokens(other), [1]);
    assert_eq!(endings(&mut world).len(), 21);
}

#[test]
fn pauses_after_errors_double_and_show_in_the_report() {
    let mut world = World::simple();
    world.call(0, &start(failing(9)));
    for attempts in 1..=9 {
        while world.attempts.len() < attempts {
            world.pass(250);
        }
        assert_eq!(world.report().stuck.len(), usize::from(3 <= attempts));
    }
    let job = world.report().stuck.remove(0);
    assert_eq!(
        alloc::format!("{}, {job}: {}", job.entity, job.reason()),
        r#"k0 0, job "0": on demand"#
    );
    assert_eq!(job.attempts, 9);
    assert_eq!(endings(&mut world), [Ending::Done]);
    assert_eq!(world.report().stuck.len(), 0);
    for (failures, pair) in starts(&world).windows(2).enumerate() {
        let longest = 60_000.min(1_000 << failures);
        assert!((longest / 2..=longest).contains(&(pair[1].0 - pair[0].0)), "{pair:?}");
    }
}

#[test]
fn job_ends_with_its_last_attempt() {
    let out = |error: &str| JobEnd::OutOfAttempts { error: error.into() };
    for (max, ending) in [
        (0, Ending::NeverBegan(out(""))),
        (2, Ending::InDoubt(out("on demand"))),
        (3, Ending::Done),
    ] {
        let mut world = World::simple();
        world.call(0, &start(with_attempts(max, failing(2))));
        assert_eq!(endings(&mut world), [ending]);
        assert_eq!(world.attempts.len(), max as usize);
    }
}

#[test]
fn crash_counts_as_an_attempt_that_has_begun() {
    let mut world = World::simple();
    world.call(0, &start(with_attempts(1, job(1_000))));
    world.restart();
    let cause = JobEnd::OutOfAttempts { error: "its node has died".into() };
    assert_eq!(endings(&mut world), [Ending::InDoubt(cause)]);
    assert_eq!(world.attempts.len(), 1);
}

#[test]
fn restart_by_an_operator_is_complete_when_the_old_attempt_crashes() {
    let mut world = World::simple();
    world.call(0, &start(job(5_000)));
    // The node crashes after the commit of the restart, and before it has stopped the attempt.
    world.set_fate(Fate::Answer(0, 100));
    let restart = Action::Repair(world.view(CallRole::Job).id, Repair::Restart);
    let call = world.prepare(0, restart, 0);
    world.attempt(0, call);
    world.pass(50);
    world.set_fate(Fate::Answer(0, 0));
    world.restart();
    world.pass(1_000);
    assert_eq!(ask_as(&mut world, 1, action(&push(5))), reply(&[5]));
    assert_eq!((endings(&mut world), world.attempts.len()), (vec![Ending::Done], 2));
}

#[test]
fn refusal_counts_as_no_attempt() {
    let mut world = World::simple();
    world.refuses_jobs = true;
    for key in [0, 1] {
        world.call(key, &start(with_attempts(1, job(0))));
    }
    world.pass(10_000);
    world.call(0, &cancel());
    world.refuses_jobs = false;
    assert_eq!(endings(&mut world), [Ending::NeverBegan(CANCELLED), Ending::Done]);
}

#[test]
fn cancellation_and_deadline_tell_how_far_the_job_has_come() {
    for cause in [CANCELLED, JobEnd::Deadline] {
        for (permits, job, ending, ended_at) in [
            (0, job(0), Ending::NeverBegan(cause.clone()), 400),
            (1, failing(1), Ending::InDoubt(cause.clone()), 400),
            (1, job(10_399), Ending::Done, 10_399),
            (1, job(10_401), Ending::InDoubt(cause.clone()), 10_400),
            (1, job(399), Ending::Done, 399),
        ] {
            let mut world = with_permits(permits);
            let deadline = if cause == CANCELLED { 99_000 } else { 400 };
            world.call(0, &start(with_deadline(deadline, job)));
            world.pass(400);
            if cause == CANCELLED {
                world.call(0, &cancel());
            }
            assert_eq!(endings(&mut world), [ending]);
            assert_eq!((world.deliveries[0].0, world.attempts.len()), (ended_at, permits));
        }
    }
}

#[test]
fn job_that_its_own_turn_cancels_never_begins() {
    let mut world = World::simple();
    world.call(0, &code([Do::Start(0, job(0)), Do::Cancel(0)]));
    assert_eq!(endings(&mut world), [Ending::NeverBegan(CANCELLED)]);
}

#[test]
fn successor_that_is_cancelled_while_it_waits_gets_its_own_outcome() {
    for by_operator in [false, true] {
        let mut world = World::simple();
        world.call(0, &start(job(100)));
        world.call(0, &code([Do::Cancel(0), Do::Start(0, job(100))]));
        if by_operator {
            world.repair(&world.view(CallRole::Job), Repair::Discard);
        } else {
            world.call(0, &cancel());
        }
        assert_eq!(endings(&mut world), [Ending::NeverBegan(CANCELLED), Ending::Done]);
        assert_eq!(starts(&world).len(), 1);
    }
}

#[test]
fn cancellation_of_no_job_creates_no_entity() {
    let mut world = World::simple();
    world.call(0, &cancel());
    assert_eq!(world.ask(0, Action::Exists), Response::Exists(false));
}

#[test]
fn cancellation_reaches_an_attempt_whose_commit_is_on_its_way() {
    let mut world = World::simple();
    world.call(0, &read());
    world.set_fate(Fate::Answer(100, 0));
    world.begin(0, &start(job(60_000)));
    world.pass(50);
    world.call(0, &cancel());
    assert_eq!(world.attempts[0].told_to_stop_at, Some(200));
    assert_eq!(endings(&mut world), [Ending::InDoubt(CANCELLED)]);
}

#[test]
fn operator_and_report_wait_for_no_turn() {
    let mut world = with_permits(1);
    world.call(0, &code([Do::Start(0, job(100)), Do::Start(1, job(60_000))]));
    world.begin(0, &read().taking(5_000));
    world.pass(200);
    assert_eq!(starts(&world), [(0, 0), (100, 0)]);
    for (name, exists) in [("0", false), ("1", true)] {
        let cancel = Action::Repair(EntityGeneration::default().row(JOBS, name), Repair::Discard);
        assert_eq!(world.ask(0, cancel), Response::Exists(exists));
    }
    assert_eq!(world.attempts[1].told_to_stop_at, Some(200));
    assert_eq!(endings(&mut world), [Ending::Done, Ending::InDoubt(CANCELLED)]);
}

#[test]
fn job_that_keeps_killing_its_node_is_paused_until_it_is_cancelled() {
    let mut world = World::simple();
    world.call(0, &start(job(999_000)));
    for _ in 0..8 {
        assert_eq!(world.running_jobs(), 1);
        world.restart();
        world.pass(0);
    }
    world.pass(100_000);
    let job = world.view(CallRole::Job);
    assert_eq!((job.state, world.attempts.len()), (CallState::Paused, 8));
    world.call(0, &cancel());
    assert_eq!(endings(&mut world), [Ending::InDoubt(CANCELLED)]);
}

#[test]
fn attempt_that_outlasts_its_probation_ends_a_row_of_crashes() {
    for (probation_ms, running) in [(9_000, 0), (11_000, 1)] {
        let mut world = World::simple();
        world.call(0, &start(job(60_000)));
        for lasts in [0, 0, 0, 0, 0, 0, 0, probation_ms] {
            world.pass(lasts);
            world.restart();
        }
        world.pass(0);
        assert_eq!(world.running_jobs(), running, "the eighth crash in a row pauses the job");
    }
}

#[test]
fn all_jobs_of_a_lost_member_begin_again_at_once() {
    let mut world = two_nodes();
    for key in 0..300 {
        world.call(key, &start(job(60_000)));
    }
    world.move_to(1, &world.shard());
    world.crash(0);
    world.pass(2_500);
    assert_eq!(world.running_jobs(), 0);
    world.announce_members();
    world.pass(0);
    assert_eq!(starts(&world)[300..], [(2_500, 1); 300]);
    assert_eq!(endings(&mut world).len(), 300);
}

#[test]
fn no_job_runs_before_the_node_knows_the_members() {
    let mut world = World::simple();
    world.call(0, &start(job(100)));
    world.crash(0);
    world.own(0, &world.shard());
    world.call(1, &start(job(100)));
    world.pass(2_500);
    world.announce_members();
    assert_eq!(endings(&mut world).len(), 2);
    assert_eq!(starts(&world), [(0, 0), (2_500, 0), (2_500, 0)]);
}

#[test]
fn superseded_attempt_can_neither_call_its_entity_nor_end_its_job() {
    let mut world = two_nodes();
    world.call(0, &start(job(500)));
    assert_eq!(ask_as(&mut world, 0, action(&push(5))), reply(&[5]));
    world.pass(100);
    world.move_to(1, &world.shard());
    world.isolate(1);
    world.pass(50);
    assert_eq!(ask_as(&mut world, 0, action(&push(6))), Response::Superseded);
    let message = world.sending(&push(6), None);
    assert_eq!(ask_as(&mut world, 0, message), Response::Superseded);
    world.pass(400);
    assert_matches!(world.attempts[0].report, JobReport::Finished(_));
    assert_eq!(ask_as(&mut world, 0, action(&push(6))), Response::Superseded);
    assert_eq!(ask_as(&mut world, 1, action(&push(7))), reply(&[5, 7]));
    assert_eq!(endings(&mut world), [Ending::Done]);
    assert_eq!(world.deliveries[0].0, 600);
}

#[test]
fn attempt_that_was_only_cut_off_stops_and_counts_as_no_crash() {
    let mut world = two_nodes();
    world.call(0, &start(job(20_000)));
    for node in [1, 0].repeat(6) {
        world.announce_members();
        world.move_to(node, &world.shard());
        world.isolate(node);
        world.pass(1_000);
        assert_eq!(world.running_jobs(), 1);
    }
    assert_eq!(endings(&mut world), [Ending::Done]);
    assert_eq!(world.attempts.len(), 13);
}

#[test]
fn claim_in_doubt_is_withdrawn_and_counts_as_no_attempt() {
    let mut world = two_nodes();
    world.call(0, &read());
    world.set_fate(Fate::LoseReply(0));
    world.begin(0, &start(with_attempts(1, job(0))));
    world.pass(1);
    world.set_fate(Fate::Answer(0, 0));
    world.own(1, &world.shard());
    world.release(0, &world.shard(), 0);
    assert_eq!(endings(&mut world), [Ending::Done]);
    assert_eq!(world.attempts[0].report, JobReport::Withdrawn);
    // The new owner starts the job after the first retry of the write, whose pause has a jitter.
    let starts = starts(&world);
    assert!(matches!(starts[..], [(3..=5, 1)]), "{starts:?}");
}

#[test]
fn claim_that_commits_after_its_release_begins() {
    let mut world = two_nodes();
    world.call(0, &read());
    world.set_fate(Fate::Answer(0, 100));
    world.begin(0, &start(job(500)));
    world.pass(10);
    world.release(0, &world.shard(), 0);
    world.own(1, &world.shard());
    assert_eq!(endings(&mut world), [Ending::Done]);
    assert_eq!(starts(&world), [(100, 0)]);
}

#[test]
fn move_interrupts_no_attempt_and_512_learn_of_a_cancellation_each_second() {
    let mut world = two_nodes();
    for key in 0..6 {
        world.call(key, &code(Vec::from_iter((0..100).map(|name| Do::Start(name, job(5_000))))));
    }
    world.move_to(1, &world.shard());
    for key in 0..6 {
        world.call(key, &code(Vec::from_iter((0..100).map(Do::Cancel))));
    }
    assert_eq!(endings(&mut world), vec![Ending::Done; 600]);
    let told = Vec::from_iter(world.attempts.iter().map(|attempt| attempt.told_to_stop_at));
    assert_eq!(told, [vec![Some(1_000); 512], vec![Some(2_000); 88]].concat());
}

#[test]
fn leaving_node_begins_no_attempt_and_serves_on() {
    let mut world = two_nodes();
    world.call(0, &start(job(2_000)));
    world.set_fate(Fate::Answer(10, 0));
    world.begin(0, &code([Do::Start(1, with_attempts(1, job(0)))]));
    world.pass(5);
    world.input(0, Input::Leave);
    assert_eq!(world.call(1, &start(job(0))), reply(&[]));
    world.pass(3_000);
    assert_eq!((world.tokens(0), world.machine().attempts()), ([1].into(), 0));
    world.move_to(1, &world.shard());
    assert_eq!(endings(&mut world), vec![Ending::Done; 3]);
    assert_eq!(Vec::from_iter(starts(&world).iter().map(|(_, node)| *node)), [0, 1, 1]);
}

#[test]
fn outcome_follows_what_the_job_has_sent() {
    let mut world = World::simple();
    world.call(0, &start(job(100)));
    world.is_broken = true;
    let progress = world.sending(&code([Do::Push(5), Do::Break]), None);
    ask_as(&mut world, 0, progress);
    world.pass(200);
    world.is_broken = false;
    world.settle();
    assert_eq!(world.tokens(0), [5, 1]);
}

#[test]
fn job_of_a_deleted_entity_runs_on_and_reaches_no_later_life() {
    let mut world = World::simple();
    world.call(0, &start(JobCode { failures: 1, ..job(100_000) }));
    world.ask(0, Action::Delete);
    assert_eq!(ask_as(&mut world, 0, action(&push(5))), Response::Superseded);
    world.call(0, &start(JobCode { on_outcome: code([Do::Delete]), ..job(10) }));
    assert_eq!(endings(&mut world), [Ending::Done]);
    assert_eq!(world.attempts.len(), 3);
    assert_eq!(world.ask(0, Action::Exists), Response::Exists(false));
    world.pass(7_200_000);
    assert!(!world.store.records.contains_key(&world.entity(0)));
}

#[test]
fn damaged_jobs_rest_and_hold_no_place() {
    // One job waits, and the other one has lost its node.
    for key in [0, 1] {
        let mut world = with_permits(1);
        for key in 0..3 {
            world.call(key, &start(job(100)));
        }
        let damaged = (world.entity(key), EntityGeneration::default().row(JOBS, "0"));
        let sound = world.store.rows.insert(damaged.clone(), "noise".into()).unwrap();
        world.restart();
        world.pass(10_000);
        assert_eq!(world.store.calls.endings.len(), 2);
        assert_eq!(world.report().stuck[0].row, damaged.1);
        world.store.rows.insert(damaged, sound);
        world.pass(51_000);
        assert_eq!(world.store.calls.endings.len(), 3);
    }
}

#[test]
fn jobs_count_towards_the_size_of_their_turn_but_not_of_their_entity() {
    let mut world = World::simple();
    let large = JobCode { on_outcome: code([Do::Carry(vec![0; 800_000].into())]), ..job(100) };
    let starts = Vec::from_iter((0..6).map(|name| Do::Start(name, large.clone())));
    let response = world.call(0, &code(starts.clone()));
    assert_matches!(response, Response::RolledBack(RollbackCause::WritesTooLarge { .. }));
    for half in starts.chunks(3) {
        assert_eq!(world.call(0, &code(half)), reply(&[]));
    }
    assert!(world.store.records[&world.entity(0)].bytes.len() < 100);
    assert_eq!(endings(&mut world).len(), 6);
}
