//! Methods that return an `Err`.

use crate::tests::model::{Do, JobCode, ask, code, push, read, tell};
use crate::tests::world::{World, action, keyed, reply};

#[test]
fn error_rolls_back_the_turn_and_no_duplicate_succeeds_later() {
    let work =
        code([Do::Push(2), tell(1, push(1)), Do::Start(0, JobCode::default()), Do::ErrIfBroken]);
    let mut world = World::simple();
    world.call(0, &push(1));
    world.is_broken = true;
    let call = world.prepare(0, action(&work), 0);
    for _ in 0..2 {
        assert_eq!(world.repeat(call), reply(&[1]));
        assert_eq!(world.call(0, &read()), reply(&[1]));
        world.origin += 1;
        assert_eq!(world.ask(0, keyed(&work, "key")), reply(&[1]));
        world.is_broken = false;
        world.restart();
    }
    assert!(world.deliveries.is_empty() && world.attempts.is_empty());
}

#[test]
fn error_is_the_reply_to_an_ask() {
    let mut world = World::simple();
    world.call(0, &code([ask(1, code([Do::Push(1), Do::Err]), push(2))]));
    world.settle();
    assert_eq!([world.tokens(0), world.tokens(1)], [&[2][..], &[]]);
}

#[test]
fn error_that_nobody_would_see_is_retried_unless_it_is_ignored() {
    for (mark, failures) in [(Do::Sleep, 2), (Do::IgnoreError, 0)] {
        let mut world = World::simple();
        world.is_broken = true;
        let work = code([mark, Do::Push(1), Do::ErrIfBroken]);
        world.call(0, &code([tell(0, work.clone()), Do::Arm(0, 0, work)]));
        let stuck = world.report().stuck;
        assert_eq!(stuck.len(), failures);
        assert!(stuck.iter().all(|call| call.reason() == "it returned an error: declined"));
        world.is_broken = false;
        world.settle();
        assert_eq!(world.tokens(0).len(), failures);
    }
}
