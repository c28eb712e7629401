//! Sends and handles heartbeats, and determines the current incarnation of each node.
//!
//! In clusters of more than 11 nodes, the full table of counters goes to the peers in round-robin
//! order. A node that is missing a member's heartbeats, or an acknowledgement, requests the
//! corresponding row from its peers.

use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::time::Duration;

use crate::api::{Event, ExitReason};
use crate::crdt::Version;
use crate::membership::{
    Familiarity, JUMP_MAX, JoinPhase, Membership, MembershipOutput, SenderStatus,
};
use crate::types::limits::INCARNATIONS_MAX;
use crate::types::{Incarnation, MemberId, MemberKey, NodeId, PeerTimeout, Set};
use crate::wire::entry::{MemberEntry, MemberPhase};
use crate::wire::message::{DigestRow, Heartbeat, HeartbeatRow, Message, Welcome};

/// The minimum number of peers that a node asks, per heartbeat, about a member that is silent.
const WITNESSES_MIN: usize = 3;

impl Membership {
    /// Handles the sender's incarnation and heartbeat counter in an envelope from `peer`. The
    /// result tells which of the sender's messages to accept.
    ///
    /// When the first envelope of a new incarnation arrives, that incarnation permanently replaces
    /// the peer's previous incarnation.
    pub(crate) fn handle_sender(
        &mut self,
        peer: &NodeId,
        incarnation: Incarnation,
        heartbeat: u64,
    ) -> SenderStatus {
        let Some(session) = self.peers.hear(self.now, peer) else {
            return SenderStatus::Unverified;
        };
        let session_since = session.since();
        if let JoinPhase::Joining(joining) = &mut self.phase {
            joining.handle_sender(incarnation);
        }
        if !session.is_verified() {
            return SenderStatus::Unverified;
        }
        if incarnation.counter == 0 {
            return SenderStatus::NotJoined;
        }
        if self.policy.is_evicted_at_once(peer, incarnation) {
            self.refuse_excluded(peer, incarnation);
            return SenderStatus::Stale;
        }
        // Only a member gets the time to hand over its children. An evicted incarnation that is not
        // one was probably removed before this node started.
        if self.policy.evicted(peer) == Some(incarnation)
            && self.members.latest(peer) != incarnation
        {
            // The refusal stops the peer at once, so wait until this node knows all members.
            if self.members.own().is_some_and(|own| self.members.is_ready(own)) {
                self.refuse_excluded(peer, incarnation);
            }
            return SenderStatus::Stale;
        }
        if let Some(counter) = self.members.forgotten(peer)
            && incarnation.counter <= counter
        {
            self.refuse_incarnations(peer, counter);
            return SenderStatus::Stale;
        }
        let key =
            match self.members.current(peer).map(|member| (member.key(), member.incarnation())) {
                Some((_, latest)) if incarnation < latest => return SenderStatus::Stale,
                Some((key, latest)) if incarnation == latest => key,
                Some(_) | None => {
                    let member_id = MemberId::new(peer.clone(), incarnation);
                    if let Err(reason) = self.admit(&member_id, Duration::ZERO) {
                        self.report_refusal(peer, reason);
                        return SenderStatus::Stale;
                    }
                    member_id.key()
                }
            };
        let timeouts = &mut self.timeouts;
        let outputs = &mut self.outputs;
        let status =
            self.members.handle_frame(self.now, (key, heartbeat), session_since, timeouts, outputs);
        if status == SenderStatus::Stale {
            self.refuse_excluded(peer, incarnation);
        }
        status
    }

    pub(crate) fn handle_heartbeat(&mut self, from: &MemberId, heartbeat: &Heartbeat) {
        self.handle_rows(&heartbeat.rows);
        self.members.set_link_reports(self.now, from, heartbeat);
        self.update_isolated();
        self.report_retired(from.node(), &heartbeat.rows);
        self.members.check();
    }

    /// Tells `peer` which of the silent members in its `rows` are retired.
    ///
    /// Members normally learn that from a journal. But the others delete that journal without
    /// waiting for a node that has only just joined, and a member list can be lifted before it has
    /// reached everyone. The peer would then count a member that no longer exists, and show its
    /// children, until it forgets that member.
    fn report_retired(&mut self, peer: &NodeId, rows: &[HeartbeatRow]) {
        let down = rows.iter().filter(|row| self.means_down(row.age_ms));
        let retired = down.map(|row| row.member_id).filter(|key| self.members.has_retired(*key));
        self.send_retired(peer, retired.collect());
    }

    /// Tells `peer` which of the silent members in the `rows` of its digest were replaced by an
    /// incarnation that has retired since.
    ///
    /// A delayed frame can introduce such a member to a node that has just restarted. No journal of
    /// the later incarnation may be left to correct that. Heartbeats don't reveal the mistake,
    /// because their rows have only keys, and this node has no record with that key.
    pub(crate) fn report_replaced(&mut self, peer: &NodeId, rows: &[DigestRow]) {
        let down = rows.iter().filter(|row| self.means_down(row.silence_ms));
        let replaced = down.map(|row| &row.member_id).filter(|member_id| {
            self.members.is_retired(member_id.node()) && self.members.is_superseded(member_id)
        });
        self.send_retired(peer, replaced.map(MemberId::key).collect());
    }

    /// Returns whether a peer considers a member down of which it has not heard for `silence_ms`.
    fn means_down(&self, silence_ms: u64) -> bool {
        self.settings.failure_timeout <= Duration::from_millis(silence_ms)
    }

    fn send_retired(&mut self, peer: &NodeId, mut keys: Vec<MemberKey>) {
        keys.truncate(INCARNATIONS_MAX);
        if !keys.is_empty() {
            self.send(peer, Message::Retired(keys));
        }
    }

    /// Handles a [`Message::Retired`]. A member that this node still hears must leave by itself, so
    /// that it hands over its children.
    pub(crate) fn handle_retired(&mut self, keys: &[MemberKey]) {
        for key in keys.iter().take(INCARNATIONS_MAX) {
            if self.members.is_down(*key) {
                self.retire(*key);
            }
        }
    }

    /// Asks `peer` for its rows about the members `keys`, unless its heartbeats have all rows.
    pub(crate) fn request_rows(&mut self, peer: &NodeId, keys: &[MemberKey]) {
        if !keys.is_empty() && self.members.omits_rows(peer) {
            self.send(peer, Message::RowRequest(keys.to_vec()));
        }
    }

    /// Answers a [`Message::RowRequest`] of `peer`.
    pub(crate) fn handle_row_request(&mut self, peer: &NodeId, keys: &[MemberKey]) {
        let keys: Set<&MemberKey> = keys.iter().take(INCARNATIONS_MAX).collect();
        let row = |key: &MemberKey| self.members.row(self.now, *key, self.heartbeat, &self.peers);
        let rows = keys.into_iter().filter_map(row).collect();
        self.send(peer, Message::Rows(rows));
    }

    /// Handles the rows of a heartbeat, or those that this node has asked for.
    pub(crate) fn handle_rows(&mut self, rows: &[HeartbeatRow]) {
        let now = self.now;
        let own = self.members.own().map(MemberId::key);
        for row in rows.iter().take(INCARNATIONS_MAX) {
            if own == Some(row.member_id) {
                // The peer's copy of this node's heartbeat counter may be too high. The peer would
                // then ignore this node's heartbeats, so continue counting from the peer's value.
                if row.counter.saturating_sub(self.heartbeat) <= JUMP_MAX {
                    self.heartbeat = self.heartbeat.max(row.counter);
                }
            } else {
                if let Some(rival) = self.rivals.handle_row(now, row, &self.settings) {
                    self.stop_superseded(rival);
                }
                self.members.handle_row(now, row, &mut self.timeouts, &mut self.outputs);
            }
        }
    }

    /// Handles another member's report that the incarnation `member_id` exists. `silence` is the
    /// time since the last heartbeat of `member_id`. Returns whether to keep the journal of
    /// `member_id`.
    ///
    /// This node refuses an unknown incarnation if `silence` is at least half of `forget_after`.
    /// Other members may already have forgotten that incarnation, and this node must not
    /// reintroduce it.
    pub(crate) fn handle_known_incarnation(
        &mut self,
        member_id: &MemberId,
        silence: Duration,
    ) -> bool {
        let node = member_id.node();
        let is_fresh = silence < self.settings.forget_after / 2;
        let has_stopped = match member_id.incarnation().cmp(&self.members.latest(node)) {
            Ordering::Less => true,
            // For an unknown node, `latest` returns `Incarnation::NONE`. A faulty peer can report
            // that same value, so `Equal` does not prove that the node is known.
            Ordering::Equal => return self.members.current(node).is_some(),
            Ordering::Greater if *node == self.settings.id => self.handle_rival(member_id, silence),
            Ordering::Greater => return is_fresh && self.admit(member_id, silence).is_ok(),
        };
        // A stopped incarnation's journal can contain entries that must outlive it, such as child
        // specifications. Keep the journal until other members have copied these entries into their
        // own journals.
        let is_kept = has_stopped && is_fresh;
        if is_kept {
            self.outputs.push_back(MembershipOutput::Retired { member_id: member_id.clone() });
        }
        is_kept
    }

    /// Handles the journal entry in which `member_id` describes itself. `member_id` may be this
    /// node.
    ///
    /// `entry` is `None` if this node cannot decode the entry, for example because a later version
    /// of Ordu wrote it. The last decoded entry of a member stays valid until this node can decode
    /// a new one.
    pub(crate) fn handle_member(&mut self, member_id: &MemberId, entry: Option<MemberEntry>) {
        let Some((address, presence)) = self.members.set_entry(member_id, entry) else { return };
        match presence {
            MemberPhase::Bootstrapping | MemberPhase::Active | MemberPhase::Leaving => {
                self.learn_address(member_id.node(), &address);
                self.outputs.push_back(MembershipOutput::Changed);
            }
            // This node has left and is about to exit. Its own record must stay `Alive`.
            MemberPhase::Left if self.members.own() == Some(member_id) => (),
            MemberPhase::Left => {
                self.retire(member_id.key());
                self.peers.forget_address(member_id.node(), &mut self.outputs);
            }
        }
        self.members.check();
    }

    pub(crate) fn handle_closed(&mut self, member_id: &MemberId, head: Version) {
        self.members.handle_closed(member_id, head, &mut self.timeouts, &mut self.outputs);
    }

    pub(crate) fn handle_progress(&mut self, member_id: &MemberId) {
        self.members.handle_progress(self.now, member_id);
    }

    pub(super) fn send_heartbeat(&mut self) {
        self.next_heartbeat = self.now + self.settings.heartbeat_interval;
        if !self.is_joined() {
            return;
        }
        self.heartbeat = self.heartbeat.saturating_add(1);
        self.last_heartbeat = self.now;
        let peers: Vec<NodeId> = self.peers().cloned().collect();
        let table = self.table_heartbeat();
        let period = (peers.len() * table.rows.len()).div_ceil(self.settings.heartbeat_rows);
        let short = (1 < period).then(|| self.members.shorten(self.now, &table, &self.timeouts));
        for (index, peer) in peers.iter().enumerate() {
            let heartbeat = short.as_ref().filter(|_| !self.has_turn(index, period));
            self.send(peer, Message::Heartbeat(heartbeat.unwrap_or(&table).clone()));
        }
        self.ask_for_missed(peers);
    }

    pub(super) fn table_heartbeat(&self) -> Heartbeat {
        self.members.table_heartbeat(self.now, self.heartbeat, &self.peers)
    }

    /// Asks peers for their rows about the members that this node has not heard from recently, and
    /// about any rival (a higher incarnation of this node).
    fn ask_for_missed(&mut self, mut peers: Vec<NodeId>) {
        // Allow a heartbeat to be a quarter of an interval late. The peers' answer still arrives
        // within three intervals.
        let timeout = self.settings.heartbeat_interval.saturating_mul(5) / 4;
        let timeout = self.peer_clock().length(PeerTimeout::Message(timeout));
        let is_heard = |node: &NodeId| {
            *node == self.settings.id
                || self.peers.is_open(node) && self.peers.silence(self.now, node) < timeout
        };
        let mut urgent = Vec::from_iter(self.rivals.key());
        let mut down = Vec::new();
        for member in self.members.not_forgotten().filter(|member| !is_heard(member.node())) {
            let is_down =
                matches!(self.members.familiarity(member.node()), Some((Familiarity::Down, _)));
            if is_down { &mut down } else { &mut urgent }.push(member.key());
        }
        if urgent.is_empty() && down.is_empty() {
            return;
        }
        peers.retain(is_heard);
        // Asking every peer about every silent member would be too much traffic. If only a few
        // members are silent but still up, ask all peers about them. If there are many, and for
        // members that are already down, ask a rotating subset of the peers.
        let longest = peers.len() / WITNESSES_MIN;
        let period = (peers.len() * urgent.len()).div_ceil(self.settings.heartbeat_rows);
        for (index, peer) in peers.iter().enumerate() {
            for (keys, period) in [(&urgent, period.min(longest)), (&down, longest)] {
                if self.has_turn(index, period) {
                    self.request_rows(peer, keys);
                }
            }
        }
    }

    /// Returns whether the round-robin selects the peer at `index` for the current heartbeat. Each
    /// peer is selected once every `period` heartbeats, with an offset that varies between nodes.
    fn has_turn(&self, index: usize, period: usize) -> bool {
        let first = self.members.own().map_or(0, |own| own.key().0);
        let turn = first.wrapping_add(self.heartbeat).wrapping_add(index as u64);
        turn.is_multiple_of(period.max(1) as u64)
    }

    /// Handles a peer's report that a higher incarnation of this node exists. `member_id` is that
    /// incarnation, and `silence` is the time since its last heartbeat. Returns whether to treat
    /// `member_id` as stopped. Only a joining node does so. That node then takes an even higher
    /// incarnation, which replaces `member_id`.
    fn handle_rival(&mut self, member_id: &MemberId, silence: Duration) -> bool {
        let theirs = member_id.incarnation();
        if theirs.counter > self.members.incarnation().counter.saturating_add(JUMP_MAX) {
            return false;
        }
        if let JoinPhase::Joining(joining) = &mut self.phase {
            joining.raise_counter(theirs.counter);
            return true;
        }
        if self.outdated_by.is_some_and(|highest| theirs.counter <= highest) {
            return false;
        }
        let left = self.settings.failure_timeout.saturating_sub(silence);
        let began = self.members.up_since(&self.settings.id).unwrap_or(self.now);
        self.rivals.watch(self.now, member_id, left, began);
        false
    }

    pub(super) fn stop_superseded(&mut self, by: Incarnation) {
        if self.is_joined() {
            assert!(
                self.members.incarnation() < by,
                "only a later incarnation supersedes this one"
            );
            self.exit_with(ExitReason::Superseded { by });
        }
    }

    /// Makes `member_id` the current incarnation of its node, and removes the previous one.
    fn admit(&mut self, member_id: &MemberId, silence: Duration) -> Result<(), &'static str> {
        self.members.check_admission(member_id)?;
        if !self.make_room(member_id.node(), silence, false) {
            return Err("the cluster has the maximum number of members");
        }
        self.peers.touch(self.now, member_id.node());
        let timeouts = &mut self.timeouts;
        let outputs = &mut self.outputs;
        if self.members.admit(self.now, member_id, silence, &self.settings, timeouts, outputs) {
            self.update_isolated();
        }
        // Operators may have evicted the new incarnation.
        self.apply_policy();
        self.members.check();
        Ok(())
    }

    /// Refuses a message from an `incarnation` of `peer` that was removed from the cluster. Tells
    /// `peer` the reason.
    ///
    /// Since the removal, an operator may have revoked the eviction or put `peer` back on the
    /// member list. `peer` must then take a new incarnation, because a removed incarnation can
    /// never rejoin.
    fn refuse_excluded(&mut self, peer: &NodeId, incarnation: Incarnation) {
        match self.policy.exclusion(peer, incarnation) {
            Some(excluded) => self.send_refusal(peer, Message::Excluded(excluded)),
            None => self.refuse_incarnations(peer, incarnation.counter),
        }
    }

    /// Tells `peer` that this node refuses its incarnations up to `counter`. `peer` must then take
    /// a higher incarnation.
    fn refuse_incarnations(&mut self, peer: &NodeId, counter: u64) {
        let counter = counter.saturating_add(1);
        self.send_refusal(peer, Message::Welcome(Welcome { counter, ..Welcome::default() }));
    }

    /// Sends the refusal `message` to `peer`, at most once per heartbeat interval.
    fn send_refusal(&mut self, peer: &NodeId, message: Message) {
        let now = self.now;
        let interval = self.settings.heartbeat_interval;
        if let Some(session) = self.peers.session_mut(peer)
            && session.may_send_refusal(now, interval)
        {
            self.send(peer, message);
        }
    }

    /// Tells the user that this node has refused a message from `peer`. Reports only the first
    /// refusal in each session.
    pub(super) fn report_refusal(&mut self, peer: &NodeId, reason: &str) {
        if let Some(session) = self.peers.session_mut(peer)
            && session.may_report_refusal()
        {
            let peer = peer.clone();
            let reason = String::from(reason);
            self.report(Event::Refused { peer, reason });
        }
    }
}
