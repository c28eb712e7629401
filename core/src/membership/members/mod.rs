//! The table of members: the latest incarnation of each node, and whether it is up.
//!
//! ```text
//!   Alive ──(silent)──▶ Suspect ──(silent)──▶ Down ──(heartbeat)──▶ Returning
//!     ▲ ▲                  │                                            │
//!     │ └───(heartbeat)────┘                                            │
//!     └────────────────────(its journal has arrived)────────────────────┘
//! ```
//!
//! An incarnation in any state becomes `Retired` when it has left, or is evicted or replaced.

mod links;
mod view;

use alloc::vec::Vec;
use core::time::Duration;

use crate::api::Event;
use crate::crdt::Version;
use crate::membership::members::links::LinkReports;
use crate::membership::timeouts::Timeouts;
use crate::membership::{JUMP_MAX, MembershipOutput, MembershipSettings, Outputs, SenderStatus};
use crate::resolution::Side;
use crate::types::limits::MEMBERS_MAX;
use crate::types::{Address, Incarnation, Map, MemberId, MemberKey, NodeId, Role, Time};
use crate::wire::entry::{MemberEntry, MemberPhase};
use crate::wire::message::{Heartbeat, HeartbeatRow};

/// Invariants: `incarnations` contains the incarnations in `current`, and no others. If this node
/// has joined, its incarnation (`own`) is among them, and is alive.
#[derive(Clone, Debug, Default)]
pub(crate) struct Members {
    own: Option<MemberKey>,
    /// The latest known incarnation of each node.
    current: Map<NodeId, MemberKey>,
    incarnations: Map<MemberKey, IncarnationRecord>,
    /// The last incarnation counter of each forgotten node. This node has removed these nodes from
    /// its membership table, usually because they were down. A forgotten node must use a higher
    /// counter to connect as a member again.
    forgotten: Map<NodeId, u64>,
    /// The members that this node has forgotten while it had no majority. They may be the real
    /// cluster, so each counts for the [`Side`] of this node while its flag is set.
    missed: Map<NodeId, (MemberKey, bool)>,
}

/// What this node knows about one incarnation of a node.
#[derive(Clone, Debug)]
struct IncarnationRecord {
    member_id: MemberId,
    /// The highest heartbeat counter that this node has received for the incarnation, directly or
    /// through other members.
    counter: u64,
    /// The highest heartbeat counter that this node has received directly from the incarnation.
    direct_counter: u64,
    /// The time at which the heartbeat counter last rose. A member that relays a counter also
    /// reports how old the counter is. This node subtracts that age from the arrival time.
    heard: Time,
    /// The start time of the session that delivered the incarnation's last frame to this node.
    /// `None` if no frame has arrived directly.
    session_since: Option<Time>,
    /// The time at which this node last marked the incarnation as `Down` or `Returning`. A new
    /// record starts with the current time, or with the time of the last heartbeat if the
    /// incarnation is already down. While the incarnation is `Returning`, each part of its journal
    /// that arrives renews the time.
    since: Time,
    /// The time from which failure detection measures the incarnation's silence. This is the time
    /// at which `counter` or `direct_counter` last increased. If this node is paused afterwards,
    /// the time moves forward by the length of the pause.
    silent_since: Time,
    /// The version up to which this node has copied the incarnation's journal without gaps.
    closed: Version,
    state: Liveness,
    /// The role that the incarnation has published in its journal. This is the default role until
    /// `entry` arrives.
    role: Role,
    /// The incarnation's description of itself, from its journal. An undecodable update is ignored.
    entry: Option<MemberEntry>,
    /// Whether this node has received the incarnation's `MemberEntry`. An undecodable entry also
    /// counts.
    has_published: bool,
    /// The state of the incarnation's direct links to other members, as reported in its
    /// heartbeats. Empty if the incarnation is not up.
    link_reports: LinkReports,
    /// Whether the incarnation counts as up, but refused this node's last connection attempt.
    is_unreachable: bool,
    /// The time at which the incarnation became isolated. An isolated incarnation refuses
    /// connections from this node, and has no session with any other member. An incarnation that is
    /// both isolated and down counts as stopped.
    isolated: Option<Time>,
    /// The last incarnation of the node that was replaced while it was still up, and an upper bound
    /// on its start time.
    superseded: Option<(Incarnation, Time)>,
}

/// The state of an incarnation, as seen by this node.
///
/// A `Returning` incarnation was marked as down, but now sends heartbeats again. This node ignores
/// that incarnation's entries until the local copy of its journal reaches the version `head`.
/// `head` is `None` until a heartbeat reports the latest version of the journal.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Liveness {
    Alive,
    Suspect,
    Down,
    Returning { head: Option<Version> },
    Retired,
}

impl Liveness {
    /// Returns whether the incarnation is up. Name and group lookups ignore the journal of an
    /// incarnation that is not up.
    fn is_up(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }
}

impl Members {
    /// Makes `member_id` the incarnation of this node.
    pub(super) fn set_own(&mut self, now: Time, member_id: &MemberId, role: Role) {
        if let Some(before) = self.own.take().and_then(|own| self.incarnations.remove(&own)) {
            assert!(before.member_id < *member_id, "incarnations only increase");
        }
        let key = member_id.key();
        self.current.insert(member_id.node().clone(), key);
        let record =
            IncarnationRecord::new(member_id.clone(), now, Duration::ZERO, Liveness::Alive);
        self.incarnations.insert(key, IncarnationRecord { role, ..record });
        self.own = Some(key);
    }

    /// Checks that the later incarnation `member_id` can become a member, and returns why if not.
    pub(super) fn check_admission(&self, member_id: &MemberId) -> Result<(), &'static str> {
        let node = member_id.node();
        let key = member_id.key();
        let latest = self.latest(node);
        assert!(latest < member_id.incarnation(), "only a later incarnation is admitted");
        if member_id.incarnation().counter.saturating_sub(latest.counter) > JUMP_MAX {
            return Err("its incarnation counter jumps too far");
        }
        if self.incarnations.contains_key(&key) {
            return Err("another member has the same short id");
        }
        Ok(())
    }

    /// Makes `member_id` the current incarnation of its node, and retires the previous one. Returns
    /// whether it has retired one.
    pub(super) fn admit(
        &mut self,
        now: Time,
        member_id: &MemberId,
        silence: Duration,
        settings: &MembershipSettings,
        timeouts: &mut Timeouts,
        outputs: &mut Outputs,
    ) -> bool {
        let node = member_id.node();
        let key = member_id.key();
        self.forgotten.remove(node);
        if self.missed.remove(node).is_some_and(|(missed, _)| missed == key) {
            outputs.push_back(MembershipOutput::Readmitted { member_id: member_id.clone() });
        }
        let is_down = silence >= settings.failure_timeout;
        let state = if is_down { Liveness::Down } else { Liveness::Alive };
        let mut record = IncarnationRecord::new(member_id.clone(), now, silence, state);
        let mut has_retired = false;
        if let Some(before) = self.current.insert(node.clone(), key) {
            let older = &self.incarnations[&before];
            record.superseded = older.superseded;
            if older.state.is_up() {
                // The older incarnation of `node` may still run alongside the new one. This node's
                // next `Hello` message tells the older incarnation to stop.
                record.superseded = Some((older.member_id.incarnation(), older.since));
                timeouts.delay_takeovers(now + settings.succession_grace());
            }
            has_retired = self.retire(before, outputs);
            self.incarnations.remove(&before);
        }
        if is_down {
            hide(member_id.clone(), silence, outputs);
        } else {
            timeouts.check_at(record.silent_since + timeouts.suspect_after());
            show(member_id.clone(), outputs);
        }
        self.incarnations.insert(key, record);
        has_retired
    }

    /// Marks an incarnation as permanently gone, because it has stopped or must stop. Returns
    /// `false` if it was retired already.
    pub(super) fn retire(&mut self, key: MemberKey, outputs: &mut Outputs) -> bool {
        let record = self.incarnations.get_mut(&key).expect("only a known incarnation is retired");
        if record.state == Liveness::Retired {
            return false;
        }
        record.state = Liveness::Retired;
        record.is_unreachable = false;
        record.link_reports = LinkReports::default();
        let member_id = record.member_id.clone();
        outputs.push_back(MembershipOutput::Retired { member_id: member_id.clone() });
        outputs.push_back(MembershipOutput::event(Event::MemberRetired { member_id }));
        true
    }

    pub(super) fn forget(&mut self, node: &NodeId, outputs: &mut Outputs) {
        let side = self.side();
        let record = self.current.remove(node).and_then(|key| self.incarnations.remove(&key));
        let Some(IncarnationRecord { member_id, state, role, .. }) = record else { return };
        let counts = role.counts() && self.own().is_some_and(|own| self.counts(own));
        let has_room = self.missed.len() < MEMBERS_MAX;
        let is_missed = state == Liveness::Down && counts && side != Side::Majority && has_room;
        if is_missed {
            self.missed.insert(node.clone(), (member_id.key(), true));
        }
        // A down member may return after this removal. Record its incarnation counter, so that it
        // can rejoin only with a higher counter. A `Retired` incarnation never returns, so it needs
        // no entry. A minority demands nothing, or it would restart all processes of the majority.
        if state != Liveness::Retired && !(is_missed && side == Side::Minority) {
            self.forgotten.insert(node.clone(), member_id.incarnation().counter);
            if self.forgotten.len() > MEMBERS_MAX {
                self.forgotten.pop_first();
            }
        }
        outputs.push_back(MembershipOutput::Retired { member_id });
    }

    /// Stops counting the missed members once this node has a majority in spite of them.
    pub(super) fn outvote_missed(&mut self) {
        if !self.missed.is_empty() && self.side() == Side::Majority {
            self.missed.values_mut().for_each(|(_, counts)| *counts = false);
        }
    }

    /// Removes all other nodes, and returns them. Unlike forgotten members, they are admitted again
    /// with the same incarnations.
    pub(super) fn remove_others(&mut self, outputs: &mut Outputs) -> Vec<NodeId> {
        let others = self.incarnations.keys().copied().filter(|key| self.own != Some(*key));
        let mut nodes = Vec::new();
        for key in Vec::from_iter(others) {
            let record = self.incarnations.remove(&key).expect("the key is in the table");
            self.current.remove(record.member_id.node());
            nodes.push(record.member_id.node().clone());
            if record.state.is_up() {
                outputs.push_back(MembershipOutput::Down { member_id: record.member_id });
            }
        }
        self.forgotten.clear();
        outputs.push_back(MembershipOutput::Changed);
        nodes
    }

    /// Stores the `entry` in which `member_id` describes itself. Returns its address and presence
    /// if the entry is new, and the incarnation is not retired.
    pub(super) fn set_entry(
        &mut self,
        member_id: &MemberId,
        entry: Option<MemberEntry>,
    ) -> Option<(Address, MemberPhase)> {
        let record = self.record_mut(member_id)?;
        record.has_published = true;
        let entry = entry?;
        if record.state == Liveness::Retired || record.entry.as_ref() == Some(&entry) {
            return None;
        }
        let address = entry.address.clone();
        let presence = entry.presence;
        record.role = entry.role;
        record.entry = Some(entry);
        Some((address, presence))
    }

    /// Handles the `heartbeat` counter of a frame from the incarnation `key` itself, received over
    /// a session that began at `session_since`. Returns which of the sender's messages to accept.
    pub(super) fn handle_frame(
        &mut self,
        now: Time,
        (key, heartbeat): (MemberKey, u64),
        session_since: Time,
        timeouts: &mut Timeouts,
        outputs: &mut Outputs,
    ) -> SenderStatus {
        self.raise_counter(now, key, heartbeat, Duration::ZERO, timeouts, outputs);
        let record = self.incarnations.get_mut(&key).expect("it was found or admitted");
        // Peers also relay counters. A faulty peer can relay a counter that is too high, and real
        // heartbeats would then seem outdated. So each increase of the direct counter restarts the
        // failure timeout of an incarnation that is up.
        if record.direct_counter < heartbeat {
            record.direct_counter = heartbeat;
            if record.state.is_up() {
                record.silent_since = now;
                record.revive(now, timeouts, outputs);
            }
        }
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
            let has_left = record.entry.as_ref().is_some_and(|e| e.presence == MemberPhase::Left);
            if has_left {
                return SenderStatus::Left(record.member_id.clone());
            }
            return SenderStatus::Stale;
        }
        SenderStatus::Member(record.member_id.clone())
    }

    /// Handles the row of a heartbeat that is about another member.
    pub(super) fn handle_row(
        &mut self,
        now: Time,
        row: &HeartbeatRow,
        timeouts: &mut Timeouts,
        outputs: &mut Outputs,
    ) {
        let age = Duration::from_millis(row.age_ms);
        self.raise_counter(now, row.member_id, row.counter, age, timeouts, outputs);
        let Some(record) = self.incarnations.get_mut(&row.member_id) else { return };
        // A member that was down is sending heartbeats again. This node marks the member as up
        // only after copying the member's journal up to the version `row.head`.
        if record.state == (Liveness::Returning { head: None }) && record.counter <= row.counter {
            record.state = Liveness::Returning { head: Some(row.head) };
            record.complete_return(timeouts, outputs);
        }
    }

    pub(super) fn set_link_reports(&mut self, now: Time, from: &MemberId, heartbeat: &Heartbeat) {
        if let Some(reporter) = self.record_mut(from).filter(|record| record.state.is_up()) {
            reporter.link_reports.handle_heartbeat(now, heartbeat);
        }
    }

    /// Records that this node has copied the journal of `member_id` without gaps up to the version
    /// `head`. For this node's own journal, `head` is the version of the last write.
    pub(super) fn handle_closed(
        &mut self,
        member_id: &MemberId,
        head: Version,
        timeouts: &mut Timeouts,
        outputs: &mut Outputs,
    ) {
        let Some(record) = self.record_mut(member_id) else { return };
        record.closed = record.closed.max(head);
        record.complete_return(timeouts, outputs);
    }

    /// Records that a part of the journal of `member_id` has arrived. A returning member holds up
    /// placement for as long as its journal keeps arriving.
    pub(super) fn handle_progress(&mut self, now: Time, member_id: &MemberId) {
        if let Some(record) = self.record_mut(member_id)
            && matches!(record.state, Liveness::Returning { .. })
        {
            record.since = now;
        }
    }

    /// Raises the heartbeat counter of an incarnation to `counter`. `age` is the age of that
    /// heartbeat. The counter stays unchanged if the increase exceeds `JUMP_MAX`.
    fn raise_counter(
        &mut self,
        now: Time,
        key: MemberKey,
        counter: u64,
        age: Duration,
        timeouts: &mut Timeouts,
        outputs: &mut Outputs,
    ) {
        let Some(record) = self.incarnations.get_mut(&key) else { return };
        let is_impossible = JUMP_MAX < counter.saturating_sub(record.counter);
        if record.state == Liveness::Retired || is_impossible || counter <= record.counter {
            return;
        }
        record.counter = counter;
        record.heard = record.heard.max(now.saturating_sub(age));
        record.silent_since = record.silent_since.max(record.heard);
        record.isolated = record.isolated.map(|since| since.max(record.heard));
        record.revive(now, timeouts, outputs);
    }

    pub(super) fn handle_connected(&mut self, node: &NodeId) {
        if let Some(record) = self.present_mut(node).filter(|record| record.is_unreachable) {
            record.is_unreachable = false;
            record.isolated = None;
        }
    }

    /// Handles a connection that `node` has refused. Returns whether a member that is up has become
    /// unreachable.
    pub(super) fn handle_refused(&mut self, node: &NodeId) -> bool {
        let Some(record) = self.present_mut(node) else { return false };
        let is_new = record.state.is_up() && !record.is_unreachable;
        record.is_unreachable = record.state.is_up();
        is_new
    }

    /// Marks silent members as suspect or down, and schedules the next check. An isolated member is
    /// down after `cut_off_after`. Returns whether any member has gone down.
    pub(super) fn detect_failures(
        &mut self,
        now: Time,
        cut_off_after: Duration,
        timeouts: &mut Timeouts,
        outputs: &mut Outputs,
    ) -> bool {
        let suspect_after = timeouts.suspect_after();
        let down_after = timeouts.down_after();
        let down_after_second_hand = timeouts.down_after_second_hand();
        let mut suspects = Vec::new();
        let mut fallen = Vec::new();
        for (key, record) in &self.incarnations {
            if self.own == Some(*key) || matches!(record.state, Liveness::Down | Liveness::Retired)
            {
                continue;
            }
            let is_second_hand = record.direct_counter < record.counter;
            let timeout = if is_second_hand { down_after_second_hand } else { down_after };
            let silent_at = record.silent_since + timeout;
            let down_at = record.isolated.map_or(silent_at, |at| silent_at.min(at + cut_off_after));
            let suspected_at = record.silent_since + suspect_after;
            if down_at <= now && timeouts.grace_until() <= now {
                fallen.push(*key);
                continue;
            }
            timeouts.check_at(down_at.max(timeouts.grace_until()));
            if record.state == Liveness::Alive {
                if suspected_at <= now {
                    suspects.push(*key);
                } else {
                    timeouts.check_at(suspected_at);
                }
            }
        }
        for key in suspects {
            self.incarnations.get_mut(&key).expect("it was just checked").suspect(outputs);
        }
        for key in &fallen {
            self.incarnations.get_mut(key).expect("it was just checked").mark_down(now, outputs);
        }
        !fallen.is_empty()
    }

    /// Updates which incarnations are isolated. This node marks an isolated incarnation as down
    /// without waiting for the full failure timeout. Returns whether any is unreachable.
    ///
    /// An incarnation is isolated if two conditions hold. First, it has refused a connection from
    /// this node. Second, the last heartbeat of every other member that is up reports no open
    /// session with the incarnation. Members that have also refused a connection do not count,
    /// because they may have failed too.
    pub(super) fn update_isolated(&mut self, now: Time) -> bool {
        let is_witness = |record: &&IncarnationRecord| {
            record.state.is_up() && !record.is_unreachable && !self.is_own(record)
        };
        let witnesses = || self.incarnations.values().filter(is_witness);
        let is_isolated = |key| witnesses().all(|witness| witness.link_reports.is_cut_off(key));
        let unreachable = self.incarnations.iter().filter(|(_, record)| record.is_unreachable);
        let isolated: Vec<_> = unreachable.map(|(key, _)| (*key, is_isolated(*key))).collect();
        if isolated.is_empty() {
            return false;
        }
        for (key, is_isolated) in isolated {
            let record = self.incarnations.get_mut(&key).expect("all unreachable are known");
            record.isolated = is_isolated.then_some(record.isolated.unwrap_or(now));
        }
        true
    }

    /// Returns whether more than half of the members went silent within one failure timeout. In
    /// that case, this node is probably cut off, and the silent members still run their children.
    pub(super) fn is_majority_silent(&self, now: Time, settings: &MembershipSettings) -> bool {
        // Do not count an `isolated` member as timed out. Its address actively refuses connections,
        // which shows that this node is not cut off.
        let has_timed_out = |record: &IncarnationRecord| {
            let is_recent = now.since(record.since) < settings.failure_timeout;
            is_recent && record.isolated.is_none()
        };
        let counted = self.incarnations.values().filter(|record| record.role.counts());
        let is_silent = counted.filter_map(|record| match record.state {
            Liveness::Alive | Liveness::Returning { .. } => Some(false),
            Liveness::Suspect => Some(true),
            Liveness::Down => has_timed_out(record).then_some(true),
            Liveness::Retired => None,
        });
        let is_silent: Vec<bool> = is_silent.collect();
        2 * is_silent.iter().filter(|silent| **silent).count() > is_silent.len()
    }

    /// Discounts a pause of this node that lasted for `gap`, so that members do not appear silent
    /// because of it. After a long pause, the failure timeout of each member that is up restarts,
    /// because the member may have closed its session in the meantime.
    pub(super) fn resume(&mut self, now: Time, gap: Duration, is_long: bool) {
        for record in self.incarnations.values_mut() {
            let restarts = is_long && record.state.is_up();
            record.silent_since = if restarts { now } else { (record.silent_since + gap).min(now) };
            record.isolated = record.isolated.map(|since| since + gap);
            if matches!(record.state, Liveness::Returning { .. }) {
                record.since = (record.since + gap).min(now);
            }
        }
    }

    pub(super) fn check(&self) {
        let is_alive = |own: MemberKey| self.incarnations[&own].state == Liveness::Alive;
        assert!(self.own.is_none_or(is_alive), "this node is alive");
        #[cfg(debug_assertions)]
        for (key, record) in &self.incarnations {
            let current = self.current.get(record.member_id.node());
            assert!(current == Some(key), "only the latest incarnation is known");
            assert!(record.heard <= record.silent_since, "a silence follows a heartbeat");
            assert!(record.has_published || record.entry.is_none(), "the entry was published");
            assert!(record.state.is_up() || !record.is_unreachable, "an unreachable one is up");
        }
    }

    fn record_mut(&mut self, member_id: &MemberId) -> Option<&mut IncarnationRecord> {
        self.incarnations.get_mut(&member_id.key()).filter(|record| record.member_id == *member_id)
    }

    fn present_mut(&mut self, node: &NodeId) -> Option<&mut IncarnationRecord> {
        self.incarnations.get_mut(self.current.get(node)?)
    }
}

impl IncarnationRecord {
    /// Creates the record of an incarnation that has been silent for the duration `silence`.
    fn new(member_id: MemberId, now: Time, silence: Duration, state: Liveness) -> Self {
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
            link_reports: LinkReports::default(),
            is_unreachable: false,
            isolated: None,
            superseded: None,
        }
    }

    /// Updates the state of a suspect or down incarnation after a new heartbeat.
    fn revive(&mut self, now: Time, timeouts: &mut Timeouts, outputs: &mut Outputs) {
        let suspect_after = timeouts.suspect_after();
        let down_after = timeouts.down_after();
        let silent = now.since(self.silent_since);
        let member_id = self.member_id.clone();
        let silent_since = self.silent_since;
        if self.state == Liveness::Suspect && silent < suspect_after {
            self.state = Liveness::Alive;
            timeouts.check_at(silent_since + suspect_after);
            outputs.push_back(MembershipOutput::Changed);
            outputs.push_back(MembershipOutput::event(Event::MemberUp { member_id }));
        } else if self.state == Liveness::Down && silent < down_after {
            self.state = Liveness::Returning { head: None };
            self.since = now;
            self.isolated = None;
            outputs.push_back(MembershipOutput::Changed);
            timeouts.check_at(silent_since + down_after);
        }
        assert!(self.heard <= now, "a heartbeat was heard in the future");
    }

    /// Marks a `Returning` incarnation as `Alive` if this node has its journal up to the version
    /// that a heartbeat reported.
    fn complete_return(&mut self, timeouts: &mut Timeouts, outputs: &mut Outputs) {
        let Liveness::Returning { head: Some(head) } = self.state else { return };
        if self.closed < head {
            return;
        }
        self.state = Liveness::Alive;
        timeouts.check_at(self.silent_since + timeouts.suspect_after());
        let member_id = self.member_id.clone();
        show(member_id, outputs);
    }

    fn suspect(&mut self, outputs: &mut Outputs) {
        assert_eq!(self.state, Liveness::Alive, "only an alive member becomes suspect");
        self.state = Liveness::Suspect;
        let member_id = self.member_id.clone();
        outputs.push_back(MembershipOutput::Changed);
        outputs.push_back(MembershipOutput::event(Event::MemberSuspect { member_id }));
    }

    fn mark_down(&mut self, now: Time, outputs: &mut Outputs) {
        let was_up = self.state.is_up();
        self.state = Liveness::Down;
        self.since = now;
        self.link_reports = LinkReports::default();
        self.is_unreachable = false;
        let member_id = self.member_id.clone();
        let silent = now.since(self.heard);
        // If the member was not up, its journal is already hidden from lookups.
        if was_up {
            hide(member_id, silent, outputs);
        }
    }
}

fn show(member_id: MemberId, outputs: &mut Outputs) {
    outputs.push_back(MembershipOutput::Up { member_id: member_id.clone() });
    outputs.push_back(MembershipOutput::event(Event::MemberUp { member_id }));
}

fn hide(member_id: MemberId, silent: Duration, outputs: &mut Outputs) {
    outputs.push_back(MembershipOutput::Down { member_id: member_id.clone() });
    outputs.push_back(MembershipOutput::event(Event::MemberDown { member_id, silent }));
}
