//! Fetches the states of moving children and of conflict losers from other members, in chunks.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use crate::effect::Effect;
use crate::types::limits::CHUNK_BYTES_MAX;
use crate::types::{Blob, Map, MemberId, Set, Time};
use crate::wire::message::{ChunkId, Message, StateChunk, StateId};

/// The maximum number of bytes that this node has requested from one member and not yet received.
/// The limit keeps the member's send queue from overflowing.
const WINDOW_BYTES: usize = 4 * CHUNK_BYTES_MAX;

/// An upper bound on the bytes that a frame adds to a chunk of state.
const FRAME_OVERHEAD: usize = 128;

/// Returns the effect that sends the chunk `id` of `state`; `None` if the state has no such chunk.
pub(crate) fn send_chunk(to: &MemberId, id: ChunkId, state: &[u8]) -> Option<Effect> {
    let rest = state.get(usize::try_from(id.index).ok()?.checked_mul(CHUNK_BYTES_MAX)?..)?;
    let bytes = Blob::from(&rest[..rest.len().min(CHUNK_BYTES_MAX)]);
    let message = Message::StateChunk(StateChunk { id, bytes });
    Some(Effect::SendToIncarnation { to: to.clone(), message })
}

/// The ongoing transfers of states to this node, at most one for each key `K`.
#[derive(Clone, Debug)]
pub(crate) struct Transfers<K: Ord> {
    by_key: Map<K, Transfer>,
    /// The flow control window of each member from which this node fetches a state.
    windows: Map<MemberId, Window<K>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Transfer {
    /// The member that has the state.
    pub(super) from: MemberId,
    state: StateId,
    /// The length of the whole state.
    bytes: usize,
    chunks: Vec<Blob>,
    /// The time at which the transfer began to wait for its next chunk. Retries do not reset this
    /// time.
    active_at: Time,
}

/// Limits the bytes that this node has requested from one member and not yet received.
#[derive(Clone, Debug)]
struct Window<K: Ord> {
    /// The bytes reserved for the transfers in progress: the sum of their [`Transfer::cost`].
    used: usize,
    /// How many more transfers may start. The limit is `batch_max` in `Config::tuning`.
    free_slots: usize,
    /// The transfers that wait for room in the window.
    queued: Set<K>,
    last_chunk_at: Time,
}

impl Transfer {
    pub(crate) fn fetches(&self, from: &MemberId, state: StateId) -> bool {
        self.from == *from && self.state == state
    }

    /// Returns the size of the largest frame of this transfer.
    fn cost(&self) -> usize {
        self.bytes.min(CHUNK_BYTES_MAX) + FRAME_OVERHEAD
    }

    fn missing_bytes(&self) -> usize {
        self.bytes.saturating_sub(self.chunks.len() * CHUNK_BYTES_MAX)
    }

    fn next_chunk(&self) -> ChunkId {
        ChunkId { state: self.state, index: self.chunks.len() as u64 }
    }

    fn request(&self) -> Effect {
        Effect::RequestChunk { from: self.from.clone(), id: self.next_chunk() }
    }
}

impl<K: Ord> Default for Transfers<K> {
    fn default() -> Self {
        Self { by_key: Map::new(), windows: Map::new() }
    }
}

impl<K: Copy + Ord> Transfers<K> {
    pub(crate) fn get(&self, key: &K) -> Option<&Transfer> {
        self.by_key.get(key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        self.by_key.keys()
    }

    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Starts to fetch `state` from the member `from`. Replaces an earlier transfer for `key`.
    pub(crate) fn begin(
        &mut self,
        now: Time,
        key: K,
        (from, state): (MemberId, StateId),
        bytes: usize,
        batch_max: usize,
        effects: &mut VecDeque<Effect>,
    ) {
        self.remove(&key, effects);
        let empty = || Window {
            used: 0,
            free_slots: batch_max,
            queued: Set::new(),
            last_chunk_at: Time::ZERO,
        };
        self.windows.get_or_insert_with(from.clone(), empty).queued.insert(key);
        let transfer =
            Transfer { from: from.clone(), state, bytes, chunks: Vec::new(), active_at: now };
        self.by_key.insert(key, transfer);
        self.fill_window(&from, effects);
    }

    /// Ends the transfer for `key`, and starts the queued transfers that now fit into the window.
    pub(crate) fn remove(&mut self, key: &K, effects: &mut VecDeque<Effect>) -> Option<Transfer> {
        let transfer = self.by_key.remove(key)?;
        let window = self.windows.get_mut(&transfer.from).expect("each transfer has a window");
        if !window.queued.remove(key) {
            window.used -= transfer.cost();
            window.free_slots += 1;
        }
        self.fill_window(&transfer.from, effects);
        Some(transfer)
    }

    fn fill_window(&mut self, from: &MemberId, effects: &mut VecDeque<Effect>) {
        let window = self.windows.get_mut(from).expect("each transfer has a window");
        while window.used < WINDOW_BYTES
            && 0 < window.free_slots
            && let Some(key) = window.queued.pop_first()
        {
            let transfer = self.by_key.get_mut(&key).expect("queued transfers exist");
            transfer.active_at = transfer.active_at.max(window.last_chunk_at);
            window.used += transfer.cost();
            window.free_slots -= 1;
            effects.push_back(transfer.request());
        }
        if window.used == 0 {
            self.windows.remove(from);
        }
    }

    /// Stores a chunk of a state, and requests the next chunk. Returns the whole state once
    /// the last chunk has arrived. Ignores a chunk that is not the next one, or that has the wrong
    /// length.
    pub(crate) fn handle_chunk(
        &mut self,
        now: Time,
        (from, key): (&MemberId, K),
        StateChunk { id, bytes }: StateChunk,
        effects: &mut VecDeque<Effect>,
    ) -> Option<Blob> {
        let transfer = self.by_key.get_mut(&key).filter(|transfer| transfer.from == *from)?;
        let window = self.windows.get_mut(from).filter(|window| !window.queued.contains(&key))?;
        let length = transfer.missing_bytes().min(CHUNK_BYTES_MAX);
        if id != transfer.next_chunk() || bytes.len() != length {
            return None;
        }
        window.last_chunk_at = now;
        transfer.active_at = now;
        transfer.chunks.push(bytes);
        if 0 < transfer.missing_bytes() {
            effects.push_back(transfer.request());
            return None;
        }
        let transfer = self.remove(&key, effects)?;
        let chunks: Vec<&[u8]> = transfer.chunks.iter().map(Blob::as_bytes).collect();
        Some(Blob::from(chunks.concat()))
    }

    /// Repeats the request of each transfer that has been stalled for at least `interval`.
    pub(crate) fn retry(&self, now: Time, interval: Duration, effects: &mut VecDeque<Effect>) {
        let stalled = self.stalled(now, interval);
        let sent =
            stalled.filter(|(key, transfer, _)| !self.windows[&transfer.from].queued.contains(key));
        effects.extend(sent.map(|(_, transfer, _)| transfer.request()));
    }

    /// Iterates over the transfers that have been stalled for at least `duration`. Each item
    /// includes how long the transfer has been stalled.
    ///
    /// A transfer is stalled while its member sends no chunks at all. If the member sends chunks
    /// only for other transfers, the requested chunk may just be queued behind them. Only a quarter
    /// of that waiting time counts as stalled.
    pub(super) fn stalled(
        &self,
        now: Time,
        duration: Duration,
    ) -> impl Iterator<Item = (K, &Transfer, Duration)> {
        self.by_key.iter().filter_map(move |(&key, transfer)| {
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
    use crate::testing::network::member;

    const STATE: StateId = StateId::Lost(7, 1);

    fn chunk(index: u64, length: usize) -> StateChunk {
        let bytes = Blob::from(alloc::vec![index as u8; length]);
        StateChunk { id: ChunkId { state: STATE, index }, bytes }
    }

    #[test]
    fn only_the_next_chunk_is_accepted() {
        let mut transfers = Transfers::default();
        let effects = &mut VecDeque::new();
        let a = member(0, 1);
        transfers.begin(
            Time::ZERO,
            1,
            (a.clone(), STATE),
            CHUNK_BYTES_MAX + 2,
            usize::MAX,
            effects,
        );
        let mut receive =
            |from, chunk| transfers.handle_chunk(Time::ZERO, (from, 1), chunk, effects);
        let first = || chunk(0, CHUNK_BYTES_MAX);
        let b = member(1, 1);
        for (from, chunk) in [(&a, chunk(1, 2)), (&a, chunk(0, 2)), (&a, first())] {
            assert_eq!(receive(from, chunk), None);
        }
        for (from, chunk) in [(&a, first()), (&b, chunk(1, 2)), (&a, chunk(1, 3))] {
            assert_eq!(receive(from, chunk), None);
        }
        let state = receive(&a, chunk(1, 2)).unwrap();
        assert_eq!(state[CHUNK_BYTES_MAX - 1..], [0, 1, 1]);
        assert_eq!(effects.len(), 2, "each chunk is requested once");
        assert!(transfers.by_key.is_empty() && transfers.windows.is_empty());
    }

    #[test]
    fn repeated_chunk_is_not_taken_for_the_next() {
        let mut transfers = Transfers::default();
        let effects = &mut VecDeque::new();
        let a = member(0, 1);
        let bytes = 2 * CHUNK_BYTES_MAX;
        transfers.begin(Time::ZERO, 1, (a.clone(), STATE), bytes, usize::MAX, effects);
        let states = [0, 0, 1].map(|index| {
            transfers.handle_chunk(Time::ZERO, (&a, 1), chunk(index, CHUNK_BYTES_MAX), effects)
        });
        assert_eq!(states.map(|state| state.map(|state| state[bytes - 1])), [None, None, Some(1)]);
    }

    /// The loser has resumed and lost again, while a chunk of its earlier state was in flight.
    #[test]
    fn late_chunk_of_a_replaced_state_is_ignored() {
        let mut transfers = Transfers::default();
        let effects = &mut VecDeque::new();
        let a = member(0, 1);
        let later = StateId::Lost(7, 2);
        for state in [STATE, later] {
            transfers.begin(Time::ZERO, 1, (a.clone(), state), 3, usize::MAX, effects);
        }
        let states = [(STATE, "old"), (later, "new")].map(|(state, text)| {
            let chunk = StateChunk { id: ChunkId { state, index: 0 }, bytes: text.into() };
            transfers.handle_chunk(Time::ZERO, (&a, 1), chunk, effects)
        });
        assert_eq!(states, [None, Some("new".into())]);
    }

    #[test]
    fn replaced_transfer_frees_its_place_in_the_window() {
        let mut transfers = Transfers::default();
        let effects = &mut VecDeque::new();
        for state in [STATE, StateId::Lost(7, 2)] {
            transfers.begin(Time::ZERO, 1, (member(0, 1), state), 3, 1, effects);
        }
        assert_eq!(effects.len(), 2, "each of the states is requested");
    }

    #[test]
    fn lost_chunk_is_requested_again_while_other_chunks_arrive() {
        let mut transfers = Transfers::default();
        let effects = &mut VecDeque::new();
        let a = member(0, 1);
        transfers.begin(Time::ZERO, 1, (a.clone(), STATE), 1, usize::MAX, effects);
        let now = Time::from_millis(400);
        transfers.begin(now, 2, (a.clone(), STATE), 1, usize::MAX, effects);
        assert!(transfers.handle_chunk(now, (&a, 2), chunk(0, 1), effects).is_some());
        effects.clear();
        transfers.retry(now, Duration::from_millis(100), effects);
        assert_eq!(effects.len(), 1);
    }

    #[test]
    fn queued_transfer_is_not_stalled_while_others_get_chunks() {
        let mut transfers = Transfers::default();
        let effects = &mut VecDeque::new();
        let a = member(0, 1);
        for child in [1, 2] {
            transfers.begin(Time::ZERO, child, (a.clone(), STATE), 2 * CHUNK_BYTES_MAX, 1, effects);
        }
        let now = Time::from_millis(10_000);
        transfers.handle_chunk(now, (&a, 1), chunk(0, CHUNK_BYTES_MAX), effects);
        let second = Duration::from_secs(1);
        assert_eq!(transfers.stalled(now, second).count(), 0);
        assert_eq!(transfers.stalled(now + second, second).count(), 2);
    }

    #[test]
    fn tiny_batches_queue_small_states_too() {
        let mut transfers = Transfers::default();
        let effects = &mut VecDeque::new();
        for child in 0..5 {
            transfers.begin(Time::ZERO, child, (member(0, 1), STATE), 1, 2, effects);
        }
        assert_eq!(effects.len(), 2);
        transfers.remove(&0, effects);
        assert_eq!(effects.len(), 3);
    }

    #[test]
    fn each_member_has_its_own_window() {
        let mut transfers = Transfers::default();
        let effects = &mut VecDeque::new();
        for child in 0..10 {
            transfers.begin(
                Time::ZERO,
                child,
                (member(0, 1), STATE),
                CHUNK_BYTES_MAX,
                usize::MAX,
                effects,
            );
        }
        assert_eq!(effects.len(), 4);
        transfers.begin(Time::ZERO, 10, (member(1, 1), STATE), 0, usize::MAX, effects);
        assert_eq!(effects.len(), 5);
        transfers.remove(&9, effects);
        assert_eq!(effects.len(), 5, "a queued transfer frees no room");
        transfers.remove(&0, effects);
        assert_eq!(effects.len(), 6);
        transfers.retry(Time::from_millis(1), Duration::from_millis(1), effects);
        assert_eq!(effects.len(), 6 + 5);
    }
}
