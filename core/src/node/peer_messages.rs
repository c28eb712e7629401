//! Checks the sender of each message from a peer, and passes the message to the parts that need it.

use alloc::string::ToString as _;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::JoinFailure;
use crate::api::transport::RejectionKind;
use crate::crdt::{Delta, Version};
use crate::membership::SenderStatus;
use crate::node::Node;
use crate::node::cluster::cluster;
use crate::node::convergence::answer;
use crate::quorum::Mode;
use crate::spec::VoterSet;
use crate::types::{MemberId, NodeId};
use crate::wire::message::{
    Ack, ChunkRequest, Digest, DigestRow, Envelope, Excluded, Forward, Forwarded, Hello, Message,
    Mutation, Refusal, StateChunk, StateId,
};

impl Node {
    pub(super) fn handle_envelope(&mut self, from: NodeId, envelope: Envelope) {
        // `send` handles this node's messages to itself without an envelope. Passing this one on
        // would make the node its own peer.
        if from == self.config.id {
            return;
        }
        let Envelope { incarnation, heartbeat, to, message } = envelope;
        let verdict = self.membership.handle_sender(&from, incarnation, heartbeat);
        // The envelope can bring its sender up, or replace an earlier incarnation. All parts must
        // know that before they see the message. These effects can also stop this node.
        self.carry_out_effects();
        if self.has_stopped {
            return;
        }
        match (verdict, message) {
            // Only a `Hello` can verify a session, so it is accepted from any sender.
            (_, Message::Hello(hello)) => self.handle_hello(&from, hello),
            (SenderStatus::NotJoined | SenderStatus::Member(_), Message::Join) => {
                let stamp = self.clock.last();
                self.membership.handle_join(&from, stamp);
            }
            (SenderStatus::NotJoined | SenderStatus::Member(_), Message::Welcome(welcome)) => {
                self.membership.handle_welcome(&from, &welcome);
            }
            (SenderStatus::Member(_), Message::Excluded(excluded)) => {
                self.membership.handle_excluded(&from, &excluded);
            }
            (SenderStatus::Unverified, Message::Excluded(Excluded::NotListed)) => {
                self.handle_unlisted(&from);
            }
            (SenderStatus::Member(from), message) => {
                self.replication.handle_peer(self.now, &from);
                // A message for an earlier incarnation of this node refers to processes and journal
                // copies that are gone, so it must not take effect.
                if to.is_none_or(|to| self.me.as_ref().is_some_and(|me| me.key() == to)) {
                    self.handle_message(&from, message);
                } else if let Message::Forward(forward) = message {
                    // The message is for an earlier incarnation of this node.
                    self.answer_forward(&from, forward.id, Err(Refusal::NoProcess));
                }
            }
            (SenderStatus::Stale | SenderStatus::Left(_), Message::Welcome(welcome)) => {
                self.membership.handle_stale_welcome(&from, &welcome);
            }
            (SenderStatus::Left(from), message) => self.handle_departed_sender(&from, message),
            (SenderStatus::Stale, Message::Heartbeat(_)) => {
                self.answer_stopped_incarnation(&MemberId::new(from, incarnation));
            }
            // From the answer, a replaced incarnation learns whether its successor runs.
            (SenderStatus::Stale, Message::RowRequest(keys)) => {
                self.membership.handle_row_request(&from, &keys);
            }
            (SenderStatus::Stale, Message::Digest(digest)) => self.learn_own_incarnations(&digest),
            // Ignore all other messages from a sender that is not known to be a current member.
            (SenderStatus::Unverified | SenderStatus::Stale | SenderStatus::NotJoined, _) => (),
        }
    }

    /// Handles a peer whose member list omits this node. A join request must not merge with such a
    /// cluster, because the merge would stop this node. If the peer is already a member, however,
    /// the list belongs to this node's own cluster and must take effect.
    fn handle_unlisted(&mut self, peer: &NodeId) {
        if !self.joins.is_empty() && !self.cluster().is_member(peer) {
            let failure = JoinFailure::NotListedThere;
            self.joins.fail_node(peer, &failure);
            self.membership.reject(peer, failure.to_string());
        }
    }

    fn handle_hello(&mut self, from: &NodeId, hello: Hello) {
        // A join request with a wrong address could reach an unrelated cluster. Reject unlisted
        // nodes, because this cluster's member list would stop them after a merge.
        if !self.joins.is_empty()
            && !self.membership.permits(from)
            && !self.cluster().is_member(from)
        {
            return self.membership.reject(from, JoinFailure::NotListed.to_string());
        }
        if !self.joins.is_empty()
            && let Err(reason) = self.membership.check_hello(from, &hello)
        {
            let kind = RejectionKind::Incompatible;
            self.joins.fail_node(from, &JoinFailure::Rejected { kind, reason });
        }
        let was_open = self.membership.is_open(from);
        self.membership.handle_hello(from, &hello);
        let is_open = self.membership.is_open(from);
        if was_open != is_open {
            self.conflicts.handle_session();
        }
        if !is_open {
            return;
        }
        if let Some(voter_set) = hello.shared_settings.voter_set {
            self.handle_voter_set(from, voter_set);
        }
    }

    fn handle_voter_set(&mut self, from: &NodeId, voter_set: VoterSet) {
        // A node without voters, such as a client, can still terminate an exclusive child.
        if self.config.voters.is_none() {
            self.quorums.learn_voters(&voter_set);
        }
        self.respond(self.leasing.handle_voter_set(from, voter_set));
    }

    /// Handles a message from a member that has left. Ignores the parts of the message that concern
    /// the sender's own journal. Accepts the sender's copies of other members' journals, because
    /// these copies may be the last ones in the cluster.
    fn handle_departed_sender(&mut self, from: &MemberId, message: Message) {
        self.replication.handle_peer(self.now, from);
        if let Message::Heartbeat(mut heartbeat) = message {
            self.answer_stopped_incarnation(from);
            heartbeat.rows.retain(|row| row.member_id != from.key());
            self.replication.handle_rows(self.now, from, &heartbeat.rows);
        } else if let Message::Digest(digest) = message {
            self.learn_own_incarnations(&digest);
            let mut others = digest.clone();
            others.rows.retain(|row| row.member_id != *from);
            self.replication.handle_digest(self.now, from, &others);
            self.readiness.handle_digest(&cluster!(self), from, &digest);
        } else if let Message::Need(need) = message {
            self.replication.handle_need(self.now, from, &need);
        } else if let Message::Ack(ack) = message {
            self.replication.handle_ack(self.now, from, &ack);
        } else if let Message::Delta(delta) = message
            && delta.member_id != *from
        {
            self.handle_delta(from, delta);
        }
    }

    /// Answers a heartbeat of the incarnation `sender`, which this node considers stopped.
    ///
    /// If this node knows a newer incarnation of the sender's node, the answer contains that
    /// incarnation. The sender can then rejoin with an even newer incarnation. Otherwise, the
    /// answer acknowledges as much of the sender's journal as this node has stored. That includes
    /// the announcement of a leave, for which the sender may wait, but none of its later writes.
    fn answer_stopped_incarnation(&mut self, sender: &MemberId) {
        let node = sender.node();
        let Some(highest) = self.membership.table().current(node).cloned() else { return };
        if highest == *sender {
            // The copy is deleted once its entries are adopted, but membership remembers its head.
            let copied = self.membership.table().closed(sender);
            let heads =
                Vec::from([(sender.key(), copied.max(self.replication.closed_head(sender)))]);
            self.send(node, Message::Ack(Ack { heads, answer: false }));
            return;
        }
        let silence = self.membership.table().silence(&highest, self.now);
        let silence = silence.unwrap_or(self.config.forget_after);
        let silence_ms = u64::try_from(silence.as_millis()).unwrap_or(u64::MAX);
        let row = DigestRow { member_id: highest, head: 0, fingerprint: 0, floor: 0, silence_ms };
        self.send(node, Message::Digest(Digest { rows: Vec::from([row]), answer: false }));
    }

    /// Learns from `digest` whether the sender knows a later incarnation of this node. Such a
    /// sender ignores the present one. Replication does not report the later incarnation if this
    /// node considers the sender stopped, or if that incarnation has been silent for long.
    fn learn_own_incarnations(&mut self, digest: &Digest) {
        let ours = digest.rows.iter().filter(|row| *row.member_id.node() == self.config.id);
        let latest = ours.max_by_key(|row| row.member_id.incarnation());
        if let Some(row) =
            latest.filter(|row| !self.membership.table().is_superseded(&row.member_id))
        {
            let silence = Duration::from_millis(row.silence_ms);
            let _ = self.membership.handle_known_incarnation(&row.member_id, silence);
        }
    }

    pub(super) fn handle_message(&mut self, from: &MemberId, message: Message) {
        let now = self.now;
        match message {
            Message::Hello(_) | Message::Join | Message::Welcome(_) | Message::Excluded(_) => {
                self.refuse(from, "it sent a handshake message after it had joined");
            }
            Message::Heartbeat(heartbeat) => {
                self.replication.handle_rows(now, from, &heartbeat.rows);
                self.membership.handle_heartbeat(from, &heartbeat);
                self.check_replicated_requests(from);
            }
            Message::RowRequest(keys) => self.membership.handle_row_request(from.node(), &keys),
            Message::Retired(keys) => self.membership.handle_retired(&keys),
            Message::Rows(rows) => {
                self.replication.handle_rows(now, from, &rows);
                self.membership.handle_rows(&rows);
                self.check_replicated_requests(from);
            }
            Message::Digest(digest) => self.handle_digest(from, digest),
            Message::Need(need) => self.replication.handle_need(now, from, &need),
            Message::Delta(delta) => self.handle_delta(from, delta),
            Message::Ack(ack) => self.handle_ack(from, &ack),
            Message::ConflictNotice(notice) => {
                self.with_conflicts(|conflicts, own| conflicts.handle_notice(own, from, notice));
            }
            Message::LoserState(offer) => {
                self.with_conflicts(|conflicts, own| conflicts.handle_offer(own, from, offer));
            }
            Message::ChunkRequest(request) => self.send_chunk(from, request),
            Message::StateChunk(chunk) => self.handle_chunk(from, chunk),
            Message::Forward(forward) => self.handle_forward(from, forward),
            Message::Forwarded(forwarded) => {
                let request_id = forwarded.id;
                if self.requests.handle_forwarded(from, forwarded) {
                    self.check_requests([request_id]);
                }
            }
            Message::Probe(probe) => {
                let pending = self.pending_work();
                if let Some(condition) = answer(&self.cluster(), &probe, pending) {
                    self.send_to_incarnation(from, condition);
                }
            }
            Message::Condition(condition) => {
                self.convergence.handle_condition(now, from.node(), &condition, &mut self.requests);
            }
            Message::LeaseRequest(request) => {
                let responses = self.leasing.handle_request(&cluster!(self), from, request);
                self.respond(responses);
            }
            Message::LeaseReply(reply) => self.leasing.handle_reply(&cluster!(self), from, reply),
            Message::VoterSet(voter_set) => {
                self.handle_voter_set(from.node(), voter_set);
            }
            Message::Proposal(proposal) => {
                let response = self.leasing.handle_proposal(&cluster!(self), from, proposal);
                self.respond(response);
            }
            Message::Vote(vote) => {
                self.leasing.proposer_mut().handle_vote(now, from.node(), vote);
                self.carry_out_proposer();
            }
        }
    }

    fn handle_digest(&mut self, from: &MemberId, digest: Digest) {
        if self.me.is_some() {
            self.learn_own_incarnations(&digest);
            self.membership.report_replaced(from.node(), &digest.rows);
            for row in &digest.rows {
                let writer = &row.member_id;
                if self.view.has_stopped(writer) || self.replication.is_forgotten(writer) {
                    self.membership.handle_dropped_journal(from.node(), row);
                }
            }
        }
        self.replication.handle_digest(self.now, from, &digest);
        self.readiness.handle_digest(&cluster!(self), from, &digest);
        self.check_replicated_requests(from);
    }

    fn handle_ack(&mut self, from: &MemberId, ack: &Ack) {
        self.replication.handle_ack(self.now, from, ack);
        let cluster = cluster!(self);
        self.leasing.holder_mut().handle_acks(|version| {
            cluster.me.is_some_and(|me| cluster.is_on_majority(Mode::Exclusive, me, version))
        });
        if self.readiness.wants_second_digest(&cluster, from) {
            self.replication.send_digest(from.node(), true);
        }
        self.check_replicated_requests(from);
    }

    fn send_chunk(&mut self, to: &MemberId, request: ChunkRequest) {
        match request.id.state {
            StateId::Moved(..) => {
                self.with_runs(|runs, context| runs.send_chunk(context, to, request));
            }
            StateId::Lost(..) => self.conflicts.send_chunk(to, request.id, &mut self.effects),
        }
    }

    fn handle_chunk(&mut self, from: &MemberId, chunk: StateChunk) {
        if let StateId::Moved(..) = chunk.id.state {
            self.with_runs(|runs, context| runs.handle_chunk(context, from, chunk));
        } else {
            self.with_conflicts(|conflicts, own| conflicts.handle_chunk(own, from, chunk));
        }
    }

    fn handle_delta(&mut self, from: &MemberId, delta: Delta) {
        let now = self.now;
        let journal = delta.member_id.clone();
        // Apply one queued change for each new entry. This bounds the backlog even if a peer
        // ignores its flow-control window.
        for _ in &delta.entries {
            if !self.carry_out_backlog() {
                break;
            }
        }
        self.replication.handle_delta(now, from, delta);
        if self.replication.last_progress(&journal) == Some(now) {
            self.membership.handle_progress(&journal);
            self.readiness.update(|bootstrap| bootstrap.handle_progress(now, &journal));
        }
        // Apply or queue the changes now, because maintenance may run next. It takes an empty
        // backlog to mean that the view is current, and could otherwise delete a journal before the
        // new entries are adopted.
        while self.carry_out_next() {}
    }

    /// Applies an operation that a peer has forwarded. Ignores duplicates, because a late duplicate
    /// could undo a newer operation.
    fn handle_forward(&mut self, from: &MemberId, forward: Forward) {
        if !self.forwards_seen.is_new(from, forward.id) {
            return;
        }
        // Refuse to add entries once this node's journal has reached 1.5 times its size limit. A
        // correct peer already stops forwarding such requests when the journal reaches its limit.
        let is_too_much = self.cluster().reserve_bytes() == 0 && is_addition(&forward.mutation);
        let result = if self.me.is_none() || is_too_much {
            Err(Refusal::NoProcess)
        } else {
            self.apply_operation(forward.mutation)
        };
        self.carry_out_effects();
        self.answer_forward(from, forward.id, result.map(|()| self.replication.head()));
    }

    fn answer_forward(&mut self, to: &MemberId, id: u64, result: Result<Version, Refusal>) {
        self.send_to_incarnation(to, Message::Forwarded(Forwarded { id, result }));
    }
}

/// Returns whether `operation` makes the journal larger.
fn is_addition(mutation: &Mutation) -> bool {
    match mutation {
        Mutation::Register { .. } | Mutation::JoinGroup { .. } => true,
        Mutation::Update { expected, value, .. } => expected.len() < value.len(),
        Mutation::Unregister { .. }
        | Mutation::LeaveGroup { .. }
        | Mutation::RestartChild { .. }
        | Mutation::Nothing => false,
    }
}
