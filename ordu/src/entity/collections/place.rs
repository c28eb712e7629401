//! Names a part of a collection in an error, and keeps the content of a redacted one out of it.

use std::fmt::Display;

use ordu_shards::RollbackCause;

use crate::encoding::error::REDACTED_REASON;
use crate::encoding::loss::Loss;
use crate::encoding::parts::REDACT;
use crate::entity::collections::id::CollectionId;
use crate::entity::collections::stored::{StoredCollection, collections_in};
use crate::entity::collections::turn_rows::TurnRows;
use crate::process::state::fields_of;

/// A part of a map or a log of the current turn's entity.
pub(crate) struct Place {
    text: String,
    /// Whether the keys and the values in the collection are secret.
    is_redacted: bool,
}

impl Place {
    /// Names a `part`, such as "the entry 7", of the collection `id`.
    pub(super) fn new(part: impl Display, id: CollectionId) -> Self {
        let all = stored_collections();
        let own = all.iter().find(|own| id != CollectionId::NONE && own.id() == id.get());
        let text = match own {
            Some(own) => format!("{part} of `{}`", own.path()),
            None => format!("{part} of a new collection"),
        };
        own.and_then(Self::if_redacted).unwrap_or(Self { text, is_redacted: false })
    }

    /// Names an entry that can be in any collection.
    pub(crate) fn any_entry() -> Self {
        let is_redacted = stored_collections().iter().any(|own| Self::if_redacted(own).is_some());
        Self { text: "an entry of a map or a log".into(), is_redacted }
    }

    fn if_redacted(collection: &StoredCollection) -> Option<Self> {
        let path = collection.path();
        let field = path.split('/').nth(1).unwrap_or_default();
        let is_redacted = path.contains(REDACT) || TurnRows::current()?.hides(field);
        is_redacted.then(|| Self { text: format!("an entry of `/{field}`"), is_redacted })
    }

    /// Returns the cause of a rollback, and also shows it in the health of the node.
    pub(crate) fn undecodable(&self, cause: &dyn Display) -> RollbackCause {
        let cause = if self.is_redacted { &REDACTED_REASON } else { cause };
        let reason = format!("{self}: {cause}");
        if let Some(rows) = TurnRows::current() {
            rows.node().record_undecodable(reason.clone());
        }
        RollbackCause::Undecodable { reason }
    }

    /// Like [`undecodable`](Self::undecodable), for a change that would overwrite unknown data.
    pub(super) fn misread(&self, loss: &Loss) -> RollbackCause {
        let (field, reason) = match self.is_redacted {
            true => (String::new(), format!("this release misreads {self}, which is redacted")),
            false => (loss.field.clone(), format!("this release {loss} in {self}")),
        };
        if let Some(rows) = TurnRows::current() {
            rows.node().record_misread(&format!("an entity has rolled back a turn: {reason}"));
        }
        RollbackCause::Misread { field, reason }
    }
}

impl Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

fn stored_collections() -> Vec<StoredCollection> {
    let state = TurnRows::current().and_then(|rows| fields_of(rows.stored_state()?));
    collections_in(&state.unwrap_or_default())
}
