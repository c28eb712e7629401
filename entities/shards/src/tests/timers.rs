//! Timers, and the scanner that finds them.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::assert_matches;
use core::iter::from_fn;

use ordu_core::internal::Random;
use ordu_core::{Blob, WallTime};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::store::{Due, DueQuery, DueRow, Key, Shard};
use crate::stored_calls::scanner::Scanner;
use crate::tests::model::{Code, Do, code, push, read};
use crate::tests::turns::runs_of;
use crate::tests::world::{Fate, World, config, ms};
use crate::{CallRole, CallState, EventKind, Queue, Repeat, Routine};

fn arm(delay: u64, work: Code) -> Code {
    code([Do::Arm(1, delay, work)])
}

#[test]
fn timers_fire_on_time_also_after_a_sleep_and_on_the_next_owner() {
    let mut world = World::simple();
    for (key, delay) in [(0, 1_234), (1, 7), (1, 70_001), (2, 200_003)] {
        world.call(key, &arm(delay, push(1)));
    }
    world.pass(100_000);
    world.own(0, &world.shard());
    world.pass(200_000);
    assert_eq!(runs_of(&world, Routine::Timer), [1_234, 70_001, 200_003]);
}

#[test]
fn failing_timer_fires_ever_later_on_any_owner_and_blocks_no_other() {
    for failure in [Do::Fail, Do::Refuse] {
        let mut world = World::simple();
        world.call(0, &code([Do::Arm(1, 0, code([failure])), Do::Arm(2, 5_000, push(1))]));
        world.pass(6_000);
        let timer = world.report().stuck.remove(0);
        assert_eq!(alloc::format!("{}, {timer}", timer.entity), "k0 0, timer \"1\"");
        assert!(timer.last_error.is_some());
        world.own(0, &world.shard());
        world.pass(1_200_000);
        let mut runs = runs_of(&world, Routine::Timer);
        runs.remove(runs.iter().position(|at| *at == 5_000).expect("the other timer is on time"));
        assert!(12 <= runs.len(), "{runs:?}");
        for (doublings, pair) in runs.windows(2).enumerate() {
            let longest = (1_000 << doublings).min(60_000);
            assert!((longest / 2..=longest).contains(&(pair[1] - pair[0])), "{runs:?}");
        }
        assert_eq!(world.report().stuck.len(), 1);
        world.call(0, &arm(0, push(2)));
        assert_eq!(world.report().stuck.len(), 0);
        assert_eq!(world.tokens(0), [1, 2]);
    }
}

#[test]
fn start_hook_neither_postpones_nor_loses_the_timer_that_wakes_its_entity() {
    let mut world = World::simple();
    world.start_hook = arm(5_000, push(1));
    world.call(0, &code([Do::Sleep]));
    world.pass(1_000);
    world.call(0, &code([Do::Sleep]));
    let hook = core::mem::replace(&mut world.start_hook, code([Do::Fail]));
    world.pass(5_000);
    world.start_hook = hook;
    world.pass(2_000);
    assert_matches!(runs_of(&world, Routine::Timer)[..], [6_500..=7_000]);
}

#[test]
fn backlog_fires_within_the_limit_of_its_kind_and_shows_as_overdue() {
    let mut config = config(1);
    config.kinds[0].max_concurrent_timers = 20;
    let mut world = World::new(&config, 1, 2);
    for key in 0..600 {
        world.call(key, &arm(1_000, push(1).taking(1_000)));
    }
    world.pass(11_000);
    assert_eq!(world.report().stuck.len(), 0);
    world.pass(1);
    assert_eq!(world.report().stuck.len(), 2 * 64);
    world.pass(20_000);
    let expected = Vec::from_iter((0..600).map(|index| 1_000 + index / 20 * 1_000));
    assert_eq!(runs_of(&world, Routine::Timer), expected);
    assert!((0..600).all(|key| world.tokens(key) == [1]));
}

#[test]
fn ended_epoch_returns_the_capacity_of_its_timers() {
    let mut world = World::with(|config| config.kinds[0].max_concurrent_timers = 2);
    for key in 0..3 {
        world.call(key, &arm(0, read().taking(9_000)));
    }
    world.own(0, &world.shard());
    world.pass(1);
    assert_eq!(runs_of(&world, Routine::Timer).len(), 4);
}

#[test]
fn shard_that_cannot_commit_takes_no_capacity_for_timers() {
    let mut world = World::simple();
    world.call(0, &arm(2_000, read()));
    world.set_fate(Fate::Refuse(0));
    world.begin(0, &push(1));
    world.pass(3_000);
    assert_eq!(world.queued(), 0);
    world.set_fate(Fate::Answer(0, 0));
    world.pass(500);
    assert_eq!(runs_of(&world, Routine::Timer).len(), 1);
}

#[test]
fn damaged_timer_fires_within_a_minute_of_its_repair() {
    let mut world = World::simple();
    world.call(0, &arm(1_000, push(1)));
    let (place, sound) = world.store.rows.pop_first().unwrap();
    world.store.rows.insert(place.clone(), "noise".into());
    world.restart();
    world.pass(10_000);
    assert_eq!(world.tokens(0), []);
    world.store.rows.insert(place, sound);
    world.pass(52_000);
    assert_eq!(world.tokens(0), [1]);
}

#[test]
fn timer_of_a_damaged_record_rests_and_fires_once_the_record_is_repaired() {
    let mut world = World::simple();
    world.call(0, &code([Do::Arm(1, 1_000, push(1)), Do::Sleep]));
    let entity = world.entity(0);
    let sound = world.store.records[&entity].clone();
    world.store.records.get_mut(&entity).unwrap().bytes = "noise".into();
    world.pass(100_000);
    let reads = world.times(|kind| matches!(kind, EventKind::RecordDamaged(_)));
    assert!(reads[0] == 1_000 && (7..=9).contains(&reads.len()), "{reads:?}");
    assert_eq!(world.report().stuck.len(), 1);
    world.store.records.insert(entity, sound);
    world.pass(60_000);
    assert_eq!(world.tokens(0), [1]);
}

#[test]
fn periodic_timer_keeps_its_schedule_and_counts_missed_periods() {
    let at = WallTime::from_millis;
    let every = |period, work| code([Do::ArmRepeating(1, period, Repeat::Every(ms(period)), work)]);
    let mut world = World::simple();
    world.is_broken = true;
    world.pass(5);
    world.call(0, &every(100, push(1)));
    world.pass(45);
    world.call(0, &every(100, code([Do::Push(2), Do::Break])));
    world.pass(55);
    world.is_broken = false;
    world.crash(0);
    world.pass(1_225);
    world.restart();
    world.pass(0);
    assert_eq!(
        (runs_of(&world, Routine::Timer), world.tokens(0)),
        ([105, 1_330].into(), [2].into())
    );
    let timer = world.view(CallRole::Timer);
    assert_eq!(timer.repeat.missed_periods(at(105), at(1_330)), 12);
    assert_eq!((timer.due, timer.last_error), (at(1_405), None));
    world.call(0, &every(0, read()));
    assert_eq!(world.view(CallRole::Timer).due, at(1_331));
}

#[test]
fn schedule_keeps_its_time_and_its_pause_until_its_rule_changes() {
    let set = |delay, rule: &str, work| {
        code([Do::ArmRepeating(1, delay, Repeat::Schedule(rule.into()), work)])
    };
    let mut world = World::simple();
    world.call(0, &set(100, "5000", code([Do::Fail])));
    world.pass(100);
    let CallState::BackingOff { until } = world.view(CallRole::Timer).state else {
        panic!("the timer has failed")
    };
    assert!((600..=1_100).contains(&until.as_millis()));
    world.call(0, &set(1_800, "5000", push(1)));
    world.pass(5_900);
    world.call(0, &set(900, "no further moment", push(2)));
    world.pass(9_000);
    assert_eq!(runs_of(&world, Routine::Timer), [100, until.as_millis(), 5_000, 6_900]);
    assert_eq!((world.tokens(0), world.store.views().count()), ([1, 1, 2].into(), 0));
}

#[test]
fn shard_remembers_a_bounded_number_of_failures() {
    let mut world = World::simple();
    (0..100).for_each(|key| drop(world.call(key, &arm(0, code([Do::Fail])))));
    assert_eq!(world.report().stuck.len(), 64);
}

#[test]
fn thousands_of_timers_delay_no_other_entity_and_cost_the_same_each() {
    let [few, many] = [200, 2_000].map(|count| {
        let mut world = World::simple();
        let timer = |name| Do::Arm(name, 1_000, read().taking(1));
        world.call(0, &code(Vec::from_iter((0..count).map(timer))));
        world.call(1, &arm(1_001, push(1)));
        world.set_fate(Fate::Answer(1, 1));
        world.pass(1_050);
        assert_eq!(world.tokens(1), [1]);
        assert!(world.report().pinned_rows <= 32);
        world.settle();
        assert!(world.millis() < 1_500 + 2 * count);
        assert_eq!(runs_of(&world, Routine::Timer).len() as u64, count + 1);
        assert_eq!(world.report().pinned_rows, 0);
        world.writes().iter().map(|(row, bytes)| row.len() + bytes).sum::<usize>()
    });
    assert!(many < 11 * few, "{few} and {many} bytes");
}

fn timer_queue() -> Scanner {
    Scanner::new(Queue::Timers, 128)
}

fn page(stored: &BTreeMap<Key, WallTime>, query: &DueQuery) -> Vec<DueRow> {
    let page = Vec::from_iter(stored.iter().map(|(key, due)| (*due, key.clone())));
    let row = |(due, key)| DueRow { due: Queue::Timers.at(due), key, row: Default::default() };
    let mut page = Vec::from_iter(page.into_iter().map(row));
    page.retain(|found| query.matches(found));
    page.sort();
    page.truncate(query.limit);
    page
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// Each round has commits before a page is read, and while that page is on its way.
    #[test]
    fn queue_is_bounded_and_loses_no_timer(rounds in vec([0..400, 0..400], 1..5), seed: u64) {
        let shard = Shard::new("k", 0, 1);
        let mut random = Random::new(seed);
        let mut stored = BTreeMap::new();
        let mut queue = timer_queue();
        for [before, during] in rounds.into_iter().chain([[0, 0]; 9]) {
            let mut commit = |count, queue: &mut Scanner, stored: &mut BTreeMap<_, _>| {
                for _ in 0..count {
                    let key = Key::new(random.below(900).to_string());
                    let due = WallTime::from_millis(random.below(70) * 1_000);
                    queue.set(&key, &Blob::default(), Some(Queue::Timers.at(due)));
                    stored.insert(key, due);
                }
            };
            let query = queue.poll_query(WallTime::default(), &shard);
            commit(before, &mut queue, &mut stored);
            let page = query.map(|query| page(&stored, &query));
            commit(during, &mut queue, &mut stored);
            page.into_iter().for_each(|page| queue.handle_page(page, &shard));
            let fired = Vec::from_iter(from_fn(|| queue.pop_due(WallTime::MAX)));
            prop_assert!(fired.len() <= 256);
            for DueRow { due: Due { at, .. }, key, row } in fired {
                prop_assert!(at <= stored[&key]);
                if at == stored[&key] {
                    stored.remove(&key);
                }
                queue.set(&key, &row, stored.get(&key).map(|due| Queue::Timers.at(*due)));
            }
        }
        prop_assert!(stored.values().all(|due| 60_000 <= due.as_millis()));
    }
}

#[test]
fn queue_ignores_keys_that_are_no_entities_of_its_shard() {
    let shard = Shard::new("k", 0, 2);
    let mut queue = timer_queue();
    queue.poll_query(WallTime::default(), &shard).unwrap();
    let keys = [shard.own_key(), Key::from_parts(u32::MAX, "other".into())];
    queue.handle_page(
        keys.map(|key| DueRow {
            due: Queue::Timers.at(WallTime::default()),
            key,
            row: Default::default(),
        })
        .into(),
        &shard,
    );
    assert_eq!(queue.next_due(), None);
}

#[test]
fn queue_keeps_256_entries_and_reads_on_when_a_page_fits() {
    let shard = Shard::new("k", 0, 1);
    let now = WallTime::default();
    let mut queue = timer_queue();
    queue.poll_query(now, &shard).unwrap();
    queue.handle_page(Vec::new(), &shard);
    for key in 0..300 {
        let due = Some(Queue::Timers.at(WallTime::from_millis(key)));
        queue.set(&Key::new(key.to_string()), &Blob::default(), due);
    }
    for _ in 0..128 {
        assert_eq!(queue.poll_query(now, &shard), None);
        queue.pop_due(WallTime::MAX);
    }
    let after = queue.poll_query(now, &shard).unwrap().after.unwrap().due;
    assert_eq!(after.at.as_millis(), 255);
}
