//! Handles new sessions and incoming replication messages.

use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use crate::crdt::{Applied, Change, Delta, DeltaError, Journal, Version};
use crate::replication::copies::{CopyState, RETRY_AFTER};
use crate::replication::send::Stream;
use crate::replication::{PeerState, Replication, ReplicationOutput};
use crate::types::limits::INCARNATIONS_MAX;
use crate::types::{Map, MemberId, MemberKey, NodeId, PeerTimeout, Time};
use crate::wire::message::{Ack, Digest, DigestRow, HeartbeatRow, Message, Need};

/// How many digests a peer can request in a burst. After a burst, this node answers at most one
/// request per period. The period is the shorter of 100 ms and half the digest interval.
const ANSWERS_MAX: u32 = 8;

/// How many times in a row a peer can make this node send the same entries again. After that, this
/// node resends at most once per [`REPEATS_EVERY`]. Each time, it resends at most one send window
/// of data.
const REPEATS_MAX: u32 = 32;
const REPEATS_EVERY: Duration = Duration::from_millis(50);

/// For how many digest intervals a journal copy may have a higher version than the journal's owner
/// reports. After this time, the node fetches the whole journal again.
const AHEAD_INTERVALS_MAX: u32 = 10;

/// The longest wait for the rest of a transfer while a peer offers a shorter copy. The sender may
/// have died with the only complete one, and a joining node is not ready until it has either.
const STALL_MAX: Duration = Duration::from_secs(10);

impl Replication {
    /// Handles a new session with `member_id`.
    ///
    /// If the peer has restarted, this node drops the peer's earlier acknowledgements, because a
    /// restart loses all journal copies. Of the two nodes in the session, the node with the lower
    /// id sends its digest first.
    pub fn handle_peer(&mut self, now: Time, member_id: &MemberId) {
        let node = member_id.node();
        match self.peers.get_mut(node) {
            Some(peer) if peer.member_id == *member_id => return,
            Some(peer) => {
                self.acks.handle_restart(&peer.member_id);
                peer.streams.clear();
                peer.member_id = member_id.clone();
            }
            None => drop(self.peers.insert(node.clone(), PeerState::new(member_id.clone()))),
        }
        if self.next_digest.is_none() {
            self.schedule_digest(now);
        }
        if self.me.as_ref().is_none_or(|me| me.node() < node) {
            self.send_digest(node, true);
        }
    }

    pub fn handle_disconnected(&mut self, peer: &NodeId) {
        self.peers.remove(peer);
        self.acks_due.remove(peer);
        self.copies.handle_disconnected(peer);
    }

    /// Handles a digest, which lists the latest version (head) of each journal on the peer `from`.
    ///
    /// If the peer lacks entries of this node's own journal, this node pushes the entries. If the
    /// peer has a newer copy of another journal, this node requests the missing entries. If the
    /// peer's copy is older, the peer requests the entries once it receives this node's digest.
    pub fn handle_digest(&mut self, now: Time, from: &MemberId, digest: &Digest) {
        let Some(peer) = self.peer_of(from) else { return };
        let is_too_long = digest.rows.len() > INCARNATIONS_MAX;
        if is_too_long || digest.rows.iter().any(|row| row.head < row.floor) {
            return self.refuse(from, "it sent a malformed digest");
        }
        // Push new writes before answering with a digest. If the digest came first, the peer would
        // request writes that are already on their way.
        let me = self.me.clone();
        let about_us = digest.rows.iter().find(|row| Some(&row.member_id) == me.as_ref());
        if let Some(me) = &me {
            let head = about_us.map_or(0, |row| row.head);
            if self.record_ack(now, from, me, head) {
                self.send_more(now, &peer, me);
            }
        }
        // Silently ignore digest requests above the rate limit. Excess requests do not prove that
        // the peer is faulty, because a stalled link can deliver many requests at once.
        let every = (self.settings.digest_interval / 2).min(RETRY_AFTER / 2);
        let answers = &mut self.peers.get_mut(&peer).expect("the session is up").answers;
        if digest.answer && answers.take(now, ANSWERS_MAX, every) {
            self.send_digest(&peer, false);
        }
        let heads = digest.rows.iter().map(|row| (row.member_id.key(), row.head));
        let journals: Map<MemberKey, Version> = heads.collect();
        // If the digest includes the sender's own journal, treat it as a full list of the sender's
        // journal copies.
        if journals.contains_key(&from.key()) {
            self.copies.cancel_requests(&peer, |writer| !journals.contains_key(&writer.key()));
            self.acks.set_listed(from, journals);
        }
        // Handle the rows in reverse order, so that the latest incarnation of each node comes
        // first. This node can then recognize the earlier incarnations as replaced, and treat them
        // as stopped.
        for row in digest.rows.iter().rev() {
            if Some(&row.member_id) != me.as_ref() {
                self.handle_row(now, from, &peer, row);
            }
        }
        self.check();
    }

    pub fn handle_need(&mut self, now: Time, from: &MemberId, need: &Need) {
        let Some(peer) = self.peer_of(from) else { return };
        let Some(journal) = self.journal(&need.member_id) else { return };
        if journal.head() < need.from {
            if Some(&need.member_id) == self.me.as_ref() {
                self.refuse_head(from, need.from);
            }
            return;
        }
        let PeerState { streams, repeats, .. } =
            self.peers.get_mut(&peer).expect("the session is up");
        // Send a delta from `need.from`. If the peer needs tombstones that this node has already
        // dropped, the peer rejects the delta and requests the whole journal.
        let start = || Stream::new(now, need.from);
        let stream = streams.get_or_insert_with(need.member_id.clone(), start);
        if stream.need < need.from {
            stream.arrived(need.from);
        } else if need.from < stream.sent {
            // The requested entries were already sent, but may be lost. Send them again, unless the
            // request duplicates a recent request or exceeds the rate limit.
            let is_same = stream.need == need.from;
            if is_same && now.since(stream.began) < RETRY_AFTER / 2
                || !repeats.take(now, REPEATS_MAX, REPEATS_EVERY)
            {
                return;
            }
            *stream = start();
        }
        self.send_more(now, &peer, &need.member_id);
        self.send_waiting(now, &peer);
    }

    pub fn handle_delta(&mut self, now: Time, from: &MemberId, delta: Delta) {
        let Some(peer) = self.peer_of(from) else { return };
        if self.me.as_ref() == Some(&delta.member_id) {
            return self.refuse(from, "it sent a delta of this node's own journal");
        }
        if let Err(error) = delta.check() {
            return self.refuse(from, format!("it sent an invalid delta: {error}"));
        }
        let member_id = delta.member_id.clone();
        let silence = Duration::from_millis(delta.silence_ms);
        if !self.is_credible(from, &member_id, delta.until) || !self.admit(now, &member_id, silence)
        {
            return;
        }
        if *from == member_id {
            self.record_ack(now, from, &member_id, delta.until);
        }
        let size_max = self.copies.bytes_max(&member_id, &self.settings);
        let held = self.copies.get_mut(&member_id).expect("just admitted");
        match held.apply(now, delta, size_max, *from == member_id) {
            Err(error @ DeltaError::JournalFull) => {
                self.refuse(from, format!("it sent a delta of {member_id}, but {error}"));
            }
            Err(error) => self.refuse(from, format!("it sent an invalid delta: {error}")),
            Ok(Applied::Known) => self.schedule_ack(peer, member_id),
            Ok(Applied::Missing(need) | Applied::Staged(need)) => {
                self.send_need(now, &peer, &member_id, need)
            }
            Ok(Applied::Closed(changes)) => self.closed(peer, member_id, changes),
        }
        self.check();
    }

    pub fn handle_ack(&mut self, now: Time, from: &MemberId, ack: &Ack) {
        let Some(peer) = self.peer_of(from) else { return };
        for &(key, head) in ack.heads.iter().take(INCARNATIONS_MAX) {
            let Some(of) = self.keys.get(&key).cloned() else { continue };
            self.record_ack(now, from, &of, head);
            if ack.answer
                && let Some(held) = self.copies.get_mut(&of)
            {
                // Answer even if the copy is behind, because the peer's requests can wait for
                // several versions, and `head` is only the last of them.
                held.add_waiting_peer(&peer, head);
                self.schedule_ack(peer.clone(), of);
            }
        }
        self.send_waiting(now, &peer);
    }

    /// Handles the rows of a heartbeat, each with the version of a journal on the peer `from`.
    pub fn handle_rows(&mut self, now: Time, from: &MemberId, rows: &[HeartbeatRow]) {
        for row in rows.iter().take(INCARNATIONS_MAX) {
            if let Some(of) = self.keys.get(&row.member_id).cloned() {
                self.handle_head(now, from, &of, row.head);
            }
        }
    }

    /// Handles a peer's report that its copy of a journal has reached version `head`. `from` is the
    /// peer, and `of` is the owner of the journal.
    ///
    /// The report acknowledges the entries up to `head`. If the peer has a newer copy and no delta
    /// has arrived recently, this node requests the missing entries. While this node is connected
    /// to the owner of the journal, it sends such requests only to the owner.
    pub(super) fn handle_head(&mut self, now: Time, from: &MemberId, of: &MemberId, head: Version) {
        let Some(peer) = self.peer_of(from) else { return };
        if from == of {
            self.admit_peer(now, of);
        }
        if !self.record_ack(now, from, of, head) {
            return;
        }
        if from == of {
            self.compare_with_owner(now, of, head);
        } else if self.peer_of(of).is_some() {
            return;
        }
        if self.copies.get_mut(of).is_some_and(|held| held.suspects_loss(now, head, self.clock)) {
            self.request_missing(now, &peer, of, head, 0);
        }
    }

    /// Returns the node id of the peer `from`, if this node has a session with that incarnation.
    pub(super) fn peer_of(&self, from: &MemberId) -> Option<NodeId> {
        let peer = self.peers.get(from.node())?;
        (peer.member_id == *from).then(|| from.node().clone())
    }

    /// Returns the incarnation of `peer` that this node exchanges journals with.
    pub(crate) fn incarnation_of(&self, peer: &NodeId) -> Option<MemberKey> {
        self.peers.get(peer).map(|peer| peer.member_id.key())
    }

    /// Records that a member has acknowledged a journal up to version `head`. `by` is that member,
    /// and `of` is the owner of the journal. Returns `false` if this node does not know the
    /// journal. Also returns `false` if the journal is this node's own and has not reached version
    /// `head`.
    fn record_ack(&mut self, now: Time, by: &MemberId, of: &MemberId, head: Version) -> bool {
        let is_ours = self.me.as_ref() == Some(of);
        let Some(known) = self.journal(of).map(Journal::head) else { return false };
        if is_ours && known < head {
            self.refuse_head(by, head);
            return false;
        }
        // Ignore late acknowledgements from a member that this node has permanently removed.
        if !self.is_forgotten(by) {
            self.acks.record(by, of, head);
        }
        let Some(peer) = self.peers.get_mut(by.node()) else { return true };
        if is_ours {
            let stream = peer.streams.get_or_insert_with(of.clone(), || Stream::new(now, head));
            stream.arrived(head);
            self.unsent |= stream.sent < known;
        } else if let Some(stream) = peer.streams.get_mut(of) {
            stream.arrived(head);
        }
        true
    }

    /// Reports the peer `from` for announcing a version of this node's journal that does not exist
    /// yet. The peer may have received forged entries.
    fn refuse_head(&mut self, from: &MemberId, claimed: Version) {
        let head = self.own.head();
        self.refuse(from, format!("it has version {claimed} of a journal that ends at {head}"));
    }

    fn handle_row(&mut self, now: Time, from: &MemberId, peer: &NodeId, row: &DigestRow) {
        if !self.admit(now, &row.member_id, Duration::from_millis(row.silence_ms)) {
            return;
        }
        self.record_ack(now, from, &row.member_id, row.head);
        let held = self.copies.get_mut(&row.member_id).expect("just admitted");
        held.collect_tombstones(row.floor);
        if *from == row.member_id {
            self.compare_with_owner(now, &row.member_id, row.head);
        }
        self.compare_fingerprints(now, from, row);
        if self.is_credible(from, &row.member_id, row.head) {
            self.request_missing(now, peer, &row.member_id, row.head, row.floor);
        }
    }

    /// Returns whether this node accepts a peer's report that the journal of `owner` has reached
    /// version `head`.
    ///
    /// While connected to `owner`, this node accepts no higher version than `owner` itself has
    /// reported. A forged higher version would make this node drop the owner's next writes as
    /// duplicates.
    fn is_credible(&self, from: &MemberId, owner: &MemberId, head: Version) -> bool {
        from == owner || self.peer_of(owner).is_none() || head <= self.acked(owner, owner)
    }

    /// Creates a copy of `member_id`'s journal if this node has none. Returns whether a copy now
    /// exists. This node refuses a new copy if the member was permanently removed or has been
    /// silent for too long. It also refuses if it already has too many copies.
    pub fn admit(&mut self, now: Time, member_id: &MemberId, silence: Duration) -> bool {
        if self.copies.get(member_id).is_some() {
            return true;
        }
        if self.is_forgotten(member_id)
            || self.settings.forget_after / 2 <= silence
            || self.copies.is_full()
            || self.keys.contains_key(&member_id.key())
        {
            return false;
        }
        self.keys.insert(member_id.key(), member_id.clone());
        let empty = Journal::with_secret(self.own.secret());
        self.copies.insert(member_id.clone(), CopyState::new(now, silence, empty));
        self.outputs
            .push_back(ReplicationOutput::Appeared { member_id: member_id.clone(), silence });
        true
    }

    /// Creates a copy of a connected peer's journal, unless the copy exists.
    ///
    /// A journal may be forged if its owner has never connected to this node. If the number of
    /// journals is at its limit, this node drops the smallest such journal to make room.
    fn admit_peer(&mut self, now: Time, peer: &MemberId) {
        if let Some(held) = self.copies.get_mut(peer) {
            return held.set_direct();
        }
        if self.copies.is_full()
            && !self.is_forgotten(peer)
            && let Some(smallest) =
                self.copies.smallest_unproven(|writer| self.peer_of(writer).is_some())
        {
            self.remove(&smallest);
        }
        self.admit(now, peer, Duration::ZERO);
    }

    /// Compares the version of this node's copy of `owner`'s journal with `head`, the version that
    /// `owner` reports. Fetches the whole journal again if the copy stays ahead of `owner` for
    /// [`AHEAD_INTERVALS_MAX`] digest intervals.
    fn compare_with_owner(&mut self, now: Time, owner: &MemberId, head: Version) {
        if head < self.acked(owner, owner) {
            // The journal's owner has already reported a later version than `head`, so this message
            // is outdated.
            return;
        }
        let timeout = self.settings.digest_interval.saturating_mul(AHEAD_INTERVALS_MAX);
        let timeout = self.clock.length(PeerTimeout::Message(timeout));
        let Some(held) = self.copies.get_mut(owner) else { return };
        if held.handle_owner_head(now, head, timeout) {
            self.send_need(now, owner.node(), owner, 0);
        }
    }

    /// Compares this node's copy of a journal with that of the peer `from`. If the versions match
    /// but the fingerprints (hashes) differ, fetches the whole journal again.
    ///
    /// If this node has a session with the owner, it fetches the journal from the owner. Otherwise,
    /// it fetches the peer's copy, but only with a probability of one half. If this node and the
    /// peer both fetched every time, they would just swap their copies.
    fn compare_fingerprints(&mut self, now: Time, from: &MemberId, row: &DigestRow) {
        let owner = self.peer_of(&row.member_id);
        let held = self.copies.get_mut(&row.member_id).expect("the row was admitted");
        if !held.differs_from(row, *from == row.member_id) {
            return;
        }
        let fetch_at_random = || (self.random.below(2) == 0).then(|| from.node().clone());
        let Some(source) = owner.or_else(fetch_at_random) else { return };
        held.refetch();
        self.send_need(now, &source, &row.member_id, 0);
    }

    fn request_missing(
        &mut self,
        now: Time,
        peer: &NodeId,
        member_id: &MemberId,
        head: Version,
        floor: Version,
    ) {
        let stall = self.settings.digest_interval.min(STALL_MAX);
        let interval = self.clock.length(PeerTimeout::Answer(stall));
        let Some(held) = self.copies.get_mut(member_id) else { return };
        if let Some(need) = held.missing(now, peer, (head, floor), interval) {
            self.send_need(now, peer, member_id, need);
        }
    }

    /// Requests the entries of `member_id`'s journal above version `need`, unless this would
    /// duplicate a pending request.
    fn send_need(&mut self, now: Time, peer: &NodeId, member_id: &MemberId, need: Version) {
        let Some(held) = self.copies.get_mut(member_id) else { return };
        if !held.request(now, peer, need, self.clock) {
            return;
        }
        let message = Message::Need(Need { member_id: member_id.clone(), from: need });
        self.outputs.push_back(ReplicationOutput::Send { to: peer.clone(), message });
    }

    /// Reports the changes from a completed transfer of `member_id`'s journal. Schedules an
    /// acknowledgement of the new version to the journal's owner, to `sender`, and to the peers
    /// that have asked for one.
    fn closed(&mut self, sender: NodeId, member_id: MemberId, changes: Vec<Change>) {
        // Reuse the stored id to save memory. Each decoded delta allocates its own `MemberId`,
        // which claims and specifications would otherwise keep alive.
        let member_id = self.keys.get(&member_id.key()).cloned().unwrap_or(member_id);
        let head = self.closed_head(&member_id);
        self.changed(member_id.clone(), changes);
        self.outputs.push_back(ReplicationOutput::Closed { member_id: member_id.clone(), head });
        if let Some(owner) = self.peer_of(&member_id) {
            self.schedule_ack(owner, member_id.clone());
        }
        let held = self.copies.get_mut(&member_id).expect("the copy has just advanced");
        for peer in held.poll_waiting_peers() {
            self.schedule_ack(peer, member_id.clone());
        }
        self.schedule_ack(sender, member_id);
    }

    fn schedule_ack(&mut self, peer: NodeId, member_id: MemberId) {
        self.acks_due.get_or_default(peer).insert(member_id);
    }
}
