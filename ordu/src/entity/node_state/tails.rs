//! A cache of the newest entries of each log that has subscribers on this node.
//!
//! A thousand subscribers should not cost a thousand calls. So one call per log waits at the entity
//! and fills this cache, the **tail**, from which all subscribers that have caught up read. A
//! subscriber that falls behind the tail goes back to reading its own pages.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use ordu_core::internal::Map;
use ordu_core::{Blob, Name, RequestError, Time};
use ordu_shards::EntityError;
use tokio::sync::Notify;

use crate::entity::collections::Position;
use crate::util::locks::{lock, wait_for};

/// A tail drops its oldest entries above this size, but keeps those of its last change.
const TAIL_BYTES: usize = 256 << 10;
const ENTRY_BYTES: usize = 32;

/// The key of an entity, and the encoded method that returns its log.
pub(crate) type LogName = (Name, Blob);

/// Consecutive entries of a log.
pub(crate) type TailPage = VecDeque<(Position, Blob)>;

#[derive(Default)]
pub(crate) struct Tails(Mutex<Map<LogName, Arc<Tail>>>);

pub(crate) struct Tail {
    state: Mutex<TailState>,
    changed: Notify,
}

/// The share of the task that fills a tail. Its drop ends the subscribers that wait there, so they
/// need not watch the node themselves.
pub(crate) struct TailWriter(Arc<Tail>);

struct TailState {
    /// Rises with each change.
    version: u64,
    /// The position that the entries follow; `None` if the tail does not know how the log
    /// continues.
    start: Option<Position>,
    entries: TailPage,
    bytes: usize,
    /// When the last call began, and why it has failed.
    failure: Option<(Time, EntityError)>,
    /// Whether the [`TailWriter`] is gone.
    is_closed: bool,
}

impl Tails {
    /// Returns the tail of `log`, and whether it is new. The caller must fill a new one from `end`.
    pub(crate) fn join(&self, log: &LogName, end: Position) -> (Arc<Tail>, bool) {
        let mut tails = lock(&self.0);
        if let Some(tail) = tails.get(log) {
            return (Arc::clone(tail), false);
        }
        let state = TailState {
            version: 0,
            start: Some(end),
            entries: VecDeque::new(),
            bytes: 0,
            failure: None,
            is_closed: false,
        };
        let tail = Arc::new(Tail { state: Mutex::new(state), changed: Notify::new() });
        tails.insert(log.clone(), Arc::clone(&tail));
        (tail, true)
    }

    /// Removes the tail of `log` if only the task that fills it is left. Returns whether it has.
    pub(crate) fn remove_unused(&self, log: &LogName) -> bool {
        let mut tails = lock(&self.0);
        let is_unused = tails.get(log).is_some_and(|tail| Arc::strong_count(tail) <= 2);
        is_unused && tails.remove(log).is_some()
    }
}

impl Tail {
    /// Returns the version, and the entries that follow `after`; `None` if the tail cannot tell.
    pub(crate) fn read(&self, after: Position) -> (u64, Option<TailPage>) {
        let state = lock(&self.state);
        let Some(start) = state.start.filter(|start| start.log() == after.log()) else {
            return (state.version, None);
        };
        let skipped = after.number().checked_sub(start.number()).map(|skipped| skipped as usize);
        let own = |skipped: usize| match skipped.checked_sub(1) {
            Some(index) => state.entries.get(index).map(|(position, _)| *position),
            None => Some(start),
        };
        // The subscriber can be ahead of the tail, or have seen an entry that the store has lost.
        let skipped =
            skipped.filter(|skipped| own(*skipped).is_some_and(|own| own.is_same_entry(after)));
        (state.version, skipped.map(|skipped| state.entries.range(skipped..).cloned().collect()))
    }

    /// Waits for a later version than `seen`. The failure of a call that began before `answered_at`
    /// does not count, because the subscriber has reached the entity since.
    pub(crate) async fn changed(&self, seen: u64, answered_at: Time) -> Result<(), EntityError> {
        let result = |state: &mut TailState| {
            if state.is_closed {
                return Some(Err(RequestError::Interrupted.into()));
            }
            (seen < state.version).then(|| match &state.failure {
                Some((began, error)) if answered_at <= *began => Err(error.clone()),
                Some(_) | None => Ok(()),
            })
        };
        wait_for(&self.state, &self.changed, result).await
    }

    /// Adds the `entries` that follow `after`. Older ones are dropped unless they end there.
    pub(crate) fn push(&self, after: Position, entries: TailPage) {
        let mut state = lock(&self.state);
        let end = state.entries.back().map(|(position, _)| *position).or(state.start);
        let continues = end.is_some_and(|end| end.is_same_entry(after));
        if state.failure.take().is_none() && continues && entries.is_empty() {
            return;
        }
        if !continues {
            state.start = Some(after);
            state.entries.clear();
            state.bytes = 0;
        }
        state.bytes += entries.iter().map(size_of_entry).sum::<usize>();
        while TAIL_BYTES < state.bytes
            && let Some(oldest) = state.entries.pop_front()
        {
            state.bytes -= size_of_entry(&oldest);
            state.start = Some(oldest.0);
        }
        state.entries.extend(entries);
        state.version += 1;
        self.changed.notify_waiters();
    }

    /// Lets each subscriber ask the entity itself, and so learn of a gap.
    pub(crate) fn reset(&self) {
        let mut state = lock(&self.state);
        state.start = None;
        state.entries.clear();
        state.failure = None;
        state.version += 1;
        self.changed.notify_waiters();
    }

    pub(crate) fn fail(&self, began: Time, error: EntityError) {
        let mut state = lock(&self.state);
        state.failure = Some((began, error));
        state.version += 1;
        self.changed.notify_waiters();
    }
}

impl TailWriter {
    pub(crate) fn new(tail: Arc<Tail>) -> Self {
        Self(tail)
    }

    pub(crate) fn tail(&self) -> &Tail {
        &self.0
    }
}

impl Drop for TailWriter {
    fn drop(&mut self) {
        lock(&self.0.state).is_closed = true;
        self.0.changed.notify_waiters();
    }
}

fn size_of_entry((_, entry): &(Position, Blob)) -> usize {
    ENTRY_BYTES + entry.len()
}
