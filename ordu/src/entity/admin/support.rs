//! Takes the secrets out of what a [redacting](EntityAdmin::redacting) reader gets.
//!
//! Each value that leaves the store for a reader passes through one of these methods.

use ordu_core::{Blob, Name};
use ordu_shards::{CallRole, CallView};

use crate::entity::admin::EntityAdmin;
use crate::entity::admin::stored::{StoredCall, StoredEntity, StoredState};
use crate::entity::redaction::arguments::ArgumentMarks;
use crate::entity::redaction::marker::{PLACEHOLDER, without_secrets};

impl EntityAdmin {
    /// Hides each secret from the reads of this value, as the console does for a `Read` token. A
    /// field or an argument with `redact`, and a [`Redacted`](crate::Redacted) value, become
    /// `{"$redacted": null}`. Changes are not restricted, so don't offer them.
    ///
    /// Another release may have marked what this one does not know. So the arguments of a stored
    /// call are hidden unless this node has their method. Once any release has marked a field of an
    /// entity, the same goes for its unknown fields, and a state of another version is shown
    /// upgraded or not at all.
    #[must_use]
    pub fn redacting(self) -> Self {
        Self { is_redacting: true, ..self }
    }

    pub(super) fn shown_entity(&self, key: Name, record: Option<Blob>) -> StoredEntity {
        let mut entity = StoredEntity::new(key, record);
        if let Some(state) = entity.state.as_mut().filter(|_| self.is_redacting) {
            let (version, value) = self.without_marked_fields(state);
            state.redact(version, without_secrets(&value).as_ref().into());
        }
        entity
    }

    pub(super) fn shown_call(&self, view: CallView) -> StoredCall {
        let mut stored = StoredCall::new(view);
        if self.is_redacting {
            let call = &mut stored.call;
            let is_job = stored.role == CallRole::Job;
            let marks = self.code().map(|kind| kind.argument_marks(is_job, &call.method));
            call.arguments = marks.unwrap_or(ArgumentMarks::UNKNOWN).apply(&call.arguments).into();
            if let Some(timer) = &mut stored.timer {
                timer.call = call.clone();
            }
        }
        stored
    }

    /// For the entry of a collection, and the result of a step.
    pub(super) fn shown_value(&self, value: Blob) -> Blob {
        if self.is_redacting { without_secrets(&value).as_ref().into() } else { value }
    }

    /// Returns whether the top-level field in `path` is marked, and hidden from this reader.
    pub(super) fn hides_field(&self, path: &str) -> bool {
        let field = path.split('.').next().unwrap_or_default();
        self.is_redacting
            && self.code().is_ok_and(|kind| kind.field_marks().marked().contains(&field))
    }

    /// Returns the version and the value to show.
    fn without_marked_fields(&self, state: &StoredState) -> (u32, Blob) {
        let kind = self.code().ok();
        let has_marks = kind.as_ref().is_some_and(|kind| !kind.field_marks().marked().is_empty());
        if !has_marks && !state.is_redacted() {
            return (state.version(), state.value().clone());
        }
        let shown = kind.and_then(|kind| {
            let marks = kind.field_marks();
            if state.version() == kind.version() {
                return Some((kind.version(), marks.apply(state.value()).into()));
            }
            // In another version, the same name can stand for another field.
            let value = self.decode(state).ok()?.upgrade(&kind, state.packed()).ok()?;
            Some((kind.version(), marks.apply(&value).into()))
        });
        shown.unwrap_or_else(|| (state.version(), PLACEHOLDER.into()))
    }
}
