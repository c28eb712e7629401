//! The life cycle of this node as a member: it begins an incarnation, bootstraps, announces its
//! status to the others, leaves, and exits.

use alloc::vec::Vec;
use core::mem;

use crate::api::{Event, ExitReason, Output, Reply, RequestError};
use crate::effect::Effect;
use crate::node::Node;
use crate::node::answers::Answers;
use crate::node::cluster::cluster;
use crate::node::modes::disagreement;
use crate::node::readiness::Readiness;
use crate::node::waits::Wait;
use crate::supervisor::{Runs, Supervisor};
use crate::types::MemberId;
use crate::types::limits::METADATA_ENTRIES_MAX;
use crate::wire::entry::{Entry as _, Key, MemberPhase, SharedKey};

impl Node {
    /// Opens the empty journal of a new incarnation, and ends the previous incarnation if any.
    pub(super) fn handle_joined(&mut self, member_id: MemberId) {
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
    pub(super) fn begin(&mut self, member_id: MemberId) {
        let before = self.me.clone();
        if let Some(before) = &before {
            self.carry_over(before, &member_id);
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
        self.cleanup.handle_new_journal();
        self.begin_range_log();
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

    /// Drops all journals but that of `me`, when a client starts over. They would bring back
    /// members that have left. The client copies again what members still hold.
    fn drop_copies(&mut self, me: &MemberId) {
        let others = self.replication.writers().filter(|writer| *writer != me);
        Vec::from_iter(others.cloned()).iter().for_each(|writer| self.drop_copy(writer));
    }

    pub(super) fn drop_copy(&mut self, writer: &MemberId) {
        self.adoption.remove(writer);
        self.view.handle_deleted_journal(writer);
        self.replication.remove(writer);
    }

    /// Completes the current bootstrap phase if this node has copied the state of the other
    /// members.
    ///
    /// In the first phase, the node copies the state of the other members and announces that it can
    /// run children. Until the announcement arrives, the others may start children that now belong
    /// on this node. In the second phase, the node therefore copies the state again, so that it
    /// starts no duplicates.
    pub(super) fn check_bootstrap(&mut self) {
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
            self.readiness.copy_again(self.now);
            self.write_member(MemberPhase::Active);
        }
        if !nodes.is_empty() {
            self.outputs.push_back(Output::Event(Event::StateMissing { nodes }));
        }
        self.outputs.push_back(Output::Event(Event::Ready { member_id }));
        self.add_configured_value();
    }

    /// Writes the next metadata value or the member list from the configuration, once the node is
    /// ready. Returns `false` if none is left. Skips values that the cluster already has, and those
    /// of a registry with the maximum number of keys.
    ///
    /// A value gets one of the lowest timestamps, so that any other write takes precedence.
    /// Metadata that was deleted gets the current timestamp, so that it supersedes the tombstone.
    pub(super) fn add_configured_value(&mut self) -> bool {
        let Some(me) = self.me.as_ref().filter(|_| self.readiness.is_ready()) else { return false };
        let entries = &mut self.shared_entries;
        while let Some(((scope, name), value)) = self.config.metadata.pop_first() {
            let key = SharedKey::Meta(scope, name);
            if !entries.has_value(&key) && entries.count(scope) < METADATA_ENTRIES_MAX {
                if entries.is_known(&key) {
                    entries.write(me, self.clock.stamp(), &key, Some(value), &mut self.effects);
                } else {
                    entries.write_configured(me, &key, value, &mut self.effects);
                }
                return true;
            }
        }
        let listed = self.config.members.take().filter(|_| !entries.is_known(&SharedKey::Members));
        let Some(nodes) = listed else { return false };
        entries.write_configured(me, &SharedKey::Members, nodes.encode(), &mut self.effects);
        true
    }

    pub(super) fn leave_with_reason(&mut self, reason: ExitReason) {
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

    /// Lets the children move to the members that have heard of the leave.
    pub(super) fn check_awareness(&mut self) {
        let Some(me) = &self.me else { return };
        let cluster = cluster!(self);
        let unaware = self.departure.unaware(&cluster);
        if let Some(version) = cluster.version_of(me, &Key::Member).filter(|_| !unaware.is_empty())
        {
            self.replication.request_acks(me, version);
        }
        self.supervisor.set_unaware(unaware);
    }

    pub(super) fn check_leave(&mut self) {
        if self.departure.finish_handover(&cluster!(self), &self.leasing, &self.requests) {
            // This node may be the last one that knows of an end.
            self.write_ranges();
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
        let losers =
            self.registry.unsupervised().filter(|it| self.conflicts.has_unmerged_state(*it));
        Vec::from_iter(losers).into_iter().for_each(|number| self.report_interrupted(number));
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
        // Peers store nothing after the entry that says `Left`, so they could never acknowledge a
        // new version of it.
        let presence = self.announcement.presence();
        if self.announcement.update(is_full, can_lease) && presence != MemberPhase::Left {
            self.write_member(presence);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::node::tests::{bootstrap_node, member, peers};

    /// The client admits the same incarnation again if the members still count it.
    #[test]
    fn client_that_starts_over_forgets_which_members_have_stopped() {
        let mut node = bootstrap_node();
        let me = node.me.clone().unwrap();
        let peer = member(1, 1);
        peers::join(&mut node, &peer);
        node.retire(&peer);
        assert!(node.view.has_stopped(&peer));
        node.drop_copies(&me);
        assert!(!node.view.has_stopped(&peer));
    }
}
