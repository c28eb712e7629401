//! Fetches the states of moving children and of conflict losers from other members, in chunks.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use crate::effect::Effect;
use crate::types::limits::CHUNK_BYTES_MAX;
use crate::types::{AdaptiveWindow, Blob, Map, MemberId, Set, Time};
use crate::wire::message::{ChunkId, Message, StateChunk, StateId};

/// The bounds of the bytes that this node has requested from one member and not yet received. The
/// upper one is half of that member's send queue.
const WINDOW_BYTES: (usize, usize) = (4 * CHUNK_BYTES_MAX, 32 * CHUNK_BYTES_MAX);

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
    /// The chunks that have arrived, by their index.
    chunks: Map<usize, Blob>,
    /// The chunks that are on their way, each with the time of its first request.
    pending: Map<usize, Time>,
    /// The time at which the transfer began to wait for its next chunk. Retries do not reset this
    /// time.
    active_at: Time,
}

/// Limits the bytes that this node has requested from one member and not yet received.
#[derive(Clone, Debug)]
struct Window<K: Ord> {
    /// The sum of the [`Transfer::cost`] of the pending chunks.
    used: usize,
    size: AdaptiveWindow,
    /// How many more chunks may be requested. The limit is `batch_max` in `Config::tuning`.
    free_slots: usize,
    /// The transfers that have chunks left to request, each after the number of these. The shortest
    /// goes first, so that a huge state keeps no other child waiting.
    queued: Set<(usize, K)>,
    last_chunk_at: Time,
}

impl Transfer {
    pub(crate) fn fetches(&self, from: &MemberId, state: StateId) -> bool {
        self.from == *from && self.state == state
    }

    fn chunk_bytes(&self, index: usize) -> usize {
        (self.bytes - index * CHUNK_BYTES_MAX).min(CHUNK_BYTES_MAX)
    }

    /// Returns the size of the frame of a chunk.
    fn cost(&self, index: usize) -> usize {
        self.chunk_bytes(index) + FRAME_OVERHEAD
    }

    /// Counts the chunks that were requested. An empty state has one chunk too.
    fn requested(&self) -> usize {
        self.chunks.len() + self.pending.len()
    }

    fn unrequested(&self) -> usize {
        self.bytes.div_ceil(CHUNK_BYTES_MAX).max(1) - self.requested()
    }

    fn request(&self, index: usize) -> Effect {
        let id = ChunkId { state: self.state, index: index as u64 };
        Effect::RequestChunk { from: self.from.clone(), id }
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
        self.remove(now, &key, effects);
        let empty = || Window {
            used: 0,
            size: AdaptiveWindow::default(),
            free_slots: batch_max,
            queued: Set::new(),
            last_chunk_at: Time::ZERO,
        };
        let transfer = Transfer {
            from: from.clone(),
            state,
            bytes,
            chunks: Map::new(),
            pending: Map::new(),
            active_at: now,
        };
        let window = self.windows.get_or_insert_with(from.clone(), empty);
        window.queued.insert((transfer.unrequested(), key));
        self.by_key.insert(key, transfer);
        self.fill_window(now, &from, effects);
    }

    /// Ends the transfer for `key`, and requests the chunks that now fit into the window.
    pub(crate) fn remove(
        &mut self,
        now: Time,
        key: &K,
        effects: &mut VecDeque<Effect>,
    ) -> Option<Transfer> {
        let transfer = self.by_key.remove(key)?;
        let window = self.windows.get_mut(&transfer.from).expect("each transfer has a window");
        window.queued.remove(&(transfer.unrequested(), *key));
        window.used -= transfer.pending.keys().map(|index| transfer.cost(*index)).sum::<usize>();
        window.free_slots += transfer.pending.len();
        self.fill_window(now, &transfer.from, effects);
        Some(transfer)
    }

    fn fill_window(&mut self, now: Time, from: &MemberId, effects: &mut VecDeque<Effect>) {
        let window = self.windows.get_mut(from).expect("each transfer has a window");
        while window.used < window.size.limit(WINDOW_BYTES)
            && 0 < window.free_slots
            && let Some((unrequested, key)) = window.queued.pop_first()
        {
            let transfer = self.by_key.get_mut(&key).expect("queued transfers exist");
            if transfer.pending.is_empty() {
                transfer.active_at = transfer.active_at.max(window.last_chunk_at);
            }
            let index = transfer.requested();
            transfer.pending.insert(index, now);
            window.used += transfer.cost(index);
            window.free_slots -= 1;
            window.queued.set((unrequested - 1, key), 1 < unrequested);
            effects.push_back(transfer.request(index));
        }
    }

    /// Stores a chunk of a state, and requests further ones. Returns the whole state once all its
    /// chunks have arrived. Ignores a chunk that is not pending, or that has the wrong length.
    pub(crate) fn handle_chunk(
        &mut self,
        now: Time,
        (from, key): (&MemberId, K),
        StateChunk { id, bytes }: StateChunk,
        effects: &mut VecDeque<Effect>,
    ) -> Option<Blob> {
        let transfer = self.by_key.get_mut(&key).filter(|own| own.fetches(from, id.state))?;
        let index = usize::try_from(id.index).ok()?;
        let requested_at = *transfer.pending.get(&index)?;
        if bytes.len() != transfer.chunk_bytes(index) {
            return None;
        }
        transfer.pending.remove(&index);
        transfer.chunks.insert(index, bytes);
        transfer.active_at = now;
        let window = self.windows.get_mut(from).expect("each transfer has a window");
        window.last_chunk_at = now;
        window.used -= transfer.cost(index);
        window.free_slots += 1;
        window.size.record(WINDOW_BYTES, transfer.cost(index), now.since(requested_at));
        if 0 < transfer.unrequested() || !transfer.pending.is_empty() {
            self.fill_window(now, from, effects);
            return None;
        }
        let transfer = self.remove(now, &key, effects)?;
        let chunks: Vec<&[u8]> = transfer.chunks.values().map(Blob::as_bytes).collect();
        Some(Blob::from_vec(chunks.concat()))
    }

    /// Repeats the requests of each transfer that has been stalled for at least `interval`, and
    /// forgets the windows that have been unused for as long.
    pub(crate) fn retry(&mut self, now: Time, interval: Duration, effects: &mut VecDeque<Effect>) {
        for (_, transfer, _) in self.stalled(now, interval) {
            effects.extend(transfer.pending.keys().map(|index| transfer.request(*index)));
        }
        self.windows.retain(|_, it| 0 < it.used || now.since(it.last_chunk_at) < interval);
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
            if !transfer.pending.is_empty() {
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
    fn only_pending_chunks_are_accepted_in_any_order() {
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
        for (from, chunk) in [(&a, chunk(2, 2)), (&a, chunk(0, 2)), (&a, chunk(1, 3))] {
            assert_eq!(receive(from, chunk), None);
        }
        for (from, chunk) in [(&a, chunk(1, 2)), (&a, chunk(1, 2)), (&b, first())] {
            assert_eq!(receive(from, chunk), None);
        }
        let state = receive(&a, first()).unwrap();
        assert_eq!(state[CHUNK_BYTES_MAX - 1..], [0, 1, 1]);
        assert_eq!(effects.len(), 2, "each chunk is requested once");
        transfers.retry(Time::from_millis(1), Duration::from_millis(1), effects);
        assert!(transfers.by_key.is_empty() && transfers.windows.is_empty());
    }

    /// Returns how many chunks of a huge state are pending after each round trip.
    fn pending_by_round(round_trips_ms: [u64; 5]) -> [usize; 5] {
        let mut transfers = Transfers::default();
        let effects = &mut VecDeque::new();
        let a = member(0, 1);
        let mut now = Time::ZERO;
        transfers.begin(now, 1, (a.clone(), STATE), 1 << 30, usize::MAX, effects);
        round_trips_ms.map(|ms| {
            now = now + Duration::from_millis(ms);
            for index in Vec::from_iter(transfers.by_key[&1].pending.keys().copied()) {
                transfers.handle_chunk(now, (&a, 1), chunk(index as u64, CHUNK_BYTES_MAX), effects);
            }
            transfers.by_key[&1].pending.len()
        })
    }

    #[test]
    fn window_grows_only_while_chunks_do_not_queue_up() {
        assert_eq!(pending_by_round([50; 5]), [8, 16, 32, 32, 32]);
        assert_eq!(pending_by_round([50, 50, 200, 200, 50]), [8, 16, 4, 4, 8]);
    }

    #[test]
    fn small_state_overtakes_a_huge_one() {
        let mut transfers = Transfers::default();
        let effects = &mut VecDeque::new();
        let a = member(0, 1);
        transfers.begin(Time::ZERO, 1, (a.clone(), STATE), 1 << 30, 1, effects);
        transfers.begin(Time::ZERO, 2, (a.clone(), STATE), 3, 1, effects);
        transfers.handle_chunk(Time::ZERO, (&a, 1), chunk(0, CHUNK_BYTES_MAX), effects);
        assert!(transfers.handle_chunk(Time::ZERO, (&a, 2), chunk(0, 3), effects).is_some());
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
        transfers.remove(Time::ZERO, &0, effects);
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
        transfers.remove(Time::ZERO, &9, effects);
        assert_eq!(effects.len(), 5, "a queued transfer frees no room");
        transfers.remove(Time::ZERO, &0, effects);
        assert_eq!(effects.len(), 6);
        transfers.retry(Time::from_millis(1), Duration::from_millis(1), effects);
        assert_eq!(effects.len(), 6 + 5);
    }
}
