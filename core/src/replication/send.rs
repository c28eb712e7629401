//! Sends digests, acknowledgements and deltas. A send window limits the deltas in flight.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::crdt::{Delta, Version};
use crate::replication::{PeerState, Replication, ReplicationOutput};
use crate::types::limits::DELTA_BYTES_MAX;
use crate::types::{MemberId, NodeId, PeerTimeout, Time};
use crate::wire::message::{Ack, Digest, DigestRow, Message};

/// If the transfer of a journal stalls for this many digest intervals, the receiver drops the
/// entries of the unfinished transfer. A peer with the missing entries would probably have
/// announced them in a digest by then.
const STAGED_INTERVALS: u32 = 10;

/// Maximum bytes of other members' journals in flight to one peer. The last delta sent may exceed
/// the limit.
///
/// The limit keeps the send queue short while a joining node copies many journals. Application
/// messages use the same queue, so a long queue would delay them. The journal of this node has its
/// own send window, and does not count towards the limit.
const CATCH_UP_BYTES_MAX: usize = 4 * DELTA_BYTES_MAX;

/// If the transfer of a journal to a peer is idle for this long, its unacknowledged bytes stop
/// counting towards `CATCH_UP_BYTES_MAX`. Without this timeout, a lost delta could block the
/// transfer of other journals.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The transfer of one journal to one peer.
///
/// A delta is in flight until the peer acknowledges the delta or requests later entries. The stream
/// limits the number and size of deltas in flight, so that a slow peer costs little memory. A
/// stream has no end: it also sends the entries that are written later.
///
/// Invariants: `need` is at most `sent`. The versions in `in_flight` are in ascending order. They
/// are all above `need` and at most `sent`. `bytes` is the total size of the deltas in `in_flight`.
#[derive(Clone, Debug, Default)]
pub(super) struct Stream {
    /// The peer has received all entries up to this version. Some of these entries may become
    /// readable on the peer only after later deltas arrive.
    pub(super) need: Version,
    /// The next delta on the stream carries entries above this version.
    pub(super) sent: Version,
    /// For each unacknowledged delta, its last journal version and its size in bytes.
    in_flight: VecDeque<(Version, usize)>,
    bytes: usize,
    /// The time at which the stream was created or restarted.
    pub(super) began: Time,
    /// The time at which this node last sent a delta on the stream.
    sent_at: Time,
}

impl Stream {
    /// Maximum number of deltas in flight. The limit is high, so that small deltas need not wait
    /// for acknowledgements.
    const DELTAS_MAX: usize = 256;
    /// The stream sends another delta only while fewer than this many bytes are in flight. That
    /// delta may take the total above this number.
    const BYTES_MAX: usize = 3 * DELTA_BYTES_MAX;

    /// Creates a stream to a peer that has received all entries up to `from`.
    pub(super) fn new(now: Time, from: Version) -> Self {
        Self { need: from, sent: from, began: now, ..Self::default() }
    }

    /// Records that the peer has received all entries up to `version`, from this node or another
    /// member.
    pub(super) fn arrived(&mut self, version: Version) {
        self.need = self.need.max(version);
        self.sent = self.sent.max(version);
        while self.in_flight.front().is_some_and(|(end, _)| *end <= version) {
            let (_, bytes) = self.in_flight.pop_front().expect("just seen");
            self.bytes -= bytes;
        }
        self.check();
    }

    fn has_capacity(&self) -> bool {
        self.in_flight.len() < Self::DELTAS_MAX && self.bytes < Self::BYTES_MAX
    }

    fn send(&mut self, now: Time, delta: &Delta) {
        assert!(self.has_capacity(), "the window is not full");
        let bytes = delta.bytes();
        self.in_flight.push_back((delta.to, bytes));
        self.bytes += bytes;
        self.sent = delta.to;
        self.sent_at = now;
        self.check();
    }

    fn check(&self) {
        assert!(self.need <= self.sent, "only sent versions are acknowledged");
        debug_assert!(self.in_flight.iter().is_sorted(), "the deltas in flight are in order");
        debug_assert_eq!(self.bytes, self.in_flight.iter().map(|(_, bytes)| bytes).sum::<usize>());
    }
}

impl Replication {
    /// Returns `true` if [`handle_flush`](Self::handle_flush) may send a message, or if outputs are
    /// still queued.
    pub fn wants_flush(&self) -> bool {
        self.unsent && !self.peers.is_empty()
            || !self.acks_due.is_empty()
            || !self.acks_wanted.is_empty()
            || !self.outputs.is_empty()
    }

    /// Sends this node's new writes and its acknowledgements.
    pub fn handle_flush(&mut self, now: Time) {
        if mem::take(&mut self.unsent)
            && let Some(me) = self.me.clone()
        {
            let targets: Vec<NodeId> = self.peers.keys().cloned().collect();
            targets.iter().for_each(|peer| self.send_more(now, peer, &me));
        }
        while let Some((peer, closed)) = self.acks_due.pop_first() {
            self.send_ack(peer, closed.iter(), false);
        }
        while let Some(writer) = self.acks_wanted.pop_first() {
            let head = self.closed_head(&writer);
            let peers = self.peers.values().map(|peer| &peer.member_id);
            let behind = peers.filter(|peer| self.acked(&writer, peer) < head);
            for peer in Vec::from_iter(behind.map(|peer| peer.node().clone())) {
                self.send_ack(peer, [&writer].into_iter(), true);
            }
        }
    }

    /// Asks the peers to acknowledge the journal of another member up to `version`, which this
    /// node's copy must have reached. Otherwise, they would only tell the `writer`.
    ///
    /// The peers are asked once for each version. Heartbeats make up for lost messages.
    pub(crate) fn request_acks(&mut self, writer: &MemberId, version: Version) {
        if self.copies.get_mut(writer).is_some_and(|held| held.request_acks(version)) {
            self.acks_wanted.insert(writer.clone());
        }
    }

    fn send_ack<'a>(
        &mut self,
        to: NodeId,
        writers: impl Iterator<Item = &'a MemberId>,
        answer: bool,
    ) {
        let heads = writers.map(|writer| (writer.key(), self.closed_head(writer))).collect();
        let message = Message::Ack(Ack { heads, answer });
        self.outputs.push_back(ReplicationOutput::Send { to, message });
    }

    /// If the digest timer has expired, drops acknowledged tombstones, abandons stalled transfers,
    /// and sends a digest to a random peer.
    pub fn handle_timeout(&mut self, now: Time) {
        if self.next_digest.is_none_or(|at| now < at) {
            return;
        }
        self.schedule_digest(now);
        self.collect_tombstones();
        let timeout = self.settings.digest_interval.saturating_mul(STAGED_INTERVALS);
        self.copies.give_up_staged(now, self.clock.length(PeerTimeout::Answer(timeout)));
        let pick = self.random.below(self.peers.len().max(1) as u64) as usize;
        if let Some(peer) = self.peers.keys().nth(pick).cloned() {
            self.send_digest(&peer, true);
        }
        assert!(self.next_digest.is_some_and(|at| now < at), "all expired timers were handled");
    }

    pub(super) fn schedule_digest(&mut self, now: Time) {
        let wait = self.random.jittered(self.settings.digest_interval);
        self.next_digest = Some(now + wait.max(Duration::from_micros(1)));
    }

    /// Sends a peer a digest of all journals on this node. If `answer` is `true`, the digest asks
    /// the peer for a digest in return.
    pub fn send_digest(&mut self, to: &NodeId, answer: bool) {
        let row = |member_id: &MemberId| {
            let journal = self.journal(member_id).expect("every known incarnation has a journal");
            let head = journal.head();
            let floor = journal.floor();
            let fingerprint = journal.fingerprint();
            let silence_ms = self.silence_ms(member_id);
            DigestRow { member_id: member_id.clone(), head, fingerprint, floor, silence_ms }
        };
        let rows = self.writers().map(row).collect();
        let message = Message::Digest(Digest { rows, answer });
        self.outputs.push_back(ReplicationOutput::Send { to: to.clone(), message });
    }

    /// Sends the next deltas of `member_id`'s journal to a peer, until the send window is full. The
    /// journals of other members also share a limit of [`CATCH_UP_BYTES_MAX`] bytes in flight to
    /// the peer.
    pub(super) fn send_more(&mut self, now: Time, to: &NodeId, member_id: &MemberId) {
        let is_ours = self.me.as_ref() == Some(member_id);
        let silence_ms = if is_ours { 0 } else { self.silence_ms(member_id) };
        let journal = if is_ours {
            &self.own
        } else {
            let Some(held) = self.copies.get(member_id) else { return };
            held.copy().journal()
        };
        let Some(peer) = self.peers.get_mut(to) else { return };
        let mut room = if is_ours { usize::MAX } else { peer.room(now, self.me.as_ref()) };
        let Some(stream) = peer.streams.get_mut(member_id) else { return };
        while stream.has_capacity() && stream.in_flight.len() < self.settings.batch_max {
            if room == 0 && stream.sent < journal.head() {
                peer.waiting.insert(member_id.clone());
                return;
            }
            let Some(delta) = journal.delta(member_id, stream.sent, self.settings.budget) else {
                break;
            };
            stream.send(now, &delta);
            room = room.saturating_sub(delta.bytes());
            let message = Message::Delta(Delta { silence_ms, ..delta });
            self.outputs.push_back(ReplicationOutput::Send { to: to.clone(), message });
        }
    }

    /// Resumes sending journals to the peer `to`. Pauses again when the bytes in flight reach
    /// [`CATCH_UP_BYTES_MAX`].
    pub(super) fn send_waiting(&mut self, now: Time, to: &NodeId) {
        let me = self.me.clone();
        while let Some(peer) = self.peers.get_mut(to)
            && !peer.waiting.is_empty()
            && peer.room(now, me.as_ref()) > 0
        {
            let member_id = peer.waiting.pop_first().expect("a journal is waiting");
            self.send_more(now, to, &member_id);
        }
    }
}

impl PeerState {
    /// Returns how many more bytes of other members' journals this node may send to the peer now.
    fn room(&self, now: Time, me: Option<&MemberId>) -> usize {
        let others = self.streams.iter().filter(|(member_id, _)| me != Some(*member_id));
        let is_fresh = |stream: &&Stream| now.since(stream.sent_at) < CATCH_UP_TIMEOUT;
        let fresh = others.map(|(_, stream)| stream).filter(is_fresh);
        CATCH_UP_BYTES_MAX.saturating_sub(fresh.map(|stream| stream.bytes).sum())
    }
}
