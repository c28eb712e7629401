//! Connects the two lease state machines to the rest of the node. The voter grants leases, and the
//! lease holder requests them.

use crate::api::Output;
use crate::crdt::Change;
use crate::leases::{ClaimSummary, LeaseOutput, Voter};
use crate::node::Node;
use crate::types::{Blob, ChildKey, MemberId, NodeId, Time};
use crate::wire::entry::{ClaimEntry, Entry as _, Key};
use crate::wire::message::{LeaseReply, LeaseRequest, Message};

/// Summarizes the claim in a journal entry, if the claim requests or holds a lease. Returns `None`
/// if the entry has no ballot number or cannot be decoded.
fn leased_claim(value: &Blob) -> Option<ClaimSummary> {
    let claim = ClaimEntry::decode(value)?;
    let (number, ballot) = (claim.rank_inputs.number, claim.rank_inputs.ballot?);
    Some(ClaimSummary { number, ballot, has_run: claim.running })
}

impl Node {
    /// Returns the time from which this node grants leases again, if it is a restarted voter that
    /// still abstains. A rolling restart must not stop the next voter before then.
    ///
    /// Returns `None` in the first incarnation of a node, so a new cluster waits for nothing.
    pub fn votes_again_at(&self) -> Option<Time> {
        let remaining = self.leasing.voter.as_ref()?.abstains_for(self.now);
        let has_restarted = 1 < self.me.as_ref()?.incarnation().counter;
        (has_restarted && !remaining.is_zero()).then(|| self.now + remaining)
    }

    /// Returns how many voters this node considers up, and how many voters there are.
    pub(super) fn voters_up(&self) -> (usize, usize) {
        let visible = &self.view.visible;
        self.count_voters(|node| visible.iter().any(|member_id| member_id.node() == node))
    }

    /// Returns how many voters this node can reach directly, and how many voters there are. Unlike
    /// `voters_up`, omits a voter if its heartbeats arrive only through other members.
    pub(super) fn voters_reached(&self) -> (usize, usize) {
        self.count_voters(|node| *node == self.config.id || self.membership.is_open(node))
    }

    fn count_voters(&self, counts: impl Fn(&NodeId) -> bool) -> (usize, usize) {
        let voters = self.config.voters.as_ref();
        voters.map_or((0, 0), |voters| {
            (voters.nodes.iter().filter(|node| counts(node)).count(), voters.nodes.len())
        })
    }

    /// Returns whether this node has sessions with a majority of the voters.
    pub(super) fn reaches_majority(&self) -> bool {
        let (reached, of) = self.voters_reached();
        of < 2 * reached
    }

    /// Returns whether this node can get leases, and can therefore run children that need a lease.
    ///
    /// The result becomes `false` only after the node has failed to reach a majority of the voters
    /// for a whole failure timeout. An unstable connection therefore does not move children back
    /// and forth. The node calls this method at every heartbeat.
    pub(super) fn can_lease(&mut self) -> bool {
        if self.reaches_majority() {
            self.leasing.majority_reached_at = self.now;
            return true;
        }
        let lost_for = self.now.since(self.leasing.majority_reached_at);
        self.own.can_lease && lost_for < self.config.failure_timeout
    }

    /// Returns the child that the entry `key` claims, if the claim needs a lease.
    pub(super) fn lease_key(&self, key: &Key) -> Option<ChildKey> {
        let Key::Claim(scope, child) = *key else { return None };
        self.config.is_exclusive(scope).then_some((scope, child))
    }

    /// Reads the claims that need a lease from the members' journals, and passes them to the new
    /// `voter`.
    pub(super) fn add_claims_to_voter(&self, voter: &mut Voter) {
        let journals = self.replication.writers();
        for member_id in journals.filter(|of| !self.retention.adoption.has_stopped(of)) {
            for (key, value) in self.decoded(member_id) {
                if let Some(lease_key) = self.lease_key(&key) {
                    let claim = leased_claim(value);
                    voter.handle_claimed(member_id, lease_key, claim);
                }
            }
        }
    }

    /// Passes a changed journal entry to this node's `Voter` and `LeaseHolder`, if the entry
    /// requests or holds a lease.
    pub(super) fn handle_lease_claim(&mut self, member_id: &MemberId, key: &Key, change: &Change) {
        let Some(lease_key) = self.lease_key(key) else { return };
        let version = self.version_of(member_id, key);
        let is_ours = self.me.as_ref() == Some(member_id);
        let (voter, holder) = (&mut self.leasing.voter, &mut self.leasing.holder);
        let Some(value) = change.after.value() else {
            if let Some(voter) = voter {
                voter.handle_released(self.now, member_id, &lease_key);
            }
            if is_ours {
                holder.handle_withdrawn(&lease_key);
            }
            return;
        };
        let Some(version) = version else { return };
        let claim = leased_claim(value);
        if let Some(voter) = voter {
            voter.handle_claimed(member_id, lease_key, claim);
        }
        if let Some(ClaimSummary { number, ballot, .. }) = claim.filter(|_| is_ours) {
            holder.handle_claimed(self.now, lease_key, number, version, ballot);
        }
    }

    pub(super) fn handle_lease_request(&mut self, from: &MemberId, request: LeaseRequest) {
        let epoch = self.config.voters.as_ref().map(|voters| voters.epoch);
        if epoch != Some(request.epoch) {
            // Either this node or the sender has missed a change of the voter set.
            return self.send_voter_set(from.node());
        }
        let have = self.applied_head(from);
        let Some(voter) = &mut self.leasing.voter else {
            return self.refuse(from, "it sent a lease request, but this node is not a voter");
        };
        for reply in voter.handle_request(self.now, from, request, have) {
            self.send(&from.node().clone(), Message::LeaseReply(reply));
        }
    }

    pub(super) fn handle_lease_reply(&mut self, from: &MemberId, reply: LeaseReply) {
        let is_ours = self.me.as_ref().is_some_and(|me| me.key() == reply.session);
        if is_ours {
            self.leasing.holder.handle_reply(self.now, from.node(), &reply);
        }
    }

    /// Expires leases and stops the processes that ran under them. The node calls this method just
    /// before it handles an input. The method assigns no children to nodes, because that input may
    /// change which members are up.
    pub(super) fn expire_leases(&mut self) {
        self.leasing.holder.expire_leases(self.now);
        if !self.leasing.holder.outputs.is_empty() {
            while self.carry_out_next() {}
        }
    }

    pub(super) fn carry_out_lease_output(&mut self, output: LeaseOutput) {
        match output {
            LeaseOutput::Granted { number, until } => {
                self.with_supervisor(|supervisor, context| {
                    supervisor.handle_granted(context, number, until);
                });
            }
            LeaseOutput::Renewed { until, mut except } => {
                except.extend(self.supervisor.previous_processes.values());
                self.outputs.push_back(Output::Renew { until, except });
            }
            LeaseOutput::LeaseExpired { number } => {
                self.supervisor.handle_lease_expired(number);
            }
            LeaseOutput::Ungranted { number, ballot, is_outbid } => {
                self.supervisor.handle_refused(self.now, number, ballot, is_outbid);
            }
            LeaseOutput::SendRequest { to, message } => {
                if to == self.config.id || self.membership.is_open(&to) {
                    self.send(&to, message);
                }
            }
        }
    }

    /// Deletes lease state that is no longer needed. Runs at every heartbeat.
    pub(super) fn tidy_leases(&mut self) {
        let is_active = |key: &ChildKey| {
            self.supervisor.child(key).is_some_and(|child| !child.lives.have_ended())
        };
        if let Some(voter) = &mut self.leasing.voter {
            voter.clean_up(self.now, is_active);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Config;
    use crate::spec::Voters;
    use crate::types::Address;
    use crate::types::ChildId;
    use crate::types::Incarnation;
    use crate::types::Scope;

    fn incarnation(node: &str, counter: u64) -> MemberId {
        MemberId::new(NodeId::new(node).unwrap(), Incarnation { counter, nonce: counter })
    }

    /// Every incarnation numbers its lease requests from 1. A reply to an earlier incarnation can
    /// therefore match a request of the current incarnation. Such a reply must not grant a lease.
    #[test]
    fn replies_to_previous_incarnation_grant_nothing() {
        let voters = ["n1", "n2", "n3"];
        let nodes = voters.map(|node| NodeId::new(node).unwrap());
        let mut config = Config::new(nodes[0].clone(), Address::new("n1").unwrap());
        config.voters = Some(Voters::new(nodes));
        let mut node = Node::new(config, 1, Time::ZERO);
        let (earlier, present) = (incarnation("n1", 1), incarnation("n1", 2));
        node.me = Some(present.clone());

        let key = (Scope::named("payments"), ChildId::from_bytes([3; 16]));
        let holder = &mut node.leasing.holder;
        holder.handle_claimed(Time::ZERO, key, 1, 1, 7);
        holder.handle_flush(Time::ZERO, 1);
        node.leasing.holder.outputs.clear();
        let mut answer = |session: &MemberId| {
            for voter in voters {
                let reply = LeaseReply {
                    session: session.key(),
                    epoch: 1,
                    attempt: 1,
                    part: 0,
                    parts: 1,
                    have: 1,
                    refused: alloc::vec::Vec::new(),
                    abstains_ms: 0,
                };
                node.handle_lease_reply(&incarnation(voter, 1), reply);
            }
            node.leasing.holder.outputs.pop_front()
        };
        assert_eq!(answer(&earlier), None);
        let granted = answer(&present);
        assert!(matches!(granted, Some(LeaseOutput::Granted { number: 1, .. })), "{granted:?}");
    }
}
