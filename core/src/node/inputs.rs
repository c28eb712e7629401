//! Passes each input of a node to the parts that need it.

use alloc::boxed::Box;
use alloc::string::ToString as _;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::transport::RejectionKind;
use crate::api::{
    ChildError, Command, Event, EvictError, ExitReason, Input, JoinFailure, Output, ProcessEvent,
    Replicas, Reply, RequestError, StartChildError, StateLoss, WaitError, WriteError,
};
use crate::crdt::{CausalToken, Delta, Version};
use crate::effect::Effect;
use crate::membership::SenderStatus;
use crate::node::Node;
use crate::node::admission::{RequestAction, RequestValidator, write_error};
use crate::node::answers::Answers;
use crate::node::cleanup::{is_merge_needed, obsolete_decisions};
use crate::node::cluster::cluster;
use crate::node::convergence::answer;
use crate::node::creator::NewGeneration;
use crate::node::waits::Wait;
use crate::quorum::Mode;
use crate::replication::shared_entries::JournalView;
use crate::spec::{ChildOutcome, ChildSpec, VoterChange, VoterSet};
use crate::supervisor::{Creation, Supervisor};
use crate::types::{
    Address, Blob, ChildId, ChildKey, Map, MemberId, NodeId, PeerTimeout, ProcessId, Scope,
};
use crate::wire::entry::{DeletionReason, Entry as _, Key, MemberPhase, RankInputs, SharedKey};
use crate::wire::message::{
    Ack, ChunkId, Digest, DigestRow, Envelope, Excluded, Forward, Forwarded, Heartbeat, Hello,
    Message, Operation, Refusal, StateChunk, StateId,
};

/// Maintenance retries requests, so it is postponed while their replies may still be queued.
const MAINTENANCE_INTERVAL: PeerTimeout = PeerTimeout::Answer(Duration::ZERO);

/// Inputs and timers.
impl Node {
    pub(super) fn handle_input(&mut self, input: Input) {
        let now = self.now;
        match input {
            Input::Connected { peer } => self.membership.handle_connected(&peer),
            Input::Disconnected { peer } => {
                self.membership.handle_disconnected(&peer);
                self.replication.handle_disconnected(&peer);
                self.joins.handle_disconnected(&peer);
            }
            Input::Refused { address } => {
                self.membership.handle_refused(&address);
                self.joins.fail_address(&address, &JoinFailure::NotListening);
            }
            Input::Rejected { address, kind, reason } => {
                self.membership.handle_rejected(&address, &reason);
                self.joins.fail_address(&address, &JoinFailure::Rejected { kind, reason });
            }
            Input::Message { from, envelope } => self.handle_envelope(from, envelope),
            Input::Request { request_id, timeout, command } => {
                self.handle_request(request_id, timeout, command);
            }
            Input::Process { number, event } => self.handle_process(number, event),
            Input::WallTime(wall) => {
                self.clock.handle_wall(wall);
                self.membership.handle_wall(wall);
            }
            Input::Flush => {
                self.replication.handle_flush(now);
                self.leasing.holder_mut().handle_flush(now, self.replication.head());
            }
            Input::Tick => (),
            Input::Persisted { number, is_stored } => {
                let vote = self.leasing.handle_persisted(number, is_stored);
                self.respond(vote.filter(|_| self.me.is_some()));
            }
            Input::HoldLeave(is_held) => {
                self.departure.hold(is_held);
                if is_held {
                    self.supervisor.runs_mut().leave_timer_mut().record_progress(now);
                }
            }
            Input::Relayed { peer } => self.membership.handle_relayed(&peer),
            Input::Lag(lag) => self.membership.set_lag(lag),
            Input::Seeds(addresses) => self.membership.handle_seeds(&addresses),
            Input::Address(address) => {
                self.membership.handle_address(address.clone());
                self.config.address = address;
                self.announce_change();
            }
            Input::Affinities(groups) => self.config.affinities = groups,
            Input::Fitness(fitness) => {
                self.announcement.set_fitness(fitness);
                self.announce_fitness();
            }
        }
    }

    pub(super) fn handle_timeouts(&mut self) {
        let now = self.now;
        if let Some(me) = &self.me {
            self.membership.handle_closed(me, self.replication.head());
        }
        self.membership.handle_tick();
        self.replication.set_clock(self.membership.peer_clock());
        self.leasing.holder_mut().handle_timeout(now, self.replication.head());
        if self.next_upkeep <= now {
            self.next_upkeep = now + self.config.heartbeat_interval;
            self.run_upkeep();
        }
        if self.replication.poll_timeout().is_some_and(|at| at <= now) {
            self.update_silence();
            self.replication.handle_timeout(now);
        }
        self.with_supervisor(Supervisor::handle_timeout);
        while let Some((request_id, wait)) = self.requests.pop_expired(now) {
            self.expire(request_id, &wait);
        }
        self.leasing.handle_proposer_timeout(&cluster!(self));
        self.carry_out_proposer();
        if self.convergence.poll_timeout().is_some_and(|at| at <= now) {
            let pending = self.pending_work();
            let probes =
                self.convergence.handle_timeout(&cluster!(self), pending, &mut self.requests);
            probes.into_iter().for_each(|(peer, probe)| self.send(&peer, probe));
        }
    }

    fn run_upkeep(&mut self) {
        if !self.placement_view.candidates().cluster_health().is_informed {
            self.placement_view.mark_changed();
        }
        self.check_joins();
        if self.membership.peer_clock().has_expired(
            self.now,
            self.last_maintenance,
            MAINTENANCE_INTERVAL,
        ) {
            self.last_maintenance = self.now;
            self.run_maintenance();
        }
        self.leasing.handle_heartbeat(&cluster!(self));
        let can_lease = self.leasing.can_lease(&cluster!(self), self.announcement.can_lease());
        self.supervisor.set_journal_full(self.cluster().reserve_bytes() == 0);
        self.announce(self.supervisor.is_full(&self.config), can_lease);
        let is_informed = self.placement_view.candidates().cluster_health().is_informed;
        let may_rebalance = is_informed && !self.readiness.is_copying();
        self.with_supervisor(|own, context| own.handle_heartbeat(context, may_rebalance));
    }

    /// Does the part of the upkeep that is not urgent: retries requests, and scans the journals.
    ///
    /// An overloaded node does this less often. Otherwise, scans that take a whole heartbeat
    /// interval would run again on every input.
    fn run_maintenance(&mut self) {
        for peer in self.readiness.missing_digests(&cluster!(self)) {
            self.replication.send_digest(&peer, true);
        }
        self.ask_large_cluster();
        let expects_claims = !self.view.is_current() || !self.membership.is_informed(self.now);
        let interval = self.config.heartbeat_interval;
        self.with_conflicts(|conflicts, own| {
            conflicts.handle_heartbeat(own, interval, expects_claims)
        });
        // Adoption and cleanup compare the journals with the view, which is stale during a backlog.
        if self.view.backlog().is_empty() {
            let refusals = self.adoption.adopt(
                &cluster!(self),
                self.readiness.is_copying(),
                &mut self.effects,
            );
            refusals.iter().for_each(|(writer, reason)| self.refuse(writer, reason));
            self.collect();
        }
    }

    /// Explicitly requests missing acknowledgements. Only large clusters need this, because in a
    /// small cluster every heartbeat acknowledges all journals.
    fn ask_large_cluster(&mut self) {
        let own = self.me.iter().map(|me| (me, self.replication.head()));
        let awaited = own.chain(self.requests.awaited()).chain(self.adoption.awaited());
        let awaited = awaited.chain(self.joins.awaited(self.cluster()));
        for (peer, journals) in self.cluster().missing_acks(awaited) {
            self.membership.request_rows(&peer, &journals);
        }
    }

    pub(super) fn collect(&mut self) {
        let cluster = cluster!(self);
        let registry = &self.registry;
        self.conflicts.collect(&mut self.effects, |loser, number, merged| {
            is_merge_needed(&cluster, registry, (loser, number), merged)
        });
        let Some(me) = self.me.clone() else { return };
        for tombstone in self.cleanup.handle_heartbeat(&cluster) {
            if let Key::SharedEntry(key, dot) = tombstone {
                self.shared_entries.clean_up(&me, &key, dot, &mut self.effects);
            } else {
                self.replication.delete(&tombstone.encode(), DeletionReason::Ended.byte());
            }
        }
        for (peer, id) in self.cleanup.poll_requests(&cluster!(self), &mut self.random) {
            self.replication.send_survey(&peer, id);
        }
        if self.cleanup.must_forget_member(&cluster!(self)) {
            self.membership.forget_down();
        }
        let cluster = cluster!(self);
        let journals = JournalView {
            version: &|holder, key| cluster.replication.journal(holder)?.version(key),
            is_everywhere: &|journal, version| cluster.is_everywhere(journal, version),
        };
        self.shared_entries.remove_superseded(&me, &journals, &mut self.effects);
        for key in obsolete_decisions(&self.cluster(), &me) {
            self.write_shared_entry(&key, None);
        }
    }

    /// Tells the replication layer how long each member has been silent. That layer sends these
    /// durations to peers in its digests.
    fn update_silence(&mut self) {
        for member_id in self.membership.table().not_forgotten() {
            if let Some(silence) = self.membership.table().silence(member_id, self.now) {
                self.replication.set_silence(member_id, silence);
            }
        }
    }

    fn handle_process(&mut self, number: u64, event: ProcessEvent) {
        let has_started = event == ProcessEvent::Started;
        if !self.registry.is_unsupervised(number) {
            self.with_supervisor(|own, context| own.handle_process(context, number, event));
        } else if let ProcessEvent::Stopped { state, is_state_lost } = event
            && self.conflicts.is_frozen(number)
        {
            if is_state_lost {
                let event = Event::StateLost { child: None, number, reason: StateLoss::Failed };
                self.outputs.push_back(Output::Event(event));
            }
            self.with_conflicts(|conflicts, own| conflicts.handle_frozen(own, number, state));
        } else if !has_started {
            self.handle_ended(number);
        }
    }
}

/// Messages of peers.
impl Node {
    fn handle_envelope(&mut self, from: NodeId, envelope: Envelope) {
        if from == self.config.id {
            return;
        }
        let Envelope { incarnation, heartbeat, to, message } = envelope;
        let verdict = self.membership.handle_sender(&from, incarnation, heartbeat);
        self.carry_out_effects();
        if self.has_stopped {
            return;
        }
        match (verdict, message) {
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
                if to.is_none_or(|to| self.me.as_ref().is_some_and(|me| me.key() == to)) {
                    self.handle_message(&from, message);
                } else if let Message::Forward(forward) = message {
                    // The message is for an earlier incarnation of this node.
                    self.answer_forward(&from, forward.id, Err(Refusal::NoProcess));
                }
            }
            (SenderStatus::Stale | SenderStatus::Left(_), Message::Welcome(welcome)) => {
                self.membership.handle_mutual_refusal(&from, &welcome);
            }
            (SenderStatus::Left(from), message) => self.handle_departed_sender(&from, message),
            (SenderStatus::Stale, Message::Heartbeat(heartbeat)) => {
                self.answer_stopped_incarnation(&MemberId::new(from, incarnation), &heartbeat);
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
            self.answer_stopped_incarnation(from, &heartbeat);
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
    /// incarnation. The sender can then rejoin with an even newer incarnation. If the sender has
    /// left the cluster, the answer acknowledges the sender's whole journal.
    fn answer_stopped_incarnation(&mut self, sender: &MemberId, heartbeat: &Heartbeat) {
        let node = sender.node();
        let Some(highest) = self.membership.table().current(node).cloned() else { return };
        if highest == *sender {
            let own = heartbeat.rows.iter().find(|row| row.member_id == sender.key());
            let heads = own.map(|row| (row.member_id, row.head)).into_iter().collect();
            self.send(node, Message::Ack(Ack { heads }));
            return;
        }
        let silence = self.membership.table().silence(&highest, self.now);
        let silence = silence.unwrap_or(self.config.forget_after);
        let silence_ms = u64::try_from(silence.as_millis()).unwrap_or(u64::MAX);
        let row = DigestRow { member_id: highest, head: 0, fingerprint: 0, floor: 0, silence_ms };
        self.send(
            node,
            Message::Digest(Digest { rows: Vec::from([row]), answer: false, survey: None }),
        );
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
            Message::Rows(rows) => {
                self.replication.handle_rows(now, from, &rows);
                self.membership.handle_rows(&rows);
                self.check_replicated_requests(from);
            }
            Message::Digest(digest) => {
                if let Some(me) = &self.me {
                    self.cleanup.handle_digest(me, from, &digest);
                    self.learn_own_incarnations(&digest);
                }
                self.replication.handle_digest(now, from, &digest);
                self.readiness.handle_digest(&cluster!(self), from, &digest);
                self.check_replicated_requests(from);
            }
            Message::Need(need) => self.replication.handle_need(now, from, &need),
            Message::Delta(delta) => self.handle_delta(from, delta),
            Message::Ack(ack) => {
                self.replication.handle_ack(now, from, &ack);
                if self.readiness.wants_second_digest(&cluster!(self), from) {
                    self.replication.send_digest(from.node(), true);
                }
                self.check_replicated_requests(from);
            }
            Message::ConflictNotice(notice) => {
                self.with_conflicts(|conflicts, own| conflicts.handle_notice(own, from, notice));
            }
            Message::LoserState(offer) => {
                self.with_conflicts(|conflicts, own| conflicts.handle_offer(own, from, offer));
            }
            Message::ChunkRequest(id) => self.send_chunk(from, id),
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

    fn send_chunk(&mut self, to: &MemberId, id: ChunkId) {
        match id.state {
            StateId::Moved(..) => self.with_runs(|runs, context| runs.send_chunk(context, to, id)),
            StateId::Lost(..) => self.conflicts.send_chunk(to, id, &mut self.effects),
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
        let is_too_much = self.cluster().reserve_bytes() == 0 && is_addition(&forward.operation);
        let result = if self.me.is_none() || is_too_much {
            Err(Refusal::NoProcess)
        } else {
            self.apply_operation(forward.operation)
        };
        self.carry_out_effects();
        self.answer_forward(from, forward.id, result.map(|()| self.replication.head()));
    }

    fn answer_forward(&mut self, to: &MemberId, id: u64, result: Result<Version, Refusal>) {
        self.send_to_incarnation(to, Message::Forwarded(Forwarded { id, result }));
    }
}

/// Requests of users.
impl Node {
    pub(super) fn handle_request(&mut self, request_id: u64, timeout: Duration, command: Command) {
        if self.requests.wait(request_id).is_some() {
            return self.requests.refuse(request_id, RequestError::DuplicateId);
        }
        let order = RequestValidator(&self.cluster()).order(command);
        match self.begin_request(request_id, timeout, order) {
            Ok(reply) => drop(self.requests.reply(request_id, reply)),
            Err(wait) => {
                let deadline = self.now + timeout.max(Duration::from_micros(1));
                self.requests.wait_until(request_id, deadline, wait);
                self.check_requests([request_id]);
            }
        }
    }

    /// Returns `Ok` if the reply is ready, or `Err` with the condition to wait for.
    fn begin_request(
        &mut self,
        request_id: u64,
        timeout: Duration,
        order: RequestAction,
    ) -> Result<Reply, Wait> {
        match order {
            RequestAction::Reply(reply) => Ok(reply),
            RequestAction::Wait(wait) => Err(wait),
            RequestAction::Start(scope, spec) => {
                self.start(scope, spec).map_or_else(|error| Ok(Reply::Start(Err(error))), Err)
            }
            RequestAction::Terminate(key, mode) => {
                self.with_supervisor(|_, context| context.end(key, &ChildOutcome::Terminated));
                let (journal, _) = self.last_write();
                let cluster = self.cluster();
                let ends = cluster.end_keys(key);
                let version = ends.filter_map(|end| cluster.version_of(&journal, &end)).max();
                Err(Wait::Terminate { key, mode, entry: version.map(|version| (journal, version)) })
            }
            RequestAction::ReplaceArgs(key, current, args) => {
                self.replace_args(key, &current, args)
            }
            RequestAction::Restart(key, at) => {
                let operation = Operation::RestartChild { scope: key.0, child: key.1 };
                let mut after = None;
                if self.me.as_ref() == Some(&at) {
                    after = self.apply_operation(operation).ok().map(|()| self.last_write().1);
                } else {
                    self.forward(request_id, &at, operation);
                }
                Err(Wait::Restarted { key, at: Some(at), after })
            }
            RequestAction::Spawn(precedence) => {
                self.last_process = self.last_process.wrapping_add(1);
                let number = self.last_process;
                let stamp = self.clock.stamp();
                self.registry.insert(number, RankInputs::unsupervised(number, stamp, precedence));
                let member_id = self.me.clone().expect("only a node that has joined is ready");
                Ok(Reply::Spawn(Ok(ProcessId { member_id, number })))
            }
            RequestAction::Operate { operation, name, process, replicas } => {
                if !self.cluster().is_own(&process) {
                    self.forward(request_id, &process.member_id, operation);
                    return Err(Wait::Forwarded { name, process, replicas });
                }
                match self.apply_operation(operation) {
                    Ok(()) => self.written(replicas, None),
                    Err(refusal) => Ok(Reply::Write(Err(write_error(refusal, name, process)))),
                }
            }
            RequestAction::Write(None, replicas) => self.written(replicas, None),
            RequestAction::Write(Some((key, value)), replicas) => {
                self.write_shared_entry(&key, value);
                self.written(replicas, Some(Mode::Eventual))
            }
            RequestAction::Decide(writes, reply) => {
                writes.into_iter().for_each(|(key, value)| self.write_shared_entry(&key, value));
                let (journal, version) = self.last_write();
                Ok(reply(CausalToken::of(journal, version)))
            }
            RequestAction::Evict(member_id, entry) => {
                let key = SharedKey::Evicted(member_id.node().clone());
                self.write_shared_entry(&key, Some(entry.encode()));
                Err(Wait::Evict { member_id })
            }
            RequestAction::ChangeVoters(change) => self.change_voters(request_id, change),
            RequestAction::Join(nodes) => Err(self.begin_join(request_id, nodes)),
            RequestAction::Converge => {
                Err(self.convergence.handle_request(self.now, &self.requests))
            }
            RequestAction::Leave => {
                self.supervisor.runs_mut().leave_timer_mut().limit(self.now, timeout);
                self.begin_leave();
                Err(Wait::Leave)
            }
        }
    }

    fn replace_args(
        &mut self,
        key: ChildKey,
        current: &Creation,
        args: Blob,
    ) -> Result<Reply, Wait> {
        // Equal arguments may be the retry of a request that timed out before its write had spread.
        // That write can be in the journal of a node that has failed since, so repeat it.
        let spec = Key::Spec(key.0, key.1, current.generation());
        let cluster = self.cluster();
        let has_spread = cluster.version_of(current.journal(), &spec).is_some_and(|version| {
            cluster.is_on_majority(current.mode(), current.journal(), version)
        });
        if current.args() != args || !has_spread {
            let entry = current.revise(args, self.clock.stamp());
            self.effects.push_back(Effect::put(&spec, &entry));
        }
        self.written(Replicas::Up, Some(current.mode()))
    }

    fn change_voters(&mut self, request_id: u64, change: VoterChange) -> Result<Reply, Wait> {
        if let Err(error) = self.leasing.check_change(&self.cluster(), &change) {
            return Ok(Reply::ChangeVoters(Err(error)));
        }
        self.leasing.proposer_mut().ask(self.now, request_id, change);
        Err(Wait::VotersChanged)
    }

    fn begin_join(&mut self, request_id: u64, nodes: Map<NodeId, Address>) -> Wait {
        self.joins.begin(request_id, nodes);
        self.outputs.extend(self.joins.dials(&cluster!(self)));
        Wait::Join
    }

    fn check_joins(&mut self) {
        if self.joins.is_empty() {
            return;
        }
        for request_id in self.requests.ids(|wait| *wait == Wait::Join) {
            if self.joins.is_settled(&self.cluster(), request_id) {
                let reply = self.end_join(request_id);
                self.requests.reply(request_id, reply);
            }
        }
        self.outputs.extend(self.joins.dials(&cluster!(self)));
    }

    fn end_join(&mut self, request_id: u64) -> Reply {
        let result = self.joins.result(&self.cluster(), request_id);
        for address in self.joins.end(request_id) {
            self.membership.hang_up(address);
        }
        Reply::Join(result)
    }

    /// Creates a child, unless a child with the same name already exists.
    fn start(&mut self, scope: Scope, spec: ChildSpec) -> Result<Wait, StartChildError> {
        if let Some(name) = &spec.name {
            let key = (scope, ChildId::of_name(name));
            // A new generation of a parent must not find the children of its earlier generation.
            if self.with_supervisor(|_, context| context.end_orphans(key)) {
                self.carry_out_effects();
            }
            if self.cluster().active_child(key).is_some() {
                return Ok(Wait::Found { key, spec: Box::new(spec) });
            }
        }
        let wait = self.create(scope, spec)?;
        self.carry_out_effects();
        Ok(wait)
    }

    /// Writes a new generation of a child to this node's journal.
    fn create(&mut self, scope: Scope, spec: ChildSpec) -> Result<Wait, StartChildError> {
        let NewGeneration { key, generation, entry, ends } =
            self.creator.create(&cluster!(self), &mut self.clock, scope, spec)?;
        for (key, end) in ends {
            self.replication.put(key.encode(), end.encode());
        }
        let version =
            self.replication.put(Key::Spec(key.0, key.1, generation).encode(), entry.encode());
        let journal = self.me.clone().map(|me| (me, version));
        Ok(Wait::Start { key, generation, kind: entry.spec.kind, entry: journal })
    }

    /// Creates the ended child `key` again, for the first request that has found it and still
    /// waits. The other requests then wait for the new generation.
    pub(super) fn create_again(&mut self, key: ChildKey) {
        if self.cluster().active_child(key).is_some() {
            return;
        }
        for request_id in self.requests.of_child(key) {
            let Some(Wait::Found { spec, .. }) = self.requests.wait(request_id) else { continue };
            let wait = if self.announcement.presence() == MemberPhase::Active {
                self.create(key.0, spec.as_ref().clone())
            } else {
                Err(RequestError::Interrupted.into())
            };
            match wait {
                Ok(wait) => return self.requests.wait_for(request_id, wait),
                Err(error) => drop(self.requests.reply(request_id, Reply::Start(Err(error)))),
            }
        }
    }

    fn apply_operation(&mut self, operation: Operation) -> Result<(), Refusal> {
        let Operation::RestartChild { scope, child } = operation else {
            let me = self.me.as_ref().expect("only a node that has joined runs processes");
            return self.registry.apply(me, self.view.claims(), operation, &mut self.effects);
        };
        let restarts = self.with_runs(|runs, context| runs.restart_child(context, (scope, child)));
        if restarts { Ok(()) } else { Err(Refusal::NoProcess) }
    }

    fn forward(&mut self, request_id: u64, to: &MemberId, operation: Operation) {
        let message = Message::Forward(Forward { id: request_id, operation });
        self.send_to_incarnation(to, message);
    }

    /// Applies all queued writes, then returns this node's incarnation and the latest version of
    /// its journal.
    pub(super) fn last_write(&mut self) -> (MemberId, Version) {
        self.carry_out_effects();
        let journal = self.me.clone().expect("only a node that has joined writes");
        (journal, self.replication.head())
    }

    /// Completes a request once `replicas` members hold the last write of this node. A shared entry
    /// also waits for the majority that its `mode` requires.
    fn written(&mut self, replicas: Replicas, mode: Option<Mode>) -> Result<Reply, Wait> {
        let (journal, version) = self.last_write();
        let reply = Answers(&self.cluster()).written_reply(&journal, version, replicas, mode);
        reply.ok_or(Wait::Written { journal, version, replicas, mode })
    }

    pub(super) fn check_requests(&mut self, request_ids: impl IntoIterator<Item = u64>) {
        for request_id in request_ids {
            if let Some((key, generation, reason)) =
                self.requests.failed_start(&cluster!(self), request_id)
            {
                let outcome = ChildOutcome::StartFailed { reason };
                self.effects.push_back(Effect::end(key, generation, self.clock.stamp(), outcome));
            }
            self.requests.check(&cluster!(self), request_id);
        }
    }

    pub(super) fn check_child_requests(&mut self, key: ChildKey) {
        self.check_requests(self.requests.of_child(key));
    }

    /// Checks the requests that wait for an entry of `journal`, and answers the complete ones.
    pub(super) fn check_journal_requests(&mut self, journal: &MemberId) {
        let held = |writer: &MemberId| if writer == journal { Version::MAX } else { 0 };
        self.check_requests(self.requests.of_journals(held));
    }

    /// Answers the requests that are complete now that `from` has acknowledged their journal
    /// entries.
    fn check_replicated_requests(&mut self, from: &MemberId) {
        let held = |journal: &MemberId| self.replication.acked(journal, from);
        self.check_requests(self.requests.of_journals(held));
    }

    pub(super) fn expire(&mut self, request_id: u64, wait: &Wait) {
        if *wait == Wait::Leave
            && let Some(deadline) = self.leave_deadline().filter(|at| self.now < *at)
        {
            return self.requests.wait_until(request_id, deadline, Wait::Leave);
        }
        let reply = self.late_reply(request_id, wait);
        self.requests.reply(request_id, reply);
        if *wait == Wait::Leave {
            self.exit(ExitReason::Left);
        }
    }

    /// Returns the reply to a waiting request that cannot finish, because it has timed out or the
    /// node is stopping.
    pub(super) fn late_reply(&mut self, request_id: u64, wait: &Wait) -> Reply {
        match wait {
            Wait::Start { key, .. } | Wait::Found { key, .. } => {
                Reply::Start(Err(self.cluster().reports().not_started_error(*key)))
            }
            Wait::Restarted { key, .. } => {
                Reply::Restart(Err(ChildError::TimedOut { child: key.1 }))
            }
            Wait::Terminate { key, .. } => {
                Reply::Terminate(Err(ChildError::TimedOut { child: key.1 }))
            }
            Wait::Forwarded { replicas, .. } | Wait::Written { replicas, .. } => {
                let wanted = self.cluster().required_holders(*replicas);
                Reply::Write(Err(WriteError::TimedOut { wanted }))
            }
            Wait::CatchUp { behind: (journal, demanded), .. } => {
                let journal = journal.clone();
                let demanded = *demanded;
                let here = self.cluster().applied_head(&journal);
                Reply::CatchUp(Err(WaitError::NotCaughtUp { journal, here, demanded }))
            }
            Wait::Leave => self.departure.reply(&cluster!(self), &self.adoption),
            Wait::Evict { member_id } => {
                Reply::Evict(Err(EvictError::TimedOut { node: member_id.node().clone() }))
            }
            Wait::Majority => {
                let (up, of) = self.cluster().quorum();
                Reply::AwaitMajority(Err(WaitError::NoMajority { up, of }))
            }
            Wait::VotersChanged => {
                Reply::ChangeVoters(Err(self.leasing.cancel_change(self.now, request_id)))
            }
            Wait::Join => self.end_join(request_id),
            Wait::Converged { .. } => Reply::Converged(Err(self.convergence.error())),
        }
    }
}

/// Returns whether `operation` makes the journal larger.
fn is_addition(operation: &Operation) -> bool {
    match operation {
        Operation::Register { .. } | Operation::JoinGroup { .. } => true,
        Operation::Update { expected, value, .. } => expected.len() < value.len(),
        Operation::Unregister { .. }
        | Operation::LeaveGroup { .. }
        | Operation::RestartChild { .. } => false,
    }
}
