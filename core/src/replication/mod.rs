//! Replicates journals: each member writes its own journal, and copies the journals of all other
//! members.
//!
//! ```text
//!  own writes ────▶┌───────────────┐────▶ Send      deltas, digests, needs and acks for peers
//!  messages ──────▶│  Replication  │────▶ Changed   changes for readers
//!  sessions ──────▶│               │────▶ Closed    new heads of copies
//!                  └───────────────┘────▶ Appeared, Refused
//! ```
//!
//! * A copy of a journal is *closed* at a version if it has all entries up to that version. Readers
//!   see only the closed content of a copy. A transfer of newer entries can span several deltas.
//!   These entries are *staged*: they stay hidden until the whole transfer has arrived.
//! * A node *pushes* its new writes to its peers at each call of `handle_flush`. Pushes to a peer
//!   start once that peer has reported the *head* of its copy: the latest version that readers see.
//!   During a session, a node sends an entry again only if the peer requests it.
//! * A node *pulls* the entries that are missing in its copies. If a digest, a heartbeat or a delta
//!   shows that entries are missing, the node requests them from the sender of that message. A node
//!   requests each journal from one peer at a time, so that no two peers send the same entries.
//! * A node *acknowledges* new entries to their writer and to their sender. Other members learn of
//!   its copy from the next heartbeat. A member that cannot wait that long asks for
//!   acknowledgements too.
//! * A *digest* lists the head and a hash of each journal on a node. Digests reveal lost messages.
//!   They also reveal copies that have the same head but different content. Every session starts
//!   with an exchange of digests. Once per digest interval, a node also sends a digest to a random
//!   peer.
//!
//! The periodic work of replication takes time proportional to the number of members, not to the
//! number of names.

mod acks;
mod copies;
pub(crate) mod ended_ranges;
mod receive;
pub(crate) mod retention;
mod send;
pub(crate) mod shared_entries;
pub(crate) mod token_bucket;

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::crdt::{Change, DeltaLimits, Journal, Version};
use crate::replication::acks::Acks;
use crate::replication::copies::{Copies, CopyState};
use crate::replication::send::Stream;
use crate::replication::token_bucket::TokenBucket;
use crate::types::{
    Blob, Map, MemberId, MemberKey, NodeId, PeerClock, Random, Set, TableSecret, Time,
};
use crate::wire::message::Message;

/// A journal with at most this many tombstones keeps each one until even the down members have
/// acknowledged it. A full journal waits only for the members that are up.
const TOMBSTONES_MIN: usize = 1_024;

#[derive(Clone, Debug)]
pub struct ReplicationSettings {
    /// `batch_max` of `Config::tuning`.
    pub batch_max: usize,
    /// Interval at which a node sends a digest to a random peer. A shorter interval repairs lost
    /// messages sooner, but uses more bandwidth.
    pub digest_interval: Duration,
    /// How long a node remembers a member that sends no heartbeats. Once the member has been silent
    /// for half this time, no node creates a new copy of its journal. Otherwise, such a copy could
    /// reintroduce the member to nodes that have already forgotten it.
    pub forget_after: Duration,
    pub budget: DeltaLimits,
    /// The size at which a journal is full, in bytes.
    pub max_journal_bytes: usize,
    /// The size limit for all journal copies together, in bytes.
    pub max_all_journals_bytes: usize,
}

/// An action that [`Replication`] requests from the node. The node must carry out the actions in
/// order.
#[derive(Clone, Debug, Eq, PartialEq)]
#[must_use]
pub enum ReplicationOutput {
    /// Send `message` to the peer `to`. The message may be lost, duplicated or delayed.
    Send { to: NodeId, message: Message },
    /// This node has learned of the incarnation `member_id`, and has created an empty copy of its
    /// journal. `silence` is the time since the incarnation's last known heartbeat.
    Appeared { member_id: MemberId, silence: Duration },
    /// Reports changes to the visible entries of `member_id`'s journal. The journal is this node's
    /// own journal or a copy. `changes` contains each changed key once.
    Changed { member_id: MemberId, changes: Vec<Change> },
    /// The copy of `member_id`'s journal has advanced: readers now see all entries up to version
    /// `head`. The changes were already reported by [`Changed`](Self::Changed).
    Closed { member_id: MemberId, head: Version },
    /// A peer sent invalid data, which was ignored.
    Refused { from: MemberId, reason: String },
}

/// The journals on a node: its own journal, and copies of the journals of all other members.
///
/// The `handle_*` methods process events, and queue actions for `poll_output`.
/// [`poll_timeout`] returns the time by which to call [`handle_timeout`].
///
/// Invariants: A message from a peer never changes the journal `own`. The map `keys` has one entry
/// for `me`, and one for each incarnation in `copies`.
///
/// [`poll_timeout`]: Self::poll_timeout
/// [`handle_timeout`]: Self::handle_timeout
#[derive(Clone, Debug)]
pub struct Replication {
    settings: ReplicationSettings,
    random: Random,
    me: Option<MemberId>,
    own: Journal,
    copies: Copies,
    keys: Map<MemberKey, MemberId>,
    peers: Map<NodeId, PeerState>,
    acks: Acks,
    members: Set<MemberId>,
    /// The members that are up, including this node, sorted.
    live: Vec<NodeId>,
    /// Whether this node's journal may have entries that the next flush must send.
    unsent: bool,
    /// For each peer, the journals that this node must acknowledge at the next flush.
    acks_due: Map<NodeId, Set<MemberId>>,
    /// The copies for which the next flush must ask the peers for their acknowledgements.
    acks_wanted: Set<MemberId>,
    next_digest: Option<Time>,
    clock: PeerClock,
    outputs: VecDeque<ReplicationOutput>,
}

/// A peer with an open session.
#[derive(Clone, Debug)]
struct PeerState {
    member_id: MemberId,
    /// The journals that this node sends to the peer. This node's own journal is added once the
    /// peer has reported how much of that journal it already has.
    streams: Map<MemberId, Stream>,
    /// The journals of other members that this node cannot send to the peer yet, because too many
    /// bytes are in flight.
    waiting: Set<MemberId>,
    /// Limits how often this node answers the peer's requests for a digest.
    answers: TokenBucket,
    /// Limits how often this node resends entries to the peer.
    repeats: TokenBucket,
}

impl Replication {
    /// Creates the replication state, without peers. [`begin`](Self::begin) starts the journal of
    /// this node.
    pub fn new(settings: ReplicationSettings, random: Random, secret: TableSecret) -> Self {
        assert!(!settings.digest_interval.is_zero(), "the digest interval is not zero");
        Self {
            settings,
            random,
            me: None,
            own: Journal::with_secret(secret),
            copies: Copies::default(),
            keys: Map::new(),
            peers: Map::new(),
            acks: Acks::default(),
            members: Set::new(),
            live: Vec::new(),
            unsent: false,
            acks_due: Map::new(),
            acks_wanted: Set::new(),
            next_digest: None,
            clock: PeerClock::default(),
            outputs: VecDeque::new(),
        }
    }

    /// Starts the journal of `me`, a new incarnation of this node.
    ///
    /// # Panics
    ///
    /// Panics if the node already has an incarnation, or a copy of the journal of `me`.
    pub fn begin(&mut self, now: Time, me: MemberId) {
        assert!(self.me.is_none(), "the node has no incarnation yet");
        assert!(self.copies.get(&me).is_none(), "a new incarnation has no journal yet");
        self.keys.insert(me.key(), me.clone());
        self.me = Some(me);
        self.schedule_digest(now);
        let peers: Vec<NodeId> = self.peers.keys().cloned().collect();
        peers.iter().for_each(|peer| self.send_digest(peer, true));
        self.check();
    }

    /// Starts an empty journal for `me`, the new incarnation of this node. This node keeps the
    /// earlier incarnation's journal, and treats it like a copy of another member's journal. If
    /// this node already has the maximum number of journals, it first drops the copy with the
    /// fewest entries.
    ///
    /// # Panics
    ///
    /// Panics if there is no earlier incarnation, or if this node has a copy of the journal of
    /// `me`.
    pub fn begin_again(&mut self, now: Time, me: MemberId) {
        let smallest = self.copies.iter().min_by_key(|(_, held)| held.copy().journal().len());
        if self.copies.is_full()
            && let Some(smallest) = smallest.map(|(other, _)| other.clone())
        {
            self.remove(&smallest);
        }
        let before = self.me.take().expect("the node has an earlier incarnation");
        let empty = Journal::with_secret(self.own.secret());
        let journal = mem::replace(&mut self.own, empty);
        let mut held = CopyState::new(now, Duration::ZERO, journal);
        held.set_direct();
        self.copies.insert(before.clone(), held);
        self.acks.remove_member(&before);
        for peer in self.peers.values_mut() {
            peer.streams.remove(&before);
        }
        self.begin(now, me);
    }

    /// Sets the value of `key` in this node's journal, and returns the version of the write.
    ///
    /// # Panics
    ///
    /// Panics if this node has no incarnation yet ([`begin`](Self::begin)).
    pub fn put(&mut self, key: Blob, value: Blob) -> Version {
        assert!(self.me.is_some(), "only a node with an incarnation writes");
        let change = self.own.put(key, value);
        self.wrote(change)
    }

    /// Deletes `key` from this node's journal. Returns the version of the deletion, or `None` if
    /// the key does not exist. `reason` is a reason code that is replicated with the tombstone.
    pub fn delete(&mut self, key: &[u8], reason: u8) -> Option<Version> {
        let change = self.own.delete(key, reason)?;
        Some(self.wrote(change))
    }

    /// Sets the known members, both up and down.
    pub fn set_members(&mut self, members: &[MemberId]) {
        self.members = members.iter().cloned().collect();
    }

    pub fn set_live(&mut self, live: Vec<NodeId>) {
        assert!(live.is_sorted(), "the live members are sorted");
        self.live = live;
    }

    pub(crate) fn set_clock(&mut self, clock: PeerClock) {
        self.clock = clock;
    }

    /// Sets the time since the last direct or relayed heartbeat of `member_id`.
    pub fn set_silence(&mut self, member_id: &MemberId, silence: Duration) {
        if let Some(held) = self.copies.get_mut(member_id) {
            held.set_silence(silence);
        }
    }

    /// Drops the entries of an unfinished transfer of `member_id`'s journal. Call this when the
    /// member is down, because the rest may never arrive.
    pub fn drop_staged(&mut self, member_id: &MemberId) {
        if let Some(held) = self.copies.get_mut(member_id) {
            held.drop_staged();
        }
    }

    /// Removes the copy of `member_id`'s journal. If a peer offers the journal later, this node
    /// copies it again.
    ///
    /// Takes O(n) time for n live entries in the journal.
    pub fn remove(&mut self, member_id: &MemberId) {
        self.acks.remove_member(member_id);
        let Some(held) = self.copies.remove(member_id) else { return };
        self.keys.remove(&member_id.key());
        self.acks.remove_journal(member_id);
        for closed in self.acks_due.values_mut() {
            closed.remove(member_id);
        }
        self.acks_wanted.remove(member_id);
        self.members.remove(member_id);
        for peer in self.peers.values_mut() {
            peer.streams.remove(member_id);
            peer.waiting.remove(member_id);
        }
        let journal = held.copy().journal();
        let version = journal.head();
        let changes = journal.iter().map(|(key, _, value)| Change::vanished(version, key, value));
        self.changed(member_id.clone(), changes.collect());
        self.check();
    }

    /// Removes the copy of `member_id`'s journal, and prevents this node from copying the journal
    /// again.
    ///
    /// This node remembers only the last 16,384 incarnations that were passed to this method. It
    /// may copy the journals of the other incarnations again.
    pub fn forget(&mut self, member_id: &MemberId) {
        assert!(self.me.as_ref() != Some(member_id), "a node does not forget itself");
        self.remove(member_id);
        self.copies.forget(member_id);
    }

    /// Returns the writer with this key, if this node has its journal.
    pub fn writer(&self, key: MemberKey) -> Option<&MemberId> {
        self.keys.get(&key)
    }

    pub fn is_forgotten(&self, member_id: &MemberId) -> bool {
        self.copies.is_forgotten(member_id)
    }

    pub fn last_progress(&self, member_id: &MemberId) -> Option<Time> {
        self.copies.get(member_id).map(CopyState::last_progress)
    }

    pub fn head(&self) -> Version {
        self.own.head()
    }

    pub fn own_size(&self) -> usize {
        self.own.size()
    }

    /// Iterates over the owners of all journals on this node, including its own journal.
    pub fn writers(&self) -> impl Iterator<Item = &MemberId> {
        self.me.iter().chain(self.copies.iter().map(|(owner, _)| owner))
    }

    /// Returns the journal of `member_id`. Omits the entries of an unfinished transfer.
    pub fn journal(&self, member_id: &MemberId) -> Option<&Journal> {
        if self.me.as_ref() == Some(member_id) {
            return Some(&self.own);
        }
        self.copies.get(member_id).map(|held| held.copy().journal())
    }

    pub fn value(&self, member_id: &MemberId, key: &[u8]) -> Option<&Blob> {
        self.journal(member_id)?.get(key)
    }

    /// Iterates over the live entries of `member_id`'s journal, in the order of their versions.
    pub fn entries(&self, member_id: &MemberId) -> impl Iterator<Item = (&Blob, Version, &Blob)> {
        self.journal(member_id).into_iter().flat_map(Journal::iter)
    }

    /// Returns the version up to which this node can read `member_id`'s journal, or 0 if the
    /// journal is unknown.
    pub fn closed_head(&self, member_id: &MemberId) -> Version {
        self.journal(member_id).map_or(0, Journal::head)
    }

    /// Returns whether `member_id` has had a session with this node.
    pub(crate) fn has_met(&self, member_id: &MemberId) -> bool {
        self.copies.get(member_id).is_some_and(CopyState::is_direct)
    }

    /// Like [`closed_head`](Self::closed_head) for a copy, but includes an unfinished transfer.
    pub(crate) fn received(&self, member_id: &MemberId) -> Version {
        self.copies.get(member_id).map_or(0, |held| held.copy().received())
    }

    /// Returns the version up to which `peer` still holds `journal`, by its latest reports. This
    /// can decrease, unlike [`acked`](Self::acked).
    pub(crate) fn held_by(&self, journal: &MemberId, peer: &MemberId) -> Version {
        self.acks.held(journal, peer)
    }

    /// Returns whether `peer` has a copy of `journal` by its last digest. That includes a copy
    /// that it is still fetching, for which [`held_by`](Self::held_by) returns 0.
    pub(crate) fn is_listed_by(&self, journal: &MemberId, peer: &MemberId) -> bool {
        self.acks.is_listed(journal, peer)
    }

    pub fn fingerprint(&self, member_id: &MemberId) -> u64 {
        self.journal(member_id).map_or(0, Journal::fingerprint)
    }

    /// Returns the version up to which the member `by` has acknowledged `journal`.
    pub fn acked(&self, journal: &MemberId, by: &MemberId) -> Version {
        if self.me.as_ref() == Some(by) {
            return self.closed_head(journal);
        }
        self.acks.acked(journal, by)
    }

    /// Returns whether the copy of `member_id`'s journal is complete. A copy is complete if all
    /// transfers into it have finished and no member is known to have a newer version.
    pub fn is_complete(&self, member_id: &MemberId) -> bool {
        let Some(copy) = self.copies.get(member_id).map(CopyState::copy) else { return false };
        let is_closed = copy.staged_until().is_none() && copy.refetching().is_none();
        is_closed && self.acks.highest(member_id) <= copy.head()
    }

    /// Returns whether this node lacks the journal of `owner` and already has the maximum number of
    /// journals.
    pub(crate) fn has_no_capacity_for(&self, owner: &MemberId) -> bool {
        self.copies.is_full() && self.journal(owner).is_none()
    }

    pub fn poll_output(&mut self) -> Option<ReplicationOutput> {
        self.outputs.pop_front()
    }

    pub fn queued(&self) -> usize {
        self.outputs.len()
    }

    pub fn poll_timeout(&self) -> Option<Time> {
        self.next_digest
    }

    pub fn pending(&self) -> (usize, usize) {
        self.copies.pending()
    }

    fn wrote(&mut self, change: Change) -> Version {
        let version = change.version;
        self.unsent = true;
        let me = self.me.clone().expect("only a node with an incarnation writes");
        self.changed(me, Vec::from([change]));
        assert_eq!(self.own.head(), version, "the write is the new head");
        version
    }

    fn changed(&mut self, member_id: MemberId, changes: Vec<Change>) {
        if !changes.is_empty() {
            self.outputs.push_back(ReplicationOutput::Changed { member_id, changes });
        }
    }

    fn refuse(&mut self, from: &MemberId, reason: impl Into<String>) {
        self.outputs
            .push_back(ReplicationOutput::Refused { from: from.clone(), reason: reason.into() });
    }

    fn silence_ms(&self, member_id: &MemberId) -> u64 {
        let silence = self.copies.get(member_id).map_or(Duration::ZERO, CopyState::silence);
        u64::try_from(silence.as_millis()).unwrap_or(u64::MAX)
    }

    /// Drops the tombstones of this node's journal that all members have acknowledged.
    ///
    /// If the journal has too many tombstones (`is_long`), this node does not wait for members that
    /// are down. A down member can then miss a tombstone, and must receive the whole journal when
    /// it returns. That transfer is cheap, because the journal is much smaller without its
    /// tombstones. This node also does not wait for down members if the journal is full, because
    /// dropping tombstones frees space.
    fn collect_tombstones(&mut self) {
        let Some(me) = &self.me else { return };
        if self.members.is_empty() && !(self.copies.iter().len() == 0 && self.peers.is_empty()) {
            return;
        }
        let tombstones_min = TOMBSTONES_MIN.min(self.settings.batch_max);
        let is_long = self.own.live_count().max(tombstones_min) < self.own.tombstone_count();
        let is_long = is_long || self.settings.max_journal_bytes <= self.own.size();
        let is_up = |member: &MemberId| self.live.binary_search(member.node()).is_ok();
        let counting = self.members.iter().filter(|member| !is_long || is_up(member));
        let acked = counting.map(|member| self.acked(me, member));
        let floor = acked.min().unwrap_or(self.own.head());
        self.own.collect_tombstones(floor);
    }

    fn check(&self) {
        let journals = self.copies.iter().len() + usize::from(self.me.is_some());
        assert_eq!(self.keys.len(), journals, "every incarnation has a key");
        debug_assert!(self.me.as_ref().is_none_or(|me| self.copies.get(me).is_none()));
        let secret = self.own.secret();
        debug_assert!(self.copies.iter().all(|(_, held)| held.copy().journal().secret() == secret));
    }
}

impl PeerState {
    fn new(member_id: MemberId) -> Self {
        let streams = Map::new();
        let waiting = Set::new();
        let answers = TokenBucket::default();
        let repeats = TokenBucket::default();
        Self { member_id, streams, waiting, answers, repeats }
    }
}

#[cfg(test)]
mod tests;
