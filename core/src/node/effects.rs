//! Executes the effects that the parts of a node request, and sends their messages.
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

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{Event, ExitReason, NameConflict, Output, Reply, StateLoss, StopReason};
use crate::effect::Effect;
use crate::leases::LeaseOutput;
use crate::leases::voter_set::ProposerOutput;
use crate::membership::MembershipOutput;
use crate::messages::shorten;
use crate::node::Node;
use crate::node::cluster::cluster;
use crate::node::given::Occasion;
use crate::node::leasing::Response;
use crate::node::view::decode;
use crate::node::waits::Wait;
use crate::replication::ReplicationOutput;
use crate::spec::VoterSet;
use crate::supervisor::Supervisor;
use crate::types::{Blob, MemberId, MemberKey, NodeId};
use crate::wire::entry::{
    DeletionReason, EndedEntry, Entry as _, GivenUpEntry, Key, MemberPhase, SharedKey,
};
use crate::wire::message::{ChunkRequest, Envelope, Message};

/// The number of effects (actions that the node's state machines request) between two checks for an
/// endless loop. If the queues of effects have not shrunk since the last check, two state machines
/// are triggering each other endlessly.
const ROUNDS_PER_CHECK: u64 = 10_000_000;

/// A condition, and what the node does if it holds at the end of an input.
type FollowUp = (fn(&Node) -> bool, fn(&mut Node));

/// Each follow-up runs at most once, after the effects of the earlier ones.
const FOLLOW_UPS: [FollowUp; 7] = [
    (|node| node.incarnation_ends_at.is_some(), Node::check_incarnation),
    (
        |node| node.supervisor.is_full(&node.config),
        |node| node.announce(true, node.announcement.can_lease()),
    ),
    (|node| node.readiness.is_copying(), Node::check_bootstrap),
    (Node::is_placement_view_outdated, Node::handle_members),
    (|node| node.registry.heirs().next().is_some(), Node::release_passed_names),
    (|node| node.announcement.presence() == MemberPhase::Leaving, Node::check_awareness),
    (|node| node.announcement.presence() != MemberPhase::Active, Node::check_leave),
];

impl Node {
    /// Carries out all effects of an input, including those that they trigger in turn.
    pub(super) fn complete_input(&mut self) {
        let mut follow_ups = FOLLOW_UPS.into_iter();
        let mut checked = 0;
        loop {
            self.carry_out_effects();
            if self.has_stopped {
                return;
            } else if self.add_configured_value() {
                // Apply this value before adding the next, since it counts towards the metadata
                // limit of its registry.
            } else if let Some((_, follow_up)) = follow_ups.find(|(is_due, _)| is_due(self)) {
                follow_up(self);
            } else if let Some(id) = self.requests.reopen_outdated(&cluster!(self), &mut checked) {
                self.check_requests([id]);
            } else {
                return self.written_ends.clear();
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
            if self.has_stopped {
                // An effect has stopped the node, and nothing may follow its `Output::Exit`.
                return true;
            } else if self.carry_out_next() || self.handle_shared_change() || self.report_given_up()
            {
                // Run `handle_shared_change` before assigning children to nodes. Placement must
                // skip the nodes on which a child has exceeded its restart budget, and
                // `handle_shared_change` updates the list of those nodes.
            } else if self.steps == steps_max {
                return true;
            } else if self.recall_next_child() {
                self.steps += 1;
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
            } else if !self.placement_view.has_changed() && self.supervisor.may_move(&self.config) {
                self.steps += 1;
                self.with_supervisor(Supervisor::move_next);
            } else if !self.readiness.is_copying()
                // Do not place children while the list of eligible members is outdated.
                && !self.placement_view.has_changed()
                && self.supervisor.may_place(&self.config)
                && !self.announcement.is_leaving()
                && self.incarnation_ends_at.is_none()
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
        if self.has_stopped {
            return false;
        } else if let Some(output) = self.membership.poll_output() {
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

    pub(super) fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Put { key, value } => {
                let own = self.me.as_ref().and_then(|me| self.replication.value(me, &key));
                // Keep the first record of an end, unless the new one ends more processes.
                let is_second_end = Key::is_end_key(&key)
                    && decode::<EndedEntry>(own)
                        .zip(EndedEntry::decode(&value))
                        .is_some_and(|(first, second)| first.implies(&second));
                if own != Some(&value) && !is_second_end {
                    self.replication.put(key, value);
                }
            }
            Effect::WriteRanges => self.write_ranges(),
            Effect::Delete { key, reason } => {
                if Key::is_end_key(&key) {
                    self.write_ranges();
                }
                self.replication.delete(&key, reason.byte());
            }
            Effect::SendToIncarnation { to, message } => self.send_to_incarnation(&to, message),
            Effect::RequestChunk { from, id } => {
                let request = ChunkRequest { id, head: self.replication.head() };
                self.send_to_incarnation(&from, Message::ChunkRequest(request));
            }
            Effect::Emit(output) => self.emit(output),
            Effect::Starting { number, rank_inputs } => {
                self.registry.handle_starting(number, rank_inputs);
                self.inherit_names(number);
            }
            Effect::KeepNames { key, number, generation, keep } => {
                self.keep_names((key, keep), number, generation)
            }
            Effect::HoldNames { key, rank_inputs, generation } => {
                self.hold_names(key, rank_inputs, generation);
            }
            Effect::SealNames { number } => self.registry.seal(number),
            Effect::TakeNames { number, entries } => self.take_names(number, &entries),
            Effect::MergeLateState { number, state } => {
                self.with_conflicts(|conflicts, own| {
                    conflicts.merge_late_state(own, number, state)
                });
            }
            Effect::LateStateMerged { number, is_merged } => {
                self.with_runs(|runs, context| runs.handle_late_merge(context, number, is_merged));
            }
            Effect::AdoptLastRun { key, writer } => {
                self.with_runs(|runs, context| runs.adopt(context, key, &writer));
            }
            Effect::Standing { number, standing } => self.set_standing(number, standing),
            Effect::Reload { number } => {
                self.with_runs(|runs, context| runs.reload(context, number))
            }
            Effect::Running { number } => self.handle_running(number),
            Effect::Removed { number } => self.handle_ended(number),
            Effect::Freeze { number, conflict } => self.freeze(number, conflict),
            Effect::Frozen { number, state } => {
                self.with_conflicts(|conflicts, own| conflicts.handle_frozen(own, number, state));
            }
            Effect::Release { number, heir } => self.release(number, &heir),
            // An unsupervised process has no specification, so the node cannot restart it.
            Effect::Resume { number } if self.registry.is_unsupervised(number) => {
                self.handle_ended(number);
            }
            Effect::Resume { number } => {
                self.registry.handle_frozen(number, false);
                self.with_runs(|runs, context| runs.resume(context, number));
            }
            Effect::LoseName { number, scope, name } => {
                // Delete it now, or the resumed process could get another notice about it.
                self.take_away(number, &Key::Name(scope, name), DeletionReason::LostConflict);
            }
            Effect::Outlive { key } => self.with_runs(|runs, context| runs.outlive(context, key)),
            Effect::Ended { key } => self.create_again(key),
            Effect::Merged { number } => {
                self.with_runs(|runs, context| runs.handle_merged(context, number));
                self.apply_all_given(number, Occasion::Running);
            }
            Effect::GiveUp { number, failures, reason } => self.give_up(number, failures, reason),
            Effect::DeleteJournal { member_id } => {
                self.write_ranges();
                self.drop_copy(&member_id);
                if !self.membership.table().misses(&member_id) {
                    self.replication.forget(&member_id);
                }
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

    /// Removes the stopped loser `number`, whose winner runs on the member `heir`.
    fn release(&mut self, number: u64, heir: &MemberId) {
        let is_unsupervised = self.registry.is_unsupervised(number);
        self.pass_names(number, heir, DeletionReason::LostConflict);
        if is_unsupervised {
            self.handle_ended(number);
        } else {
            self.with_runs(|runs, context| runs.release(context, number));
        }
    }

    fn handle_running(&mut self, number: u64) {
        self.registry.handle_running(number);
        let Some(key) = self.supervisor.runs().instances().child_of(number) else { return };
        self.inherit_late_names(key);
        // A nested child that has failed too often can make its parent fail. The parent has just
        // started, so clear those old failures. Otherwise it would fail too.
        for nested in self.children.escalating(&key, self.placement_view.candidates()) {
            for record in self.cluster().given_up_records(nested) {
                self.write_shared_entry(&record, None);
            }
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
                // delta could fill its empty copy and bring back a member that has left.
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
            MembershipOutput::Outdated => self.handle_outdated(),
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
            MembershipOutput::Readmitted { member_id } if self.view.has_stopped(&member_id) => {
                self.drop_copy(&member_id);
            }
            MembershipOutput::Readmitted { .. } => (),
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
            LeaseOutput::Ungranted { number, fencing_token, is_outbid } => {
                self.with_supervisor(|own, context| {
                    own.handle_refused(context, number, fencing_token, is_outbid);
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
}
