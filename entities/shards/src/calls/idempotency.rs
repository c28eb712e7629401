//! The idempotency keys that users attach to calls. Each key is a row that commits together with
//! its call's turn, so a key is stored if and only if the call has been handled.

use alloc::string::String;

use ordu_core::internal::hash64;
use ordu_core::{Blob, Name, WallTime};
use serde::{Deserialize, Serialize};

use crate::calls::dedup::DedupResult;
use crate::rows::{EntityGeneration, decode_row, encode_row, idempotency_row};
use crate::store::Row;

/// The key that a user has given to a call, and what that call is.
#[derive(Clone, Debug)]
pub(crate) struct IdempotencyKey {
    row: Blob,
    message_hash: u64,
    fingerprint: Option<u64>,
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
    reply: Option<Blob>,
}

impl IdempotencyKey {
    pub(crate) fn new(name: &Name, message: &[u8], fingerprint: Option<u64>) -> Self {
        Self { row: idempotency_row(name), message_hash: hash64(message), fingerprint }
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
        }
        .encode()
    }

    /// Compares this call with the one in the `bytes` of its row.
    pub(crate) fn lookup(&self, bytes: &Blob) -> Result<DedupResult, String> {
        let earlier = KeyedCall::decode(bytes)?;
        let is_same = earlier.message_hash == self.message_hash
            || self.fingerprint.is_some() && earlier.fingerprint == self.fingerprint;
        Ok(if is_same { DedupResult::Handled(earlier.reply) } else { DedupResult::KeyReused })
    }
}

impl KeyedCall {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        decode_row(bytes)
    }

    pub(crate) fn expiry(&self) -> WallTime {
        self.expiry
    }

    /// Returns the row without its reply, if that is from before the generation `first_kept`.
    pub(crate) fn without_old_reply(self, first_kept: EntityGeneration) -> Option<Row> {
        let is_old = self.reply.is_some() && self.generation < first_kept;
        is_old.then(|| Self { reply: None, ..self }.encode())
    }

    fn encode(&self) -> Row {
        Row::plain(encode_row(self))
    }
}
