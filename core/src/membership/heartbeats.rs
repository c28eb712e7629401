//! Sends and handles heartbeats, and determines the current incarnation of each node.

use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::mem;
use core::time::Duration;

use crate::api::Event;
use crate::crdt::Version;
use crate::membership::links::LinkReports;
use crate::membership::{
    IncarnationRecord, JUMP_MAX, JoinPhase, Liveness, Membership, MembershipOutput, SenderStatus,
};
use crate::types::limits::INCARNATIONS_MAX;
use crate::types::{Incarnation, MemberId, MemberKey, NodeId, Role, Time};
use crate::wire::entry::{MemberEntry, Presence};
use crate::wire::message::{Heartbeat, HeartbeatRow, Message, Welcome};

impl IncarnationRecord {
    /// Creates the record of an incarnation that has been silent for the duration `silence`.
    pub(super) fn new(member_id: MemberId, now: Time, silence: Duration, state: Liveness) -> Self {
        let heard = now.saturating_sub(silence);
        Self {
            member_id,
            counter: 0,
            direct_counter: 0,
            heard,
            session_since: None,
            since: if state == Liveness::Down { heard } else { now },
            silent_since: heard,
            closed: 0,
            state,
            role: Role::default(),
            entry: None,
            has_published: false,
            link_reports: None,
            is_unreachable: false,
            isolated: None,
        }
    }
}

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
        let Some(known) = self.nodes.get_mut(peer) else { return SenderStatus::Unverified };
        let Some(session) = &mut known.session else { return SenderStatus::Unverified };
        let session_since = session.since;
        session.heard = self.now;
        known.heard = Some(self.now);
        if let JoinPhase::Joining(joining) = &mut self.phase {
            joining.has_met_member |= 0 < incarnation.counter;
        }
        if !session.verified {
            return SenderStatus::Unverified;
        }
        if incarnation.counter == 0 {
            return SenderStatus::NotJoined;
        }
        let current =
            known.current.map(|key| (key, self.incarnations[&key].member_id.incarnation()));
        if self.policy.is_evicted_at_once(peer, incarnation) {
            self.refuse_excluded(peer, incarnation);
            return SenderStatus::Stale;
        }
        if let Some(&counter) = self.forgotten.get(peer)
            && incarnation.counter <= counter
        {
            self.refuse_incarnations(peer, counter);
            return SenderStatus::Stale;
        }
        let key = match current {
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
        self.raise_counter(key, heartbeat, Duration::ZERO);
        self.raise_direct_counter(key, heartbeat);
        let record = self.incarnations.get_mut(&key).expect("it was found or admitted");
        record.session_since = Some(session_since);
        // Forged reports from other peers can move the stored heartbeat counter more than
        // `JUMP_MAX` away from the real counter. `raise_counter` ignores decreases and jumps above
        // `JUMP_MAX`, so store `heartbeat` directly.
        if JUMP_MAX < record.counter.abs_diff(heartbeat) {
            record.counter = heartbeat;
        }
        if record.state == Liveness::Retired {
            // After a node has left, it keeps sending messages until the other members have copied
            // its journal.
            let has_left = record.entry.as_ref().is_some_and(|e| e.presence == Presence::Left);
            if has_left {
                return SenderStatus::Left(record.member_id.clone());
            }
            self.refuse_excluded(peer, incarnation);
            return SenderStatus::Stale;
        }
        SenderStatus::Member(record.member_id.clone())
    }

    /// Handles a heartbeat of the member `from`. The heartbeat has one row for each incarnation
    /// that the sender knows.
    pub(crate) fn handle_heartbeat(&mut self, from: &MemberId, heartbeat: &Heartbeat) {
        let now = self.now;
        for row in heartbeat.heartbeat_rows.iter().take(INCARNATIONS_MAX) {
            let age = Duration::from_millis(row.age_ms);
            if self.own == Some(row.member_id) {
                // The peer's copy of this node's heartbeat counter may be too high. The peer would
                // then ignore this node's heartbeats, so continue counting from the peer's value.
                if row.counter.saturating_sub(self.heartbeat) <= JUMP_MAX {
                    self.heartbeat = self.heartbeat.max(row.counter);
                }
            } else {
                self.handle_rival_heartbeat(row.member_id, row.counter, age);
                self.raise_counter(row.member_id, row.counter, age);
            }
            let Some(record) = self.incarnations.get_mut(&row.member_id) else { continue };
            // A member that was down is sending heartbeats again. This node marks the member as up
            // only after copying the member's journal up to the version `row.head`.
            if record.state == (Liveness::Returning { head: None }) && record.counter <= row.counter
            {
                record.state = Liveness::Returning { head: Some(row.head) };
                self.complete_return(row.member_id);
            }
        }
        if let Some(reporter) = self.record_mut(from).filter(|record| record.state.is_up()) {
            reporter.link_reports = Some(LinkReports::of(heartbeat, now));
        }
        self.update_isolated();
        self.check();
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
        let has_stopped = match member_id.incarnation().cmp(&self.latest(node)) {
            Ordering::Less => true,
            // For an unknown node, `latest` returns `Incarnation::NONE`. A faulty peer can report
            // that same value, so `Equal` does not prove that the node is known.
            Ordering::Equal => return self.current(node).is_some(),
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

    /// Returns whether a later incarnation of the same node is known.
    pub(crate) fn is_superseded(&self, member_id: &MemberId) -> bool {
        member_id.incarnation() < self.latest(member_id.node())
    }

    /// Handles the journal entry in which `member_id` describes itself. `member_id` may be this
    /// node.
    ///
    /// `entry` is `None` if this node cannot decode the entry, for example because a later version
    /// of Ordu wrote it. The last decoded entry of a member stays valid until this node can decode
    /// a new one.
    pub(crate) fn handle_member(&mut self, member_id: &MemberId, entry: Option<MemberEntry>) {
        let Some(record) = self.record_mut(member_id) else { return };
        record.has_published = true;
        let Some(entry) = entry else { return };
        if record.state == Liveness::Retired || record.entry.as_ref() == Some(&entry) {
            return;
        }
        let (address, presence) = (entry.address.clone(), entry.presence);
        (record.role, record.entry) = (entry.role, Some(entry));
        match presence {
            Presence::Bootstrapping | Presence::Active | Presence::Leaving => {
                self.learn_address(member_id.node(), &address);
                self.outputs.push_back(MembershipOutput::Changed);
            }
            // This node has left and is about to exit. Its own record must stay `Alive`.
            Presence::Left if self.own == Some(member_id.key()) => (),
            Presence::Left => {
                self.retire(member_id.key());
                let known = self.nodes.get_mut(member_id.node()).expect("its node is known");
                if let Some(address) = known.address.take() {
                    self.hang_up(address);
                }
            }
        }
        self.check();
    }

    /// Records that this node has copied the journal of `member_id` without gaps up to the version
    /// `head`. For this node's own journal, `head` is the version of the last write.
    pub(crate) fn handle_closed(&mut self, member_id: &MemberId, head: Version) {
        let Some(record) = self.record_mut(member_id) else { return };
        record.closed = record.closed.max(head);
        if matches!(record.state, Liveness::Returning { .. }) {
            self.complete_return(member_id.key());
        }
    }

    /// Records that a part of the journal of `member_id` has arrived. A returning member holds up
    /// placement for as long as its journal keeps arriving.
    pub(crate) fn handle_progress(&mut self, member_id: &MemberId) {
        let now = self.now;
        if let Some(record) = self.record_mut(member_id)
            && matches!(record.state, Liveness::Returning { .. })
        {
            record.since = now;
        }
    }

    pub(super) fn send_heartbeat(&mut self) {
        self.next_heartbeat = self.now + self.settings.heartbeat_interval;
        if !self.is_joined() {
            return;
        }
        self.heartbeat = self.heartbeat.saturating_add(1);
        self.last_heartbeat = self.now;
        let heartbeat = self.heartbeat_rows();
        let peers: Vec<NodeId> = self.peers().cloned().collect();
        peers.iter().for_each(|peer| self.send(peer, Message::Heartbeat(heartbeat.clone())));
    }

    /// Returns a heartbeat with one row for each incarnation that is alive, suspect or down. The
    /// first row is that of this node.
    ///
    /// A member in the state `Returning` (it was down and sends heartbeats again) has no row. This
    /// node's copy of that member's journal may be outdated, and a row would announce the copy's
    /// version. A receiver would catch up only to that version, and so mark the member as up too
    /// early.
    pub(super) fn heartbeat_rows(&self) -> Heartbeat {
        let in_ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let row = |&member_id: &MemberKey| {
            let record = &self.incarnations[&member_id];
            let (counter, age, silent) = if self.own == Some(member_id) {
                (self.heartbeat, Duration::ZERO, Duration::ZERO)
            } else {
                (record.counter, self.now.since(record.heard), self.silent(record))
            };
            let (age_ms, silent_ms) = (in_ms(age), in_ms(silent));
            let (head, link) = (record.closed, self.link(record));
            let has_row = record.state.is_up() || record.state == Liveness::Down;
            has_row.then_some(HeartbeatRow { member_id, counter, age_ms, head, link, silent_ms })
        };
        let others = self.incarnations.keys().filter(|key| self.own != Some(**key));
        Heartbeat { heartbeat_rows: self.own.iter().chain(others).filter_map(row).collect() }
    }

    /// Raises the heartbeat counter of an incarnation to `counter`. `age` is the age of that
    /// heartbeat. The counter stays unchanged if the increase exceeds `JUMP_MAX`.
    fn raise_counter(&mut self, key: MemberKey, counter: u64, age: Duration) {
        let now = self.now;
        let Some(record) = self.incarnations.get_mut(&key) else { return };
        let is_impossible = JUMP_MAX < counter.saturating_sub(record.counter);
        if record.state == Liveness::Retired || is_impossible || counter <= record.counter {
            return;
        }
        record.counter = counter;
        record.heard = record.heard.max(now.saturating_sub(age));
        record.silent_since = record.silent_since.max(record.heard);
        record.isolated = record.isolated.map(|since| since.max(record.heard));
        self.revive(key);
    }

    /// Handles a direct heartbeat counter: one that the incarnation `key` itself has sent to this
    /// node.
    ///
    /// Peers also relay counters. A faulty peer can relay a counter that is too high, and real
    /// heartbeats would then seem outdated. This method therefore compares only direct counters.
    /// Each increase restarts the failure timeout of an incarnation that is up.
    fn raise_direct_counter(&mut self, key: MemberKey, counter: u64) {
        let record = self.incarnations.get_mut(&key).expect("the caller found the incarnation");
        if record.direct_counter < counter {
            record.direct_counter = counter;
            if record.state.is_up() {
                record.silent_since = self.now;
                self.revive(key);
            }
        }
    }

    /// Updates the state of a suspect or down incarnation after a new heartbeat.
    fn revive(&mut self, key: MemberKey) {
        let (now, suspect_after, down_after) = (self.now, self.suspect_after(), self.down_after());
        let record = self.incarnations.get_mut(&key).expect("the caller found the incarnation");
        let silent = now.since(record.silent_since);
        let (member_id, silent_since) = (record.member_id.clone(), record.silent_since);
        if record.state == Liveness::Suspect && silent < suspect_after {
            record.state = Liveness::Alive;
            self.next_check = self.next_check.min(silent_since + suspect_after);
            self.outputs.push_back(MembershipOutput::Changed);
            self.report(Event::MemberUp { member_id });
        } else if record.state == Liveness::Down && silent < down_after {
            record.state = Liveness::Returning { head: None };
            (record.since, record.isolated) = (now, None);
            self.outputs.push_back(MembershipOutput::Changed);
            self.next_check = self.next_check.min(silent_since + down_after);
        }
        assert!(self.incarnations[&key].heard <= now, "a heartbeat was heard in the future");
    }

    /// Marks a `Returning` incarnation as `Alive` if this node has its journal up to the version
    /// that a heartbeat reported.
    fn complete_return(&mut self, key: MemberKey) {
        let suspect_after = self.suspect_after();
        let record = self.incarnations.get_mut(&key).expect("the caller found the incarnation");
        let Liveness::Returning { head: Some(head) } = record.state else { return };
        if record.closed < head {
            return;
        }
        record.state = Liveness::Alive;
        self.next_check = self.next_check.min(record.silent_since + suspect_after);
        let member_id = record.member_id.clone();
        self.show(member_id);
    }

    fn show(&mut self, member_id: MemberId) {
        self.outputs.push_back(MembershipOutput::Up { member_id: member_id.clone() });
        self.report(Event::MemberUp { member_id });
    }

    /// Makes `member_id` the current incarnation of its node, and removes the previous one.
    fn admit(&mut self, member_id: &MemberId, silence: Duration) -> Result<(), &'static str> {
        let (node, key) = (member_id.node(), member_id.key());
        let latest = self.latest(node);
        assert!(latest < member_id.incarnation(), "only a later incarnation is admitted");
        if member_id.incarnation().counter.saturating_sub(latest.counter) > JUMP_MAX {
            return Err("its incarnation counter jumps too far");
        }
        if self.incarnations.contains_key(&key) {
            return Err("another member has the same short id");
        }
        if !self.nodes.contains_key(node) && !self.free_node_slot(silence, false) {
            return Err("the cluster has the maximum number of members");
        }

        let known = self.nodes.get_or_default(node.clone());
        let before = known.current.replace(key);
        known.since = self.now;
        self.forgotten.remove(node);
        let is_down = silence >= self.settings.failure_timeout;
        let state = if is_down { Liveness::Down } else { Liveness::Alive };
        let record = IncarnationRecord::new(member_id.clone(), self.now, silence, state);
        let suspected_at = record.silent_since + self.suspect_after();
        self.incarnations.insert(key, record);
        if let Some(before) = before {
            let older = &self.incarnations[&before];
            if older.state.is_up() {
                // The older incarnation of `node` may still run alongside the new one. This node's
                // next `Hello` message tells the older incarnation to stop.
                let known = self.nodes.get_mut(node).expect("the node was just inserted");
                known.superseded = Some((older.member_id.incarnation(), older.since));
                let until = self.now + self.succession_grace();
                self.takeover_after = self.takeover_after.max(until);
            }
            self.retire(before);
            self.incarnations.remove(&before);
        }
        if is_down {
            self.hide(member_id.clone(), silence);
        } else {
            self.next_check = self.next_check.min(suspected_at);
            self.show(member_id.clone());
        }
        // Operators may have evicted the new incarnation.
        self.apply_policy();
        self.check();
        Ok(())
    }

    /// Marks an incarnation as permanently gone, because it has stopped or must stop.
    pub(super) fn retire(&mut self, key: MemberKey) {
        let record = self.incarnations.get_mut(&key).expect("only a known incarnation is retired");
        if record.state == Liveness::Retired {
            return;
        }
        (record.state, record.is_unreachable) = (Liveness::Retired, false);
        record.link_reports = None;
        let member_id = record.member_id.clone();
        self.outputs.push_back(MembershipOutput::Retired { member_id: member_id.clone() });
        self.report(Event::MemberRetired { member_id });
        self.update_isolated();
    }

    fn record_mut(&mut self, member_id: &MemberId) -> Option<&mut IncarnationRecord> {
        self.incarnations.get_mut(&member_id.key()).filter(|record| record.member_id == *member_id)
    }

    /// Tells `peer` that this node refuses its incarnations up to `counter`. `peer` must then take
    /// a higher incarnation.
    pub(super) fn refuse_incarnations(&mut self, peer: &NodeId, counter: u64) {
        let counter = counter.saturating_add(1);
        self.send_refusal(peer, Message::Welcome(Welcome { counter, ..Welcome::default() }));
    }

    /// Sends the refusal `message` to `peer`, at most once per heartbeat interval.
    pub(super) fn send_refusal(&mut self, peer: &NodeId, message: Message) {
        let (now, interval) = (self.now, self.settings.heartbeat_interval);
        if let Some(session) = self.session_mut(peer)
            && session.denied.is_none_or(|denied| interval <= now.since(denied))
        {
            session.denied = Some(now);
            self.send(peer, message);
        }
    }

    /// Tells the user that this node has refused a message from `peer`. Reports only the first
    /// refusal in each session.
    pub(super) fn report_refusal(&mut self, peer: &NodeId, reason: &str) {
        if let Some(session) = self.session_mut(peer)
            && !mem::replace(&mut session.refusal_reported, true)
        {
            let (peer, reason) = (peer.clone(), String::from(reason));
            self.report(Event::Refused { peer, reason });
        }
    }
}
