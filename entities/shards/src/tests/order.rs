//! The order between the timers of an entity and its messages.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::assert_matches;
use core::ops::RangeInclusive;

use ordu_core::internal::Random;
use proptest::prelude::*;

use crate::bounds::Bounds;
use crate::tests::model::{Code, Do, JobCode, code, push, read, tell};
use crate::tests::turns::runs_of;
use crate::tests::world::{Fate, World, config, ms};
use crate::{Action, Control, Response, Routine};

const RECEIVERS: u64 = 3;
/// The keys of the senders follow those of the receivers. All messages of the last one fail.
const SENDERS: RangeInclusive<u64> = RECEIVERS..=RECEIVERS + 2;
const FAILING_TIMER: u64 = u64::MAX;

#[derive(Clone, Debug)]
enum Step {
    Send { from: u64, to: u64, count: u64, takes_ms: u64 },
    Arm { key: u64, count: u64, delay: u64, takes_ms: u64 },
    ArmFailing { key: u64 },
    Pass(u64),
    PauseShard { key: u64, is_paused: bool },
    PauseEntity { key: u64, is_paused: bool },
    Failover { node: usize, key: u64 },
}

/// A message or a timer, and the milliseconds within which it came or fell due.
#[derive(Debug)]
struct Arrival {
    key: u64,
    token: u64,
    is_timer: bool,
    time: RangeInclusive<u64>,
}

fn step() -> impl Strategy<Value = Step> {
    let key = || 0..RECEIVERS;
    let count = || prop_oneof![4 => Just(1), 1 => 2..40_u64];
    let duration = || prop_oneof![2 => 0..3_u64, 2 => 0..100_u64, 1 => 0..1_500_u64];
    prop_oneof![
        8 => (SENDERS, key(), count(), 0..60_u64)
            .prop_map(|(from, to, count, takes_ms)| Step::Send { from, to, count, takes_ms }),
        6 => (key(), count(), duration(), 0..60_u64)
            .prop_map(|(key, count, delay, takes_ms)| Step::Arm { key, count, delay, takes_ms }),
        1 => key().prop_map(|key| Step::ArmFailing { key }),
        5 => duration().prop_map(Step::Pass),
        2 => (key(), any::<bool>())
            .prop_map(|(key, is_paused)| Step::PauseShard { key, is_paused }),
        2 => (key(), any::<bool>())
            .prop_map(|(key, is_paused)| Step::PauseEntity { key, is_paused }),
        1 => (0..2_usize, key()).prop_map(|(node, key)| Step::Failover { node, key }),
    ]
}

/// Lets the owner of the entity `key` get the next calls.
fn address(world: &mut World, key: u64) {
    world.node = world.owners(&world.entity(key).shard)[0].0;
}

/// Runs `work`, and returns the milliseconds within which it has committed.
fn commit(world: &mut World, key: u64, work: &Code) -> RangeInclusive<u64> {
    address(world, key);
    let began = world.millis();
    assert_matches!(world.call(key, work), Response::Reply(_));
    began..=world.millis()
}

fn pause_shard(world: &mut World, key: u64, is_paused: bool) {
    let call = world.begin_control(key, Control::SetPaused(is_paused));
    assert_matches!(world.wait(call), Response::Exists(_));
}

fn pause_entity(world: &mut World, key: u64, is_paused: bool) {
    address(world, key);
    world.ask(key, Action::SetPaused(is_paused));
}

fn take(world: &mut World, step: Step, arrivals: &mut Vec<Arrival>) {
    let first = arrivals.len() as u64;
    match step {
        Step::Send { from, to, .. } if from == *SENDERS.end() => {
            commit(world, from, &code([tell(to, code([Do::Fail]))]));
        }
        Step::Send { from, to, count, takes_ms } => {
            let tokens = first..first + count;
            let sends = tokens.clone().map(|token| tell(to, push(token).taking(takes_ms)));
            let time = commit(world, from, &code(Vec::from_iter(sends)));
            let arrival = |token| Arrival { key: to, token, is_timer: false, time: time.clone() };
            arrivals.extend(tokens.map(arrival));
        }
        Step::Arm { key, count, delay, takes_ms } => {
            let delay_of = |token: u64| delay + 7 * (token - first);
            let tokens = first..first + count;
            let arm = |token| Do::Arm(token, delay_of(token), push(token).taking(takes_ms));
            let set = commit(world, key, &code(Vec::from_iter(tokens.clone().map(arm))));
            arrivals.extend(tokens.map(|token| {
                let time = set.start() + delay_of(token)..=set.end() + delay_of(token);
                Arrival { key, token, is_timer: true, time }
            }));
        }
        Step::ArmFailing { key } => {
            commit(world, key, &code([Do::Arm(FAILING_TIMER, 0, code([Do::Fail]))]));
        }
        Step::Pass(millis) => world.pass(millis),
        Step::PauseShard { key, is_paused } => pause_shard(world, key, is_paused),
        Step::PauseEntity { key, is_paused } => pause_entity(world, key, is_paused),
        Step::Failover { node, key } => {
            world.move_to(node, &world.entity(key).shard);
            world.pass(30);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ordu_fixtures::cases(256)))]

    #[test]
    fn timers_and_messages_run_in_the_order_of_their_times(
        steps in prop::collection::vec(step(), 1..50),
        seed: u64,
        bounds in prop::option::of(any::<u64>().no_shrink().prop_map(Bounds::tiny)),
        permits in prop::sample::select(&[1, 100][..]),
    ) {
        let mut config = config(1);
        config.bounds = bounds.unwrap_or_default();
        config.kinds[0].max_concurrent_timers = permits;
        let mut world = World::new(&config, 2, 2);
        world.timeout = 60_000;
        let mut random = Random::new(seed);
        world.fate = Box::new(move |_| Fate::Answer(random.below(3), random.below(3)));
        let mut random = Random::new(!seed);
        world.hint_delays = Box::new(move || vec![random.below(500); random.below(2) as usize]);
        let mut arrivals = Vec::new();
        steps.into_iter().for_each(|step| take(&mut world, step, &mut arrivals));
        for key in 0..RECEIVERS {
            pause_shard(&mut world, key, false);
            pause_entity(&mut world, key, false);
        }

        // The failing calls go on failing, and must hold back no other.
        let end = world.millis() + 300_000;
        while (0..RECEIVERS).map(|key| world.tokens(key).len()).sum::<usize>() < arrivals.len() {
            prop_assert!(world.millis() < end, "some calls never run");
            world.pass(500);
        }
        for key in 0..RECEIVERS {
            let tokens = world.tokens(key);
            let order = Vec::from_iter(tokens.iter().map(|token| &arrivals[*token as usize]));
            for (index, first) in order.iter().enumerate() {
                prop_assert_eq!(first.key, key);
                let others = order[index..].iter().filter(|it| it.is_timer != first.is_timer);
                for later in others {
                    let is_fair = first.time.start() <= later.time.end();
                    prop_assert!(is_fair, "{} overtakes {later:?}", first.token);
                }
            }
        }
    }
}

/// A message has moved the deadline. One more came before the new deadline, and one after it.
#[test]
fn timer_keeps_its_place_in_a_backlog() {
    let mut world = World::simple();
    world.call(0, &code([Do::Arm(1, 1_000, push(9))]));
    // The first deadline passes during the first slow turn, and the new one during the second.
    let slow = || tell(0, read().taking(2_000));
    let extend = code([Do::Push(1), Do::Arm(1, 100, push(3))]);
    world.call(1, &code([slow(), tell(0, extend), slow()]));
    for token in [2, 4] {
        world.pass(1_500);
        world.call(1, &code([tell(0, push(token))]));
    }
    world.settle();
    assert_eq!(world.tokens(0), [1, 2, 3, 4]);
}

#[test]
fn deadline_that_a_late_message_sets_beats_a_later_message_of_its_page() {
    let mut world = World::simple();
    pause_shard(&mut world, 0, true);
    world.call(1, &code([tell(0, code([Do::ArmAt(1, 5, push(1))]))]));
    world.pass(10);
    world.call(1, &code([tell(0, push(2))]));
    world.set_fate(Fate::Answer(1, 1));
    pause_shard(&mut world, 0, false);
    world.settle();
    assert_eq!(world.tokens(0), [1, 2]);
}

#[test]
fn timer_rests_if_the_clock_goes_back_during_its_scan() {
    let mut world = World::simple();
    world.ahead[0] = ms(50_000);
    world.call(0, &code([Do::Arm(1, 100, push(1))]));
    world.call(1, &code([tell(0, read().taking(200)), tell(0, read())]));
    world.pass(150);
    world.ahead[0] = ms(0);
    world.set_fate(Fate::Answer(1, 1));
    world.operations.clear();
    world.pass(10_000);
    assert!(world.operations.len() < 100, "{} operations", world.operations.len());
    world.settle();
    assert_matches!(runs_of(&world, Routine::Timer)[..], [50_100..50_110]);
}

#[test]
fn timer_that_keeps_setting_itself_for_the_past_starves_no_message() {
    let mut world = World::simple();
    world.set_fate(Fate::Answer(5, 5));
    let round = |rest, _| code([Do::Push(1), Do::ArmAt(1, 0, rest)]).taking(20);
    world.call(0, &(0..20).fold(read(), round));
    world.call(1, &code([tell(0, push(2))]));
    world.settle();
    let place = world.tokens(0).iter().position(|token| *token == 2);
    assert!(place.is_some_and(|place| place < 10), "{:?}", world.tokens(0));
}

#[test]
fn burst_of_timers_delays_no_message_of_another_entity() {
    // The timers wait for their permits, or only for the store.
    for (permits, takes_ms) in [(20, 1_000), (1_000, 0)] {
        let mut world = World::with(|config| config.kinds[0].max_concurrent_timers = permits);
        world.call(0, &code([Do::Arm(1, 3_600_000, read())]));
        for key in 1..4_000 {
            world.call(key, &code([Do::Arm(1, 1_000, read().taking(takes_ms))]));
        }
        world.set_fate(Fate::Answer(5, 5));
        world.pass(1_020);
        world.call(4_000, &code([tell(0, push(1))]));
        world.pass(100);
        assert_eq!(world.tokens(0), [1]);
        assert!(runs_of(&world, Routine::Timer).len() < 3_500, "the burst goes on");
    }
}

#[test]
fn backlogs_of_messages_delay_no_timer_of_another_entity() {
    let mut world = World::simple();
    world.call(0, &code([Do::Arm(1, 20_000, push(1))]));
    for key in 1..200 {
        let mut steps = vec![tell(key, read().taking(300)); 100];
        steps.push(Do::Arm(1, 1, read()));
        world.call(key, &code(steps));
    }
    world.pass(21_000);
    assert_eq!(world.tokens(0), [1]);
    assert!(runs_of(&world, Routine::Timer).len() < 100, "the backlogs remain");
}

#[test]
fn failing_message_or_outcome_holds_back_no_other_outcome() {
    let mut world = World::simple();
    let job = |name, on_outcome| Do::Start(name, JobCode { on_outcome, ..JobCode::default() });
    world.call(0, &code([tell(0, code([Do::Fail])), job(1, code([Do::Fail]))]));
    world.pass(100);
    world.call(0, &code([job(2, push(2))]));
    world.pass(100);
    assert_eq!(world.tokens(0), [2]);
}
