//! The record of a run that has ended. `succession.rs` derives the next run from these records.

use core::cmp::Ordering;

use crate::resolution::Rule;
use crate::supervisor::transfers::Transfer;
use crate::types::limits::HANDOVER_BYTES_MAX;
use crate::types::{ChildKey, MemberId, MemberKey, ThinList};
use crate::wire::entry::{ClaimEntry, DeletionReason, HandoverEntry, HandoverId};
use crate::wire::message::StateId;

/// A handover in the journal of a member.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Handover {
    pub(crate) member_id: MemberId,
    /// The number in the key of the entry.
    pub(crate) number: u64,
    pub(crate) entry: HandoverEntry,
    /// Whether the incarnation `member_id` is up.
    pub(crate) visible: bool,
}

impl Handover {
    /// Returns the handover that `member_id`, which is down, would have written for `claim`.
    pub(super) fn of_lost(member_id: &MemberId, claim: &ClaimEntry) -> Self {
        let rank_inputs = claim.rank_inputs.clone();
        let number = rank_inputs.number;
        let entry = HandoverEntry {
            generation: claim.generation(),
            runner: member_id.key(),
            stamp: rank_inputs.stamp,
            rank_inputs,
            epoch: claim.epoch,
            crashes: claim.crashes,
            reason: DeletionReason::NodeLost,
            bytes: None,
            has_written_through: false,
            includes: ThinList::default(),
            held: None,
        };
        Self { member_id: member_id.clone(), number, entry, visible: false }
    }

    /// Returns the id of the handover. It stays the same when another member takes the state over,
    /// so a process receives the state only once.
    pub(super) fn id(&self) -> HandoverId {
        self.entry.held.map_or(self.location(), |(id, _)| id)
    }

    pub(super) fn location(&self) -> (MemberKey, u64) {
        (self.member_id.key(), self.number)
    }

    /// Returns whether a member that is up holds the state.
    pub(super) fn offers_state(&self) -> bool {
        self.visible && self.entry.bytes.is_some_and(|bytes| bytes <= HANDOVER_BYTES_MAX as u64)
    }

    /// Returns the length of the state, or 0 if there is none.
    pub(super) fn bytes(&self) -> usize {
        self.entry.bytes.unwrap_or(0) as usize
    }

    pub(super) fn source(&self, (scope, child): ChildKey) -> (MemberId, StateId) {
        (self.member_id.clone(), StateId::Moved(scope, child, self.number))
    }

    pub(super) fn is_fetched_by(&self, (scope, child): ChildKey, transfer: &Transfer) -> bool {
        transfer.fetches(&self.member_id, StateId::Moved(scope, child, self.number))
    }

    /// Returns a sort key for handovers with the same id. The highest one supersedes the others.
    pub(super) fn custody(&self) -> (u32, (MemberKey, u64)) {
        (self.entry.held.map_or(0, |(_, times)| times), self.location())
    }

    /// Returns `Less` if the child should rather continue from this state than from `other`.
    pub(super) fn compare_state(&self, rule: &Rule, other: &Self) -> Ordering {
        let (ours, theirs) = (&self.entry, &other.entry);
        let latest_first = || (theirs.stamp, other.id()).cmp(&(ours.stamp, self.id()));
        if ours.rank_inputs.fencing_token != theirs.rank_inputs.fencing_token {
            theirs.rank_inputs.fencing_token.cmp(&ours.rank_inputs.fencing_token)
        } else if [ours.reason, theirs.reason].contains(&DeletionReason::NoQuorum) {
            latest_first()
        } else {
            let members = (&self.member_id, &other.member_id);
            ours.rank_inputs
                .compare_copy(rule, members, &theirs.rank_inputs)
                .then_with(latest_first)
        }
    }

    /// Returns the entry that replaces this one when its member has stopped.
    pub(super) fn without_writer(&self) -> HandoverEntry {
        let has_state = self.entry.bytes.is_some();
        HandoverEntry {
            reason: if has_state { DeletionReason::NodeLost } else { self.entry.reason },
            bytes: None,
            held: None,
            ..self.entry.clone()
        }
    }
}
