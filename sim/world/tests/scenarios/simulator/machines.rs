//! Tests of the simulator's machines: pace, suspension and clocks.

use ordu_core::{Input, WallTime};
use ordu_world::Pace;

use crate::simulator::toy::{Inputs, assert_consecutive, toy_builder, toy_world};
use crate::*;

/// Returns how many ticks n2 handles within `seconds`.
fn ticks(world: &mut World, seconds: u64) -> usize {
    Inputs::record(world, N2, secs(seconds)).ticks()
}

/// A machine at three fifths of its capacity handles one input at a time.
#[test]
fn slow_machine_handles_all_inputs_in_order() {
    for seed in seeds(5) {
        let mut world = toy_world(seed, 2);
        let cost = millis(20);
        world.set_pace(N2, Pace::per_input(cost));
        let mut work = Inputs::record(&mut world, N2, secs(10));
        work.0.retain(|entry| !matches!(entry.input, Input::Flush | Input::WallTime(_)));
        assert!(work.0.windows(2).all(|pair| pair[0].at + cost <= pair[1].at));
        let heard = work.heartbeats(N1);
        assert!(heard.len() >= 98, "{}", heard.len());
        assert_consecutive(&heard);
        assert!((70..=95).contains(&work.ticks()), "{} ticks", work.ticks());
    }
}

/// n2 can handle a sixth of what the other two send. Its queue is bounded, and the excess is lost.
/// At full pace n2 handles the whole queue at once.
#[test]
fn overloaded_machine_has_a_bounded_queue() {
    let mut world = toy_world(1, 3);
    let is_message = |input: &Input| matches!(input, Input::Message { .. });
    world.set_pace(N2, Pace::slowed(1_000));
    let handled = Inputs::record(&mut world, N2, secs(300)).count(is_message);
    assert!((1_500..=3_000).contains(&handled), "handled {handled} of 12,000 messages");

    world.set_pace(N2, Pace::full());
    let waited = Inputs::record(&mut world, N2, millis(1)).count(is_message);
    assert!((3_900..=4_100).contains(&waited), "{waited} messages were queued");
    assert_eq!(ticks(&mut world, 10), 100);
}

/// A slow node accepts requests at once. The work that they cause delays its other inputs.
#[test]
fn requests_delay_inputs_of_slow_machine() {
    let mut world = toy_world(1, 1);
    world.set_pace(N1, Pace::per_input(millis(50)));
    for _ in 0..20 {
        world.request(N1, Command::Converged);
    }
    assert_eq!(Inputs::take(N1).count(|input| matches!(input, Input::Request { .. })), 20);
    assert_eq!(Inputs::record(&mut world, N1, secs(1)).ticks(), 0, "a tick came before the work");
    assert!(Inputs::record(&mut world, N1, secs(1)).ticks() >= 6);
}

#[test]
fn slow_machine_can_freeze_and_restart() {
    for seed in seeds(5) {
        let mut world = toy_world(seed, 3);
        world.set_pace(N2, Pace::slowed(100));
        world.run_for(secs(1));
        world.pause(N2);
        assert!(Inputs::record(&mut world, N2, secs(1)).0.is_empty());
        world.thaw(N2);
        assert!(Inputs::record(&mut world, N2, secs(3)).heartbeats(N1).len() >= 35);

        world.restart(N2);
        world.run_for(secs(3));
        assert!(world.all_know_each_other());
        assert!(Inputs::take(N3).heartbeats(N2).len() >= 20);
    }
}

#[test]
fn timers_follow_the_machine_clock() {
    let mut world = toy_builder(1, 2).clock_gain_ppm(N2, 100_000).build();
    assert!(ticks(&mut world, 100).abs_diff(1_100) <= 2);
    assert_eq!(Inputs::take(N1).ticks(), 1_000);
}

#[test]
fn clock_rate_changes_at_once() {
    let mut world = toy_world(1, 2);
    assert_eq!(ticks(&mut world, 10), 100);
    for (gain_ppm, expected) in [(1_000_000, 200), (-500_000, 50), (-990_000, 1), (0, 100)] {
        world.set_clock_gain_ppm(N2, gain_ppm);
        let ticks = ticks(&mut world, 10);
        assert!(ticks.abs_diff(expected) <= 1, "{ticks} at {gain_ppm}");
    }
}

/// Only its own clock wakes a lone node. While that clock nearly stands still, the next tick is two
/// minutes away. It comes in time once the clock runs at its normal rate.
#[test]
fn clock_rate_change_reschedules_timer() {
    let mut world = toy_world(1, 1);
    world.set_clock_gain_ppm(N1, -999_200);
    assert_eq!(Inputs::record(&mut world, N1, secs(1)).ticks(), 0);
    world.set_clock_gain_ppm(N1, 0);
    assert!((9..=10).contains(&Inputs::record(&mut world, N1, secs(1)).ticks()));
}

/// The clock of n2 slows down, and with it the deadline of the request.
#[test]
#[should_panic(expected = "n2 did not answer in time: Converged; at 31.1")]
fn request_deadline_follows_the_machine_clock() {
    let mut world = toy_world(1, 2);
    world.request(N2, Command::Converged);
    world.set_clock_gain_ppm(N2, -666_667);
    world.run_for(secs(40));
}

fn last_wall_time(inputs: &Inputs) -> WallTime {
    let wall = |input: &Input| if let Input::WallTime(wall) = input { Some(*wall) } else { None };
    inputs.iter().filter_map(wall).last().expect("the toy has read the wall clock")
}

/// A suspended machine does nothing, and its monotonic clock stops. Its wall clock continues.
#[test]
fn monotonic_clock_stops_during_suspend() {
    for seed in seeds(5) {
        let mut world = toy_world(seed, 2);
        let last = Inputs::take(N2).0.last().unwrap().at;
        world.suspend(N2, secs(30));
        assert_eq!((ticks(&mut world, 29), world.up()), (0, vec![N1]));
        let woken = Inputs::record(&mut world, N2, millis(1_001));
        let slept = woken.0[0].at.since(last);
        assert!(slept <= millis(100), "the clock advanced by {slept:?}");
        assert!(last_wall_time(&woken).as_millis() % 1_000_000 >= 31_000);
        assert!(woken.heartbeats(N1).len() >= 299);
        assert!(woken.ticks() <= 1, "several ticks at once after the suspend");
        assert_eq!(ticks(&mut world, 10), 100);
    }
}

/// A machine that is woken early is not woken again. One that is killed while suspended starts
/// awake.
#[test]
fn suspended_machine_wakes_only_once() {
    let mut world = toy_world(1, 2);
    world.suspend(N2, secs(10));
    world.run_for(secs(4));
    world.thaw(N2);
    assert_eq!(ticks(&mut world, 2), 20);
    world.pause(N2);
    assert_eq!(ticks(&mut world, 8), 0, "the end of the first suspend thawed n2");
    world.thaw(N2);

    world.suspend(N2, secs(10));
    world.suspend(N2, secs(20));
    assert_eq!(ticks(&mut world, 19), 0, "n2 woke before the second suspend ended");
    assert!(ticks(&mut world, 2) >= 10);

    world.suspend(N2, secs(10));
    world.kill(N2);
    world.start(N2);
    assert_eq!(ticks(&mut world, 20), 200);
}

#[test]
fn wall_clock_can_step_by_years() {
    const YEAR_MS: i64 = 365 * 86_400_000;
    let mut world = toy_world(1, 2);
    let right = last_wall_time(&Inputs::record(&mut world, N2, secs(1)));
    let mut read_at = |offset_ms| {
        world.set_wall_offset_ms(N2, offset_ms);
        last_wall_time(&Inputs::record(&mut world, N2, secs(1)))
    };
    for offset_ms in [3_600_000, -3_600_000, YEAR_MS, -YEAR_MS] {
        let wrong = i128::from(read_at(offset_ms).as_millis()) - i128::from(offset_ms);
        let drift = wrong - i128::from(right.as_millis());
        assert!((0..10_000).contains(&drift), "{drift} after {offset_ms}");
    }
    assert_eq!(read_at(i64::MIN), WallTime::from_millis(0));
    assert_eq!(read_at(i64::MAX), WallTime::MAX);
}
