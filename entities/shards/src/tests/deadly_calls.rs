//! Stored calls that kill their process, and the bystanders that die with them.

use alloc::vec::Vec;

use ordu_core::Time;

use crate::store::Key;
use crate::stored_calls::suspects::{Crashes, Failover, Probations, Suspects};
use crate::tests::model::{Do, JobCode, code, push, tell};
use crate::tests::world::{Fate, World, config, ms};
use crate::{CallRole, CallState, Repair, Response};

const HOUR_MS: u64 = 3_600_000;

fn order(role: CallRole, key: u64, is_deadly: bool, takes_ms: u64) -> Do {
    let work = if is_deadly { code([Do::Push(1), Do::Kill]) } else { push(1).taking(takes_ms) };
    match role {
        CallRole::Message | CallRole::Ask => tell(key, work),
        CallRole::Timer => Do::Arm(0, 0, work),
        CallRole::Job => {
            Do::Start(0, JobCode { takes_ms, is_deadly, on_outcome: push(1), ..JobCode::default() })
        }
    }
}

#[test]
fn deadly_call_is_paused_and_all_bystanders_finish() {
    for (role, kills) in [(CallRole::Message, 10), (CallRole::Timer, 10), (CallRole::Job, 8)] {
        for (shards, bystanders) in [(1, 0), (1, 12), (4, 90)] {
            let mut world = World::new(&config(1), 1, shards);
            world.is_broken = true;
            for key in 1..=bystanders {
                // Some jobs take longer than a probation.
                let takes_ms = if key % 30 == 2 { 30_000 } else { 300 };
                world.call(
                    key,
                    &code([order(CallRole::ALL[key as usize % 3], key, false, takes_ms)]),
                );
            }
            world.set_fate(Fate::Answer(1, 1));
            world.call(0, &code([order(role, 0, true, 0)]));
            world.pass(150_000);
            assert_eq!(world.kills, kills, "a {role} beside {bystanders} others");
            (1..=bystanders).for_each(|key| assert_eq!(world.tokens(key), [1], "{role}, {key}"));
            let [call] = &world.report().stuck[..] else { panic!("{:?}", world.report().stuck) };
            assert_eq!((call.role, call.state), (role, CallState::Paused));
            assert!(call.reason().starts_with("it kills its process"), "{}", call.reason());

            // A restart without a fix costs one further crash.
            world.repair(call, Repair::Restart);
            world.pass(5_000);
            assert_eq!((world.kills, world.view(role).state), (kills + 1, CallState::Paused));
            world.is_broken = false;
            assert_eq!(world.repair(call, Repair::Restart), Response::Exists(true));
            world.settle();
            assert_eq!(world.tokens(0), [1]);
            assert_eq!((world.report().stuck, world.report().pinned_rows), (Vec::new(), 0));
        }
    }
}

/// An entity runs one timer at a time, so its deadly timers become suspects one after another.
#[test]
fn long_job_is_not_blamed_for_a_series_of_deadly_calls() {
    let mut world = World::simple();
    world.is_broken = true;
    world.call(1, &code([order(CallRole::Job, 1, false, 200_000)]));
    world.set_fate(Fate::Answer(1, 1));
    world.call(0, &code([0, 1, 2].map(|name| Do::Arm(name, 0, code([Do::Kill])))));
    world.pass(600_000);
    assert_eq!(world.tokens(1), [1]);
    let stuck = Vec::from_iter(world.report().stuck.iter().map(|call| (call.role, call.state)));
    assert_eq!(stuck, [(CallRole::Timer, CallState::Paused); 3]);
}

/// Otherwise the next crash could be the other call's, and the suspect would be paused for it.
#[test]
fn solo_trial_waits_for_a_call_with_a_single_crash() {
    let crashes = |count| {
        let mut crashes = Crashes::default();
        (0..count).for_each(|_| crashes.add(ms(1)));
        crashes
    };
    let (mut suspects, mut probations) = (Suspects::new(Failover::No), Probations::default());
    assert!(suspects.has_capacity(&probations, crashes(6)));
    suspects.admit(&mut probations, Time::ZERO, (Key::new("1"), "row".into()), crashes(1));
    assert!(suspects.has_capacity(&probations, crashes(3)));
    assert!(!suspects.has_capacity(&probations, crashes(6)));
}

/// Starts `count` jobs that would run for an hour, and kills their node `crashes` times.
fn innocent_jobs(count: u64, crashes: usize) -> World {
    let mut world = World::with(|config| config.kinds[0].max_concurrent_jobs = 2_000);
    (0..count)
        .for_each(|key| drop(world.call(key, &code([order(CallRole::Job, key, false, HOUR_MS)]))));
    for _ in 0..crashes {
        world.restart();
        world.pass(5_000);
    }
    world
}

#[test]
fn innocent_jobs_regain_their_concurrency_in_a_time_that_hardly_depends_on_their_number() {
    for (count, crashes, limit_s) in [(60, 4, 40), (60, 7, 60), (1_000, 4, 60), (1_000, 7, 90)] {
        let mut world = innocent_jobs(count, crashes);
        world.pass(limit_s * 1_000);
        assert_eq!(world.running_jobs() as u64, count, "after {crashes} crashes");
        assert_eq!(world.report().stuck, []);
    }
}

#[test]
fn each_job_that_waits_for_a_probation_is_listed() {
    let world = innocent_jobs(60, 4);
    let stuck = world.report().stuck;
    let waiting = stuck.iter().filter(|call| call.reason().contains("waits for a probation"));
    assert!(world.running_jobs() < 60);
    assert_eq!(waiting.count(), 60 - world.running_jobs());
}

#[test]
fn deadline_does_not_overtake_a_message_that_waits_for_a_probation() {
    let mut world = World::simple();
    world.call(0, &code([order(CallRole::Job, 0, false, HOUR_MS)]));
    // The job is in each crash, and so ends up alone. The message is recorded only later.
    for crash in 0..6 {
        if crash == 3 {
            world.call(1, &code([tell(1, push(1).taking(4_000)), Do::Arm(0, 8_000, push(2))]));
        }
        world.restart();
        world.pass(2_000);
    }
    assert!(world.report().stuck.iter().any(|call| call.reason().contains("probation")));
    world.pass(40_000);
    assert_eq!(world.tokens(1), [1, 2]);
}

#[test]
fn attempts_are_recorded_only_after_repeated_crashes() {
    for role in [CallRole::Message, CallRole::Timer] {
        for (crashes, writes) in [(0, 0), (1, 1), (2, 3)] {
            let mut world = World::simple();
            world.call(0, &code([order(role, 0, false, 30_000)]));
            world.operations.clear();
            for _ in 0..3 {
                world.move_to(0, &world.shard());
            }
            for _ in 0..crashes {
                world.restart();
                world.pass(10);
            }
            assert_eq!(world.writes().len(), writes, "a {role} after {crashes} crashes");
            world.settle();
        }
    }
}
