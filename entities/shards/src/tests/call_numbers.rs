//! One request of a faulty member has a huge call number. All other callers are correct.

use core::assert_matches;

use ordu_core::WallTime;

use crate::tests::model::{Do, code};
use crate::tests::world::{World, action};
use crate::{Action, EntityCallId, NotRunCause, Response};

/// The highest number that a shard accepts, and two that it refuses.
fn numbers() -> [u64; 3] {
    [EntityCallId::ceiling(WallTime::default()), 1 << 62, u64::MAX - 1]
}

#[track_caller]
fn assert_works(world: &mut World, origin: u64, key: u64) {
    world.origin = origin;
    let call = world.prepare(key, action(&code([Do::Count])), 0);
    let mut response = world.repeat(call);
    if let Response::BelowWatermark(min) = response {
        let (key, wall) = (world.entity(key).key, world.clock(0).wall());
        world.calls[call].request.id =
            world.call_ids.get_mut(&origin).unwrap().open(origin, &key, wall, min);
        response = world.repeat(call);
    }
    assert_matches!(response, Response::Reply(_));
}

/// Returns a shard that has restarted 15 minutes after the deletion of an unknown key.
fn after_one_request(number: u64) -> World {
    let mut world = World::simple();
    assert_works(&mut world, 1, 0);
    let call = world.prepare(9, Action::Delete, 0);
    world.calls[call].request.id = EntityCallId { origin: 666, number, oldest: 0 };
    let is_refused = matches!(world.repeat(call), Response::NotRun(NotRunCause::Invalid { .. }));
    assert_eq!(is_refused, number != numbers()[0]);
    world.pass(900_000);
    world.restart();
    world
}

#[test]
fn new_keys_work_after_a_huge_call_number() {
    for number in numbers() {
        let mut world = after_one_request(number);
        assert_works(&mut world, 2, 0);
        assert_works(&mut world, 3, 1);
    }
}

#[test]
fn correct_callers_do_not_spread_the_damage() {
    for number in numbers() {
        let mut damaged = after_one_request(number);
        assert_works(&mut damaged, 2, 1);
        let mut sound = World::simple();
        sound.pass(damaged.millis());
        sound.call_ids = damaged.call_ids;
        (0..2_000).for_each(|_| assert_works(&mut sound, 2, 0));
        sound.pass(900_000);
        assert_works(&mut sound, 3, 0);
        assert_works(&mut sound, 4, 0);
    }
}
