//! Handles changes of the voter set: proposals, votes, and the switch to the decided set.

use alloc::vec::Vec;

use crate::api::{ChangeVotersError, Event, Output, Reply};
use crate::leases::Voter;
use crate::leases::voter_set::{Acceptor, ProposerOutput};
use crate::node::Node;
use crate::node::requests::Wait;
use crate::spec::{Ballot, EPOCHS_MAX, VoterChange, VoterSet, Voters};
use crate::types::{MemberId, NodeId, Time};
use crate::wire::message::{Message, Proposal};

impl Node {
    /// Returns the voter set, or `None` if no voters are configured.
    pub fn voter_set(&self) -> Option<&VoterSet> {
        self.leasing.acceptor.as_ref().map(Acceptor::voter_set)
    }

    pub(super) fn change_voters(
        &mut self,
        request_id: u64,
        change: VoterChange,
    ) -> Result<Wait, ChangeVotersError> {
        if self.leasing.acceptor.is_none() {
            return Err(ChangeVotersError::NoVoters);
        }
        if let VoterChange::Add(node) = &change
            && *node != self.config.id
            && !self.view.visible.iter().any(|member_id| member_id.node() == node)
        {
            return Err(ChangeVotersError::Unknown { node: node.clone() });
        }
        self.leasing.proposer.ask(self.now, request_id, change);
        Ok(Wait::VotersChanged)
    }

    /// Cancels the request `request_id` to change the voter set, after its timeout. Returns the
    /// error to reply with.
    pub(super) fn cancel_voter_change(&mut self, request_id: u64) -> ChangeVotersError {
        let Some(acceptor) = &self.leasing.acceptor else { return ChangeVotersError::NoVoters };
        self.leasing.proposer.cancel(self.now, request_id, acceptor.voter_set())
    }

    /// Proposes a requested change of the voter set, or retries an undecided proposal.
    pub(super) fn handle_proposer_timeout(&mut self) {
        if let (Some(acceptor), Some(me)) = (&self.leasing.acceptor, &self.me) {
            self.leasing.proposer.handle_timeout(self.now, me.key(), acceptor.voter_set());
        }
        self.handle_proposer_outputs();
    }

    /// Returns the time at which this node next proposes a change of the voter set. Returns `None`
    /// before the node has joined.
    pub(super) fn next_proposal(&self) -> Option<Time> {
        self.me.as_ref().and(self.leasing.proposer.next)
    }

    pub(super) fn handle_proposer_outputs(&mut self) {
        while let Some(verdict) = self.leasing.proposer.outputs.pop_front() {
            match verdict {
                ProposerOutput::Send(to, proposal) => {
                    if to == self.config.id || self.membership.is_open(&to) {
                        self.send(&to, Message::Proposal(proposal));
                    }
                }
                ProposerOutput::Decided(voter_set) => {
                    self.adopt_voter_set(voter_set.clone());
                    let peers: Vec<NodeId> = self.membership.peers().cloned().collect();
                    for peer in peers {
                        self.send(&peer, Message::VoterSet(voter_set.clone()));
                    }
                }
                ProposerOutput::Answer(request_id, result) => {
                    if self.requests.open.wait(request_id).is_some() {
                        self.reply(request_id, Reply::ChangeVoters(result));
                    }
                }
            }
        }
    }

    pub(super) fn handle_proposal(&mut self, from: &MemberId, proposal: Proposal) {
        let Some(acceptor) = &mut self.leasing.acceptor else { return };
        let voter_set = acceptor.voter_set();
        if proposal.epoch != voter_set.epoch {
            return self.send_voter_set(from.node());
        }
        let Ballot { round, proposer } = proposal.ballot;
        if proposer != from.key() || EPOCHS_MAX <= round {
            return self
                .refuse(from, "invalid voter proposal: the ballot is not valid for its sender");
        }
        if proposal.nodes.as_ref().is_some_and(|nodes| !voter_set.may_become(nodes)) {
            return self.refuse(
                from,
                "invalid voter proposal: it must add or remove one voter, and leave 1 to 7",
            );
        }
        match acceptor.handle_proposal(self.now, from.node(), proposal) {
            Ok(persist) => self.outputs.extend(persist),
            Err(vote) => self.send(&from.node().clone(), Message::Vote(vote)),
        }
    }

    /// Handles the result of an [`Output::Persist`]. If a vote on a change of the voters was
    /// waiting for this disk write, sends the vote.
    pub(super) fn handle_persisted(&mut self, number: u64, is_stored: bool) {
        let acceptor = self.leasing.acceptor.as_mut();
        let message = acceptor.and_then(|acceptor| acceptor.handle_stored(number, is_stored));
        if let (Some((to, vote)), Some(_)) = (message, &self.me) {
            self.send(&to, Message::Vote(vote));
        }
    }

    /// Switches to a peer's voter set if that set is newer. If the peer's set is older, sends this
    /// node's set to the peer.
    pub(super) fn handle_voter_set(&mut self, from: &NodeId, theirs: VoterSet) {
        let Some(ours) = self.leasing.acceptor.as_ref().map(|own| own.voter_set().clone()) else {
            return;
        };
        if !theirs.is_sound() || !theirs.is_related(&ours) {
            // Ignore a voter set that is invalid or unrelated to this node's set. Two sets are
            // related if they are equal, or if one is a later version of the other. If the peer's
            // set is unrelated, this node rejects the peer at their next handshake.
            return;
        }
        // Prefer the higher epoch. If the epochs are equal, prefer the voter set that lists more of
        // its predecessors in `lineage`.
        if (ours.epoch, ours.lineage.len()) < (theirs.epoch, theirs.lineage.len()) {
            self.adopt_voter_set(theirs);
        } else if theirs.epoch < ours.epoch {
            self.send_voter_set(from);
        }
    }

    pub(super) fn send_voter_set(&mut self, to: &NodeId) {
        if let Some(acceptor) = &self.leasing.acceptor {
            let message = Message::VoterSet(acceptor.voter_set().clone());
            self.send(to, message);
        }
    }

    /// Switches to `voter_set`, on which the voters have agreed. `voter_set` must be at least as
    /// new as the current set.
    fn adopt_voter_set(&mut self, voter_set: VoterSet) {
        let (Some(acceptor), Some(voters)) = (&mut self.leasing.acceptor, &mut self.config.voters)
        else {
            return;
        };
        let is_new = acceptor.voter_set().epoch < voter_set.epoch;
        let persist = acceptor.handle_voter_set(self.now, voter_set.clone());
        (voters.epoch, voters.nodes) = (voter_set.epoch, voter_set.nodes.clone());
        let voters = voters.clone();
        self.outputs.extend(persist);
        self.membership.handle_voter_set(&voter_set);
        if !is_new {
            return;
        }
        self.update_voter_role(&voters);
        self.leasing.holder.handle_voters(self.now, voters);
        self.leasing.proposer.handle_voter_set(self.now, &voter_set);
        self.view.members_changed = true;
        self.outputs.push_back(Output::Event(Event::VotersChanged { voter_set }));
        self.handle_proposer_outputs();
    }

    /// Starts or stops granting leases, depending on whether this node is in `voters`.
    ///
    /// A node that remains a voter remembers the leases that it has granted. A removed voter
    /// forgets them. This is safe, because these leases expire before the node can become a voter
    /// again.
    fn update_voter_role(&mut self, voters: &Voters) {
        if !voters.nodes.contains(&self.config.id) {
            self.leasing.voter = None;
        } else if self.leasing.voter.is_none() {
            let mut voter = Voter::new(voters, self.quorums.began);
            self.add_claims_to_voter(&mut voter);
            self.leasing.voter = Some(voter);
        }
    }
}
