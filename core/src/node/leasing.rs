//! This node's roles in the lease protocol: voter, lease holder, and participant in changes of the
//! voter set.

use alloc::vec::Vec;

use crate::api::{ChangeVotersError, Config, Output};
use crate::crdt::Change;
use crate::leases::voter_set::{Acceptor, Proposer};
use crate::leases::{ClaimSummary, LeaseHolder, Voter};
use crate::node::cluster::Cluster;
use crate::spec::{Ballot, EPOCHS_MAX, VoterChange, VoterSet, Voters};
use crate::types::{Blob, ChildKey, MemberId, NodeId, Random, Time, hash64};
use crate::wire::entry::{ClaimEntry, Entry as _, Key};
use crate::wire::message::{LeaseReply, LeaseRequest, Message, Proposal};

/// Connects the state machines of [`leases`](crate::leases) to the journals and the members.
#[derive(Debug)]
pub(super) struct Leasing {
    /// The current voters. The configuration only provides the initial set.
    voters: Option<Voters>,
    /// The leases that this node has granted as a voter; `None` if the node is not a voter.
    voter: Option<Voter>,
    /// Stores the voter set, and the proposals for a new voter set that this node has accepted. The
    /// field is `None` if no voters are configured.
    acceptor: Option<Acceptor>,
    proposer: Proposer,
    holder: LeaseHolder,
    /// The last time at which this node had sessions with a majority of the voters.
    majority_reached_at: Time,
}

/// What the node must do about a message of a voter or a holder.
pub(super) enum Response {
    Send(NodeId, Message),
    /// Report that the sender is faulty.
    Refuse(MemberId, &'static str),
    Emit(Output),
    Adopt(VoterSet),
}

/// Summarizes the claim in a journal entry, if the claim requests or holds a lease. Returns `None`
/// if the entry has no fencing token or cannot be decoded.
fn leased_claim(value: &Blob) -> Option<ClaimSummary> {
    let claim = ClaimEntry::decode(value)?;
    let number = claim.rank_inputs.number;
    let fencing_token = claim.rank_inputs.fencing_token?;
    Some(ClaimSummary { number, fencing_token, has_run: claim.running })
}

/// Returns the child that the entry `key` claims, unless the claim certainly needs no lease.
/// `value` is `None` for a claim that is gone.
///
/// The claim's fencing token is checked as well as the configuration, because a voter from an older
/// release may not know the supervisor. A voter's reply implicitly grants every claim that it does
/// not refuse, so the voter must not overlook any claim.
fn lease_key(cluster: &Cluster<'_>, key: &Key, value: Option<&Blob>) -> Option<ChildKey> {
    let Key::Claim(scope, child) = *key else { return None };
    cluster.config.voters.as_ref()?;
    let may_have_fencing_token = || {
        let claim = value.and_then(|value| ClaimEntry::decode(value));
        claim.is_none_or(|claim| claim.rank_inputs.fencing_token.is_some())
    };
    (cluster.config.is_exclusive(scope) || may_have_fencing_token()).then_some((scope, child))
}

/// Leases.
impl Leasing {
    pub(super) fn new(config: &Config, acceptor: Option<Acceptor>, seed: u64, now: Time) -> Self {
        let voters = config.voters.as_ref();
        let own = voters.filter(|voters| voters.nodes.contains(&config.id));
        Self {
            voters: voters.cloned(),
            voter: own.map(|voters| Voter::new(voters, now)),
            acceptor,
            proposer: Proposer::new(Random::new(hash64(&seed.to_le_bytes()))),
            holder: LeaseHolder::new(voters.cloned().unwrap_or_else(|| Voters::new([])), now),
            majority_reached_at: now,
        }
    }

    pub(super) fn voters(&self) -> Option<&Voters> {
        self.voters.as_ref()
    }

    pub(super) fn voter(&self) -> Option<&Voter> {
        self.voter.as_ref()
    }

    pub(super) fn has_undecided_change(&self) -> bool {
        self.acceptor.as_ref().is_some_and(Acceptor::has_accepted)
    }

    pub(super) fn holder(&self) -> &LeaseHolder {
        &self.holder
    }

    pub(super) fn holder_mut(&mut self) -> &mut LeaseHolder {
        &mut self.holder
    }

    /// Ends the expired leases. Returns whether the lease holder has pending outputs.
    pub(super) fn expire(&mut self, now: Time) -> bool {
        self.holder.expire_leases(now);
        self.holder.has_output()
    }

    /// Drops the leases and the proposal of an incarnation of this node that has ended.
    pub(super) fn abandon(&mut self, now: Time) {
        self.holder.abandon();
        self.proposer.begin_again(now);
    }

    /// Makes the voter abstain as after a restart, because it is about to lose track of its claims.
    pub(super) fn restart_voter(&mut self, now: Time) {
        if let (Some(voter), Some(voters)) = (&mut self.voter, &self.voters) {
            *voter = Voter::new(voters, now);
        }
    }

    /// Deletes lease state that is no longer needed, and proposes again an undecided change of the
    /// voter set for which this node has voted.
    pub(super) fn handle_heartbeat(&mut self, cluster: &Cluster<'_>) {
        let is_active = |key: &ChildKey| {
            cluster.children.child(key).is_some_and(|child| !child.generations.have_ended())
        };
        if let Some(voter) = &mut self.voter {
            voter.clean_up(cluster.now, is_active);
        }
        let unfinished = self.acceptor.as_mut().and_then(|own| own.unfinished(cluster.now));
        if let Some(nodes) = unfinished {
            self.proposer.finish(cluster.now, nodes);
        }
    }

    /// Returns how many voters this node considers up, and how many voters there are.
    pub(super) fn voters_up(&self, cluster: &Cluster<'_>) -> (usize, usize) {
        let visible = cluster.view.visible();
        self.count_voters(|node| visible.iter().any(|member_id| member_id.node() == node))
    }

    fn count_voters(&self, counts: impl Fn(&NodeId) -> bool) -> (usize, usize) {
        let Some(Voters { nodes, .. }) = &self.voters else { return (0, 0) };
        (nodes.iter().filter(|node| counts(node)).count(), nodes.len())
    }

    /// Returns whether this node has sessions with a majority of the voters. Unlike `voters_up`,
    /// omits a voter if its heartbeats arrive only through other members.
    pub(super) fn reaches_majority(&self, cluster: &Cluster<'_>) -> bool {
        let is_reached =
            |voter: &NodeId| *voter == cluster.config.id || cluster.membership.is_open(voter);
        let (reached, of) = self.count_voters(is_reached);
        of < 2 * reached
    }

    /// Returns whether this node can get leases, and can therefore run children that need a lease.
    ///
    /// The result becomes `false` only after the node has failed to reach a majority of the voters
    /// for a whole failure timeout. An unstable connection therefore does not move children back
    /// and forth. The node calls this method at every heartbeat.
    pub(super) fn can_lease(&mut self, cluster: &Cluster<'_>, could_lease: bool) -> bool {
        if self.reaches_majority(cluster) {
            self.majority_reached_at = cluster.now;
            return true;
        }
        let lost_for = cluster.now.since(self.majority_reached_at);
        could_lease && lost_for < cluster.config.failure_timeout
    }

    /// Returns whether the leases of members that stay would expire without this leaving voter.
    ///
    /// Another voter counts towards the remaining majority only if it is past its abstention period
    /// after startup, and knows that this node is leaving. If two voters know that both are
    /// leaving, the one with the lower id goes first.
    pub(super) fn is_needed_as_voter(&self, cluster: &Cluster<'_>, unaware: &[NodeId]) -> bool {
        let Some(voters) = &self.voters else { return false };
        let Some(voter) = &self.voter else { return false };
        let me = &cluster.config.id;
        let membership = cluster.membership;
        let remains = |node: &&NodeId| {
            let has_abstained = |since| since + voters.promise() <= cluster.now;
            membership.table().up_since(node).is_some_and(has_abstained)
                && !unaware.contains(node)
                && (me < *node || membership.table().staying().any(|member| member.node() == *node))
        };
        voters.nodes.contains(me)
            && voters.majority() <= self.voters_up(cluster).0
            && voters.nodes.iter().filter(remains).count() < voters.majority()
            && membership.table().staying().any(|member| voter.has_claim_of(member))
    }

    fn add_claims_to_voter(&self, cluster: &Cluster<'_>, voter: &mut Voter) {
        let journals = cluster.replication.writers();
        for member_id in journals.filter(|writer| !cluster.view.has_stopped(writer)) {
            for (key, value) in cluster.decoded(member_id) {
                if let Some(lease_key) = lease_key(cluster, &key, Some(value)) {
                    voter.handle_claimed(member_id, lease_key, leased_claim(value));
                }
            }
        }
    }

    /// Passes a changed journal entry to this node's `Voter` and `LeaseHolder`, if the entry
    /// requests or holds a lease.
    pub(super) fn handle_claim(
        &mut self,
        cluster: &Cluster<'_>,
        member_id: &MemberId,
        key: &Key,
        change: &Change,
    ) {
        let Some(lease_key) = lease_key(cluster, key, change.after.value()) else { return };
        let version = cluster.version_of(member_id, key);
        let is_ours = cluster.me == Some(member_id);
        let voter = &mut self.voter;
        let holder = &mut self.holder;
        let Some(value) = change.after.value() else {
            if let Some(voter) = voter {
                voter.handle_released(cluster.now, member_id, &lease_key);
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
        if let Some(ClaimSummary { number, fencing_token, .. }) = claim.filter(|_| is_ours) {
            holder.handle_claimed(cluster.now, lease_key, number, version, fencing_token);
        }
    }

    pub(super) fn handle_stopped(&mut self, cluster: &Cluster<'_>, member_id: &MemberId) {
        let Some(voter) = &mut self.voter else { return };
        // The voter still knows a claim while its deletion waits in the backlog.
        let waiting = cluster.view.backlog().keys(member_id).filter_map(|key| Key::decode(key));
        let keys = cluster.decoded(member_id).map(|(key, _)| key).chain(waiting);
        let leased: Vec<ChildKey> = keys.filter_map(|key| lease_key(cluster, &key, None)).collect();
        voter.handle_incarnation_stopped(cluster.now, member_id, &leased);
    }

    pub(super) fn handle_request(
        &mut self,
        cluster: &Cluster<'_>,
        from: &MemberId,
        request: LeaseRequest,
    ) -> Vec<Response> {
        let epoch = self.voters.as_ref().map(|voters| voters.epoch);
        if epoch != Some(request.epoch) {
            // Either this node or the sender has missed a change of the voter set.
            return Vec::from_iter(self.send_voter_set(from.node()));
        }
        let have = cluster.applied_head(from);
        let Some(voter) = &mut self.voter else {
            let reason = "it sent a lease request, but this node is not a voter";
            return Vec::from([Response::Refuse(from.clone(), reason)]);
        };
        // The end of a child is on a majority of the voters before `terminate` succeeds. So if no
        // voter that knows of the end grants a lease, a node that has missed it cannot start the
        // child. A process that already runs keeps its lease, so that it can stop in order.
        for key in voter.ungranted_claims(from) {
            let claim = cluster.replication.value(from, &Key::Claim(key.0, key.1).encode());
            let waiting =
                claim.and_then(|claim| ClaimEntry::decode(claim)).filter(|it| !it.running);
            let child = waiting.zip(cluster.children.child(&key));
            let ends = child.map(|(claim, of)| of.generations.recorded_ends(claim.generation()));
            if ends.is_some_and(|mut ends| ends.next().is_some()) {
                voter.handle_claimed(from, key, None);
            }
        }
        let send = |reply| Response::Send(from.node().clone(), Message::LeaseReply(reply));
        voter.handle_request(cluster.now, from, request, have).into_iter().map(send).collect()
    }

    pub(super) fn handle_reply(
        &mut self,
        cluster: &Cluster<'_>,
        from: &MemberId,
        reply: LeaseReply,
    ) {
        if cluster.me.is_some_and(|me| me.key() == reply.session) {
            self.holder.handle_reply(cluster.now, from.node(), &reply);
        }
    }
}

/// Changes of the voter set.
impl Leasing {
    pub(super) fn voter_set(&self) -> Option<&VoterSet> {
        self.acceptor.as_ref().map(Acceptor::voter_set)
    }

    /// Rejects the removal of an unknown node, which would otherwise succeed without any effect.
    pub(super) fn check_change(
        &self,
        cluster: &Cluster<'_>,
        change: &VoterChange,
    ) -> Result<(), ChangeVotersError> {
        if let VoterChange::Remove(node) = change
            && let Some(voter_set) = self.voter_set()
            && !voter_set.nodes.contains(node)
            && !cluster.is_member(node)
        {
            let voters = voter_set.nodes.iter().cloned().collect();
            return Err(ChangeVotersError::NotVoter { node: node.clone(), voters });
        }
        Ok(())
    }

    pub(super) fn proposer_mut(&mut self) -> &mut Proposer {
        &mut self.proposer
    }

    pub(super) fn cancel_change(&mut self, now: Time, request_id: u64) -> ChangeVotersError {
        let Some(acceptor) = &self.acceptor else { return ChangeVotersError::NoVoters };
        self.proposer.cancel(now, request_id, acceptor.voter_set())
    }

    pub(super) fn handle_proposer_timeout(&mut self, cluster: &Cluster<'_>) {
        if let (Some(acceptor), Some(me)) = (&self.acceptor, cluster.me) {
            self.proposer.handle_timeout(cluster.now, me.key(), acceptor.voter_set());
        }
    }

    pub(super) fn next_proposal(&self) -> Option<Time> {
        self.proposer.next
    }

    pub(super) fn handle_proposal(
        &mut self,
        cluster: &Cluster<'_>,
        from: &MemberId,
        proposal: Proposal,
    ) -> Option<Response> {
        let acceptor = self.acceptor.as_mut()?;
        let voter_set = acceptor.voter_set();
        if proposal.epoch != voter_set.epoch {
            return self.send_voter_set(from.node());
        }
        let Ballot { round, proposer } = proposal.ballot;
        if proposer != from.key() || EPOCHS_MAX <= round {
            let reason = "invalid voter proposal: the ballot is not valid for its sender";
            return Some(Response::Refuse(from.clone(), reason));
        }
        if proposal.nodes.as_ref().is_some_and(|nodes| !voter_set.may_become(nodes)) {
            let reason =
                "invalid voter proposal: it must add or remove one voter, and leave 1 to 7";
            return Some(Response::Refuse(from.clone(), reason));
        }
        match acceptor.handle_proposal(cluster.now, from.node(), proposal) {
            Ok(persist) => persist.map(Response::Emit),
            Err(vote) => Some(Response::Send(from.node().clone(), Message::Vote(vote))),
        }
    }

    pub(super) fn handle_persisted(&mut self, number: u64, is_stored: bool) -> Option<Response> {
        let (to, vote) = self.acceptor.as_mut()?.handle_stored(number, is_stored)?;
        Some(Response::Send(to, Message::Vote(vote)))
    }

    /// Switches to a peer's voter set if that set is newer. If the peer's set is older, sends this
    /// node's set to the peer.
    pub(super) fn handle_voter_set(&self, from: &NodeId, theirs: VoterSet) -> Option<Response> {
        let ours = self.voter_set()?;
        if !theirs.is_sound() || !theirs.is_related(ours) {
            // Ignore a voter set that is invalid or unrelated to this node's set. Two sets are
            // related if they are equal, or if one is a later version of the other. If the peer's
            // set is unrelated, this node rejects the peer at their next handshake.
            return None;
        }
        // Prefer the higher epoch. If the epochs are equal, prefer the voter set that lists more of
        // its predecessors in `lineage`.
        if (ours.epoch, ours.lineage.len()) < (theirs.epoch, theirs.lineage.len()) {
            Some(Response::Adopt(theirs))
        } else if theirs.epoch < ours.epoch {
            self.send_voter_set(from)
        } else {
            None
        }
    }

    fn send_voter_set(&self, to: &NodeId) -> Option<Response> {
        Some(Response::Send(to.clone(), Message::VoterSet(self.voter_set()?.clone())))
    }

    /// Switches to `voter_set`, on which the voters have agreed. `voter_set` must be at least as
    /// new as the current set. Returns whether it is newer, and the output that stores it.
    pub(super) fn adopt(
        &mut self,
        cluster: &Cluster<'_>,
        voter_set: &VoterSet,
    ) -> (bool, Option<Output>) {
        let Some(acceptor) = &mut self.acceptor else {
            return (false, None);
        };
        let Some(voters) = &mut self.voters else {
            return (false, None);
        };
        let is_new = acceptor.voter_set().epoch < voter_set.epoch;
        let persist = acceptor.handle_voter_set(cluster.now, voter_set.clone());
        voters.epoch = voter_set.epoch;
        voters.nodes = voter_set.nodes.clone();
        if is_new {
            let voters = voters.clone();
            self.update_voter_role(cluster, &voters);
            self.holder.handle_voters(cluster.now, voters);
            self.proposer.handle_voter_set(cluster.now, voter_set);
        }
        (is_new, persist)
    }

    /// Starts or stops granting leases, depending on whether this node is in `voters`.
    ///
    /// A node that remains a voter remembers the leases that it has granted. A removed voter
    /// forgets them. This is safe, because these leases expire before the node can become a voter
    /// again.
    fn update_voter_role(&mut self, cluster: &Cluster<'_>, voters: &Voters) {
        if !voters.nodes.contains(&cluster.config.id) {
            self.voter = None;
        } else if self.voter.is_none() {
            let mut voter = Voter::new(voters, cluster.quorums.began());
            self.add_claims_to_voter(cluster, &mut voter);
            self.voter = Some(voter);
        }
    }
}

#[cfg(test)]
mod tests;
