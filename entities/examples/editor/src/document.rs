//! A document is an entity: a snapshot, and a log of the edits since.

use ordu::{Blob, Log, Position, StartError};
use serde::{Deserialize, Serialize};
use yrs::updates::encoder::Encode;
use yrs::{Doc, ReadTxn, StateVector, Transact};

use crate::untrusted;

/// The most that the encoded document may have. Its snapshot then fits into one entry of a log, and
/// one call can send it to a new client.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 2_000_000;

/// The edits are merged into the snapshot once they reach this size.
const EDIT_BYTES_MAX: usize = 32_000;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Document {
    /// Has one entry. As a plain field, it would be written again with each edit.
    snapshot: Log<Blob>,
    snapshot_bytes: usize,
    edits: Log<Blob>,
    edit_bytes: usize,
    /// Only a cache, which the start hook rebuilds.
    #[serde(skip)]
    doc: Doc,
}

/// What a client lacks, and where the edits continue after that.
#[derive(Serialize, Deserialize)]
pub(crate) struct Difference {
    pub(crate) update: Blob,
    pub(crate) own_vector: Blob,
    pub(crate) end: Position,
}

#[ordu::entity(kind = "document")]
impl Document {
    #[ordu(start)]
    async fn load(&mut self) -> Result<(), StartError> {
        for log in [&self.snapshot, &self.edits] {
            for (_, update) in log.latest(usize::MAX).await {
                apply(&self.doc, &update).map_err(StartError::new)?;
            }
        }
        Ok(())
    }

    pub(crate) fn difference(&self, vector: Blob) -> Result<Difference, String> {
        let vector = untrusted::decode(&vector).map_err(malformed)?;
        let doc = self.doc.transact();
        Ok(Difference {
            update: doc.encode_state_as_update_v1(&vector).into(),
            own_vector: doc.state_vector().encode_v1().into(),
            end: self.edits.end(),
        })
    }

    /// An `Err` rolls the turn back, which also drops whatever the update has done to `doc`.
    pub(crate) fn edit(&mut self, update: Blob) -> Result<(), String> {
        let Some(change) = apply(&self.doc, &update)? else { return Ok(()) };
        self.edit_bytes += change.len();
        if EDIT_BYTES_MAX < self.edit_bytes
            || DOCUMENT_BYTES_MAX < self.snapshot_bytes + self.edit_bytes
        {
            let snapshot = self.doc.transact().encode_state_as_update_v1(&StateVector::default());
            if DOCUMENT_BYTES_MAX < snapshot.len() {
                return Err(format!("the document would exceed {DOCUMENT_BYTES_MAX} bytes"));
            }
            (self.snapshot_bytes, self.edit_bytes) = (snapshot.len(), 0);
            self.snapshot.append(snapshot.into());
            self.snapshot.keep_last(1);
        }
        self.edits.append(change);
        if self.edit_bytes == 0 {
            // Subscribers still get the edit that this removes.
            self.edits.keep_last(0);
        }
        Ok(())
    }

    pub(crate) fn edits(&self) -> &Log<Blob> {
        &self.edits
    }
}

/// Returns what has really changed, if anything. Only that reaches the other clients.
fn apply(doc: &Doc, update: &[u8]) -> Result<Option<Blob>, String> {
    let mut doc = doc.transact_mut();
    doc.apply_update(untrusted::decode(update).map_err(malformed)?).map_err(malformed)?;
    if doc.has_missing_updates() {
        return Err("the edit builds on edits that the server does not have".into());
    }
    Ok(doc.has_changes().then(|| doc.encode_update_v1().into()))
}

fn malformed(error: impl std::fmt::Display) -> String {
    format!("the edit is malformed: {error}")
}

#[cfg(test)]
mod tests;
