//! `proptest` strategies for conflict rules. The strategies draw incarnations and ranks from small
//! sets of values, so that equal values are frequent.

use alloc::vec::Vec;

use proptest::collection::vec;
use proptest::option::of;
use proptest::prelude::*;

use crate::crdt::strategies::incarnations;
use crate::resolution::{Origin, Precedence, Rank};
use crate::types::{ChildId, ProcessId, Stamp, WallTime};

/// Generates the byte strings that user-defined conflict rules compare. Most have at most two
/// bytes.
pub fn precedences() -> impl Strategy<Value = Precedence> {
    let few = vec(0..3_u8, 0..3);
    let all = vec(any::<u8>(), 0..=64);
    let bytes = prop_oneof![3 => few, 1 => all];
    bytes.prop_map(|bytes| Precedence::new(bytes).expect("no more than 64 bytes"))
}

/// Generates process ranks, which decide the winner of a conflict. Two generated ranks often have
/// the same value in `origin`, `takeovers` or `precedence`.
pub fn ranks() -> impl Strategy<Value = Rank> {
    let stamp = || (0..3_u64).prop_map(|ms| Stamp::first_of(WallTime::from_millis(ms)));
    let origin = (stamp(), 0..2_u8)
        .prop_map(|(stamp, id)| Origin { stamp, id: ChildId::from_bytes([id; 16]) });
    let process =
        (incarnations(), 1..3_u64).prop_map(|(member_id, number)| ProcessId { member_id, number });
    (origin, precedences(), 0..3_u32, of(0..3_u64), 0..3_u64, stamp(), process).prop_map(
        |(origin, precedence, takeovers, ballot, moves, stamp, process)| Rank {
            origin,
            takeovers,
            ballot,
            moves,
            stamp,
            process,
            precedence,
        },
    )
}

/// Generates the ranks of one to seven different processes that claim one name, in any order.
pub fn claims() -> impl Strategy<Value = Vec<Rank>> {
    let distinct = vec(ranks(), 1..8).prop_map(|mut claims| {
        claims.sort_by(|a, b| a.process.cmp(&b.process));
        claims.dedup_by(|a, b| a.process == b.process);
        claims
    });
    distinct.prop_shuffle()
}
