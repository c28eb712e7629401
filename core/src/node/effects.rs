//! Executes the effects that the parts of a node request, and dispatches each journal change to the
//! parts that derive state from it.
//!
//! `complete_input` carries out the effects of each input. Other code calls `carry_out_effects`
//! only if it must read the result of its own effects, such as the version of a write. The effect
//! loop is not reentrant, so work that must run after other effects is queued instead.
//!
//! # Order
//!
//! The supervisor, the registry, conflict resolution, adoption and the shared entries append to one
//! queue, `Node::effects`. Membership, replication and the lease holder are lower-level protocols,
//! each with its own `poll_output`. Each iteration of the loop picks the pending work with the
//! highest priority:
//!
//! 1. A membership output, because everything else depends on which members are up.
//! 2. A replication output, so that the parts see each local write before the next effect runs.
//! 3. The oldest queued effect, so that writes reach the journal in the order they were decided.
//! 4. An output of the lease holder.
//! 5. The start of the next incarnation, now that no effect of the previous one is left.
//! 6. A changed shared entry, and then the report of a child that this node has given up.
//! 7. A step of bulk work: the backlog, the view, conflict notices, moves, and placement. One
//!    input takes at most `STEPS_MAX` steps.
//! 8. At the end of an input: configured values, `FOLLOW_UPS`, and requests with outdated replies.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::api::{
    Event, ExitReason, NameConflict, Output, Reply, RequestError, StateLoss, StopReason, ViewChange,
};
use crate::crdt::{Change, Written};
use crate::effect::Effect;
use crate::leases::LeaseOutput;
use crate::leases::voter_set::ProposerOutput;
use crate::membership::MembershipOutput;
use crate::messages::shorten;
use crate::node::Node;
use crate::node::answers::Answers;
use crate::node::cleanup::Cleanup;
use crate::node::cluster::cluster;
use crate::node::leasing::Response;
use crate::node::modes::disagreement;
use crate::node::readiness::Readiness;
use crate::node::view::{child_claimant, decode, is_oversized_spec, name_claimant};
use crate::node::waits::Wait;
use crate::quorum::Tally;
use crate::replication::ReplicationOutput;
use crate::spec::VoterSet;
use crate::supervisor::{Child, Runs, Supervisor};
use crate::types::limits::{MEMBERS_MAX, METADATA_ENTRIES_MAX};
use crate::types::{
    Blob, ChildKey, Generation, MemberId, MemberKey, Name, NodeId, ProcessId, Scope, Stamp,
};
use crate::wire::entry::{
    AssignedEntry, ClaimEntry, DeletionReason, EndedEntry, Entry as _, GivenUpEntry, HandoverEntry,
    KeptNameEntry, Key, MemberEntry, MemberPhase, SharedKey,
};
use crate::wire::message::{ClaimKey, Envelope, Message};

/// The number of effects (actions that the node's state machines request) between two checks for an
/// endless loop. If the queues of effects have not shrunk since the last check, two state machines
/// are triggering each other endlessly.
const ROUNDS_PER_CHECK: u64 = 10_000_000;

/// A condition, and what the node does if it holds at the end of an input.
type FollowUp = (fn(&Node) -> bool, fn(&mut Node));

/// Each follow-up runs at most once, after the effects of the earlier ones.
const FOLLOW_UPS: [FollowUp; 4] = [
    (
        |node| node.supervisor.is_full(&node.config),
        |node| node.announce(true, node.announcement.can_lease()),
    ),
    (|node| node.readiness.is_copying(), Node::check_bootstrap),
    (Node::is_placement_view_outdated, Node::handle_members),
    (
        |node| node.announcement.presence() != MemberPhase::Active && !node.has_stopped,
        Node::check_leave,
    ),
];

/// The effect loop.
impl Node {
    /// Carries out all effects of an input, including those that they trigger in turn.
    pub(super) fn complete_input(&mut self) {
        let mut follow_ups = FOLLOW_UPS.into_iter();
        let mut checked = 0;
        loop {
            self.carry_out_effects();
            if self.add_configured_value() {
                // Apply this value before adding the next, since it counts towards the metadata
                // limit of its registry.
            } else if let Some((_, follow_up)) = follow_ups.find(|(is_due, _)| is_due(self)) {
                follow_up(self);
            } else if !self.has_stopped
                && let Some(id) = self.requests.reopen_outdated(&cluster!(self), &mut checked)
            {
                self.check_requests([id]);
            } else {
                return;
            }
        }
    }

    pub(super) fn carry_out_effects(&mut self) {
        assert!(!self.is_carrying_out, "no effect enters the loop over the effects again");
        self.is_carrying_out = true;
        // Detect an endless loop by checking that the queues keep shrinking. A fixed limit on
        // iterations would not work, because a received journal can queue any number of effects.
        let mut before = usize::MAX;
        while !self.carry_out_up_to(ROUNDS_PER_CHECK) {
            let queued = self.queued_effects();
            assert!(queued < before, "one input causes an endless loop of effects");
            before = queued;
        }
        self.is_carrying_out = false;
    }

    pub(super) fn queued_effects(&self) -> usize {
        self.replication.queued() + self.effects.len()
    }

    /// Carries out at most `rounds` effects. Returns whether the node has finished the work for its
    /// current `Input`.
    fn carry_out_up_to(&mut self, rounds: u64) -> bool {
        let steps_max = self.steps_max();
        for _ in 0..rounds {
            if self.carry_out_next() || self.handle_shared_change() || self.report_given_up() {
                // Run `handle_shared_change` before assigning children to nodes. Placement must
                // skip the nodes on which a child has exceeded its restart budget, and
                // `handle_shared_change` updates the list of those nodes.
            } else if self.steps == steps_max {
                return true;
            } else if self.view.backlog().is_at_shared_write() {
                // Apply shared writes in a batch. `handle_shared_change` reads all writes of a key,
                // so running it after every single write would be too expensive.
                while self.steps < steps_max && self.view.backlog().is_at_shared_write() {
                    self.carry_out_backlog();
                    self.steps += 1;
                }
            } else if self.carry_out_backlog() || self.update_next_entry() {
                // Update the view before assigning children to nodes, or this node could miss
                // that another member already runs a child.
                self.steps += 1;
            } else if self.conflicts.may_notify(self.config.tuning.batch_max) {
                let mut steps = self.steps;
                self.with_conflicts(|conflicts, own| {
                    steps += conflicts.notify_due(own, steps_max - steps);
                });
                self.steps = steps;
            } else if !self.placement_view.has_changed()
                && !self.has_stopped
                && self.supervisor.may_move(&self.config)
            {
                self.steps += 1;
                self.with_supervisor(Supervisor::move_next);
            } else if !self.readiness.is_copying()
                // Do not place children while the list of eligible members is outdated.
                && !self.placement_view.has_changed()
                && self.supervisor.may_place(&self.config)
                && !self.announcement.is_leaving()
                && self.placement_view.candidates().cluster_health().is_informed
            {
                self.steps += 1;
                self.supervisor.set_journal_full(self.cluster().reserve_bytes() == 0);
                self.with_supervisor(Supervisor::place);
            } else {
                return true;
            }
        }
        false
    }

    /// Carries out the next effect. Returns `false` if no effect is pending. This method never
    /// assigns children to nodes.
    pub(super) fn carry_out_next(&mut self) -> bool {
        if let Some(output) = self.membership.poll_output() {
            self.carry_out_membership(output);
        } else if let Some(output) = self.replication.poll_output() {
            let steps_max = self.steps_max();
            if let Some(output) = self.view.backlog_mut().defer(output, self.me.as_ref(), steps_max)
            {
                self.carry_out_replication(output);
            }
        } else if let Some(effect) = self.effects.pop_front() {
            self.carry_out(effect);
        } else if let Some(output) = self.leasing.holder_mut().poll_output() {
            self.carry_out_lease_output(output);
        } else if let Some(member_id) = self.next_incarnation.take() {
            self.begin(member_id);
        } else {
            return false;
        }
        true
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Put { key, value } => {
                let own = self.me.as_ref().and_then(|me| self.replication.value(me, &key));
                // A generation ends only once, so keep the first entry that records its end.
                let is_second_end = own.is_some() && Key::is_end_key(&key);
                if own != Some(&value) && !is_second_end {
                    self.replication.put(key, value);
                }
            }
            Effect::Delete { key, reason } => {
                self.replication.delete(&key, reason.byte());
            }
            Effect::SendToIncarnation { to, message } => self.send_to_incarnation(&to, message),
            Effect::Emit(output) => self.emit(output),
            Effect::Starting { number, rank_inputs } => {
                self.registry.handle_starting(number, rank_inputs);
                self.inherit_names(number);
            }
            Effect::KeepNames { key, number, generation } => {
                self.keep_names(key, number, generation)
            }
            Effect::Running { number } => {
                self.registry.handle_running(number);
                // A nested child that has failed too often can make its parent fail. The parent
                // `number` has just started, so clear those old failures. Otherwise it would fail
                // too.
                let Some(parent) = self.supervisor.runs().instances().child_of(number) else {
                    return;
                };
                for key in self.children.escalating(&parent, self.placement_view.candidates()) {
                    for record in self.cluster().given_up_records(key) {
                        self.write_shared_entry(&record, None);
                    }
                }
            }
            Effect::Removed { number } => self.handle_ended(number),
            Effect::Freeze { number, conflict } => self.freeze(number, conflict),
            Effect::Frozen { number, state } => {
                self.with_conflicts(|conflicts, own| conflicts.handle_frozen(own, number, state));
            }
            // An unsupervised process has no specification, so the node cannot restart it.
            Effect::Release { number } | Effect::Resume { number }
                if self.registry.is_unsupervised(number) =>
            {
                self.handle_ended(number);
            }
            Effect::Release { number } => {
                self.with_runs(|runs, context| runs.release(context, number))
            }
            Effect::Resume { number } => {
                self.registry.handle_frozen(number, false);
                self.with_runs(|runs, context| runs.resume(context, number));
            }
            Effect::Ended { key } => self.create_again(key),
            Effect::Merged { number } => {
                self.with_runs(|runs, context| runs.handle_merged(context, number));
            }
            Effect::GiveUp { number, failures, reason } => self.give_up(number, failures, reason),
            Effect::DeleteJournal { member_id } => {
                self.adoption.remove(&member_id);
                self.view.handle_deleted_journal(&member_id);
                self.replication.forget(&member_id);
                self.readiness.update(|bootstrap| bootstrap.handle_forgotten(&member_id));
            }
        }
    }

    /// Stops the process `number`, which has lost `conflict`.
    fn freeze(&mut self, number: u64, conflict: NameConflict) {
        self.registry.handle_frozen(number, true);
        if self.registry.is_unsupervised(number) {
            let reason = StopReason::Conflict(conflict);
            let grace = Some(self.config.tuning.conflict_grace);
            self.outputs.push_back(Output::Stop { number, reason, grace });
        } else if self.supervisor.runs().instances().is_present(number) {
            self.with_runs(|runs, context| runs.freeze(context, number, conflict));
        } else {
            // The process is already stopping, or its child has restarted as a new process while
            // the node handled the current input. A moving state reaches the winner as a handover.
            let reason = StopReason::Conflict(conflict);
            self.with_runs(|runs, context| runs.limit_stop(context, number, reason));
            self.conflicts.handle_ended(number);
        }
    }

    fn keep_names(&mut self, key: ChildKey, number: u64, generation: Generation) {
        let entry = || KeptNameEntry { generation, stamp: self.clock.stamp() };
        // These writes must precede the deletion of the claim, which is already queued.
        for write in self.registry.keep(key, number, entry) {
            self.carry_out(write);
        }
    }

    fn inherit_names(&mut self, number: u64) {
        let Some(key) = self.supervisor.runs().instances().child_of(number) else { return };
        let Some(me) = &self.me else { return };
        let is_active = |generation| {
            self.children.child(&key).is_some_and(|child| child.generations.is_active(generation))
        };
        let mut writes = VecDeque::new();
        self.registry.inherit((me, number), key, is_active, &self.replication, &mut writes);
        // Write immediately: another start, which reads the journal, may already be queued.
        for write in writes {
            self.carry_out(write);
        }
    }

    /// Deletes the names that this node keeps for the child `key` once nobody needs them: a later
    /// process has them, or the child has ended.
    fn release_kept_names(&mut self, key: ChildKey) {
        let Some((number, generation)) = self.registry.kept_for(&key) else { return };
        let child = self.children.child(&key);
        let Some(child) = child.filter(|child| child.generations.is_active(generation)) else {
            return self.registry.release(key, DeletionReason::Ended, &mut self.effects);
        };
        let has_successor = child.active_claims().any(|claim| {
            let process = (Some(&claim.member_id), claim.entry.rank_inputs.number);
            claim.entry.running && process != (self.me.as_ref(), number)
        });
        if has_successor || self.registry.has_later_offer(&key) {
            self.registry.release(key, DeletionReason::Moved, &mut self.effects);
        }
    }

    fn emit(&mut self, output: Output) {
        if let Output::Event(Event::StateLost { child: Some(_), reason, .. }) = output
            && reason != StateLoss::ChildEnded
        {
            self.announce_lost_state();
        }
        self.outputs.push_back(output);
    }

    /// Publishes the loss of a state, for any member that waits for this node's drain or eviction.
    /// The counter is written before the child is released, so peers always see the loss first.
    fn announce_lost_state(&mut self) {
        // An empty journal belongs to the next incarnation.
        if let Some(me) = &self.me
            && self.cluster().is_emptying()
            && 0 < self.replication.head()
        {
            let count = self.cluster().lost_states(me).saturating_add(1);
            self.replication.put(Key::LostStates.encode(), count.encode());
        }
    }

    pub(super) fn handle_ended(&mut self, number: u64) {
        self.registry.handle_ended(number, &mut self.effects);
        self.conflicts.handle_ended(number);
    }

    /// Stops restarting a child on this node. `number` identifies the child's process. `reason`
    /// describes the last failure.
    ///
    /// The node first records that it no longer restarts the child, and then releases the child to
    /// other nodes. In the opposite order, the child could be assigned to this node again.
    fn give_up(&mut self, number: u64, failures: u32, mut reason: String) {
        let Some(instance) = self.supervisor.runs().instances().get(number) else { return };
        let key = instance.key;
        let generation = instance.claim.generation();
        let me = self.me.as_ref().expect("only a node that has joined runs children");
        let node = me.node().clone();
        let incarnation = me.incarnation();
        shorten(&mut reason);
        let entry = GivenUpEntry { generation, incarnation, failures, reason: reason.clone() };
        self.write_shared_entry(&SharedKey::GivenUp(key.0, key.1, node), Some(entry.encode()));
        self.with_runs(|runs, context| runs.give_up(context, number));
        self.given_up.push_back((key, reason));
    }

    /// Reports the next child that this node has given up. Returns `false` if there is none.
    fn report_given_up(&mut self) -> bool {
        let Some((key, reason)) = self.given_up.pop_front() else { return false };
        if let Some(child) = self.children.child(&key) {
            let quarantined = child.is_in_quarantine(key.1, self.placement_view.candidates());
            let given_up_by = child.given_up().count();
            let event = Event::ChildGivenUp { child: key.1, reason, given_up_by, quarantined };
            self.outputs.push_back(Output::Event(event));
        }
        true
    }

    pub(super) fn carry_out_backlog(&mut self) -> bool {
        let Some(output) = self.view.backlog_mut().pop() else { return false };
        self.carry_out_replication(output);
        true
    }

    fn carry_out_replication(&mut self, output: ReplicationOutput) {
        match output {
            ReplicationOutput::Send { message: Message::Delta(_) | Message::Digest(_), .. }
                if self.membership.is_outdated_client() => {}
            ReplicationOutput::Send { to, message } => {
                // Address the first delta of a journal to one specific incarnation. A later
                // incarnation does not know which journals the cluster has deleted, so a delayed
                // delta could fill its empty copy and resurrect children that have ended.
                let is_first = matches!(&message, Message::Delta(delta) if delta.from == 0);
                let receiver = is_first.then(|| self.replication.incarnation_of(&to)).flatten();
                self.post(&to, receiver, message);
            }
            ReplicationOutput::Changed { member_id, changes } => {
                for change in &changes {
                    self.handle_change(&member_id, change);
                }
            }
            ReplicationOutput::Closed { member_id, head } => {
                self.membership.handle_closed(&member_id, head);
                self.readiness.update(|bootstrap| bootstrap.handle_closed(&member_id, head));
                self.check_journal_requests(&member_id);
            }
            ReplicationOutput::Appeared { member_id, silence } => {
                if !self.membership.handle_known_incarnation(&member_id, silence) {
                    self.replication.remove(&member_id);
                    self.readiness.update(|bootstrap| bootstrap.handle_forgotten(&member_id));
                }
            }
            ReplicationOutput::Refused { from, reason } => self.refuse(&from, &reason),
        }
    }

    fn carry_out_membership(&mut self, output: MembershipOutput) {
        match output {
            MembershipOutput::Send { to, message } => self.send(&to, message),
            MembershipOutput::Joined { member_id, stamp_floor } => {
                self.clock.handle_stamp(stamp_floor);
                // Apply the queued journal changes first. Otherwise, they could overwrite the newer
                // journal content that `Self::begin` applies.
                while self.carry_out_backlog() {}
                while let Some(output) = self.replication.poll_output() {
                    self.carry_out_replication(output);
                }
                self.handle_joined(member_id);
            }
            // A node that still copies the journals may have only an old member list.
            // `check_bootstrap` checks the list again.
            MembershipOutput::Leave(ExitReason::NotListed) if !self.is_ready() => {}
            MembershipOutput::Leave(reason) => self.leave_with_reason(reason),
            MembershipOutput::Exit(reason) => self.exit(reason),
            MembershipOutput::Up { member_id } => {
                // Create an empty copy of the member's journal now, so that this node's digests
                // list the member. Peers learn of members from digests. Without the copy, the peers
                // could miss a member that fails before its first entry arrives. They would then
                // underestimate the size of the cluster.
                self.replication.admit(self.now, &member_id, Duration::ZERO);
                if !self.view.has_stopped(&member_id) {
                    self.adoption.remove(&member_id);
                }
                self.set_visible(&member_id, true);
                // Report the member now, so that users learn of the member before they see its
                // registered names.
                self.placement_view.show_member(
                    &self.membership,
                    member_id.node(),
                    &mut self.outputs,
                );
            }
            MembershipOutput::Down { member_id } => {
                self.placement_view.handle_member_down();
                // A joining node keeps partial transfers. Otherwise, the transfer from a flapping
                // member would restart from the beginning each time the member goes down.
                if self.is_ready() {
                    self.replication.drop_staged(&member_id);
                }
                self.set_visible(&member_id, false);
            }
            MembershipOutput::Retired { member_id } => {
                self.retire(&member_id);
                self.check_requests(self.requests.ids(|wait| matches!(wait, Wait::Evict { .. })));
            }
            MembershipOutput::Changed => self.placement_view.mark_changed(),
            MembershipOutput::Emit(output) => self.outputs.push_back(output),
        }
    }

    fn carry_out_lease_output(&mut self, output: LeaseOutput) {
        match output {
            LeaseOutput::Granted { number, until } => {
                self.with_supervisor(|own, context| own.handle_granted(context, number, until));
            }
            LeaseOutput::Renewed { until, mut except } => {
                except.extend(self.supervisor.runs().previous_processes().values());
                self.outputs.push_back(Output::Renew { until, except });
            }
            LeaseOutput::LeaseExpired { number } => {
                self.with_runs(|runs, context| runs.handle_lease_expired(context, number));
            }
            LeaseOutput::Ungranted { number, ballot, is_outbid } => {
                self.with_supervisor(|own, context| {
                    own.handle_refused(context, number, ballot, is_outbid);
                });
            }
            LeaseOutput::SendRequest { to, message } => self.send_to_voter(&to, message),
        }
    }

    pub(super) fn carry_out_proposer(&mut self) {
        while let Some(verdict) = self.leasing.proposer_mut().poll_output() {
            match verdict {
                ProposerOutput::Send(to, proposal) => {
                    self.send_to_voter(&to, Message::Proposal(proposal));
                }
                ProposerOutput::Decided(voter_set) => {
                    self.adopt_voter_set(voter_set.clone());
                    let peers: Vec<NodeId> = self.membership.peers().cloned().collect();
                    for peer in peers {
                        self.send(&peer, Message::VoterSet(voter_set.clone()));
                    }
                }
                ProposerOutput::Answer(request_id, result) => {
                    if self.requests.wait(request_id).is_some() {
                        self.requests.reply(request_id, Reply::ChangeVoters(result));
                    }
                }
            }
        }
    }

    pub(super) fn respond(&mut self, responses: impl IntoIterator<Item = Response>) {
        for response in responses {
            match response {
                Response::Send(to, message) => self.send(&to, message),
                Response::Refuse(from, reason) => self.refuse(&from, reason),
                Response::Emit(output) => self.outputs.push_back(output),
                Response::Adopt(voter_set) => self.adopt_voter_set(voter_set),
            }
        }
    }

    fn adopt_voter_set(&mut self, voter_set: VoterSet) {
        let (is_new, persist) = self.leasing.adopt(&cluster!(self), &voter_set);
        self.outputs.extend(persist);
        self.membership.handle_voter_set(&voter_set);
        if is_new {
            self.placement_view.mark_changed();
            self.outputs.push_back(Output::Event(Event::VotersChanged { voter_set }));
            self.carry_out_proposer();
        }
    }

    /// Sends `message` to a node. If the recipient is this node, handles the message immediately.
    pub(super) fn send(&mut self, to: &NodeId, message: Message) {
        if *to == self.config.id {
            let me = self.me.clone().expect("only a node that has joined sends messages to itself");
            return self.handle_message(&me, message);
        }
        self.post(to, None, message);
    }

    fn send_to_voter(&mut self, to: &NodeId, message: Message) {
        if *to == self.config.id || self.membership.is_open(to) {
            self.send(to, message);
        }
    }

    /// Sends `message` to one incarnation of a node. If the recipient has restarted as a later
    /// incarnation, it refuses the message.
    pub(super) fn send_to_incarnation(&mut self, to: &MemberId, message: Message) {
        if self.me.as_ref() == Some(to) {
            return self.handle_message(to, message);
        }
        if *to.node() != self.config.id {
            self.post(to.node(), Some(to.key()), message);
        }
    }

    fn post(&mut self, to: &NodeId, incarnation: Option<MemberKey>, message: Message) {
        let envelope = Envelope {
            incarnation: self.membership.table().incarnation(),
            heartbeat: self.membership.heartbeat(),
            to: incarnation,
            message,
        };
        self.outputs.push_back(Output::Send { to: to.clone(), envelope });
    }

    pub(super) fn refuse(&mut self, from: &MemberId, reason: &str) {
        let peer = from.node().clone();
        if self.membership.may_complain(&peer) {
            let reason = format!("{from}: {reason}");
            self.outputs.push_back(Output::Event(Event::Refused { peer, reason }));
        }
    }

    pub(super) fn write_shared_entry(&mut self, key: &SharedKey, value: Option<Blob>) {
        let me = self.me.as_ref().expect("only a node that has joined writes");
        self.shared_entries.write(me, self.clock.stamp(), key, value, &mut self.effects);
    }

    fn write_member(&mut self, presence: MemberPhase) {
        self.announcement.set_presence(presence);
        self.replication.put(Key::Member.encode(), self.announcement.entry(&self.config).encode());
    }

    /// Rewrites this node's member entry. A leaving node skips this, because it is waiting for
    /// peers to acknowledge its last entry.
    pub(super) fn announce_change(&mut self) {
        let presence = self.announcement.presence();
        if self.me.is_some() && matches!(presence, MemberPhase::Bootstrapping | MemberPhase::Active)
        {
            self.write_member(presence);
        }
    }

    /// Members that leave together wait for each other's fitness, so even a leaving node announces
    /// a change of that.
    pub(super) fn announce_fitness(&mut self) {
        if self.me.is_some() && self.announcement.presence() == MemberPhase::Leaving {
            self.write_member(MemberPhase::Leaving);
        } else {
            self.announce_change();
        }
    }

    pub(super) fn announce(&mut self, is_full: bool, can_lease: bool) {
        if self.announcement.update(is_full, can_lease) {
            self.write_member(self.announcement.presence());
        }
    }
}

/// Changes of journals.
impl Node {
    fn handle_change(&mut self, member_id: &MemberId, change: &Change) {
        let after = change.after.value();
        let Some(key) = Key::decode(&change.key) else {
            if after.is_some_and(|value| Key::is_unknown_shared(&change.key, value))
                && self.view.has_stopped(member_id)
            {
                let unknown = Vec::from([change.key.clone()]);
                self.adoption.handle_inactive(self.now, member_id, unknown);
            }
            return;
        };
        if self.view.has_stopped(member_id) {
            if !Key::is_shared_key(&change.key) {
                // Treat the entry as deleted, because the member that wrote it has stopped.
                // The view may still contain the previous value, which must be removed.
                let entries = (change.before.as_ref(), None);
                return self.handle_owned(member_id, key, entries, DeletionReason::NodeLost);
            }
            let keys = Vec::from([change.key.clone()]);
            self.adoption.handle_inactive(self.now, member_id, keys);
        }
        match key {
            Key::Member => {
                if let Some(bytes) = after {
                    self.membership.handle_member(member_id, MemberEntry::decode(bytes));
                }
            }
            Key::Spec(scope, child, generation) | Key::Ended(scope, child, generation)
                if after.is_some()
                    && self.has_too_many_generations(member_id, (scope, child), generation) =>
            {
                self.refuse(member_id, "it has too many generations of one child");
            }
            Key::Spec(scope, child, generation) => {
                if after.is_some_and(is_oversized_spec) {
                    self.refuse(member_id, "it wrote a specification that is too large to run");
                }
                let after = after.filter(|entry| !is_oversized_spec(entry));
                if let Some(me) = &self.me {
                    let generation = ((scope, child), generation);
                    self.children.set_spec(&self.config.rule, me, member_id, generation, after);
                    self.reconcile((scope, child));
                }
                self.check_child_requests((scope, child));
            }
            Key::Ended(scope, child, generation) => {
                self.handle_end(member_id, ((scope, child), generation), decode(after));
                self.check_child_requests((scope, child));
            }
            Key::LostStates => (),
            Key::SharedEntry(shared_key, dot) => {
                if self.me.as_ref() != Some(member_id) {
                    self.clock.handle_stamp(dot.stamp);
                }
                self.shared_entries.handle_write(member_id, &shared_key, dot, decode(after));
            }
            Key::Name(..)
            | Key::Claim(..)
            | Key::Merged(..)
            | Key::Group(..)
            | Key::Assigned(..)
            | Key::KeptName(..)
            | Key::Handover(..) => {
                self.leasing.handle_claim(&cluster!(self), member_id, &key, change);
                let entries = (change.before.as_ref(), after);
                let reason = match change.after {
                    Written::Deleted(reason) => DeletionReason::of(reason),
                    Written::Value(_) => DeletionReason::Ended,
                };
                self.handle_owned(member_id, key, entries, reason);
            }
        }
    }

    fn has_too_many_generations(
        &self,
        writer: &MemberId,
        key: ChildKey,
        generation: Generation,
    ) -> bool {
        self.me.as_ref() != Some(writer)
            && self
                .children
                .child(&key)
                .is_some_and(|child| child.generations.is_full_for(generation))
    }

    /// Handles a change of the end of a generation in the journal of `member_id`. `entry` is `None`
    /// if the record was deleted.
    fn handle_end(
        &mut self,
        member_id: &MemberId,
        (key, generation): (ChildKey, Generation),
        entry: Option<EndedEntry>,
    ) {
        let Some(me) = &self.me else { return };
        let is_written = entry.is_some();
        let is_own = me == member_id;
        if let Some(entry) = &entry {
            // Advance the clock, so that the child's next generation gets a later timestamp.
            self.clock.handle_stamp(entry.stamp.max(generation.stamp()));
        }
        let rule = &self.config.rule;
        self.children.change_generations(rule, me, key, |generations| {
            generations.set_end(generation, member_id, entry)
        });
        if is_written && !is_own {
            self.record_end_of_local_process(key);
        }
        self.reconcile(key);
        let Some(child) = self.children.child(&key).filter(|_| is_written) else { return };
        for earlier in child.generations.covered_ends(member_id, generation).filter(|_| is_own) {
            let earlier = Key::Ended(key.0, key.1, earlier);
            self.effects.push_back(Effect::delete(&earlier, DeletionReason::Ended));
        }
        for nested in self.children.nested(&key).collect::<Vec<ChildKey>>() {
            self.reconcile(nested);
        }
    }

    /// Copies the end of the child `key` into this node's journal if the child runs here. The copy
    /// precedes the deletion of the claim. Without it, a member that hears from this node sooner
    /// than from the one that ended the child would see an unclaimed child, and start it again.
    fn record_end_of_local_process(&mut self, key: ChildKey) {
        let instances = self.supervisor.runs().instances();
        if let Some(instance) = instances.process_of(&key).and_then(|number| instances.get(number))
            && let Some(child) = self.children.child(&key)
            && let Some(end) = child.generations.end_of(instance.claim.generation())
        {
            let record = Key::Ended(key.0, key.1, end.generation());
            self.effects.push_back(Effect::put(&record, end.entry()));
        }
    }

    /// Applies a change to a journal entry that is valid only while its writer is up, such as a
    /// registered name. `before` is the old value of the entry, and `after` is the new value. If
    /// only the writer's status (up or down) has changed, `before` equals `after`. Applying the
    /// same change twice has no further effect.
    ///
    /// `reason` tells why the entry was deleted, or why it is no longer valid.
    fn handle_owned(
        &mut self,
        member_id: &MemberId,
        key: Key,
        (before, after): (Option<&Blob>, Option<&Blob>),
        reason: DeletionReason,
    ) {
        let is_visible = self.view.visible().contains(member_id);
        let shown = after.filter(|_| is_visible);
        match key {
            Key::Name(scope, name) => {
                self.update_name(member_id, (scope, name), (before, shown), reason);
            }
            Key::Claim(scope, child) => {
                self.update_claim(member_id, (scope, child), decode(after), reason);
            }
            Key::Assigned(scope, child) => {
                let entry: Option<AssignedEntry> = decode(after);
                if let Some(entry) = &entry {
                    // Advance the clock, so that this node's next assignment of the child gets a
                    // greater timestamp than `entry`.
                    self.clock.handle_stamp(entry.stamp);
                }
                self.update_child((scope, child), |child| {
                    child.assign(member_id, entry, is_visible)
                });
            }
            Key::Handover(scope, child, number) => {
                let entry: Option<HandoverEntry> = decode(after);
                let known = self.children.child(&(scope, child));
                if !known.is_some_and(|known| known.has_handover(member_id, number)) {
                    if entry.is_none() {
                        return;
                    }
                    let is_full = known.is_some_and(|known| known.is_full_for(member_id));
                    if is_full && self.me.as_ref() != Some(member_id) {
                        return self.refuse(member_id, "it keeps too many states of one child");
                    }
                }
                if let Some(entry) = &entry {
                    // Advance the clock, so that this node's next `HandoverEntry` gets a greater
                    // timestamp than `entry`.
                    self.clock.handle_stamp(entry.stamp);
                }
                self.update_child((scope, child), |child| {
                    child.set_handover((member_id, number), entry, is_visible);
                });
            }
            Key::KeptName(scope, child, name) => {
                self.update_kept_name((scope, child), (member_id, name), decode(shown))
            }
            Key::Merged(loser, number) => {
                let is_ours = self.me.as_ref().is_some_and(|me| me.key() == loser);
                if let Some(entry) = decode(shown).filter(|_| is_ours) {
                    self.conflicts.handle_merged(member_id, number, entry, &mut self.effects);
                }
            }
            Key::Group(scope, group, number) if before.is_some() || shown.is_some() => {
                let metadata = decode(shown);
                let process = ProcessId { member_id: member_id.clone(), number };
                let change = ViewChange::Group { scope, group, process, metadata };
                self.outputs.push_back(Output::View(change));
            }
            Key::Group(..)
            | Key::Member
            | Key::LostStates
            | Key::Spec(..)
            | Key::Ended(..)
            | Key::SharedEntry(..) => (),
        }
    }

    fn update_kept_name(
        &mut self,
        key: ChildKey,
        name: (&MemberId, Blob),
        entry: Option<KeptNameEntry>,
    ) {
        let is_own = self.me.as_ref() == Some(name.0);
        self.registry.handle_offer(key, name, entry);
        if let Some(entry) = entry.filter(|_| !is_own) {
            // Advance the clock, so that this node's offer wins if the child later moves on from
            // here.
            self.clock.handle_stamp(entry.stamp);
            self.release_kept_names(key);
        }
    }

    /// Applies `change` to the child `key`, and starts or stops the child if necessary. Has no
    /// effect before this node has joined.
    pub(super) fn update_child(&mut self, key: ChildKey, change: impl FnOnce(&mut Child)) {
        if self.me.is_some() {
            self.children.change(key, change);
            self.reconcile(key);
        }
        self.check_child_requests(key);
    }

    fn reconcile(&mut self, key: ChildKey) {
        self.release_kept_names(key);
        let parents = self.children.take_changed_parents();
        let shown = self.with_supervisor(|own, context| own.reconcile(context, key, parents));
        if let Some(shown) = shown {
            self.children.set_shown(key, shown);
        }
    }

    /// Replaces the claim of `member_id` on the child `key`. `reason` tells why a claim was
    /// deleted.
    fn update_claim(
        &mut self,
        member_id: &MemberId,
        key: ChildKey,
        entry: Option<ClaimEntry>,
        reason: DeletionReason,
    ) {
        let Some(me) = &self.me else { return };
        let is_visible = self.view.visible().contains(member_id);
        if let Some(entry) = entry.as_ref().filter(|_| is_visible && me != member_id) {
            self.clock.handle_stamp(entry.rank_inputs.stamp);
        }
        let claimants = self.children.change(key, |child| {
            child.set_claim(member_id, entry, is_visible, reason);
            child
                .visible_claims()
                .map(|claim| child_claimant(&claim.member_id, &claim.entry))
                .collect()
        });
        let claim_key = ClaimKey::Child(key.0, key.1);
        self.view.claims_mut().set_child(&self.config, me, &claim_key, claimants);
        self.check_conflict(&claim_key);
        self.reconcile(key);
        self.check_child_requests(key);
    }

    /// Replaces the claim of `member_id` on a name, from the entry `before` to the entry `after`.
    /// If a process loses the name, users see `loss` as the reason.
    fn update_name(
        &mut self,
        member_id: &MemberId,
        (scope, name): (Scope, Name),
        (before, after): (Option<&Blob>, Option<&Blob>),
        loss: DeletionReason,
    ) {
        let claimant = |value| Some(name_claimant(member_id, decode(value)?));
        let before = claimant(before).map(|claimant| claimant.rank.process);
        let after = claimant(after);
        if let Some(claimant) = after.as_ref().filter(|_| self.me.as_ref() != Some(member_id)) {
            self.clock.handle_stamp(claimant.rank.stamp);
        }
        let claims = self.view.claims_mut();
        let claim_key = ClaimKey::Name(scope, name.clone());
        let change = claims.replace(&self.config, &claim_key, before.as_ref(), after, loss);
        if let Some((holder, loss)) = change {
            self.outputs.push_back(Output::View(ViewChange::Name { scope, name, holder, loss }));
        }
        self.check_conflict(&claim_key);
    }

    fn check_conflict(&mut self, claim_key: &ClaimKey) {
        if !self.view.claims().contested().is_empty() || self.conflicts.has_losers() {
            self.with_conflicts(|conflicts, own| conflicts.handle_claims_changed(own, claim_key));
        }
    }

    /// Applies the record that `node` has given up the child `key`. Like a claim, the record is
    /// valid only while the incarnation that wrote it is up, because the next incarnation may run
    /// different code.
    fn update_given_up(&mut self, key: ChildKey, node: NodeId) {
        let value = self.shared_entries.value(&SharedKey::GivenUp(key.0, key.1, node.clone()));
        let entry = value.and_then(|value| GivenUpEntry::decode(value)).filter(|entry| {
            self.view.visible().contains(&MemberId::new(node.clone(), entry.incarnation))
        });
        if entry.is_none() {
            if !self.children.child(&key).is_some_and(|child| child.has_spent_budget_on(&node)) {
                return;
            }
            self.supervisor.handle_release(self.now, &key);
        }
        self.update_child(key, |child| child.set_given_up(&node, entry));
    }

    /// Applies the next change of a cluster-wide value, such as metadata. Returns `false` if no
    /// work is pending.
    fn handle_shared_change(&mut self) -> bool {
        let shared_entries = &mut self.shared_entries;
        let Some((key, value)) = shared_entries.poll_change(self.me.as_ref(), &mut self.effects)
        else {
            return !self.effects.is_empty();
        };
        match key {
            SharedKey::Meta(scope, key) => {
                self.outputs.push_back(Output::View(ViewChange::Meta { scope, key, value }));
            }
            SharedKey::Members => {
                // If this node cannot decode the member list, it accepts all nodes as members.
                let listed = value.as_ref().and_then(decode_members);
                self.membership.handle_member_list(listed.clone());
                self.placement_view.mark_changed();
                self.outputs.push_back(Output::View(ViewChange::MemberList { listed }));
            }
            SharedKey::Evicted(node) => {
                self.membership.handle_evicted(&node, decode(value.as_ref()));
            }
            SharedKey::GivenUp(scope, child, node) => self.update_given_up((scope, child), node),
            SharedKey::Cordon(node) => {
                self.placement_view.set_cordon(node, decode(value.as_ref()));
                if !self.cluster().is_emptying() && self.me.is_some() {
                    let key = Key::LostStates.encode();
                    self.replication.delete(&key, DeletionReason::Ended.byte());
                }
                self.with_supervisor(Supervisor::handle_restrictions);
            }
            SharedKey::Rollout(kind) => {
                self.placement_view.set_rollout(&kind, decode(value.as_ref()));
                self.with_supervisor(Supervisor::handle_restrictions);
            }
            SharedKey::MovesPaused(_) => {
                if value.is_none() {
                    self.with_supervisor(|own, context| own.recheck_placement(context));
                }
            }
        }
        true
    }

    /// Adds the next entry of an incarnation that has come up to the view, or removes the next one
    /// of an incarnation that is down or has stopped. Returns `false` if the view is up to date.
    fn update_next_entry(&mut self) -> bool {
        let Some((member_id, entry)) = self.view.next_outdated(&self.replication) else {
            return false;
        };
        if let Some((Key::SharedEntry(SharedKey::GivenUp(scope, child, node), _), _)) = entry {
            self.update_given_up((scope, child), node);
        } else if let Some((key, Some(value))) = entry {
            let has_stopped = self.view.has_stopped(&member_id);
            let after = Some(&value).filter(|_| !has_stopped);
            self.handle_owned(&member_id, key, (Some(&value), after), DeletionReason::NodeLost);
        }
        true
    }

    /// Applies the journal entries that arrived before this node joined the cluster. The supervisor
    /// ignored these entries when they arrived.
    fn apply_early_entries(&mut self) {
        let others = self.replication.writers().filter(|&writer| self.me.as_ref() != Some(writer));
        let changes = others.flat_map(|writer| {
            self.replication.entries(writer).map(move |(key, _, value)| {
                let key = key.clone();
                let after = Written::Value(value.clone());
                (writer.clone(), Change { version: 0, key, before: None, after })
            })
        });
        for (member_id, change) in changes.collect::<Vec<_>>() {
            self.handle_change(&member_id, &change);
        }
    }
}

/// Changes of the members, this node included.
impl Node {
    pub(super) fn set_visible(&mut self, member_id: &MemberId, is_visible: bool) {
        self.placement_view.mark_changed();
        self.view.set_visible(member_id, is_visible);
    }

    /// Releases the children and names that the stopped incarnation `member_id` has claimed. The
    /// cluster-wide entries in its journal, such as child specifications, stay until another member
    /// has copied them.
    pub(super) fn retire(&mut self, member_id: &MemberId) {
        self.set_visible(member_id, false);
        self.forwards_seen.forget(member_id);
        if self.view.has_stopped(member_id) {
            return;
        }
        let is_kept = !self.replication.has_no_capacity_for(member_id);
        if !is_kept {
            // This node already stores the maximum number of journals, and the journal of
            // `member_id` is not among them. Keep no record of `member_id`, so that a faulty member
            // cannot fill the memory with invented incarnations.
            self.replication.remove(member_id);
        } else {
            let keys = self.cluster().shared_keys(member_id);
            self.adoption.handle_inactive(self.now, member_id, keys);
        }
        self.view.handle_stopped(member_id, is_kept);
        self.leasing.handle_stopped(&cluster!(self), member_id);
        self.check_journal_requests(member_id);
    }

    /// Returns whether the placement view must be recomputed. Also polls the conditions that change
    /// without an event, such as `may_take_over`, which depends on elapsed time.
    fn is_placement_view_outdated(&self) -> bool {
        let health = self.placement_view.candidates().cluster_health();
        self.placement_view.has_changed()
            || self.membership.may_take_over(self.now) != health.may_take_over
            || self.leasing.reaches_majority(&cluster!(self)) != health.reaches_majority
    }

    /// Handles a membership change. Updates the placement of children, the quorums, replication,
    /// and the list of members that users see.
    fn handle_members(&mut self) {
        let (up, of) = self.leasing.voters_up(&cluster!(self));
        let has_majority = of < 2 * up;
        let reaches_majority = self.leasing.reaches_majority(&cluster!(self));
        let had_majority = self.placement_view.candidates().cluster_health().has_majority;
        let majority = (has_majority, reaches_majority);
        if let Some(change) =
            self.placement_view.update(self.now, &self.config, &self.membership, majority)
        {
            self.with_supervisor(|own, context| own.handle_candidates(context, change));
        }
        self.update_quorums();
        let others: Vec<MemberId> = self.cluster().others().cloned().collect();
        self.replication.set_members(&others);
        let live = self.view.visible().iter().map(|member_id| member_id.node().clone());
        self.replication.set_live(live.collect());
        self.placement_view.show_members(&self.membership, &mut self.outputs);
        self.check_requests(self.requests.ids(|wait| *wait == Wait::Majority));

        if has_majority != had_majority {
            let event = Event::Quorum { supervisor: None, met: has_majority, up, of };
            self.outputs.push_back(Output::Event(event));
        }
        if let Some(me) = self.me.clone() {
            self.check_journal_requests(&me);
        }
    }

    /// Updates all quorums after a membership change. If a supervisor has no quorum, this node
    /// stops the supervisor's children until the quorum returns.
    fn update_quorums(&mut self) {
        let seen = self.membership.table().seen(self.membership.listed());
        let voters = self.leasing.voters();
        for (scope, tally, is_new) in self.quorums.update(self.now, &seen, voters) {
            let Tally { is_met: met, up, of, .. } = tally;
            self.with_supervisor(|own, context| own.handle_quorum(context, scope, tally));
            if is_new {
                let event = Event::Quorum { supervisor: Some(scope), met, up, of };
                self.outputs.push_back(Output::Event(event));
            }
        }
    }

    /// Opens the empty journal of a new incarnation, and ends the previous incarnation if any.
    fn handle_joined(&mut self, member_id: MemberId) {
        // This flag delays the placement of children until the node has updated its list of members
        // that can run them.
        self.placement_view.mark_changed();
        // One input can replace the incarnation twice.
        if let Some(replaced) = self.next_incarnation.take() {
            self.begin(replaced);
        }
        if let Some(before) = self.me.clone() {
            if !self.config.role.counts() {
                // This comes first, because the new incarnation lists its copies to its peers.
                self.start_over(&before);
            }
            self.replication.begin_again(self.now, member_id.clone());
            self.end_incarnation();
            self.next_incarnation = Some(member_id);
        } else {
            self.replication.begin(self.now, member_id.clone());
            self.begin(member_id);
        }
    }

    /// Makes `member_id` the incarnation of this node. A leave that was in progress continues under
    /// the new incarnation.
    fn begin(&mut self, member_id: MemberId) {
        let before = self.me.clone();
        if let Some(before) = &before {
            self.retire(before);
        }
        let is_leaving = self.announcement.is_leaving();
        self.view.begin(member_id.clone());
        self.me = Some(member_id.clone());
        if before.is_some() && !self.config.role.counts() {
            self.drop_copies(&member_id);
        }
        // Reset the data that refers to the previous journal.
        self.adoption.handle_new_journal();
        self.cleanup = Cleanup::new(self.now, &member_id);
        self.readiness.begin(&cluster!(self));
        let is_active = self.readiness.is_bootstrapped(&cluster!(self));
        self.write_member(if is_active { MemberPhase::Active } else { MemberPhase::Bootstrapping });
        if is_leaving {
            self.begin_leave();
        }
        if before.is_none() {
            self.apply_early_entries();
        }
        self.outputs.push_back(Output::Event(Event::Joined { member_id }));
    }

    /// Makes the client `me` forget the cluster, as if it had restarted.
    fn start_over(&mut self, me: &MemberId) {
        // Without members and journals, these requests would seem complete, or create their
        // children again.
        let is_affected = |wait: &Wait| wait.child().is_some() || wait.entry().is_some();
        for request_id in self.requests.ids(is_affected) {
            let wait = self.requests.wait(request_id).cloned().expect("the request is open");
            self.expire(request_id, &wait);
        }
        self.leasing.restart_voter(self.now);
        self.readiness = Readiness::default();
        self.drop_copies(me);
    }

    /// Drops all journals but that of `me`, when a client starts over. They may contain children
    /// whose ends the cluster has already deleted. The client copies again what members still hold.
    fn drop_copies(&mut self, me: &MemberId) {
        let others = self.replication.writers().filter(|writer| *writer != me);
        for writer in Vec::from_iter(others.cloned()) {
            self.adoption.remove(&writer);
            self.view.handle_deleted_journal(&writer);
            self.replication.remove(&writer);
        }
    }

    /// Ends this node's previous incarnation and stops its processes.
    fn end_incarnation(&mut self) {
        let mut numbers = self.with_supervisor(Supervisor::abandon);
        numbers.extend(self.registry.unsupervised());
        self.leasing.abandon(self.now);
        for key in self.registry.moving_children().copied().collect::<Vec<_>>() {
            self.registry.release(key, DeletionReason::NodeLost, &mut self.effects);
        }
        for number in numbers {
            let reason = StopReason::NodeDown;
            let grace = Some(Duration::ZERO);
            self.outputs.push_back(Output::Stop { number, reason, grace });
            self.handle_ended(number);
        }
    }

    /// Completes the current bootstrap phase if this node has copied the state of the other
    /// members.
    ///
    /// In the first phase, the node copies the state of the other members and announces that it can
    /// run children. Until the announcement arrives, the others may start children that now belong
    /// on this node. In the second phase, the node therefore copies the state again, so that it
    /// starts no duplicates.
    fn check_bootstrap(&mut self) {
        if !self.readiness.is_bootstrapped(&cluster!(self)) {
            for peer in self.readiness.drop_outdated_reports(&cluster!(self)) {
                self.replication.send_digest(&peer, true);
            }
            return;
        }
        if self.cluster().is_delisted() {
            return self.leave_with_reason(ExitReason::NotListed);
        }
        if self.announcement.presence() == MemberPhase::Bootstrapping
            && let Some(reason) = disagreement(&self.cluster())
        {
            return self.leave_with_reason(ExitReason::Refused { reason });
        }
        let Some(nodes) = self.readiness.finish(&cluster!(self)) else { return };
        let member_id = self.me.clone().expect("only a node that has joined bootstraps");
        if self.announcement.presence() == MemberPhase::Bootstrapping {
            self.recall_lost_children();
            self.readiness.copy_again(self.now);
            self.write_member(MemberPhase::Active);
        }
        if !nodes.is_empty() {
            self.outputs.push_back(Output::Event(Event::StateMissing { nodes }));
        }
        self.outputs.push_back(Output::Event(Event::Ready { member_id }));
        self.add_configured_value();
    }

    /// Records which children ran on stopped incarnations, such as this node's previous
    /// incarnation. Otherwise, this node would mistake the restart of such a child for a first
    /// start.
    fn recall_lost_children(&mut self) {
        let journals = self.replication.writers();
        let stopped = journals.filter(|journal| self.view.has_stopped(journal));
        let claims = stopped.flat_map(|journal| {
            self.cluster().decoded(journal).filter_map(move |(key, value)| {
                let Key::Claim(scope, child) = key else { return None };
                Some((journal.clone(), (scope, child), ClaimEntry::decode(value)?))
            })
        });
        for (member_id, key, claim) in claims.collect::<Vec<_>>() {
            self.update_child(key, |child| {
                let reason = DeletionReason::NodeLost;
                child.set_claim(&member_id, Some(claim), false, reason);
                child.set_claim(&member_id, None, false, reason);
            });
        }
    }

    /// Writes the next metadata value or the member list from the configuration, once the node is
    /// ready. Returns `false` if none is left. Skips values that the cluster already has, and those
    /// of a registry with the maximum number of keys.
    ///
    /// A value gets the lowest timestamp, so that any other write takes precedence. Metadata that
    /// was deleted gets the current timestamp, so that it supersedes the tombstone.
    fn add_configured_value(&mut self) -> bool {
        let Some(me) = self.me.as_ref().filter(|_| self.readiness.is_ready()) else { return false };
        let entries = &mut self.shared_entries;
        while let Some(((scope, name), value)) = self.config.metadata.pop_first() {
            let key = SharedKey::Meta(scope, name);
            if !entries.has_value(&key) && entries.count(scope) < METADATA_ENTRIES_MAX {
                let stamp =
                    if entries.is_known(&key) { self.clock.stamp() } else { Stamp::default() };
                entries.write(me, stamp, &key, Some(value), &mut self.effects);
                return true;
            }
        }
        let listed = self.config.members.take().filter(|_| !entries.is_known(&SharedKey::Members));
        let Some(nodes) = listed else { return false };
        entries.write(
            me,
            Stamp::default(),
            &SharedKey::Members,
            Some(nodes.encode()),
            &mut self.effects,
        );
        true
    }

    fn leave_with_reason(&mut self, reason: ExitReason) {
        self.departure.set_reason(reason);
        self.begin_leave();
    }

    pub(super) fn begin_leave(&mut self) {
        if self.me.is_none() {
            // This node has not joined, so it exits as soon as it has handled the current `Input`.
            self.announcement.set_presence(MemberPhase::Left);
        } else if !self.announcement.is_leaving() {
            self.readiness.cancel();
            self.write_member(MemberPhase::Leaving);
            self.with_supervisor(Supervisor::handle_leave);
        }
    }

    fn check_leave(&mut self) {
        if self.departure.finish_handover(&cluster!(self), &self.leasing) {
            self.write_member(MemberPhase::Left);
        }
        if let Some(reason) = self.departure.exit_reason(&cluster!(self), &self.adoption) {
            self.exit(reason);
        }
    }

    /// Answers all open requests and stops the node.
    pub(super) fn exit(&mut self, reason: ExitReason) {
        let is_superseded = matches!(reason, ExitReason::Superseded { .. });
        let remaining = self.departure.remaining_children(&cluster!(self));
        let children = remaining + self.supervisor.runs().kept().lost_on_leave();
        for request_id in self.requests.ids(|_| true) {
            let Some(wait) = self.requests.wait(request_id).cloned() else { continue };
            let reply = match (&wait, &self.me) {
                // A later incarnation has replaced this node, so this node has in effect left the
                // cluster.
                (Wait::Leave, _) if is_superseded && children == 0 => Reply::Leave(Ok(())),
                (Wait::Evict { member_id }, Some(me)) if member_id == me => {
                    Answers(&self.cluster()).eviction_reply(me, remaining)
                }
                (Wait::Join, _) => Reply::Join(Err(RequestError::Interrupted.into())),
                (wait, _) => self.late_reply(request_id, wait),
            };
            self.requests.reply(request_id, reply);
        }
        self.with_runs(Runs::discard_states);
        // Drop the remaining effects, except for events: the user must learn of lost states.
        for effect in mem::take(&mut self.effects) {
            if let Effect::Emit(event @ Output::Event(_)) = effect {
                self.outputs.push_back(event);
            }
        }
        self.requests.flush(&mut self.outputs);
        self.outputs.push_back(Output::Exit(reason));
        self.has_stopped = true;
    }
}

/// Decodes the member list. Returns `None` if the list is malformed or too long.
fn decode_members(value: &Blob) -> Option<BTreeSet<NodeId>> {
    BTreeSet::decode(value).filter(|listed| listed.len() <= MEMBERS_MAX)
}
