//! The id by which an operator names a stored call.
//!
//! The key of its row would not do, because a new timer or job takes the row of the one with its
//! name. An operator who has seen a wrong timer would then discard its replacement. So its id is
//! the byte [`MARKED`], a mark that tells the call from others in that row, and the key. A message
//! or an `ask` has a row of its own, whose key is its id.

use ordu_core::internal::hash64;
use ordu_core::wire::encode;
use ordu_core::{Blob, WallTime};

use crate::rows::{JOBS, TIMERS};
use crate::stored_calls::call::CallIdentity;
use crate::stored_calls::row::CallRow;

/// No key of a row begins with this byte.
const MARKED: u8 = 0xff;

const PREFIX_BYTES: usize = 1 + size_of::<u64>();

/// What tells a call from the others that have had its row.
#[derive(Clone, Copy)]
pub(crate) enum Mark {
    Identity(CallIdentity),
    /// The due index knows no more of a call than this time. It holds until the call is attempted.
    Due(WallTime),
    Damaged,
}

impl Mark {
    /// Returns the id of the call with this mark in `row`.
    pub(crate) fn id_in(self, row: &[u8]) -> Blob {
        if !matches!(row.first(), Some(&(TIMERS | JOBS))) {
            return row.into();
        }
        let mark = match self {
            Self::Identity(identity) => hash64(&encode(&identity)),
            Self::Due(time) => hash64(&encode(&time)),
            Self::Damaged => 0,
        };
        [&[MARKED], &mark.to_be_bytes()[..], row].concat().into()
    }
}

/// Returns the key of the row that `id` names. The key alone is an id too, of any call in that row.
pub(crate) fn row_of(id: &[u8]) -> Blob {
    id.get(PREFIX_BYTES..).filter(|_| id[0] == MARKED).unwrap_or(id).into()
}

/// Returns whether `id` names the `call` that its row has now.
pub(crate) fn names(id: &[u8], call: &CallRow) -> bool {
    let row = row_of(id);
    let due = call.due().map(|due| Mark::Due(due.at));
    let mut marks = due.into_iter().chain([Mark::Identity(call.identity)]);
    *row == *id || marks.any(|mark| *mark.id_in(&row) == *id)
}

#[cfg(test)]
mod tests {
    use ordu_core::internal::Random;

    use super::*;
    use crate::rows::EntityGeneration;
    use crate::stored_calls::call::EncodedCall;
    use crate::stored_calls::row::RoleData;
    use crate::stored_calls::timer::Repeat;

    #[test]
    fn each_mark_names_its_call_and_not_the_next_one_in_the_row() {
        let row = EntityGeneration::default().row(TIMERS, "renewal");
        let mut random = Random::new(0);
        let [first, next] = [1_000, 2_000].map(WallTime::from_millis).map(|due| {
            let role = RoleData::Timer { due, repeat: Repeat::Never };
            CallRow::new(due, CallIdentity::draw(&mut random, 1), EncodedCall::default(), role)
        });
        for mark in [Mark::Identity(first.identity), Mark::Due(first.ready_at)] {
            let id = mark.id_in(&row);
            assert_eq!(row_of(&id), row);
            assert!(names(&id, &first) && !names(&id, &next));
        }
        assert!(!names(&Mark::Damaged.id_in(&row), &next));
    }
}
