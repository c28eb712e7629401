//! The idempotency keys of users. Each is a row, which commits with the turn of its call.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::entity::dedup::Recall;
use crate::entity::rows::{Generation, decode_row, encode_row, idempotency_row};
use crate::entity::store::Row;
use crate::types::{Blob, Name, WallTime, hash64};

/// The key that a user has given to a call, and what that call is.
#[derive(Clone, Debug)]
pub(super) struct IdempotencyKey {
    row: Blob,
    message_hash: u64,
}

/// The content of the row of a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct KeyedCall {
    message_hash: u64,
    /// By the clock of the shard.
    expiry: WallTime,
    /// That of the entity when the call began.
    generation: Generation,
    reply: Option<Blob>,
}

/// What a waiting request knows about the row of its key. Each write of that row updates it.
pub(super) enum Lookup {
    Unread,
    Reading,
    /// The bytes of the row, if it exists.
    Known(Option<Blob>),
}

impl IdempotencyKey {
    pub(super) fn new(name: &Name, message: &[u8]) -> Self {
        Self { row: idempotency_row(name), message_hash: hash64(message) }
    }

    pub(super) fn row(&self) -> &Blob {
        &self.row
    }

    /// Returns the row that remembers this call.
    pub(super) fn handled(
        &self,
        expiry: WallTime,
        generation: Generation,
        reply: Option<Blob>,
    ) -> Row {
        KeyedCall { message_hash: self.message_hash, expiry, generation, reply }.encode()
    }

    /// Compares this call with the one in the `bytes` of its row.
    pub(super) fn recall(&self, bytes: &Blob) -> Result<Recall, String> {
        let earlier = KeyedCall::decode(bytes)?;
        let is_same = earlier.message_hash == self.message_hash;
        Ok(if is_same { Recall::Handled(earlier.reply) } else { Recall::KeyReused })
    }
}

impl KeyedCall {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        decode_row(bytes)
    }

    pub(super) fn expiry(&self) -> WallTime {
        self.expiry
    }

    /// Returns the row without its reply, if that is from before the generation `first_kept`.
    pub(super) fn without_old_reply(self, first_kept: Generation) -> Option<Row> {
        let is_old = self.reply.is_some() && self.generation < first_kept;
        is_old.then(|| Self { reply: None, ..self }.encode())
    }

    fn encode(&self) -> Row {
        Row::plain(encode_row(self))
    }
}
