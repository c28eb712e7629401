//! Failure detection: marks silent members as suspect or down. If this node itself runs slowly, it
//! extends its failure timeouts.
//!
//! A node forgets a member that has been silent for `forget_after`. If the table of known nodes is
//! full, the node can forget a member earlier.

use alloc::vec::Vec;
use core::time::Duration;

use crate::api::Event;
use crate::membership::links::LinkReports;
use crate::membership::{
    IncarnationRecord, JoinPhase, Liveness, Membership, MembershipOutput, NodeRecord,
};
use crate::types::limits::MEMBERS_MAX;
use crate::types::{MemberId, MemberKey, NodeId, quotient};

/// If no member can reach an incarnation, this node waits at least this long before it marks the
/// incarnation as down.
const UNREACHABLE_TIMEOUT_MIN: Duration = Duration::from_millis(50);

const LATENESS_MAX: u32 = 8;

/// The `Membership::lateness` score at which this node doubles its timeouts for other members. The
/// timeouts triple at `LATENESS_MAX`. The score rises when this node sends its own heartbeats late.
const LATENESS_STEP: u32 = 4;

impl Membership {
    /// Returns the timeout `duration`, extended if this node has recently sent its own heartbeats
    /// late.
    ///
    /// The result is at most three times `duration`. See [`Self::update_lateness`].
    pub(super) fn extended(&self, duration: Duration) -> Duration {
        duration.saturating_mul(LATENESS_STEP.saturating_add(self.lateness)) / LATENESS_STEP
    }

    /// Returns whether this node has recently sent a heartbeat late.
    pub(crate) fn is_starved(&self) -> bool {
        0 < self.lateness
    }

    /// Returns how long an incarnation must be silent to become suspect.
    pub(super) fn suspect_after(&self) -> Duration {
        self.extended(self.settings.failure_timeout / 2)
    }

    /// Returns how long this node waits before it marks a silent incarnation as down.
    pub(crate) fn down_after(&self) -> Duration {
        self.extended(self.settings.failure_timeout)
    }

    /// Marks silent members as suspect or down, and schedules the next check.
    pub(super) fn detect_failures(&mut self) {
        let now = self.now;
        let (suspect_after, down_after) = (self.suspect_after(), self.down_after());
        let cut_off_after = self.unreachable_timeout();
        let mut next = now + self.settings.failure_timeout;
        let (mut suspects, mut fallen) = (Vec::new(), Vec::new());
        for (key, record) in &self.incarnations {
            if self.own == Some(*key) || matches!(record.state, Liveness::Down | Liveness::Retired)
            {
                continue;
            }
            let silent_at = record.silent_since + down_after;
            let down_at = record.isolated.map_or(silent_at, |at| silent_at.min(at + cut_off_after));
            let suspected_at = record.silent_since + suspect_after;
            if down_at <= now && self.grace_until <= now {
                fallen.push(*key);
                continue;
            }
            next = next.min(down_at.max(self.grace_until));
            if record.state == Liveness::Alive {
                if suspected_at <= now {
                    suspects.push(*key);
                } else {
                    next = next.min(suspected_at);
                }
            }
        }
        self.next_check = next;
        suspects.into_iter().for_each(|key| self.suspect(key));
        let any = !fallen.is_empty();
        fallen.into_iter().for_each(|key| self.mark_down(key));
        if any {
            self.delay_takeovers();
            self.update_isolated();
            self.apply_policy();
        }
        assert!(now < self.next_check, "the next check is in the future");
    }

    /// Updates which incarnations are isolated. This node marks an isolated incarnation as down
    /// without waiting for the full failure timeout.
    ///
    /// An incarnation is isolated if two conditions hold. First, it has refused a connection from
    /// this node. Second, the last heartbeat of every other member that is up reports no open
    /// session with the incarnation. Members that have also refused a connection do not count,
    /// because they may have failed too.
    pub(super) fn update_isolated(&mut self) {
        let up = self.incarnations.values().filter(|record| record.state.is_up());
        let (unreachable, others): (Vec<_>, Vec<_>) = up.partition(|record| record.is_unreachable);
        if unreachable.is_empty() {
            return;
        }
        let witnesses = others.into_iter().filter(|record| !self.is_own(record));
        let reports: Vec<Option<&LinkReports>> =
            witnesses.map(|record| record.link_reports.as_ref()).collect();
        let is_isolated = |key: MemberKey| {
            reports.iter().all(|reports| reports.is_some_and(|reports| reports.is_cut_off(key)))
        };
        let keys = unreachable.into_iter().map(|record| record.member_id.key());
        let isolated: Vec<(MemberKey, bool)> = keys.map(|key| (key, is_isolated(key))).collect();
        for (key, is_isolated) in isolated {
            let record = self.incarnations.get_mut(&key).expect("all unreachable are known");
            record.isolated = is_isolated.then_some(record.isolated.unwrap_or(self.now));
        }
        self.next_check = self.next_check.min(self.now + self.unreachable_timeout());
    }

    /// Updates `self.lateness` when a heartbeat of this node is due.
    ///
    /// The score rises by one for each half interval that the heartbeat is late. A punctual
    /// heartbeat lowers the score only if a peer was heard recently, like a successful probe in
    /// Lifeguard. Whatever has starved this node can also starve its peers, in other turns.
    pub(super) fn update_lateness(&mut self) {
        let interval = self.settings.heartbeat_interval;
        let halves = quotient(self.now.since(self.next_heartbeat).saturating_mul(2), interval);
        let is_recent = |heard| self.now.since(heard) < interval.saturating_mul(2);
        let hears = || self.nodes.values().any(|known| known.heard.is_some_and(is_recent));
        let before = self.lateness;
        self.lateness = match u32::try_from(halves).unwrap_or(u32::MAX) {
            0 => before.saturating_sub(u32::from(0 < before && hears())),
            halves => before.saturating_add(halves).min(LATENESS_MAX),
        };
        if self.lateness < before {
            // A lower `self.lateness` shortens the failure timeouts, so check again now whether a
            // member has timed out.
            self.next_check = self.now;
        }
        assert!(self.lateness <= LATENESS_MAX, "the lateness is bounded");
    }

    /// Handles a pause of this node. `gap` is the length of the pause. The pause does not count as
    /// silence of the other members. No member is marked as down during the next heartbeat
    /// interval, because messages that arrived during the pause are still unread.
    ///
    /// After a pause as long as the failure timeout, the silence of members counts from zero. They
    /// may have ended their sessions because of that pause.
    pub(super) fn resume(&mut self, gap: Duration) {
        let (now, is_long) = (self.now, self.settings.failure_timeout <= gap);
        self.grace_until = self.now + self.settings.heartbeat_interval;
        // The pause does not shorten a delay of takeovers that was running.
        let rest = self.takeover_after.since(self.now.saturating_sub(gap));
        self.takeover_after = self.grace_until.max(self.now + rest);
        for record in self.incarnations.values_mut() {
            let restarts = is_long && record.state.is_up();
            record.silent_since = if restarts { now } else { (record.silent_since + gap).min(now) };
            record.isolated = record.isolated.map(|since| since + gap);
            if matches!(record.state, Liveness::Returning { .. }) {
                record.since = (record.since + gap).min(self.now);
            }
        }
        for known in self.nodes.values_mut() {
            known.heard = known.heard.map(|heard| (heard + gap).min(self.now));
            if let Some(session) = &mut known.session {
                session.heard = if is_long { now } else { (session.heard + gap).min(now) };
            }
        }
        if let Some(rival) = &mut self.rival {
            rival.until = rival.until.max(self.grace_until);
        }
        if let JoinPhase::Joining(joining) = &mut self.phase {
            joining.since = joining.since + gap;
        }
    }

    pub(super) fn hide(&mut self, member_id: MemberId, silent: Duration) {
        self.outputs.push_back(MembershipOutput::Down { member_id: member_id.clone() });
        self.report(Event::MemberDown { member_id, silent });
    }

    fn suspect(&mut self, key: MemberKey) {
        let record = self.incarnations.get_mut(&key).expect("the incarnation was just checked");
        assert_eq!(record.state, Liveness::Alive, "only an alive member becomes suspect");
        record.state = Liveness::Suspect;
        let member_id = record.member_id.clone();
        self.outputs.push_back(MembershipOutput::Changed);
        self.report(Event::MemberSuspect { member_id });
    }

    fn mark_down(&mut self, key: MemberKey) {
        let now = self.now;
        let record = self.incarnations.get_mut(&key).expect("the incarnation was just checked");
        let was_up = record.state.is_up();
        (record.state, record.since) = (Liveness::Down, now);
        (record.link_reports, record.is_unreachable) = (None, false);
        let (member_id, silent) = (record.member_id.clone(), now.since(record.heard));
        // If the member was not up, its journal is already hidden from lookups.
        if was_up {
            self.hide(member_id, silent);
        }
    }

    /// Delays taking over children if more than half of the members went silent within one failure
    /// timeout. In that case, this node is probably cut off, and the silent members still run their
    /// children.
    fn delay_takeovers(&mut self) {
        let now = self.now;
        // Do not count an `isolated` member as timed out. Its address actively refuses connections,
        // which shows that this node is not cut off.
        let has_timed_out = |record: &IncarnationRecord| {
            let is_recent = now.since(record.since) < self.settings.failure_timeout;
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
        if 2 * is_silent.iter().filter(|silent| **silent).count() > is_silent.len() {
            self.takeover_after = self.takeover_after.max(now + self.down_after());
        }
    }

    /// Returns how long an incarnation must be unreachable for all members before this node marks
    /// it as down. The normal failure timeout may mark it as down sooner.
    fn unreachable_timeout(&self) -> Duration {
        let slowest = self.nodes.values().filter_map(|known| known.round_trip).max();
        let round_trips = slowest.unwrap_or(Duration::ZERO).saturating_mul(2);
        self.extended(round_trips.max(UNREACHABLE_TIMEOUT_MIN))
    }

    /// Forgets members that are not up and have been silent for `forget_after`. Also forgets a node
    /// that never joined, if it has not connected and its address has not been received for
    /// `forget_after`. Forgets such a node at once if its address is unknown. Never forgets a node
    /// that has a session with this node.
    pub(super) fn forget(&mut self) {
        let (now, forget_after) = (self.now, self.settings.forget_after);
        let is_expired = |(node, known): &(&NodeId, &NodeRecord)| {
            let is_old = match self.present(node) {
                Some(record) => !record.state.is_up() && now.since(record.heard) >= forget_after,
                None => known.address.is_none() || now.since(known.since) >= forget_after,
            };
            is_old && known.session.is_none()
        };
        let expired = self.nodes.iter().filter(is_expired).map(|(node, _)| node.clone());
        expired.collect::<Vec<_>>().iter().for_each(|node| self.forget_node(node));
    }

    /// Makes room for one more node, and returns whether there is room.
    ///
    /// If the node table is full, forgets one node: preferably a node that is not a member,
    /// otherwise a member that is down. The longest silence breaks ties. Never forgets a node that
    /// has a session with this node.
    ///
    /// `is_connected` tells whether the new node has a session with this node. If it has, this node
    /// may also forget a live member that it knows only from peers' reports. A faulty peer
    /// therefore cannot fill the table with invented members to keep real nodes out. If
    /// `is_connected` is false, forgets a node only if its silence is longer than `silence`, the
    /// silence of the new node.
    pub(super) fn free_node_slot(&mut self, silence: Duration, is_connected: bool) -> bool {
        if self.nodes.len() < MEMBERS_MAX {
            return true;
        }
        let heard = self.now.saturating_sub(silence);
        let candidate = |(node, known): (&NodeId, &NodeRecord)| {
            let record = known.current.map(|key| &self.incarnations[&key]);
            let last = record.map_or(known.since, |record| record.heard);
            let order = record.map_or(0, |record| match record.state {
                Liveness::Retired => 0,
                Liveness::Down => 1,
                Liveness::Alive | Liveness::Suspect | Liveness::Returning { .. } => {
                    if record.session_since.is_some() { 3 } else { 2 }
                }
            });
            let may_go = if is_connected { order < 3 } else { order < 2 && last < heard };
            let is_free = known.session.is_none() && *node != self.settings.id;
            (may_go && is_free).then(|| (order, last, node.clone()))
        };
        let Some((_, _, node)) = self.nodes.iter().filter_map(candidate).min() else {
            return false;
        };
        self.forget_node(&node);
        true
    }

    /// Removes `node` from the membership table. This node must have no session with `node`.
    fn forget_node(&mut self, node: &NodeId) {
        let known = self.nodes.remove(node).expect("the caller has looked it up");
        if let Some(address) = known.address {
            self.hang_up(address);
        }
        let record = known.current.and_then(|key| self.incarnations.remove(&key));
        let Some(IncarnationRecord { member_id, state, .. }) = record else { return };
        // A down member may return after this removal. Record its incarnation counter, so that it
        // can rejoin only with a higher counter. A `Retired` incarnation never returns, so it needs
        // no entry.
        if state != Liveness::Retired {
            self.forgotten.insert(node.clone(), member_id.incarnation().counter);
            if self.forgotten.len() > MEMBERS_MAX {
                self.forgotten.pop_first();
            }
        }
        self.outputs.push_back(MembershipOutput::Retired { member_id });
    }

    /// Forgets the down member that has been silent for longest, even before `forget_after` has
    /// passed. The node calls this method when it has too many records of ended children. Deleting
    /// those records needs an acknowledgement from every member, and a down member sends none.
    pub(crate) fn forget_down(&mut self) {
        let is_down = |record: &&IncarnationRecord| {
            let known = &self.nodes[record.member_id.node()];
            record.state == Liveness::Down && known.session.is_none()
        };
        let down = self.incarnations.values().filter(is_down);
        let silent = down.map(|record| (record.heard, record.member_id.node().clone())).min();
        if let Some((_, node)) = silent {
            let reason = "it is down, and keeps this node from deleting its many records of ended \
                          children; this node forgets it before forget_after has passed";
            self.report(Event::Refused { peer: node.clone(), reason: reason.into() });
            self.forget_node(&node);
        }
    }
}
