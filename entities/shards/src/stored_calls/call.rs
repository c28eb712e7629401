//! What a stored call runs, and how it is recognised after a restore.

use alloc::string::String;

use ordu_core::Blob;
use ordu_core::internal::{Random, hash64, hash128};
use ordu_core::messages::TraceContext;
use ordu_core::wire::encode;
use serde::{Deserialize, Serialize};

use crate::stored_calls::job_outcome::JobId;

/// A method with its arguments, as the store keeps it.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct EncodedCall {
    /// The name of the method, for operators.
    pub method: String,
    /// The method and its arguments, which only the shell reads.
    pub message: Blob,
    /// The trace that the call continues.
    pub trace: Option<TraceContext>,
    /// Whether an `Err` of the method ends the call. Otherwise it is a failure, and is retried.
    pub ignores_error: bool,
}

/// A stored call's identity, which stays the same if the call is recreated after a backup restore.
///
/// A turn that serves a caller picks random identities for the calls that it stores. A turn that
/// runs a stored call derives them from that call's identity. So if a renewal timer fires a second
/// time after a restore, its job has the same id, and the payment service recognises the charge.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub(crate) struct CallIdentity(u64, u64);

impl CallIdentity {
    /// Returns a random identity. It mixes in `epoch`, because two runs of a node can share a seed
    /// but never an epoch.
    pub(crate) fn draw(random: &mut Random, epoch: u64) -> Self {
        Self(random.draw() ^ hash64(&epoch.to_be_bytes()), random.draw())
    }

    pub(crate) fn derive(self, label: impl Serialize) -> Self {
        let hash = hash128(&encode(&(self, label)));
        Self((hash >> 64) as u64, hash as u64)
    }

    pub(crate) fn job_id(self) -> JobId {
        JobId::new(self.0, self.1)
    }
}
