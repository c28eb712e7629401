//! The acceptor, which votes on changes of the voter set.

use alloc::collections::BTreeSet;
use core::time::Duration;

use crate::api::Output;
use crate::spec::{Accepted, VoterRecord, VoterSet, VoterStore};
use crate::types::{NodeId, Time, millis};
use crate::wire::message::{Proposal, Vote, VoteAnswer};

/// How long a voter that has accepted a change of the voter set waits for the proposer to complete
/// it. After this time, the voter completes the change itself.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(10);

/// A node's current voter set, and its votes on the next voter set.
///
/// A node persists each Paxos promise and each acceptance of a proposal before it replies to the
/// proposer.
///
/// Invariants: `record.promised` is not lower than the ballot of `record.accepted`. Both fields
/// refer to proposals for the next voter set.
#[derive(Clone, Debug)]
pub(crate) struct Acceptor {
    record: VoterRecord,
    /// The time at which this node accepted a proposal. `COMPLETION_TIMEOUT` counts from this time.
    /// The method `unfinished` restarts the timeout each time it reports that the proposal is
    /// overdue.
    accepted_at: Time,
    has_store: bool,
    /// How long a voter reserves a lease for its holder after granting or renewing the lease.
    promise: Duration,
    /// The time by which all leases granted under the previous voter set have expired.
    old_leases_expire_at: Time,
    /// The sequence number of the last requested disk write of `self.record`.
    stored: u64,
    /// The vote to send once `self.record` is persisted. The tuple holds the sequence number of
    /// that disk write, the recipient, and the vote. A new vote replaces a waiting one. Losing a
    /// vote is harmless, because a proposer repeats unanswered proposals.
    waiting: Option<(u64, NodeId, Vote)>,
}

impl Acceptor {
    /// Creates the acceptor of a node that has just started. The acceptor uses the voter set from
    /// `store` if that set is at least as new as `voters`. Otherwise, it uses `voters`.
    pub(crate) fn new(voters: VoterSet, store: &VoterStore, promise: Duration, now: Time) -> Self {
        let stored = store.record().filter(|record| voters.epoch <= record.voter_set.epoch);
        let stored = stored.cloned();
        let first = VoterRecord { voter_set: voters, promised: None, accepted: None };
        Self {
            record: stored.unwrap_or(first),
            accepted_at: now,
            has_store: *store != VoterStore::Absent,
            promise,
            old_leases_expire_at: now + promise,
            stored: 0,
            waiting: None,
        }
    }

    pub(crate) fn voter_set(&self) -> &VoterSet {
        &self.record.voter_set
    }

    /// Switches to `voter_set`, which must be the current voter set or a later one. If the node has
    /// a persistent store, returns a request to persist the voter set.
    pub(crate) fn handle_voter_set(&mut self, now: Time, voter_set: VoterSet) -> Option<Output> {
        assert!(self.record.voter_set.epoch <= voter_set.epoch, "epochs never decrease");
        if self.record.voter_set.epoch < voter_set.epoch {
            self.record.promised = None;
            self.record.accepted = None;
            self.old_leases_expire_at = now + self.promise;
            self.waiting = None;
        }
        self.record.voter_set = voter_set;
        self.has_store.then(|| self.persist())
    }

    /// Handles a proposal to change the current voter set.
    ///
    /// Returns an output that persists this node's vote, or `None` if the same vote is already
    /// being persisted. Once the vote is stored, [`Self::handle_stored`] returns it for sending.
    ///
    /// # Errors
    ///
    /// Returns a vote against the proposal if this node refuses it. The node can send that vote
    /// without persisting it.
    pub(crate) fn handle_proposal(
        &mut self,
        now: Time,
        from: &NodeId,
        proposal: Proposal,
    ) -> Result<Option<Output>, Vote> {
        let Proposal { epoch, ballot, nodes } = proposal;
        let vote = |answer| Vote { epoch, ballot, answer };
        if !self.has_store {
            return Err(vote(VoteAnswer::NoStore));
        }
        if now < self.old_leases_expire_at {
            let remaining_ms = millis(self.old_leases_expire_at.since(now));
            return Err(vote(VoteAnswer::TooEarly { remaining_ms }));
        }
        if let Some(promised) = self.record.promised.filter(|promised| ballot < *promised) {
            // The ballot `promised` may not be persisted yet. Reporting that ballot is safe,
            // because the proposer uses the report only to choose a higher ballot.
            return Err(vote(VoteAnswer::Rejected { ballot: promised }));
        }
        self.record.promised = Some(ballot);
        let answer = match nodes {
            None => VoteAnswer::Promised { accepted: self.record.accepted.clone() },
            Some(nodes) => {
                self.record.accepted = Some(Accepted { ballot, nodes });
                self.accepted_at = now;
                VoteAnswer::Accepted
            }
        };
        let message = vote(answer);
        // Do not persist `self.record` again for a repeated proposal. Otherwise, the retries
        // could queue writes faster than a slow disk completes them.
        if self.waiting.as_ref().is_some_and(|(_, to, waits)| (to, waits) == (from, &message)) {
            return Ok(None);
        }
        let persist = self.persist();
        self.waiting = Some((self.stored, from.clone(), message));
        Ok(Some(persist))
    }

    /// Returns whether this node has accepted a proposal that is not decided yet.
    pub(crate) fn has_accepted(&self) -> bool {
        self.record.accepted.is_some()
    }

    /// Returns the voters of this node's accepted proposal, if that proposal is still undecided
    /// after [`COMPLETION_TIMEOUT`]. Returns the same voters at most once per timeout.
    pub(crate) fn unfinished(&mut self, now: Time) -> Option<BTreeSet<NodeId>> {
        let accepted = self.record.accepted.as_ref()?;
        if now < self.accepted_at + COMPLETION_TIMEOUT {
            return None;
        }
        self.accepted_at = now;
        Some(accepted.nodes.clone())
    }

    /// Handles the result of the disk write `number`. If a vote was waiting for this write, returns
    /// the vote and its recipient. If `is_stored` is false, the vote is [`VoteAnswer::NotStored`].
    pub(crate) fn handle_stored(&mut self, number: u64, is_stored: bool) -> Option<(NodeId, Vote)> {
        let (_, to, mut vote) = self.waiting.take_if(|(waits, ..)| *waits == number)?;
        if !is_stored {
            vote.answer = VoteAnswer::NotStored;
        }
        Some((to, vote))
    }

    fn persist(&mut self) -> Output {
        self.stored = self.stored.wrapping_add(1);
        Output::Persist { number: self.stored, record: self.record.clone() }
    }
}
