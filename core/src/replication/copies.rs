//! This node's copies of other members' journals, and the rules for requesting missing entries.
//!
//! The size of each copy, their total size, and their number are limited. A faulty peer can send
//! journals of members that never existed. This node cannot tell these journals from those of
//! crashed members. Real and forged journals therefore share one limit, `max_all_journals_bytes`.
//! Set that limit above the total size of the cluster's real journals.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use crate::crdt::{Applied, Delta, DeltaError, Journal, JournalCopy, Version};
use crate::replication::ReplicationSettings;
use crate::types::limits::INCARNATIONS_MAX;
use crate::types::{Map, MemberId, MemberKey, NodeId, PeerClock, PeerTimeout, Set, Time};
use crate::wire::message::DigestRow;

/// A copy of a journal may grow to this size even if the other copies have used up
/// `max_all_journals_bytes`. New members can therefore still join.
const COPY_BYTES_MIN: usize = 64 << 10;

/// How long a node waits for missing entries before it repeats the request. For this long after a
/// delta arrives, heartbeats trigger no request, because more deltas may be in flight.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(200);

/// How long this node waits for the rest of an unfinished journal transfer. After this time, the
/// next heartbeat makes this node request the missing entries. This wait is longer than
/// [`RETRY_AFTER`], because a peer is probably still sending the rest.
const RETRY_AFTER_STAGED: Duration = Duration::from_secs(1);

/// Invariant: no incarnation is in both `held` and `forgotten`.
#[derive(Clone, Debug, Default)]
pub(super) struct Copies {
    held: Map<MemberId, CopyState>,
    forgotten: ForgottenKeys,
}

impl Copies {
    pub(super) fn get(&self, owner: &MemberId) -> Option<&CopyState> {
        self.held.get(owner)
    }

    pub(super) fn get_mut(&mut self, owner: &MemberId) -> Option<&mut CopyState> {
        self.held.get_mut(owner)
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&MemberId, &CopyState)> {
        self.held.iter()
    }

    pub(super) fn insert(&mut self, owner: MemberId, copy: CopyState) {
        self.held.insert(owner, copy);
        assert!(self.held.len() <= INCARNATIONS_MAX, "the number of incarnations is bounded");
        debug_assert!(self.held.keys().all(|owner| !self.is_forgotten(owner)));
    }

    pub(super) fn remove(&mut self, owner: &MemberId) -> Option<CopyState> {
        self.held.remove(owner)
    }

    pub(super) fn forget(&mut self, owner: &MemberId) {
        debug_assert!(!self.held.contains_key(owner), "the copy was removed");
        self.forgotten.insert(owner.key());
    }

    pub(super) fn is_forgotten(&self, owner: &MemberId) -> bool {
        self.forgotten.contains(owner.key())
    }

    /// Returns whether this node has the maximum number of journals. Its own journal counts too.
    pub(super) fn is_full(&self) -> bool {
        INCARNATIONS_MAX <= self.held.len() + 1
    }

    /// Returns the maximum size of the copy of `owner`'s journal. Takes O(j) time for j journals.
    ///
    /// The result can exceed `max_journal_bytes`, because a node with a full journal still writes
    /// entries when it takes over or ends a child. Copies of other journals can use up
    /// `max_all_journals_bytes`, but never force this copy to shrink.
    pub(super) fn bytes_max(&self, owner: &MemberId, settings: &ReplicationSettings) -> usize {
        let Some(copy) = self.held.get(owner).map(|held| &held.copy) else { return 0 };
        let all = self.held.values().map(|held| held.copy.size()).fold(0, usize::saturating_add);
        let others = all.saturating_sub(copy.size());
        let room = settings.max_all_journals_bytes.saturating_sub(others);
        let room = room.max(copy.journal().size()).max(COPY_BYTES_MIN);
        room.min(settings.max_journal_bytes.saturating_mul(4))
    }

    /// Returns the owner of the smallest copy that may be forged, because that owner has never
    /// connected to this node.
    pub(super) fn smallest_unproven(
        &self,
        is_peer: impl Fn(&MemberId) -> bool,
    ) -> Option<MemberId> {
        let relayed = self.held.iter().filter(|(owner, held)| !held.is_direct && !is_peer(owner));
        relayed.min_by_key(|(_, held)| held.copy.size()).map(|(owner, _)| owner.clone())
    }

    /// Cancels the pending requests to `peer` for each journal for which `lacks` returns `true`.
    pub(super) fn cancel_requests(&mut self, peer: &NodeId, lacks: impl Fn(&MemberId) -> bool) {
        for (_, held) in self.held.iter_mut().filter(|(writer, _)| lacks(writer)) {
            held.request.take_if(|request| request.of == *peer);
        }
    }

    pub(super) fn handle_disconnected(&mut self, peer: &NodeId) {
        self.cancel_requests(peer, |_| true);
        for held in self.held.values_mut() {
            held.waiting_peers.remove(peer);
        }
    }

    /// Drops the buffered entries of each transfer that has stalled for `timeout`. The missing
    /// entries are probably not available from any peer.
    pub(super) fn give_up_staged(&mut self, now: Time, timeout: Duration) {
        for held in self.held.values_mut() {
            if held.copy.staged_until().is_some() && timeout <= now.since(held.last_progress) {
                held.drop_staged();
            }
        }
    }

    /// Returns two counts: the journal copies with an unfinished transfer, and the pending
    /// requests for missing entries.
    pub(super) fn pending(&self) -> (usize, usize) {
        let staged = self.held.values().filter(|held| held.copy.staged_until().is_some());
        let request = self.held.values().filter(|held| held.request.is_some());
        (staged.count(), request.count())
    }
}

/// A copy of a journal, and its synchronisation state.
#[derive(Clone, Debug)]
pub(super) struct CopyState {
    copy: JournalCopy,
    silence: Duration,
    request: Option<PendingRequest>,
    /// The time at which the copy was created or last extended by a delta.
    last_progress: Time,
    /// The first time after `last_progress` that a heartbeat showed this copy to be behind.
    behind_since: Option<Time>,
    /// The version at which this copy was last known to equal the original journal. The field is
    /// set when a digest from the journal's owner matches the copy's latest version and content
    /// hash. The field is also set after this node has fetched the whole journal again from the
    /// owner.
    confirmed: Option<Version>,
    /// Set while the journal's owner reports a lower version than this copy has. The pair is the
    /// time of the first such report and the copy's version at that time.
    ahead_of_owner: Option<(Time, Version)>,
    /// Whether the journal's owner has had a session with this node. A session proves that the
    /// owner is a real node, and not the invention of a faulty peer.
    is_direct: bool,
    /// The version up to which this node has asked its peers to acknowledge the journal.
    acks_requested: Version,
    /// The peers that have asked this node to acknowledge the journal, each with a version that the
    /// copy has yet to reach.
    waiting_peers: Map<NodeId, Version>,
}

#[derive(Clone, Debug)]
struct PendingRequest {
    of: NodeId,
    from: Version,
    at: Time,
}

impl CopyState {
    pub(super) fn new(now: Time, silence: Duration, journal: Journal) -> Self {
        Self {
            copy: journal.into(),
            silence,
            request: None,
            last_progress: now,
            behind_since: None,
            confirmed: None,
            ahead_of_owner: None,
            is_direct: false,
            acks_requested: 0,
            waiting_peers: Map::new(),
        }
    }

    pub(super) fn copy(&self) -> &JournalCopy {
        &self.copy
    }

    pub(super) fn silence(&self) -> Duration {
        self.silence
    }

    pub(super) fn set_silence(&mut self, silence: Duration) {
        self.silence = silence;
    }

    pub(super) fn last_progress(&self) -> Time {
        self.last_progress
    }

    pub(super) fn is_direct(&self) -> bool {
        self.is_direct
    }

    pub(super) fn set_direct(&mut self) {
        self.is_direct = true;
    }

    pub(super) fn drop_staged(&mut self) {
        self.copy.drop_staged();
        self.request = None;
    }

    pub(super) fn collect_tombstones(&mut self, floor: Version) {
        self.copy.collect_tombstones(floor);
    }

    /// Returns whether to ask the peers for acknowledgements, because no earlier request has
    /// covered `version`.
    pub(super) fn request_acks(&mut self, version: Version) -> bool {
        assert!(version <= self.copy.head(), "a node asks only about entries that it has");
        let is_new = self.acks_requested < version;
        if is_new {
            self.acks_requested = self.copy.head();
        }
        is_new
    }

    /// Records that `peer` wants acknowledgements until the copy has reached `version`.
    pub(super) fn add_waiting_peer(&mut self, peer: &NodeId, version: Version) {
        if self.copy.head() < version {
            let wanted = self.waiting_peers.get_or_default(peer.clone());
            *wanted = version.max(*wanted);
        }
    }

    /// Returns the peers that want to hear of the copy's new head, and forgets those that have no
    /// later version to wait for.
    pub(super) fn poll_waiting_peers(&mut self) -> Vec<NodeId> {
        let peers = self.waiting_peers.keys().cloned().collect();
        let head = self.copy.head();
        self.waiting_peers.retain(|_, wanted| head < *wanted);
        peers
    }

    /// Applies `delta`, unless the copy would exceed `size_max`. `is_of_owner` tells whether the
    /// journal's owner has sent it.
    pub(super) fn apply(
        &mut self,
        now: Time,
        delta: Delta,
        size_max: usize,
        is_of_owner: bool,
    ) -> Result<Applied, DeltaError> {
        self.is_direct |= is_of_owner;
        let refetched = self.copy.refetching().is_some();
        let applied = self.copy.apply_within(delta, size_max)?;
        if matches!(applied, Applied::Staged(_) | Applied::Closed(_)) {
            self.last_progress = now;
            self.behind_since = None;
            self.request = None;
        }
        if refetched && matches!(applied, Applied::Closed(_)) {
            self.ahead_of_owner = None;
            self.confirmed = is_of_owner.then_some(self.copy.head());
        }
        Ok(applied)
    }

    /// Handles a heartbeat that shows the version `head`. Returns whether entries seem lost: the
    /// copy lacks them, and no delta has arrived recently.
    pub(super) fn suspects_loss(&mut self, now: Time, head: Version, clock: PeerClock) -> bool {
        if head <= self.copy.head() {
            return false;
        }
        // The heartbeat may have overtaken the deltas.
        let since = *self.behind_since.get_or_insert(now);
        let may_be_queued = !clock.has_expired(now, since, PeerTimeout::Message(Duration::ZERO));
        let is_staged = self.copy.staged_until().is_some();
        let timeout = if is_staged { RETRY_AFTER_STAGED } else { RETRY_AFTER };
        !may_be_queued && timeout <= now.since(self.last_progress)
    }

    /// Handles the owner's report that its journal ends at `head`. Returns whether the copy has
    /// been ahead for `timeout`. The caller must then request the whole journal.
    pub(super) fn handle_owner_head(
        &mut self,
        now: Time,
        head: Version,
        timeout: Duration,
    ) -> bool {
        let here = self.copy.head();
        let Some((since, _)) = self.ahead_of_owner.filter(|(_, version)| head < *version) else {
            self.ahead_of_owner = (head < here).then_some((now, here));
            return false;
        };
        let is_forged = timeout <= now.since(since);
        if is_forged {
            self.ahead_of_owner = None;
            self.copy.refetch(0);
        }
        is_forged
    }

    /// Returns whether `row` reports a different fingerprint for the same version. Once the
    /// journal's owner has confirmed the fingerprint for a version, other peers' rows are ignored.
    pub(super) fn differs_from(&mut self, row: &DigestRow, is_of_owner: bool) -> bool {
        let head = self.copy.head();
        let is_confirmed = !is_of_owner && self.confirmed == Some(head);
        if row.head != head || self.copy.refetching().is_some() || is_confirmed {
            return false;
        }
        let is_equal = row.fingerprint == self.copy.journal().fingerprint();
        if is_equal {
            self.confirmed = is_of_owner.then_some(head);
        }
        !is_equal
    }

    /// Prepares to receive the whole journal again.
    pub(super) fn refetch(&mut self) {
        self.copy.refetch(self.copy.head());
        self.request = None;
    }

    /// Returns the version above which to request entries from `peer`, or `None` if there is
    /// nothing to request. `peer` has all entries up to `head`, and has dropped its tombstones up
    /// to `floor`.
    ///
    /// Abandons an unfinished transfer that `peer` cannot complete, once it has stalled for
    /// `interval`.
    pub(super) fn missing(
        &mut self,
        now: Time,
        peer: &NodeId,
        (head, floor): (Version, Version),
        interval: Duration,
    ) -> Option<Version> {
        let closed = self.copy.head();
        let refetching = self.copy.refetching();
        if head <= closed && refetching.is_none_or(|least| head < least || head == 0) {
            // The peer has no newer entries than this node. Drop any pending request to this peer,
            // because the peer cannot answer it.
            self.request.take_if(|request| request.of == *peer);
            return None;
        }
        if self.copy.staged_until().is_some_and(|until| head < until) {
            // This node has received only the first deltas of a journal transfer, and `peer` lacks
            // the rest. Abandon the unfinished transfer if no delta has arrived for `interval`.
            if now.since(self.last_progress) < interval {
                return None;
            }
            self.copy.drop_staged();
        }
        Some(self.copy.need(floor)).filter(|need| *need < head)
    }

    /// Records a request to `peer` for the entries above version `need`, and returns whether to
    /// send it.
    ///
    /// To avoid duplicate transfers, a pending request suppresses new ones for [`RETRY_AFTER`], as
    /// measured by `clock`. A request to the same peer for a different version is always sent.
    pub(super) fn request(
        &mut self,
        now: Time,
        peer: &NodeId,
        need: Version,
        clock: PeerClock,
    ) -> bool {
        if let Some(request) = &self.request
            && !clock.has_expired(now, request.at, PeerTimeout::Answer(RETRY_AFTER))
            && (request.from == need || request.of != *peer)
        {
            return false;
        }
        self.request = Some(PendingRequest { of: peer.clone(), from: need, at: now });
        true
    }
}

/// The incarnations most recently passed to `Replication::forget`. This node refuses to copy their
/// journals.
///
/// Invariant: `order` contains each element of `keys` once.
#[derive(Clone, Debug, Default)]
struct ForgottenKeys {
    keys: Set<MemberKey>,
    order: VecDeque<MemberKey>,
}

impl ForgottenKeys {
    const LEN_MAX: usize = 16 << 10;

    fn insert(&mut self, key: MemberKey) {
        if !self.keys.insert(key) {
            return;
        }
        self.order.push_back(key);
        if self.order.len() > Self::LEN_MAX {
            let oldest = self.order.pop_front().expect("the queue is not empty");
            self.keys.remove(&oldest);
        }
        assert_eq!(self.keys.len(), self.order.len(), "the queue contains each key once");
        assert!(self.keys.len() <= Self::LEN_MAX, "the oldest keys are removed");
    }

    fn contains(&self, key: MemberKey) -> bool {
        self.keys.contains(&key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A cluster that runs for years forgets any number of incarnations.
    #[test]
    fn oldest_forgotten_key_makes_room_for_a_new_one() {
        let mut forgotten = ForgottenKeys::default();
        let last = ForgottenKeys::LEN_MAX as u64;
        (0..=last).for_each(|number| forgotten.insert(MemberKey(number)));
        let are_known = [0, 1, last].map(|number| forgotten.contains(MemberKey(number)));
        assert_eq!(are_known, [false, true, true]);
    }
}
