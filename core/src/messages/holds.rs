//! The processes of a peer that must get no more one-way messages, because their children move.
//!
//! A one-way message has no answer, so its sender could not tell that it has arrived after its
//! mailbox was closed. The node of a moving process therefore first calls
//! [`HOLD_NUMBER`](super::services::HOLD_NUMBER) on each peer. Frames arrive in order, so once a
//! peer has answered, all its messages are in the mailbox. Its later sends fail before they leave,
//! and are retried with the next process. Forwarding late messages instead would let the sender's
//! next ones overtake them.
//!
//! The call also follows the last messages that the moving process has sent, so those of its next
//! process cannot overtake them.

use alloc::vec::Vec;
use core::mem;

use crate::codec::WireError;
use crate::types::{Blob, MemberKey, ProcessId, Set};

/// The most processes in one request.
pub const HOLDS_MAX: usize = 8_192;

/// Returns the payload of a request to hold back the messages to the processes `numbers` of `me`.
pub fn hold_request(me: MemberKey, numbers: &[u64]) -> Blob {
    let words = [me.0].into_iter().chain(numbers.iter().copied());
    Vec::from_iter(words.flat_map(u64::to_le_bytes)).into()
}

/// A hold is needed only until this node sees that the process has ended. So it is enough to
/// remember the last [`HOLDS_MAX`] of them.
#[derive(Debug, Default)]
pub(super) struct Holds {
    member: Option<MemberKey>,
    recent: Set<u64>,
    earlier: Set<u64>,
}

impl Holds {
    pub(super) fn handle_request(&mut self, request: &[u8]) -> Result<(), WireError> {
        let ([member, numbers @ ..], []) = request.as_chunks() else {
            return Err(WireError::Malformed);
        };
        if HOLDS_MAX < numbers.len() {
            return Err(WireError::Malformed);
        }
        let member = Some(MemberKey(u64::from_le_bytes(*member)));
        if self.member != member {
            *self = Self { member, ..Self::default() };
        }
        if HOLDS_MAX <= self.recent.len() {
            self.earlier = mem::take(&mut self.recent);
        }
        self.recent.extend(numbers.iter().copied().map(u64::from_le_bytes));
        Ok(())
    }

    #[inline]
    pub(super) fn contains(&self, process: &ProcessId) -> bool {
        self.member.is_some_and(|member| {
            (self.recent.contains(&process.number) || self.earlier.contains(&process.number))
                && member == process.member_id.key()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::network::member;

    #[test]
    fn last_holds_of_the_current_incarnation_are_remembered() {
        let process = |counter, number| ProcessId { member_id: member(0, counter), number };
        let mut holds = Holds::default();
        let max = HOLDS_MAX as u64;
        for first in [0, max, 2 * max] {
            let numbers = Vec::from_iter(first..first + max);
            holds.handle_request(&hold_request(member(0, 1).key(), &numbers)).unwrap();
        }
        let held = [0, max, 2 * max, 3 * max].map(|number| holds.contains(&process(1, number)));
        assert_eq!(held, [false, true, true, false]);
        assert!(!holds.contains(&process(2, max)));

        holds.handle_request(&hold_request(member(0, 2).key(), &[7])).unwrap();
        assert!(holds.contains(&process(2, 7)) && !holds.contains(&process(2, max)));
    }

    #[test]
    fn malformed_requests_are_rejected() {
        let too_many = hold_request(MemberKey(1), &[1; HOLDS_MAX + 1]);
        for request in [&[][..], &[0; 9], &too_many] {
            assert_eq!(Holds::default().handle_request(request), Err(WireError::Malformed));
        }
    }
}
