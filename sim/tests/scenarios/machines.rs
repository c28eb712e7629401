//! Tests of the simulator's machines: pace, suspension and clocks.

use std::time::Duration;

use ordu_core::{Input, Time, WallTime};
use ordu_sim::{N1, N2, N3, Pace, World, seeds};

use crate::simulator::{heartbeats_from, take_inputs, toy_world};
use crate::toy::{InputLog, ToyFault};

const SECOND: Duration = Duration::from_secs(1);

/// Returns how many ticks n2 handles within `seconds`.
fn ticks(world: &mut World, input_log: &InputLog, seconds: u32) -> usize {
    take_inputs(input_log, N2);
    world.run_for(SECOND * seconds);
    take_inputs(input_log, N2).iter().filter(|input| **input == Input::Tick).count()
}

/// A machine at three fifths of its capacity handles one input at a time.
#[test]
fn slow_machine_handles_all_inputs_in_order() {
    for seed in seeds(5) {
        let (mut world, input_log) = toy_world(seed, 2, ToyFault::None);
        let cost = Duration::from_millis(20);
        world.set_pace(N2, Pace::per_input(cost));
        take_inputs(&input_log, N2);
        world.run_for(SECOND * 10);
        let entries = input_log.lock().unwrap().remove(&N2).unwrap();
        let work: Vec<Time> = entries
            .iter()
            .filter(|entry| !matches!(entry.input, Input::Flush | Input::WallTime(_)))
            .map(|entry| entry.at)
            .collect();
        assert!(work.windows(2).all(|pair| pair[0] + cost <= pair[1]), "{work:?}; seed {seed}");
        let inputs: Vec<Input> = entries.into_iter().map(|entry| entry.input).collect();
        let heard = heartbeats_from(&inputs, N1);
        assert!(heard.len() >= 98, "{}; seed {seed}", heard.len());
        assert!(heard.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{heard:?}; seed {seed}");
        let ticks = inputs.iter().filter(|input| **input == Input::Tick).count();
        assert!((70..=95).contains(&ticks), "unexpected number of ticks: {ticks}, seed {seed}");
    }
}

/// n2 can handle a sixth of what the other two send. Its queue is bounded, and the excess is lost.
/// At full pace n2 handles the whole queue at once.
#[test]
fn overloaded_machine_has_a_bounded_queue() {
    let (mut world, input_log) = toy_world(1, 3, ToyFault::None);
    world.set_pace(N2, Pace::slowed(1_000));
    take_inputs(&input_log, N2);
    world.run_for(SECOND * 300);
    let messages = |inputs: &[Input]| {
        inputs.iter().filter(|input| matches!(input, Input::Message { .. })).count()
    };
    let handled = messages(&take_inputs(&input_log, N2));
    assert!((1_500..=3_000).contains(&handled), "handled {handled} of 12,000 messages");

    world.set_pace(N2, Pace::full());
    world.run_for(Duration::from_millis(1));
    let waited = messages(&take_inputs(&input_log, N2));
    assert!((3_900..=4_100).contains(&waited), "{waited} messages were queued");
    assert_eq!(ticks(&mut world, &input_log, 10), 100);
}

/// A slow node accepts requests at once. The work that they cause delays its other inputs.
#[test]
fn requests_delay_inputs_of_slow_machine() {
    let (mut world, input_log) = toy_world(1, 1, ToyFault::None);
    world.set_pace(N1, Pace::per_input(SECOND / 20));
    take_inputs(&input_log, N1);
    let before = world.now();
    for _ in 0..20 {
        world.spawn(N1);
    }
    assert_eq!(world.now(), before, "the requests took time");
    world.run_for(SECOND);
    let ticks = |inputs: Vec<Input>| inputs.iter().filter(|i| **i == Input::Tick).count();
    assert_eq!(ticks(take_inputs(&input_log, N1)), 0, "a tick came before the requested work");
    world.run_for(SECOND);
    assert!(ticks(take_inputs(&input_log, N1)) >= 6);
}

#[test]
fn slow_machine_can_freeze_and_restart() {
    for seed in seeds(5) {
        let (mut world, input_log) = toy_world(seed, 3, ToyFault::None);
        world.set_pace(N2, Pace::slowed(100));
        world.run_for(SECOND);
        world.pause(N2);
        take_inputs(&input_log, N2);
        world.run_for(SECOND);
        assert!(take_inputs(&input_log, N2).is_empty(), "seed {seed}");
        world.thaw(N2);
        world.run_for(SECOND * 3);
        assert!(heartbeats_from(&take_inputs(&input_log, N2), N1).len() >= 35, "seed {seed}");

        world.restart(N2);
        world.run_for(SECOND * 3);
        assert!(world.all_know_each_other(), "seed {seed}");
        assert!(heartbeats_from(&take_inputs(&input_log, N3), N2).len() >= 20, "seed {seed}");
    }
}

#[test]
fn clock_rate_changes_at_once() {
    let (mut world, input_log) = toy_world(1, 2, ToyFault::None);
    assert_eq!(ticks(&mut world, &input_log, 10), 100);
    for (gain_ppm, expected) in [(1_000_000, 200), (-500_000, 50), (-990_000, 1), (0, 100)] {
        world.set_clock_gain_ppm(N2, gain_ppm);
        let ticks = ticks(&mut world, &input_log, 10);
        assert!(ticks.abs_diff(expected) <= 1, "{ticks} at {gain_ppm}");
    }
}

/// Only its own clock wakes a lone node. While that clock nearly stands still, the next tick is two
/// minutes away. It comes in time once the clock runs at its normal rate.
#[test]
fn clock_rate_change_reschedules_timer() {
    let (mut world, input_log) = toy_world(1, 1, ToyFault::None);
    let ticks = |world: &mut World| {
        take_inputs(&input_log, N1);
        world.run_for(SECOND);
        take_inputs(&input_log, N1).iter().filter(|input| **input == Input::Tick).count()
    };
    world.set_clock_gain_ppm(N1, -999_200);
    assert_eq!(ticks(&mut world), 0);
    world.set_clock_gain_ppm(N1, 0);
    assert!((9..=10).contains(&ticks(&mut world)));
}

/// The clock of n2 slows down, and with it the deadline of the request.
#[test]
#[should_panic(expected = "n2 did not answer in time: Converged; at 31.1")]
fn request_deadline_follows_the_machine_clock() {
    let (mut world, _) = toy_world(1, 2, ToyFault::AnswersNothing);
    world.request(N2, ordu_core::Command::Converged);
    world.set_clock_gain_ppm(N2, -666_667);
    world.run_for(SECOND * 40);
}

/// A suspended machine does nothing, and its monotonic clock stops. Its wall clock continues.
#[test]
fn monotonic_clock_stops_during_suspend() {
    for seed in seeds(5) {
        let (mut world, input_log) = toy_world(seed, 2, ToyFault::None);
        let last = input_log.lock().unwrap()[&N2].last().unwrap().at;
        world.suspend(N2, SECOND * 30);
        assert_eq!(ticks(&mut world, &input_log, 29), 0, "seed {seed}");
        assert_eq!(world.up(), [N1], "seed {seed}");
        world.run_for(Duration::from_millis(1_001));
        let entries = input_log.lock().unwrap().remove(&N2).unwrap();
        let slept = entries[0].at.since(last);
        assert!(
            slept <= Duration::from_millis(100),
            "the clock advanced by {slept:?}; seed {seed}"
        );
        let walls = entries.iter().filter_map(|entry| {
            let Input::WallTime(wall) = entry.input else { return None };
            Some(wall.as_millis() % 1_000_000)
        });
        assert!(walls.max().unwrap() >= 31_000, "seed {seed}");
        let inputs: Vec<Input> = entries.into_iter().map(|entry| entry.input).collect();
        assert!(heartbeats_from(&inputs, N1).len() >= 299, "seed {seed}");
        let woken = inputs.iter().filter(|input| **input == Input::Tick).count();
        assert!(woken <= 1, "{woken} ticks at once after the suspend, seed {seed}");
        assert_eq!(ticks(&mut world, &input_log, 10), 100, "seed {seed}");
    }
}

/// A machine that is woken early is not woken again. One that is killed while suspended starts
/// awake.
#[test]
fn suspended_machine_wakes_only_once() {
    let (mut world, input_log) = toy_world(1, 2, ToyFault::None);
    world.suspend(N2, SECOND * 10);
    world.run_for(SECOND * 4);
    world.thaw(N2);
    assert_eq!(ticks(&mut world, &input_log, 2), 20);
    world.pause(N2);
    assert_eq!(ticks(&mut world, &input_log, 8), 0, "the end of the first suspend thawed n2");
    world.thaw(N2);

    world.suspend(N2, SECOND * 10);
    world.suspend(N2, SECOND * 20);
    assert_eq!(ticks(&mut world, &input_log, 19), 0, "n2 woke before the second suspend ended");
    assert!(ticks(&mut world, &input_log, 2) >= 10);

    world.suspend(N2, SECOND * 10);
    world.kill(N2);
    world.start(N2);
    assert_eq!(ticks(&mut world, &input_log, 20), 200);
}

#[test]
fn wall_clock_can_step_by_years() {
    let (mut world, input_log) = toy_world(1, 2, ToyFault::None);
    const YEAR_MS: i64 = 365 * 86_400_000;
    let read = |world: &mut World, input_log: &InputLog| {
        take_inputs(input_log, N2);
        world.run_for(SECOND);
        let inputs = take_inputs(input_log, N2);
        let wall = |input: &Input| {
            let Input::WallTime(wall) = input else { return None };
            Some(*wall)
        };
        inputs.iter().rev().find_map(wall).unwrap()
    };
    let right = read(&mut world, &input_log);
    for offset_ms in [3_600_000, -3_600_000, YEAR_MS, -YEAR_MS] {
        world.set_wall_offset_ms(N2, offset_ms);
        let wrong = i128::from(read(&mut world, &input_log).as_millis()) - i128::from(offset_ms);
        let drift = wrong - i128::from(right.as_millis());
        assert!((0..10_000).contains(&drift), "{drift} after {offset_ms}");
    }
    world.set_wall_offset_ms(N2, i64::MIN);
    assert_eq!(read(&mut world, &input_log), WallTime::from_millis(0));
    world.set_wall_offset_ms(N2, i64::MAX);
    assert_eq!(read(&mut world, &input_log), WallTime::MAX);
}
