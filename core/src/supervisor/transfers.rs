//! Fetches the states of children from other members, one chunk at a time.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::effect::Effect;
use crate::types::limits::CHUNK_BYTES_MAX;
use crate::types::{Blob, ChildKey, Map, MemberId, MemberKey, Set, Time};
use crate::wire::message::{ChunkId, Message, StateChunk};

/// The maximum number of bytes that this node has requested from one member and not yet received.
/// The limit keeps the member's send queue from overflowing.
const WINDOW_BYTES: usize = 4 * CHUNK_BYTES_MAX;

/// An upper bound on the bytes that a frame adds to a chunk of state.
const FRAME_OVERHEAD: usize = 128;

/// The ongoing transfers of child state from other members to this node. Each child has at most one
/// transfer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Transfers {
    by_child: Map<ChildKey, Transfer>,
    /// The flow control window for each member. A member has an entry only while this node fetches
    /// a child's state from that member.
    windows: Map<MemberId, Window>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Transfer {
    /// The member that has the child's state.
    pub(super) from: MemberId,
    /// The id that the member `from` uses for the requested state.
    number: u64,
    /// The length of the whole state.
    bytes: usize,
    chunks: Vec<Blob>,
    /// The time at which the transfer began to wait for its next chunk. Retries do not reset this
    /// time.
    active_at: Time,
}

/// Limits the bytes that this node has requested from one member and not yet received.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Window {
    /// The bytes reserved for the transfers in progress: the sum of their [`Transfer::cost`].
    used: usize,
    /// The transfers that wait for room in the window.
    queued: Set<ChildKey>,
    last_chunk_at: Time,
}

impl Transfer {
    pub(super) fn location(&self) -> (MemberKey, u64) {
        (self.from.key(), self.number)
    }

    /// Returns the size of the largest frame of this transfer.
    fn cost(&self) -> usize {
        self.bytes.min(CHUNK_BYTES_MAX) + FRAME_OVERHEAD
    }

    fn missing_bytes(&self) -> usize {
        self.bytes.saturating_sub(self.chunks.len() * CHUNK_BYTES_MAX)
    }

    fn next_chunk(&self, (scope, child): ChildKey) -> ChunkId {
        ChunkId { scope, child, number: self.number, index: self.chunks.len() as u64 }
    }

    fn request(&self, key: ChildKey) -> Effect {
        let message = Message::ChunkRequest(self.next_chunk(key));
        Effect::SendToIncarnation { to: self.from.clone(), message }
    }
}

impl Transfers {
    pub(super) fn get(&self, key: &ChildKey) -> Option<&Transfer> {
        self.by_child.get(key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &ChildKey> {
        self.by_child.keys()
    }

    pub(super) fn len(&self) -> usize {
        self.by_child.len()
    }

    #[cfg(feature = "flight")]
    pub(super) fn visit_payloads(&mut self, visit: impl FnMut(&mut Blob)) {
        self.by_child.values_mut().flat_map(|transfer| &mut transfer.chunks).for_each(visit);
    }

    /// Starts to fetch the state that the process `number` produced on the member `from`. Replaces
    /// an earlier transfer for the child `key`.
    pub(super) fn begin(
        &mut self,
        now: Time,
        key: ChildKey,
        (from, number): (MemberId, u64),
        bytes: usize,
        effects: &mut VecDeque<Effect>,
    ) {
        self.remove(&key, effects);
        self.windows.get_or_default(from.clone()).queued.insert(key);
        let transfer =
            Transfer { from: from.clone(), number, bytes, chunks: Vec::new(), active_at: now };
        self.by_child.insert(key, transfer);
        self.fill_window(&from, effects);
    }

    /// Ends the transfer of the state of the child `key`. Then starts queued transfers from the
    /// same member, as far as the limit on bytes in flight allows.
    pub(super) fn remove(
        &mut self,
        key: &ChildKey,
        effects: &mut VecDeque<Effect>,
    ) -> Option<Transfer> {
        let transfer = self.by_child.remove(key)?;
        let window = self.windows.get_mut(&transfer.from).expect("each transfer has a window");
        if !window.queued.remove(key) {
            window.used -= transfer.cost();
        }
        self.fill_window(&transfer.from, effects);
        Some(transfer)
    }

    fn fill_window(&mut self, from: &MemberId, effects: &mut VecDeque<Effect>) {
        let window = self.windows.get_mut(from).expect("each transfer has a window");
        while window.used < WINDOW_BYTES
            && let Some(key) = window.queued.pop_first()
        {
            let transfer = self.by_child.get_mut(&key).expect("queued transfers exist");
            transfer.active_at = transfer.active_at.max(window.last_chunk_at);
            window.used += transfer.cost();
            effects.push_back(transfer.request(key));
        }
        if window.used == 0 {
            self.windows.remove(from);
        }
    }

    /// Stores a chunk of a child's state, and requests the next chunk. Returns the whole state once
    /// the last chunk has arrived. Ignores a chunk that is not the next one, or that has the wrong
    /// length.
    pub(super) fn handle_chunk(
        &mut self,
        now: Time,
        from: &MemberId,
        StateChunk { id, bytes }: StateChunk,
        effects: &mut VecDeque<Effect>,
    ) -> Option<((MemberKey, u64), Blob)> {
        let key = (id.scope, id.child);
        let transfer = self.by_child.get_mut(&key).filter(|transfer| transfer.from == *from)?;
        let window = self.windows.get_mut(from).filter(|window| !window.queued.contains(&key))?;
        let length = transfer.missing_bytes().min(CHUNK_BYTES_MAX);
        if id != transfer.next_chunk(key) || bytes.len() != length {
            return None;
        }
        (window.last_chunk_at, transfer.active_at) = (now, now);
        transfer.chunks.push(bytes);
        if 0 < transfer.missing_bytes() {
            effects.push_back(transfer.request(key));
            return None;
        }
        let transfer = self.remove(&key, effects)?;
        let chunks: Vec<&[u8]> = transfer.chunks.iter().map(Blob::as_bytes).collect();
        Some((transfer.location(), Blob::from(chunks.concat())))
    }

    /// Repeats the request of each transfer that has been stalled for at least `interval`.
    pub(super) fn retry(&self, now: Time, interval: Duration, effects: &mut VecDeque<Effect>) {
        let stalled = self.stalled(now, interval);
        let sent = stalled.filter(|(key, of, _)| !self.windows[&of.from].queued.contains(key));
        effects.extend(sent.map(|(key, transfer, _)| transfer.request(key)));
    }

    /// Iterates over the transfers that have been stalled for at least `duration`. Each item
    /// includes how long the transfer has been stalled.
    ///
    /// A transfer fetches a child's state from another member, in chunks. It is stalled while that
    /// member sends no chunks at all. If the member sends chunks only for other transfers, the
    /// requested chunk may just be queued behind them. Only a quarter of that waiting time counts
    /// as stalled.
    pub(super) fn stalled(
        &self,
        now: Time,
        duration: Duration,
    ) -> impl Iterator<Item = (ChildKey, &Transfer, Duration)> {
        self.by_child.iter().filter_map(move |(&key, transfer)| {
            let window = &self.windows[&transfer.from];
            let mut silence = now.since(transfer.active_at.max(window.last_chunk_at));
            if !window.queued.contains(&key) {
                silence = silence.max(now.since(transfer.active_at) / 4);
            }
            (duration <= silence).then_some((key, transfer, silence))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ChildId, Incarnation, NodeId, Scope};

    fn member(name: &str) -> MemberId {
        MemberId::new(NodeId::new(name).unwrap(), Incarnation { counter: 1, nonce: 1 })
    }

    fn key(number: u8) -> ChildKey {
        (Scope::named("default"), ChildId::from_bytes([number; 16]))
    }

    fn chunk(child: u8, index: u64, length: usize) -> StateChunk {
        let (scope, child) = key(child);
        let bytes = Blob::from(alloc::vec![index as u8; length]);
        StateChunk { id: ChunkId { scope, child, number: 7, index }, bytes }
    }

    #[test]
    fn only_the_next_chunk_is_accepted() {
        let (mut transfers, effects, a) = (Transfers::default(), &mut VecDeque::new(), member("a"));
        transfers.begin(Time::ZERO, key(1), (a.clone(), 7), CHUNK_BYTES_MAX + 2, effects);
        let mut receive = |from, chunk| transfers.handle_chunk(Time::ZERO, from, chunk, effects);
        let (first, b) = (|| chunk(1, 0, CHUNK_BYTES_MAX), member("b"));
        for (from, chunk) in [(&a, chunk(1, 1, 2)), (&a, chunk(1, 0, 2)), (&a, first())] {
            assert_eq!(receive(from, chunk), None);
        }
        for (from, chunk) in [(&a, first()), (&b, chunk(1, 1, 2)), (&a, chunk(1, 1, 3))] {
            assert_eq!(receive(from, chunk), None);
        }
        let (id, state) = receive(&a, chunk(1, 1, 2)).unwrap();
        assert_eq!((id, &state[CHUNK_BYTES_MAX - 1..]), ((a.key(), 7), [0, 1, 1].as_slice()));
        assert_eq!(effects.len(), 2, "each chunk is requested once");
        assert!(transfers.by_child.is_empty() && transfers.windows.is_empty());
    }

    #[test]
    fn lost_chunk_is_requested_again_while_other_chunks_arrive() {
        let (mut transfers, effects, a) = (Transfers::default(), &mut VecDeque::new(), member("a"));
        transfers.begin(Time::ZERO, key(1), (a.clone(), 7), 1, effects);
        let now = Time::from_millis(400);
        transfers.begin(now, key(2), (a.clone(), 7), 1, effects);
        assert!(transfers.handle_chunk(now, &a, chunk(2, 0, 1), effects).is_some());
        effects.clear();
        transfers.retry(now, Duration::from_millis(100), effects);
        assert_eq!(effects.len(), 1);
    }

    #[test]
    fn each_member_has_its_own_window() {
        let (mut transfers, effects) = (Transfers::default(), &mut VecDeque::new());
        for child in 0..10 {
            transfers.begin(Time::ZERO, key(child), (member("a"), 7), CHUNK_BYTES_MAX, effects);
        }
        assert_eq!(effects.len(), 4);
        transfers.begin(Time::ZERO, key(10), (member("b"), 7), 0, effects);
        assert_eq!(effects.len(), 5);
        transfers.remove(&key(9), effects);
        assert_eq!(effects.len(), 5, "a queued transfer frees no room");
        transfers.remove(&key(0), effects);
        assert_eq!(effects.len(), 6);
        transfers.retry(Time::from_millis(1), Duration::from_millis(1), effects);
        assert_eq!(effects.len(), 6 + 5);
    }
}
