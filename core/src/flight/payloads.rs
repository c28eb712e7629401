//! Replaces the payloads (process states) in the flight recorder's inputs with hashes.

use serde::{Deserialize, Serialize};

use crate::api::{Input, ProcessEvent};
use crate::types::limits::STATE_BYTES_MAX;
use crate::types::{Blob, hash64};
use crate::wire::message::{Envelope, Message, StateChunk};

/// How a flight recorder stores payloads. A payload is the state that a process hands over.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Payloads {
    /// Only the length and the hash of a payload are stored.
    #[default]
    Hashed,
    /// Payloads are stored unchanged.
    Kept,
}

/// The length and the hash of a payload. The flight recorder stores them instead of the payload.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Token {
    bytes: u64,
    hash: u64,
}

impl Token {
    /// Maximum length of the placeholder that replaces a payload when recorded inputs are replayed.
    /// A placeholder has the length of its payload, up to this maximum. The maximum exceeds all
    /// payload limits of a node. An oversized payload therefore has an oversized placeholder, which
    /// the replayed node rejects too.
    const STAND_IN_MAX: u64 = STATE_BYTES_MAX as u64 + 1;

    pub(super) fn of(payload: &[u8]) -> Self {
        Self { bytes: payload.len() as u64, hash: hash64(payload) }
    }

    /// Returns the bytes that replace the payload in a replay. These bytes repeat the payload's
    /// hash. They have the length of the payload, up to `STAND_IN_MAX`.
    pub(super) fn stand_in(self) -> Blob {
        let length = self.bytes.min(Self::STAND_IN_MAX) as usize;
        let mut bytes = self.hash.to_le_bytes().repeat(length.div_ceil(8));
        bytes.truncate(length);
        Blob::from(bytes)
    }
}

impl Input {
    /// Returns the process state that the input carries, if any. No input carries more than one
    /// state.
    pub(super) fn payload_mut(&mut self) -> Option<&mut Blob> {
        match self {
            Self::Message { envelope: Envelope { message, .. }, .. } => message.payload_mut(),
            Self::Process { event, .. } => event.payload_mut(),
            Self::Connected { .. }
            | Self::Disconnected { .. }
            | Self::Refused { .. }
            | Self::Rejected { .. }
            | Self::Request { .. }
            | Self::WallTime(_)
            | Self::Flush
            | Self::Tick
            | Self::Persisted { .. }
            | Self::HoldLeave(_)
            | Self::Fitness(_)
            | Self::Affinities(_)
            | Self::Relayed { .. }
            | Self::Lag(_)
            | Self::Address(_)
            | Self::Seeds(_) => None,
        }
    }
}

impl Message {
    fn payload_mut(&mut self) -> Option<&mut Blob> {
        match self {
            Self::StateChunk(StateChunk { bytes, .. }) => Some(bytes),
            Self::Hello(_)
            | Self::Join
            | Self::Welcome(_)
            | Self::Heartbeat(_)
            | Self::RowRequest(_)
            | Self::Rows(_)
            | Self::Digest(_)
            | Self::Need(_)
            | Self::Delta(_)
            | Self::Ack(_)
            | Self::ConflictNotice(_)
            | Self::LoserState(_)
            | Self::Forward(_)
            | Self::Forwarded(_)
            | Self::Probe(_)
            | Self::Condition(_)
            | Self::Excluded(_)
            | Self::LeaseRequest(_)
            | Self::LeaseReply(_)
            | Self::VoterSet(_)
            | Self::Proposal(_)
            | Self::Vote(_)
            | Self::ChunkRequest(_) => None,
        }
    }
}

impl ProcessEvent {
    fn payload_mut(&mut self) -> Option<&mut Blob> {
        match self {
            Self::Stopped { state, .. } => state.as_mut(),
            Self::Started | Self::StartFailed { .. } | Self::Ignored | Self::Exited { .. } => None,
        }
    }
}
