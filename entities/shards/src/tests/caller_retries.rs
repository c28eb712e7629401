//! The numbering and the retries of calls.

use alloc::string::ToString;
use alloc::vec::Vec;
use core::assert_matches;

use ordu_core::{CallError, Name, NodeId, Time, WallTime};

use crate::rollback::RollbackCause;
use crate::store::Key;
use crate::tests::model::{failure, refusal};
use crate::tests::world::ms;
use crate::{
    CallIds, Correction, EntityCallId, EntityError, Next, Response, Retries, UnknownCause,
};

const DEADLINE: Time = Time::from_millis(5_000);

fn retries(seed: u64) -> Retries {
    Retries::new("cart".into(), Name::new("7").unwrap(), Time::ZERO, DEADLINE, seed)
}

fn error_of(next: Next) -> EntityError {
    let Next::Fail(error) = next else { panic!("{next:?} is no failure") };
    error
}

#[test]
fn numbers_rise_and_name_the_oldest_open_call_to_their_entity() {
    let mut ids = CallIds::default();
    let [cart, other] = ["cart", "other"].map(Key::new);
    let first = ids.open(1, &cart, WallTime::from_millis(1), 0);
    let mut open = |key, min| {
        let id = ids.open(1, key, WallTime::default(), min);
        ids.close(&cart, first);
        [id.number, id.oldest]
    };
    assert_eq!(open(&cart, 0), [4_097, 4_096]);
    assert_eq!(open(&other, 5_000), [5_000, 5_000]);
    assert_eq!(open(&cart, u64::MAX), [EntityCallId::ceiling(WallTime::default()), 4_097]);
}

#[test]
fn error_is_safe_to_retry_only_if_no_attempt_may_have_taken_effect() {
    let unreachable = CallError::Unreachable { node: NodeId::new("b").unwrap() };
    for (last, text) in [
        (Ok(Response::RolledBack(failure())), "on demand"),
        (Ok(Response::Refused(refusal())), "has no method"),
        (Ok(Response::KeyReused(None)), "idempotency key"),
        (Ok(Response::TooLate), "of kind \"cart\""),
        (Ok(Response::MailboxFull), "of kind \"cart\""),
        (Err(CallError::NotFound), "no node runs"),
        (Err(unreachable), "no connection"),
    ] {
        for (first, is_safe) in [(Response::NotOwner, true), (Response::Interrupted, false)] {
            let mut retries = retries(0);
            let next = retries.handle(Time::ZERO, Ok(first));
            assert_matches!(next, Next::Retry { correction: None, .. });
            let error = error_of(retries.handle(DEADLINE, last.clone()));
            assert_eq!(error.is_safe_to_retry(), is_safe, "{error}");
            assert!(error.to_string().contains(text), "{error}");
        }
    }
}

#[test]
fn call_gets_a_new_number_only_while_no_attempt_is_in_doubt() {
    let mut retries = retries(0);
    for (response, expected) in [
        (Response::BelowWatermark(9), Some(Correction::Renumber(9))),
        (Response::WrongShard(9), Some(Correction::Shards(9))),
        (Response::WrongStore(9), Some(Correction::Store(9))),
        (Response::Interrupted, None),
    ] {
        let next = retries.handle(Time::ZERO, Ok(response));
        assert_matches!(next, Next::Retry { correction, .. } if correction == expected);
    }
    let error = error_of(retries.handle(Time::ZERO, Ok(Response::BelowWatermark(9))));
    assert_matches!(error, EntityError::Unknown(UnknownCause::ReplyLost { .. }));
}

#[test]
fn timeout_names_the_store_if_the_shard_has_blamed_it() {
    let mut retries = retries(0);
    retries.handle(Time::ZERO, Ok(Response::StoreUnavailable("full".into())));
    let next = retries.handle(DEADLINE, Err(CallError::TimedOut { timeout: ms(5_000) }));
    assert_eq!(error_of(next), UnknownCause::StoreUnavailable { reason: "full".into() }.into());
}

#[test]
fn call_tries_a_full_mailbox_a_few_times_in_the_first_half_of_its_time() {
    for full in [Response::MailboxFull, Response::RolledBack(RollbackCause::Backlog { unsent: 9 })]
    {
        let mut attempts = Vec::new();
        for seed in 0..100 {
            let mut retries = retries(seed);
            let mut now = Time::ZERO;
            while let Next::Retry { at, .. } = retries.handle(now, Ok(full.clone())) {
                assert!(at < Time::from_millis(2_500));
                attempts.push(at);
                now = at;
            }
        }
        assert!((400..600).contains(&attempts.len()), "{}", attempts.len());
    }
}
