//! Deduplication of retried calls (rule 4).
//!
//! A caller that gets no reply cannot know whether its call ran, so it retries. The entity stores
//! the ids and replies of recent calls in its record, and serves a retry from this table instead of
//! running the method again.

use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::limits::PAYLOAD_BYTES_MAX;
use ordu_core::{Blob, WallTime};
use serde::{Deserialize, Serialize};

use crate::bounds::Bounds;
use crate::calls::protocol::EntityCallId;
use crate::rows::{EntityGeneration, reply_row};

/// How long an entity remembers a calling node after that node's last call.
const ORIGIN_WINDOW: Duration = Duration::from_secs(600);

/// Replies above this size are stored in a separate row, because every later turn rewrites the
/// whole dedup table.
const INLINE_REPLY_BYTES_MAX: usize = 4 << 10;

/// An entity's recent calls that have taken effect, with their replies.
///
/// Forgetting a call raises a low watermark, and the entity rejects all call numbers below it. A
/// wrong clock can therefore change how long a call can be retried, but cannot make it run twice.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DedupTable {
    /// The low watermark for calling nodes that have no entry in `origins`.
    low_watermark: u64,
    /// The latest caller is last.
    origins: Vec<CallsOfOrigin>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct CallsOfOrigin {
    origin: u64,
    expiry: WallTime,
    low_watermark: u64,
    /// Sorted by their numbers.
    calls: Vec<HandledCall>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct HandledCall {
    number: u64,
    /// The entity's generation when the call began.
    generation: EntityGeneration,
    reply: Option<KeptReply>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum KeptReply {
    Inline(Blob),
    InRow { bytes: usize },
}

/// What an entity knows about a call.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum DedupResult {
    New,
    /// Contains the reply, if the entity has kept it.
    Handled(Option<Blob>),
    /// The call was handled, and the row with this key has its reply.
    HandledWithRow(Blob),
    BelowWatermark(u64),
    KeyReused(Option<Blob>),
    /// The key was used, and nothing is left to tell whether by this call.
    Incomparable,
}

impl DedupTable {
    pub(crate) fn new(low_watermark: u64) -> Self {
        Self { low_watermark, origins: Vec::new() }
    }

    pub(crate) fn lookup(&self, id: EntityCallId) -> DedupResult {
        let origin = self.origins.iter().find(|known| known.origin == id.origin);
        let low_watermark = origin.map_or(self.low_watermark, |origin| origin.low_watermark);
        let calls = origin.map_or(&[][..], |origin| &origin.calls);
        match calls.binary_search_by_key(&id.number, |call| call.number) {
            Ok(index) => match &calls[index].reply {
                Some(KeptReply::Inline(reply)) => DedupResult::Handled(Some(reply.clone())),
                Some(KeptReply::InRow { .. }) => {
                    DedupResult::HandledWithRow(reply_row(id.origin, id.number))
                }
                None => DedupResult::Handled(None),
            },
            Err(_) if id.number < low_watermark => DedupResult::BelowWatermark(low_watermark),
            Err(_) => DedupResult::New,
        }
    }

    /// Remembers a call. Returns the key and the bytes of the row that a large reply needs.
    pub(crate) fn insert(
        &mut self,
        now: WallTime,
        id: EntityCallId,
        generation: EntityGeneration,
        reply: Option<Blob>,
        bounds: &Bounds,
    ) -> Option<(Blob, Blob)> {
        assert_eq!(self.lookup(id), DedupResult::New, "rule 4: a call takes effect once");
        let large = reply.clone().filter(|reply| INLINE_REPLY_BYTES_MAX < reply.len());
        let reply = match &large {
            Some(large) => Some(KeptReply::InRow { bytes: large.len() }),
            None => reply.map(KeptReply::Inline),
        };
        let known = self.origins.extract_if(.., |known| known.origin == id.origin).next();
        let mut origin = known.unwrap_or(CallsOfOrigin {
            origin: id.origin,
            expiry: now,
            low_watermark: self.low_watermark,
            calls: Vec::new(),
        });
        origin.insert(now, id, HandledCall { number: id.number, generation, reply }, bounds);
        // Most entities have one caller, and a node can have a million of them in memory.
        self.origins.reserve_exact(1);
        self.origins.push(origin);
        self.forget(now, bounds);
        let large = large?;
        let DedupResult::HandledWithRow(row) = self.lookup(id) else { return None };
        Some((row, large))
    }

    /// Returns the keys of the rows that have the large replies.
    pub(crate) fn reply_rows(&self) -> Vec<Blob> {
        let mut rows = Vec::new();
        for CallsOfOrigin { origin, calls, .. } in &self.origins {
            let large =
                calls.iter().filter(|call| matches!(call.reply, Some(KeptReply::InRow { .. })));
            rows.extend(large.map(|call| reply_row(*origin, call.number)));
        }
        rows
    }

    fn forget(&mut self, now: WallTime, bounds: &Bounds) {
        while self.origins.first().is_some_and(|origin| origin.expiry <= now)
            || bounds.dedup_origins < self.origins.len()
        {
            self.low_watermark = self.low_watermark.max(self.origins.remove(0).high_watermark());
        }
        keep_latest_replies(self.calls_mut().map(|call| &mut call.reply));
    }

    /// Drops the replies of the generations before `first_kept`.
    pub(crate) fn forget_replies(&mut self, first_kept: EntityGeneration) {
        for call in self.calls_mut().filter(|call| call.generation < first_kept) {
            call.reply = None;
        }
    }

    fn calls_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut HandledCall> {
        self.origins.iter_mut().flat_map(|origin| &mut origin.calls)
    }

    /// Returns when the last call can be forgotten.
    pub(crate) fn expiry(&self) -> Option<WallTime> {
        self.origins.iter().map(|origin| origin.expiry).max()
    }

    /// Returns a low watermark that covers every call in the table, so the table can be dropped.
    pub(crate) fn high_watermark(&self) -> u64 {
        self.origins.iter().map(CallsOfOrigin::high_watermark).fold(self.low_watermark, u64::max)
    }
}

impl CallsOfOrigin {
    fn insert(&mut self, now: WallTime, id: EntityCallId, call: HandledCall, bounds: &Bounds) {
        self.expiry = now.saturating_add(ORIGIN_WINDOW);
        let index = self.calls.partition_point(|call| call.number < id.number);
        self.calls.reserve_exact(1);
        self.calls.insert(index, call);
        let excess = self.calls.iter().rev().nth(bounds.dedup_calls);
        let above_excess = excess.map_or(0, |call| call.number.saturating_add(1));
        self.low_watermark = self.low_watermark.max(id.oldest).max(above_excess);
        self.calls.retain(|call| self.low_watermark <= call.number);
    }

    fn high_watermark(&self) -> u64 {
        self.calls.last().map_or(self.low_watermark, |call| call.number.saturating_add(1))
    }
}

/// Keeps the newest replies up to the total size of one message, and drops the older ones.
fn keep_latest_replies<'a>(replies: impl DoubleEndedIterator<Item = &'a mut Option<KeptReply>>) {
    let mut bytes = 0;
    for reply in replies.rev() {
        bytes += match reply {
            Some(KeptReply::Inline(reply)) => reply.len(),
            Some(KeptReply::InRow { bytes }) => PAYLOAD_BYTES_MAX.min(*bytes),
            None => 0,
        };
        if PAYLOAD_BYTES_MAX < bytes {
            *reply = None;
        }
    }
}
