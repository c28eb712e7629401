//! The idempotency keys that users attach to calls. Each key is a row that commits together with
//! its call's turn, so a key is stored if and only if the call has been handled.
//!
//! A retry nearly always has the same bytes, so the machine compares a hash of those. Equal
//! arguments can have other bytes, for example in a hash map or after a new parameter. The row of a
//! small call therefore keeps its message, and the shell compares the two by value only when that
//! happens. For a large call, it keeps a fingerprint that the shell has computed in advance.

use alloc::string::String;

use ordu_core::internal::hash64;
use ordu_core::{Blob, Name, WallTime};
use serde::{Deserialize, Serialize};

use crate::calls::dedup::DedupResult;
use crate::rows::{EntityGeneration, decode_row, encode_row, idempotency_row};
use crate::store::Row;

/// The largest message that the row of an idempotency key keeps.
pub const KEPT_MESSAGE_BYTES_MAX: usize = 512;

pub(crate) const INCOMPARABLE: &str =
    "an earlier call had this idempotency key, and its arguments can no longer be compared";

/// The key that a user has given to a call, and what that call is.
#[derive(Clone, Debug)]
pub(crate) struct IdempotencyKey {
    row: Blob,
    message_hash: u64,
    fingerprint: Option<u64>,
    /// `None` if it is large.
    message: Option<Blob>,
}

/// The content of the row of a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct KeyedCall {
    message_hash: u64,
    fingerprint: Option<u64>,
    /// When the key expires, measured on the shard clock.
    expiry: WallTime,
    /// The entity's generation when the call began.
    generation: EntityGeneration,
    /// A deletion erases these two, because they hold the entity's data.
    reply: Option<Blob>,
    message: Option<Blob>,
}

impl IdempotencyKey {
    pub(crate) fn new(name: &Name, message: &Blob, fingerprint: Option<u64>) -> Self {
        let (row, message_hash) = (idempotency_row(name), hash64(message));
        let message = (message.len() <= KEPT_MESSAGE_BYTES_MAX).then(|| message.clone());
        Self { row, message_hash, fingerprint, message }
    }

    pub(crate) fn row(&self) -> &Blob {
        &self.row
    }

    /// Returns the row that remembers this call.
    pub(crate) fn handled(
        &self,
        expiry: WallTime,
        generation: EntityGeneration,
        reply: Option<Blob>,
    ) -> Row {
        KeyedCall {
            message_hash: self.message_hash,
            fingerprint: self.fingerprint,
            expiry,
            generation,
            reply,
            message: self.message.clone(),
        }
        .encode()
    }

    /// Compares this call with the one in the `bytes` of its row.
    pub(crate) fn lookup(&self, bytes: &Blob) -> Result<DedupResult, String> {
        let earlier = KeyedCall::decode(bytes)?;
        let is_same = earlier.message_hash == self.message_hash
            || self.fingerprint.is_some() && earlier.fingerprint == self.fingerprint;
        if !is_same && earlier.message.is_none() && earlier.fingerprint.is_none() {
            return Ok(DedupResult::Incomparable);
        }
        Ok(if is_same {
            DedupResult::Handled(earlier.reply)
        } else {
            DedupResult::KeyReused(earlier.message)
        })
    }
}

impl KeyedCall {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        decode_row(bytes)
    }

    pub(crate) fn expiry(&self) -> WallTime {
        self.expiry
    }

    /// Returns the row without its message and its reply, if those are from before the generation
    /// `first_kept`.
    pub(crate) fn without_old_data(self, first_kept: EntityGeneration) -> Option<Row> {
        let has_data = self.reply.is_some() || self.message.is_some();
        let is_old = has_data && self.generation < first_kept;
        is_old.then(|| Self { reply: None, message: None, ..self }.encode())
    }

    fn encode(&self) -> Row {
        Row::plain(encode_row(self))
    }
}
